//! Counts what has become of the lines, and keeps the first line of each kind as an example.

use std::collections::{BTreeMap, BTreeSet};

use mappings::{Mapping, MonitorWarning};
use serde::Serialize;

use super::files::LogFiles;
use crate::tools::backtest::comparison::MAX_LISTED;

/// Maximum length of the detail of an example, in bytes.
const MAX_DETAIL_BYTES: usize = 200;

/// What has become of a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Outcome {
    /// It is an attack.
    Counted,
    /// It counts only as a request.
    Request,
    Harmless,
    /// The server says something about itself.
    Message,
    Ignored,
    OtherSite,
    OtherTime,
    NotUnderstood,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    /// An index into [`LogFiles::files`].
    pub(super) file: usize,
    pub(super) line: u64,
}

/// The lines with the same outcome and reason.
#[derive(Debug, Serialize)]
pub(super) struct LineGroup {
    pub(super) outcome: Outcome,
    pub(super) count: u64,
    /// The file and the number of the first line, and its site or its mistake.
    pub(super) example: String,
    pub(super) detail: String,
}

struct Counted {
    outcome: Outcome,
    count: u64,
    first: Place,
    detail: String,
}

/// What is known about the lines that one mapping has understood.
#[derive(Default)]
pub(super) struct MappedLog {
    pub(super) is_access_log: bool,
    pub(super) names_sites: bool,
    /// The sites that we have made up for lines that name none.
    pub(super) unnamed_sites: BTreeSet<String>,
}

impl MappedLog {
    /// `unnamed` is the site of a line that names none.
    pub(super) fn note_site(&mut self, unnamed: Option<&str>) {
        match unnamed {
            None => self.names_sites = true,
            Some(site) if self.unnamed_sites.contains(site) => {}
            Some(site) => _ = self.unnamed_sites.insert(site.to_owned()),
        }
    }
}

#[derive(Default)]
pub(super) struct LineCounts {
    groups: Vec<Counted>,
    /// By the name of their mapping.
    pub(super) by_mapping: BTreeMap<String, MappedLog>,
    /// One warning of each kind, by its topic.
    warnings: BTreeMap<String, String>,
    /// Why lines are missing.
    pub(super) gaps: Vec<String>,
}

/// A mistake without the value that it quotes, and without its explanation.
fn reason(detail: &str) -> Option<&str> {
    detail.rsplit('"').next()?.split(':').next()
}

impl LineCounts {
    pub(super) fn count(&mut self, outcome: Outcome, place: Place, detail: &str) {
        self.add(
            outcome,
            1,
            place,
            &detail[..detail.floor_char_boundary(MAX_DETAIL_BYTES)],
        );
    }

    /// With too many reasons, the last group of an outcome takes the further ones.
    fn add(&mut self, outcome: Outcome, count: u64, first: Place, detail: &str) {
        let is_full = self.groups.len() >= MAX_LISTED;
        let is_same = |group: &Counted| {
            group.outcome == outcome
                && (outcome != Outcome::NotUnderstood || reason(&group.detail) == reason(detail))
        };
        let last = || {
            self.groups
                .iter()
                .rposition(|group| is_full && group.outcome == outcome)
        };
        let Some(index) = self.groups.iter().position(is_same).or_else(last) else {
            let detail = detail.to_owned();
            return self.groups.push(Counted {
                outcome,
                count,
                first,
                detail,
            });
        };
        let group = &mut self.groups[index];
        group.count += count;
        if first < group.first {
            group.first = first;
            detail.clone_into(&mut group.detail);
        }
    }

    pub(super) fn mapped_by(&mut self, mapping: &Mapping) -> &mut MappedLog {
        if !self.by_mapping.contains_key(&mapping.name) {
            let mapped = MappedLog {
                is_access_log: mapping.is_of_access_log(),
                ..MappedLog::default()
            };
            self.by_mapping.insert(mapping.name.clone(), mapped);
        }
        self.by_mapping
            .get_mut(&mapping.name)
            .expect("it was inserted")
    }

    pub(super) fn note(&mut self, warning: Option<MonitorWarning>) {
        if let Some(warning) = warning {
            let known = self.warnings.entry(warning.topic());
            known.or_insert_with(|| format!("Warning: {warning}"));
        }
    }

    pub(super) fn merge(&mut self, other: Self) {
        for group in other.groups {
            self.add(group.outcome, group.count, group.first, &group.detail);
        }
        for (name, other) in other.by_mapping {
            let mapped = self.by_mapping.entry(name).or_default();
            mapped.is_access_log = other.is_access_log;
            mapped.names_sites |= other.names_sites;
            mapped.unnamed_sites.extend(other.unnamed_sites);
        }
        self.warnings.extend(other.warnings);
    }

    pub(super) fn has_access_log(&self) -> bool {
        self.by_mapping.values().any(|mapped| mapped.is_access_log)
    }

    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        self.warnings.values().cloned()
    }

    /// In the order of their outcomes, and then of their first lines.
    pub(super) fn groups(&self, files: &LogFiles) -> Vec<LineGroup> {
        let mut groups = Vec::from_iter(&self.groups);
        groups.sort_by_key(|group| (group.outcome, group.first));
        let groups = groups.into_iter().map(|group| LineGroup {
            outcome: group.outcome,
            count: group.count,
            example: format!(
                "{}:{}",
                files.files[group.first.file].path.display(),
                group.first.line
            ),
            detail: group.detail.clone(),
        });
        groups.collect()
    }
}
