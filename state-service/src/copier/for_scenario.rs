//! A scenario gets the report in each record of its source topic, with the object as the key.

use std::sync::Arc;

use common::kafka::{native::last_header, partitioner::partition_of, signature};
use rdkafka::message::{BorrowedMessage, Header, OwnedHeaders};

use super::{
    history::History,
    meaning::{Copies, Meaning, Original, RecordCopy, with_original_time},
};
use crate::objects::{
    ObjectService,
    source::{SourceContent, SourceReport},
};

pub(crate) struct ForScenario {
    pub(crate) objects: Arc<ObjectService>,
    /// Number of partitions of the application's state.
    pub(crate) partitions: u32,
}

impl Meaning for ForScenario {
    fn copies(
        &self,
        message: &BorrowedMessage<'_>,
        original: &Original,
        history: Option<&History>,
    ) -> anyhow::Result<Copies> {
        let record = &original.record;
        let counts = |report: &SourceReport| {
            history
                .is_none_or(|all| all.still_counts(record, report, &self.objects.check_of(report)))
        };
        Ok(match self.content_of(original)? {
            SourceContent::Report(report) if counts(&report) => {
                Ok(vec![self.copy_of(report, message, original)])
            }
            SourceContent::Invalid(why) if !history.is_some_and(|all| all.is_too_old(record)) => {
                Err(why)
            }
            _ => Ok(Vec::new()),
        })
    }

    fn own_time_ms(&self, original: &Original) -> Option<i64> {
        let Ok(SourceContent::Report(report)) = self.content_of(original) else {
            return None;
        };
        // A report in JSON that names no time has got the one that we have estimated.
        Some(report.observed_at_ms).filter(|at_ms| *at_ms != original.time.best_ms(None))
    }

    fn history_ms(&self) -> Option<i64> {
        Some(self.objects.scenario.freshness_ms())
    }

    fn add_to_history(&self, original: &Original, history: &mut History) -> anyhow::Result<()> {
        if let SourceContent::Report(report) = self.content_of(original)? {
            history.add(&original.record, &report, &self.objects.check_of(&report));
        }
        Ok(())
    }
}

impl ForScenario {
    fn content_of(&self, original: &Original) -> anyhow::Result<SourceContent> {
        let written_ms = original.time.best_ms(None);
        self.objects
            .read_source_record(&original.record, original.schema.as_ref(), written_ms)
    }

    /// Of the record's headers, only the signature is kept.
    fn copy_of(
        &self,
        report: SourceReport,
        message: &BorrowedMessage<'_>,
        original: &Original,
    ) -> RecordCopy {
        let mut headers = OwnedHeaders::new_with_capacity(2);
        if let Some(value) = last_header(message, signature::HEADER) {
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
