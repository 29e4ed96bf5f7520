//! Writes the content of a checked file to Kafka.

use std::collections::HashSet;

use anyhow::{Context as _, Result, ensure};
use common::{
    avro::{Encoder, wire},
    kafka::{RecordWriter, partitioner::partition_of},
    process::{output, time::now_ms},
    schema::ObjectState,
};
use streams::{
    store::{OBJECT, row_key},
    task::{replay, stores::NamedKey},
};
use voting::{
    silences::PatternSilences,
    snapshot::{ExportedObject, ImportTarget},
};
use xxhash_rust::xxh3::xxh3_128;

use super::{
    application::FoundApp,
    check::CheckedFile,
    export::MemoryArgs,
    file::{ExportFile, Line},
    journal,
    rows::{NewChangelog, TopicBatch},
    states::{PublishedStates, state_hash, value_hash},
    topics::TopicEditor,
};
use crate::tools::offline::kind::RowConverter;

/// What is written where.
pub(super) struct Load<'a> {
    pub(super) application: &'a FoundApp<'a>,
    pub(super) file: &'a ExportFile,
    pub(super) checked: &'a CheckedFile,
    pub(super) target: ImportTarget<'a>,
    pub(super) converter: &'a dyn RowConverter,
    /// `None` for a service that does not vote.
    pub(super) states: Option<Encoder<ObjectState>>,
    /// The present silences for patterns, if they replace those of the file.
    pub(super) kept_silences: Option<PatternSilences>,
    pub(super) memory: &'a MemoryArgs,
    pub(super) has_canonical_ids: bool,
    pub(super) has_archive: bool,
    /// Does the notifier get the journal in the file?
    pub(super) has_journal: bool,
}

/// Where the rows and the states of a file go.
struct LoadOutput<'a> {
    changelog: NewChangelog<'a>,
    states: TopicBatch<'a>,
    /// `None` if the service will compare the states by itself.
    published: Option<PublishedStates<'a>>,
}

impl LoadOutput<'_> {
    /// Makes the value with this hash the last record of `id` in the states topic. `encode` is called only if the topic lacks it.
    fn publish(
        &mut self,
        partition: u32,
        at_ms: Option<i64>,
        id: &str,
        hash: Option<u64>,
        encode: impl FnOnce() -> Result<Option<Vec<u8>>>,
    ) -> Result<()> {
        match &self.published {
            Some(published) if published.has(id, hash) => Ok(()),
            Some(_) => self.states.add(partition, at_ms, id.into(), encode()?),
            None => encode()?.map_or(Ok(()), |value| {
                let key = replay::row_key(replay::REPLAYED, id.as_bytes());
                self.changelog.add(partition, key, value)
            }),
        }
    }
}

/// Identifies a record of the archive, whatever id its schema has.
fn archived_hash(value: &[u8]) -> u128 {
    xxh3_128(value.get(wire::HEADER_LEN..).unwrap_or_default())
}

impl Load<'_> {
    /// `published` is `None` if the service will replay records, and then compare its outputs with the states topic by itself.
    pub(super) fn run(
        &self,
        writer: &RecordWriter,
        published: Option<PublishedStates<'_>>,
    ) -> Result<()> {
        let (offline, partitions) = (self.application.offline, self.target.partitions);
        let names = &offline.names;
        let editor = TopicEditor::connect(self.application.kafka)?;
        let mut out = LoadOutput {
            changelog: NewChangelog::new(self.application, writer, partitions, self.memory)?,
            states: TopicBatch::new(writer, &names.states)
                .with_max_age(editor.max_age_ms(&names.states)?),
            published,
        };
        if out.published.is_none() {
            out.changelog.add_published()?;
        }
        let mut archive = TopicBatch::new(writer, &names.incidents)
            .with_max_age(editor.max_age_ms(&names.incidents)?);
        let journal_topic = journal::topic(self.application);
        let mut journal = TopicBatch::new(writer, &journal_topic);
        let (archive_partitions, archived) = self.read_archive()?;
        let (mut new_ids, mut exported_partition) = (HashSet::new(), 0);
        let schemas = self.converter.schemas();
        let end = self.file.read("importing", |line| {
            // A service that does not vote can keep a row on any partition. The engine's own rows have no object.
            let place = |id: &str| match partitions == self.file.header.partitions || id.is_empty()
            {
                true => exported_partition % partitions,
                false => partition_of(id.as_bytes(), partitions),
            };
            match line {
                Line::Object(mut object) => {
                    if let Some(id) = self.new_id(&object.id, &mut new_ids) {
                        let old = std::mem::replace(&mut object.id, id);
                        if let Some(published) = &mut out.published {
                            published.removed.remove(&object.id);
                            published.newer.remove(&old);
                            published.removed.insert(old);
                        }
                    }
                    self.add_object(*object, &mut out)
                }
                Line::Value { id, row } => {
                    (out.changelog).add(place(&id), row_key(OBJECT, id.as_bytes()), row.bytes()?)
                }
                Line::Stored {
                    object,
                    store,
                    key,
                    row,
                } => {
                    let key = NamedKey {
                        object: &object,
                        store: &store,
                        key: key.as_bytes(),
                    };
                    out.changelog
                        .add(place(&object), key.row_key(), row.bytes()?)
                }
                Line::Published { id, value } => {
                    let value = schemas.value(&value)?;
                    out.publish(place(&id), None, &id, Some(value_hash(&value)), || {
                        Ok(Some(value))
                    })
                }
                Line::Notified { key, row } if self.has_journal => {
                    journal.add(0, None, key.into(), Some(row.bytes()?))
                }
                Line::Partition(_) => {
                    exported_partition += 1;
                    Ok(())
                }
                Line::Archived { key, at_ms, value } if self.has_archive => {
                    match schemas.value(&value)? {
                        value if archived.contains(&archived_hash(&value)) => Ok(()),
                        value => archive.add(
                            partition_of(key.as_bytes(), archive_partitions),
                            at_ms,
                            key.into(),
                            Some(value),
                        ),
                    }
                }
                _ => Ok(()),
            }
        })?;
        ensure!(
            end == self.checked.end,
            "the file has changed since it was checked"
        );
        self.add_missing_objects(&mut out)?;
        out.states.flush()?;
        archive.flush()?;
        journal.flush()?;
        if self.has_journal {
            journal.add(
                0,
                None,
                journal::POSITIONS.into(),
                Some(journal::AT_BEGINNING.into()),
            )?;
            journal.flush()?;
        }
        out.changelog.finish(&self.target)
    }

    /// Deletes the published objects that the file does not have, unless they keep their state.
    fn add_missing_objects(&self, out: &mut LoadOutput<'_>) -> Result<()> {
        let Some(published) = &mut out.published else {
            return Ok(());
        };
        let (kept, deleted): (Vec<_>, Vec<_>) = std::mem::take(&mut published.removed)
            .into_iter()
            .partition(|id| published.newer.contains_key(id));
        for id in kept {
            self.add_object(ExportedObject::empty(id), out)?;
        }
        for id in deleted {
            let partition = partition_of(id.as_bytes(), self.target.partitions);
            out.states.add(partition, None, id.into(), None)?;
        }
        Ok(())
    }

    /// Writes the row of an object, and publishes its state unless consumers have it.
    fn add_object(&self, mut object: ExportedObject, out: &mut LoadOutput<'_>) -> Result<()> {
        let (id, encoder) = (
            object.id.clone(),
            self.states.as_ref().context("an object of a scenario")?,
        );
        let partition = partition_of(id.as_bytes(), self.target.partitions);
        for schema_id in object.schema_ids() {
            (out.changelog).add_schema(partition, self.converter.schemas().id(schema_id)?);
        }
        let newer = out.published.as_ref().and_then(|all| all.newer.get(&id));
        let has_state = object.verdict().is_some() || newer.is_some();
        if let Some(silences) = self.kept_silences.as_ref().filter(|_| has_state) {
            object.follow_silences(silences, now_ms());
        }
        let mut row = self.converter.row(object)?;
        let mut as_of_ms = self.file.header.exported_at_ms;
        if let Some(newer) = newer {
            row = self.converter.row_with_state(Some(&row), newer)?;
            as_of_ms = newer.since_ms;
        }
        // The state has its verdict as the previous one too, so that consumers do not take it for a transition.
        let state = self.converter.state(&id, &row, as_of_ms)?;
        let state = state.map(|mut state| {
            state.previous_verdict = Some(state.verdict.clone());
            state
        });
        let encode = || {
            Ok(state
                .as_ref()
                .map(|state| encoder.encode(state))
                .transpose()?)
        };
        // With a later timestamp, the notifier would wait for the end of a backlog.
        let at_ms = state.as_ref().map(|state| state.since_ms);
        out.publish(
            partition,
            at_ms,
            &id,
            state.as_ref().map(state_hash),
            encode,
        )?;
        (out.changelog).add(partition, row_key(OBJECT, id.as_bytes()), row)
    }

    /// The id that replaces `id`, if any. `new_ids` has those that were given so far.
    fn new_id(&self, id: &str, new_ids: &mut HashSet<String>) -> Option<String> {
        let new = self
            .has_canonical_ids
            .then(|| self.converter.canonical(id))
            .filter(|new| new != id)?;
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
}
