//! Finds the present rows of a partition of the changelog, or of another compacted topic.
//!
//! While a partition is read, compaction can remove a row whose successor lies beyond the end that the reader aims at. So
//! the reader goes on to the new end, as a standby does, until it knows that it has all rows.

use std::{collections::BTreeMap, ops::Range};

use anyhow::{Result, bail};
use common::kafka::reader::TopicReader;
use rdkafka::Message as _;
use streams::store::{OBJECT, digest};
use voting::snapshot::ExportedPartition;

use super::{last_rows::LastRows, progress::Progress};
use crate::tools::offline::{OfflineApp, RateLimiter};

/// Memory of the program and its Kafka clients, in MiB.
const FIXED_MIB: usize = 96;
/// How often a reader goes on to the new end if no digest says when it has all rows. Each time leaves compaction a shorter moment.
const BLIND_ROUNDS: usize = 3;
/// Rows that do not match their digest after this many rounds are not merely being compacted.
const MAX_ROUNDS: usize = 20;

pub(super) struct ChangelogScan {
    topic: TopicReader,
    /// For each partition, when the topic was opened.
    offsets: Vec<Range<i64>>,
    max_bytes: usize,
    pace: RateLimiter,
    progress: Progress,
    records: u64,
}

/// The rows of a partition of the changelog.
pub(super) struct PartitionRows {
    /// Also has the rows of named stores.
    pub(super) objects: LastRows,
    /// The digest of `objects`.
    pub(super) digest: u64,
    pub(super) others: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl ChangelogScan {
    /// Waits until the transactions that are open now have ended.
    pub(super) fn open(application: &OfflineApp, topic: &str, memory_mb: usize) -> Result<Self> {
        let topic = application.open(topic)?;
        Ok(Self {
            offsets: topic.offsets(0)?,
            topic,
            // An export holds the notifier's journal beside a partition, and sorting needs room too.
            max_bytes: (memory_mb.saturating_sub(FIXED_MIB).saturating_mul(1 << 20) / 4)
                .max(16 << 10),
            pace: application.pace(0),
            progress: Progress::of("reading"),
            records: 0,
        })
    }

    /// Waits until the transactions that are open now have ended.
    pub(super) fn await_transactions(&self) -> Result<()> {
        self.topic.offsets(0).map(drop)
    }

    pub(super) fn partitions(&self) -> usize {
        self.offsets.len()
    }

    /// Has Kafka deleted all records that a partition had?
    pub(super) fn is_emptied(&self, partition: u32) -> bool {
        let offsets = &self.offsets[partition as usize];
        offsets.start > 0 && offsets.is_empty()
    }

    pub(super) fn is_unused(&self, partition: u32) -> bool {
        self.offsets[partition as usize].end == 0
    }

    pub(super) fn new_table(&self) -> LastRows {
        LastRows::new(self.max_bytes)
    }

    /// The present rows of a partition that has no digest, or no writer.
    pub(super) fn rows(&mut self, partition: u32) -> Result<LastRows> {
        let (mut rows, mut next) = (self.new_table(), self.offsets[partition as usize].start);
        for _ in 0..BLIND_ROUNDS {
            if !self.read_on(partition, &mut next, |_, key, row| rows.put(key, row))? {
                break;
            }
        }
        Ok(rows)
    }

    /// The rows of a recent commit. If Kafka has lost some, [`ExportedPartition::of`] refuses them.
    pub(super) fn last_commit(&mut self, partition: u32) -> Result<PartitionRows> {
        let (mut objects, mut others) = (self.new_table(), BTreeMap::new());
        let (mut next, mut last_object) = (self.offsets[partition as usize].start, 0);
        for round in 1..=MAX_ROUNDS {
            let has_grown = self.read_on(partition, &mut next, |offset, key, row| {
                if key.starts_with(&[OBJECT]) {
                    last_object = offset;
                    return objects.put(key, row);
                }
                match row {
                    Some(row) => others.insert(key.to_vec(), (offset, row.to_vec())),
                    None => others.remove(key),
                };
                Ok(())
            })?;
            others.retain(|key, (offset, _)| {
                !ExportedPartition::is_outdated_clock(key, *offset, last_object)
            });
            let others = BTreeMap::from_iter(
                others
                    .iter()
                    .map(|(key, (_, row))| (key.clone(), row.clone())),
            );
            let mut digest = 0_u64;
            objects.visit(|key, row| {
                digest = digest.wrapping_add(digest::of_row(key, row));
                Ok(())
            })?;
            // Commits without the row of the clock have no digest.
            let is_unrefuted =
                || ExportedPartition::of(partition, &others, Some(digest), None).is_ok();
            if !has_grown
                || ExportedPartition::is_one_commit(partition, &others, digest)
                || round == MAX_ROUNDS && is_unrefuted()
            {
                return Ok(PartitionRows {
                    objects,
                    digest,
                    others,
                });
            }
        }
        bail!("its rows do not match their digest, so Kafka has lost some")
    }

    /// Reads from `next` to the present end, and moves `next` there. Returns `false` if it was there already.
    fn read_on(
        &mut self,
        partition: u32,
        next: &mut i64,
        found: impl FnMut(i64, &[u8], Option<&[u8]>) -> Result<()>,
    ) -> Result<bool> {
        let unread = *next..self.topic.stable_ends()?[partition as usize];
        *next = unread.end;
        self.read_range(partition, unread.clone(), found)?;
        Ok(!unread.is_empty())
    }

    /// Passes the offset, the key and the value of each record to `found`, up to the end that the partition had when it was opened.
    pub(super) fn read(
        &mut self,
        partition: u32,
        found: impl FnMut(i64, &[u8], Option<&[u8]>) -> Result<()>,
    ) -> Result<()> {
        self.read_range(partition, self.offsets[partition as usize].clone(), found)
    }

    fn read_range(
        &mut self,
        partition: u32,
        offsets: Range<i64>,
        mut found: impl FnMut(i64, &[u8], Option<&[u8]>) -> Result<()>,
    ) -> Result<()> {
        let total = self
            .offsets
            .iter()
            .map(|all| all.end.abs_diff(all.start))
            .sum();
        self.topic.start([(partition.cast_signed(), offsets)])?;
        while let Some(result) = (self.topic).next_message(|record| {
            found(
                record.offset(),
                record.key().unwrap_or_default(),
                record.payload(),
            )
        })? {
            result?;
            self.records += 1;
            if self.records.is_multiple_of(1_000) {
                self.pace.wait(self.records);
                self.progress.set(self.records, total);
            }
        }
        Ok(())
    }
}
