//! A log of rows that is sorted once, when it is complete. That is faster than a map: looking up the key of each new
//! row would cost several cache misses.

use std::{hint::black_box, iter, mem};

use smallvec::SmallVec;

use super::records::{ArenaPosition, RecordArena};
use crate::{
    kafka::LOOK_AHEAD,
    store::{hash_index::hash, keys::common_prefix_len, last_rows::prefetch, rows::RowRef},
};

/// Replaced rows are not counted while the log is smaller than this, in bytes.
const SLACK: usize = 4 << 20;
/// Hash slots per row when replaced rows are counted. With this number, at most about one in nine keys shares its slot
/// with another key.
const SLOTS: usize = 8;
/// From this number of rows on, only a sample of the keys is counted.
const MANY: usize = 50_000;
/// One in this number of keys is in the sample.
const SAMPLE: usize = 8;
/// Unit of sizes in the hash slots, in bytes. Rows of more than 512 KiB count as 512 KiB.
const UNIT: usize = 8;

/// Rows whose keys all have the same prefix, in the order in which they were added. The last row of each key counts.
#[derive(Debug)]
pub(super) struct RowLog {
    records: RecordArena,
    rows: Vec<SortKey>,
    /// The prefix that all keys share.
    common: Vec<u8>,
    /// Replaced rows are counted again when the records are larger than this, in bytes.
    count_at: usize,
    slack: usize,
}

impl Default for RowLog {
    fn default() -> Self {
        Self::with_slack(SLACK)
    }
}

impl RowLog {
    pub(super) fn with_slack(slack: usize) -> Self {
        Self {
            records: RecordArena::default(),
            rows: Vec::new(),
            common: Vec::new(),
            count_at: slack,
            slack,
        }
    }

    pub(super) fn put(&mut self, key: &[u8], value: Option<&[u8]>) {
        if self.rows.is_empty() && self.common.is_empty() {
            self.common = key.to_vec();
        } else if !key.starts_with(&self.common) {
            self.shorten_common(key);
        }
        let at = self.records.add(key, value);
        self.rows.push(SortKey::new(&key[self.common.len()..], at));
    }

    /// Updates all rows for a shorter common prefix. This happens at most once per byte of the first key.
    fn shorten_common(&mut self, key: &[u8]) {
        self.common.truncate(common_prefix_len(&self.common, key));
        for row in &mut self.rows {
            let (key, _) = self.records.get(row.at());
            *row = SortKey::new(&key[self.common.len()..], row.at());
        }
    }

    /// Returns `true` if more than three sevenths of the log's bytes are rows that later rows have replaced. Counting
    /// visits all rows. So after a `false`, the next count happens only when the log has grown by at least a seventh.
    pub(super) fn is_mostly_replaced(&mut self) -> bool {
        if self.records.used() <= self.count_at {
            return false;
        }
        let (live, replaced) = self.live_and_replaced();
        self.count_at = 2 * live + self.slack;
        replaced > live / 4 * 3
    }

    /// Estimates two sizes in bytes: that of the last rows of all keys, and that of the rows that they have replaced.
    /// To be fast, it compares only the first bytes of the keys, which are in `rows`.
    pub(super) fn live_and_replaced(&self) -> (usize, usize) {
        let slots = self.rows.len() * SLOTS;
        let sample = if self.rows.len() < MANY { 1 } else { SAMPLE };
        let mut sizes = vec![0_u16; slots / sample];
        let mut replaced = 0;
        let next = self.rows.iter().skip(1).map(|row| Some(row.at()));
        for (row, next) in self.rows.iter().zip(next.chain([None])) {
            let Some(slot) = sizes.get_mut(hash(&row.head()).bucket(slots)) else {
                continue;
            };
            // Rounded to the nearest unit: rounding up would add a tenth in total.
            let size = (self.records.size(row.at(), next) + UNIT / 2) / UNIT;
            let before = mem::replace(slot, u16::try_from(size).unwrap_or(u16::MAX));
            replaced += usize::from(before) * UNIT * sample;
        }
        let used = self.records.used();
        let replaced = replaced.min(used);
        (used - replaced, replaced)
    }

    /// The number of rows, including replaced ones.
    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    /// Memory in bytes. Sorting needs no additional memory.
    pub(super) fn bytes(&self) -> usize {
        self.records.bytes() + self.rows.capacity() * size_of::<SortKey>()
    }

    /// Frees unused memory.
    pub(super) fn shrink(&mut self) {
        self.records.shrink();
    }

    /// Removes all rows, but keeps the memory for the next ones. The next rows should have the same common prefix.
    /// Replaced rows are not counted again before the log has reached its present size.
    pub(super) fn emptied(mut self) -> Self {
        self.count_at = self.slack.max(self.records.used());
        self.records.clear();
        self.rows.clear();
        self
    }

    /// Calls `each` for all rows, in the order in which they were added. Frees the memory of the rows step by step.
    pub(super) fn into_each(self, each: impl FnMut(&[u8], Option<&[u8]>)) {
        drop(self.rows);
        self.records.into_each(each);
    }

    /// The last row of each key, sorted by key.
    pub(super) fn sorted(&mut self) -> impl Iterator<Item = RowRef<'_>> {
        // Entries have the first bytes of their keys, so most comparisons read no record.
        self.rows.sort_unstable();
        let (records, mut rest) = (&self.records, &mut self.rows[..]);
        let groups = iter::from_fn(move || {
            let end = end_of_group(rest);
            let group = rest
                .split_off_mut(..end)
                .filter(|group| !group.is_empty())?;
            Some(last_rows(group, records))
        });
        groups.flatten()
    }
}

/// The length of the next group of rows to be read together. All rows of a key are in the same group.
fn end_of_group(rows: &[SortKey]) -> usize {
    let mut end = rows.len().min(LOOK_AHEAD);
    while end < rows.len() && rows[end - 1].has_head_of(rows[end]) {
        end += 1;
    }
    end
}

/// The last row of each key, sorted by key, from rows that are sorted by the first bytes of their keys. Prefetches all
/// records, which are scattered in memory, so that their cache misses overlap.
fn last_rows<'r>(
    rows: &mut [SortKey],
    records: &'r RecordArena,
) -> impl Iterator<Item = RowRef<'r>> {
    for row in &*rows {
        black_box(records.prefetch(row.at()));
    }
    let key = |row: &SortKey| records.get(row.at()).0;
    for alike in rows.chunk_by_mut(|a, b| a.has_head_of(*b)) {
        // Usually all these rows have the same key, and are sorted already.
        if alike.windows(2).any(|pair| key(&pair[0]) != key(&pair[1])) {
            alike.sort_unstable_by(|a, b| key(a).cmp(key(b)).then(a.cmp(b)));
        }
    }
    let same = rows.chunk_by(|a, b| a.has_head_of(*b) && key(a) == key(b));
    let last = same.filter_map(<[SortKey]>::last);
    let last: SmallVec<RowRef<'_>, LOOK_AHEAD> = last.map(|row| records.get(row.at())).collect();
    for (key, value) in &last {
        black_box(value.map_or(key.len(), prefetch));
    }
    last.into_iter()
}

/// The first bytes of a key after the common prefix, and the position of the row, as a number that sorts by key first
/// and then by age.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SortKey(u128);

impl SortKey {
    const HEAD: usize = size_of::<u128>() - size_of::<ArenaPosition>();

    fn new(key: &[u8], at: ArenaPosition) -> Self {
        let mut bytes = [0; size_of::<u128>()];
        let (head, position) = bytes.split_at_mut(Self::HEAD);
        match key.get(..Self::HEAD) {
            // The usual case, with a length that the compiler knows.
            Some(key) => head.copy_from_slice(key),
            None => head[..key.len()].copy_from_slice(key),
        }
        position.copy_from_slice(&at.0.to_be_bytes());
        Self(u128::from_be_bytes(bytes))
    }

    fn head(self) -> [u8; Self::HEAD] {
        let bytes = self.0.to_be_bytes();
        *bytes.first_chunk().expect("a number is longer")
    }

    fn has_head_of(self, other: Self) -> bool {
        (self.0 ^ other.0) >> u32::BITS == 0
    }

    #[expect(
        clippy::cast_possible_truncation,
        reason = "cuts off the first bytes of the key"
    )]
    fn at(self) -> ArenaPosition {
        ArenaPosition(self.0 as u32)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;

    use super::*;

    /// A key and the length of its new value; `None` deletes the row. Some keys have a common prefix that is longer
    /// than an entry, and some values are larger than a chunk.
    fn write() -> impl Strategy<Value = (Vec<u8>, Option<usize>)> {
        let middle = prop_oneof![Just(&b""[..]), Just(&b"-0123456789"[..])];
        let end = || proptest::collection::vec(0..3_u8, 0..3);
        let key = (end(), middle, end()).prop_map(|(a, b, c)| [b"osite", &a[..], b, &c].concat());
        let len = prop_oneof![20 => 0..100_usize, 1 => 200_000..600_000_usize];
        (key, proptest::option::weighted(0.9, len))
    }

    /// Adds rows to a log, and returns it with a map of the same rows.
    fn filled(
        mut log: RowLog,
        writes: &[(Vec<u8>, Option<usize>)],
    ) -> (RowLog, BTreeMap<Vec<u8>, Option<Vec<u8>>>) {
        let mut map = BTreeMap::new();
        for (number, (key, len)) in (0_u8..).zip(writes) {
            let value = len.map(|len| vec![number; len]);
            log.put(key, value.as_deref());
            map.insert(key.clone(), value);
        }
        (log, map)
    }

    proptest! {
        #[test]
        fn sorted_rows_are_those_of_a_map(
            before in proptest::collection::vec(write(), 0..60),
            writes in proptest::collection::vec(write(), 1..120),
        ) {
            let (mut log, _) = filled(RowLog::default(), &before);
            log.sorted().for_each(drop);
            let log = log.emptied();
            prop_assert_eq!((log.len(), log.live_and_replaced()), (0, (0, 0)));
            let (mut log, map) = filled(log, &writes);
            prop_assert_eq!(log.len(), writes.len());
            let taken: usize = writes.iter().map(|(key, len)| key.len() + len.unwrap_or(0)).sum();
            prop_assert!(log.bytes() >= taken);
            let expected = map.iter().map(|(key, value)| (&key[..], value.as_deref()));
            prop_assert!(log.sorted().eq(expected));
        }

        #[test]
        fn into_each_returns_all_rows(writes in proptest::collection::vec(write(), 0..120)) {
            let (mut log, _) = filled(RowLog::default(), &writes);
            log.shrink();
            let mut rows = Vec::new();
            log.into_each(|key, value| rows.push((key.to_vec(), value.map(<[u8]>::len))));
            prop_assert_eq!(rows, writes);
        }
    }

    #[test]
    fn chunks_of_large_records_are_not_kept() {
        let mut log = RowLog::default();
        log.put(b"osite", Some(&[7; 100]));
        log.put(b"olarge", Some(&vec![7; 3_000_000]));
        assert!(log.bytes() > 3_000_000);
        let mut log = log.emptied();
        assert!(log.bytes() < 3_000_000, "{}", log.bytes());
        log.put(b"olarge", Some(&vec![7; 3_000_000]));
        assert!(log.bytes() > 3_000_000);
    }

    #[test]
    fn estimates_the_size_of_replaced_rows() {
        // Each case has enough keys for the tolerance of an eighth: with few, one hash collision exceeds it.
        let long = [300_000; 3];
        for (keys, lens) in [
            (40_000_usize, &[100][..]),
            (40_000, &[100, 60]),
            (40_000, &[20, 60, 100]),
            (60, &long),
        ] {
            let mut log = RowLog::default();
            for number in 0..keys * lens.len() {
                let key = format!("osite-{:07}.example.com", number % keys);
                log.put(key.as_bytes(), Some(&vec![7; lens[number / keys]]));
            }
            let (live, replaced) = log.live_and_replaced();
            let record = "head-key-osite-0123456.example.com".len() + lens[lens.len() - 1];
            let expected = keys * record;
            assert!(
                live.abs_diff(expected) < expected / 8,
                "{live} of {expected}"
            );
            assert_eq!(live + replaced, log.records.used());
        }
    }

    #[test]
    fn counts_rarely_if_no_rows_are_replaced() {
        let (mut log, mut counts) = (RowLog::with_slack(10_000), BTreeSet::new());
        for number in 0..100_000_u32 {
            log.put(format!("o{number}").as_bytes(), Some(&[7; 100]));
            assert!(!log.is_mostly_replaced());
            counts.insert(log.count_at);
        }
        assert!((4..20).contains(&counts.len()), "{counts:?}");
    }
}
