//! Copies the records of another topic into the reports topic of this application, exactly once.
//!
//! A service cannot work on another application's topic directly, because it writes to its source topic whenever it moves
//! a record to another key.
//!
//! The owner of partition 0 copies. All instances use the same transactional id, so a new owner fences the old one. Each
//! transaction ends with the [position](SourcePosition). The consumer group gets it too, for Kafka's tools and earlier releases.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail, ensure};
use common::{
    avro::{
        Encoder,
        registry::{self, Registry},
        wire,
    },
    kafka::{self, access, partitioner::partition_of, record::TopicRecord, topics::TopicNames},
    process::{shutdown::Shutdown, time::now_ms},
    schema::{Capability, DeadLetter},
};
use engine::{
    metrics::count_deleted_records,
    runtime::{
        instance::query::{LocalTask, ReadRoute},
        kafka::transactional::{claim_id, transactional},
        task::{ORIGINAL_TIME, count_dead_letter, dead_letter, source_position::SourcePosition},
    },
    service::{Reason, Rejected},
    voting::audit::changelog::source_record,
};
use rdkafka::{
    Message as _, Offset, TopicPartitionList,
    consumer::Consumer as _,
    message::{BorrowedHeaders, BorrowedMessage, Header},
    producer::{BaseRecord, FutureRecord, Producer as _},
};
use tokio::runtime::Handle;

use super::manifest::hex;
use crate::cluster::Cluster;

/// Timeout of a request to the brokers.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// A transaction collects records for this time, or until they have this size in bytes.
const BATCH_INTERVAL: Duration = Duration::from_millis(100);
const BATCH_BYTES: usize = 8 << 20;
/// How often the copier looks for new partitions of the source topic, and whether that is still the same topic.
const METADATA_INTERVAL: Duration = Duration::from_secs(10);
/// Pause before an instance looks again whether it must copy.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// After copying has failed for this time, the instance is not ready.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of the key and the headers of a copy, in bytes.
const MAX_EXTRA_BYTES: usize = 64 << 10;

/// What is copied where.
#[derive(Clone)]
pub(crate) struct TopicCopier {
    pub(crate) kafka: kafka::KafkaArgs,
    pub(crate) registry: Registry,
    pub(crate) cluster: Arc<Cluster>,
    /// The consumer group, and the transactional id.
    pub(crate) name: String,
    pub(crate) from: String,
    pub(crate) names: TopicNames,
    /// Number of partitions of this application's state.
    pub(crate) partitions: u32,
    pub(crate) max_record_bytes: usize,
    pub(crate) positions: Encoder<SourcePosition>,
    pub(crate) dead_letters: Encoder<DeadLetter>,
}

impl TopicCopier {
    /// Copies whenever this instance owns partition 0.
    pub(crate) async fn run(self) -> Infallible {
        let ended = Shutdown::new();
        let _ends_the_thread = ended.clone().drop_guard();
        let failing_since = Arc::new(parking_lot::Mutex::new(None));
        loop {
            let (copier, ended, since) = (self.clone(), ended.clone(), Arc::clone(&failing_since));
            let copy = move || {
                let works = || (*since.lock(), *copier.cluster.copier_error.lock()) = (None, None);
                let is_mine = || !ended.is_cancelled() && copier.first_task().is_some();
                copier.copy_while(&is_mine, works).map(|()| works())
            };
            let copied = tokio::task::spawn_blocking(copy).await;
            if let Err(error) = copied.unwrap_or_else(|error| Err(error.into())) {
                let error = kafka::explain(&error);
                tracing::warn!(
                    error,
                    topic = self.from,
                    "cannot copy the source topic, retrying"
                );
                if failing_since
                    .lock()
                    .get_or_insert_with(Instant::now)
                    .elapsed()
                    >= FAILURE_TIMEOUT
                {
                    *self.cluster.copier_error.lock() =
                        Some(format!("cannot copy topic {}: {error}", self.from));
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    fn first_task(&self) -> Option<LocalTask> {
        match self.cluster.query.route_partition(0) {
            ReadRoute::Local(task) => Some(task),
            _ => None,
        }
    }

    /// An earlier release would make dead letters of positions.
    fn writes_positions(&self) -> bool {
        self.cluster.query.all_have(Capability::ValueCommands)
    }

    /// Calls `works` after each commit, and while there is nothing to copy.
    fn copy_while(&self, is_mine: &impl Fn() -> bool, works: impl Fn()) -> anyhow::Result<()> {
        if !is_mine() {
            return Ok(());
        }
        let mut config = transactional(&self.kafka, &self.name);
        let producer: kafka::Producer = kafka::create(config.set("linger.ms", "5"))?;
        // Read the position only after the previous owner was fenced.
        claim_id(&producer, REQUEST_TIMEOUT)?;
        let mut config = self.kafka.consumer(&self.name, &self.name);
        // The next attempt then counts the deleted records.
        let consumer: kafka::Consumer = kafka::create(config.set("auto.offset.reset", "error"))?;
        let group = consumer.group_metadata().context("no consumer group")?;
        let topic = self.describe(&consumer)?;
        let Some(mut position) = self.resume(&consumer, &topic, is_mine)? else {
            return Ok(());
        };
        let (mut looked, mut is_stored) = (Instant::now(), position.next_offsets.is_empty());
        while is_mine() {
            if looked.elapsed() >= METADATA_INTERVAL {
                looked = Instant::now();
                if self.describe(&consumer)? != topic {
                    return Ok(());
                }
            }
            let (mut next, mut bytes) = (consumer.poll(BATCH_INTERVAL).transpose()?, 0);
            if next.is_none() && (is_stored || !self.writes_positions()) {
                if looked.elapsed() >= RETRY_INTERVAL {
                    works();
                }
                continue;
            }
            let until = Instant::now() + BATCH_INTERVAL;
            producer.begin_transaction()?;
            let mut dead_letters = Vec::new();
            while let Some(record) = next {
                dead_letters.extend(self.copy(&record, &producer)?);
                (position.next_offsets).insert(record.partition().to_string(), record.offset() + 1);
                bytes += record.payload_len();
                let left = until
                    .checked_duration_since(Instant::now())
                    .filter(|_| bytes < BATCH_BYTES);
                next = left.and_then(|left| consumer.poll(left)).transpose()?;
            }
            is_stored = self.writes_positions();
            if is_stored {
                let value = self.positions.encode(&position)?;
                let record = BaseRecord::to(&self.names.reports)
                    .partition(0)
                    .key(SourcePosition::KEY);
                producer
                    .send(record.payload(&value))
                    .map_err(|(error, _)| error)?;
            }
            let mut offsets = TopicPartitionList::new();
            for (partition, offset) in &position.next_offsets {
                offsets.add_partition_offset(
                    &self.from,
                    partition.parse()?,
                    Offset::Offset(*offset),
                )?;
            }
            producer.send_offsets_to_transaction(&offsets, &group, REQUEST_TIMEOUT)?;
            producer.commit_transaction(REQUEST_TIMEOUT)?;
            dead_letters.into_iter().for_each(count_dead_letter);
            works();
        }
        Ok(())
    }

    /// The number of partitions of the source topic, and its id.
    fn describe(&self, consumer: &kafka::Consumer) -> anyhow::Result<(i32, Option<String>)> {
        let metadata = consumer.fetch_metadata(Some(&self.from), REQUEST_TIMEOUT)?;
        let partitions = metadata
            .topics()
            .first()
            .map_or(0, |topic| topic.partitions().len());
        ensure!(
            partitions > 0,
            "the topic does not exist, or this user may not read it"
        );
        let found = access::topics(consumer.client(), &[&self.from], REQUEST_TIMEOUT)?;
        Ok((
            partitions.try_into()?,
            hex(found.first().and_then(|topic| topic.id)),
        ))
    }

    /// Lets the consumer continue after the last copied records, and returns their position. `None` if this instance has lost
    /// partition 0.
    fn resume(
        &self,
        consumer: &kafka::Consumer,
        (partitions, topic_id): &(i32, Option<String>),
        is_mine: &impl Fn() -> bool,
    ) -> anyhow::Result<Option<SourcePosition>> {
        let Some(task) = self.await_positions(is_mine)? else {
            return Ok(None);
        };
        let mut list = TopicPartitionList::new();
        list.add_partition_range(&self.from, 0, partitions - 1);
        let in_group = consumer.committed_offsets(list, REQUEST_TIMEOUT)?;
        let in_group = in_group
            .elements()
            .into_iter()
            .filter_map(|one| match one.offset() {
                Offset::Offset(offset) => Some((one.partition().to_string(), offset)),
                _ => None,
            });
        let position = SourcePosition {
            topic: self.from.clone(),
            topic_id: topic_id.clone(),
            cluster_id: consumer.client().fetch_cluster_id(REQUEST_TIMEOUT),
            next_offsets: BTreeMap::from_iter(in_group),
        };
        let mut position = merge(
            position,
            SourcePosition::stored(&task.store, &self.from)?,
            &self.name,
        )?;
        let mut assigned = TopicPartitionList::new();
        for partition in 0..*partitions {
            let mut next = position.next_offsets.get_mut(&partition.to_string());
            if let Some(next) = &mut next {
                **next = self.nearest_offset(consumer, partition, **next)?;
            }
            assigned.add_partition_offset(
                &self.from,
                partition,
                next.map_or(Offset::Beginning, |next| Offset::Offset(*next)),
            )?;
        }
        consumer.assign(&assigned)?;
        Ok(Some(position))
    }

    /// `next`, or the nearest offset that the partition has.
    fn nearest_offset(
        &self,
        consumer: &kafka::Consumer,
        partition: i32,
        next: i64,
    ) -> anyhow::Result<i64> {
        let (low, high) = consumer.fetch_watermarks(&self.from, partition, REQUEST_TIMEOUT)?;
        let topic = &self.from;
        if next < low {
            let deleted = low - next;
            tracing::error!(
                partition,
                deleted,
                topic,
                "the retention of the topic has deleted records before they were copied: give it a longer retention.ms"
            );
            count_deleted_records(deleted.unsigned_abs());
        } else if next > high {
            tracing::warn!(
                partition,
                topic,
                "the log was truncated; copying from its new end"
            );
        }
        Ok(next.min(high).max(low))
    }

    /// Waits until partition 0 has stored all positions that were written so far, and returns its task.
    fn await_positions(&self, is_mine: &impl Fn() -> bool) -> anyhow::Result<Option<LocalTask>> {
        let Some(task) = self.first_task().filter(|_| self.writes_positions()) else {
            return Ok(self.first_task());
        };
        let value = self.positions.encode(&SourcePosition::default())?;
        let mut config = self.kafka.producer(&self.name);
        let writer = kafka::RecordWriter::new(config.set(
            "message.timeout.ms",
            REQUEST_TIMEOUT.as_millis().to_string(),
        ))?;
        let record = FutureRecord::to(&self.names.reports)
            .partition(0)
            .key(SourcePosition::KEY);
        let offset = Handle::current()
            .block_on(writer.write(record.payload(&value)))?
            .offset;
        while is_mine() {
            let applied = self.cluster.query.wait_until_applied(&task, offset);
            if let Ok(is_open) = Handle::current()
                .block_on(async { tokio::time::timeout(RETRY_INTERVAL, applied).await })
            {
                return Ok(is_open.then_some(task));
            }
        }
        Ok(None)
    }

    /// Copies a record, unless it is the command of an operator. A bad record becomes a dead letter later, and one that is too
    /// large for the reports topic at once. Returns the reason if it has written a dead letter.
    fn copy(
        &self,
        record: &BorrowedMessage<'_>,
        producer: &kafka::Producer,
    ) -> anyhow::Result<Option<Reason>> {
        let framed = TopicRecord::framed(record, &self.registry)?;
        if let Ok((id, _)) = wire::split(framed.value.as_deref().unwrap_or_default()) {
            let known = self.registry.known(id).map(Ok);
            match known.unwrap_or_else(|| Handle::current().block_on(self.registry.resolve(id))) {
                Ok(schema) if schema.name.starts_with("sharedstate.command.") => return Ok(None),
                Ok(_) | Err(registry::RegistryError::Unknown { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        if let Some(why) = self.too_large(record) {
            self.reject(&framed, &Rejected::new(Reason::TooLarge, why), producer)?;
            return Ok(Some(Reason::TooLarge));
        }
        // Records without a key keep the order of their partition.
        let own = record.partition().unsigned_abs() % self.partitions;
        let partition = record
            .key()
            .map_or(own, |key| partition_of(key, self.partitions));
        let mut copy =
            BaseRecord::<[u8], [u8]>::to(&self.names.reports).partition(partition.try_into()?);
        (copy.key, copy.payload) = (record.key(), record.payload());
        let time = framed.timestamp_ms.unwrap_or_else(now_ms).to_string();
        let (key, value) = (ORIGINAL_TIME.to_str()?, Some(&time));
        let headers = record.headers().map(BorrowedHeaders::detach);
        copy.headers = Some(headers.unwrap_or_default().insert(Header { key, value }));
        producer.send(copy).map_err(|(error, _)| error)?;
        Ok(None)
    }

    fn too_large(&self, record: &BorrowedMessage<'_>) -> Option<String> {
        let (value, allowed) = (record.payload_len(), self.max_record_bytes);
        let extra = record.key_len() + kafka::native::header_bytes(record);
        if value > allowed {
            return Some(format!("{value} bytes, more than the {allowed} allowed"));
        }
        (extra > MAX_EXTRA_BYTES).then(|| {
            format!(
                "its key and headers have {extra} bytes, more than the {MAX_EXTRA_BYTES} allowed"
            )
        })
    }

    fn reject(
        &self,
        record: &TopicRecord,
        rejected: &Rejected,
        producer: &kafka::Producer,
    ) -> anyhow::Result<()> {
        let partition = record.partition.unsigned_abs();
        let letter = dead_letter(
            &self.from,
            partition,
            &source_record(record),
            rejected.clone(),
            now_ms(),
        );
        let value = self.dead_letters.encode(&letter)?;
        let mut record = BaseRecord::<[u8], [u8]>::to(&self.names.dead_letters).payload(&value);
        record.key = letter.key.as_deref();
        producer.send(record).map_err(|(error, _)| error.into())
    }
}

/// Adds the `stored` offsets to those of the consumer group. The later one counts: the group can have lost its offsets, and
/// an earlier release moves only the group's.
fn merge(
    mut position: SourcePosition,
    stored: Option<SourcePosition>,
    group: &str,
) -> anyhow::Result<SourcePosition> {
    let Some(stored) = stored else {
        return Ok(position);
    };
    if stored.topic_id == position.topic_id {
        for (partition, offset) in stored.next_offsets {
            let next = position.next_offsets.entry(partition).or_default();
            *next = offset.max(*next);
        }
    } else if stored.cluster_id != position.cluster_id && position.next_offsets.is_empty() {
        bail!(
            "the state is from another Kafka, whose offsets do not apply here: say where to continue, with `kafka-consumer-groups \
             --reset-offsets --execute --group {group} --topic {}` and --to-earliest, --to-latest or --to-datetime",
            position.topic
        );
    }
    Ok(position)
}

#[test]
fn the_later_offset_counts_unless_the_topic_is_another_one() {
    let at = |cluster: &str, topic: &str, offsets: &[i64]| SourcePosition {
        topic: "audit".to_owned(),
        topic_id: Some(topic.to_owned()),
        cluster_id: Some(cluster.to_owned()),
        next_offsets: (0..)
            .zip(offsets)
            .map(|(at, next): (u8, _)| (at.to_string(), *next))
            .collect(),
    };
    let cases: [(&str, _, Option<&[i64]>); 5] = [
        ("a deleted group", at("c", "t", &[]), Some(&[5, 7])),
        (
            "a group that was moved",
            at("c", "t", &[9, 0]),
            Some(&[9, 7]),
        ),
        ("a new topic", at("c", "new", &[]), Some(&[])),
        ("a mirror", at("other", "copy", &[1, 2]), Some(&[1, 2])),
        ("a mirror without offsets", at("other", "copy", &[]), None),
    ];
    for (what, group, expected) in cases {
        let merged = merge(group, Some(at("c", "t", &[5, 7])), "group").ok();
        let offsets = merged.map(|one| Vec::from_iter(one.next_offsets.into_values()));
        assert_eq!(offsets.as_deref(), expected, "{what}");
    }
}
