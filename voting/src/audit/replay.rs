//! Processes the past records of one partition again, with the code that a service runs. Nothing is published.

use std::{
    collections::{BTreeMap, HashMap},
    path::Path,
    sync::Arc,
};

use common::{
    avro::{Schema, wire},
    schema::{Event, INCIDENT_EVENT, Incident, IncidentEvent, ObjectState, STATE, Verdict as _},
};
use streams::{
    kafka::headers::Headers,
    store::{OBJECT, Store, StoreResources, row_key},
    task::{
        Original, ProcessOutcome, Schemas, Task, TaskSettings,
        clock::Tick,
        clock_row::ClockRow,
        epoch::{Destination, TaskEpoch},
        intake::{InputRecord, TaskRecord},
        processor::{Failure, Value as _},
        timers,
    },
};

use super::routines::RoutinePeriods;
use crate::{
    agents::mutes::Mutes, object::Object, processor::view, scenario::Scenario,
    update::ScenarioProcessor,
};

/// The task's changes are written to its store when they have this size, in bytes.
const EPOCH_BYTES: u64 = 4 << 20;
/// Number of records after which the size of the changes is checked.
const RECORDS_PER_CHECK: u32 = 1_000;

/// What a replay has found.
#[derive(Debug, Default)]
pub struct ReplayEvent {
    /// The incidents with their objects. Those that are open at the end have no `ended_ms`, unless they pause. Each
    /// period with a routine verdict is an incident with the severity `Normal`.
    pub incidents: Vec<(String, Incident)>,
    /// Number of records that became dead letters.
    pub rejected: u64,
}

/// A record that the service must have published.
#[derive(Debug)]
pub(super) struct ReplayedOutput {
    pub(super) key: Vec<u8>,
    /// The clock of the partition when the record was due, in ms since 1970.
    pub(super) clock_ms: i64,
    pub(super) value: ReplayedValue,
}

#[derive(Debug)]
pub(super) enum ReplayedValue {
    State(Vec<u8>),
    /// Has the time and the version of the object's last state.
    Deletion(Option<(i64, i64)>),
    IncidentEvent(Vec<u8>),
}

/// Is this a record that only lets time pass?
#[must_use]
pub fn is_tick(record: &InputRecord<'_>) -> bool {
    Tick::of(record).is_some() || Tick::is_stripped(record)
}

/// A task whose clock follows its records.
pub struct Replay<S: Scenario> {
    task: Task<ScenarioProcessor<S>>,
    events: Schema,
    /// If set, it gets all outputs, and `found` gets none.
    outputs: Option<Vec<ReplayedOutput>>,
    /// The clock at each output of the current epoch.
    output_times: Vec<i64>,
    position: i64,
    unchecked: u32,
    /// The object of each open incident, by the id of the incident.
    open: BTreeMap<String, String>,
    routines: RoutinePeriods,
    found: ReplayEvent,
}

fn broken(error: impl ToString) -> Failure {
    Failure::Broken(error.to_string())
}

impl<S: Scenario> Replay<S> {
    /// Creates the replay of a partition, without any objects. The codecs of `processor` must have an archive.
    ///
    /// # Errors
    /// The store in memory cannot be created.
    pub fn new(
        processor: ScenarioProcessor<S>,
        partition: u32,
        settings: TaskSettings,
    ) -> Result<Self, Failure> {
        let replay = Self::resume(processor, partition, settings, &BTreeMap::new(), 0)?;
        Ok(Self {
            outputs: None,
            ..replay
        })
    }

    /// Creates a replay that continues from these rows of a changelog at the input offset `offset`, and keeps its outputs.
    pub(super) fn resume(
        processor: ScenarioProcessor<S>,
        partition: u32,
        settings: TaskSettings,
        rows: &BTreeMap<Vec<u8>, Vec<u8>>,
        offset: i64,
    ) -> Result<Self, Failure> {
        let store = Store::open(
            &StoreResources::in_memory()?,
            Path::new("/replay"),
            "replay",
            partition,
        )?;
        for (key, row) in rows {
            let id = key.strip_prefix(&[OBJECT]);
            let timer = id.zip(timers::of_row(Object::<S>::timer_ms, key, Some(row)));
            let timer = timer.map(|(id, due_ms)| timers::row_key(due_ms, id));
            let timer = timer.as_deref().map(|key| (key, Some(&[][..])));
            store.apply(
                [(&key[..], Some(&row[..]))].into_iter().chain(timer),
                0,
                None,
            )?;
        }
        Ok(Self {
            task: Task::new(partition, settings, processor, Arc::new(store), offset)?,
            events: Schema::parse(0, INCIDENT_EVENT)?,
            outputs: Some(Vec::new()),
            output_times: Vec::new(),
            position: 0,
            unchecked: 0,
            open: BTreeMap::new(),
            routines: RoutinePeriods::default(),
            found: ReplayEvent::default(),
        })
    }

    /// Begins with these mutes, whose commands are older than the first record.
    pub fn set_mutes(&mut self, mutes: &Mutes) {
        self.task.processor_mut().partition.set_mutes(mutes);
    }

    /// Processes a record at `at_ms`, or at the time of the previous record if that is later.
    ///
    /// # Errors
    /// The store or the scenario fails, or `schemas` does not answer at once.
    pub fn feed(
        &mut self,
        record: &InputRecord<'_>,
        at_ms: i64,
        schemas: &mut impl Schemas,
    ) -> Result<(), Failure> {
        self.feed_marked(record, None, at_ms, schemas)
    }

    /// Like [`Self::feed`]. `original` is set if the record is a copy.
    pub fn feed_marked(
        &mut self,
        record: &InputRecord<'_>,
        original: Option<Original>,
        at_ms: i64,
        schemas: &mut impl Schemas,
    ) -> Result<(), Failure> {
        let headers = Headers::of_copy(original);
        let record = &TaskRecord::new(record, &headers);
        self.advance_to(at_ms)?;
        let now_ms = self.time().clock.now_ms;
        if let ProcessOutcome::NeedsSchema(id) = self.task.process_at(record, schemas, now_ms)? {
            return Err(broken(format!(
                "the schema registry does not answer for schema {id}"
            )));
        }
        self.advance_to(at_ms)?;
        self.unchecked += 1;
        if self.unchecked >= RECORDS_PER_CHECK {
            self.unchecked = 0;
            if self.task.pending().bytes >= EPOCH_BYTES {
                self.commit()?;
            }
        }
        Ok(())
    }

    /// Passes a record that the service's processor has refused. It only brings its object up to date.
    pub(super) fn refuse(
        &mut self,
        record: &InputRecord<'_>,
        original: Option<Original>,
        at_ms: i64,
        schemas: &mut impl Schemas,
    ) -> Result<(), Failure> {
        self.task.processor_mut().ignores_records = true;
        let fed = self.feed_marked(record, original, at_ms, schemas);
        self.task.processor_mut().ignores_records = false;
        fed
    }

    /// Passes a record that has never reached the service's processor. Only its time counts.
    pub(super) fn skip(
        &mut self,
        record: &InputRecord<'_>,
        original: Option<Original>,
        at_ms: i64,
    ) -> Result<(), Failure> {
        self.advance_to(at_ms)?;
        if let Some(original) = original {
            self.task.prepare_for_copy(original)?;
        }
        self.task.pass(record);
        Ok(())
    }

    pub(super) fn time(&self) -> &ClockRow {
        self.task.time()
    }

    /// Moves the clock on, and does all that is due.
    fn advance_to(&mut self, at_ms: i64) -> Result<(), Failure> {
        self.task.advance(at_ms);
        while self.task.has_due_work() && self.task.fire_due()? {}
        (self.output_times).resize(self.task.output_count(), self.task.time().clock.now_ms);
        Ok(())
    }

    /// Lets the time pass until `until_ms`, and returns all outputs.
    pub(super) fn into_outputs(mut self, until_ms: i64) -> Result<Vec<ReplayedOutput>, Failure> {
        self.advance_to(until_ms)?;
        self.commit()?;
        Ok(self.outputs.unwrap_or_default())
    }

    /// Keeps the outputs of an epoch. Its rows must not be in the store yet.
    fn keep_outputs(&mut self, epoch: &TaskEpoch) -> Result<(), Failure> {
        let (states, mut latest) = (Schema::parse(0, STATE)?, HashMap::new());
        for (output, &clock_ms) in epoch.outputs.iter().zip(&self.output_times) {
            let key = output.key.unwrap_or_default();
            let value = match (
                output.to,
                output
                    .value
                    .map(|value| &value[wire::HEADER_LEN.min(value.len())..]),
            ) {
                (Destination::Archive, Some(datum)) => ReplayedValue::IncidentEvent(datum.to_vec()),
                (Destination::States, Some(datum)) => {
                    latest.insert(key, datum);
                    ReplayedValue::State(datum.to_vec())
                }
                (Destination::States, None) => {
                    let last = match latest.get(key) {
                        Some(datum) => Some(states.read::<ObjectState>(datum)?),
                        None => self.stored_state(&String::from_utf8_lossy(key))?,
                    };
                    ReplayedValue::Deletion(last.map(|last| (last.since_ms, last.version)))
                }
                _ => continue,
            };
            let key = key.to_vec();
            (self.outputs.get_or_insert_default()).push(ReplayedOutput {
                key,
                clock_ms,
                value,
            });
        }
        Ok(())
    }

    fn stored_state(&self, object_id: &str) -> Result<Option<ObjectState>, Failure> {
        let row = self
            .task
            .store()
            .get(&row_key(OBJECT, object_id.as_bytes()))?;
        view::stored_state::<S>(object_id, &row.unwrap_or_default()).map_err(broken)
    }

    fn commit(&mut self) -> Result<(), Failure> {
        let Some(epoch) = self.task.close_epoch() else {
            return Ok(());
        };
        match self.outputs {
            Some(_) => self.keep_outputs(&epoch)?,
            None => self.keep_incidents(&epoch)?,
        }
        self.output_times.clear();
        self.position += 1;
        epoch.apply_to(self.task.store(), self.position)?;
        drop(epoch);
        self.task.committed();
        Ok(())
    }

    fn keep_incidents(&mut self, epoch: &TaskEpoch) -> Result<(), Failure> {
        let has_routines = S::Verdict::all().iter().any(|verdict| verdict.is_routine());
        let states = Schema::parse(0, STATE)?;
        for (output, &clock_ms) in epoch.outputs.iter().zip(&self.output_times) {
            match (output.to, output.value) {
                (Destination::States, Some(value)) if has_routines => {
                    self.routines
                        .add::<S::Verdict>(states.read(&value[wire::HEADER_LEN..])?);
                }
                (Destination::States, None) => {
                    let object_id = String::from_utf8_lossy(output.key.unwrap_or_default());
                    self.routines.end(&object_id, clock_ms);
                }
                (Destination::DeadLetters(_), _) => self.found.rejected += 1,
                (Destination::Archive, Some(value)) => {
                    let IncidentEvent {
                        object_id,
                        event,
                        incident,
                        ..
                    } = self.events.read(&value[wire::HEADER_LEN..])?;
                    if matches!(event, Event::Began | Event::Taken) {
                        self.open.insert(incident.id, object_id);
                    } else {
                        self.open.remove(&incident.id);
                        self.found.incidents.push((object_id, incident));
                    }
                }
                // A record for another partition is in the topic already, because the service has forwarded it.
                _ => {}
            }
        }
        Ok(())
    }

    /// Lets the time pass until `until_ms`, and returns the result.
    ///
    /// # Errors
    /// The store or the scenario fails.
    pub fn finish(mut self, until_ms: i64) -> Result<ReplayEvent, Failure> {
        self.task.time_mut().clock.end_copies();
        self.advance_to(until_ms)?;
        self.commit()?;
        for object_id in std::mem::take(&mut self.open).into_values() {
            let state = self.stored_state(&object_id)?;
            let incident = state.and_then(|state| state.incident);
            self.found
                .incidents
                .extend(incident.map(|incident| (object_id, incident)));
        }
        self.found.incidents.extend(self.routines.into_incidents());
        Ok(self.found)
    }
}
