//! Turns the records of source topics into reports as the service does, but without it.

use std::{collections::BTreeMap, fmt, sync::Arc};

use anyhow::{Result, anyhow};
use common::process::text::printable;
use engine::scenario::{ForeignRecord, Scenario};
use mappings::{EventTiming, Hooks, Skips};
use serde::Serialize;

use super::ReplayFactory;
use crate::intake::{
    admission::Admission,
    sources::{AdmittedRecord, SourceReader, SourceSetting, Sources},
};

/// What has become of the records of a topic or a file.
#[derive(Debug, Default, Serialize)]
pub(super) struct RecordCounts {
    pub(super) name: String,
    records: u64,
    reports: u64,
    skipped: u64,
    /// The number of those that the mapping could not judge, for each cause.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    unjudged: BTreeMap<String, u64>,
    pub(super) rejected: u64,
    /// Why the first of these was rejected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) first_error: Option<String>,
}

impl RecordCounts {
    pub(super) fn named(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            ..Self::default()
        }
    }

    pub(super) fn add_skips(&mut self, skips: &Skips) {
        for (cause, count) in skips.counts() {
            *self.unjudged.entry(cause.to_string()).or_default() += count;
        }
    }

    pub(super) fn add(&mut self, read: &AdmittedRecord) {
        self.records += 1;
        self.reports += read.reports.len() as u64;
        self.skipped += u64::from(read.reports.is_empty() && read.rejected.is_none());
        self.rejected += u64::from(read.rejected.is_some());
        if self.first_error.is_none() {
            self.first_error = read.rejected.as_ref().map(|why| why.detail.clone());
        }
    }
}

impl fmt::Display for RecordCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}: records: {}, skipped: {}, rejected: {}, reports: {}",
            printable(&self.name),
            self.records,
            self.skipped,
            self.rejected,
            self.reports
        )?;
        let mut causes = self.unjudged.iter();
        causes.try_for_each(|(cause, count)| {
            write!(
                f,
                "\nwarning: skipped, but not known to be harmless: {count} ({})",
                printable(cause)
            )
        })
    }
}

pub(super) struct ForeignReader {
    pub(super) reader: SourceReader,
    by_new_rules: Admission,
    by_todays_rules: Admission,
}

impl ForeignReader {
    pub(super) fn new<S: Scenario>(
        factory: &ReplayFactory<'_, S>,
        settings: &[SourceSetting],
        hooks: &Hooks,
    ) -> Result<Self> {
        let sources = Sources::open(settings, hooks, S::name());
        let sources = sources.map_err(|errors| anyhow!(errors.join("; ")))?;
        let sources = sources.with_scenario(Arc::new(factory.scenario(1)));
        Ok(Self {
            reader: SourceReader::new(Arc::new(sources)),
            by_new_rules: factory.admission(1)?,
            by_todays_rules: factory.admission(0)?,
        })
    }

    /// `source` is the index of the record's topic. A report is kept if either of the rules admit it.
    pub(super) fn read(
        &mut self,
        source: usize,
        record: &ForeignRecord<'_>,
        offset: i64,
    ) -> Result<AdmittedRecord> {
        let content = self.reader.read(source, record, EventTiming::Live);
        content.admit_each(record, offset, |report, origin| {
            let admitted = self.by_new_rules.admit(report.clone(), origin);
            admitted.or_else(|why| self.by_todays_rules.admit(report, origin).or(Err(why)))
        })
    }
}
