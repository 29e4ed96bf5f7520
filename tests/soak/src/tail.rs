//! Reads the new records of a topic in steps.

use anyhow::Result;
use common::kafka::{
    KafkaArgs,
    reader::{TopicReader, offline_settings},
};
use e2e::topics::Record;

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
        let all = self.topic.offsets(0)?;
        let new = self.next.iter().zip(all).map(|(next, all)| *next..all.end);
        self.topic.start((0..).zip(new))?;
        let mut records = Vec::new();
        while let Some(record) = self.topic.next_record()? {
            self.next[usize::try_from(record.partition)?] = record.offset + 1;
            records.push(Record::from(record));
        }
        records.sort_by_key(|record| (record.partition, record.offset));
        Ok(records)
    }
}
