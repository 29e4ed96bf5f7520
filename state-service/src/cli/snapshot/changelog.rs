//! Finds the present rows of a partition of the changelog, or of another compacted topic, without keeping them in memory.
//!
//! The partition is read twice: first to find the last offset of each key, then to take the rows at those offsets.

use std::{collections::HashMap, ops::Range, time::Duration};

use anyhow::{Result, ensure};
use common::kafka::{self, reader::TopicReader};
use rdkafka::{Message as _, consumer::Consumer as _};
use xxhash_rust::xxh3::xxh3_128;

use super::progress::Progress;
use crate::cli::offline::{OfflineApp, RateLimiter};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Memory for one key while its hash table grows, in bytes.
const KEY_BYTES: usize = 120;
/// Memory of the program and its Kafka clients, in MiB.
const FIXED_MIB: usize = 96;

pub(super) struct ChangelogScan {
    topic: TopicReader,
    /// For each partition. Each range ends with a whole transaction.
    offsets: Vec<Range<i64>>,
    /// A partition with more keys is read in several parts.
    max_keys: usize,
    pace: RateLimiter,
    progress: Progress,
    records: u64,
}

impl ChangelogScan {
    /// Fixes the ends up to which the partitions are read.
    pub(super) fn open(application: &OfflineApp, topic: &str, memory_mb: usize) -> Result<Self> {
        let topic = application.open(topic)?;
        let mut offsets = topic.offsets(0)?;
        let client: kafka::Consumer = kafka::create(&application.consumer)?;
        for (partition, range) in (0..).zip(&mut offsets) {
            // A consumer of committed records gets the last stable offset, which is never within a transaction.
            (_, range.end) = client.fetch_watermarks(topic.name(), partition, REQUEST_TIMEOUT)?;
        }
        Ok(Self {
            topic,
            offsets,
            max_keys: (memory_mb.saturating_sub(FIXED_MIB).saturating_mul(1 << 20) / KEY_BYTES)
                .max(100),
            pace: application.pace(0),
            progress: Progress::of("reading"),
            records: 0,
        })
    }

    pub(super) fn partitions(&self) -> usize {
        self.offsets.len()
    }

    /// Has Kafka deleted all records that a partition had?
    pub(super) fn is_emptied(&self, partition: u32) -> bool {
        let offsets = &self.offsets[partition as usize];
        offsets.start > 0 && offsets.is_empty()
    }

    /// Passes the offset, the key and the value of each present row to `found`.
    pub(super) fn rows(
        &mut self,
        partition: u32,
        mut found: impl FnMut(i64, &[u8], &[u8]) -> Result<()>,
    ) -> Result<()> {
        // A part has the keys whose hash leaves this remainder when it is divided by this number.
        let mut parts = vec![(0, 1)];
        while let Some((remainder, divisor)) = parts.pop() {
            let (mut last, max_keys) = (HashMap::new(), self.max_keys);
            self.read(partition, |offset, key, row| {
                let hash = xxh3_128(key);
                match row {
                    Some(_) if hash % divisor == remainder => last.insert(hash, offset),
                    _ => last.remove(&hash),
                };
                Ok(last.len() <= max_keys)
            })?;
            if last.len() > max_keys {
                parts.extend([(remainder, 2 * divisor), (remainder + divisor, 2 * divisor)]);
                continue;
            }
            let mut wanted = Vec::from_iter(last.into_values());
            wanted.sort_unstable_by(|a, b| b.cmp(a));
            self.read(partition, |offset, key, row| {
                if wanted.pop_if(|next| *next == offset).is_some() {
                    found(offset, key, row.unwrap_or_default())?;
                }
                Ok(!wanted.is_empty())
            })?;
            ensure!(
                wanted.is_empty(),
                "Kafka has compacted it while it was read: try again"
            );
        }
        Ok(())
    }

    /// Reads a partition until `found` returns `false`.
    pub(super) fn read(
        &mut self,
        partition: u32,
        mut found: impl FnMut(i64, &[u8], Option<&[u8]>) -> Result<bool>,
    ) -> Result<()> {
        let total: u64 = self
            .offsets
            .iter()
            .map(|all| all.end.abs_diff(all.start))
            .sum();
        self.topic.start([(
            partition.cast_signed(),
            self.offsets[partition as usize].clone(),
        )])?;
        while self
            .topic
            .next_message(|record| {
                found(
                    record.offset(),
                    record.key().unwrap_or_default(),
                    record.payload(),
                )
            })?
            .unwrap_or(Ok(false))?
        {
            self.records += 1;
            if self.records.is_multiple_of(1_000) {
                self.pace.wait(self.records);
                self.progress.set(self.records, 2 * total);
            }
        }
        Ok(())
    }
}
