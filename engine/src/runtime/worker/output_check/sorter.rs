//! Brings the records and the row of each key together, in bounded memory: an external merge sort.

use std::{
    cmp::Reverse,
    collections::BinaryHeap,
    fs::File,
    io::{self, BufWriter, Write as _},
    ops::Range,
    os::unix::fs::FileExt as _,
};

/// The size of an [`Entry`] in the file.
const ENTRY_BYTES: usize = 24;
/// A run is read in parts of at least this many entries.
const MIN_READ_ENTRIES: usize = 16;

/// What a record of the topic, or a row of the store, says about a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry {
    pub(super) key_hash: u64,
    /// The offset of the record, or [`Self::ROW`].
    pub(super) offset: i64,
    pub(super) fingerprint: u64,
}

impl Entry {
    /// Sorts a row after the records of its key.
    pub(super) const ROW: i64 = i64::MAX;

    fn to_bytes(self) -> [[u8; 8]; 3] {
        [self.key_hash, self.offset.cast_unsigned(), self.fingerprint].map(u64::to_le_bytes)
    }

    fn from_bytes(bytes: &[u8; ENTRY_BYTES]) -> Self {
        let (numbers, _) = bytes.as_chunks();
        Self {
            key_hash: u64::from_le_bytes(numbers[0]),
            offset: i64::from_le_bytes(numbers[1]),
            fingerprint: u64::from_le_bytes(numbers[2]),
        }
    }
}

/// Sorts entries by key and offset. It may drop a record if it has a later one of the same key.
pub(super) struct EntrySorter {
    buffer: Vec<Entry>,
    capacity: usize,
    file: File,
    /// The byte ranges of the sorted runs in the file.
    runs: Vec<Range<u64>>,
    error: Option<io::Error>,
}

impl EntrySorter {
    /// Holds `capacity` entries in memory, and as many again while it merges. The others go to the empty `file`.
    pub(super) fn new(capacity: usize, file: File) -> Self {
        Self {
            buffer: Vec::new(),
            capacity,
            file,
            runs: Vec::new(),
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

    fn write_run(&mut self) -> io::Result<()> {
        let mut out = BufWriter::new(&self.file);
        for entry in &self.buffer {
            out.write_all(entry.to_bytes().as_flattened())?;
        }
        out.flush()?;
        let start = self.runs.last().map_or(0, |run| run.end);
        let bytes = (self.buffer.len() * ENTRY_BYTES) as u64;
        self.runs.push(start..start + bytes);
        Ok(())
    }

    /// Passes the entries to `visit` in their order.
    pub(super) fn visit(mut self, mut visit: impl FnMut(Entry)) -> io::Result<()> {
        if let Some(error) = self.error.take() {
            return Err(error);
        }
        let mut readers = self.readers();
        let mut heads = BinaryHeap::new();
        for (index, reader) in readers.iter_mut().enumerate() {
            heads.extend(
                reader
                    .next(&self.file)?
                    .map(|entry| Reverse((entry, index))),
            );
        }
        while let Some(Reverse((entry, index))) = heads.pop() {
            visit(entry);
            let next = readers[index].next(&self.file)?;
            heads.extend(next.map(|entry| Reverse((entry, index))));
        }
        Ok(())
    }

    /// One reader for each run in the file, and one for the buffer.
    fn readers(&mut self) -> Vec<RunReader> {
        self.sort_buffer();
        let part_entries = (self.capacity / self.runs.len().max(1)).max(MIN_READ_ENTRIES);
        let in_file = self.runs.iter().map(|run| (run.clone(), Vec::new()));
        let in_memory = (0..0, std::mem::take(&mut self.buffer));
        let reader = |(unread, part): (Range<u64>, Vec<Entry>)| RunReader {
            unread,
            part: part.into_iter(),
            part_bytes: (part_entries * ENTRY_BYTES) as u64,
        };
        in_file.chain([in_memory]).map(reader).collect()
    }
}

struct RunReader {
    unread: Range<u64>,
    part: std::vec::IntoIter<Entry>,
    part_bytes: u64,
}

impl RunReader {
    fn next(&mut self, file: &File) -> io::Result<Option<Entry>> {
        if self.part.len() == 0 && !self.unread.is_empty() {
            let length = self.part_bytes.min(self.unread.end - self.unread.start);
            let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
            file.read_exact_at(&mut bytes, self.unread.start)?;
            self.unread.start += length;
            let (entries, _) = bytes.as_chunks();
            self.part = Vec::from_iter(entries.iter().map(Entry::from_bytes)).into_iter();
        }
        Ok(self.part.next())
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
