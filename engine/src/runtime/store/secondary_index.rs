//! A secondary index: the keys of the objects for which a function is true ("marked"). A list of them needs no scan of
//! the store.
//!
//! The index is only in memory, and the first call of [`Store::scan_marked`] builds it. A commit adds the key of each
//! marked row. If `scan_marked` finds a row without a mark, it deletes that key from the index.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering},
};

use super::{
    OBJECT, Store, StoreError,
    keys::{NAMED, is_object},
    rows::Rows,
};

/// Says whether an object belongs in the index, given its row.
pub type IsMarked = fn(&[u8]) -> bool;

/// Maximum number of keys in the index of a store. With more, the index is dropped, and readers scan all rows.
const MAX_KEYS: usize = 10_000;

#[derive(Debug)]
pub(super) struct SecondaryIndex {
    is_marked: IsMarked,
    /// The rows before this key were examined; `None` if all were.
    next: Option<Vec<u8>>,
    /// The keys of all marked rows, and of some that were marked earlier. Each has the number of the last commit that has
    /// written a marked row for it.
    keys: BTreeMap<Vec<u8>, u64>,
    commits: u64,
    max_keys: usize,
}

impl SecondaryIndex {
    /// Adds the marked rows of a commit. Returns `false` if the index has become too large.
    pub(super) fn commit(&mut self, rows: &Rows) -> bool {
        self.commits += 1;
        for (key, row) in rows.iter() {
            if is_object(key) && key < NAMED && row.is_some_and(self.is_marked) {
                self.keys.insert(key.to_vec(), self.commits);
            }
        }
        self.keys.len() <= self.max_keys
    }

    /// The index for `is_marked`, if there is one.
    fn find(all: &mut [Self], is_marked: IsMarked) -> Option<&mut Self> {
        // If a function has two addresses, it only gets two index.
        all.iter_mut()
            .find(|index| std::ptr::fn_addr_eq(index.is_marked, is_marked))
    }
}

impl Store {
    /// Like [`Self::scan`] for objects, but visits only marked rows. Each function `is_marked` has its own index.
    /// The first call reads all rows, and so does each call while more than 10,000 are marked.
    ///
    /// # Errors
    /// If RocksDB fails.
    pub fn scan_marked(
        &self,
        is_marked: IsMarked,
        from: &[u8],
        visit: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError> {
        self.scan_index(MAX_KEYS, is_marked, from, visit)
    }

    fn scan_index(
        &self,
        max_keys: usize,
        is_marked: IsMarked,
        from: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError> {
        let Some(keys) = self.marked_keys(max_keys, is_marked, from)? else {
            return self.scan(from, |key, row| !is_marked(row) || visit(key, row));
        };
        for (key, commit) in keys {
            match self.get(&key)?.filter(|row| is_marked(row)) {
                Some(row) => {
                    let goes_on = visit(&key, &row);
                    if !goes_on {
                        break;
                    }
                }
                None => {
                    // A commit may have marked the row again since it was read.
                    let mut counts = self.counts.lock();
                    if let Some(index) = SecondaryIndex::find(&mut counts.indexes, is_marked)
                        .filter(|index| index.keys.get(&key) == Some(&commit))
                    {
                        index.keys.remove(&key);
                    }
                }
            }
        }
        Ok(())
    }

    /// Completes the index, and returns its entries from the key `from` on; `None` if there are too many.
    fn marked_keys(
        &self,
        max_keys: usize,
        is_marked: IsMarked,
        from: &[u8],
    ) -> Result<Option<BTreeMap<Vec<u8>, u64>>, StoreError> {
        let mut is_first = true;
        loop {
            // No commit can change the rows while this guard is held.
            let memtables = self.memtables();
            let mut counts = self.counts.lock();
            if std::mem::take(&mut is_first)
                && SecondaryIndex::find(&mut counts.indexes, is_marked).is_none()
            {
                // The numbers of commits must not repeat those of an earlier index, which a reader may still have.
                let commits = GENERATION.fetch_add(1 << 32, Ordering::Relaxed);
                counts.indexes.push(SecondaryIndex {
                    is_marked,
                    next: Some(vec![OBJECT]),
                    keys: BTreeMap::new(),
                    commits,
                    max_keys,
                });
            }
            let Some(index) = SecondaryIndex::find(&mut counts.indexes, is_marked) else {
                return Ok(None);
            };
            let Some(next) = index.next.clone() else {
                let keys = index.keys.range(from.to_vec()..);
                return Ok(Some(
                    keys.map(|(key, commit)| (key.clone(), *commit)).collect(),
                ));
            };
            index.next = self.scan_some(&memtables, &next, &mut |key, row| {
                if is_marked(row) {
                    index.keys.insert(key.to_vec(), index.commits);
                }
                true
            })?;
            counts
                .indexes
                .retain(|index| index.keys.len() <= index.max_keys);
        }
    }
}

/// The first number of a commit for the next index.
static GENERATION: AtomicU64 = AtomicU64::new(0);

#[cfg(test)]
mod tests {
    use std::path::Path;

    use proptest::prelude::*;

    use super::*;
    use crate::runtime::store::{StoreResources, row_key};

    fn is_marked(row: &[u8]) -> bool {
        row == [1]
    }

    #[test]
    fn an_index_that_is_too_large_leaves_the_others_alone() {
        let store = Store::open(
            &StoreResources::in_memory().unwrap(),
            Path::new("/marks"),
            "test",
            0,
        )
        .unwrap();
        let mut rows = Rows::default();
        for id in 0..120 {
            rows.push(&row_key(OBJECT, &[id]), Some(&[u8::from(id == 7)]));
        }
        store
            .apply_committed(&rows, &Rows::default(), 0, 1, &[])
            .unwrap();
        let cases: [(IsMarked, usize); 2] = [(is_marked, 1), (|_| true, 120)];
        for (is_marked, expected) in cases {
            let mut found = 0;
            let count = |_: &[u8], _: &[u8]| {
                found += 1;
                true
            };
            store.scan_index(50, is_marked, &[OBJECT], count).unwrap();
            assert_eq!(found, expected);
        }
        let sizes = Vec::from_iter(
            store
                .counts
                .lock()
                .indexes
                .iter()
                .map(|index| index.keys.len()),
        );
        assert_eq!(sizes, [1]);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        /// A step writes or deletes a row, as its owner or as a standby. Then it may read.
        #[test]
        fn the_index_finds_what_a_scan_finds(
            steps in proptest::collection::vec((0..120_u8, proptest::option::of(0..2_u8), 0..40_u8), 0..500),
        ) {
            let store = Store::open(&StoreResources::in_memory().unwrap(), Path::new("/marks"), "test", 0).unwrap();
            let commit = |id: u8, row: Option<&[u8]>, is_own: bool| {
                let mut rows = Rows::default();
                rows.push(&row_key(OBJECT, &[id]), row);
                let position = store.position().unwrap() + 1;
                if is_own {
                    store.apply_committed(&rows, &Rows::default(), 0, position, &[]).unwrap();
                } else {
                    store.apply(rows.iter(), position, None).unwrap();
                }
            };
            for (id, row, then) in steps {
                commit(id, row.map(|byte| [byte.max(id % 2)]).as_ref().map(|row| &row[..]), then != 0);
                if then % 8 != 1 {
                    continue;
                }
                let from = row_key(OBJECT, &[id / 2]);
                let (mut found, mut expected) = (Vec::new(), Vec::new());
                store.scan(&from, |key, row| {
                    expected.extend(is_marked(row).then(|| key.to_vec()));
                    true
                }).unwrap();
                store.scan_index(50, is_marked, &from, |key, _| {
                    found.push(key.to_vec());
                    true
                }).unwrap();
                prop_assert_eq!(found, expected);
            }
        }
    }
}
