//! Sorts any number of records in limited memory.

use std::{io, ops::Range};

use anyhow::{Context as _, Result};
use serde::{Serialize, de::DeserializeOwned};
use streams::store::sorted_runs::{Run, SortedRuns};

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

    fn take_run(&mut self) -> io::Result<Run<K>> {
        self.places.sort_unstable_by_key(|(key, _)| *key);
        let capacity = self.bytes.len() + self.places.len() * size_of::<K>() * 3 / 2;
        let records = self.places.drain(..);
        let run = Run::of(
            records.map(|(key, place)| (key, &self.bytes[place])),
            capacity,
        );
        self.bytes.clear();
        run
    }
}

pub(super) struct Sorter<K> {
    run_bytes: usize,
    waiting: Records<K>,
    sorted: SortedRuns<K>,
}

impl<K: Copy + Ord + Serialize + DeserializeOwned> Sorter<K> {
    /// Keeps about `run_bytes` of records in memory.
    pub(super) fn new(run_bytes: usize) -> Self {
        Self {
            run_bytes,
            waiting: Records::default(),
            sorted: SortedRuns::new(None),
        }
    }

    pub(super) fn add(&mut self, records: &Records<K>) -> Result<()> {
        for (key, place) in &records.places {
            self.waiting.push(*key, &records.bytes[place.clone()]);
        }
        if self.waiting.bytes.len() < self.run_bytes {
            return Ok(());
        }
        let run = self.waiting.take_run()?;
        self.sorted.write(&run).with_context(|| {
            let folder = std::env::temp_dir();
            format!(
                "cannot sort the lines in {}: name another folder in TMPDIR",
                folder.display()
            )
        })
    }

    pub(super) fn finish(mut self) -> Result<SortedRuns<K>> {
        self.sorted.finish(self.waiting.take_run()?);
        Ok(self.sorted)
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
