//! Keeps the last row of each key of a partition, within a limit of memory.

use std::{
    collections::HashMap,
    fs::File,
    io::{BufWriter, Write as _},
    ops::Range,
    os::unix::fs::FileExt as _,
};

use anyhow::{Context as _, Result};
use xxhash_rust::xxh3::xxh3_64;

/// Rows that do not fit are written to a file in this many groups. One group is read at a time.
const GROUPS: u64 = 256;
/// Memory of a row without its key and value, in bytes.
const ROW_BYTES: usize = 100;
/// Stands for the length of a tombstone in the file.
const TOMBSTONE: u32 = u32::MAX;

pub(super) struct LastRows {
    /// The rows that are newer than those in the file; `None` is a tombstone.
    newest: HashMap<Box<[u8]>, Option<Box<[u8]>>>,
    bytes: usize,
    max_bytes: usize,
    /// It has no name, so it vanishes with the process.
    file: Option<File>,
    /// The group and the place of each part of the file, the oldest first.
    parts: Vec<(u64, Range<u64>)>,
}

impl LastRows {
    pub(super) fn new(max_bytes: usize) -> Self {
        Self {
            newest: HashMap::new(),
            bytes: 0,
            max_bytes,
            file: None,
            parts: Vec::new(),
        }
    }

    pub(super) fn put(&mut self, key: &[u8], row: Option<&[u8]>) -> Result<()> {
        let size = |row: Option<&[u8]>| ROW_BYTES + key.len() + row.map_or(0, <[u8]>::len);
        let old = if row.is_none() && self.file.is_none() {
            self.newest.remove(key)
        } else {
            self.bytes += size(row);
            self.newest.insert(key.into(), row.map(Box::from))
        };
        self.bytes -= old.map_or(0, |old| size(old.as_deref()));
        if self.bytes > self.max_bytes {
            self.spill()
                .context("cannot write a temporary file: set TMPDIR, or raise --memory-mb")?;
        }
        Ok(())
    }

    fn spill(&mut self) -> Result<()> {
        let file = self.file.take().map_or_else(tempfile::tempfile, Ok)?;
        let mut out = BufWriter::new(self.file.insert(file));
        let mut rows = Vec::from_iter(
            self.newest
                .drain()
                .map(|(key, row)| (xxh3_64(&key) % GROUPS, key, row)),
        );
        rows.sort_unstable_by_key(|(group, ..)| *group);
        let mut end = self.parts.last().map_or(0, |(_, place)| place.end);
        for part in rows.chunk_by(|a, b| a.0 == b.0) {
            let start = end;
            for field in part
                .iter()
                .flat_map(|(_, key, row)| [Some(&**key), row.as_deref()])
            {
                let length = field.map_or(Ok(TOMBSTONE), |bytes| bytes.len().try_into())?;
                for bytes in [&length.to_le_bytes(), field.unwrap_or_default()] {
                    out.write_all(bytes)?;
                    end += bytes.len() as u64;
                }
            }
            self.parts.push((part[0].0, start..end));
        }
        self.bytes = 0;
        Ok(out.flush()?)
    }

    /// Passes the key and the value of each row to `found`.
    pub(super) fn visit(&self, mut found: impl FnMut(&[u8], &[u8]) -> Result<()>) -> Result<()> {
        // Two exports of the same state then have the same order.
        let mut newest = Vec::from_iter(
            self.newest
                .iter()
                .filter_map(|(key, row)| Some((key, row.as_ref()?))),
        );
        newest.sort_unstable();
        newest
            .into_iter()
            .try_for_each(|(key, row)| found(key, row))?;
        let Some(file) = &self.file else {
            return Ok(());
        };
        for group in 0..GROUPS {
            let mut bytes = Vec::new();
            for (_, place) in self.parts.iter().rev().filter(|(own, _)| *own == group) {
                let start = bytes.len();
                bytes.resize(start + usize::try_from(place.end - place.start)?, 0);
                file.read_exact_at(&mut bytes[start..], place.start)?;
            }
            let (mut rest, mut rows) = (&bytes[..], Vec::new());
            while let Some(key) = next_field(&mut rest) {
                rows.push((key, next_field(&mut rest)));
            }
            // The sort is stable, so the newest row of a key stays its first.
            rows.sort_by_key(|(key, _)| *key);
            rows.dedup_by_key(|(key, _)| *key);
            for (key, row) in rows {
                if let Some(row) = row.filter(|_| !self.newest.contains_key(key)) {
                    found(key, row)?;
                }
            }
        }
        Ok(())
    }
}

/// `None` for a tombstone, and at the end.
fn next_field<'b>(rest: &mut &'b [u8]) -> Option<&'b [u8]> {
    let length = u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?);
    (length != TOMBSTONE).then(|| rest.split_off(..length as usize))?
}

#[cfg(test)]
proptest::proptest! {
    #[test]
    fn the_limit_of_memory_changes_no_row(records: Vec<(u8, Option<Vec<u8>>)>, max_bytes in 0..5_000_usize) {
        let (mut rows, mut expected) = (LastRows::new(max_bytes), std::collections::BTreeMap::new());
        for (key, row) in records {
            let key = vec![b'k'; usize::from(key % 30)];
            rows.put(&key, row.as_deref()).unwrap();
            assert!(rows.bytes <= max_bytes);
            expected.insert(key, row);
        }
        let mut found = Vec::new();
        rows.visit(|key, row| {
            found.push((key.to_vec(), Some(row.to_vec())));
            Ok(())
        })
        .unwrap();
        found.sort();
        assert_eq!(found, Vec::from_iter(expected.into_iter().filter(|(_, row)| row.is_some())));
    }
}
