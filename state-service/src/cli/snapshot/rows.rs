//! Fills a new changelog.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result};
use common::{avro::wire, kafka::RecordWriter, process::time::now_ms};
use engine::{
    runtime::{store::digest, task::replay},
    voting::snapshot::ImportTarget,
};
use futures_util::future::try_join_all;
use rdkafka::producer::FutureRecord;

use super::{
    application::{FoundApp, block_on},
    changelog::ChangelogScan,
    export::MemoryArgs,
};
use crate::objects::execute::keys_of;

pub(super) fn writer(application: &FoundApp<'_>) -> Result<RecordWriter> {
    let mut config = application.kafka.producer("import");
    if config.get("compression.type").is_none() {
        config.set("compression.type", "lz4");
    }
    Ok(RecordWriter::new(&config)?)
}

/// Records are sent when they take this much memory, in bytes.
const BATCH_BYTES: usize = 4 << 20;
/// Memory of a waiting record without its key and value, in bytes.
const RECORD_BYTES: usize = 400;

/// The partition, the timestamp, the key and the value of a record.
type WaitingRecord = (u32, Option<i64>, Vec<u8>, Option<Vec<u8>>);

/// Writes records to one topic, in batches.
pub(super) struct TopicBatch<'w> {
    writer: &'w RecordWriter,
    topic: &'w str,
    records: Vec<WaitingRecord>,
    bytes: usize,
}

impl<'w> TopicBatch<'w> {
    pub(super) fn new(writer: &'w RecordWriter, topic: &'w str) -> Self {
        Self {
            writer,
            topic,
            records: Vec::new(),
            bytes: 0,
        }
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
        let records = self
            .records
            .iter()
            .map(|(partition, at_ms, key, value)| FutureRecord {
                topic: self.topic,
                partition: Some(partition.cast_signed()),
                payload: value.as_deref(),
                key: Some(key.as_slice()),
                timestamp: *at_ms,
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
}

impl<'a> NewChangelog<'a> {
    pub(super) fn new(
        application: &'a FoundApp<'a>,
        writer: &'a RecordWriter,
        partitions: u32,
    ) -> Self {
        Self {
            application,
            batch: TopicBatch::new(writer, &application.offline.names.changelog),
            partitions: vec![LoadedPartition::default(); partitions as usize],
        }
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
    pub(super) fn add_published(&mut self, memory: &MemoryArgs) -> Result<()> {
        let offline = self.application.offline;
        let mut states = ChangelogScan::open(offline, &offline.names.states, memory.memory_mb)?;
        for partition in 0..self.partitions.len().try_into()? {
            states.rows(partition, |_, key, value| {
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

    /// Writes the mutes, the clock and the position of each partition.
    pub(super) fn finish(mut self, target: &ImportTarget<'_>) -> Result<()> {
        self.batch.flush()?;
        let TopicBatch { writer, topic, .. } = self.batch;
        let all = (0..).zip(keys_of(target.partitions)).zip(self.partitions);
        let writes = all.map(
            async |((number, mute_key), found): ((u32, String), LoadedPartition)| {
                for (key, row) in target.rows(
                    (number, &mute_key),
                    found.digest,
                    found.schema_ids.into_iter(),
                    now_ms(),
                )? {
                    let record = FutureRecord::to(topic)
                        .partition(number.cast_signed())
                        .key(&key);
                    let written = writer.write(record.payload(&row.unwrap_or_default())).await;
                    written.with_context(|| format!("cannot write to topic {topic}"))?;
                }
                anyhow::Ok(())
            },
        );
        block_on(try_join_all(writes)).map(drop)
    }
}
