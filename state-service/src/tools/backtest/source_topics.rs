//! Feeds the replays from the source topics. The service need not have run.

use std::{ops::Range, sync::Arc};

use anyhow::{Context as _, Result};
use common::{
    avro::{
        Schema,
        wire::{self, SchemaRef},
    },
    kafka::{reader::TopicReader, record::TopicRecord},
    process::time::now_ms,
};
use engine::scenario::{ForeignRecord, Scenario};

use super::{
    ReplayFactory,
    foreign::{ForeignReader, RecordCounts},
    inputs::ReplayResult,
    sorted_replay::SortedReplay,
    sorter::RecordedReport,
};
use crate::{
    intake::{
        admission::AdmittedReport,
        sources::{AdmittedRecord, JsonSchemas},
    },
    objects::incidents::rules::as_ms,
};

/// The rate limit is checked after this number of records.
const PACE_RECORDS: u64 = 1_000;

struct SourceReplay<'f, S: Scenario> {
    factory: &'f ReplayFactory<'f, S>,
    foreign: ForeignReader,
    json: JsonSchemas,
    sorted: SortedReplay<'f, S>,
    /// The period with its warm-up, in ms since 1970.
    time: Range<i64>,
}

/// Replays the reports that were observed between `from_ms` and the end of `time`. Each topic is read up to its end, because a record
/// can be written long after its observation.
pub(super) fn replay<'f, S: Scenario>(
    factory: &'f ReplayFactory<'f, S>,
    foreign: ForeignReader,
    from_ms: i64,
    time: Range<i64>,
) -> Result<ReplayResult> {
    let topics = foreign.reader.sources().topics();
    let mut replay = SourceReplay {
        factory,
        foreign,
        json: JsonSchemas::default(),
        sorted: SortedReplay::new(factory)?,
        time: from_ms..time.end,
    };
    let mut counts = Vec::new();
    for (source, topic) in topics.iter().enumerate() {
        let read = replay.read_topic(source, topic);
        counts.push(read.with_context(|| format!("topic {topic}"))?);
    }
    Ok(ReplayResult {
        topics: counts,
        ..replay.sorted.finish(|_| Ok(time))?
    })
}

impl<S: Scenario> SourceReplay<'_, S> {
    fn read_topic(&mut self, source: usize, topic: &str) -> Result<RecordCounts> {
        let application = self.factory.application;
        let reader = TopicReader::connect(&application.consumer, topic)?;
        let mut reader = reader.with_registry(&application.registry);
        let offsets = reader.offsets(self.time.start)?;
        let mut pace = application.pace(offsets.iter().map(|one| one.end - one.start).sum());
        reader.start((0..).zip(offsets))?;
        let mut counts = RecordCounts::named(topic);
        let mut records = 0_u64;
        while let Some(record) = reader.next_record()? {
            let written_ms = record.timestamp_ms.filter(|at_ms| *at_ms > 0);
            let written_ms = written_ms.unwrap_or_else(now_ms);
            let read = self.read_record(source, &record, written_ms)?;
            counts.add(&read);
            for report in read.reports {
                self.add(report, written_ms)?;
            }
            records += 1;
            if records.is_multiple_of(PACE_RECORDS) {
                pace.keep(records);
            }
        }
        counts.add_skips(&self.foreign.reader.take_senders(source).skips);
        Ok(counts)
    }

    fn read_record(
        &mut self,
        source: usize,
        record: &TopicRecord,
        written_ms: i64,
    ) -> Result<AdmittedRecord> {
        let Some(value) = &record.value else {
            return Ok(AdmittedRecord::default());
        };
        let schema = self.schema_of(value)?;
        let key = record.key.as_deref();
        let foreign =
            ForeignRecord::with_schema(&record.topic, key, value, schema.as_ref(), written_ms);
        self.foreign.read(source, &foreign, record.offset)
    }

    /// `None` if the value is not framed, or is JSON.
    fn schema_of(&mut self, value: &[u8]) -> Result<Option<Result<Arc<Schema>, String>>> {
        match wire::split(value) {
            Ok((id, datum)) if !self.json.is_json(SchemaRef::Id(id), datum) => {
                Ok(Some(self.factory.application.schema_of(value)?))
            }
            _ => Ok(None),
        }
    }

    /// A report from a fast clock counts from the time at which its record was written, as in the service.
    fn add(&mut self, report: AdmittedReport, written_ms: i64) -> Result<()> {
        let latest_ms = written_ms.saturating_add(as_ms(self.factory.max_skew));
        let at_ms = match report.observed_at_ms > latest_ms {
            true => written_ms,
            false => report.observed_at_ms,
        };
        if !self.time.contains(&at_ms) {
            return Ok(());
        }
        let added = self.sorted.add(RecordedReport {
            observed_at_ms: at_ms,
            sequence: 0,
            value: report.value.into(),
            object: report.object.into(),
        });
        added.context("there are too many reports to sort them in memory; choose a shorter period")
    }
}
