//! The store of one task: a committed prefix of the changelog, in memory and in RocksDB.
//!
//! Rows arrive after their transaction was committed, together with the changelog position that they reach. They stay
//! in memory until memory is short or a flush is due, and are then written to RocksDB together. RocksDB's
//! write-ahead log is off, because the changelog has all rows: after a crash, the store is an older prefix, and the
//! restorer reads the rest. All stores of a process share one block cache.

use std::{
    path::{Path, PathBuf},
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering},
    },
    time::Instant,
};

use counts::ClassCounts;
use hash_index::{Hash, hash_of_row};
use keys::{NAMED, is_object};
use memtable::{MemtableLookup, Memtables};
use meta::{COMPLETE, NEVER};
use parking_lot::{Mutex, RwLock};
use rocksdb::{DB, DEFAULT_COLUMN_FAMILY_NAME, ReadOptions};
use rows::RowRef;

use crate::kafka::LOOK_AHEAD;

mod counts;
pub mod digest;
mod disk_reads;
mod error;
mod flush_schedule;
mod folder;
pub mod hash_index;
mod id_index;
mod key_filter;
pub mod keys;
pub(crate) mod last_rows;
pub mod memory;
mod memtable;
mod meta;
pub mod origin;
pub(crate) mod pending;
pub mod rows;
mod running_digest;
mod secondary_index;
mod shared;
pub mod sorted_runs;
mod table_file;
#[cfg(test)]
pub(crate) mod tests;
mod write;

pub use counts::{Class, ClassChange, IdDigest};
pub use error::{StoreError, StoreFault};
pub use folder::{DiscardReason, MAX_OFFLINE_MS, StoreFolder, too_old};
pub(crate) use key_filter::KeyFilter;
pub use keys::{DIGEST, INPUT, OBJECT, OBJECT_LAYOUT, TIMER, row_key};

pub(crate) use running_digest::RunningDigest;
pub use secondary_index::IsMarked;
pub use shared::StoreResources;

/// Maximum number of rows that a scan reads before it lets commits proceed.
const MAX_SCANNED: usize = 1_000;
/// Number of rows that RocksDB looks up together. It divides larger requests into parts of this size.
const ROWS_AT_ONCE: usize = 32;
/// Only one in this many batches of lookups fills the block cache. That is enough for indexes and filters. Caching the
/// block of a row would not help, because the row is about to be replaced.
const BATCHES_PER_FILL: u64 = 8;
/// After this number of damaged stores, the disk counts as failing.
const MAX_DAMAGED: usize = 10;
/// Name of the file that marks a store as damaged, and says why.
const BROKEN: &str = "BROKEN";

/// The store of one task.
pub struct Store {
    db: DB,
    path: PathBuf,
    partition: u32,
    shared: StoreResources,
    memtables: RwLock<Memtables>,
    counts: Mutex<ClassCounts>,
    /// Held while rows move from memory to RocksDB, so that one thread at a time moves them.
    writing: Mutex<()>,
    /// Whether RocksDB has changes that are not on disk.
    dirty: AtomicBool,
    flushed: Mutex<Instant>,
    /// The number of batches that were looked up in RocksDB.
    batches: AtomicU64,
    /// When the store last was complete, in ms since 1970.
    complete_ms: AtomicI64,
    /// The value of `complete_ms` that was last written to disk.
    complete_on_disk_ms: AtomicI64,
    /// Description of the first damage that was found.
    damage: OnceLock<String>,
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Store({})", self.path.display())
    }
}

impl Store {
    /// Opens or creates the store of `partition` in `directory`. [`StoreFolder::open`] also replaces a damaged store.
    ///
    /// # Errors
    /// [`StoreError::Foreign`] if the directory has the store of another application or partition, [`StoreError::Locked`] if
    /// the store is open already, otherwise an error of RocksDB.
    pub fn open(
        shared: &StoreResources,
        directory: &Path,
        application_id: &str,
        partition: u32,
    ) -> Result<Self, StoreError> {
        let path = directory.join(partition.to_string());
        if shared.on_disk {
            // RocksDB creates only the last directory of a path.
            std::fs::create_dir_all(&path)
                .map_err(|e| StoreError::io(&path, "cannot create the directory", e))?;
        }
        let db = shared
            .open_database(&path)
            .map_err(|source| StoreError::opening(&path, source))?;
        let memtables = Memtables::new(shared.rows.open());
        let store = Self {
            db,
            path,
            partition,
            shared: shared.clone(),
            memtables: RwLock::new(memtables),
            counts: Mutex::default(),
            writing: Mutex::new(()),
            dirty: AtomicBool::new(false),
            flushed: Mutex::new(Instant::now()),
            complete_ms: AtomicI64::new(NEVER),
            complete_on_disk_ms: AtomicI64::new(NEVER),
            damage: OnceLock::new(),
            batches: AtomicU64::new(0),
        };
        store.check_identity(application_id, partition)?;
        store.remove_unfinished_file()?;
        if !store.has_objects()? {
            store.memtables_mut().start_filter();
        }
        // Read the position now, so that damaged metadata is found when the store is opened, not later.
        store.position()?;
        let complete_ms = store.number(COMPLETE)?.unwrap_or(NEVER);
        store.complete_ms.store(complete_ms, Ordering::Release);
        store
            .complete_on_disk_ms
            .store(complete_ms, Ordering::Release);
        Ok(store)
    }

    /// The committed row under `key` (with its prefix).
    ///
    /// # Errors
    /// If RocksDB fails.
    pub fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        if is_object(key) {
            return self.object(hash_of_row(key), key);
        }
        if let Some(row) = self.memtables().row(key) {
            return Ok(row.map(<[u8]>::to_vec));
        }
        // Read RocksDB after the memtables. Rows move from memory to RocksDB, so the other order could miss a row.
        self.db.get(key).map_err(|e| self.error(e))
    }

    /// The committed row of an object. `hash` is the hash of its key.
    pub(crate) fn object(&self, hash: Hash, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        match self.memtables().object(hash, key) {
            MemtableLookup::InMemory(row) => Ok(row.map(<[u8]>::to_vec)),
            MemtableLookup::Missing => Ok(None),
            MemtableLookup::MaybeInRocksDb => {
                let row = self.db.get(key).map_err(|e| self.error(e))?;
                let bytes = row.iter().map(|row| key.len() + row.len());
                self.shared.disk_reads.add_reads(bytes);
                Ok(row)
            }
        }
    }

    /// Like [`Self::object`] for many keys, each with its hash. Calls `visit` for them in any order, until it returns `false`.
    /// RocksDB gets the keys sorted, so that neighbours share the work for a file, a filter and an index block.
    pub(crate) fn objects<'k>(
        &self,
        keys: impl Iterator<Item = (Hash, &'k [u8])>,
        mut visit: impl FnMut(Hash, &[u8], Option<&[u8]>) -> bool,
    ) -> Result<(), StoreError> {
        let mut on_disk = Vec::new();
        let keys = Vec::from_iter(keys);
        for some in keys.chunks(LOOK_AHEAD) {
            let memtables = self.memtables();
            memtables.prefetch(some);
            for (hash, key) in some.iter().copied() {
                let goes_on = match memtables.object(hash, key) {
                    MemtableLookup::InMemory(row) => visit(hash, key, row),
                    MemtableLookup::Missing => visit(hash, key, None),
                    MemtableLookup::MaybeInRocksDb => {
                        on_disk.push((hash, key));
                        true
                    }
                };
                if !goes_on {
                    return Ok(());
                }
            }
        }
        if on_disk.is_empty() {
            return Ok(());
        }
        on_disk.sort_unstable_by_key(|(_, key)| *key);
        on_disk.dedup();
        let family = self.db.cf_handle(DEFAULT_COLUMN_FAMILY_NAME);
        let family = family.expect("the store has opened it");
        let mut options = ReadOptions::default();
        for some in on_disk.chunks(ROWS_AT_ONCE) {
            options.fill_cache(
                self.batches
                    .fetch_add(1, Ordering::Relaxed)
                    .is_multiple_of(BATCHES_PER_FILL),
            );
            let keys = some.iter().map(|(_, key)| *key);
            let rows = self
                .db
                .batched_multi_get_cf_opt(&family, keys, true, &options);
            let found = some.iter().zip(&rows);
            let bytes = found
                .filter_map(|((_, key), row)| Some(key.len() + row.as_ref().ok()?.as_ref()?.len()));
            self.shared.disk_reads.add_reads(bytes);
            for ((hash, key), row) in some.iter().zip(rows) {
                if !visit(*hash, key, row.map_err(|e| self.error(e))?.as_deref()) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Calls `visit` for each row whose key is at least `from` and has the same first byte. The rows are sorted by key.
    /// The scan ends when `visit` returns `false`. If a row changes during the scan, `visit` gets the old or the new
    /// value. A scan that begins at an object leaves out the rows of named stores.
    ///
    /// # Errors
    /// If RocksDB fails.
    pub fn scan(
        &self,
        from: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError> {
        let mut from = Some(from.to_vec());
        while let Some(start) = from {
            // Let commits proceed between two calls.
            from = self.scan_some(&self.memtables(), &start, &mut visit)?;
        }
        Ok(())
    }

    /// Visits up to [`MAX_SCANNED`] rows, and returns the key to continue from. Commits have to wait while the caller
    /// holds `memtables`.
    fn scan_some(
        &self,
        memtables: &Memtables,
        from: &[u8],
        visit: &mut impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let Some(&prefix) = from.first() else {
            return Ok(None);
        };
        let mut options = ReadOptions::default();
        let end = match is_object(from) && from < NAMED {
            true => NAMED.to_vec(),
            false => vec![prefix + 1],
        };
        options.set_iterate_upper_bound(end.clone());
        // A scan reads each block only once. Caching these blocks would evict the blocks of objects in use.
        options.fill_cache(false);
        let mut on_disk = self.db.raw_iterator_opt(options);
        on_disk.seek(from);
        let in_memory = memtables.rows_from(from);
        let mut in_memory = in_memory.take_while(|(key, _)| **key < *end).peekable();
        for number in 0.. {
            // A row in memory is newer than one in RocksDB.
            let next = in_memory
                .next_if(|(key, _): &RowRef<'_>| on_disk.key().is_none_or(|other| *key <= other));
            let Some(key) = next.map(|(key, _)| key).or(on_disk.key()) else {
                break;
            };
            if number == MAX_SCANNED {
                // At a damaged block, the iterator ends as if there were no more rows.
                on_disk.status().map_err(|e| self.error(e))?;
                return Ok(Some(key.to_vec()));
            }
            let value = next.map_or(on_disk.value(), |(_, value)| value);
            if value.is_some_and(|value| !visit(key, value)) {
                break;
            }
            if on_disk.key() == Some(key) {
                on_disk.next();
            }
        }
        on_disk.status().map_err(|e| self.error(e))?;
        Ok(None)
    }

    /// A file without a name on the disk of the store, so that a kill leaves nothing behind.
    pub(crate) fn temporary_file(&self) -> Result<std::fs::File, StoreError> {
        let file = if self.is_on_disk() {
            tempfile::tempfile_in(&self.path)
        } else {
            tempfile::tempfile()
        };
        file.map_err(|error| self.cannot("cannot create a temporary file", error))
    }

    pub(crate) fn is_on_disk(&self) -> bool {
        self.shared.on_disk
    }

    /// Description of the damage that a read or write of this store has found; `None` if the store can be used.
    pub(crate) fn damage(&self) -> Option<&str> {
        self.damage.get().map(String::as_str)
    }

    /// Whether this store is damaged, and at least [`MAX_DAMAGED`] stores of this process were found damaged. Then the
    /// disk seems to fail, and another restore would not help for long.
    pub(crate) fn is_on_failing_disk(&self) -> bool {
        let damaged = self.shared.damaged.load(Ordering::Relaxed);
        self.damage().is_some() && damaged >= MAX_DAMAGED
    }

    pub(crate) fn corrupt(&self, key: &[u8], what: String) -> StoreError {
        StoreError::Corrupt {
            path: self.path.clone(),
            key: String::from_utf8_lossy(key).into_owned(),
            what,
        }
    }

    pub(crate) fn cannot(&self, what: &'static str, error: std::io::Error) -> StoreError {
        StoreError::io(&self.path, what, error)
    }

    /// The error if a store must be closed, but another part of this process still uses it.
    pub(crate) fn still_open(&self) -> StoreError {
        StoreError::Locked {
            path: self.path.clone(),
            here: true,
        }
    }

    pub(crate) fn damaged(&self, what: String) -> StoreError {
        let error = StoreError::Damaged {
            path: self.path.clone(),
            what,
        };
        self.mark_damage(&error);
        error
    }

    fn error(&self, source: rocksdb::Error) -> StoreError {
        let error = StoreError::RocksDb {
            path: self.path.clone(),
            source,
        };
        self.mark_damage(&error);
        error
    }

    /// Marks the store as damaged, so that the next opening sets it aside. Without the mark, RocksDB would notice the
    /// damage only when it reads the same place again.
    fn mark_damage(&self, error: &StoreError) {
        if !self.shared.on_disk || error.trouble() != StoreFault::Broken {
            return;
        }
        let what = self.damage.get_or_init(|| {
            self.shared.damaged.fetch_add(1, Ordering::Relaxed);
            error.to_string()
        });
        if let Err(error) = std::fs::write(self.path.join(BROKEN), what) {
            // Without the mark, the next process notices the damage later.
            tracing::warn!(store = %self.path.display(), %error, "cannot mark the store as damaged");
        }
    }
}
