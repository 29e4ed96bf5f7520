//! Processes the past records of one partition again, with the code that a service runs. Nothing is published.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use common::{
    avro::{Schema, wire},
    schema::{Event, INCIDENT_EVENT, Incident, IncidentEvent},
};

use crate::{
    runtime::{
        store::{OBJECT, Store, StoreResources, row_key},
        task::{
            ProcessOutcome, Schemas, Task, TaskSettings, epoch::Destination, intake::SourceRecord,
            processor::Failure,
        },
    },
    voting::{
        agents::mutes::Mutes,
        processor::{ScenarioProcessor, view},
        scenario::general::Scenario,
    },
};

/// The task's changes are written to its store when they have this size, in bytes.
const EPOCH_BYTES: u64 = 4 << 20;
/// Number of records after which the size of the changes is checked.
const RECORDS_PER_CHECK: u32 = 1_000;

/// What a replay has found.
#[derive(Debug, Default)]
pub struct ReplayEvent {
    /// The incidents with their objects. Those that are open at the end have no `ended_ms`, unless they pause.
    pub incidents: Vec<(String, Incident)>,
    /// Number of records that became dead letters.
    pub rejected: u64,
}

/// A task whose clock follows its records.
pub struct Replay<S: Scenario> {
    task: Task<ScenarioProcessor<S>>,
    events: Schema,
    now_ms: i64,
    position: i64,
    unchecked: u32,
    /// The object of each open incident, by the id of the incident.
    open: BTreeMap<String, String>,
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
        let store = Store::open(
            &StoreResources::in_memory()?,
            Path::new("/replay"),
            "replay",
            partition,
        )?;
        Ok(Self {
            task: Task::new(partition, settings, processor, Arc::new(store), 0)?,
            events: Schema::parse(0, INCIDENT_EVENT)?,
            now_ms: 0,
            position: 0,
            unchecked: 0,
            open: BTreeMap::new(),
            found: ReplayEvent::default(),
        })
    }

    /// Begins with these mutes, whose commands are older than the first record.
    #[doc(hidden)]
    pub fn set_mutes(&mut self, mutes: &Mutes) {
        self.task.processor_mut().partition.set_mutes(mutes);
    }

    /// Processes a record at `at_ms`, or at the time of the previous record if that is later.
    ///
    /// # Errors
    /// The store or the scenario fails, or `schemas` does not answer at once.
    pub fn feed(
        &mut self,
        record: &SourceRecord<'_>,
        at_ms: i64,
        schemas: &mut impl Schemas,
    ) -> Result<(), Failure> {
        self.advance_to(at_ms)?;
        if let ProcessOutcome::NeedsSchema(id) = self.task.process(record, schemas, self.now_ms)? {
            return Err(broken(format!(
                "the schema registry does not answer for schema {id}"
            )));
        }
        if self.task.processor_mut().partition.has_new_mutes {
            // A mute reaches the stored objects after its commit.
            self.commit()?;
            while self.task.fire_timers(self.now_ms)? {}
        }
        self.unchecked += 1;
        if self.unchecked >= RECORDS_PER_CHECK {
            self.unchecked = 0;
            if self.task.pending().bytes >= EPOCH_BYTES {
                self.commit()?;
            }
        }
        Ok(())
    }

    /// Fires each timer at the time at which it is due.
    fn advance_to(&mut self, at_ms: i64) -> Result<(), Failure> {
        let at_ms = at_ms.max(self.now_ms);
        while self.task.next_timer_ms() <= at_ms {
            self.now_ms = self.now_ms.max(self.task.next_timer_ms());
            self.task.fire_timers(self.now_ms)?;
        }
        self.now_ms = at_ms;
        Ok(())
    }

    fn commit(&mut self) -> Result<(), Failure> {
        let Some(epoch) = self.task.close_epoch() else {
            return Ok(());
        };
        self.position += 1;
        epoch.apply_to(self.task.store(), self.position)?;
        for output in epoch.outputs.iter() {
            match (output.to, output.value) {
                (Destination::DeadLetters(_), _) => self.found.rejected += 1,
                (Destination::ARCHIVE, Some(value)) => {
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
        drop(epoch);
        self.task.committed();
        Ok(())
    }

    /// Lets the time pass until `until_ms`, and returns the result.
    ///
    /// # Errors
    /// The store or the scenario fails.
    pub fn finish(mut self, until_ms: i64) -> Result<ReplayEvent, Failure> {
        self.advance_to(until_ms)?;
        self.commit()?;
        for object_id in self.open.into_values() {
            let row = self
                .task
                .store()
                .get(&row_key(OBJECT, object_id.as_bytes()))?;
            let state = view::state::<S>(&object_id, &row.unwrap_or_default()).map_err(broken)?;
            let incident = state.and_then(|state| state.incident);
            self.found
                .incidents
                .extend(incident.map(|incident| (object_id, incident)));
        }
        Ok(self.found)
    }
}
