//! Counts the objects of a store by a class that their processor defines, and keeps a digest of the ids in each class.
//!
//! The rows are counted in several steps, in the order of their keys. Each commit adjusts the counts of the rows that
//! are already counted, so that no row needs to be counted again.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    OBJECT, Store, StoreError, id_index::IdIndex, rows::Rows, secondary_index::SecondaryIndex,
};

/// The class of an object (see [`Value::class`](crate::task::processor::Value::class)).
pub type Class = u8;

/// A change of an object's class by a commit. `None` means that the object has no class, or does not exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClassChange {
    /// Index of the object's row in the commit.
    pub row: usize,
    /// The class before the commit.
    pub from: Option<Class>,
    /// The class after the commit.
    pub to: Option<Class>,
}

/// Tells sets of object ids apart. It depends neither on their order, nor on how they are divided among stores.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdDigest {
    /// The number of ids.
    pub count: u64,
    /// The sum of their hashes.
    pub hashes: u64,
}

impl IdDigest {
    /// Adds an id that is not in the set.
    pub fn add(&mut self, id: &[u8]) {
        self.count += 1;
        self.hashes = self.hashes.wrapping_add(xxh3_64(id));
    }

    fn remove(&mut self, id: &[u8]) {
        self.count = self.count.saturating_sub(1);
        self.hashes = self.hashes.wrapping_sub(xxh3_64(id));
    }
}

impl std::iter::Sum for IdDigest {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), |all, part| Self {
            count: all.count + part.count,
            hashes: all.hashes.wrapping_add(part.hashes),
        })
    }
}

#[derive(Debug)]
pub(super) struct ClassCounts {
    /// The rows before this key are counted; `None` if all are.
    next: Option<Vec<u8>>,
    by_class: BTreeMap<Class, IdDigest>,
    /// The indexes are here because they follow the same commits as the counts, and are reset with them.
    pub(super) indexes: Vec<SecondaryIndex>,
    pub(super) ids: Option<Box<IdIndex>>,
}

impl Default for ClassCounts {
    fn default() -> Self {
        Self {
            next: Some(vec![OBJECT]),
            by_class: BTreeMap::new(),
            indexes: Vec::new(),
            ids: None,
        }
    }
}

impl ClassCounts {
    fn add(&mut self, class: Option<Class>, key: &[u8]) {
        if let Some(class) = class {
            self.by_class.entry(class).or_default().add(&key[1..]);
        }
    }

    /// The number of objects that were counted so far in these classes.
    pub(super) fn count(&self, is_wanted: fn(Class) -> bool) -> u64 {
        let wanted = self.by_class.iter().filter(|(class, _)| is_wanted(**class));
        wanted.map(|(_, digest)| digest.count).sum()
    }

    /// Adjusts the counts to a commit. Skips rows that are not counted yet, because [`Store::count_some`] will count
    /// them.
    pub(super) fn commit(&mut self, rows: &Rows, changes: &[ClassChange]) {
        self.indexes.retain_mut(|indexes| indexes.commit(rows));
        self.ids.take_if(|ids| ids.must_be_dropped());
        for change in changes {
            let row = rows.range(change.row..change.row + 1).next();
            if let Some(ids) = &mut self.ids
                && let Some((key, _)) = row
            {
                ids.set(key, change.to);
            }
            let Some((key, _)) = row.filter(|(key, _)| match &self.next {
                Some(next) => *key < &next[..],
                None => true,
            }) else {
                continue;
            };
            if let Some(digest) = change.from.and_then(|class| self.by_class.get_mut(&class)) {
                digest.remove(&key[1..]);
            }
            self.add(change.to, key);
        }
    }
}

impl Store {
    /// The number of objects of each class; `None` until [`Self::count_some`] has counted them all.
    #[must_use]
    pub fn counts(&self) -> Option<BTreeMap<Class, u64>> {
        let digests = self.digests()?.into_iter();
        Some(
            digests
                .map(|(class, digest)| (class, digest.count))
                .collect(),
        )
    }

    /// Like [`Self::counts`], with the digest of each class.
    pub fn digests(&self) -> Option<BTreeMap<Class, IdDigest>> {
        let counts = self.counts.lock();
        counts.next.is_none().then(|| counts.by_class.clone())
    }

    /// Counts some of the objects that are not counted yet. `class` reads the class from a row. Returns `true` if all
    /// are counted. Commits have to wait during this call. Only the owner of the store may call this, because rows that
    /// another instance has committed reset the counts.
    ///
    /// # Errors
    /// If RocksDB fails. The next call then starts again.
    pub fn count_some(&self, class: impl Fn(&[u8]) -> Option<Class>) -> Result<bool, StoreError> {
        // No commit can change the rows while this guard is held.
        let memtables = self.memtables();
        let mut counts = self.counts.lock();
        let Some(from) = counts.next.clone() else {
            return Ok(true);
        };
        let counted = self.scan_some(&memtables, &from, &mut |key, row| {
            counts.add(class(row), key);
            true
        });
        match counted {
            Ok(next) => counts.next = next,
            Err(error) => {
                *counts = ClassCounts::default();
                return Err(error);
            }
        }
        Ok(counts.next.is_none())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use proptest::prelude::*;

    use super::*;
    use crate::store::{StoreResources, row_key};

    /// The class of an object in this test is the first byte of its row.
    fn class(row: &[u8]) -> Option<Class> {
        row.first().copied()
    }

    fn is_odd(class: Class) -> bool {
        class % 2 == 1
    }

    fn commit(store: &Store, position: i64, id: u16, to: Option<Class>) {
        let key = row_key(OBJECT, &id.to_be_bytes());
        let from = store.get(&key).unwrap().as_deref().and_then(class);
        let mut rows = Rows::default();
        rows.push(&key, to.map(|class| [class]).as_ref().map(|row| &row[..]));
        let changes = [ClassChange { row: 0, from, to }];
        let timers = Rows::default();
        store
            .apply_committed(&rows, &timers, 0, position, &changes)
            .unwrap();
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn counts_follow_commits_also_while_counting(
            before in 0..2_500_u16,
            steps in proptest::collection::vec((0..3_000_u16, proptest::option::of(0..4_u8), any::<bool>()), 0..60),
        ) {
            let shared = StoreResources::in_memory().unwrap();
            let store = Store::open(&shared, Path::new("/counts"), "test", 0).unwrap();
            for id in 0..before {
                commit(&store, i64::from(id), id, Some(1));
            }
            let mut position = i64::from(before);
            for (id, to, count) in steps {
                if count {
                    store.count_some(class).unwrap();
                    store.scan_ids(class, is_odd, |_, _| {}).unwrap();
                }
                position += 1;
                commit(&store, position, id, to);
            }
            while !store.count_some(class).unwrap() {}
            let mut expected = BTreeMap::<Class, IdDigest>::new();
            let mut listed = BTreeMap::<Class, IdDigest>::new();
            store.scan_ids(class, is_odd, |id, class| listed.entry(class).or_default().add(id)).unwrap();
            store.scan(&[OBJECT], |key, row| {
                expected.entry(row[0]).or_default().add(&key[1..]);
                true
            }).unwrap();
            let mut found = store.digests().unwrap();
            found.retain(|_, digest| *digest != IdDigest::default());
            prop_assert_eq!(&found, &expected);
            expected.retain(|class, _| is_odd(*class));
            prop_assert_eq!(listed, expected);
        }
    }
}
