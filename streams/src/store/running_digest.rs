//! Calculates the digest of a store while rows are ingested, so that the store need not be read again.

use rocksdb::{DBRawIterator, properties::ESTIMATE_NUM_KEYS};

use super::{Store, StoreError, digest, rows::RowRef};

/// Estimated cost of a lookup: the number of rows that could be read in order in the same time.
const ROWS_PER_LOOKUP: u64 = 8;

/// The digest of a store that ingests rows of objects, sorted by key.
pub(crate) struct RunningDigest<'s> {
    store: &'s Store,
    digest: u64,
    /// A snapshot of the store before the ingest, to look up the rows that are replaced; `None` if the store was empty.
    old_rows: Option<DBRawIterator<'s>>,
    /// The first lookup that failed. RocksDB's iterator forgets the error with the next lookup.
    failed: Option<rocksdb::Error>,
}

impl<'s> RunningDigest<'s> {
    /// Must be called before `rows` rows are ingested. Returns `None` if the store's digest is not known, or if
    /// reading the whole store afterwards is cheaper than looking up the old rows.
    pub(crate) fn start(store: &'s Store, rows: usize) -> Result<Option<Self>, StoreError> {
        let Some(digest) = store.known_digest()? else {
            return Ok(None);
        };
        let mut old_rows = None;
        if !store.is_empty()? {
            // The snapshot has only the rows in RocksDB, so rows in memory are written there first.
            store.write_memtables()?;
            let stored = store.db.property_int_value(ESTIMATE_NUM_KEYS);
            let stored = stored.map_err(|e| store.error(e))?.unwrap_or_default();
            if (rows as u64).saturating_mul(ROWS_PER_LOOKUP) > stored {
                return Ok(None);
            }
            old_rows = Some(store.db.raw_iterator());
        }
        Ok(Some(Self {
            store,
            digest,
            old_rows,
            failed: None,
        }))
    }

    /// Updates the digest with a row that is ingested. Rows must come in the order of their keys, which makes lookups
    /// cheap.
    pub(crate) fn add(&mut self, (key, value): RowRef<'_>) {
        let old = self.old_row(key).map_or(0, |row| digest::of_row(key, row));
        let new = value.map_or(0, |row| digest::of_row(key, row));
        self.digest = self.digest.wrapping_sub(old).wrapping_add(new);
    }

    /// The old row under `key`; also `None` if the lookup failed.
    pub(super) fn old_row(&mut self, key: &[u8]) -> Option<&[u8]> {
        let rows = self.old_rows.as_mut()?;
        rows.seek(key);
        if !rows.valid() {
            self.failed = self.failed.take().or(rows.status().err());
        }
        let (found, row) = rows.item()?;
        (found == key).then_some(row)
    }

    /// The digest of the store with all ingested rows.
    ///
    /// # Errors
    /// If a lookup failed.
    pub(crate) fn finish(self) -> Result<u64, StoreError> {
        match self.failed {
            Some(error) => Err(self.store.error(error)),
            None => Ok(self.digest),
        }
    }
}
