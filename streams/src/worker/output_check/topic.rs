//! Reads one partition of the output topic at a time.

use std::{
    ops::Range,
    time::{Duration, Instant},
};

use anyhow::{Result, bail, ensure};
use common::kafka;
use rdkafka::{
    ClientConfig, Message as _, Offset, TopicPartitionList, consumer::Consumer as _,
    error::KafkaError,
};

use super::compare::{OutputLog, VisitRecord};
use crate::kafka::{
    fetch,
    offsets::{self, kafka_partition},
};

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// A transaction that is open for this time counts as hanging, because the producers of former owners are fenced.
const HANGING_AFTER: Duration = Duration::from_secs(10);
const QUEUE_BYTES: usize = 1 << 20;

#[derive(Debug, thiserror::Error)]
#[error("a transaction stays open, so consumers get no later records")]
pub(super) struct HangingTransaction;

/// All methods block.
pub(super) struct OutputReader {
    committed: kafka::Consumer,
    /// Only looks up the high watermark.
    uncommitted: kafka::Consumer,
    topic: String,
    pub(super) partition: u32,
}

impl OutputReader {
    pub(super) fn new(consumer: &ClientConfig, topic: &str) -> Result<Self> {
        let mut config = kafka::without_rebootstrap(consumer);
        fetch::bound_queue(&mut config, QUEUE_BYTES);
        config
            .set("enable.partition.eof", "true")
            .set("fetch.wait.max.ms", "10")
            .set("auto.offset.reset", "error");
        let reader = Self {
            committed: kafka::create(&config)?,
            uncommitted: kafka::create(config.set("isolation.level", "read_uncommitted"))?,
            topic: topic.to_owned(),
            partition: 0,
        };
        for client in [&reader.committed, &reader.uncommitted] {
            client.fetch_metadata(Some(topic), REQUEST_TIMEOUT)?;
        }
        Ok(reader)
    }

    fn offset(&self, client: &kafka::Consumer, which: Offset) -> Result<i64> {
        let partitions = [kafka_partition(self.partition)];
        Ok(offsets::ask(client, &self.topic, &partitions, which, REQUEST_TIMEOUT)?[0])
    }
}

impl OutputLog for OutputReader {
    fn offsets(&mut self) -> Result<Range<i64>> {
        let end = self.offset(&self.uncommitted, Offset::End)?;
        let began = Instant::now();
        while self.offset(&self.committed, Offset::End)? < end {
            ensure!(began.elapsed() < HANGING_AFTER, HangingTransaction);
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(self.offset(&self.uncommitted, Offset::Beginning)?..end)
    }

    fn read(&mut self, offsets: Range<i64>, visit: VisitRecord<'_>) -> Result<()> {
        if offsets.is_empty() {
            return Ok(());
        }
        let mut list = TopicPartitionList::new();
        let partition = kafka_partition(self.partition);
        list.add_partition_offset(&self.topic, partition, Offset::Offset(offsets.start))?;
        self.committed.assign(&list)?;
        let mut read_at = Instant::now();
        loop {
            match self.committed.poll(Duration::from_millis(100)) {
                Some(Ok(record)) if record.offset() < offsets.end => {
                    visit(
                        record.offset(),
                        record.key().unwrap_or_default(),
                        record.payload(),
                    );
                    read_at = Instant::now();
                }
                Some(Ok(_) | Err(KafkaError::PartitionEOF(_))) => {
                    return Ok(self.committed.unassign()?);
                }
                // librdkafka tries again by itself.
                _ if read_at.elapsed() < 2 * REQUEST_TIMEOUT => {}
                Some(Err(error)) => return Err(error.into()),
                None => bail!("the brokers return no records"),
            }
        }
    }
}
