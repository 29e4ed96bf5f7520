//! Writes a new state over the old one in the changelog.

use std::{collections::BTreeSet, ops::Range};

use anyhow::{Context as _, Result, ensure};
use common::{avro::wire, kafka::RecordWriter, process::time::now_ms};
use rdkafka::producer::FutureRecord;
use streams::{store::digest, task::replay};
use voting::snapshot::ImportTarget;

use super::{
    application::{FoundApp, block_on},
    changelog::ChangelogScan,
    export::MemoryArgs,
};
use crate::objects::execute::keys_of;

/// Records are sent when they take this much memory, in bytes.
const BATCH_BYTES: usize = 4 << 20;
/// Memory of a waiting record without its key and value, in bytes.
const RECORD_BYTES: usize = 400;

/// Time that a record may take to reach its broker, in ms.
const DELIVERY_MS: i64 = 300_000;

/// The partition, the timestamp, the key and the value of a record.
type WaitingRecord = (u32, Option<i64>, Vec<u8>, Option<Vec<u8>>);

/// Writes records to one topic, in batches.
pub(super) struct TopicBatch<'w> {
    writer: &'w RecordWriter,
    topic: &'w str,
    records: Vec<WaitingRecord>,
    bytes: usize,
    max_age_ms: i64,
}

impl<'w> TopicBatch<'w> {
    pub(super) fn new(writer: &'w RecordWriter, topic: &'w str) -> Self {
        Self {
            writer,
            topic,
            records: Vec::new(),
            bytes: 0,
            max_age_ms: i64::MAX,
        }
    }

    /// For a topic that refuses older timestamps. They are moved forward.
    pub(super) fn with_max_age(self, max_age_ms: i64) -> Self {
        Self { max_age_ms, ..self }
    }

    pub(super) fn add(
        &mut self,
        partition: u32,
        at_ms: Option<i64>,
        key: Vec<u8>,
        value: Option<Vec<u8>>,
    ) -> Result<()> {
        self.bytes += RECORD_BYTES + key.len() + value.as_ref().map_or(0, Vec::len);
        self.records.push((partition, at_ms, key, value));
        if self.bytes < BATCH_BYTES {
            Ok(())
        } else {
            self.flush()
        }
    }

    pub(super) fn flush(&mut self) -> Result<()> {
        let earliest_ms = now_ms() - self.max_age_ms + DELIVERY_MS.min(self.max_age_ms);
        let records = self
            .records
            .iter()
            .map(|(partition, at_ms, key, value)| FutureRecord {
                topic: self.topic,
                partition: Some(partition.cast_signed()),
                payload: value.as_deref(),
                key: Some(key.as_slice()),
                timestamp: at_ms.map(|ms| ms.max(earliest_ms)),
                headers: None,
            });
        if !self.records.is_empty() {
            for written in block_on(self.writer.write_all_with_any_keys(records)) {
                written.with_context(|| format!("cannot write to topic {}", self.topic))?;
            }
        }
        self.records.clear();
        self.bytes = 0;
        Ok(())
    }
}

/// What the last rows of a partition say about the others.
#[derive(Clone, Default)]
struct LoadedPartition {
    digest: u64,
    schema_ids: BTreeSet<u32>,
}

/// Writes the rows of objects and named stores, each key once, and then those that complete each partition.
pub(super) struct NewChangelog<'a> {
    application: &'a FoundApp<'a>,
    batch: TopicBatch<'a>,
    partitions: Vec<LoadedPartition>,
    /// The offsets of the old state in each partition.
    old: Vec<Range<i64>>,
    memory: &'a MemoryArgs,
}

impl<'a> NewChangelog<'a> {
    pub(super) fn new(
        application: &'a FoundApp<'a>,
        writer: &'a RecordWriter,
        partitions: u32,
        memory: &'a MemoryArgs,
    ) -> Result<Self> {
        let topic = &application.offline.names.changelog;
        let old = application.offline.open(topic)?.offsets(0)?;
        ensure!(
            old.len() == partitions as usize,
            "topic {topic} has {} partitions instead of {partitions}",
            old.len()
        );
        Ok(Self {
            application,
            old,
            memory,
            batch: TopicBatch::new(writer, topic),
            partitions: vec![LoadedPartition::default(); partitions as usize],
        })
    }

    pub(super) fn add(&mut self, partition: u32, key: Vec<u8>, row: Vec<u8>) -> Result<()> {
        let sum = &mut self.partitions[partition as usize].digest;
        *sum = sum.wrapping_add(digest::of_row(&key, &row));
        self.batch.add(partition, None, key, Some(row))
    }

    /// Notes that a row of the partition has a record with this schema.
    pub(super) fn add_schema(&mut self, partition: u32, id: u32) {
        self.partitions[partition as usize].schema_ids.insert(id);
    }

    /// Adds the last record of each key in the states topic, with which a replay compares its result.
    pub(super) fn add_published(&mut self) -> Result<()> {
        let offline = self.application.offline;
        let mut states =
            ChangelogScan::open(offline, &offline.names.states, self.memory.memory_mb)?;
        for partition in 0..self.partitions.len().try_into()? {
            states.rows(partition)?.visit(|key, value| {
                if let Ok((id, _)) = wire::split(value) {
                    self.add_schema(partition, id);
                }
                self.add(
                    partition,
                    replay::row_key(replay::PUBLISHED, key),
                    value.to_vec(),
                )
            })?;
        }
        Ok(())
    }

    /// Checks what Kafka has stored, and deletes the rest of the old state. Then writes the mutes, the clock and the position of
    /// each partition.
    pub(super) fn finish(mut self, target: &ImportTarget<'_>) -> Result<()> {
        self.batch.flush()?;
        let topic = self.batch.topic;
        let mut changelog =
            ChangelogScan::open(self.application.offline, topic, self.memory.memory_mb)?;
        for ((number, mute_key), loaded) in
            (0..).zip(keys_of(target.partitions)).zip(self.partitions)
        {
            let (mut left, mut stored) = (changelog.new_table(), 0_u64);
            changelog.read(number, |offset, key, row| {
                if offset < self.old[number as usize].end {
                    return left.put(key, row.map(|_| &[][..]));
                }
                stored = stored.wrapping_add(digest::of_row(key, row.unwrap_or_default()));
                left.put(key, None)
            })?;
            ensure!(
                stored == loaded.digest,
                "partition {number} of {topic} has other rows than were written"
            );
            let last = target.rows(
                (number, &mute_key),
                loaded.digest,
                loaded.schema_ids.into_iter(),
                now_ms(),
            )?;
            last.iter().try_for_each(|(key, _)| left.put(key, None))?;
            left.visit(|key, _| self.batch.add(number, None, key.to_vec(), None))?;
            last.into_iter()
                .try_for_each(|(key, row)| self.batch.add(number, None, key, row))?;
        }
        self.batch.flush()
    }
}
