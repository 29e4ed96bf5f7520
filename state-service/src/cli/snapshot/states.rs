//! Compares the imported objects with the states topic, so that its consumers get only what they lack.

use std::collections::BTreeSet;

use anyhow::Result;
use common::{avro::wire, schema::State};
use serde::Deserialize;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::check::CheckedFile;
use crate::cli::offline::OfflineApp;

/// Takes the place of the hash of a state that is left alone.
const NEWER: u64 = 1;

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

/// The last state of each object in the states topic.
pub(super) struct PublishedStates<'f> {
    file: &'f CheckedFile,
    /// For each object of the file: the hash of its published state, or 0 if it has none.
    hashes: Vec<u64>,
    /// The published objects that the file lacks. They need tombstones.
    pub(super) removed: BTreeSet<String>,
}

impl<'f> PublishedStates<'f> {
    /// If the service will repeat what has happened since `replayed_ms`, the objects that have changed since are left alone.
    /// Consumers would take their older states for a false alarm or a false end.
    pub(super) fn read(
        application: &OfflineApp,
        file: &'f CheckedFile,
        replayed_ms: Option<i64>,
    ) -> Result<Self> {
        let (mut hashes, mut removed) = (vec![0; file.objects()], BTreeSet::new());
        // The registry may have lost a schema, and is asked only once for it.
        let mut unknown = BTreeSet::new();
        let mut hash = |value: &[u8]| {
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
                let is_newer = replayed_ms.is_some() && record.timestamp_ms >= replayed_ms;
                match (file.index_of(id.as_bytes()), &record.value) {
                    (Some(index), _) if is_newer => hashes[index] = NEWER,
                    (Some(index), Some(value)) => hashes[index] = hash(value)?.unwrap_or(u64::MAX),
                    (Some(index), None) => hashes[index] = 0,
                    (None, Some(_)) if !is_newer => _ = removed.insert(id.into_owned()),
                    (None, _) => _ = removed.remove(&*id),
                }
                Ok(())
            })?;
        Ok(Self {
            file,
            hashes,
            removed,
        })
    }

    /// Is this the last state of the object in the topic, or has that a newer one? `None` stands for no state, or a tombstone.
    pub(super) fn has(&self, object_id: &str, state: Option<&State>) -> bool {
        let hash = state.map_or(0, |state| {
            StateVersion {
                verdict: &state.verdict,
                since_ms: state.since_ms,
                version: state.version,
            }
            .hash()
        });
        (self.file.index_of(object_id.as_bytes()))
            .is_some_and(|index| [hash, NEWER].contains(&self.hashes[index]))
    }
}
