//! Turns the records of source topics into reports as the service does, but without it.

use std::{fmt, sync::Arc};

use anyhow::{Result, anyhow};
use common::{avro::Schema, process::text::printable};
use engine::scenario::{ForeignRecord, Scenario};
use mappings::{EventTiming, Hooks, fields::Fields};
use serde::Serialize;

use super::ReplayFactory;
use crate::{
    intake::{
        admission::SourceReport,
        sources::{FoundReport, SourceReader, SourceSetting, Sources},
    },
    objects::encoder::{ReportEncoder, ReportOrigin, STORED_NAMES, complete},
};

/// What has become of the records of a topic or a file.
#[derive(Debug, Default, Serialize)]
pub(super) struct RecordCounts {
    pub(super) name: String,
    records: u64,
    reports: u64,
    skipped: u64,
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

    pub(super) fn add(&mut self, read: &ReadRecord) {
        self.records += 1;
        self.reports += read.reports.len() as u64;
        self.skipped += u64::from(read.reports.is_empty() && read.rejected.is_none());
        self.rejected += u64::from(read.rejected.is_some());
        if self.first_error.is_none() {
            self.first_error.clone_from(&read.rejected);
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
        )
    }
}

/// What a record contains.
#[derive(Default)]
pub(super) struct ReadRecord {
    pub(super) reports: Vec<SourceReport>,
    /// Why the service would write a dead letter.
    pub(super) rejected: Option<String>,
    pub(super) warnings: Vec<String>,
}

pub(super) struct ForeignReader<S: Scenario> {
    pub(super) reader: SourceReader,
    /// For the new rules, and for today's, which may accept what the new ones reject.
    encoders: [ReportEncoder<S>; 2],
    schema_ids: [Option<u32>; 2],
}

impl<S: Scenario> ForeignReader<S> {
    pub(super) fn new(
        factory: &ReplayFactory<'_, S>,
        settings: &[SourceSetting],
        hooks: &Hooks,
    ) -> Result<Self> {
        let (of_new, schema_ids) = factory.encoder(1)?;
        let (of_today, _) = factory.encoder(0)?;
        let sources = Sources::open(settings, hooks, S::name());
        let sources = sources.map_err(|errors| anyhow!(errors.join("; ")))?;
        let sources = sources.with_scenario(Arc::clone(&of_new.scenario));
        Ok(Self {
            reader: SourceReader::new(Arc::new(sources)),
            encoders: [of_new, of_today],
            schema_ids,
        })
    }

    /// `source` is the index of the record's topic.
    pub(super) fn read(
        &mut self,
        source: usize,
        record: &ForeignRecord<'_>,
        offset: i64,
    ) -> ReadRecord {
        let content = self.reader.read(source, record, EventTiming::Live);
        let mut read = ReadRecord {
            reports: Vec::new(),
            rejected: content.rejected.map(|rejected| rejected.detail),
            warnings: content.warnings.iter().map(ToString::to_string).collect(),
        };
        for (index, found) in content.reports.into_iter().enumerate() {
            let report = match found {
                FoundReport::Fields(fields) => {
                    let origin =
                        ReportOrigin::of_record(record, offset, index, content.has_bad_bytes);
                    self.encode(fields, &origin)
                }
                FoundReport::Avro(writer, datum) => {
                    self.identify(record.value, writer.branch(datum))
                }
            };
            match report {
                Ok(report) => read.reports.push(report),
                Err(why) => _ = read.rejected.get_or_insert(why),
            }
        }
        read
    }

    fn encode(
        &self,
        mut fields: Fields<'_>,
        origin: &ReportOrigin<'_>,
    ) -> Result<SourceReport, String> {
        complete(&mut fields, origin);
        fields.hide_queries(&STORED_NAMES);
        self.by_either_rules(|encoder| {
            let encoded = encoder.encode(fields.clone(), &|_| false, self.schema_ids);
            encoded.map(Into::into).map_err(|why| why.to_string())
        })
    }

    fn identify(
        &self,
        value: &[u8],
        (writer, datum): (&Schema, &[u8]),
    ) -> Result<SourceReport, String> {
        self.by_either_rules(|encoder| {
            let identified = encoder.codecs.identify(&encoder.scenario, writer, datum);
            let (object, agent, observed_at_ms) = identified.map_err(|why| why.detail)?;
            Ok(SourceReport {
                object,
                agent,
                observed_at_ms,
                value: value.to_vec(),
            })
        })
    }

    fn by_either_rules(
        &self,
        check: impl Fn(&ReportEncoder<S>) -> Result<SourceReport, String>,
    ) -> Result<SourceReport, String> {
        let [of_new, of_today] = &self.encoders;
        check(of_new).or_else(|why| check(of_today).map_err(|_| why))
    }
}
