//! Reads the new records of a topic in steps.

use anyhow::Result;
use common::kafka::{
    KafkaArgs,
    native::last_header,
    reader::{TopicReader, offline_settings},
    record::TopicRecord,
    tick,
};
use e2e::topics::Record;
use rdkafka::message::BorrowedMessage;

/// Reads one topic from its beginning, in steps.
pub struct Tail {
    topic: TopicReader,
    /// Offset at which the next step begins, for each partition.
    next: Vec<i64>,
}

impl Tail {
    /// Creates a reader of `topic`.
    ///
    /// # Errors
    /// The topic does not exist, or the brokers do not answer.
    pub fn new(kafka: &KafkaArgs, topic: &str) -> Result<Self> {
        let topic = TopicReader::connect(&offline_settings(kafka, "soak"), topic)?;
        let next = vec![0; topic.partitions().len()];
        Ok(Self { topic, next })
    }

    /// Name of the topic.
    pub fn topic(&self) -> &str {
        self.topic.name()
    }

    /// Reads all records that were written since the last call, sorted by partition and offset. First waits until all
    /// transactions that have written to the topic have ended.
    ///
    /// # Errors
    /// A transaction stays open for too long, or the brokers do not answer.
    pub fn advance(&mut self) -> Result<Vec<Record>> {
        let records = self.advance_with_originals()?.into_iter();
        Ok(records.map(|(record, _)| record).collect())
    }

    /// Like [`Self::advance`]. A tick has its content as its value. Each copy comes with the time of its original, in ms since 1970.
    ///
    /// # Errors
    /// See [`Self::advance`].
    pub fn advance_with_originals(&mut self) -> Result<Vec<(Record, Option<i64>)>> {
        let all = self.topic.offsets(0)?;
        let new = self.next.iter().zip(all).map(|(next, all)| *next..all.end);
        self.topic.start((0..).zip(new))?;
        let mut records = Vec::new();
        while let Some((record, original_ms)) = self.topic.next_message(with_original)? {
            self.next[usize::try_from(record.partition)?] = record.offset + 1;
            records.push((record, original_ms));
        }
        records.sort_by_key(|(record, _)| (record.partition, record.offset));
        Ok(records)
    }
}

fn with_original(message: &BorrowedMessage<'_>) -> (Record, Option<i64>) {
    let digits = last_header(message, "shared-state.time");
    let original_ms = digits.and_then(|digits| str::from_utf8(digits).ok()?.parse().ok());
    let mut record = Record::from(TopicRecord::of(message));
    if let Some(content) = last_header(message, tick::HEADER) {
        record.value = Some(content.to_vec());
    }
    (record, original_ms)
}
