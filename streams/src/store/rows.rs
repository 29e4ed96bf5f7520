//! A list of rows in a few chunks of memory. An allocation per row would cost more than the row.

use std::ops::{Bound, Range, RangeBounds};

use super::hash_index::to_u32;
use crate::kafka::produce::{KeyValue, PinnedRecords};

/// Memory of a row in addition to its key and value, in bytes.
pub const ROW_BYTES: usize = size_of::<Span>();

/// Chunk size. A single growing buffer would be copied when it is reallocated, and briefly need twice the memory.
const CHUNK: usize = 256 << 10;
/// A chunk with less free memory than this, in bytes, gets no further row. Most rows are shorter, so chunks rarely have
/// to grow.
const MIN_ROOM: usize = 4 << 10;
/// Stored in place of the value's length if the row was deleted.
const DELETED: u32 = u32::MAX;

/// A row of a task's store and of the changelog: key with its prefix, value or deletion.
pub type Row = (Vec<u8>, Option<Vec<u8>>);

/// A borrowed row: key with its prefix, value or deletion.
pub type RowRef<'r> = (&'r [u8], Option<&'r [u8]>);

/// A list of rows, in the order in which they were added.
#[derive(Debug, Default)]
pub struct Rows {
    /// Keys, each followed by its value.
    chunks: Vec<Vec<u8>>,
    /// Index of the chunk that is being filled. All later chunks are empty.
    filling: usize,
    spans: Vec<Span>,
    bytes: usize,
}

/// Position of a row in the chunks, and the lengths of its key and value.
#[derive(Debug, Clone, Copy)]
struct Span {
    chunk: u32,
    at: u32,
    key_len: u32,
    value_len: u32,
}

impl Span {
    fn is_deleted(self) -> bool {
        self.value_len == DELETED
    }

    fn bytes(self) -> usize {
        let value_len = if self.is_deleted() { 0 } else { self.value_len };
        self.key_len as usize + value_len as usize
    }
}

impl Rows {
    /// Adds a row; `None` deletes it.
    pub fn push(&mut self, key: &[u8], value: Option<&[u8]>) {
        match value {
            Some(value) => drop(self.push_with(key, |out| out.extend_from_slice(value))),
            None => {
                self.add(key, |_| DELETED);
            }
        }
    }

    /// Adds a row and returns its value, which `write` appends to the buffer.
    pub fn push_with(&mut self, key: &[u8], write: impl FnOnce(&mut Vec<u8>)) -> &[u8] {
        self.add(key, |out| {
            let before = out.len();
            write(out);
            to_u32(out.len() - before)
        })
    }

    /// Adds a row and returns its value. `write` appends the value to the buffer and returns its length.
    fn add(&mut self, key: &[u8], write: impl FnOnce(&mut Vec<u8>) -> u32) -> &[u8] {
        if self.spans.len() == self.spans.capacity() {
            self.spans.reserve_exact(64.max(self.spans.len() / 4));
        }
        self.make_room();
        let chunk = &mut self.chunks[self.filling];
        let at = to_u32(chunk.len());
        chunk.extend_from_slice(key);
        let span = Span {
            chunk: to_u32(self.filling),
            at,
            key_len: to_u32(key.len()),
            value_len: write(chunk),
        };
        self.bytes += span.bytes();
        self.spans.push(span);
        &self.chunks[self.filling][at as usize + key.len()..]
    }

    /// Makes sure that the current chunk has free memory. The first chunk is small and grows, for lists of few rows.
    fn make_room(&mut self) {
        match self.chunks.get_mut(self.filling) {
            Some(chunk) if chunk.capacity() - chunk.len() >= MIN_ROOM => return,
            Some(chunk) if chunk.capacity() < CHUNK => return chunk.reserve(MIN_ROOM),
            Some(_) => self.filling += 1,
            None => {}
        }
        if self.filling == self.chunks.len() {
            let room = if self.filling == 0 { MIN_ROOM } else { CHUNK };
            self.chunks.push(Vec::with_capacity(room));
        }
    }

    /// The number of rows.
    #[must_use]
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// Whether there are no rows.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// Total length of keys and values, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The end of the longest range of rows that begins at `from` and has at most `bytes` bytes. The range has at least
    /// one row, if there is one.
    #[must_use]
    pub fn up_to(&self, from: usize, bytes: usize) -> usize {
        let mut left = bytes;
        let mut fitting = 0;
        for span in &self.spans[from..] {
            let Some(rest) = left.checked_sub(span.bytes()) else {
                break;
            };
            left = rest;
            fitting += 1;
        }
        self.len().min(from + fitting.max(1))
    }

    /// The rows at these indexes.
    pub fn range(&self, indexes: Range<usize>) -> impl ExactSizeIterator<Item = RowRef<'_>> {
        self.spans[indexes].iter().map(|span| self.at(span))
    }

    /// The rows, in the order in which they were added.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = RowRef<'_>> {
        self.spans.iter().map(|span| self.at(span))
    }

    /// The rows from `key` on. The list must be sorted.
    pub fn from(&self, key: &[u8]) -> impl Iterator<Item = RowRef<'_>> {
        self.between((Bound::Included(key), Bound::Unbounded))
    }

    /// The rows of a range of keys. The list must be sorted.
    pub(crate) fn between(
        &self,
        (from, to): (Bound<&[u8]>, Bound<&[u8]>),
    ) -> impl Iterator<Item = RowRef<'_>> {
        let spans = &self.spans;
        let start = spans.partition_point(|span| !self.is_between(span, from, Bound::Unbounded));
        let end = spans.partition_point(|span| self.is_between(span, Bound::Unbounded, to));
        self.range(start..end.max(start))
    }

    fn is_between(&self, span: &Span, from: Bound<&[u8]>, to: Bound<&[u8]>) -> bool {
        RangeBounds::<[u8]>::contains(&(from, to), self.key(span))
    }

    /// The row under `key`; `None` if the list does not have it, `Some(None)` if the row was deleted. The list must be
    /// sorted.
    pub(crate) fn row(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        let found = self.spans.binary_search_by(|span| self.key(span).cmp(key));
        Some(self.at(&self.spans[found.ok()?]).1)
    }

    /// The key of the last row.
    pub(crate) fn last_key(&self) -> Option<&[u8]> {
        self.spans.last().map(|span| self.key(span))
    }

    /// Sorts the rows by key. Of several rows with the same key, only the last one stays.
    pub(crate) fn sort(&mut self) {
        let mut spans = std::mem::take(&mut self.spans);
        spans.sort_by(|a, b| self.key(a).cmp(self.key(b)));
        spans.dedup_by(|later, span| {
            let same = self.key(later) == self.key(span);
            if same {
                *span = *later;
            }
            same
        });
        self.spans = spans;
    }

    fn at(&self, span: &Span) -> RowRef<'_> {
        let row = &self.chunks[span.chunk as usize][span.at as usize..];
        let (key, value) = row.split_at(span.key_len as usize);
        let value = (!span.is_deleted()).then(|| &value[..span.value_len as usize]);
        (key, value)
    }

    fn key(&self, span: &Span) -> &[u8] {
        self.at(span).0
    }

    /// Allocated memory in bytes.
    pub(crate) fn memory(&self) -> usize {
        let chunks: usize = self.chunks.iter().map(Vec::capacity).sum();
        chunks + self.spans.capacity() * ROW_BYTES
    }

    /// Frees unused memory, because the next epoch may be much smaller.
    pub(crate) fn trim(&mut self) {
        self.chunks.truncate(self.filling + 1);
        if let Some(last) = self.chunks.last_mut() {
            trim(last);
        }
        trim(&mut self.spans);
    }

    /// Removes all rows, but keeps the allocated memory for new rows.
    #[must_use]
    pub fn emptied(mut self) -> Self {
        self.chunks.iter_mut().for_each(Vec::clear);
        self.spans.clear();
        Self {
            filling: 0,
            bytes: 0,
            ..self
        }
    }
}

impl PinnedRecords for Rows {
    fn messages(&self, indexes: Range<usize>) -> impl Iterator<Item = KeyValue<'_>> {
        self.range(indexes).map(|(key, value)| (Some(key), value))
    }
}

/// Frees the unused capacity of a list if it is more than half.
pub(crate) fn trim<T>(list: &mut Vec<T>) {
    if list.capacity() / 2 > list.len() {
        list.shrink_to_fit();
    }
}

impl Extend<Row> for Rows {
    fn extend<I: IntoIterator<Item = Row>>(&mut self, rows: I) {
        for (key, value) in rows {
            self.push(&key, value.as_deref());
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn row() -> impl Strategy<Value = (u8, Option<usize>)> {
        let len = prop_oneof![20 => 0..100_usize, 2 => 1_000..10_000_usize, 1 => CHUNK..2 * CHUNK];
        (any::<u8>(), proptest::option::weighted(0.9, len))
    }

    proptest! {
        #[test]
        fn returns_the_rows_that_were_added(
            before in proptest::collection::vec(row(), 0..40),
            rows in proptest::collection::vec(row(), 0..80),
        ) {
            let all = |rows: &[(u8, Option<usize>)]| -> Vec<Row> {
                let rows = rows.iter().zip(0..);
                rows.map(|((key, len), number)| (vec![*key], len.map(|len| vec![number; len]))).collect()
            };
            let mut buffer = Rows::default();
            buffer.extend(all(&before));
            let mut buffer = buffer.emptied();
            prop_assert_eq!((buffer.len(), buffer.bytes()), (0, 0));
            let mut rows = all(&rows);
            buffer.extend(rows.clone());
            buffer.trim();
            let bytes = |rows: &[Row]| -> usize {
                rows.iter().map(|(key, value)| key.len() + value.as_ref().map_or(0, Vec::len)).sum()
            };
            prop_assert_eq!(buffer.bytes(), bytes(&rows));
            // At least half of the memory is used, although the list had other rows before.
            let used = buffer.bytes() + buffer.len() * ROW_BYTES;
            prop_assert!((used..=2 * used + 64).contains(&buffer.memory()), "{} of {}", used, buffer.memory());
            for from in [0, rows.len() / 2, rows.len()] {
                let until = buffer.up_to(from, CHUNK);
                prop_assert!(until - from <= 1 || bytes(&rows[from..until]) <= CHUNK);
                prop_assert!(until == rows.len() || bytes(&rows[from..=until]) > CHUNK);
            }
            let got = |buffer: &Rows| -> Vec<Row> {
                buffer.iter().map(|(key, value)| (key.to_vec(), value.map(<[u8]>::to_vec))).collect()
            };
            prop_assert_eq!(got(&buffer), rows.clone());
            // Only the last row of each key is left.
            buffer.sort();
            rows.reverse();
            rows.sort_by(|(a, _), (b, _)| a.cmp(b));
            rows.dedup_by(|(later, _), (key, _)| later == key);
            prop_assert_eq!(got(&buffer), rows.clone());
        }
    }
}
