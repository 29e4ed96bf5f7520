//! A secondary index: the keys of the objects for which a function is true ("marked"). A list of them needs no scan of
//! the store.
//!
//! The index is only in memory, and the first call of [`Store::scan_marked`] builds it. A commit adds the key of each
//! marked row. If `scan_marked` finds a row without a mark, it deletes that key from the index.
//!
//! If too many rows are marked, readers scan the store instead. The index is then built again only after they have read several
//! times as many rows as the failed attempt. Otherwise, each page of a long list would repeat that attempt.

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
/// A reader copies this many keys at a time. Most readers want only the next few.
const KEYS_AT_ONCE: usize = 32;
/// After an attempt to build an index has failed, readers scan this many times its rows before the next one.
const SCANS_BEFORE_RETRY: usize = 3;

/// Keys of an index, each with its number in [`SecondaryIndex::keys`].
type Entries = Vec<(Vec<u8>, u64)>;

#[derive(Debug)]
pub(super) struct SecondaryIndex {
    is_marked: IsMarked,
    phase: Phase,
    /// The keys of all marked rows, and of some that were marked earlier. Each has the number of the last commit that has
    /// written a marked row for it.
    keys: BTreeMap<Vec<u8>, u64>,
    commits: u64,
    max_keys: usize,
}

#[derive(Debug)]
enum Phase {
    /// The rows before the key `next` were examined.
    Building {
        next: Vec<u8>,
        rows_read: usize,
    },
    Complete,
    /// Too many rows were marked. The index is empty, and is removed when readers have scanned this many more rows.
    TooLarge {
        rows_left: usize,
    },
}

impl SecondaryIndex {
    fn new(is_marked: IsMarked, max_keys: usize) -> Self {
        Self {
            is_marked,
            phase: Phase::Building {
                next: vec![OBJECT],
                rows_read: 0,
            },
            keys: BTreeMap::new(),
            // The numbers of commits must not repeat those of an earlier index, which a reader may still have.
            commits: GENERATION.fetch_add(1 << 32, Ordering::Relaxed),
            max_keys,
        }
    }

    /// Adds the marked rows of a commit. Returns `false` if the index has become too large.
    pub(super) fn commit(&mut self, rows: &Rows) -> bool {
        if matches!(self.phase, Phase::TooLarge { .. }) {
            return true;
        }
        self.commits += 1;
        for (key, row) in rows.iter() {
            if is_object(key) && key < NAMED && row.is_some_and(self.is_marked) {
                self.keys.insert(key.to_vec(), self.commits);
            }
        }
        self.keys.len() <= self.max_keys
    }

    /// Notes how far the index is built: up to the key `next`, or to the end.
    fn advance(&mut self, next: Option<Vec<u8>>, rows_read: usize) {
        self.phase = if self.keys.len() > self.max_keys {
            self.keys.clear();
            let rows_left = SCANS_BEFORE_RETRY * rows_read;
            Phase::TooLarge { rows_left }
        } else {
            next.map_or(Phase::Complete, |next| Phase::Building { next, rows_read })
        };
    }

    /// Counts rows that a reader has scanned without this index. Returns `false` if it is time for a new one.
    fn count_scanned(&mut self, rows: usize) -> bool {
        let Phase::TooLarge { rows_left } = &mut self.phase else {
            return true;
        };
        *rows_left = rows_left.saturating_sub(rows);
        *rows_left > 0
    }

    fn entries_from(&self, from: &[u8]) -> Entries {
        let entries = self.keys.range(from.to_vec()..).take(KEYS_AT_ONCE);
        entries
            .map(|(key, commit)| (key.clone(), *commit))
            .collect()
    }

    /// If a function has two addresses, it only gets two indexes.
    fn is_for(&self, is_marked: IsMarked) -> bool {
        std::ptr::fn_addr_eq(self.is_marked, is_marked)
    }

    /// The index for `is_marked`, if there is one.
    fn find(all: &mut [Self], is_marked: IsMarked) -> Option<&mut Self> {
        all.iter_mut().find(|index| index.is_for(is_marked))
    }
}

impl Store {
    /// Like [`Self::scan`] for objects, but visits only marked rows. Each function `is_marked` has its own index.
    /// The first call reads all rows. While more than 10,000 are marked, a call reads the unmarked rows on its way, too.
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
        self.add_index(max_keys, is_marked);
        let mut from = from.to_vec();
        while let Some(entries) = self.index_entries(is_marked, &from)? {
            let Some((last, _)) = entries.last() else {
                return Ok(());
            };
            from = [&last[..], &[0]].concat();
            for (key, commit) in entries {
                match self.get(&key)?.filter(|row| is_marked(row)) {
                    Some(row) if !visit(&key, &row) => return Ok(()),
                    Some(_) => {}
                    None => self.remove_from_index(is_marked, &key, commit),
                }
            }
        }
        self.scan_without_index(is_marked, &from, visit)
    }

    /// Does nothing if there is an index for `is_marked`.
    fn add_index(&self, max_keys: usize, is_marked: IsMarked) {
        let indexes = &mut self.counts.lock().indexes;
        if SecondaryIndex::find(indexes, is_marked).is_none() {
            indexes.push(SecondaryIndex::new(is_marked, max_keys));
        }
    }

    /// Completes the index, and returns its next entries from the key `from` on; `None` if too many rows are marked.
    fn index_entries(
        &self,
        is_marked: IsMarked,
        from: &[u8],
    ) -> Result<Option<Entries>, StoreError> {
        loop {
            // No commit can change the rows while this guard is held.
            let memtables = self.memtables();
            let mut counts = self.counts.lock();
            let Some(index) = SecondaryIndex::find(&mut counts.indexes, is_marked) else {
                return Ok(None);
            };
            let (start, mut rows_read) = match &index.phase {
                Phase::Building { next, rows_read } => (next.clone(), *rows_read),
                Phase::Complete => return Ok(Some(index.entries_from(from))),
                Phase::TooLarge { .. } => return Ok(None),
            };
            let next = self.scan_some(&memtables, &start, &mut |key, row| {
                rows_read += 1;
                if is_marked(row) {
                    index.keys.insert(key.to_vec(), index.commits);
                }
                true
            })?;
            index.advance(next, rows_read);
        }
    }

    /// Keeps the key if a later commit than `commit` has marked its row again.
    fn remove_from_index(&self, is_marked: IsMarked, key: &[u8], commit: u64) {
        let mut counts = self.counts.lock();
        if let Some(index) = SecondaryIndex::find(&mut counts.indexes, is_marked)
            && index.keys.get(key) == Some(&commit)
        {
            index.keys.remove(key);
        }
    }

    fn scan_without_index(
        &self,
        is_marked: IsMarked,
        from: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError> {
        let mut rows = 0;
        self.scan(from, |key, row| {
            rows += 1;
            !is_marked(row) || visit(key, row)
        })?;
        let indexes = &mut self.counts.lock().indexes;
        indexes.retain_mut(|index| !index.is_for(is_marked) || index.count_scanned(rows));
        Ok(())
    }
}

/// The first number of a commit for the next index.
static GENERATION: AtomicU64 = AtomicU64::new(0);

#[cfg(test)]
mod tests {
    use std::{cell::Cell, path::Path};

    use proptest::prelude::*;

    use super::*;
    use crate::store::{StoreResources, row_key};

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
        assert_eq!(sizes, [1, 0]);
    }

    thread_local! {
        static ROWS_READ: Cell<usize> = const { Cell::new(0) };
    }

    fn is_marked_and_counted(row: &[u8]) -> bool {
        ROWS_READ.set(ROWS_READ.get() + 1);
        is_marked(row)
    }

    /// Writes 2,000 rows, of which the first ones are marked.
    fn mark_first(store: &Store, marked: u16) {
        let mut rows = Rows::default();
        for id in 0..2_000_u16 {
            let key = row_key(OBJECT, format!("{id:04}").as_bytes());
            rows.push(&key, Some(&[u8::from(id < marked)]));
        }
        let position = store.position().unwrap() + 1;
        store
            .apply_committed(&rows, &Rows::default(), 0, position, &[])
            .unwrap();
    }

    /// Lists the marked rows in pages of ten. Returns their number, and that of the rows that were read.
    fn list_in_pages(store: &Store) -> (usize, usize) {
        ROWS_READ.set(0);
        let mut listed = 0;
        let mut next = Some(vec![OBJECT]);
        while let Some(from) = next.take() {
            let visit = |key: &[u8], _: &[u8]| {
                listed += 1;
                next = (listed % 10 == 0).then(|| [key, &[0]].concat());
                next.is_none()
            };
            store
                .scan_index(50, is_marked_and_counted, &from, visit)
                .unwrap();
        }
        (listed, ROWS_READ.get())
    }

    #[test]
    fn the_pages_of_a_storm_do_not_repeat_the_index_and_it_returns_afterwards() {
        let resources = StoreResources::in_memory().unwrap();
        let store = Store::open(&resources, Path::new("/marks"), "test", 0).unwrap();
        mark_first(&store, 2_000);
        let (listed, read) = list_in_pages(&store);
        assert_eq!(listed, 2_000);
        assert!(read <= 2 * listed, "{read}");

        mark_first(&store, 45);
        for _ in 0..=SCANS_BEFORE_RETRY {
            assert_eq!(list_in_pages(&store).0, 45);
        }
        assert_eq!(list_in_pages(&store), (45, 45));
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
