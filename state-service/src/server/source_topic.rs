//! Copies the reports of another application into the reports topic of this one, exactly once.
//!
//! A service cannot work on another application's topic directly, because it writes to its source topic whenever it moves
//! a record to another key.
//!
//! The owner of partition 0 copies. All instances use the same transactional id, so a new owner fences the old one. The
//! position is committed in the same transaction as the copies.

use std::{
    convert::Infallible,
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail};
use common::{
    avro::{
        registry::{self, Registry},
        wire,
    },
    kafka::{self, partitioner::partition_of, record::TopicRecord},
    process::shutdown::Shutdown,
};
use engine::runtime::{
    instance::query::Query,
    kafka::transactional::{claim_id, transactional},
};
use rdkafka::{
    Message as _, Offset, TopicPartitionList,
    consumer::Consumer as _,
    message::{BorrowedHeaders, BorrowedMessage},
    producer::{BaseRecord, Producer as _},
};
use tokio::runtime::Handle;

/// Timeout of a request to the brokers.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// A transaction collects records for this time.
const BATCH_INTERVAL: Duration = Duration::from_millis(100);
/// How often the copier looks for new partitions of the source topic.
const METADATA_INTERVAL: Duration = Duration::from_secs(30);
/// Pause before an instance looks again whether it must copy.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// What is copied where.
#[derive(Clone)]
pub(crate) struct TopicCopier {
    pub(crate) kafka: kafka::KafkaArgs,
    pub(crate) registry: Registry,
    /// The consumer group, and the transactional id.
    pub(crate) name: String,
    pub(crate) from: String,
    pub(crate) to: String,
    /// Number of partitions of this application's state.
    pub(crate) partitions: u32,
}

impl TopicCopier {
    /// Copies whenever this instance owns partition 0.
    pub(crate) async fn run(self, query: Query) -> Infallible {
        let ended = Shutdown::new();
        let _ends_the_thread = ended.clone().drop_guard();
        loop {
            let (copier, query, ended) = (self.clone(), query.clone(), ended.clone());
            let is_mine = move || {
                !ended.is_cancelled() && query.local_tasks().iter().any(|task| task.partition == 0)
            };
            let copied = tokio::task::spawn_blocking(move || copier.copy_while(is_mine)).await;
            if let Err(error) = copied.unwrap_or_else(|error| Err(error.into())) {
                let error = kafka::explain(&error);
                tracing::warn!(
                    error,
                    topic = self.from,
                    "cannot copy the source topic, retrying"
                );
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    fn copy_while(&self, is_mine: impl Fn() -> bool) -> anyhow::Result<()> {
        if !is_mine() {
            return Ok(());
        }
        let mut config = transactional(&self.kafka, &self.name);
        let producer: kafka::Producer = kafka::create(config.set("linger.ms", "5"))?;
        // Read the position only after the previous owner was fenced.
        claim_id(&producer, REQUEST_TIMEOUT)?;
        let consumer: kafka::Consumer =
            kafka::create(&self.kafka.consumer(&self.name, &self.name))?;
        let group = consumer.group_metadata().context("no consumer group")?;
        let partitions = self.source_partitions(&consumer)?;
        let mut assigned = TopicPartitionList::new();
        for partition in 0..partitions {
            assigned.add_partition_offset(&self.from, partition, Offset::Stored)?;
        }
        consumer.assign(&assigned)?;
        let mut looked = Instant::now();
        while is_mine() {
            if looked.elapsed() >= METADATA_INTERVAL {
                looked = Instant::now();
                if self.source_partitions(&consumer)? != partitions {
                    return Ok(());
                }
            }
            let Some(first) = consumer.poll(BATCH_INTERVAL) else {
                continue;
            };
            let (mut next, until) = (Some(first?), Instant::now() + BATCH_INTERVAL);
            let mut positions = std::collections::BTreeMap::new();
            producer.begin_transaction()?;
            while let Some(record) = next {
                self.copy(&record, &producer)?;
                positions.insert(record.partition(), record.offset() + 1);
                let left = until.checked_duration_since(Instant::now());
                next = left.and_then(|left| consumer.poll(left)).transpose()?;
            }
            let mut offsets = TopicPartitionList::new();
            for (partition, offset) in positions {
                offsets.add_partition_offset(&self.from, partition, Offset::Offset(offset))?;
            }
            producer.send_offsets_to_transaction(&offsets, &group, REQUEST_TIMEOUT)?;
            producer.commit_transaction(REQUEST_TIMEOUT)?;
        }
        Ok(())
    }

    fn source_partitions(&self, consumer: &kafka::Consumer) -> anyhow::Result<i32> {
        let metadata = consumer.fetch_metadata(Some(&self.from), REQUEST_TIMEOUT)?;
        match metadata
            .topics()
            .first()
            .map_or(0, |topic| topic.partitions().len())
        {
            0 => bail!("the topic does not exist, or this user may not read it"),
            partitions => Ok(i32::try_from(partitions)?),
        }
    }

    /// Copies a record, unless it is the command of an operator. A bad record becomes a dead letter later.
    fn copy(&self, record: &BorrowedMessage<'_>, producer: &kafka::Producer) -> anyhow::Result<()> {
        let framed = TopicRecord::framed(record, &self.registry)?;
        if let Ok((id, _)) = wire::split(framed.value.as_deref().unwrap_or_default()) {
            let known = self.registry.known(id).map(Ok);
            match known.unwrap_or_else(|| Handle::current().block_on(self.registry.resolve(id))) {
                Ok(schema) if schema.name.starts_with("sharedstate.command.") => return Ok(()),
                Ok(_) | Err(registry::RegistryError::Unknown { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let partition = partition_of(record.key().unwrap_or_default(), self.partitions);
        let mut copy = BaseRecord::<[u8], [u8]>::to(&self.to).partition(i32::try_from(partition)?);
        (copy.key, copy.payload) = (record.key(), record.payload());
        copy.headers = record.headers().map(BorrowedHeaders::detach);
        producer.send(copy).map_err(|(error, _)| error.into())
    }
}
