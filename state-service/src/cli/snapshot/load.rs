//! Writes the content of a checked file to Kafka.

use std::collections::{BTreeSet, HashSet};

use anyhow::{Context as _, Error, Result};
use common::{
    avro::{Encoder, wire},
    kafka::{RecordWriter, partitioner::partition_of},
    process::{output, time::now_ms},
    schema::State,
};
use engine::{
    runtime::store::{OBJECT, digest},
    scenario::general::Scenario,
    voting::{
        processor::view::state_with_why,
        snapshot::{ExportedObject, ImportTarget, ObjectImporter},
    },
};
use futures_util::future::try_join_all;
use rdkafka::producer::FutureRecord;
use xxhash_rust::xxh3::xxh3_128;

use super::{
    application::{FoundApp, block_on},
    check::CheckedFile,
    file::{ExportFile, Line},
    states::PublishedStates,
};
use crate::agents::keys_of;

/// Records are sent when they take this much memory, in bytes.
const BATCH_BYTES: usize = 4 << 20;
/// Memory of a waiting record without its key and value, in bytes.
const RECORD_BYTES: usize = 400;

/// The partition, the timestamp, the key and the value of a record.
type WaitingRecord = (u32, Option<i64>, String, Option<Vec<u8>>);

/// Writes records to one topic, in batches.
struct TopicBatch<'w> {
    writer: &'w RecordWriter,
    topic: &'w str,
    records: Vec<WaitingRecord>,
    bytes: usize,
}

impl TopicBatch<'_> {
    fn add(
        &mut self,
        partition: u32,
        at_ms: Option<i64>,
        key: String,
        value: Option<Vec<u8>>,
    ) -> Result<()> {
        self.bytes += RECORD_BYTES + key.len() + value.as_ref().map_or(0, Vec::len);
        self.records.push((partition, at_ms, key, value));
        if self.bytes < BATCH_BYTES {
            Ok(())
        } else {
            self.flush()
        }
    }

    fn flush(&mut self) -> Result<()> {
        let records = self
            .records
            .iter()
            .map(|(partition, at_ms, key, value)| FutureRecord {
                topic: self.topic,
                partition: Some(partition.cast_signed()),
                payload: value.as_deref(),
                key: Some(key.as_str()),
                timestamp: *at_ms,
                headers: None,
            });
        if !self.records.is_empty() {
            for written in block_on(self.writer.write_all(records)) {
                written.with_context(|| format!("cannot write to topic {}", self.topic))?;
            }
        }
        self.records.clear();
        self.bytes = 0;
        Ok(())
    }
}

/// What is written where. The changelog must be empty.
pub(super) struct Load<'a, S: Scenario> {
    pub(super) application: &'a FoundApp<'a>,
    pub(super) file: &'a ExportFile,
    pub(super) checked: &'a CheckedFile,
    pub(super) target: ImportTarget<'a>,
    pub(super) scenario: &'a S,
    pub(super) importer: &'a ObjectImporter<'a, S>,
    pub(super) states: Encoder<State>,
    pub(super) has_canonical_ids: bool,
    pub(super) has_archive: bool,
}

/// What the last rows of a partition say about its objects.
#[derive(Clone, Default)]
struct LoadedPartition {
    digest: u64,
    schema_ids: BTreeSet<u32>,
}

/// Identifies a record of the archive, whatever id its schema has.
fn archived_hash(value: &[u8]) -> u128 {
    xxh3_128(value.get(wire::HEADER_LEN..).unwrap_or_default())
}

impl<S: Scenario> Load<'_, S> {
    pub(super) fn run(&self) -> Result<()> {
        let (offline, partitions) = (self.application.offline, self.target.partitions);
        let mut config = self.application.kafka.producer("import");
        if config.get("compression.type").is_none() {
            config.set("compression.type", "lz4");
        }
        let (writer, names) = (&RecordWriter::new(&config)?, &offline.names);
        let [mut rows, mut states, mut archive] =
            [&names.changelog, &names.states, &names.incidents].map(|topic| TopicBatch {
                writer,
                topic,
                records: Vec::new(),
                bytes: 0,
            });
        let mut new_ids = HashSet::new();
        let replayed_ms = self
            .target
            .is_same_log()
            .then_some(self.file.header.exported_at_ms);
        let mut published = PublishedStates::read(offline, self.checked, replayed_ms)?;
        let (archive_partitions, archived) = self.read_archive()?;
        let mut loaded = vec![LoadedPartition::default(); partitions as usize];
        self.file.read("importing", |line| match line {
            Line::Object(mut object) => {
                if let Some(id) = self.new_id(&object.id, &mut new_ids) {
                    published.removed.remove(&id);
                    published
                        .removed
                        .insert(std::mem::replace(&mut object.id, id));
                }
                let (id, partition) = (
                    object.id.clone(),
                    partition_of(object.id.as_bytes(), partitions),
                );
                let (key, row) = self.row(*object, &mut loaded[partition as usize])?;
                let state = self.state(&id, &row)?;
                if !published.has(&id, state.as_ref()) {
                    // With a later timestamp, the notifier would wait for the end of a backlog.
                    let at_ms = state.as_ref().map(|state| state.since_ms);
                    states.add(
                        partition,
                        at_ms,
                        id,
                        state.map(|state| self.states.encode(&state)).transpose()?,
                    )?;
                }
                rows.add(partition, None, key, Some(row))
            }
            Line::Archived { key, at_ms, value } if self.has_archive => {
                match self.importer.value(&value)? {
                    value if archived.contains(&archived_hash(&value)) => Ok(()),
                    value => archive.add(
                        partition_of(key.as_bytes(), archive_partitions),
                        at_ms,
                        key,
                        Some(value),
                    ),
                }
            }
            _ => Ok(()),
        })?;
        for id in published.removed {
            states.add(partition_of(id.as_bytes(), partitions), None, id, None)?;
        }
        [rows, states, archive]
            .iter_mut()
            .try_for_each(TopicBatch::flush)?;
        self.end_partitions(writer, loaded)
    }

    /// The id that replaces `id`, if any. `new_ids` has those that were given so far.
    fn new_id(&self, id: &str, new_ids: &mut HashSet<String>) -> Option<String> {
        let new = self
            .has_canonical_ids
            .then(|| S::canonical(id))
            .filter(|new| new != id)?
            .into_owned();
        if self.checked.index_of(new.as_bytes()).is_some() || !new_ids.insert(new.clone()) {
            output::say(format!(
                "{id:?} keeps its id, because {new:?} exists too; delete it when it has no incident"
            ));
            return None;
        }
        Some(new)
    }

    /// The number of partitions of the incidents topic, and the records that it has.
    fn read_archive(&self) -> Result<(u32, HashSet<u128>)> {
        let (offline, mut found) = (self.application.offline, HashSet::new());
        if !self.has_archive {
            return Ok((0, found));
        }
        let mut topic = offline.open(&offline.names.incidents)?;
        topic.read(0, |record| {
            found.extend(record.value.as_deref().map(archived_hash));
            Ok(())
        })?;
        Ok((topic.partitions().len().try_into()?, found))
    }

    /// The key and the value of an object's row.
    fn row(
        &self,
        object: ExportedObject,
        partition: &mut LoadedPartition,
    ) -> Result<(String, Vec<u8>)> {
        for id in object.schema_ids() {
            partition.schema_ids.insert(self.importer.schema_id(id)?);
        }
        let key = format!("{}{}", char::from(OBJECT), object.id);
        let row = self.importer.row(object)?;
        partition.digest = partition
            .digest
            .wrapping_add(digest::of_row(key.as_bytes(), &row));
        Ok((key, row))
    }

    /// The state in a row. It has its verdict as the previous one too, so that consumers do not take it for a transition.
    fn state(&self, id: &str, row: &[u8]) -> Result<Option<State>> {
        let state = state_with_why(self.scenario, id, row, self.file.header.exported_at_ms);
        Ok(state.map_err(Error::msg)?.map(|state| State {
            previous_verdict: Some(state.verdict.clone()),
            ..state
        }))
    }

    /// Writes the mutes, the clock and the position of each partition.
    fn end_partitions(&self, writer: &RecordWriter, loaded: Vec<LoadedPartition>) -> Result<()> {
        let topic = &self.application.offline.names.changelog;
        let all = (0..).zip(keys_of(self.target.partitions)).zip(loaded);
        let writes = all.map(
            async |((number, mute_key), found): ((u32, String), LoadedPartition)| {
                for (key, row) in self.target.rows(
                    (number, &mute_key),
                    found.digest,
                    found.schema_ids.into_iter(),
                    now_ms(),
                )? {
                    let record = FutureRecord::to(topic)
                        .partition(number.cast_signed())
                        .key(&key);
                    let written = writer.write(record.payload(&row.unwrap_or_default())).await;
                    written.with_context(|| format!("cannot write to topic {topic}"))?;
                }
                anyhow::Ok(())
            },
        );
        block_on(try_join_all(writes)).map(drop)
    }
}
