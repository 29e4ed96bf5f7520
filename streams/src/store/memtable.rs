//! The committed rows in memory: those that are not in RocksDB yet, and a cache of others in the room that they leave.
//!
//! An object that changes all the time is written to RocksDB once per flush instead of once per epoch. After a crash,
//! the restorer reads these rows from the changelog.

use std::{
    mem,
    ops::Bound,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use itertools::{Either, Itertools as _};
use parking_lot::Mutex;
use smallvec::SmallVec;

use super::{
    KeyFilter,
    flush_schedule::Unflushed,
    hash_index::{Hash, hash_of_row},
    keys::is_object,
    last_rows::cache::RowCache,
    memory::Reservation,
    pending::PendingRows,
    rows::RowRef,
};
use crate::kafka::LOOK_AHEAD;

/// The filter of the keys in RocksDB may take at most one eighth of the store's memory for rows. A larger filter is
/// dropped.
const FILTER_PART: usize = 8;
/// Flushed rows are cached only if there was a lookup for this many of them. Otherwise, the task has all objects that it needs.
const ROWS_PER_LOOKUP: usize = 8;
/// Fewer rows would leave most of their chunk of memory empty.
const CACHED_FROM: usize = 1_000;
/// A store is idle after this many checks without new rows. It is checked once a second, and may commit as rarely.
const IDLE_CHECKS: u8 = 3;

/// The changelog position that a store has reached, and its digest there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Checkpoint {
    /// The offset after the last changelog record that the store includes.
    pub(super) position: i64,
    /// The last position that this instance reached by writing to the changelog, not by reading it; `None` if it did
    /// not write since rows last moved to RocksDB.
    pub(super) written: Option<i64>,
    /// The digest of all rows, if it is known.
    pub(super) digest: Option<u64>,
}

/// Rows that are not in RocksDB yet, and the checkpoint that is written to RocksDB together with them.
#[derive(Debug, Default)]
pub(super) struct Memtable {
    rows: PendingRows,
    /// Indexes of the objects, sorted by key, as of the last call of [`Memtable::order`].
    order: Mutex<Arc<Vec<u32>>>,
    checkpoint: Option<Checkpoint>,
    /// See [`Unflushed::changes`].
    changes: usize,
}

impl Memtable {
    fn rows_from(&self, from: &[u8]) -> impl Iterator<Item = RowRef<'_>> {
        if is_object(from) {
            let objects = self.rows.objects();
            let order = self.order();
            let start = order.partition_point(|index| objects.get(*index).0 < from);
            let rows = (start..order.len()).map(move |at| objects.get(order[at]));
            return Either::Left(rows);
        }
        let prefix = from.first().copied();
        let range = (Bound::Included(from), Bound::Unbounded);
        let rows = self.rows.others(range);
        Either::Right(rows.take_while(move |(key, _)| key.first().copied() == prefix))
    }

    /// The indexes of all objects, sorted by key. Sorts only objects that were added since the last call.
    pub(super) fn order(&self) -> Arc<Vec<u32>> {
        let mut order = self.order.lock();
        let objects = self.rows.objects();
        if order.len() < objects.len() {
            let added = objects.sorted(order.len());
            let all = order
                .iter()
                .copied()
                .merge_by(added, |a, b| objects.get(*a).0 < objects.get(*b).0);
            *order = Arc::new(all.collect());
        }
        Arc::clone(&order)
    }

    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.rows.bytes()
    }

    /// All rows, sorted by key. `order` is the result of [`Self::order`].
    pub(super) fn rows<'s>(&'s self, order: &'s [u32]) -> impl Iterator<Item = RowRef<'s>> {
        let before = self.rows.before_objects();
        let objects = self.rows.objects().at_indexes(order);
        let after = self.rows.after_objects(Bound::Unbounded);
        before.chain(objects).chain(after)
    }

    pub(super) fn checkpoint(&self) -> Option<Checkpoint> {
        self.checkpoint
    }
}

/// The memtables of one store.
#[derive(Debug)]
pub(super) struct Memtables {
    /// The memtable to which new rows are added.
    active: Memtable,
    /// The memtable that is being written to RocksDB.
    frozen: Option<Arc<Memtable>>,
    /// Has no key of the memtables.
    cache: RowCache,
    /// Lookups of objects that may exist, since the last flush.
    lookups: AtomicUsize,
    /// A filter with the keys of all objects in RocksDB; `None` if not all of them are known. Without it, RocksDB would
    /// check the filter of each file for every new object.
    in_rocksdb: Option<KeyFilter>,
    /// Calls of [`Self::should_flush_early`] since the last rows came in.
    idle_checks: u8,
    reservation: Reservation,
}

pub(super) enum MemtableLookup<'r> {
    /// The row is in memory; `None` if it was deleted.
    InMemory(Option<&'r [u8]>),
    /// The row is not in memory, but may be in RocksDB.
    MaybeInRocksDb,
    /// The store does not have the row.
    Missing,
}

impl Memtables {
    pub(super) fn new(reservation: Reservation) -> Self {
        Self {
            active: Memtable::default(),
            frozen: None,
            cache: RowCache::default(),
            lookups: AtomicUsize::new(0),
            in_rocksdb: None,
            idle_checks: 0,
            reservation,
        }
    }

    /// Starts the filter of the keys in RocksDB, which must not have any object yet.
    pub(super) fn start_filter(&mut self) {
        self.in_rocksdb = Some(KeyFilter::default());
    }

    /// Whether [`Self::add_to_filter`] must be called for rows that are ingested.
    pub(super) fn has_filter(&self) -> bool {
        self.in_rocksdb.is_some()
    }

    /// Adds keys of objects that are in RocksDB from now on.
    pub(super) fn add_to_filter(&mut self, objects: impl Iterator<Item = Hash>) {
        let limit = self.reservation.limit() / FILTER_PART;
        if let Some(filter) = &mut self.in_rocksdb {
            objects.for_each(|hash| filter.add(hash));
            if filter.bytes() > limit {
                self.in_rocksdb = None;
            }
        }
    }

    /// Returns the number of objects among the rows.
    pub(super) fn put<'r>(
        &mut self,
        rows: impl Iterator<Item = RowRef<'r>>,
        checkpoint: Checkpoint,
    ) -> usize {
        let earlier_changes = self.active.changes;
        let mut rows = rows.peekable();
        while rows.peek().is_some() {
            let some = SmallVec::<_, LOOK_AHEAD>::from_iter(rows.by_ref().take(LOOK_AHEAD));
            let objects = some
                .iter()
                .map(|(key, _)| *key)
                .filter(|key| is_object(key));
            if !self.cache.is_empty() {
                objects
                    .clone()
                    .for_each(|key| self.cache.remove(hash_of_row(key)));
            }
            self.active.rows.objects().prefetch(objects);
            for (key, value) in some {
                self.active.changes += usize::from(is_object(key));
                self.active.rows.put(key, value);
            }
        }
        let before = self.active.checkpoint.and_then(|before| before.written);
        self.active.checkpoint = Some(Checkpoint {
            written: checkpoint.written.or(before),
            ..checkpoint
        });
        self.idle_checks = 0;
        self.update_reservation();
        self.active.changes - earlier_changes
    }

    /// The row under `key`: `None` if it is not in memory, `Some(None)` if it was deleted.
    pub(super) fn row(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        self.active
            .rows
            .row(key)
            .or_else(|| self.frozen.as_ref()?.rows.row(key))
    }

    /// Looks up the row of an object.
    pub(super) fn object(&self, hash: Hash, key: &[u8]) -> MemtableLookup<'_> {
        let active = self.active.rows.objects().row(hash, key);
        let found = match active
            .or_else(|| self.frozen.as_ref()?.rows.objects().row(hash, key))
            .or_else(|| self.cache.row(hash, key))
        {
            Some(row) => MemtableLookup::InMemory(row),
            None if self.may_be_in_rocksdb(hash) => MemtableLookup::MaybeInRocksDb,
            None => return MemtableLookup::Missing,
        };
        self.lookups.fetch_add(1, Ordering::Relaxed);
        found
    }

    #[inline]
    fn may_be_in_rocksdb(&self, hash: Hash) -> bool {
        self.in_rocksdb
            .as_ref()
            .is_none_or(|keys| keys.may_have(hash))
    }

    /// Loads the rows of these objects into the CPU cache.
    pub(super) fn prefetch(&self, keys: &[(Hash, &[u8])]) {
        self.active
            .rows
            .objects()
            .prefetch(keys.iter().map(|(_, key)| *key));
        self.cache.prefetch(keys.iter().map(|(hash, _)| *hash));
    }

    /// Call this before rows reach RocksDB past the memtables.
    pub(super) fn clear_cache(&mut self) {
        self.cache.shrink_to(0);
        self.update_reservation();
    }

    /// The rows from `from` on whose key has the same first byte, sorted by key.
    pub(super) fn rows_from(&self, from: &[u8]) -> impl Iterator<Item = RowRef<'_>> {
        let frozen = self.frozen.iter().flat_map(|rows| rows.rows_from(from));
        let active = self.active.rows_from(from);
        let both = active.merge_join_by(frozen, |(a, _), (b, _)| a.cmp(b));
        both.map(|row| row.reduce(|active, _| active))
    }

    /// The last checkpoint; `None` if it is already in RocksDB.
    pub(super) fn checkpoint(&self) -> Option<Checkpoint> {
        let frozen = self.frozen.as_ref().and_then(|rows| rows.checkpoint);
        let last = self.active.checkpoint.or(frozen)?;
        let written = last.written.or(frozen.and_then(|before| before.written));
        Some(Checkpoint { written, ..last })
    }

    /// Whether rows must be written to RocksDB, because the store has used up its share of the memory.
    pub(super) fn is_full(&self) -> bool {
        self.active.rows.bytes() > self.reservation.limit()
    }

    pub(super) fn fair_share(&self) -> usize {
        self.reservation.fair_share()
    }

    /// Whether to flush early: the store is idle and uses more than half of its share,
    /// and more than half of the pool is taken.
    pub(super) fn should_flush_early(&mut self) -> bool {
        self.update_reservation();
        self.idle_checks = self.idle_checks.saturating_add(1);
        let is_large = self.active.rows.bytes() > self.reservation.fair_share() / 2;
        self.idle_checks >= IDLE_CHECKS && is_large && self.reservation.is_short()
    }

    pub(super) fn unflushed(&self) -> Unflushed {
        Unflushed {
            objects: self.active.rows.objects().len(),
            changes: self.active.changes,
            is_idle: self.idle_checks >= IDLE_CHECKS,
        }
    }

    pub(super) fn has_frozen(&self) -> bool {
        self.frozen.is_some()
    }

    /// Returns the rows to write to RocksDB next. They stay readable in memory until [`Self::flushed`] is called.
    pub(super) fn freeze(&mut self) -> Option<Arc<Memtable>> {
        if self.frozen.is_none() && self.active.checkpoint.is_some() {
            self.frozen = Some(Arc::new(mem::take(&mut self.active)));
        }
        self.frozen.clone()
    }

    /// Moves the frozen rows to the cache, or drops them. Call this when they are in RocksDB.
    pub(super) fn flushed(&mut self) {
        if let Some(flushed) = self.frozen.take() {
            self.add_to_filter(flushed.rows.objects().hashes());
            let lookups = mem::take(self.lookups.get_mut());
            let rows = flushed.rows.objects().len();
            let is_read = rows >= CACHED_FROM && lookups * ROWS_PER_LOOKUP >= rows;
            if let Some(flushed) = Arc::into_inner(flushed).filter(|_| is_read) {
                self.cache.adopt(flushed.rows.into_objects());
                self.active
                    .rows
                    .objects()
                    .hashes()
                    .for_each(|hash| self.cache.remove(hash));
            }
        }
        self.update_reservation();
    }

    /// Also shrinks the cache if the pool is full.
    fn update_reservation(&mut self) {
        let frozen = self.frozen.as_ref().map_or(0, |rows| rows.rows.bytes());
        let filter = self.in_rocksdb.as_ref().map_or(0, KeyFilter::bytes);
        let bytes = self.active.rows.bytes() + frozen + filter;
        self.reservation.set(bytes + self.cache.bytes());
        self.cache
            .shrink_to(self.reservation.limit().saturating_sub(bytes));
        self.reservation.set(bytes + self.cache.bytes());
    }
}
