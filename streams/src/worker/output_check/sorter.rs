//! Brings the records and the row of each key together, in bounded memory: an external merge sort.

use std::{fs::File, io};

use serde::{Deserialize, Serialize};

use crate::store::sorted_runs::{Run, SortedRuns};

/// The most bytes that an [`Entry`] takes in a run.
const ENTRY_BYTES: usize = 27;

/// What a record of the topic, or a row of the store, says about a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Entry {
    #[serde(with = "postcard::fixint::le")]
    pub(super) key_hash: u64,
    /// The offset of the record, or [`Self::ROW`].
    pub(super) offset: i64,
    #[serde(with = "postcard::fixint::le")]
    pub(super) fingerprint: u64,
}

impl Entry {
    /// Sorts a row after the records of its key.
    pub(super) const ROW: i64 = i64::MAX;
}

/// Sorts entries by key and offset. It may drop a record if it has a later one of the same key.
pub(super) struct EntrySorter {
    buffer: Vec<Entry>,
    capacity: usize,
    runs: SortedRuns<Entry>,
    error: Option<io::Error>,
}

impl EntrySorter {
    /// Holds `capacity` entries in memory, and as many again while it writes. The others go to the empty `file`.
    pub(super) fn new(capacity: usize, file: File) -> Self {
        Self {
            buffer: Vec::new(),
            capacity,
            runs: SortedRuns::new(Some(file)),
            error: None,
        }
    }

    /// [`Self::visit`] reports an error of the file.
    pub(super) fn add(&mut self, entry: Entry) {
        self.buffer.push(entry);
        if self.buffer.len() < self.capacity {
            return;
        }
        self.sort_buffer();
        // A topic with many records about few keys needs no file.
        if self.buffer.len() > self.capacity / 2 {
            if self.error.is_none() {
                self.error = self.write_run().err();
            }
            self.buffer.clear();
        }
    }

    fn sort_buffer(&mut self) {
        self.buffer.sort_unstable();
        self.buffer.dedup_by(|later, earlier| {
            let replaces = later.key_hash == earlier.key_hash && later.offset != Entry::ROW;
            if replaces {
                *earlier = *later;
            }
            replaces
        });
    }

    fn buffered_run(&self) -> io::Result<Run<Entry>> {
        let records = self.buffer.iter().map(|entry| (*entry, &[][..]));
        Run::of(records, self.buffer.len() * ENTRY_BYTES)
    }

    fn write_run(&mut self) -> io::Result<()> {
        self.runs.write(&self.buffered_run()?)
    }

    /// Passes the entries to `visit` in their order.
    pub(super) fn visit(mut self, mut visit: impl FnMut(Entry)) -> anyhow::Result<()> {
        if let Some(error) = self.error.take() {
            return Err(error.into());
        }
        self.sort_buffer();
        self.runs.finish(self.buffered_run()?);
        drop(self.buffer);
        self.runs.for_each(|entry, _| {
            visit(entry);
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_last_record_and_the_row_of_each_key_come_in_order(
            capacity in 2..60_usize,
            records in prop::collection::vec((0..150_u64, any::<u64>()), 0..400),
            rows in prop::collection::btree_map(0..150_u64, any::<u64>(), 0..100),
        ) {
            let mut sorter = EntrySorter::new(capacity, tempfile::tempfile().unwrap());
            let mut expected = BTreeMap::new();
            let rows = rows.into_iter().map(|row| (Entry::ROW, row));
            for (offset, (key_hash, fingerprint)) in (0..).zip(records).chain(rows) {
                let entry = Entry { key_hash, offset, fingerprint };
                expected.insert((key_hash, offset == Entry::ROW), entry);
                sorter.add(entry);
                prop_assert!(sorter.buffer.len() < capacity);
            }
            let mut found = Vec::new();
            sorter.visit(|entry| found.push(entry)).unwrap();
            prop_assert!(found.is_sorted());
            let last = found.into_iter().map(|one| ((one.key_hash, one.offset == Entry::ROW), one));
            prop_assert_eq!(BTreeMap::from_iter(last), expected);
        }
    }

    #[test]
    fn a_full_disk_is_an_error_unless_the_keys_fit_into_memory() {
        for (keys, fits) in [(4, true), (40, false)] {
            let full = File::options().write(true).open("/dev/full").unwrap();
            let mut sorter = EntrySorter::new(8, full);
            for offset in 0..100_i64 {
                sorter.add(Entry {
                    key_hash: offset.cast_unsigned() % keys,
                    offset,
                    fingerprint: 1,
                });
            }
            assert_eq!(sorter.visit(drop).is_ok(), fits);
        }
    }
}
