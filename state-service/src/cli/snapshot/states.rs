//! Compares the imported objects with the states topic, so that its consumers get only what they lack.

use std::collections::BTreeSet;

use anyhow::Result;
use common::{avro::wire, schema::State};
use serde::Deserialize;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::check::CheckedFile;
use crate::cli::offline::OfflineApp;

/// What tells the states of one object apart.
#[derive(Deserialize)]
struct StateVersion<'s> {
    verdict: &'s str,
    since_ms: i64,
    version: i64,
}

impl StateVersion<'_> {
    fn hash(&self) -> u64 {
        let seed = self.since_ms ^ self.version.rotate_left(44);
        xxh3_64_with_seed(self.verdict.as_bytes(), seed.cast_unsigned())
    }
}

/// Identifies a state in [`PublishedStates::has`].
pub(super) fn state_hash(state: &State) -> u64 {
    StateVersion {
        verdict: &state.verdict,
        since_ms: state.since_ms,
        version: state.version,
    }
    .hash()
}

/// Like [`state_hash`], for the value of a service that does not vote.
pub(super) fn value_hash(value: &[u8]) -> u64 {
    xxh3_64(value.get(wire::HEADER_LEN..).unwrap_or_default())
}

/// The last state of each object in the states topic.
pub(super) struct PublishedStates<'f> {
    file: &'f CheckedFile,
    /// For each object of the file: the hash of its published state, or 0 if it has none.
    hashes: Vec<u64>,
    /// The published objects that the file lacks. They need tombstones.
    pub(super) removed: BTreeSet<String>,
}

impl<'f> PublishedStates<'f> {
    /// The records are those of a service that `votes`, or any values.
    pub(super) fn read(
        application: &OfflineApp,
        file: &'f CheckedFile,
        votes: bool,
    ) -> Result<Self> {
        let (mut hashes, mut removed) = (vec![0; file.keys()], BTreeSet::new());
        // The registry may have lost a schema, and is asked only once for it.
        let mut unknown = BTreeSet::new();
        let mut hash = |value: &[u8]| {
            if !votes {
                return Ok(Some(value_hash(value)));
            }
            let Some((id, datum)) = wire::split(value)
                .ok()
                .filter(|(id, _)| !unknown.contains(id))
            else {
                return anyhow::Ok(None);
            };
            let schema = application
                .schema_of(value)?
                .inspect_err(|_| _ = unknown.insert(id));
            Ok(schema
                .ok()
                .and_then(|schema| Some(schema.read::<StateVersion<'_>>(datum).ok()?.hash())))
        };
        application
            .open(&application.names.states)?
            .read(0, |record| {
                let id = String::from_utf8_lossy(record.key.as_deref().unwrap_or_default());
                match (file.index_of(id.as_bytes()), &record.value) {
                    (Some(index), Some(value)) => hashes[index] = hash(value)?.unwrap_or(u64::MAX),
                    (Some(index), None) => hashes[index] = 0,
                    (None, Some(_)) => _ = removed.insert(id.into_owned()),
                    (None, None) => _ = removed.remove(&*id),
                }
                Ok(())
            })?;
        Ok(Self {
            file,
            hashes,
            removed,
        })
    }

    /// Is the record with this hash the last one of its key in the topic? `None` stands for no record, or a tombstone.
    pub(super) fn has(&self, key: &str, hash: Option<u64>) -> bool {
        (self.file.index_of(key.as_bytes()))
            .is_some_and(|index| self.hashes[index] == hash.unwrap_or(0))
    }
}
