//! The ids of the objects in some classes, so that listing these objects needs no read of their rows.
//!
//! The index is only in memory. The first call of [`Store::scan_ids`] builds it, and commits keep it exact. It is dropped
//! when it is too large, or has not been used for some time.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use super::{Class, OBJECT, Store, StoreError};

/// Maximum memory of the index of a store, in bytes.
const MAX_BYTES: usize = 4 << 20;
/// Approximate memory of an entry without its id, in bytes.
const ENTRY_BYTES: usize = 48;
const UNUSED_FOR: Duration = Duration::from_mins(10);

#[derive(Debug)]
pub(super) struct IdIndex {
    is_listed: fn(Class) -> bool,
    /// The rows before this key were examined; `None` if all were.
    next: Option<Vec<u8>>,
    ids: BTreeMap<Box<[u8]>, Class>,
    bytes: usize,
    used: Instant,
}

impl IdIndex {
    /// Takes the class of the object with this key.
    pub(super) fn set(&mut self, key: &[u8], class: Option<Class>) {
        let id = &key[1..];
        match class.filter(|class| (self.is_listed)(*class)) {
            Some(class) => {
                let previous = self.ids.insert(id.into(), class);
                if previous.is_none() {
                    self.bytes += id.len() + ENTRY_BYTES;
                }
            }
            None => {
                let removed = self.ids.remove(id);
                if removed.is_some() {
                    self.bytes -= id.len() + ENTRY_BYTES;
                }
            }
        }
    }

    pub(super) fn must_be_dropped(&self) -> bool {
        self.bytes > MAX_BYTES || self.used.elapsed() > UNUSED_FOR
    }
}

impl Store {
    /// Visits the sorted ids of the objects whose class is listed. Returns `false`, and visits none, if they are too many for
    /// the index. All calls must pass the same functions, and only the owner of the store may call this.
    pub fn scan_ids(
        &self,
        class: fn(&[u8]) -> Option<Class>,
        is_listed: fn(Class) -> bool,
        mut visit: impl FnMut(&[u8], Class),
    ) -> Result<bool, StoreError> {
        loop {
            // No commit can change the rows while this guard is held.
            let memtables = self.memtables();
            let mut counts = self.counts.lock();
            if counts.count(is_listed) > (MAX_BYTES / ENTRY_BYTES) as u64 {
                return Ok(false);
            }
            let index = counts.ids.get_or_insert_with(|| {
                Box::new(IdIndex {
                    is_listed,
                    next: Some(vec![OBJECT]),
                    ids: BTreeMap::new(),
                    bytes: 0,
                    used: Instant::now(),
                })
            });
            index.used = Instant::now();
            let Some(next) = index.next.clone() else {
                index.ids.iter().for_each(|(id, class)| visit(id, *class));
                return Ok(true);
            };
            index.next = self.scan_some(&memtables, &next, &mut |key, row| {
                index.set(key, class(row));
                true
            })?;
            if counts
                .ids
                .take_if(|index| index.must_be_dropped())
                .is_some()
            {
                return Ok(false);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::store::{StoreResources, row_key};

    #[test]
    fn ids_that_need_too_much_memory_get_no_index() {
        let resources = StoreResources::in_memory().unwrap();
        let store = Store::open(&resources, Path::new("/ids"), "test", 0).unwrap();
        let keys = (0..9_000).map(|n| row_key(OBJECT, format!("{n:500}").as_bytes()));
        let keys = Vec::from_iter(keys);
        store
            .apply(keys.iter().map(|key| (&key[..], Some(&[1][..]))), 1, None)
            .unwrap();
        let is_indexed = store.scan_ids(|_| Some(1), |_| true, |_, _| panic!("a part was visited"));
        assert!(!is_indexed.unwrap() && store.counts.lock().ids.is_none());
    }
}
