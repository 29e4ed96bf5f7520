//! The rows of objects in a bulk load. If keys rarely repeat, a log needs the least time and memory. If they repeat
//! often, most of a log would be replaced rows, so a map keeps only the last row of each key.

use std::mem;

use itertools::Either;

use super::log::RowLog;
use crate::store::{last_rows::LastRows, rows::RowRef};

#[derive(Debug)]
pub(super) enum ObjectRows {
    Log(RowLog),
    /// The last row of each key. The second field has the indexes of the rows in the order of their keys, and is empty
    /// until they are sorted.
    LastRows(LastRows, Vec<u32>),
}

impl Default for ObjectRows {
    fn default() -> Self {
        Self::Log(RowLog::default())
    }
}

impl ObjectRows {
    /// Loads the rows of these keys into the CPU cache. Does nothing for a log, which does not look up keys.
    pub(super) fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        match self {
            Self::Log(_) => {}
            Self::LastRows(rows, _) => rows.prefetch(keys),
        }
    }

    /// Adds a row; `None` deletes it.
    pub(super) fn put(&mut self, key: &[u8], value: Option<&[u8]>) {
        match self {
            Self::Log(log) => {
                log.put(key, value);
                if log.is_mostly_replaced() {
                    self.keep_last();
                }
            }
            Self::LastRows(rows, _) => rows.put(key, value),
        }
    }

    /// Frees the unused memory of a log, and its replaced rows if they are more than a third. With fewer replaced
    /// rows, a map would take as much memory as the log.
    pub(super) fn make_room(&mut self) {
        let Self::Log(log) = self else { return };
        log.shrink();
        let (live, replaced) = log.live_and_replaced();
        if replaced > live / 2 {
            self.keep_last();
        }
    }

    /// Converts a log into a map with the last row of each key.
    fn keep_last(&mut self) {
        if let Self::Log(log) = self {
            let mut rows = LastRows::default();
            mem::take(log).into_each(|key, value| rows.put(key, value));
            *self = Self::LastRows(rows, Vec::new());
        }
    }

    /// The number of rows, including replaced rows in a log.
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Log(log) => log.len(),
            Self::LastRows(rows, _) => rows.len(),
        }
    }

    /// Memory in bytes, including what sorting needs.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Log(log) => log.bytes(),
            Self::LastRows(rows, _) => rows.bytes(),
        }
    }

    /// The last row of each key, sorted by key.
    pub(super) fn sorted(&mut self) -> impl Iterator<Item = RowRef<'_>> {
        match self {
            Self::Log(log) => Either::Left(log.sorted()),
            Self::LastRows(rows, order) => {
                *order = rows.sorted(0);
                Either::Right(rows.at_indexes(order))
            }
        }
    }

    /// Removes all rows, but keeps the memory and the kind of structure, because the next changelog is probably
    /// similar.
    pub(super) fn emptied(self) -> Self {
        match self {
            Self::Log(log) => Self::Log(log.emptied()),
            Self::LastRows(rows, _) => Self::LastRows(rows.emptied(), Vec::new()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn objects(slack: usize) -> ObjectRows {
        ObjectRows::Log(RowLog::with_slack(slack))
    }

    fn is_log(objects: &ObjectRows) -> bool {
        matches!(objects, ObjectRows::Log(_))
    }

    fn key(number: usize) -> Vec<u8> {
        format!("osite-{number:05}.example.com").into_bytes()
    }

    #[test]
    fn replaced_rows_take_little_memory() {
        const SLACK: usize = 64 << 10;
        for (keys, times) in [(1, 80_000), (1_000, 80), (4_000, 30)] {
            let (mut objects, mut most, mut map) = (objects(SLACK), 0, BTreeMap::new());
            for number in 0..keys * times {
                let (key, value) = (key(number * 7_919 % keys), vec![1; 100 + number % 40]);
                objects.put(&key, Some(&value));
                most = most.max(objects.bytes());
                map.insert(key, value);
            }
            let live: usize = map.iter().map(|(key, value)| key.len() + value.len()).sum();
            // The bound includes memory for indexes and unfilled chunks.
            let bound = live * 3 + SLACK + (2 << 20);
            assert!(most < bound, "{keys} keys of {live} bytes took {most}");
            assert!(
                live * times > 2 * bound,
                "all rows together exceed the bound"
            );
            let rows = map.iter().map(|(key, value)| (&key[..], Some(&value[..])));
            assert!(objects.sorted().eq(rows));
            assert!(!is_log(&objects.emptied()), "the structure is kept");
        }
    }

    #[test]
    fn make_room_removes_replaced_rows_if_there_are_many() {
        for (replaced, makes_room) in [(0, false), (200, false), (800, true)] {
            let mut objects = objects(1 << 20);
            for number in (0..1_000).chain(0..replaced) {
                objects.put(&key(number), Some(&[7; 500]));
            }
            assert!(is_log(&objects));
            let before = objects.bytes();
            objects.make_room();
            assert_eq!(!is_log(&objects), makes_room, "{replaced}");
            assert_eq!(objects.bytes() < before, makes_room, "{replaced}");
            assert_eq!(objects.sorted().count(), 1_000);
        }
    }

    #[test]
    fn make_room_frees_unused_memory() {
        let mut objects = objects(1 << 20);
        for number in 0..20_000 {
            objects.put(&key(number), Some(&[7; 500]));
        }
        let before = objects.bytes();
        let mut objects = objects.emptied();
        objects.put(&key(1), None);
        assert_eq!(objects.bytes(), before, "memory is kept for the next rows");
        objects.make_room();
        assert!(objects.bytes() < before / 2);
        assert!(objects.sorted().eq([(&key(1)[..], None)]));
    }
}
