//! An epoch: all changes that one transaction commits. It is held in memory until the commit.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{Arc, Weak},
};

use super::{
    count_dead_letter,
    processor::{Reason, Rejected},
};
use crate::metrics::ResultCounts;
pub use crate::store::rows::{ROW_BYTES, Row, Rows};
use crate::{
    kafka::{
        headers::Headers,
        produce::{KeyValue, PinnedRecords},
    },
    store::{ClassChange, Store, StoreError, rows::trim},
};

/// The part of an epoch that belongs to one task. Immutable.
#[derive(Debug)]
pub struct TaskEpoch {
    /// Partition of the task.
    pub partition: u32,
    /// The task's store, to which the rows are written after the commit. A weak reference, so that a committer that
    /// hangs in a call does not keep the store open.
    pub store: Weak<Store>,
    /// Changed rows for the store and the changelog, sorted by key, each key once. The last row can be a digest.
    pub rows: Arc<Rows>,
    /// Changed rows of the timer index, sorted. They are written to the store but not to the changelog.
    pub timers: Rows,
    /// Records for all topics except the changelog, in the order in which they were added.
    pub outputs: Arc<Outputs>,
    /// The next offset to read from the task's input partition; `None` if this epoch does not change it.
    pub next_offset: Option<i64>,
    /// Number of input records that were processed.
    pub records: u64,
    /// Digest of all rows of the store after this epoch.
    pub digest: u64,
    /// The objects whose class has changed.
    pub class_changes: Vec<ClassChange>,
}

impl TaskEpoch {
    /// The row under `key`: `None` if this epoch does not change it, `Some(None)` if it deletes it.
    #[must_use]
    pub fn row(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        self.rows.row(key)
    }

    /// Writes the rows to `store` after the commit. `position` is the changelog offset after the last row.
    ///
    /// # Errors
    /// If memory is full, and writing older rows to RocksDB fails. The new rows are in the store nevertheless.
    pub fn apply_to(&self, store: &Store, position: i64) -> Result<(), StoreError> {
        let rows = &self.rows;
        let timers = &self.timers;
        let changes = &self.class_changes;
        store.apply_committed(rows, timers, self.digest, position, changes)
    }
}

/// Everything that one transaction of a worker commits.
#[derive(Debug, Default)]
pub struct Epoch {
    /// The changes of each task that has any.
    pub tasks: Vec<Arc<TaskEpoch>>,
}

/// Estimated memory of an output without its key and value, in bytes.
const OUTPUT_BYTES: usize = ROW_BYTES + size_of::<To>();

/// A record for a topic other than the changelog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Output<'o> {
    /// The topic to which the record is written.
    pub to: Destination,
    /// The key, if any.
    pub key: Option<&'o [u8]>,
    /// The value; `None` is a tombstone.
    pub value: Option<&'o [u8]>,
}

/// The destination of an output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Destination {
    /// The output topic, on the partition with the same number as the task's input partition.
    States,
    /// The dead-letter topic, with the reason why the record could not be processed.
    DeadLetters(Reason),
    /// The optional archive topic, on the partition of the key. Without that topic, the output is dropped.
    Archive,
    /// The input topic, for a record that must be processed on another partition.
    Input {
        /// The partition that the key belongs to.
        partition: u32,
    },
}

/// Records for all topics except the changelog, in the order in which they were added.
#[derive(Debug, Default)]
pub struct Outputs {
    records: Rows,
    to: Vec<To>,
    /// Input offsets of the records that became dead letters, with the reasons.
    rejected: Vec<(i64, Rejected)>,
    /// The headers of the records that have any, by index.
    headers: BTreeMap<usize, Headers>,
    header_bytes: usize,
    #[doc(hidden)]
    pub counts: ResultCounts,
}

#[derive(Debug, Clone, Copy)]
struct To {
    destination: Destination,
    has_key: bool,
}

impl Outputs {
    /// Adds a record for the output topic. `value` must include its wire-format frame; `None` is a tombstone.
    pub fn emit(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.push(Output {
            to: Destination::States,
            key: Some(key),
            value,
        });
    }

    /// Adds a record for the output topic. `write` appends its value, including the wire-format frame.
    pub fn emit_with(&mut self, key: &[u8], write: impl FnOnce(&mut Vec<u8>)) {
        self.push_with(Destination::States, key, write);
    }

    #[doc(hidden)]
    pub fn push_with(
        &mut self,
        destination: Destination,
        key: &[u8],
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        self.records.push_with(key, write);
        self.to.push(To {
            destination,
            has_key: true,
        });
    }

    pub(crate) fn push(&mut self, output: Output<'_>) {
        self.records
            .push(output.key.unwrap_or_default(), output.value);
        self.to.push(To {
            destination: output.to,
            has_key: output.key.is_some(),
        });
    }

    /// Gives the last record headers.
    pub(crate) fn set_last_headers(&mut self, mut headers: Headers) {
        if matches!(self.to.last(), Some(to) if matches!(to.destination, Destination::DeadLetters(_)))
        {
            headers.rename_schema();
        }
        let headers = headers.within_limit();
        if headers.bytes() > 0 {
            self.header_bytes += headers.bytes();
            self.headers.insert(self.len() - 1, headers);
        }
    }

    /// The headers of the records in this range that have any, with their indexes.
    pub(crate) fn headers(&self, range: Range<usize>) -> impl Iterator<Item = (usize, &Headers)> {
        self.headers
            .range(range)
            .map(|(index, headers)| (*index, headers))
    }

    /// Notes that the input record at `offset` became a dead letter.
    pub(crate) fn note_rejected(&mut self, offset: i64, rejected: Rejected) {
        self.rejected.push((offset, rejected));
    }

    /// Input offsets of the records that became dead letters, with the reasons.
    #[must_use]
    pub fn rejected(&self) -> &[(i64, Rejected)] {
        &self.rejected
    }

    /// The number of records.
    #[must_use]
    pub fn len(&self) -> usize {
        self.to.len()
    }

    /// Are there no records?
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.to.is_empty()
    }

    /// All records, in the order in which they were added.
    pub fn iter(&self) -> impl Iterator<Item = Output<'_>> {
        self.range(0..self.len())
    }

    /// The last record for the output topic.
    pub(crate) fn last_state(&self) -> Option<Output<'_>> {
        let at = self
            .to
            .iter()
            .rposition(|to| to.destination == Destination::States)?;
        self.range(at..at + 1).next()
    }

    /// The number of records for the output topic.
    pub(crate) fn state_count(&self) -> usize {
        let all = self.to.iter();
        all.filter(|to| to.destination == Destination::States)
            .count()
    }

    /// Removes the records that are not wanted.
    pub(crate) fn retain(&mut self, is_wanted: impl Fn(Output<'_>) -> bool) {
        let mut old = std::mem::take(self);
        let mut headers = std::mem::take(&mut old.headers);
        for (index, output) in old.iter().enumerate().filter(|(_, one)| is_wanted(*one)) {
            let moved = headers.remove(&index).map(|own| (self.len(), own));
            self.headers.extend(moved);
            self.push(output);
        }
        self.rejected = old.rejected;
        self.header_bytes = old.header_bytes;
        self.counts = old.counts;
    }

    /// Adds the counts and the dead letters to the metrics. Call this once, after the commit.
    pub(crate) fn add_to_metrics(&self) {
        self.counts.add_to_metrics();
        for to in &self.to {
            if let Destination::DeadLetters(reason) = to.destination {
                count_dead_letter(reason);
            }
        }
    }

    /// The records in this range.
    pub fn range(&self, range: Range<usize>) -> impl Iterator<Item = Output<'_>> {
        let to = self.to[range.clone()].iter();
        to.zip(self.records.range(range))
            .map(|(to, (key, value))| Output {
                to: to.destination,
                key: to.has_key.then_some(key),
                value,
            })
    }

    /// The end of the longest range of records that begins at `from` and has at most `bytes` bytes. The range has at
    /// least one record, if there is one.
    #[must_use]
    pub fn up_to(&self, from: usize, bytes: usize) -> usize {
        self.records.up_to(from, bytes)
    }

    /// Splits a range into runs of records with the same destination.
    pub(crate) fn runs(
        &self,
        range: Range<usize>,
    ) -> impl Iterator<Item = (Destination, Range<usize>)> {
        let mut from = range.start;
        self.to[range]
            .chunk_by(|a: &To, b: &To| a.destination == b.destination)
            .map(move |run| {
                let start = from;
                from += run.len();
                (run[0].destination, start..from)
            })
    }

    /// Estimated memory of the records, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.records.bytes() + self.len() * OUTPUT_BYTES + self.header_bytes
    }

    /// Estimated memory during a commit. The outputs of up to three epochs exist at the same time: the last committed
    /// one, the one being committed, and the one being filled.
    pub(crate) fn pending_bytes(&self) -> usize {
        3 * self.bytes()
    }

    /// Frees unused memory, because the next epoch may be much smaller.
    pub(crate) fn trim(&mut self) {
        self.records.trim();
        trim(&mut self.to);
    }

    /// Removes all records, but keeps the allocated memory for new ones.
    #[must_use]
    pub(crate) fn emptied(mut self) -> Self {
        self.to.clear();
        Self {
            records: self.records.emptied(),
            to: self.to,
            ..Self::default()
        }
    }
}

impl PinnedRecords for Outputs {
    fn messages(&self, range: Range<usize>) -> impl Iterator<Item = KeyValue<'_>> {
        self.range(range).map(|output| (output.key, output.value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outputs_keep_their_order_keys_and_destinations() {
        let states = |value| Output {
            to: Destination::States,
            key: Some(&b"site"[..]),
            value,
        };
        let letter = Output {
            to: Destination::DeadLetters(Reason::Malformed),
            key: None,
            value: Some(&b"why"[..]),
        };
        let mut outputs = Outputs::default();
        outputs.emit(b"site", Some(b"attacked"));
        outputs.emit(b"site", None);
        outputs.push(letter);
        outputs.emit_with(b"site", |out| out.extend_from_slice(b"calm"));
        let all = [
            states(Some(b"attacked")),
            states(None),
            letter,
            states(Some(b"calm")),
        ];
        assert!(outputs.iter().eq(all));
        let runs: Vec<_> = outputs.runs(1..4).collect();
        assert_eq!(
            runs,
            [
                (Destination::States, 1..2),
                (letter.to, 2..3),
                (Destination::States, 3..4)
            ]
        );
        let outputs = outputs.emptied();
        assert!(outputs.is_empty() && outputs.iter().next().is_none());
    }
}
