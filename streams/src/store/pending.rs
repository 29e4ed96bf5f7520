//! Rows that are not in RocksDB yet: the last row of each key.

use std::{collections::BTreeMap, ops::Bound};

use itertools::Itertools as _;

use super::{
    hash_index::hash_of_row,
    keys::{OBJECT, TIMER},
    last_rows::LastRows,
    rows::{RowRef, Rows},
};

/// Memory of a row in `others` in addition to its key and value, in bytes: allocations and tree nodes.
const ROW_BYTES: usize = 96;

/// A key that sorts before the keys of all objects.
const OBJECTS: &[u8] = &[OBJECT];

/// The last row of each key, in a separate structure for each kind of row. There are many objects, which are looked up
/// often and sorted rarely. There are as many timers, which come almost sorted and are read in order. There are few
/// other rows.
#[derive(Debug, Default)]
pub(crate) struct PendingRows {
    objects: LastRows,
    timers: Runs,
    others: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

impl PendingRows {
    /// Adds or replaces a row; `None` deletes it.
    pub(crate) fn put(&mut self, key: &[u8], value: Option<&[u8]>) {
        match key.first() {
            Some(&OBJECT) => self.objects.put(key, value),
            Some(&TIMER) => self.timers.put(key, value),
            _ => drop(self.others.insert(key.to_vec(), value.map(<[u8]>::to_vec))),
        }
    }

    /// The row under `key`; `None` if it is not among these rows, `Some(None)` if it was deleted.
    pub(crate) fn row(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        match key.first() {
            Some(&OBJECT) => self.objects.row(hash_of_row(key), key),
            Some(&TIMER) => self.timers.row(key),
            _ => self.others.get(key).map(Option::as_deref),
        }
    }

    pub(crate) fn into_objects(self) -> LastRows {
        self.objects
    }

    pub(crate) fn objects(&self) -> &LastRows {
        &self.objects
    }

    /// The rows of a range of keys, without objects, sorted by key.
    pub(crate) fn others(
        &self,
        range: (Bound<&[u8]>, Bound<&[u8]>),
    ) -> impl Iterator<Item = RowRef<'_>> {
        let rows = self.others.range::<[u8], _>(range);
        let rows = rows.map(|(key, value)| (&**key, value.as_deref()));
        rows.merge_by(self.timers.range(range), |(a, _), (b, _)| a < b)
    }

    /// The rows before all objects, sorted by key.
    pub(crate) fn before_objects(&self) -> impl Iterator<Item = RowRef<'_>> {
        self.others((Bound::Unbounded, Bound::Excluded(OBJECTS)))
    }

    /// The rows after all objects and before `end`, sorted by key.
    pub(crate) fn after_objects<'s>(
        &'s self,
        end: Bound<&'s [u8]>,
    ) -> impl Iterator<Item = RowRef<'s>> {
        self.others((Bound::Excluded(OBJECTS), end))
    }

    /// The number of rows. A timer that was added twice can count twice.
    pub(crate) fn len(&self) -> usize {
        self.objects.len() + self.timers.len() + self.others.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        let others: usize = self
            .others
            .iter()
            .map(|(key, value)| ROW_BYTES + key.len() + value.as_ref().map_or(0, Vec::len))
            .sum();
        self.objects.bytes() + self.timers.bytes() + others
    }
}

/// The last row of each key, for rows that come almost sorted: a log-structured merge tree (P. O'Neil et al., 1996)
/// in memory.
///
/// The tree consists of sorted runs of rows. Later runs are newer. Each run is at least twice as long as the next one,
/// except for the last two runs.
#[derive(Debug, Default)]
struct Runs(Vec<Rows>);

impl Runs {
    /// Adds or replaces a row; `None` deletes it.
    fn put(&mut self, key: &[u8], value: Option<&[u8]>) {
        match self.0.last_mut() {
            Some(run) if run.last_key().is_none_or(|last| last < key) => run.push(key, value),
            _ => {
                self.merge();
                let mut run = Rows::default();
                run.push(key, value);
                self.0.push(run);
            }
        }
    }

    /// Merges the last two runs while the older one is less than twice as long as the newer one.
    fn merge(&mut self) {
        while let [.., older, newer] = &self.0[..]
            && older.len() < 2 * newer.len()
        {
            let mut both = Rows::default();
            for (key, value) in last_of_each([older.iter(), newer.iter()]) {
                both.push(key, value);
            }
            self.0.truncate(self.0.len() - 2);
            self.0.push(both);
        }
    }

    /// The row under `key`; `None` if no run has it, `Some(None)` if it was deleted.
    fn row(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        self.0.iter().rev().find_map(|run| run.row(key))
    }

    /// The rows of a range of keys, sorted by key.
    fn range(&self, range: (Bound<&[u8]>, Bound<&[u8]>)) -> impl Iterator<Item = RowRef<'_>> {
        last_of_each(self.0.iter().map(move |run| run.between(range)))
    }

    /// The number of rows in all runs. A key can be in several.
    fn len(&self) -> usize {
        self.0.iter().map(Rows::len).sum()
    }

    fn bytes(&self) -> usize {
        self.0.iter().map(Rows::memory).sum()
    }
}

/// Merges sorted runs. Of several rows with the same key, keeps the row of the last run.
fn last_of_each<'r>(
    runs: impl IntoIterator<Item = impl Iterator<Item = RowRef<'r>>>,
) -> impl Iterator<Item = RowRef<'r>> {
    let runs = (0..).zip(runs);
    let runs = runs.map(|(age, run): (u32, _)| run.map(move |row| (row, age)));
    let rows = runs.kmerge_by(|((a, _), x), ((b, _), y)| a.cmp(b).then(y.cmp(x)).is_lt());
    // Rows with the same key are sorted from new to old here, so this keeps the newest one.
    rows.dedup_by(|((a, _), _), ((b, _), _)| a == b)
        .map(|(row, _)| row)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    /// A write to a key of one byte, so that keys repeat.
    fn write() -> impl Strategy<Value = (u8, Option<u8>)> {
        (any::<u8>(), any::<Option<u8>>())
    }

    proptest! {
        #[test]
        fn holds_what_a_map_holds(
            mut writes in proptest::collection::vec(write(), 0..200),
            sorted in proptest::collection::vec(0..200_usize, 0..8),
            range in any::<(Bound<u8>, Bound<u8>)>(),
        ) {
            // Sorts parts, so that there are runs of different lengths.
            for part in sorted {
                let at = part.min(writes.len());
                writes[at..].sort_unstable();
            }
            let (mut runs, mut map) = (Runs::default(), BTreeMap::new());
            for (key, value) in &writes {
                runs.put(&[*key], value.as_ref().map(std::slice::from_ref));
                map.insert(vec![*key], value.map(|value| vec![value]));
            }
            let of_map = map.iter().map(|(key, value)| (&key[..], value.as_deref()));
            let all = runs.range((Bound::Unbounded, Bound::Unbounded));
            prop_assert!(all.eq(of_map.clone()));
            for key in 0..=u8::MAX {
                let expected = map.get(&vec![key]).map(Option::as_deref);
                prop_assert_eq!(runs.row(&[key]), expected);
            }
            let (from, to) = (range.0.as_ref().map(std::slice::from_ref), range.1.as_ref().map(std::slice::from_ref));
            let within = of_map.filter(|(key, _)| std::ops::RangeBounds::<[u8]>::contains(&(from, to), *key));
            prop_assert!(runs.range((from, to)).eq(within));
            prop_assert!(runs.len() >= map.len());
            prop_assert_eq!(runs.bytes() == 0, map.is_empty());
            for pair in runs.0.iter().rev().skip(1).collect::<Vec<_>>().windows(2) {
                prop_assert!(pair[1].len() >= 2 * pair[0].len());
            }
        }
    }
}
