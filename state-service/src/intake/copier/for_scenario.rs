//! A scenario gets each report in a record of its source topics, with the object as the key.

use std::sync::Arc;

use common::{
    kafka::{native::last_header, partitioner::partition_of, signature},
    process::time::now_ms,
};
use mappings::{MonitorWarning, TopicSenders};
use rdkafka::{
    Message as _,
    message::{Header, OwnedHeaders},
};
use streams::task::{ESTIMATED_TIME, ORIGINAL_TIME};

use super::{
    history::History,
    meaning::{Copies, Meaning, NewMeaning, RecordCopy, with_header},
    original::Original,
};
use crate::{
    health::senders::{Sender, SenderLog},
    intake::{
        admission::{Admission, AdmittedReport},
        requests::log_warning,
        sources::{AdmittedRecord, SourceReader, Sources},
    },
};

pub(crate) struct ForScenario {
    admission: Admission,
    senders: Arc<SenderLog>,
    /// Number of partitions of the application's state.
    partitions: u32,
    reader: SourceReader,
    /// Looks at records before they are copied, so that `reader` counts each once.
    previewer: SourceReader,
    /// For each topic, when its last record was written, in ms since 1970.
    written_ms: Vec<i64>,
}

impl Meaning for ForScenario {
    fn copies(
        &mut self,
        original: &Original<'_>,
        history: Option<&History>,
    ) -> anyhow::Result<Copies> {
        let mut admitted = admit(&self.admission, &mut self.reader, original)?;
        self.written_ms[original.source] = original.time.best_ms(None);
        if let Some(history) = history {
            admitted
                .reports
                .retain(|report| history.still_counts(original.place(), report));
            let timestamp_ms = original.time.timestamp_ms;
            admitted
                .rejected
                .take_if(|_| history.is_too_old(timestamp_ms));
        }
        for warning in &admitted.warnings {
            self.warn(warning);
        }
        let reports = admitted.reports.into_iter();
        Ok(Copies {
            records: reports.map(|one| self.copy_of(one, original)).collect(),
            rejected: admitted.rejected,
        })
    }

    /// A sensor is alive while it writes records that can be judged, even if none of them is a finding.
    fn note_commit(&mut self) {
        let sender = Sender::default();
        for (source, written_ms) in self.written_ms.iter().enumerate() {
            let TopicSenders { speakers, skips } = self.reader.take_senders(source);
            self.previewer.take_senders(source);
            self.senders.heard(&sender, speakers, *written_ms);
            self.senders.skipped(&sender, &skips, now_ms());
            MonitorWarning::about(&skips).for_each(|warning| self.warn(&warning));
        }
    }

    fn own_time_ms(&mut self, original: &Original<'_>) -> Option<i64> {
        named_time_ms(self.preview(original).ok()?.reports.first()?, original)
    }

    fn history_ms(&self) -> Option<i64> {
        Some(self.admission.scenario.freshness_ms())
    }

    fn add_to_history(
        &mut self,
        original: &Original<'_>,
        history: &mut History,
    ) -> anyhow::Result<()> {
        for report in self.preview(original)?.reports {
            history.add(original.place(), &report);
        }
        Ok(())
    }
}

impl ForScenario {
    pub(crate) fn factory(
        admission: Admission,
        senders: &Arc<SenderLog>,
        sources: &Arc<Sources>,
        partitions: u32,
    ) -> NewMeaning {
        let senders = Arc::clone(senders);
        let sources = Arc::clone(sources);
        Arc::new(move || {
            Box::new(Self {
                admission: admission.clone(),
                senders: Arc::clone(&senders),
                partitions,
                reader: SourceReader::new(Arc::clone(&sources)),
                previewer: SourceReader::new(Arc::clone(&sources)),
                written_ms: vec![0; sources.all().len()],
            })
        })
    }

    fn preview(&mut self, original: &Original<'_>) -> anyhow::Result<AdmittedRecord> {
        admit(&self.admission, &mut self.previewer, original)
    }

    fn warn(&self, warning: &MonitorWarning) {
        log_warning(warning);
        self.senders.warned(&Sender::default(), warning, now_ms());
    }

    /// Of the record's headers, only the signature is kept.
    fn copy_of(&self, report: AdmittedReport, original: &Original<'_>) -> RecordCopy {
        let mut headers = OwnedHeaders::new_with_capacity(2);
        if let Some(value) = last_header(&original.message, signature::HEADER) {
            headers = headers.insert(Header {
                key: signature::HEADER,
                value: Some(value),
            });
        }
        let written_ms = original.time.best_ms(Some(report.observed_at_ms));
        // A report with an earlier time of its own counts by that.
        if report.observed_at_ms >= written_ms
            && original.time.is_estimated(named_time_ms(&report, original))
        {
            headers = with_header(headers, ESTIMATED_TIME, true);
        }
        RecordCopy {
            partition: partition_of(report.object.as_bytes(), self.partitions),
            key: Some(report.object.into_bytes()),
            value: Some(report.value),
            headers: with_header(headers, ORIGINAL_TIME, written_ms),
        }
    }
}

/// `None` for a report in JSON that names no time, and so has got the one that we have estimated.
fn named_time_ms(report: &AdmittedReport, original: &Original<'_>) -> Option<i64> {
    Some(report.observed_at_ms).filter(|at_ms| *at_ms != original.time.best_ms(None))
}

fn admit(
    admission: &Admission,
    reader: &mut SourceReader,
    original: &Original<'_>,
) -> anyhow::Result<AdmittedRecord> {
    let Some(record) = original.as_foreign() else {
        return Ok(AdmittedRecord::default());
    };
    let content = reader.read(original.source, &record, admission.event_timing());
    content.admit_each(&record, original.message.offset(), |report, origin| {
        admission.admit(report, origin)
    })
}
