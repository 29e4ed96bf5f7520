//! Sorts any number of records in limited memory: sorted runs go into a temporary file, and are merged each time they are read.

use std::{
    borrow::Cow,
    cmp::Reverse,
    collections::{BinaryHeap, binary_heap::PeekMut},
    fs::File,
    io::Write as _,
    ops::Range,
    os::unix::fs::FileExt as _,
};

use anyhow::{Context as _, Result};
use serde::{Serialize, de::DeserializeOwned};

/// How much of a run is read at a time, in bytes.
const READ_BYTES: u64 = 32 << 10;

/// Records in memory, in any order. Each is a key and its bytes.
pub(super) struct Records<K> {
    bytes: Vec<u8>,
    places: Vec<(K, Range<usize>)>,
}

impl<K> Default for Records<K> {
    fn default() -> Self {
        Self {
            bytes: Vec::new(),
            places: Vec::new(),
        }
    }
}

impl<K: Copy + Ord + Serialize> Records<K> {
    pub(super) fn push(&mut self, key: K, bytes: &[u8]) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(bytes);
        self.places.push((key, start..self.bytes.len()));
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &K> {
        self.places.iter().map(|(key, _)| key)
    }

    /// Takes the records out, and returns them as a run with its first key. In a run, each key comes before the length of its bytes.
    fn take_run(&mut self) -> Result<Option<(K, Vec<u8>)>> {
        self.places.sort_unstable_by_key(|(key, _)| *key);
        let first = self.places.first().map(|(key, _)| *key);
        let mut run =
            Vec::with_capacity(self.bytes.len() + self.places.len() * size_of::<K>() * 3 / 2);
        for (key, place) in self.places.drain(..) {
            run = postcard::to_extend(&(key, place.len()), run)?;
            run.extend_from_slice(&self.bytes[place]);
        }
        self.bytes.clear();
        Ok(first.map(|first| (first, run)))
    }
}

/// Takes records, and becomes a [`SortedFile`].
pub(super) struct Sorter<K> {
    run_bytes: usize,
    waiting: Records<K>,
    sorted: SortedFile<K>,
}

pub(super) struct SortedFile<K> {
    /// Created for the first run that does not stay in memory.
    file: Option<File>,
    /// The first key of each run in the file, and its place.
    runs: Vec<(K, Range<u64>)>,
    last_run: Option<(K, Vec<u8>)>,
}

impl<K: Copy + Ord + Serialize + DeserializeOwned> Sorter<K> {
    /// Keeps about `run_bytes` of records in memory.
    pub(super) fn new(run_bytes: usize) -> Self {
        Self {
            run_bytes,
            waiting: Records::default(),
            sorted: SortedFile {
                file: None,
                runs: Vec::new(),
                last_run: None,
            },
        }
    }

    pub(super) fn add(&mut self, records: &Records<K>) -> Result<()> {
        for (key, place) in &records.places {
            self.waiting.push(*key, &records.bytes[place.clone()]);
        }
        if self.waiting.bytes.len() >= self.run_bytes
            && let Some((first, run)) = self.waiting.take_run()?
        {
            self.sorted.append(first, &run).with_context(|| {
                let folder = std::env::temp_dir();
                format!(
                    "cannot sort the lines in {}: name another folder in TMPDIR",
                    folder.display()
                )
            })?;
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<SortedFile<K>> {
        self.sorted.last_run = self.waiting.take_run()?;
        Ok(self.sorted)
    }
}

impl<K: Copy + Ord + DeserializeOwned> SortedFile<K> {
    fn append(&mut self, first: K, run: &[u8]) -> Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(tempfile::tempfile()?),
        };
        file.write_all(run)?;
        let start = self.runs.last().map_or(0, |(_, place)| place.end);
        self.runs.push((first, start..start + run.len() as u64));
        Ok(())
    }

    /// Passes all records to `visit`, in the order of their keys. A run takes memory only between its first key and its last.
    pub(super) fn for_each(&self, mut visit: impl FnMut(K, &[u8]) -> Result<()>) -> Result<()> {
        let in_file = self
            .runs
            .iter()
            .map(|(first, place)| (*first, Cursor::new(&[], place.clone())));
        let in_memory = self
            .last_run
            .iter()
            .map(|(first, run)| (*first, Cursor::new(run, 0..0)));
        let (firsts, mut cursors): (Vec<_>, Vec<_>) = in_file.chain(in_memory).unzip();
        let mut next_keys = BinaryHeap::from_iter(firsts.into_iter().zip(0..).map(Reverse));
        while let Some(mut top) = next_keys.peek_mut() {
            let Reverse((key, run)) = &mut *top;
            let cursor: &mut Cursor<'_> = &mut cursors[*run];
            // A run that has not begun has no current record.
            if let Some(place) = cursor.current.take() {
                visit(*key, &cursor.buffer[place])?;
            }
            match cursor.advance(self.file.as_ref())? {
                Some(next) => *key = next,
                None => drop(PeekMut::pop(top)),
            }
        }
        Ok(())
    }
}

/// Reads one run.
struct Cursor<'r> {
    buffer: Cow<'r, [u8]>,
    /// Where the current record is in the buffer, and where the next one begins.
    current: Option<Range<usize>>,
    next: usize,
    /// The part of the file that is not in the buffer yet.
    unread: Range<u64>,
}

impl<'r> Cursor<'r> {
    fn new(buffer: &'r [u8], unread: Range<u64>) -> Self {
        Self {
            buffer: buffer.into(),
            current: None,
            next: 0,
            unread,
        }
    }

    /// Makes the next record the current one, and returns its key.
    fn advance<K: DeserializeOwned>(&mut self, file: Option<&File>) -> Result<Option<K>> {
        loop {
            let head = postcard::take_from_bytes::<(K, usize)>(&self.buffer[self.next..]);
            if let Ok(((key, length), rest)) = head
                && length <= rest.len()
            {
                let start = self.buffer.len() - rest.len();
                self.next = start + length;
                self.current = Some(start..self.next);
                return Ok(Some(key));
            }
            let Some(file) = file.filter(|_| !self.unread.is_empty()) else {
                *self = Self::new(&[], 0..0);
                return Ok(None);
            };
            self.refill(file)?;
        }
    }

    fn refill(&mut self, file: &File) -> Result<()> {
        let buffer = self.buffer.to_mut();
        buffer.drain(..std::mem::take(&mut self.next));
        let kept = buffer.len();
        let length = READ_BYTES.min(self.unread.end - self.unread.start);
        buffer.resize(kept + usize::try_from(length)?, 0);
        file.read_exact_at(&mut buffer[kept..], self.unread.start)?;
        self.unread.start += length;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::select};

    use super::*;

    proptest! {
        #[test]
        fn records_come_back_sorted_and_as_often_as_they_are_read(
            records in vec((-9..9_i64, select(&[0, 1, 200, 40_000][..])), 0..30),
            run_bytes in select(&[1, 500, 90_000, usize::MAX][..]),
        ) {
            let mut expected = Vec::from_iter(records.iter().zip(0..).map(|((key, length), number)| ((*key, number), vec![number; *length])));
            let mut sorter = Sorter::new(run_bytes);
            for (key, bytes) in &expected {
                let mut one = Records::default();
                one.push(*key, bytes);
                sorter.add(&one).unwrap();
            }
            let sorted = sorter.finish().unwrap();
            expected.sort();
            for _ in 0..2 {
                let mut found = Vec::new();
                sorted.for_each(|key, bytes| {
                    found.push((key, bytes.to_vec()));
                    Ok(())
                }).unwrap();
                prop_assert!(found == expected);
            }
        }
    }
}
