//! Processes a log as a worker does: one epoch is being committed while the next one is filled.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use common::kafka::record::TopicRecord;
use streams::{
    kafka::headers::Headers,
    store::{OBJECT, Store, StoreResources, memory::MemoryPool},
    task::{
        Task, TaskSettings,
        epoch::{Destination, TaskEpoch},
        intake::TaskRecord,
        processor::Value as _,
        timers,
    },
};
use voting::{
    agents::changes::ChangeId, audit::changelog::input_record, object::Object,
    processor::ScenarioProcessor, scenario::Scenario,
};

use super::{NEW_RULES, Twins, log::original};
use crate::testing::{Random, processor::KnownSchemas};

pub(super) const CHANGELOG: &str = "changelog";
pub(super) const STATES: &str = "states";
pub(super) const INCIDENTS: &str = "incidents";
pub(super) const DEAD_LETTERS: &str = "dead-letters";

/// What a run has committed.
#[derive(Default)]
pub(super) struct TwinOutput {
    /// The records of all topics, with one sequence of offsets.
    pub(super) records: Vec<TopicRecord>,
    pub(super) objects: BTreeMap<Vec<u8>, Vec<u8>>,
}

struct TwinRun<S: Scenario> {
    task: Task<ScenarioProcessor<S>>,
    in_flight: Option<Arc<TaskEpoch>>,
    wall_ms: i64,
    output: TwinOutput,
}

impl<S: Scenario> TwinRun<S> {
    /// Does all that is due after the `last` processed record, and commits it.
    fn settle(&mut self, last: Option<&TopicRecord>) -> anyhow::Result<()> {
        while self.task.fire_due()? {}
        // As the next tick would, this makes a commit that tells `verify` that no timer is left.
        if let Some(last) = last {
            self.task.pass(&input_record(last));
        }
        self.commit()?;
        self.commit()?;
        Ok(())
    }

    /// Commits the closed epoch, and closes the next one.
    fn commit(&mut self) -> anyhow::Result<()> {
        self.wall_ms += 1;
        if let Some(epoch) = self.in_flight.take() {
            let records = &mut self.output.records;
            let rows = epoch
                .rows
                .iter()
                .map(|(key, row)| (CHANGELOG, Some(key), row));
            let outputs = epoch.outputs.iter().map(|output| match output.to {
                Destination::States => (STATES, output.key, output.value),
                Destination::Archive => (INCIDENTS, output.key, output.value),
                _ => (DEAD_LETTERS, output.key, output.value),
            });
            for (topic, key, value) in outputs.chain(rows) {
                records.push(TopicRecord {
                    topic: topic.to_owned(),
                    partition: 0,
                    offset: records.len().try_into()?,
                    timestamp_ms: Some(self.wall_ms),
                    key: key.map(<[u8]>::to_vec),
                    value: value.map(<[u8]>::to_vec),
                });
            }
            epoch.apply_to(self.task.store(), records.len().try_into()?)?;
            drop(epoch);
            self.task.committed();
        }
        self.in_flight = self.task.close_epoch();
        Ok(())
    }
}

/// Builds a store from a changelog. As after a bulk restore, it keeps the timers of replaced rows.
fn restore<S: Scenario>(records: &[TopicRecord]) -> anyhow::Result<Arc<Store>> {
    let store = Store::open(&StoreResources::in_memory()?, Path::new("/twin"), "twin", 0)?;
    for record in records.iter().filter(|record| record.topic == CHANGELOG) {
        let (key, row) = (
            record.key.as_deref().unwrap_or_default(),
            record.value.as_deref(),
        );
        let id = key.strip_prefix(&[OBJECT]);
        let timer = id.zip(timers::of_row(Object::<S>::timer_ms, key, row));
        let timer = timer.map(|(id, due_ms)| timers::row_key(due_ms, id));
        let timer = timer.as_deref().map(|key| (key, Some(&[][..])));
        store.apply([(key, row)].into_iter().chain(timer), record.offset, None)?;
    }
    Ok(Arc::new(store))
}

impl<S: Scenario> Twins<S> {
    fn task(
        &self,
        store: Arc<Store>,
        cache_bytes: usize,
        rules_id: u64,
    ) -> anyhow::Result<Task<ScenarioProcessor<S>>> {
        let offset = store.input_offset()?.unwrap_or(0);
        let settings = TaskSettings {
            objects: MemoryPool::of(cache_bytes),
            ..self.driver.settings.clone()
        };
        Ok(Task::new(
            0,
            settings,
            self.processor(rules_id),
            store,
            offset,
        )?)
    }

    /// Without `faults`, all that is due is done before each record, and there is one commit.
    pub(super) fn run(
        &self,
        log: &[TopicRecord],
        mut faults: Option<&mut Random>,
    ) -> anyhow::Result<TwinOutput> {
        let mut run = TwinRun {
            task: self.task(restore::<S>(&[])?, 1 << 20, 0)?,
            in_flight: None,
            wall_ms: 0,
            output: TwinOutput::default(),
        };
        let (mut schemas, mut next) = (KnownSchemas(self.driver.schemas.0.clone()), 0);
        // How often timers get a turn, in percent of the steps.
        let turns = faults
            .as_mut()
            .map_or(0, |random| random.pick(&[2, 10, 50]));
        let mut rules_id = 0;
        while let Some(record) = log.get(next).map(input_record) {
            if self.new_rules.is_some() && rules_id != NEW_RULES && next == log.len() / 2 {
                run.settle(log[..next].last())?;
                rules_id = NEW_RULES;
                run.task = self.task(Arc::clone(run.task.store()), 1 << 20, rules_id)?;
            }
            let at_ms = record.timestamp_ms.unwrap_or_default();
            run.wall_ms = run.wall_ms.max(at_ms);
            run.task.set_wall_clock(run.wall_ms);
            run.task.advance(if self.uses_wall_clock {
                run.wall_ms
            } else {
                at_ms
            });
            while faults.is_none() && run.task.fire_due()? {}
            let headers = Headers::of_copy(original(log, next));
            let record = TaskRecord::new(&record, &headers);
            let is_done = run.task.offer(&record, &mut schemas)?.is_none();
            next += usize::from(is_done);
            let Some(random) = &mut faults else {
                while run.task.fire_due()? {}
                continue;
            };
            if !is_done || random.below(100) < turns {
                run.task.fire_some(random.pick(&[1, 1, 2, 250]))?;
            }
            match random.below(400) {
                0..80 => run.commit()?,
                fault @ 80..88 => {
                    let cache_bytes = random.pick(&[1, 1 << 20]);
                    match fault {
                        80 => {
                            run.task = self.task(
                                restore::<S>(&run.output.records)?,
                                cache_bytes,
                                rules_id,
                            )?;
                        }
                        81..84 => {
                            run.task =
                                self.task(Arc::clone(run.task.store()), cache_bytes, rules_id)?;
                        }
                        _ => run.task.abandon(),
                    }
                    run.wall_ms += random.pick(&[100, 5_000, 300_000]);
                    (run.in_flight, next) = (None, run.task.committed_offset().try_into()?);
                }
                _ => {}
            }
        }
        run.settle(log.last())?;
        run.task.store().scan(&[OBJECT], |key, row| {
            let mut object = Object::<S>::decode(row).expect("a row");
            // It depends on how far the sweep had come.
            object.last_change = ChangeId::NONE;
            object.encode(run.output.objects.entry(key.to_vec()).or_default());
            true
        })?;
        Ok(run.output)
    }
}
