//! The metadata of a store: its identity, its changelog position, and when it last was complete.

use std::sync::atomic::Ordering;

use rocksdb::WriteBatch;

use super::{
    Store, StoreError, digest,
    keys::{INPUT, META, NAMED, OBJECT, added_input_key, is_object},
    memtable::Checkpoint,
    rows::RowRef,
};

const CHANGELOG_ID: &[u8] = b"\0changelog";
pub(super) const COMPLETE: &[u8] = b"\0complete";
const ROWS_DIGEST: &[u8] = b"\0digest";
const GENERATION: &[u8] = b"\0generation";
pub(super) const IDENTITY: &[u8] = b"\0identity";
pub(super) const POSITION: &[u8] = b"\0position";
/// Key of the last changelog position that this instance reached by writing to the changelog, not by reading it.
const WRITTEN: &[u8] = b"\0written";
const LAYOUT: u32 = 3;
/// Value of `complete_ms` if it is not known when the store was complete.
pub(super) const NEVER: i64 = i64::MIN;

pub(super) type MetaRow = (&'static [u8], Option<[u8; 8]>);

/// The metadata of a checkpoint, sorted by key.
pub(super) fn meta_rows(checkpoint: Checkpoint, complete_ms: i64) -> Vec<MetaRow> {
    let Checkpoint {
        position,
        written,
        digest,
    } = checkpoint;
    let complete = (complete_ms != NEVER).then_some((COMPLETE, Some(complete_ms.to_be_bytes())));
    let written = written.map(|written| (WRITTEN, Some(written.to_be_bytes())));
    let rows = [
        complete,
        Some((ROWS_DIGEST, digest.map(u64::to_be_bytes))),
        Some((POSITION, Some(position.to_be_bytes()))),
        written,
    ];
    rows.into_iter().flatten().collect()
}

pub(super) fn as_rows(meta: &[MetaRow]) -> impl Iterator<Item = RowRef<'_>> {
    meta.iter()
        .map(|(key, value)| (*key, value.as_ref().map(|value| &value[..])))
}

impl Store {
    pub(super) fn check_identity(
        &self,
        application_id: &str,
        partition: u32,
    ) -> Result<(), StoreError> {
        let expected = format!("{application_id}/{partition} layout {LAYOUT}");
        let Some(found) = self.meta_row(IDENTITY)? else {
            if !self.is_empty()? {
                return Err(self.damaged("its identity is missing".into()));
            }
            self.write_meta(IDENTITY, expected.as_bytes())?;
            // The identity must be on disk before any row, because rows without an identity count as damage.
            return self.flush();
        };
        match String::from_utf8(found) {
            Ok(found) if found == expected => Ok(()),
            Ok(found) if is_identity(&found) => Err(StoreError::Foreign {
                path: self.path.clone(),
                found,
                expected,
            }),
            _ => Err(self.damaged("its identity cannot be read".into())),
        }
    }

    /// The changelog offset up to which the store is complete (exclusive); 0 for an empty store.
    ///
    /// # Errors
    /// If RocksDB fails.
    pub fn position(&self) -> Result<i64, StoreError> {
        Ok(self
            .checkpoint()?
            .map_or(0, |checkpoint| checkpoint.position))
    }

    /// The offset of the store's last changelog record, if this instance wrote the record and has not read it since.
    /// [`crate::restore`] checks that the changelog has the record.
    ///
    /// # Errors
    /// If RocksDB fails.
    pub fn unverified_offset(&self) -> Result<Option<i64>, StoreError> {
        let checkpoint = self.checkpoint()?;
        let written =
            checkpoint.filter(|checkpoint| checkpoint.written == Some(checkpoint.position));
        Ok(written.map(|checkpoint| checkpoint.position - 1))
    }

    /// The last checkpoint; `None` if the store has no position yet.
    fn checkpoint(&self) -> Result<Option<Checkpoint>, StoreError> {
        // Read the memtables before RocksDB. Rows move from memory to RocksDB, so the other order could miss a
        // checkpoint.
        let in_memory = self.memtables().checkpoint();
        let written = match in_memory.and_then(|checkpoint| checkpoint.written) {
            None => self.number(WRITTEN)?,
            written => written,
        };
        if let Some(checkpoint) = in_memory {
            return Ok(Some(Checkpoint {
                written,
                ..checkpoint
            }));
        }
        let Some(position) = self.number(POSITION)? else {
            return Ok(None);
        };
        let digest = self.number(ROWS_DIGEST)?.map(i64::cast_unsigned);
        Ok(Some(Checkpoint {
            position,
            written,
            digest,
        }))
    }

    /// The digest of all rows (see [`super::digest`]), if it is known without reading them.
    ///
    /// # Errors
    /// If RocksDB fails.
    pub fn known_digest(&self) -> Result<Option<u64>, StoreError> {
        match self.checkpoint()? {
            Some(checkpoint) => Ok(checkpoint.digest),
            None => Ok(self.is_empty()?.then_some(0)),
        }
    }

    /// The digest of all rows. Reads all of them if the digest is not known.
    ///
    /// # Errors
    /// If RocksDB fails.
    pub fn digest(&self) -> Result<u64, StoreError> {
        if let Some(digest) = self.known_digest()? {
            return Ok(digest);
        }
        self.write_memtables()?;
        let mut sum = 0_u64;
        for from in [&[OBJECT], NAMED] {
            self.scan(from, |key, value| {
                sum = sum.wrapping_add(digest::of_row(key, value));
                true
            })?;
        }
        self.write_meta(ROWS_DIGEST, &sum.to_be_bytes())?;
        Ok(sum)
    }

    /// The offset of the first input record that the store does not include yet; `None` if no record was processed
    /// yet.
    ///
    /// The offset is stored as a row, so it always matches the other rows. The consumer group's offset can be older,
    /// because it is committed less often. Also, commits of offsets have no sequence number, so a retry may arrive in a
    /// later transaction of the same producer (KIP-890).
    ///
    /// # Errors
    /// If RocksDB fails, or the row has no offset.
    pub fn input_offset(&self) -> Result<Option<i64>, StoreError> {
        self.offset_at(&[INPUT])
    }

    /// The next offset to read from `added`, a partition that was added to the input topic; `None` if no record of it
    /// was read yet. The task of this store forwards the records of `added` to the partitions of their keys.
    ///
    /// # Errors
    /// If RocksDB fails, or the row has no offset.
    pub(crate) fn added_input_offset(&self, added: u32) -> Result<Option<i64>, StoreError> {
        self.offset_at(&added_input_key(added))
    }

    fn offset_at(&self, key: &[u8]) -> Result<Option<i64>, StoreError> {
        let Some(value) = self.get(key)? else {
            return Ok(None);
        };
        let offset = <[u8; 8]>::try_from(value.as_slice());
        let offset = offset.map_err(|_| self.corrupt(key, "not an offset".into()))?;
        Ok(Some(i64::from_be_bytes(offset)))
    }

    /// The generation of the application to which the rows belong (see [`crate::membership::Plan::generation`]), if
    /// it is known.
    ///
    /// # Errors
    /// If RocksDB fails.
    pub fn generation(&self) -> Result<Option<String>, StoreError> {
        let found = self.meta_row(GENERATION)?;
        Ok(found.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
    }

    pub(super) fn set_generation(&self, generation: &str) -> Result<(), StoreError> {
        self.write_meta(GENERATION, generation.as_bytes())
    }

    /// Notes the id of the changelog that the store's position belongs to. Returns `false`, and changes nothing, if the
    /// store has rows from a changelog with another id.
    pub(super) fn adopt_changelog(&self, id: u128) -> Result<bool, StoreError> {
        let id = id.to_be_bytes();
        match self.meta_row(CHANGELOG_ID)? {
            Some(stored) if stored == id => Ok(true),
            Some(_) if !self.is_empty()? => Ok(false),
            _ => self.write_meta(CHANGELOG_ID, &id).map(|()| true),
        }
    }

    /// Whether the store has neither rows nor a position.
    ///
    /// # Errors
    /// If RocksDB fails.
    pub fn is_empty(&self) -> Result<bool, StoreError> {
        if self.checkpoint()?.is_some() {
            return Ok(false);
        }
        let mut rows = self.db.raw_iterator();
        rows.seek([META + 1]);
        rows.status().map_err(|e| self.error(e))?;
        Ok(!rows.valid())
    }

    /// Whether RocksDB has the row of any object.
    pub(super) fn has_objects(&self) -> Result<bool, StoreError> {
        let mut rows = self.db.raw_iterator();
        rows.seek([OBJECT]);
        rows.status().map_err(|e| self.error(e))?;
        Ok(rows.key().is_some_and(is_object))
    }

    /// Notes that the store is complete at `now_ms`. The next flush writes the time to disk if the store has changed,
    /// or if the time on disk is at least an hour older.
    pub fn complete_at(&self, now_ms: i64) {
        self.complete_ms.store(now_ms, Ordering::Release);
    }

    /// When the store last was complete, that is, had every row of the changelog, in ms since 1970; `None` if that is
    /// not known.
    #[must_use]
    pub fn complete_ms(&self) -> Option<i64> {
        let complete_ms = self.complete_ms.load(Ordering::Acquire);
        (complete_ms != NEVER).then_some(complete_ms)
    }

    pub(super) fn write_complete_ms(&self, complete_ms: i64) -> Result<(), StoreError> {
        if complete_ms == NEVER {
            return Ok(());
        }
        self.write_meta(COMPLETE, &complete_ms.to_be_bytes())
    }

    fn write_meta(&self, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        self.write(|| {
            let mut batch = WriteBatch::default();
            batch.put(key, value);
            batch
        })
    }

    pub(super) fn number(&self, key: &[u8]) -> Result<Option<i64>, StoreError> {
        let Some(bytes) = self.meta_row(key)? else {
            return Ok(None);
        };
        let number = bytes.try_into().map(i64::from_be_bytes);
        number.map(Some).map_err(|bytes: Vec<u8>| {
            let name = String::from_utf8_lossy(&key[1..]);
            self.damaged(format!("its {name} is not a number: {bytes:?}"))
        })
    }

    fn meta_row(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.db.get(key).map_err(|e| self.error(e))
    }
}

/// Whether the text is the identity of a store, in any layout.
fn is_identity(text: &str) -> bool {
    let Some((owner, layout)) = text.split_once(" layout ") else {
        return false;
    };
    let partition = owner.rsplit_once('/').map(|(_, partition)| partition);
    partition.is_some_and(|p| p.parse::<u32>().is_ok()) && layout.parse::<u32>().is_ok()
}
