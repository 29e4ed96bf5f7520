//! What the replay of logs has found, as text and as JSON. Times are in ms since 1970.

use std::{collections::BTreeSet, fmt, path::Path};

use anyhow::ensure;
use common::{process::text::printable, schema::Incident};
use serde::Serialize;

use super::peaks::Peak;
use crate::{
    cli::{
        backtest::comparison::{MAX_LISTED, more, shown},
        offline::time,
    },
    incidents::rule_set::RuleSet,
};

/// Maximum length of the detail of an example, in bytes.
const MAX_DETAIL_BYTES: usize = 200;

/// What has become of a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Outcome {
    Counted,
    Harmless,
    OtherSite,
    OtherTime,
    NotUnderstood,
}

/// The lines with the same outcome and reason.
#[derive(Debug, Serialize)]
struct LineGroup {
    outcome: Outcome,
    count: u64,
    /// The file and the number of the first line, and its site or its mistake.
    example: String,
    detail: String,
}

/// The incidents with one threshold, in the order of their beginning.
#[derive(Debug, Serialize)]
pub(super) struct Trial {
    threshold: u8,
    incidents: Vec<FoundIncident>,
}

#[derive(Debug, Serialize)]
struct FoundIncident {
    object_id: String,
    incident: Incident,
}

impl Trial {
    pub(super) fn new(threshold: u8, mut found: Vec<(String, Incident)>) -> Self {
        found.sort_by_key(|(_, incident)| incident.began_ms);
        let incidents = found
            .into_iter()
            .map(|(object_id, incident)| FoundIncident {
                object_id,
                incident,
            })
            .collect();
        Self {
            threshold,
            incidents,
        }
    }
}

#[derive(Debug, Default, Serialize)]
pub(in super::super) struct Findings {
    /// The times of the first and the last event.
    pub(super) since_ms: Option<i64>,
    pub(super) until_ms: Option<i64>,
    pub(super) mappings: BTreeSet<String>,
    pub(super) rules: RuleSet,
    lines: Vec<LineGroup>,
    pub(super) peaks: Vec<Peak>,
    pub(super) trials: Vec<Trial>,
    pub(super) notes: Vec<String>,
    /// Why the result is incomplete.
    pub(super) gaps: Vec<String>,
}

impl Findings {
    pub(super) fn count(&mut self, outcome: Outcome, (path, number): (&Path, u64), detail: &str) {
        /// A mistake without the value that it quotes, and without its explanation.
        fn reason(detail: &str) -> Option<&str> {
            detail.rsplit('"').next()?.split(':').next()
        }
        let (detail, is_full) = (
            &detail[..detail.floor_char_boundary(MAX_DETAIL_BYTES)],
            self.lines.len() >= MAX_LISTED,
        );
        let mut groups = self
            .lines
            .iter_mut()
            .filter(|group| group.outcome == outcome)
            .peekable();
        while let Some(group) = groups.next() {
            if outcome != Outcome::NotUnderstood
                || reason(&group.detail) == reason(detail)
                || is_full && groups.peek().is_none()
            {
                group.count += 1;
                return;
            }
        }
        self.lines.push(LineGroup {
            outcome,
            count: 1,
            example: format!("{}:{number}", path.display()),
            detail: detail.to_owned(),
        });
        self.lines.sort_by_key(|group| group.outcome);
    }

    /// Call this if each edge has voted alone.
    pub(super) fn explain_missing_incident(&mut self) {
        let is_missed = |peak: &&Peak| {
            let lacks_it = |trial: &Trial| {
                trial
                    .incidents
                    .iter()
                    .all(|found| found.object_id != peak.object_id)
            };
            (self.trials.iter())
                .any(|trial| peak.attackers >= trial.threshold.into() && lacks_it(trial))
        };
        self.notes.extend(self.peaks.iter().find(is_missed).map(|peak| {
            format!("{} has enough attackers, but too few votes. For one edge, or edges that share the traffic, add --count-together.", peak.object_id)
        }));
    }

    /// Fails if "no incident" would say nothing about the logs.
    pub(in super::super) fn check(&self) -> anyhow::Result<()> {
        ensure!(
            self.gaps.is_empty(),
            "the result is incomplete: {}",
            printable(&self.gaps.join("; "))
        );
        ensure!(!self.lines.is_empty(), "the logs are empty");
        ensure!(
            self.lines[0].outcome != Outcome::NotUnderstood,
            "no line was understood"
        );
        Ok(())
    }

    fn write_lines(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let total = self
            .lines
            .iter()
            .map(|group| group.count)
            .sum::<u64>()
            .to_string();
        write!(f, "Lines: {total}")?;
        for (index, name) in self.mappings.iter().enumerate() {
            write!(
                f,
                "{} {name}",
                if index == 0 { ", read as" } else { " and" }
            )?;
        }
        for group in &self.lines {
            let what = match group.outcome {
                Outcome::Counted => "attacks",
                Outcome::Harmless => "harmless",
                Outcome::OtherSite => "other sites",
                Outcome::OtherTime => "other times",
                Outcome::NotUnderstood => "not understood",
            };
            let example = printable(format!("{}  {}", group.example, group.detail).trim_end());
            write!(
                f,
                "\n  {:>1$}  {what:14}  such as {example}",
                group.count,
                total.len()
            )?;
        }
        Ok(())
    }
}

impl fmt::Display for Trial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Incidents with a threshold of {}: {}",
            self.threshold,
            self.incidents.len()
        )?;
        for FoundIncident {
            object_id,
            incident,
        } in self.incidents.iter().take(MAX_LISTED)
        {
            write!(
                f,
                "\n  {}  {}  {}",
                time(incident.began_ms),
                printable(object_id),
                incident.verdict
            )?;
            if let Some(ended_ms) = incident.ended_ms {
                write!(f, " for {}", shown(ended_ms - incident.began_ms))?;
            }
            if let Some(kind) = incident.peak.as_ref().and_then(|peak| peak.kind.as_deref()) {
                write!(f, ", {}", printable(kind))?;
            }
        }
        more(f, self.incidents.len())
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write_lines(f)?;
        if let Some((since_ms, until_ms)) = self.since_ms.zip(self.until_ms) {
            write!(
                f,
                "\n\nPeak of each site, from {} to {} UTC",
                time(since_ms),
                time(until_ms)
            )?;
            for peak in self.peaks.iter().take(MAX_LISTED) {
                let (at, site, within) = (
                    time(peak.at_ms),
                    printable(&peak.object_id),
                    shown(peak.within_ms),
                );
                let plural = if peak.attackers == 1 { "" } else { "s" };
                write!(
                    f,
                    "\n  {at}  {site}  {} attacker{plural} within {within}",
                    peak.attackers
                )?;
            }
            more(f, self.peaks.len())?;
            self.trials
                .iter()
                .try_for_each(|trial| write!(f, "\n\n{trial}"))?;
        } else {
            write!(f, "\n\nNo line counts as an attack.")?;
        }
        self.notes
            .iter()
            .take(MAX_LISTED)
            .try_for_each(|note| write!(f, "\n\n{}", printable(note)))
    }
}
