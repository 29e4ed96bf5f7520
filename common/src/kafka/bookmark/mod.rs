//! Finds the last processed record of a partition again, after its log was cut or copied to another cluster.
//!
//! An offset alone cannot show this: in both cases, the same offset then has another record.
//! `docs/adr/0025-a-position-has-a-bookmark.md` has the reasons.

mod reader;

use std::ops::Range;

use anyhow::Result;
use rdkafka::{Message as _, message::BorrowedMessage};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{native, tick};
pub use reader::PartitionReader;

/// What identifies a record that was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bookmark {
    /// Offset of the record.
    pub offset: i64,
    /// Epoch of the leader that has appended the record; -1 if unknown.
    pub leader_epoch: i32,
    /// Timestamp of the record, in ms since 1970; 0 if it has none.
    pub timestamp_ms: i64,
    /// When the record was read, in ms since 1970.
    pub read_at_ms: i64,
    /// See [`Self::hash`].
    pub hash: u64,
}

impl Bookmark {
    /// The bookmark of `message`, which was read at `read_at_ms`.
    #[must_use]
    pub fn of(message: &BorrowedMessage<'_>, read_at_ms: i64) -> Self {
        Self {
            offset: message.offset(),
            leader_epoch: native::leader_epoch(message),
            timestamp_ms: message.timestamp().to_millis().unwrap_or(0),
            read_at_ms,
            hash: Self::hash(message.key(), tick::value_of(message)),
        }
    }

    /// The hash of a record's key and value.
    #[must_use]
    pub fn hash(key: Option<&[u8]>, value: Option<&[u8]>) -> u64 {
        xxh3_64_with_seed(value.unwrap_or_default(), xxh3_64(key.unwrap_or_default()))
    }

    /// Records with this timestamp or a later one were written after this one was read.
    fn later_ms(&self) -> i64 {
        self.timestamp_ms.max(self.read_at_ms).saturating_add(1)
    }

    /// Are both about the same record at the same offset?
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        (self.offset, self.timestamp_ms, self.hash)
            == (other.offset, other.timestamp_ms, other.hash)
    }
}

/// The committed records of one partition. Each method fails if the brokers do not answer.
#[allow(clippy::missing_errors_doc)]
pub trait PartitionLog {
    /// The offsets from the first record to the end.
    fn offsets(&mut self) -> Result<Range<i64>>;
    /// The offset of the first record with this timestamp or a later one.
    fn first_since(&mut self, timestamp_ms: i64) -> Result<Option<i64>>;
    /// The first record at this offset or a later one.
    fn first_from(&mut self, offset: i64) -> Result<Option<Bookmark>>;
}

/// Where to continue in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Resume {
    /// The next offset to read.
    pub next: i64,
    /// The last processed record before it, if known.
    pub last: Option<Bookmark>,
}

impl Resume {
    /// Continues at `next`, after an unknown record.
    #[must_use]
    pub fn at(next: i64) -> Self {
        Self { next, last: None }
    }

    /// Continues after `record`, which was processed no later than `last`.
    fn after(record: Bookmark, last: &Bookmark) -> Self {
        let read_at_ms = last.read_at_ms;
        Self {
            next: record.offset + 1,
            last: Some(Bookmark {
                read_at_ms,
                ..record
            }),
        }
    }
}

/// Finds the first record that was written after the log had lost its end. `last` is the last processed record, which the
/// log may still have.
///
/// A record is new if a later leader has appended it, or if its timestamp is later than the time at which `last` was read.
/// The timestamp matters if the epochs began again, for example after a restore from a backup.
///
/// # Errors
/// The brokers do not answer.
pub fn after_cut(log: &mut impl PartitionLog, last: &Bookmark) -> Result<Resume> {
    let offsets = log.offsets()?;
    if offsets.contains(&last.offset)
        && let Some(record) = log.first_from(last.offset)?
        && record.is_same(last)
    {
        return Ok(Resume::after(record, last));
    }
    let later = log.first_since(last.later_ms())?;
    let mut end = later
        .unwrap_or(offsets.end)
        .min(offsets.end)
        .min(last.offset);
    // Epochs never decrease within a log, so a binary search finds the first later one.
    let mut resume = Resume::at(offsets.start);
    while resume.next < end {
        let middle = resume.next.midpoint(end - 1);
        match log.first_from(middle)? {
            Some(old) if old.offset < end && old.leader_epoch <= last.leader_epoch => {
                resume = Resume::after(old, last);
            }
            _ => end = middle,
        }
    }
    Ok(resume)
}

/// The result of [`in_copy`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopySearch {
    /// The copy has the record, or has only later ones.
    Found(Resume),
    /// The copy has earlier records, but not this one. Either it is not complete yet, or it has a gap.
    Missing {
        /// No record before this offset is the wanted one.
        searched_to: i64,
    },
}

/// Finds the record `last` in a copy of its partition, which has other offsets. Skips the offsets before `searched_to`.
///
/// # Errors
/// The brokers do not answer.
pub fn in_copy(
    log: &mut impl PartitionLog,
    last: &Bookmark,
    searched_to: i64,
) -> Result<CopySearch> {
    let offsets = log.offsets()?;
    // A mirror keeps the timestamps, or the brokers of the copy set later ones.
    let first = log.first_since(last.timestamp_ms)?.unwrap_or(offsets.end);
    let mut next = first.max(searched_to);
    while next < offsets.end
        && let Some(record) = log.first_from(next)?
    {
        if record.hash == last.hash {
            // Agents that wrote to the copy before the mirror had finished have records before this one.
            let later = log.first_since(last.later_ms())?;
            let later =
                later.filter(|at| *at < record.offset && record.timestamp_ms == last.timestamp_ms);
            return Ok(CopySearch::Found(
                later.map_or(Resume::after(record, last), Resume::at),
            ));
        }
        next = record.offset + 1;
    }
    Ok(if first <= offsets.start {
        CopySearch::Found(Resume::at(offsets.start))
    } else {
        CopySearch::Missing { searched_to: next }
    })
}

#[cfg(test)]
mod tests;
