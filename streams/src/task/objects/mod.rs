//! The objects of a task's store as the processor sees them: decoded, cached, and encoded once per commit.
//!
//! A read looks first in the cache, then in the epoch that is being committed, then in the store. An object that
//! changes several times in an epoch costs one row. All tasks share a memory limit for their caches. Entries that were
//! not used recently are evicted first; entries with changes that are not in a closed epoch are never evicted.

use std::{hint::black_box, sync::Arc};

use chunked_vec::ChunkedVec;
use sample::Sample;
use smallvec::SmallVec;

use super::{
    epoch::TaskEpoch,
    processor::{MAX_VALUE_BYTES, Value},
};
use crate::{
    kafka::LOOK_AHEAD,
    store::{
        Class, ClassChange, KeyFilter, OBJECT, Store, StoreError, digest,
        hash_index::{Hash, HashIndex, hash, to_u32},
        keys::{NAMED, common_prefix_len_of_all, head},
        memory::{MemoryPool, Reservation},
        rows::{ROW_BYTES, Rows},
    },
};

mod chunked_vec;
mod sample;

/// Estimated memory of an entry in the hash index, in bytes.
const ENTRY_BYTES: usize = 16;

/// One call of [`Objects::preload`] stops when it has loaded this much memory, in bytes.
const PRELOAD_BYTES: usize = 1 << 20;

/// The key of a row; nearly always short enough to be stored inline, which saves an allocation and a cache miss.
type Key = SmallVec<u8, 32>;

/// A cached key of the store, with its value if it has one.
#[derive(Debug)]
pub struct Entry<V> {
    value: Option<V>,
    /// The part of the store's digest that comes from this row, as of the last closed epoch; `None` if there was no
    /// row.
    digest: Option<u64>,
    /// The class of the value, as of the last closed epoch.
    class: Option<Class>,
    /// Estimated size of the row, as included in `touched_bytes`; 0 if the entry was not used in this epoch.
    row_bytes: u32,
    /// Memory that the entry used when the last epoch was closed, in bytes.
    bytes: u32,
    /// Key of the row, with its one-byte prefix.
    key: Key,
    /// Hash of the key without its one-byte prefix.
    hash: Hash,
    dirty: bool,
    /// Was the entry used since `clock_hand` last passed it? If so, it is not evicted in the next pass.
    used: bool,
}

impl<V> Entry<V> {
    /// The value; `None` if the object does not exist.
    #[must_use]
    pub fn get(&self) -> Option<&V> {
        self.value.as_ref()
    }

    /// A mutable reference to the value; `None` if the object does not exist. Changes are written with the next commit.
    pub fn get_mut(&mut self) -> Option<&mut V> {
        self.dirty |= self.value.is_some();
        self.value.as_mut()
    }

    /// A mutable reference to the value. `make` creates a missing value. Changes are written with the next
    /// commit.
    pub fn get_mut_or(&mut self, make: impl FnOnce() -> V) -> &mut V {
        self.dirty = true;
        self.value.get_or_insert_with(make)
    }

    /// Removes the value and returns it; `None` if the object does not exist. The next commit deletes the row.
    pub fn remove(&mut self) -> Option<V> {
        self.dirty |= self.value.is_some();
        self.value.take()
    }
}

/// The cached objects of a task's store.
#[derive(Debug)]
pub struct Objects<V> {
    store: Arc<Store>,
    staged: Option<Arc<TaskEpoch>>,
    /// Finds the position of a key in `entries`.
    slots: HashIndex,
    entries: ChunkedVec<Entry<V>>,
    /// The entries used in this epoch: the start of the key for sorting, and the position in `entries`.
    touched: Vec<(u64, u32)>,
    bytes: usize,
    /// Estimated size of the rows of all entries used in this epoch, in bytes.
    touched_bytes: usize,
    /// The bitwise OR of all estimated row sizes since the last call of [`Self::oversized`]. It is a cheap upper bound
    /// for the largest of them.
    largest_bytes: usize,
    /// Memory of the entries loaded in this epoch, in bytes. They are not evicted before the epoch is closed.
    admitted_bytes: usize,
    /// Were entries loaded in the previous epoch?
    has_admitted: bool,
    /// Free memory of the cache when the epoch began, in bytes.
    available_bytes: usize,
    /// The entry that was used last. Its size may have changed since, and is counted when another entry is used.
    last: Option<u32>,
    reservation: Reservation,
    /// Position of the next candidate for eviction.
    clock_hand: u32,
    /// Keys evicted since the last epoch was closed. Only these keys are looked up in the epoch that is being
    /// committed: all other objects of that epoch are still in the cache.
    evicted: KeyFilter,
    sample: Sample,
    /// The entries before this position are all in the sample.
    sampled: u32,
}

impl<V: Value> Objects<V> {
    pub(crate) fn new(store: Arc<Store>, pool: &MemoryPool) -> Self {
        Self {
            store,
            staged: None,
            slots: HashIndex::default(),
            entries: ChunkedVec::new(),
            touched: Vec::new(),
            bytes: 0,
            touched_bytes: 0,
            largest_bytes: 0,
            admitted_bytes: 0,
            has_admitted: false,
            available_bytes: 0,
            last: None,
            reservation: pool.open(),
            clock_hand: 0,
            evicted: KeyFilter::default(),
            sample: Sample::default(),
            sampled: 0,
        }
    }

    /// The entry of `key`, loaded into the cache if necessary.
    ///
    /// # Errors
    /// Fails if the store fails or the stored value cannot be decoded.
    #[inline]
    pub fn entry(&mut self, key: &[u8]) -> Result<&mut Entry<V>, StoreError> {
        let hash = hash(key);
        let entries = &self.entries;
        let slot = match self.slots.find(hash, |at| &entries[at].key[1..] == key) {
            Some(slot) => slot,
            None => self.admit(hash, key)?,
        };
        if let Some(last) = self.last.replace(slot) {
            self.count_row(last);
        }
        if self.entries[slot].row_bytes == 0 {
            self.touched.push((0, slot));
            self.count_row(slot);
        }
        let entry = &mut self.entries[slot];
        entry.used = true;
        Ok(entry)
    }

    /// Deletes the row of `key` if it cannot be decoded, so that an operator can replace it.
    pub(crate) fn discard_if_unreadable(&mut self, key: &[u8]) -> Result<(), StoreError> {
        if let Err(StoreError::Corrupt { .. }) = self.entry(key) {
            let row = row_key(key);
            let digest = self
                .store
                .get(&row)?
                .map(|value| digest::of_row(&row, &value));
            let slot = self.insert(hash(key), row, None);
            self.entries[slot].digest = digest;
            self.entries[slot].dirty = true;
        }
        self.entry(key).map(drop)
    }

    /// Updates `touched_bytes` for an entry that may have changed.
    #[inline(always)]
    fn count_row(&mut self, slot: u32) {
        let entry = &mut self.entries[slot];
        let stored = entry.value.as_ref().map_or(0, Value::stored_bytes);
        let bytes = ROW_BYTES + entry.key.len() + stored;
        self.touched_bytes = self.touched_bytes - entry.row_bytes as usize + bytes;
        entry.row_bytes = to_u32(bytes);
        self.largest_bytes |= bytes;
    }

    /// The key and the size of a changed value that does not fit into a Kafka record.
    pub(crate) fn oversized(&mut self) -> Option<(&[u8], usize)> {
        if let Some(last) = self.last.take() {
            self.count_row(last);
        }
        // The sizes are estimates, so measure all that come near the limit.
        if std::mem::take(&mut self.largest_bytes) < MAX_VALUE_BYTES / 2 {
            return None;
        }
        let entries = self.touched.iter().map(|(_, slot)| &self.entries[*slot]);
        let mut large =
            entries.filter(|one| one.dirty && one.row_bytes as usize > MAX_VALUE_BYTES / 4);
        large.find_map(|entry| {
            let mut row = entry.key.to_vec();
            entry.value.as_ref()?.encode(&mut row);
            (row.len() > MAX_VALUE_BYTES).then_some((&entry.key[1..], row.len()))
        })
    }

    /// Loads the cached entries of these keys into the CPU cache. Each entry takes several dependent memory accesses;
    /// doing each step for all keys lets the memory accesses overlap.
    pub(crate) fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        let found = keys.filter_map(|key| self.slots.prefetch(hash(key)));
        let slots: SmallVec<u32, LOOK_AHEAD> = found.collect();
        prefetch(&self.entries, slots.iter().copied());
    }

    /// Loads an object from the store, and returns the position of its new entry in the cache.
    // If this were inlined into `entry`, that function would be slower for cached objects.
    #[inline(never)]
    fn admit(&mut self, hash: Hash, key: &[u8]) -> Result<u32, StoreError> {
        let row = row_key(key);
        let loaded = self.load(hash, &row)?;
        Ok(self.insert(hash, row, loaded))
    }

    /// The keys of all objects whose latest change may not be in the store yet.
    #[doc(hidden)]
    pub fn uncommitted_keys(&self) -> Vec<Vec<u8>> {
        let touched = self
            .touched
            .iter()
            .map(|(_, at)| &self.entries[*at].key[..]);
        let staged = self.staged.iter().flat_map(|epoch| epoch.rows.iter());
        let staged = staged
            .map(|(key, _)| key)
            .filter(|key| !key.starts_with(NAMED));
        let rows = touched.chain(staged);
        rows.filter_map(|row| Some(row.strip_prefix(&[OBJECT])?.to_vec()))
            .collect()
    }

    /// Do objects outlast their epoch?
    pub(crate) fn keeps_objects(&self) -> bool {
        !self.sample.is_alone()
    }

    /// Were objects missing in the cache lately? If not, [`Self::preload`] would only cost time.
    pub(crate) fn has_misses(&self) -> bool {
        self.has_admitted || self.admitted_bytes > 0
    }

    /// Loads the objects of keys that are used next, which is cheaper than loading them one by one. May leave some out.
    pub(crate) fn preload<'k>(
        &mut self,
        keys: impl Iterator<Item = &'k [u8]>,
    ) -> Result<(), StoreError> {
        // The store is out of date for objects that were evicted with the epoch that is being committed.
        let missing = keys.map(|key| (hash(key), key)).filter(|(hash, _)| {
            self.slots.prefetch(*hash).is_none()
                && !(self.staged.is_some() && self.evicted.may_have(*hash))
        });
        let rows = Vec::from_iter(missing.map(|(hash, key)| (hash, row_key(key))));
        let store = Arc::clone(&self.store);
        let limit = self.admitted_bytes + PRELOAD_BYTES;
        let rows = rows.iter().map(|(hash, row)| (*hash, &row[..]));
        store.objects(rows, |hash, row, bytes| {
            // A key can be repeated. A damaged row is reported when its object is used.
            if self.slots.prefetch(hash).is_none()
                && let Ok(loaded) = bytes.map(|bytes| decode(row, bytes)).transpose()
            {
                self.insert(hash, Key::from(row), loaded);
            }
            self.admitted_bytes < limit
        })
    }

    /// Adds an entry with the result of [`Self::load`], and returns its position.
    fn insert(&mut self, hash: Hash, row: Key, loaded: Option<(V, u64)>) -> u32 {
        let (value, digest) = loaded.unzip();
        self.sample.note_miss(hash, value.is_some());
        let class = value.as_ref().and_then(V::class);
        let slot = self.entries.len();
        let mut entry = Entry {
            value,
            digest,
            class,
            row_bytes: 0,
            bytes: 0,
            key: row,
            hash,
            dirty: false,
            used: true,
        };
        entry.bytes = entry.memory();
        self.bytes += entry.bytes as usize;
        self.admitted_bytes += entry.bytes as usize;
        self.entries.push(entry);
        self.slots.insert(hash, slot);
        slot
    }

    /// Loads a value, and the part of the digest that comes from its row. `hash` is the hash of the key.
    fn load(&self, hash: Hash, row: &[u8]) -> Result<Option<(V, u64)>, StoreError> {
        let staged = self.staged.as_ref().filter(|_| self.evicted.may_have(hash));
        if let Some(staged) = staged.and_then(|epoch| epoch.row(row)) {
            return staged.map(|bytes| self.decode_row(row, bytes)).transpose();
        }
        let stored = self.store.object(hash, row)?;
        stored
            .as_deref()
            .map(|bytes| self.decode_row(row, bytes))
            .transpose()
    }

    #[inline]
    fn decode_row(&self, row: &[u8], bytes: &[u8]) -> Result<(V, u64), StoreError> {
        decode(row, bytes).map_err(|e| self.store.corrupt(row, e))
    }

    /// Closes the epoch: appends the changed rows to `rows`, sorted by key, and updates `digest`. Returns the objects
    /// whose class has changed.
    pub(crate) fn close_epoch(&mut self, digest: &mut u64, rows: &mut Rows) -> Vec<ClassChange> {
        let mut class_changes = Vec::new();
        self.sort_touched();
        for touched in self.touched.chunks(LOOK_AHEAD) {
            prefetch(&self.entries, touched.iter().map(|(_, slot)| *slot));
            for (_, slot) in touched {
                let entry = &mut self.entries[*slot];
                entry.row_bytes = 0;
                self.sample.note_use(entry.hash);
                if std::mem::take(&mut entry.dirty) {
                    entry.write(digest, rows);
                    class_changes.extend(entry.change_class(rows.len()));
                }
                let bytes = entry.memory();
                self.bytes = self.bytes - entry.bytes as usize + bytes as usize;
                entry.bytes = bytes;
            }
        }
        self.reservation.set_busy(!self.touched.is_empty());
        self.has_admitted = self.admitted_bytes > 0;
        self.touched.clear();
        self.touched_bytes = 0;
        self.admitted_bytes = 0;
        self.last = None;
        self.reservation.set(self.bytes);
        self.evicted = KeyFilter::default();
        self.shrink();
        self.reservation.set(self.bytes);
        self.available_bytes = if self.keeps_objects() {
            self.reservation.available()
        } else {
            0
        };
        class_changes
    }

    /// Estimated memory that this epoch takes: its rows, and newly loaded entries beyond the free memory of the cache.
    pub(crate) fn pending_bytes(&self) -> usize {
        self.touched_bytes + self.admitted_bytes.saturating_sub(self.available_bytes)
    }

    /// Sorts by key. Comparing the eight bytes after the common prefix of all keys is nearly always enough and avoids
    /// reading the keys, which are spread over memory.
    fn sort_touched(&mut self) {
        let entries = &self.entries;
        let keys = self.touched.iter().map(|(_, at)| &*entries[*at].key);
        let common = common_prefix_len_of_all(keys);
        for (order, at) in &mut self.touched {
            *order = head(&entries[*at].key[common..]);
        }
        self.touched.sort_unstable_by(|(a, x), (b, y)| {
            a.cmp(b).then_with(|| entries[*x].key.cmp(&entries[*y].key))
        });
    }

    /// Evicts entries until the cache is within its limit, with the CLOCK algorithm (F. J. Corbató, "A paging
    /// experiment with the Multics system", 1968). No change is lost, because this runs right after an epoch was
    /// closed: each value is in that epoch or in the store.
    fn shrink(&mut self) {
        let mut limit = self.reservation.limit();
        self.sample.close_epoch(self.bytes > limit);
        self.reservation.set_yielding(self.sample.is_alone());
        if self.sample.is_alone() {
            limit = self.reservation.fair_share() / sample::ONE_IN;
            for slot in (self.sampled..self.entries.len()).rev() {
                if !sample::includes(self.entries[slot].hash) {
                    self.evict(slot);
                }
            }
        }
        while self.bytes > limit && !self.entries.is_empty() {
            if self.clock_hand >= self.entries.len() {
                self.clock_hand = 0;
            }
            let entry = &mut self.entries[self.clock_hand];
            if std::mem::take(&mut entry.used) {
                self.clock_hand += 1;
            } else {
                self.evict(self.clock_hand);
            }
        }
        self.sampled = if self.sample.is_alone() {
            self.entries.len()
        } else {
            0
        };
        if self.slots.capacity() > 4 * self.slots.len().max(LOOK_AHEAD) {
            self.slots.shrink_to(2 * self.slots.len());
        }
    }

    /// Removes an entry and moves the last entry to its slot.
    fn evict(&mut self, slot: u32) {
        let last = self.entries.len() - 1;
        let hash = self.entries[slot].hash;
        self.evicted.add(hash);
        self.slots.remove(hash, slot);
        if slot != last {
            self.slots.moved(self.entries[last].hash, last, slot);
        }
        let entry = self.entries.swap_remove(slot);
        self.bytes -= entry.map_or(0, |entry| entry.bytes as usize);
    }

    /// Sets the epoch that is being committed. Its rows take precedence over those of the store.
    pub(crate) fn stage(&mut self, epoch: Option<Arc<TaskEpoch>>) {
        self.staged = epoch;
    }

    /// Discards everything that is not committed.
    pub(crate) fn abandon(&mut self) {
        self.staged = None;
        self.slots.clear();
        self.entries.clear();
        self.sampled = 0;
        self.evicted = KeyFilter::default();
        self.touched.clear();
        self.touched_bytes = 0;
        self.admitted_bytes = 0;
        self.last = None;
        self.bytes = 0;
        self.reservation.set(0);
        self.clock_hand = 0;
    }
}

fn row_key(key: &[u8]) -> Key {
    let mut row = Key::from([OBJECT]);
    row.extend(key);
    row
}

/// The value in a row, and the row's part of the digest.
fn decode<V: Value>(key: &[u8], row: &[u8]) -> Result<(V, u64), String> {
    Ok((V::decode(row)?, digest::of_row(key, row)))
}

/// Loads these entries into the CPU cache. Does one step for all entries before the next one, so that the cache misses
/// overlap.
fn prefetch<V: Value>(entries: &ChunkedVec<Entry<V>>, slots: impl Iterator<Item = u32> + Clone) {
    for slot in slots.clone() {
        let entry = &entries[slot];
        black_box((entry.used, entry.value.is_some()));
    }
    for slot in slots {
        let entry = &entries[slot];
        black_box(entry.key.last().copied());
        black_box(entry.value.as_ref().map(Value::glance));
    }
}

impl<V: Value> Entry<V> {
    /// Appends the changed row, or a deletion if the value was removed and the store has its row. An object that was
    /// created and removed within the epoch leaves no row.
    fn write(&mut self, digest: &mut u64, rows: &mut Rows) {
        let now = match &self.value {
            Some(value) => {
                let row = rows.push_with(&self.key, |out| value.encode(out));
                Some(digest::of_row(&self.key, row))
            }
            None if self.digest.is_some() => {
                rows.push(&self.key, None);
                None
            }
            None => return,
        };
        *digest = digest
            .wrapping_sub(self.digest.unwrap_or(0))
            .wrapping_add(now.unwrap_or(0));
        self.digest = now;
    }

    /// Returns how the object's class has changed since the last closed epoch. `rows` is the number of rows that the
    /// epoch has so far; the last of them is the row of this entry. An object that was created and removed within the
    /// epoch has no row, and its class has not changed.
    fn change_class(&mut self, rows: usize) -> Option<ClassChange> {
        let to = self.value.as_ref().and_then(V::class);
        let from = std::mem::replace(&mut self.class, to);
        let row = rows.checked_sub(1)?;
        (from != to).then_some(ClassChange { row, from, to })
    }

    fn memory(&self) -> u32 {
        let value = self.value.as_ref().map_or(0, Value::heap_bytes);
        let key = if self.key.spilled() {
            self.key.len()
        } else {
            0
        };
        to_u32(size_of::<Self>() + ENTRY_BYTES + key + value)
    }
}

#[cfg(test)]
mod tests;
