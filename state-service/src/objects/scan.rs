//! Reads a page of objects from the stores of this instance. It merges the stores by id and reads each one in small
//! batches, so that a page decodes about as many rows as it has objects, however many partitions there are.

use std::{
    cmp::Reverse,
    collections::{BinaryHeap, VecDeque},
};

use streams::store::{IsMarked, OBJECT, Store, row_key};

use crate::cluster::ClusterError;

/// Selects the objects of a page.
pub(super) struct PageScan<'q, R> {
    /// Only objects whose id is greater than this one.
    pub(super) after: &'q str,
    pub(super) limit: usize,
    /// The page ends early when the rows of its objects have this many bytes.
    pub(super) max_bytes: usize,
    /// With an index, only the rows for which this function is true are visited.
    pub(super) index: Option<IsMarked>,
    /// Converts the id and the row of an object, or returns `None` to leave it out.
    pub(super) read: R,
}

/// The position in one store.
struct Cursor<'s, T> {
    store: &'s Store,
    /// The key at which the next batch begins; `None` after the last row.
    from: Option<Vec<u8>>,
    /// The rest of the last batch: each object with its key and the size of its row.
    batch: VecDeque<(Vec<u8>, T, usize)>,
}

impl<T, R: Fn(&str, &[u8]) -> Result<Option<T>, String>> PageScan<'_, R> {
    /// Returns the objects sorted by id, and whether more follow.
    pub(super) fn run<'s>(
        &self,
        stores: impl Iterator<Item = &'s Store>,
    ) -> Result<(Vec<T>, bool), ClusterError> {
        // Appending a zero makes the first key after that of `after`.
        let from = [row_key(OBJECT, self.after.as_bytes()), vec![0]].concat();
        let mut cursors: Vec<Cursor<'_, T>> = stores
            .map(|store| Cursor {
                store,
                from: Some(from.clone()),
                batch: VecDeque::new(),
            })
            .collect();
        let mut objects = Vec::new();
        let mut bytes = 0;
        // The next key of each store that has more objects, the lowest first.
        let mut heads = BinaryHeap::new();
        let mut moved = 0..cursors.len();
        loop {
            let stores = heads.len() + moved.len();
            for number in moved {
                let cursor = &mut cursors[number];
                if cursor.batch.is_empty() {
                    // Ids are spread evenly by their hash, so a little more than an equal share is usually enough.
                    let share = (self.limit - objects.len()) / stores;
                    self.fill(cursor, share + share / 16 + 2, self.max_bytes / stores)?;
                }
                let head = cursor.batch.front_mut();
                heads.extend(head.map(|(key, ..)| Reverse((std::mem::take(key), number))));
            }
            let is_full = objects.len() == self.limit || bytes >= self.max_bytes;
            let Some(Reverse((_, number))) = heads.pop() else {
                return Ok((objects, false));
            };
            if is_full {
                return Ok((objects, true));
            }
            if let Some((_, object, size)) = cursors[number].batch.pop_front() {
                objects.push(object);
                bytes += size;
            }
            moved = number..number + 1;
        }
    }

    /// Reads the next batch of a store: `count` objects, or fewer if their rows have `max_bytes`.
    fn fill(
        &self,
        cursor: &mut Cursor<'_, T>,
        count: usize,
        max_bytes: usize,
    ) -> Result<(), ClusterError> {
        let Some(from) = cursor.from.take() else {
            return Ok(());
        };
        let mut bytes = 0;
        let mut bad = None;
        let scanned = scan_rows(cursor.store, self.index, &from, |key, row| {
            let id = String::from_utf8_lossy(key.get(1..).unwrap_or_default());
            match (self.read)(&id, row) {
                Ok(Some(object)) => {
                    cursor.batch.push_back((key.to_vec(), object, row.len()));
                    bytes += row.len();
                    if cursor.batch.len() == count || bytes >= max_bytes {
                        cursor.from = Some([key, &[0]].concat());
                    }
                }
                Ok(None) => {}
                Err(what) => bad = Some(what),
            }
            cursor.from.is_none() && bad.is_none()
        });
        scanned.map_err(ClusterError::internal)?;
        bad.map_or(Ok(()), |what| Err(ClusterError::Internal(what)))
    }
}

/// Visits the rows from the key `from` on, until `visit` returns `false`. With an `index`, visits only the rows in it.
pub(super) fn scan_rows(
    store: &Store,
    index: Option<IsMarked>,
    from: &[u8],
    visit: impl FnMut(&[u8], &[u8]) -> bool,
) -> Result<(), streams::store::StoreError> {
    match index {
        Some(is_marked) => store.scan_marked(is_marked, from, visit),
        None => store.scan(from, visit),
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, path::Path};

    use common::kafka::partitioner::partition_of;
    use streams::store::StoreResources;

    use super::*;

    const ROW: [u8; 100] = [1; 100];

    fn ids() -> Vec<String> {
        (0..5_000).map(|n| format!("site-{n:04}")).collect()
    }

    fn stores(partitions: u32) -> Vec<Store> {
        let resources = StoreResources::in_memory().unwrap();
        let store = |partition| {
            let path = format!("/scan-{partition}");
            let store = Store::open(&resources, Path::new(&path), "test", partition).unwrap();
            let own = ids().into_iter();
            let own = own.filter(|id| partition_of(id.as_bytes(), partitions) == partition);
            let keys: Vec<_> = own.map(|id| row_key(OBJECT, id.as_bytes())).collect();
            let rows = keys.iter().map(|key| (&key[..], Some(&ROW[..])));
            store.apply(rows, 1, None).unwrap();
            store
        };
        (0..partitions).map(store).collect()
    }

    /// Reads all pages, and checks that they have each object once. Returns the number of pages and of decoded rows.
    fn read_all(stores: &[Store], max_bytes: usize, index: Option<IsMarked>) -> (usize, usize) {
        let decoded = Cell::new(0);
        let mut all = Vec::<String>::new();
        let mut pages = 0;
        loop {
            let scan = PageScan {
                after: all.last().map_or("", String::as_str),
                limit: 1_000,
                max_bytes,
                index,
                read: |id: &str, _: &[u8]| {
                    decoded.set(decoded.get() + 1);
                    Ok(Some(id.to_owned()))
                },
            };
            let (objects, has_more) = scan.run(stores.iter()).unwrap();
            all.extend(objects);
            pages += 1;
            if !has_more {
                assert_eq!(all, ids());
                return (pages, decoded.get());
            }
        }
    }

    #[test]
    fn a_page_decodes_about_its_own_rows() {
        for stores in [stores(1), stores(2), stores(64)] {
            for index in [None, Some((|_| true) as IsMarked)] {
                let (pages, decoded) = read_all(&stores, usize::MAX, index);
                assert!(pages == 5 && decoded < 6_500, "{pages}, {decoded}");
            }
        }
    }

    #[test]
    fn large_rows_end_a_page_early() {
        assert_eq!(read_all(&stores(8), 250 * ROW.len(), None).0, 20);
    }
}
