//! Writes the copies and the dead letters of one transaction.

use std::collections::BTreeMap;

use common::{kafka, process::time::now_ms};
use engine::service::{Reason, Rejected};
use rdkafka::{
    Message as _,
    producer::{BaseRecord, Producer as _},
};
use streams::task::{MISSING_SINCE, count_dead_letter, dead_letter};

use super::{
    TopicCopier,
    meaning::{Copies, RecordCopy, with_header},
    original::Original,
};
use crate::metrics::SOURCE_RECORDS;

/// A transaction takes no more records when it has this size, in bytes.
const FULL_BYTES: usize = 8 << 20;
/// Room for our own headers, and for Kafka's framing of a record and its batch; in bytes.
const FRAMING_BYTES: usize = 256;
/// Maximum length of the explanation in a dead letter, in bytes. It can quote the record.
const MAX_DETAIL_BYTES: usize = 4 << 10;

/// The numbers of a topic's records, by what has become of them.
#[derive(Clone, Copy, Default)]
struct Outcomes {
    copied: u64,
    skipped: u64,
    rejected: u64,
}

/// The records since the last commit. The transaction begins with the first one that is written.
pub(super) struct Batch<'a> {
    copier: &'a TopicCopier,
    producer: &'a kafka::Producer,
    /// The `max.message.bytes` of the reports topic.
    max_message_bytes: usize,
    /// See [`Original::missing_since_ms`](streams::task::Original::missing_since_ms).
    pub(super) missing_since_ms: Option<i64>,
    has_begun: bool,
    bytes: usize,
    /// For each source topic.
    outcomes: Vec<Outcomes>,
    /// Why records have become dead letters, each with the index of its topic.
    rejections: Vec<(usize, Rejected)>,
}

impl<'a> Batch<'a> {
    pub(super) fn new(
        copier: &'a TopicCopier,
        producer: &'a kafka::Producer,
        max_message_bytes: usize,
    ) -> Self {
        Self {
            copier,
            producer,
            max_message_bytes,
            missing_since_ms: None,
            has_begun: false,
            bytes: 0,
            outcomes: vec![Outcomes::default(); copier.from.len()],
            rejections: Vec::new(),
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= FULL_BYTES
    }

    pub(super) fn has_begun(&self) -> bool {
        self.has_begun
    }

    /// Begins the transaction, unless it has begun.
    pub(super) fn begin(&mut self) -> anyhow::Result<()> {
        if !std::mem::replace(&mut self.has_begun, true) {
            self.producer.begin_transaction()?;
        }
        Ok(())
    }

    pub(super) fn add(&mut self, original: &Original<'_>, copies: Copies) -> anyhow::Result<()> {
        let mut rejected = copies.rejected;
        if copies.records.is_empty() && rejected.is_none() {
            self.outcomes[original.source].skipped += 1;
            return Ok(());
        }
        self.begin()?;
        // A copy may have all headers of its original.
        let header_bytes = kafka::native::header_bytes(&original.message);
        for copy in copies.records {
            let bytes = bytes_of(copy.key.as_deref(), copy.value.as_deref()) + header_bytes;
            match self.check_size(bytes) {
                Ok(()) => self.send(copy, bytes)?,
                Err(why) => _ = rejected.get_or_insert(why),
            }
        }
        match rejected {
            Some(why) => self.reject(original, why)?,
            None => self.outcomes[original.source].copied += 1,
        }
        Ok(())
    }

    /// Counts the records for the metrics and the watchdog. Call this after the commit.
    pub(super) fn count(&self) {
        for (topic, outcomes) in self.copier.from.iter().zip(&self.outcomes) {
            for (outcome, count) in [
                ("copied", outcomes.copied),
                ("skipped", outcomes.skipped),
                ("rejected", outcomes.rejected),
            ] {
                metrics::counter!(SOURCE_RECORDS, "topic" => topic.clone(), "outcome" => outcome)
                    .increment(count);
            }
        }
        for (_, rejected) in &self.rejections {
            count_dead_letter(rejected.reason);
        }
        let last_of_each =
            BTreeMap::from_iter(self.rejections.iter().map(|(source, why)| (*source, why)));
        for (source, last) in last_of_each {
            let why = format!("{} at {}", last.reason.name(), last.detail);
            let mut losses = self.copier.cluster.source.losses.lock();
            losses
                .entry(self.copier.from[source].clone())
                .or_default()
                .lost(&why, now_ms());
        }
    }

    /// A copy that the brokers reject would fail each attempt to commit.
    fn check_size(&self, bytes: usize) -> Result<(), Rejected> {
        let allowed = self.max_message_bytes;
        if bytes <= allowed {
            return Ok(());
        }
        let topic = &self.copier.names.reports;
        let why = format!("{bytes} bytes, but topic {topic} has max.message.bytes={allowed}");
        Err(Rejected::new(Reason::TooLarge, why))
    }

    fn send(&mut self, copy: RecordCopy, bytes: usize) -> anyhow::Result<()> {
        let headers = match self.missing_since_ms {
            Some(since_ms) => with_header(copy.headers, MISSING_SINCE, since_ms),
            None => copy.headers,
        };
        let record = BaseRecord {
            partition: Some(copy.partition.try_into()?),
            key: copy.key.as_deref(),
            payload: copy.value.as_deref(),
            headers: Some(headers),
            ..BaseRecord::to(&self.copier.names.reports)
        };
        self.producer.send(record).map_err(|(error, _)| error)?;
        self.bytes += bytes;
        Ok(())
    }

    fn reject(&mut self, original: &Original<'_>, mut why: Rejected) -> anyhow::Result<()> {
        why.detail
            .truncate(why.detail.floor_char_boundary(MAX_DETAIL_BYTES));
        let copier = self.copier;
        let letter = dead_letter(
            original.topic,
            original.message.partition().unsigned_abs(),
            &original.as_input_record(),
            why.clone(),
            now_ms(),
        );
        let value = copier.dead_letters.encode(&letter)?;
        let mut written = BaseRecord::<[u8], [u8]>::to(&copier.names.dead_letters).payload(&value);
        written.key = letter.key.as_deref();
        self.producer.send(written).map_err(|(error, _)| error)?;
        self.bytes += bytes_of(letter.key.as_deref(), Some(&value));
        self.outcomes[original.source].rejected += 1;
        let (partition, offset) = original.place();
        why.detail = format!("offset {offset} of partition {partition}: {}", why.detail);
        self.rejections.push((original.source, why));
        Ok(())
    }
}

/// The size of a record in Kafka, without the headers of its producer.
fn bytes_of(key: Option<&[u8]>, value: Option<&[u8]>) -> usize {
    key.map_or(0, <[u8]>::len) + value.map_or(0, <[u8]>::len) + FRAMING_BYTES
}
