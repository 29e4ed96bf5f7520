//! A map with the last row of each key, which can be sorted on demand.

use std::hint::black_box;

use foldhash::fast::RandomState;
use hashbrown::HashMap;
use smallvec::SmallVec;

use super::{
    hash_index::{Hash, HashIndex, hash_of_row, to_u32},
    keys::{common_prefix_len, head},
    rows::RowRef,
};
use crate::kafka::LOOK_AHEAD;

pub(super) mod cache;

/// Chunk size. A single growing buffer would be copied when it is reallocated, and briefly need twice the memory.
const CHUNK: usize = GRAINS as usize * GRAIN;
/// Position and size of each record are multiples of this number of bytes, so that a new record often fits into the
/// memory of a removed one.
const GRAIN: usize = 32;
const GRAINS: u32 = 8 << 10;
/// Stored in place of the value's length if the row was deleted.
const DELETED: u32 = u32::MAX;

/// Size of a cache line in bytes.
const LINE: usize = 64;
/// Number of cache lines that are prefetched from the start of a value.
const LINES: usize = 8;
/// Additional memory in bytes that [`LastRows::sorted`] needs for each row.
const SORTED_BYTES: usize = size_of::<(u64, u32)>() + size_of::<u32>();

/// The last row of each key. All keys must have the same first byte, because their hashes ignore it.
#[derive(Debug, Default)]
pub(crate) struct LastRows {
    records: Records,
    /// Positions of the rows, in the order in which their keys were first added.
    rows: Vec<At>,
    /// Finds the position of a row by its key.
    by_key: HashIndex,
    /// Length of the prefix that all keys share.
    common: usize,
}

impl LastRows {
    /// Loads the rows of these keys into the CPU cache. A lookup follows several pointers; doing each step for many
    /// keys lets the cache misses overlap.
    pub(crate) fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        let found = keys.filter_map(|key| self.by_key.prefetch(hash_of_row(key)));
        let rows: SmallVec<At, LOOK_AHEAD> = found.map(At).collect();
        self.records.prefetch(&rows);
    }

    /// Adds or replaces a row; `None` deletes it.
    pub(crate) fn put(&mut self, key: &[u8], value: Option<&[u8]>) {
        let hash = hash_of_row(key);
        match self.find(hash, key) {
            None => self.add(hash, key, value),
            Some(at) => {
                let has_fitted = self.records.replace(at, value);
                if has_fitted {
                    return;
                }
                let row = self.records.row(at);
                let now = self.records.add(row, key, value);
                self.records.remove(at);
                self.rows[row as usize] = now;
                self.by_key.moved(hash, at.0, now.0);
            }
        }
    }

    fn add(&mut self, hash: Hash, key: &[u8], value: Option<&[u8]>) {
        self.common = match self.rows.first() {
            Some(first) => common_prefix_len(&self.records.key(*first)[..self.common], key),
            None => key.len(),
        };
        let at = self.records.add(to_u32(self.rows.len()), key, value);
        self.rows.push(at);
        self.by_key.insert(hash, at.0);
    }

    /// The row under `key`; `None` if this map does not have it, `Some(None)` if the row was deleted. `hash` is the
    /// hash of the key.
    pub(crate) fn row(&self, hash: Hash, key: &[u8]) -> Option<Option<&[u8]>> {
        let at = self.find(hash, key)?;
        Some(self.records.get(at).1)
    }

    fn find(&self, hash: Hash, key: &[u8]) -> Option<At> {
        self.by_key
            .find(hash, |at| self.records.key(At(at)) == key)
            .map(At)
    }

    pub(crate) fn hashes(&self) -> impl Iterator<Item = Hash> {
        self.by_key.iter().map(|(hash, _)| hash)
    }

    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    /// The row at this index, in the order in which keys were first added.
    pub(crate) fn get(&self, index: u32) -> RowRef<'_> {
        self.records.get(self.rows[index as usize])
    }

    /// Removes all rows, but keeps the allocated memory for new rows.
    pub(crate) fn emptied(mut self) -> Self {
        self.rows.clear();
        self.by_key.clear();
        Self {
            records: self.records.emptied(),
            common: 0,
            ..self
        }
    }

    /// Memory in bytes, including what [`Self::sorted`] needs.
    pub(crate) fn bytes(&self) -> usize {
        let rows = self.rows.capacity() * (size_of::<At>() + SORTED_BYTES);
        self.records.bytes() + self.by_key.bytes() + rows
    }

    /// Returns the indexes of the rows from index `from` on, sorted by key. Most comparisons use copies of the keys'
    /// first bytes, because the keys themselves are scattered in memory.
    pub(crate) fn sorted(&self, from: usize) -> Vec<u32> {
        let indexes = to_u32(from)..to_u32(self.rows.len());
        let heads = indexes.map(|index| (head(&self.get(index).0[self.common..]), index));
        let mut heads: Vec<_> = heads.collect();
        heads.sort_unstable_by(|(a, x), (b, y)| {
            a.cmp(b).then_with(|| self.get(*x).0.cmp(self.get(*y).0))
        });
        heads.into_iter().map(|(_, index)| index).collect()
    }

    /// The rows at these indexes. Prefetches some at a time, so that their cache misses overlap.
    pub(crate) fn at_indexes<'s>(
        &'s self,
        indexes: &'s [u32],
    ) -> impl Iterator<Item = RowRef<'s>> + Clone {
        indexes.chunks(LOOK_AHEAD).flat_map(|indexes| {
            let at = indexes.iter().map(|index| self.rows[*index as usize]);
            let rows: SmallVec<At, LOOK_AHEAD> = at.collect();
            self.records.prefetch(&rows);
            rows.into_iter().map(|at| self.records.get(at))
        })
    }
}

/// Loads the start of a value into the CPU cache. Returns a meaningless sum, so that the compiler keeps the reads.
pub(crate) fn prefetch(bytes: &[u8]) -> usize {
    let lines = bytes.chunks(LINE).take(LINES);
    lines.map(|line| usize::from(line[0])).sum()
}

/// Records in chunks of memory.
#[derive(Debug, Default)]
struct Records {
    chunks: Vec<Vec<u8>>,
    /// Index of the chunk that is being filled. All later chunks are empty.
    filling: usize,
    /// Positions of removed records, by size.
    free: HashMap<u32, Vec<At>, RandomState>,
    /// Number of removed records.
    freed: usize,
    /// Allocated memory of all chunks, in bytes.
    bytes: usize,
}

/// Position of a record, in units of [`GRAIN`] bytes.
#[derive(Debug, Clone, Copy)]
struct At(u32);

/// The header of a record.
struct Head {
    row: u32,
    key_len: u32,
    value_len: u32,
    /// Size of the record in bytes, including this header and unused space at its end.
    size: u32,
}

impl Head {
    const BYTES: usize = 4 * size_of::<u32>();

    fn write(&self, out: &mut [u8]) {
        let numbers = [self.row, self.key_len, self.value_len, self.size];
        for (number, bytes) in numbers.iter().zip(out.as_chunks_mut::<4>().0) {
            *bytes = number.to_le_bytes();
        }
    }

    fn read(bytes: &[u8]) -> Self {
        Self {
            row: header_field(bytes, 0),
            key_len: header_field(bytes, 1),
            value_len: header_field(bytes, 2),
            size: header_field(bytes, 3),
        }
    }

    fn value_at(&self) -> usize {
        Self::BYTES + self.key_len as usize
    }
}

/// The number at `index` in a record's header.
#[inline]
fn header_field(bytes: &[u8], index: usize) -> u32 {
    let bytes = bytes[index * 4..].first_chunk();
    u32::from_le_bytes(*bytes.expect("a record has a header"))
}

impl Records {
    fn prefetch(&self, rows: &[At]) {
        for at in rows {
            black_box(self.row(*at));
        }
        for at in rows {
            let (key, value) = self.get(*at);
            black_box(value.map_or(key.len(), prefetch));
        }
    }

    /// Adds a record. `row` is the record's index in [`LastRows`].
    fn add(&mut self, row: u32, key: &[u8], value: Option<&[u8]>) -> At {
        let len = Head::BYTES + key.len() + value.map_or(0, <[u8]>::len);
        let head = Head {
            row,
            key_len: to_u32(key.len()),
            value_len: value.map_or(DELETED, |value| to_u32(value.len())),
            size: to_u32(len.next_multiple_of(GRAIN)),
        };
        let mut bytes = [0; Head::BYTES];
        head.write(&mut bytes);
        let parts = [&bytes, key, value.unwrap_or_default()];
        let Some(at) = self.free.get_mut(&head.size).and_then(Vec::pop) else {
            return self.append(parts, head.size as usize);
        };
        self.freed -= 1;
        let mut to = self.record_mut(at);
        for part in parts {
            let (here, rest) = to.split_at_mut(part.len());
            here.copy_from_slice(part);
            to = rest;
        }
        at
    }

    /// Replaces the value of a record. Returns `false` if the new value does not fit.
    fn replace(&mut self, at: At, value: Option<&[u8]>) -> bool {
        let record = self.record_mut(at);
        let mut head = Head::read(record);
        if let Some(value) = value {
            if head.value_at() + value.len() > head.size as usize {
                return false;
            }
            record[head.value_at()..][..value.len()].copy_from_slice(value);
        }
        head.value_len = value.map_or(DELETED, |value| to_u32(value.len()));
        head.write(record);
        true
    }

    /// Removes a record. A new record of the same size can use its memory.
    fn remove(&mut self, at: At) {
        let size = Head::read(self.from(at)).size;
        self.free.entry(size).or_default().push(at);
        self.freed += 1;
    }

    /// The record's index in [`LastRows`].
    fn row(&self, at: At) -> u32 {
        Head::read(self.from(at)).row
    }

    fn key(&self, at: At) -> &[u8] {
        self.get(at).0
    }

    fn get(&self, at: At) -> RowRef<'_> {
        let record = self.from(at);
        let head = Head::read(record);
        let (key, rest) = record[Head::BYTES..].split_at(head.key_len as usize);
        let value = (head.value_len != DELETED).then(|| &rest[..head.value_len as usize]);
        (key, value)
    }

    /// The memory of a chunk, from the start of this record on.
    fn from(&self, at: At) -> &[u8] {
        &self.chunks[(at.0 / GRAINS) as usize][(at.0 % GRAINS) as usize * GRAIN..]
    }

    fn record_mut(&mut self, at: At) -> &mut [u8] {
        &mut self.chunks[(at.0 / GRAINS) as usize][(at.0 % GRAINS) as usize * GRAIN..]
    }

    fn append(&mut self, parts: [&[u8]; 3], size: usize) -> At {
        if !self
            .chunks
            .get(self.filling)
            .is_some_and(|chunk| chunk.len() < CHUNK && chunk.capacity() - chunk.len() >= size)
        {
            self.fill_next(size);
        }
        let chunk = &mut self.chunks[self.filling];
        let start = chunk.len();
        for part in parts {
            chunk.extend_from_slice(part);
        }
        chunk.resize(start + size, 0);
        At(to_u32(self.filling) * GRAINS + to_u32(start / GRAIN))
    }

    /// Continues with an empty chunk that has room for `size` bytes.
    fn fill_next(&mut self, size: usize) {
        let next = self.chunks.len().min(self.filling + 1);
        let spare = self.chunks.get(next);
        if spare.is_none_or(|chunk| chunk.capacity() < size) {
            let chunk = Vec::with_capacity(CHUNK.max(size));
            self.bytes += chunk.capacity();
            self.chunks.push(chunk);
            let last = self.chunks.len() - 1;
            self.chunks.swap(next, last);
        }
        self.filling = next;
    }

    /// Removes all records, but keeps the allocated memory for new records.
    fn emptied(mut self) -> Self {
        self.chunks.iter_mut().for_each(Vec::clear);
        self.filling = 0;
        self.free.clear();
        self.freed = 0;
        self
    }

    fn bytes(&self) -> usize {
        self.bytes + self.freed * size_of::<At>()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    /// A key and the length of its new value; `None` deletes the row. Some keys are prefixes of others, and some values
    /// are larger than a chunk.
    fn write() -> impl Strategy<Value = (Vec<u8>, Option<usize>)> {
        let key = proptest::collection::vec(0..3_u8, 0..4);
        let key = key.prop_map(|end| [&b"site-01234567"[..], &end].concat());
        let len = prop_oneof![20 => 0..100_usize, 1 => 200_000..600_000_usize];
        (key, proptest::option::weighted(0.9, len))
    }

    proptest! {
        #[test]
        fn holds_what_a_map_holds(
            before in proptest::collection::vec(write(), 0..60),
            writes in proptest::collection::vec(write(), 1..120),
        ) {
            let mut rows = LastRows::default();
            for (key, len) in before {
                rows.put(&key, len.map(|len| vec![1; len]).as_deref());
            }
            let mut rows = rows.emptied();
            prop_assert_eq!((rows.len(), rows.sorted(0).len()), (0, 0));
            let (mut map, mut half) = (BTreeMap::new(), Vec::new());
            for (number, (key, len)) in (0_u8..).zip(&writes) {
                let value = len.map(|len| vec![number; len]);
                rows.put(key, value.as_deref());
                map.insert(key.clone(), value);
                if usize::from(number) == writes.len() / 2 {
                    half = rows.sorted(0);
                }
            }
            let expected = || map.iter().map(|(key, value)| (&key[..], value.as_deref()));
            let sorted = rows.sorted(0);
            prop_assert!(rows.at_indexes(&sorted).eq(expected()));
            for (key, value) in expected() {
                prop_assert_eq!(rows.row(hash_of_row(key), key), Some(value));
            }
            prop_assert_eq!(rows.row(hash_of_row(b"site"), b"site"), None);
            // Indexes stay valid when their rows move.
            let keys = |indexes: &[u32]| -> Vec<Vec<u8>> {
                indexes.iter().map(|index| rows.get(*index).0.to_vec()).collect()
            };
            let mut both = keys(&half);
            prop_assert!(both.is_sorted());
            both.extend(keys(&rows.sorted(half.len())));
            both.sort_unstable();
            prop_assert_eq!(both, keys(&sorted));
            // Rows do not overlap.
            let taken: usize = expected().map(|(key, value)| key.len() + value.map_or(0, <[u8]>::len)).sum();
            prop_assert!(rows.bytes() >= taken);
        }
    }
}
