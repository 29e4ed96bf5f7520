//! Writes rows into memory, from there into RocksDB, and from there to disk.

use std::{
    fs, io,
    sync::atomic::Ordering,
    thread,
    time::{Duration, Instant},
};

use parking_lot::{RwLockReadGuard, RwLockWriteGuard};
use rocksdb::{IngestExternalFileOptions, WriteBatch, WriteOptions};

use super::{
    ClassChange, Store, StoreError,
    counts::ClassCounts,
    hash_index::hash_of_row,
    keys::is_object,
    memtable::{Checkpoint, Memtable, Memtables},
    meta::{NEVER, as_rows, meta_rows},
    rows::{RowRef, Rows},
    table_file::TableFile,
};

/// Memtables with at least this number of rows are written as an SST file that RocksDB ingests, which is cheaper than
/// writing the rows one by one.
const INGEST_FROM: usize = 1_000;
/// Memtables of at least this size, in bytes, are also written as an SST file. A write batch needs several copies of
/// its rows, and a file needs none.
const INGEST_FROM_BYTES: usize = 2 << 20;
/// Between a commit and its flush, the stores may exceed their memory by one sixteenth.
const EXCESS_PART: usize = 16;
/// Pause before a retry when RocksDB's memtables are full.
const RETRY_AFTER: Duration = Duration::from_millis(2);
/// How often an unchanged store saves the time at which it was last complete. Otherwise it would count as too old after
/// a restart.
const COMPLETION_INTERVAL_MS: i64 = 60 * 60 * 1000;
/// Name of an SST file before RocksDB takes it over. RocksDB itself does not use this name.
const FILE: &str = "rows.ingest";

impl Store {
    /// Applies rows and timers that this instance has committed, with the changelog position that they reach, the
    /// digest of all rows, and the objects whose class has changed.
    ///
    /// # Errors
    /// If memory is full, and writing older rows to RocksDB fails. The new rows are in the store nevertheless.
    pub fn apply_committed(
        &self,
        rows: &Rows,
        timers: &Rows,
        digest: u64,
        position: i64,
        changes: &[ClassChange],
    ) -> Result<(), StoreError> {
        self.add_committed(rows, timers, digest, position, changes);
        self.flush_if_full()
    }

    /// Like [`Self::apply_committed`], but leaves [`Self::flush_if_full`] to the caller.
    pub(crate) fn add_committed(
        &self,
        rows: &Rows,
        timers: &Rows,
        digest: u64,
        position: i64,
        changes: &[ClassChange],
    ) {
        let checkpoint = Checkpoint {
            position,
            written: Some(position),
            digest: Some(digest),
        };
        let all = rows.iter().chain(timers.iter());
        self.put(all, checkpoint, |counts| counts.commit(rows, changes));
    }

    /// Applies committed rows (`None` deletes) with the changelog position that they reach, and the digest of all
    /// rows if it is known. Of several rows with the same key, the last one counts.
    ///
    /// # Errors
    /// If memory is full, and writing older rows to RocksDB fails. The new rows are in the store nevertheless.
    pub fn apply<'r>(
        &self,
        rows: impl IntoIterator<Item = RowRef<'r>>,
        position: i64,
        digest: Option<u64>,
    ) -> Result<(), StoreError> {
        let checkpoint = Checkpoint {
            position,
            written: None,
            digest,
        };
        self.put(rows.into_iter(), checkpoint, |counts| {
            *counts = ClassCounts::default();
        });
        self.flush_if_full()
    }

    #[cfg(test)]
    pub(crate) fn apply_rows(
        &self,
        rows: &[super::rows::Row],
        position: i64,
    ) -> Result<(), StoreError> {
        let rows = rows.iter().map(|(key, value)| (&key[..], value.as_deref()));
        self.apply(rows, position, None)
    }

    pub(super) fn put<'r>(
        &self,
        rows: impl Iterator<Item = RowRef<'r>>,
        checkpoint: Checkpoint,
        count: impl FnOnce(&mut ClassCounts),
    ) {
        let mut memtables = self.memtables_mut();
        let objects = memtables.put(rows, checkpoint);
        count(&mut self.counts.lock());
        self.shared.disk_reads.add_changes(objects);
    }

    /// May the store exceed its memory by `bytes` for a moment?
    pub(crate) fn may_flush_later(&self, bytes: usize) -> bool {
        bytes <= self.memtables().fair_share() / EXCESS_PART
    }

    /// Writes the rows in memory to RocksDB if they exceed the store's share of the memory.
    pub(crate) fn flush_if_full(&self) -> Result<(), StoreError> {
        let is_full = self.memtables().is_full();
        if !is_full {
            return Ok(());
        }
        self.write_memtables()?;
        // The advice on memory needs exact counts. RocksDB's own estimate includes old versions of rows.
        if let Some(counts) = self.counts() {
            let objects = counts.values().sum();
            self.shared.disk_reads.set_full(self.partition, objects);
        }
        Ok(())
    }

    /// Writes the rows that are in memory to RocksDB. Rows that arrive during the write wait for the next flush, because
    /// even a small table counts towards the next compaction.
    pub(super) fn write_memtables(&self) -> Result<(), StoreError> {
        let _alone = self.writing.lock();
        let has_failed_before = self.memtables().has_frozen();
        if has_failed_before {
            // `complete_ms` belongs to newer rows by now.
            self.write_oldest_memtable(NEVER)?;
        }
        // Load `complete_ms` before the rows are frozen. If it were loaded later, it could belong to newer rows, which
        // are not written now.
        self.write_oldest_memtable(self.complete_ms.load(Ordering::Acquire))
    }

    /// With [`NEVER`] as `complete_ms`, the time on disk stays as it is.
    fn write_oldest_memtable(&self, complete_ms: i64) -> Result<(), StoreError> {
        let Some(frozen) = self.memtables_mut().freeze() else {
            return Ok(());
        };
        self.write_memtable(&frozen, complete_ms)?;
        drop(frozen);
        self.memtables_mut().flushed();
        Ok(())
    }

    fn write_memtable(&self, memtable: &Memtable, complete_ms: i64) -> Result<(), StoreError> {
        let Some(checkpoint) = memtable.checkpoint() else {
            return Ok(());
        };
        let meta = meta_rows(checkpoint, complete_ms);
        let order = memtable.order();
        let rows = memtable.rows(&order);
        let is_large = memtable.len() >= INGEST_FROM || memtable.bytes() >= INGEST_FROM_BYTES;
        if is_large && self.can_ingest() {
            self.ingest_file(checkpoint, complete_ms, rows)?;
            // These rows are on disk, also if a lack of memory was the reason.
            *self.flushed.lock() = Instant::now();
            return Ok(());
        }
        let mut batch = WriteBatch::default();
        for (key, value) in as_rows(&meta).chain(rows) {
            match value {
                Some(value) => batch.put(key, value),
                None => batch.delete(key),
            }
        }
        self.write(|| WriteBatch::from_data(batch.data()))
    }

    /// Writes a batch, and retries while RocksDB's memtables are full. RocksDB itself must not wait for free memory:
    /// in version 11.8, a waiting writer and the recovery from a full disk block each other forever.
    pub(super) fn write(&self, make: impl Fn() -> WriteBatch) -> Result<(), StoreError> {
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        options.set_no_slowdown(true);
        loop {
            match self.db.write_opt(make(), &options) {
                Ok(()) => break,
                Err(error) if error.kind() == rocksdb::ErrorKind::Incomplete => {
                    thread::sleep(RETRY_AFTER);
                }
                Err(error) => return Err(self.error(error)),
            }
        }
        self.dirty.store(true, Ordering::Release);
        Ok(())
    }

    /// Writes everything to disk, so that a restart does not have to read it from the changelog.
    ///
    /// # Errors
    /// If RocksDB fails. No rows are lost, and the next call retries.
    pub fn flush(&self) -> Result<(), StoreError> {
        // Load `complete_ms` before the rows are written. If it were loaded later, it could belong to newer rows, which
        // are not written now.
        let complete_ms = self.complete_ms.load(Ordering::Acquire);
        self.write_memtables()?;
        let on_disk_ms = self.complete_on_disk_ms.load(Ordering::Acquire);
        let is_due = complete_ms.saturating_sub(on_disk_ms) >= COMPLETION_INTERVAL_MS;
        if !is_due && !self.dirty.load(Ordering::Acquire) {
            return Ok(());
        }
        self.write_complete_ms(complete_ms)?;
        // Clear the flag before the flush. A concurrent write sets it again, because the flush may not include that
        // write.
        self.dirty.store(false, Ordering::Release);
        match self.db.flush() {
            Ok(()) => {
                self.complete_on_disk_ms
                    .store(complete_ms, Ordering::Release);
                Ok(())
            }
            Err(error) => {
                self.dirty.store(true, Ordering::Release);
                Err(self.error(error))
            }
        }
    }

    /// Flushes if the store has changed and its last flush was a while ago, or if other stores need its memory and it
    /// has received no rows during the last calls.
    ///
    /// # Errors
    /// If RocksDB fails. No rows are lost, and the next call retries.
    pub fn flush_if_due(&self) -> Result<(), StoreError> {
        let is_needed = self.memtables_mut().should_flush_early();
        let unflushed = self.memtables().unflushed();
        {
            let mut flushed = self.flushed.lock();
            let uptime = self.shared.created.elapsed();
            if !is_needed && !unflushed.is_due(flushed.elapsed(), uptime, self.partition) {
                return Ok(());
            }
            *flushed = Instant::now();
        }
        self.flush()
    }

    /// Ingests rows (`None` deletes), sorted by key without duplicates, that bring the store to `position`. They
    /// replace older rows, and are on disk when this returns. The digest of all rows is unknown afterwards.
    ///
    /// # Errors
    /// If RocksDB fails. The store is unchanged then.
    pub fn ingest<'r>(
        &self,
        rows: impl IntoIterator<Item = (impl AsRef<[u8]>, Option<&'r [u8]>)>,
        position: i64,
    ) -> Result<(), StoreError> {
        // Rows in memory are older than the ingested ones, so they must reach RocksDB first.
        self.write_memtables()?;
        self.memtables_mut().clear_cache();
        let checkpoint = Checkpoint {
            position,
            written: None,
            digest: None,
        };
        let complete_ms = self.complete_ms.load(Ordering::Acquire);
        let has_filter = self.memtables().has_filter();
        let mut objects = Vec::new();
        let rows = rows.into_iter().inspect(|(key, _)| {
            if has_filter && is_object(key.as_ref()) {
                objects.push(hash_of_row(key.as_ref()));
            }
        });
        self.ingest_file(checkpoint, complete_ms, rows)?;
        *self.counts.lock() = ClassCounts::default();
        // `ingest_file` has read all rows and so collected the keys. Lookups find the ingested objects once the filter
        // has these keys.
        self.memtables_mut().add_to_filter(objects.into_iter());
        Ok(())
    }

    /// Writes an SST file with sorted rows and the metadata of a checkpoint, and ingests it.
    pub(super) fn ingest_file<'r>(
        &self,
        checkpoint: Checkpoint,
        complete_ms: i64,
        rows: impl IntoIterator<Item = (impl AsRef<[u8]>, Option<&'r [u8]>)>,
    ) -> Result<(), StoreError> {
        let path = self.path.join(FILE);
        let file_options = self
            .shared
            .file_options(&self.path)
            .map_err(|e| self.error(e))?;
        let mut file = TableFile::create(self, &file_options, &path)?;
        file.put_all(as_rows(&meta_rows(checkpoint, complete_ms)))?;
        file.put_all(rows)?;
        file.finish()?;
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        let ingested = self
            .db
            .ingest_external_file_opts(&options, vec![path.as_path()]);
        ingested.map_err(|e| self.error(e))?;
        self.complete_on_disk_ms
            .store(complete_ms, Ordering::Release);
        Ok(())
    }

    /// Removes an SST file that a crash or a full disk has left unfinished.
    pub(super) fn remove_unfinished_file(&self) -> Result<(), StoreError> {
        match fs::remove_file(self.path.join(FILE)) {
            Err(error) if self.shared.on_disk && error.kind() != io::ErrorKind::NotFound => Err(
                StoreError::io(&self.path, "cannot remove an unfinished file", error),
            ),
            _ => Ok(()),
        }
    }

    /// Whether the store can [`ingest`](Self::ingest) rows. A store in memory has no files.
    #[must_use]
    pub fn can_ingest(&self) -> bool {
        self.is_on_disk()
    }

    pub(super) fn memtables(&self) -> RwLockReadGuard<'_, Memtables> {
        self.memtables.read()
    }

    pub(super) fn memtables_mut(&self) -> RwLockWriteGuard<'_, Memtables> {
        self.memtables.write()
    }
}

impl Drop for Store {
    /// Writes the last rows to RocksDB, so that the next process need not read them from the changelog.
    fn drop(&mut self) {
        self.shared.disk_reads.remove(self.partition);
        if let Err(error) = self.write_memtables() {
            tracing::debug!(store = %self.path.display(), %error, "closed without its last rows");
        }
    }
}
