//! Compares the imported objects with the states topic, so that its consumers get only what they lack.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use common::{
    avro::wire,
    schema::{Basis, ObjectState, Silence, UNDETERMINED},
};
use serde::Deserialize;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{check::CheckedFile, file::Header, losses::ObjectList};
use crate::tools::offline::{OfflineApp, kind::RowConverter};

/// What tells the states of one object apart.
#[derive(Deserialize)]
struct StateVersion<'s> {
    verdict: &'s str,
    since_ms: i64,
    version: i64,
    /// An import can change it without a new version.
    #[serde(default)]
    silence: Option<Silence>,
}

impl StateVersion<'_> {
    fn hash(&self) -> u64 {
        let silenced_until_ms = self.silence.as_ref().map_or(0, |one| one.expires_at_ms);
        let seed = self.since_ms ^ self.version.rotate_left(44) ^ silenced_until_ms.rotate_left(22);
        xxh3_64_with_seed(self.verdict.as_bytes(), seed.cast_unsigned())
    }
}

/// Identifies a state in [`PublishedStates::has`].
pub(super) fn state_hash(state: &ObjectState) -> u64 {
    StateVersion {
        verdict: &state.verdict,
        since_ms: state.since_ms,
        version: state.version,
        silence: state.silence.clone(),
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
    /// The states of the objects whose alarm has begun or ended by votes since the export. Going back would tell people that a
    /// present alarm is over, or that a past one has begun.
    pub(super) newer: BTreeMap<String, ObjectState>,
    /// What happens to objects and alarms, for people to read.
    pub(super) changes: Vec<String>,
}

impl<'f> PublishedStates<'f> {
    /// For a topic without records.
    pub(super) fn none(file: &'f CheckedFile) -> Self {
        Self {
            file,
            hashes: vec![0; file.keys()],
            removed: BTreeSet::new(),
            newer: BTreeMap::new(),
            changes: Vec::new(),
        }
    }

    /// An import `goes_back` unless the service continues at the export.
    pub(super) fn read(
        application: &OfflineApp,
        (header, file): (&Header, &'f CheckedFile),
        rules: &dyn RowConverter,
        goes_back: bool,
    ) -> Result<Self> {
        let mut found = Self::none(file);
        // The registry may have lost a schema, and is asked only once for it.
        let mut schemas = BTreeMap::new();
        // For each object with an alarm on either side: is the published state one?
        let mut alarms = BTreeMap::new();
        application
            .open(&application.names.states)?
            .read(0, |record| {
                let id = String::from_utf8_lossy(record.key.as_deref().unwrap_or_default());
                alarms.remove(&*id);
                found.newer.remove(&*id);
                let mut hash = record.value.as_deref().map(value_hash);
                if let Some(value) = record
                    .value
                    .as_deref()
                    .filter(|_| header.vocabulary.is_some())
                    && let Ok((schema_id, datum)) = wire::split(value)
                    && let Ok(schema) = match schemas.get(&schema_id) {
                        Some(known) => known,
                        None => &*schemas
                            .entry(schema_id)
                            .or_insert(application.schema_of(value)?),
                    }
                    && let Ok(version) = schema.read::<StateVersion<'_>>(datum)
                {
                    hash = Some(version.hash());
                    let is_alarm = rules
                        .is_alarm(version.verdict)
                        .or((version.verdict == UNDETERMINED).then_some(false));
                    if let Some(is_alarm) =
                        is_alarm.filter(|is_alarm| *is_alarm || file.alarms.contains(&*id))
                    {
                        alarms.insert(id.to_string(), is_alarm);
                        if goes_back
                            && version.since_ms > header.exported_at_ms
                            && let Ok(state) = schema.read::<ObjectState>(datum)
                            && state.basis != Basis::Override
                            && state
                                .verdict_since_ms
                                .is_none_or(|ms| ms > header.exported_at_ms)
                        {
                            found.newer.insert(id.to_string(), state);
                        }
                    }
                }
                match (file.index_of(id.as_bytes()), hash) {
                    (Some(index), _) => found.hashes[index] = hash.unwrap_or(0),
                    (None, Some(_)) => _ = found.removed.insert(id.into_owned()),
                    (None, None) => _ = found.removed.remove(&*id),
                }
                Ok(())
            })?;
        found.changes = found.describe(&alarms);
        Ok(found)
    }

    fn describe(&self, alarms: &BTreeMap<String, bool>) -> Vec<String> {
        let [mut begin, mut end, mut stay] = <[ObjectList; 3]>::default();
        for id in self.file.alarms.iter().filter(|id| self.has(id, None)) {
            begin.add(id);
        }
        for (id, is_alarm) in alarms {
            match self.newer.get(id) {
                Some(state) => stay.add(&format!("{id} {}", state.verdict)),
                None if !is_alarm => begin.add(id),
                None if !self.file.alarms.contains(id) => end.add(id),
                None => {}
            }
        }
        let mut deleted = ObjectList::default();
        for id in self
            .removed
            .iter()
            .filter(|id| !self.newer.contains_key(*id))
        {
            deleted.add(id);
        }
        let lines = [
            deleted.line("objects that are deleted, because they are not in the file"),
            begin.line("alarms that begin"),
            end.line("alarms that end"),
            stay.line("objects that keep their state, because an alarm has begun or ended since the export"),
        ];
        lines.into_iter().flatten().collect()
    }

    /// Is the record with this hash the last one of its key in the topic? `None` stands for no record, or a tombstone.
    pub(super) fn has(&self, key: &str, hash: Option<u64>) -> bool {
        let published = match self.file.index_of(key.as_bytes()) {
            Some(index) => Some(self.hashes[index]),
            None => self.newer.get(key).map(|state| state_hash(&state.clone())),
        };
        published == Some(hash.unwrap_or(0))
    }
}
