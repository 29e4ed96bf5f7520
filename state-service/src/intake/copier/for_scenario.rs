//! A scenario gets each report in a record of its source topics, with the object as the key.

use std::sync::Arc;

use common::{
    kafka::{native::last_header, partitioner::partition_of, signature},
    process::time::now_ms,
};
use engine::service::Rejected;
use mappings::MonitorWarning;
use rdkafka::{
    Message as _,
    message::{Header, OwnedHeaders},
};

use super::{
    history::History,
    meaning::{Copies, Meaning, NewMeaning, RecordCopy, with_original_time},
    original::Original,
};
use crate::{
    health::senders::{Sender, SenderLog},
    intake::{
        admission::SourceReport,
        requests::log_warning,
        sources::{FoundReport, SourceReader, Sources},
    },
    objects::{ObjectService, encoder::ReportOrigin},
};

pub(crate) struct ForScenario {
    objects: Arc<ObjectService>,
    senders: Arc<SenderLog>,
    /// Number of partitions of the application's state.
    partitions: u32,
    reader: SourceReader,
    /// For each topic, when its last record was written, in ms since 1970.
    written_ms: Vec<i64>,
}

/// The content of a record, after the scenario's checks.
#[derive(Default)]
struct CheckedRecord {
    reports: Vec<SourceReport>,
    rejected: Option<Rejected>,
    warnings: Vec<MonitorWarning>,
}

impl Meaning for ForScenario {
    fn copies(
        &mut self,
        original: &Original<'_>,
        history: Option<&History>,
    ) -> anyhow::Result<Copies> {
        let mut checked = self.check(original)?;
        self.written_ms[original.source] = original.time.best_ms(None);
        if let Some(history) = history {
            checked.reports.retain(|report| {
                history.still_counts(original.place(), report, &self.objects.check_of(report))
            });
            let timestamp_ms = original.time.timestamp_ms;
            checked
                .rejected
                .take_if(|_| history.is_too_old(timestamp_ms));
        }
        for warning in &checked.warnings {
            self.warn(warning);
        }
        let reports = checked.reports.into_iter();
        Ok(Copies {
            records: reports.map(|one| self.copy_of(one, original)).collect(),
            rejected: checked.rejected,
        })
    }

    /// A sensor is alive while it writes records, even if none of them is a finding.
    fn note_commit(&mut self) {
        for (source, written_ms) in self.written_ms.iter().enumerate() {
            let speakers = self.reader.take_speakers(source);
            self.senders
                .heard(&Sender::default(), speakers, *written_ms);
        }
    }

    fn own_time_ms(&mut self, original: &Original<'_>) -> Option<i64> {
        let observed_at_ms = self.check(original).ok()?.reports.first()?.observed_at_ms;
        // A report in JSON that names no time has got the one that we have estimated.
        Some(observed_at_ms).filter(|at_ms| *at_ms != original.time.best_ms(None))
    }

    fn history_ms(&self) -> Option<i64> {
        Some(self.objects.scenario.freshness_ms())
    }

    fn add_to_history(
        &mut self,
        original: &Original<'_>,
        history: &mut History,
    ) -> anyhow::Result<()> {
        for report in self.check(original)?.reports {
            history.add(original.place(), &report, &self.objects.check_of(&report));
        }
        Ok(())
    }
}

impl ForScenario {
    pub(crate) fn factory(
        objects: &Arc<ObjectService>,
        senders: &Arc<SenderLog>,
        sources: &Arc<Sources>,
        partitions: u32,
    ) -> NewMeaning {
        let objects = Arc::clone(objects);
        let senders = Arc::clone(senders);
        let sources = Arc::clone(sources);
        Arc::new(move || {
            Box::new(Self {
                objects: Arc::clone(&objects),
                senders: Arc::clone(&senders),
                partitions,
                reader: SourceReader::new(Arc::clone(&sources)),
                written_ms: vec![0; sources.all().len()],
            })
        })
    }

    fn check(&mut self, original: &Original<'_>) -> anyhow::Result<CheckedRecord> {
        let Some(record) = original.as_foreign() else {
            return Ok(CheckedRecord::default());
        };
        let objects = &self.objects;
        let content = self
            .reader
            .read(original.source, &record, objects.event_timing());
        let mut checked = CheckedRecord {
            reports: Vec::new(),
            rejected: content.rejected,
            warnings: content.warnings,
        };
        for (index, found) in content.reports.into_iter().enumerate() {
            let report = match found {
                FoundReport::Avro(writer, datum) => {
                    objects.check_source_avro(record.value, writer, datum)
                }
                FoundReport::Fields(fields) => {
                    let offset = original.message.offset();
                    let origin =
                        ReportOrigin::of_record(&record, offset, index, content.has_bad_bytes);
                    objects.check_source_fields(fields, &origin)?
                }
            };
            match report {
                Ok(report) => checked.reports.push(report),
                Err(why) => _ = checked.rejected.get_or_insert(why),
            }
        }
        Ok(checked)
    }

    fn warn(&self, warning: &MonitorWarning) {
        log_warning(warning);
        let text = warning.to_string();
        self.senders
            .warned(&Sender::default(), &warning.agent, &text, now_ms());
    }

    /// Of the record's headers, only the signature is kept.
    fn copy_of(&self, report: SourceReport, original: &Original<'_>) -> RecordCopy {
        let mut headers = OwnedHeaders::new_with_capacity(2);
        if let Some(value) = last_header(&original.message, signature::HEADER) {
            headers = headers.insert(Header {
                key: signature::HEADER,
                value: Some(value),
            });
        }
        let written_ms = original.time.best_ms(Some(report.observed_at_ms));
        RecordCopy {
            partition: partition_of(report.object.as_bytes(), self.partitions),
            key: Some(report.object.into_bytes()),
            value: Some(report.value),
            headers: with_original_time(headers, written_ms),
        }
    }
}
