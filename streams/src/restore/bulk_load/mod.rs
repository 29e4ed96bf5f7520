//! Rows that are ingested into a store together: the last row of each key becomes part of an SST file.

use std::{
    cell::RefCell,
    iter,
    ops::Bound,
    panic::resume_unwind,
    sync::Arc,
    thread::{self, JoinHandle},
};

use itertools::Either;
use objects::ObjectRows;
use parking_lot::Mutex;

use crate::{
    store::{RunningDigest, Store, StoreError, TIMER, keys::is_object, pending::PendingRows},
    task::timers::{self, TimerOf, ranges::RangeBuilder},
};

mod log;
mod objects;
mod records;

/// The last row of each key in a part of the changelog.
#[derive(Debug, Default)]
pub(super) struct BulkLoadBuffer {
    objects: ObjectRows,
    /// All rows that do not belong to objects. There are few.
    others: PendingRows,
}

impl BulkLoadBuffer {
    /// Loads the rows of these keys into the CPU cache.
    pub(super) fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        self.objects.prefetch(keys);
    }

    /// Adds a row; `None` deletes it.
    pub(super) fn put(&mut self, key: &[u8], value: Option<&[u8]>) {
        if is_object(key) {
            self.objects.put(key, value);
        } else {
            self.others.put(key, value);
        }
    }

    /// Memory of the rows, in bytes; 0 if there are none.
    pub(super) fn bytes(&self) -> usize {
        match self.objects.len() + self.others.len() {
            0 => 0,
            _ => self.objects.bytes() + self.others.bytes(),
        }
    }

    /// Frees unused memory and replaced rows, if there are any.
    pub(super) fn make_room(&mut self) {
        self.objects.make_room();
    }

    /// Ingests the rows and their timers into the store, and brings it to `position`. Returns an empty buffer with
    /// the same memory.
    ///
    /// # Errors
    /// If RocksDB fails.
    pub(super) fn ingest(
        self,
        store: &Store,
        position: i64,
        timer_of: TimerOf,
    ) -> Result<Self, StoreError> {
        let Self {
            mut objects,
            others,
        } = self;
        // Each access to a row costs a cache miss. So digest and timers are computed while the rows are written.
        let digest = RefCell::new(RunningDigest::start(store, objects.len())?);
        let ranges = RefCell::new(RangeBuilder::default());
        let rows = objects.sorted().zip(0..);
        let rows = rows.inspect(|(row, index)| {
            if let Some(digest) = &mut *digest.borrow_mut() {
                digest.add(*row);
            }
            if let Some(due_ms) = timers::of_row(timer_of, row.0, row.1) {
                ranges.borrow_mut().add(*index, &row.0[1..], due_ms);
            }
        });
        // The store ingests rows in the order of their keys: rows before objects, objects, rows before timers, timers,
        // the rest.
        let timer = [TIMER].as_slice();
        let before = others.before_objects();
        let before = before.chain(rows.map(|(row, _)| row));
        let before = before.chain(others.after_objects(Bound::Excluded(timer)));
        let timers = iter::once_with(|| ranges.take().rows()).flatten();
        let timers = timers.map(|key| (Either::Right(key), Some(&[][..])));
        let after = others.others((Bound::Excluded(timer), Bound::Unbounded));
        let borrowed = |(key, value)| (Either::Left(key), value);
        let rows = before.map(borrowed).chain(timers);
        store.ingest(rows.chain(after.map(borrowed)), position)?;
        if let Some(digest) = digest.into_inner() {
            store.apply(iter::empty(), position, Some(digest.finish()?))?;
        }
        Ok(Self {
            objects: objects.emptied(),
            others: PendingRows::default(),
        })
    }
}

/// A thread that writes a bulk load into a store.
pub(super) struct BackgroundLoad {
    thread: JoinHandle<Result<(), StoreError>>,
    bytes: usize,
}

impl BackgroundLoad {
    /// Starts the thread, which brings the store to `position` and returns the buffer to `buffers`. After the last rows,
    /// it also calculates the store's digest, while the restorer reads the next changelog.
    pub(super) fn start(
        rows: BulkLoadBuffer,
        store: &Arc<Store>,
        position: i64,
        is_last: bool,
        timer_of: TimerOf,
        buffers: BufferPool,
    ) -> Result<Self, StoreError> {
        let (bytes, into) = (rows.bytes(), Arc::clone(store));
        let write = move || {
            buffers.put(rows.ingest(&into, position, timer_of)?);
            if is_last {
                into.digest()?;
            }
            Ok(())
        };
        let thread = thread::Builder::new()
            .name("table".into())
            .spawn(write)
            .map_err(|error| store.cannot("cannot start a thread for a bulk load", error))?;
        Ok(Self { thread, bytes })
    }

    /// Memory of the rows that the thread writes, in bytes. It is freed when the thread has finished.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_finished(&self) -> bool {
        self.thread.is_finished()
    }

    pub(super) fn finish(self) -> Result<(), StoreError> {
        let written = self.thread.join();
        written.unwrap_or_else(|panic| resume_unwind(panic))
    }
}

/// Keeps an empty buffer for the next bulk load. Its memory does not have to be allocated page by page again, and its
/// hash table has already grown.
#[derive(Debug, Clone, Default)]
pub(super) struct BufferPool(Arc<Mutex<Option<BulkLoadBuffer>>>);

impl BufferPool {
    /// Takes the buffer, or creates one.
    pub(super) fn take(&self) -> BulkLoadBuffer {
        self.0.lock().take().unwrap_or_default()
    }

    pub(super) fn put(&self, buffer: BulkLoadBuffer) {
        *self.0.lock() = Some(buffer);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::{log::RowLog, *};
    use crate::{
        store::{StoreResources, digest, tests::crash},
        task::timers::{self, ranges::KeyRange},
    };

    /// Keys with common prefixes of different lengths, and keys before, between and after those of objects and timers.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        let common = prop_oneof![
            Just(&b"a"[..]),
            Just(&b"p"[..]),
            Just(&b"z"[..]),
            Just(&b"o"[..]),
            Just(&b"osite-"[..]),
            Just(&b"osite-0123456789"[..])
        ];
        (common, proptest::collection::vec(0..3_u8, 0..3)).prop_map(|(a, b)| [a, &b].concat())
    }

    /// Some rows have a timer.
    fn timer_of(row: &[u8]) -> Option<i64> {
        row.first()
            .filter(|first| **first % 3 == 0)
            .map(|first| i64::from(first % 5))
    }

    proptest! {
        // Each case opens three stores.
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn keeps_the_last_value_of_each_key(
            writes in proptest::collection::vec((key(), proptest::option::of(0..40_usize)), 1..200),
            slack in prop_oneof![0..4_000_usize, Just(1 << 20)],
        ) {
            let directory = tempfile::tempdir().unwrap();
            let store = Store::open(&StoreResources::on_disk(1 << 20), directory.path(), "app", 0).unwrap();
            // Reuses the memory of an earlier bulk load.
            let other = tempfile::tempdir().unwrap();
            let other = Store::open(&StoreResources::on_disk(1 << 20), other.path(), "app", 1).unwrap();
            let mut buffer = BulkLoadBuffer {
                objects: ObjectRows::Log(RowLog::with_slack(slack)),
                others: PendingRows::default(),
            };
            for (key, _) in writes.iter().take(8) {
                buffer.put(key, Some(&vec![9; key.len() * 20_000]));
            }
            let mut buffer = buffer.ingest(&other, 1, timer_of).unwrap();
            prop_assert_eq!(buffer.bytes(), 0);
            let mut map = BTreeMap::new();
            for (i, (key, length)) in writes.iter().enumerate() {
                let value = length.map(|length| vec![u8::try_from(i).unwrap(); length]);
                buffer.put(key, value.as_deref());
                map.insert(key.clone(), value);
            }
            prop_assert!(buffer.bytes() > 0);
            buffer.ingest(&store, 7, timer_of).unwrap();
            prop_assert_eq!(store.position().unwrap(), 7);
            let (mut digest, mut timers) = (0_u64, BTreeMap::new());
            for (key, value) in map {
                prop_assert_eq!(&store.get(&key).unwrap(), &value);
                let Some(value) = value.filter(|_| is_object(&key)) else { continue };
                digest = digest.wrapping_add(digest::of_row(&key, &value));
                timers.extend(timer_of(&value).map(|due_ms| (key[1..].to_vec(), due_ms)));
            }
            // There are few objects, so all their timers are in one range.
            let keys = timers.keys().next().zip(timers.keys().next_back());
            let times = timers.values().min().zip(timers.values().max());
            let expected = keys.zip(times).map(|((first, last), (due_ms, until_ms))| {
                let range = KeyRange { first, last, until_ms: *until_ms };
                timers::row_key(*due_ms, &range.key()).to_vec()
            });
            let mut found = Vec::new();
            let visit = |key: &[u8], _: &[u8]| {
                found.push(key.to_vec());
                true
            };
            store.scan(&[TIMER], visit).unwrap();
            prop_assert_eq!(found, Vec::from_iter(expected));
            prop_assert_eq!(store.known_digest().unwrap(), Some(digest));
            // The digest is written after the rows. If a crash loses it, it is computed again.
            let crashed = crash(&store);
            let store = Store::open(&StoreResources::on_disk(1 << 20), crashed.path(), "app", 0).unwrap();
            prop_assert_eq!(store.known_digest().unwrap(), None);
            prop_assert_eq!(store.digest().unwrap(), digest);
        }
    }

    #[test]
    fn the_digest_stays_known_unless_many_rows_are_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(
            &StoreResources::on_disk(1 << 20),
            directory.path(),
            "app",
            0,
        )
        .unwrap();
        let mut position = 0;
        let mut ingest = |rows: &mut dyn Iterator<Item = (u32, Option<&[u8]>)>| {
            let mut buffer = BulkLoadBuffer::default();
            rows.for_each(|(n, value)| buffer.put(format!("osite-{n:04}").as_bytes(), value));
            position += 1;
            buffer.ingest(&store, position, |_| None).unwrap();
            let known = store.known_digest().unwrap();
            // Forgets the digest, so that it is computed from all rows.
            store.apply(iter::empty(), position, None).unwrap();
            let digest = store.digest().unwrap();
            assert!(known.is_none_or(|known| known == digest), "{position}");
            known.is_some()
        };
        assert!(ingest(&mut (0..1_000).map(|n| (n, Some(&b"1"[..])))));
        // Rows that change, rows that are deleted, new rows, and deletions of rows that do not exist.
        let changes = [
            (3, Some(&b"2"[..])),
            (500, None),
            (1_500, Some(b"3")),
            (7_000, None),
        ];
        assert!(ingest(&mut changes.into_iter()));
        assert!(!ingest(&mut (500..1_500).map(|n| (n, Some(&b"4"[..])))));
        assert!(ingest(&mut changes.into_iter()));
    }
}
