//! The processor that runs a scenario: it reads reports and commands, and publishes changes of the state.

use streams::task::{
    epoch::Outputs,
    hooks::{KeyOutputs, ProcessorRow, ProducerTime, TaskDuties, TaskProcessor},
    processor::{Context, Event, Failure, Value as _},
    published::{Difference, Fingerprints},
    rules_id::RulesId,
};

use crate::{
    agents::signatures::count_signature_failure,
    counting::clocks,
    object::{Object, has_incident},
    operators::commands,
    scenario::{Scenario, checked_opinion},
    update::partition,
};

mod catch_up;
pub mod census;
mod finish;
pub mod lost_voters;
mod new_rules;
mod reconcile;
pub(super) mod repair;
pub mod routine;
pub mod view;

pub use crate::{
    counting::clocks::check_time,
    update::{Codecs, ReportIds, ScenarioProcessor, keys},
};

impl<S: Scenario> TaskProcessor for ScenarioProcessor<S> {
    type Value = Object<S>;

    const TASK_DUTIES: TaskDuties = TaskDuties {
        stores_source_positions: true,
        dates_copies: true,
        ..TaskDuties::NONE
    };
    const FINGERPRINTS: Option<Fingerprints> = Some(Fingerprints {
        of_row: repair::of_row::<S>,
        of_output: repair::of_state,
    });

    fn process(
        &mut self,
        event: Event<'_>,
        context: &mut Context<'_, Object<S>>,
    ) -> Result<(), Failure> {
        let mut record = match event {
            Event::Timer { key, due_ms } => return self.catch_up(key, Some(due_ms), context),
            Event::Record(record) => record,
            _ => unreachable!("a scenario does not ask for raw records"),
        };
        if let Some(original) = context.original {
            self.date_copy(&record, original, context)?;
        }
        if self.partition.has_changes()
            || self.new_rules_ms.is_some()
            || self.threshold.is_set()
            || context.timers.is_due(context.now_ms)
        {
            self.catch_up(record.key, None, context)?;
        }
        if self.ignores_records {
            return Ok(());
        }
        if record.schema.name != self.codecs.report.name() {
            let (schema, datum) = record.schema.branch(record.datum);
            if schema.name != self.codecs.report.name() {
                let result = commands::process(self, &record, context);
                if let Err(Failure::Rejected(why)) = &result {
                    count_signature_failure(why, context.outputs);
                }
                return result;
            }
            record.schema = schema;
            record.datum = datum;
        }
        self.report(&record, context)
    }

    fn reconcile(
        &mut self,
        outputs: &KeyOutputs<'_>,
        context: &mut Context<'_, Object<S>>,
    ) -> Result<(), Failure> {
        reconcile::reconcile(self, outputs, context)
    }

    fn repair(
        &mut self,
        difference: &Difference,
        lost_since_ms: i64,
        context: &mut Context<'_, Object<S>>,
    ) -> Result<(), Failure> {
        repair::repair(self, difference, lost_since_ms, context)
    }

    fn producer_time(&self, schema: &common::avro::Schema, datum: &[u8]) -> Option<ProducerTime> {
        let (schema, datum) = schema.branch(datum);
        let mut scratch = Vec::new();
        if schema.name != self.codecs.report.name() {
            return None;
        }
        let report = self.codecs.read(schema, datum, &mut scratch).ok()?;
        let opinion = checked_opinion(&*self.scenario, &report).ok()?;
        Some(ProducerTime {
            at_ms: opinion.observed_at_ms,
            is_by_instance: clocks::is_dated_by_the_api(&opinion),
        })
    }

    fn awaits_stored_schemas(&self) -> bool {
        self.scenario.reads_reports()
    }

    fn revisits(&self) -> bool {
        self.watches_idle_objects() || !self.partition.is_done() || self.new_rules_ms.is_some()
    }

    fn revisit(&mut self, key: &[u8], context: &mut Context<'_, Object<S>>) -> Result<(), Failure> {
        self.catch_up_with_settings(key, context)
    }

    fn revisited(&mut self) {
        self.partition.end_sweep();
    }

    fn pending_change_ms(&self) -> Option<i64> {
        self.partition.pending_change_ms()
    }

    fn last_change_ms(&self) -> i64 {
        self.partition.last_change_ms()
    }

    fn settled(&mut self, at_ms: i64) {
        self.partition.remove_expired(at_ms);
    }

    fn identify_rules(&self) -> RulesId {
        self.rules
    }

    fn set_new_rules(&mut self, since_ms: Option<i64>) {
        self.new_rules_ms = since_ms;
    }

    fn needs_revisit(&self, row: &[u8], now_ms: i64) -> bool {
        // A damaged row counts, so that the task reads it and finds the error.
        self.watches_idle_objects() && self.is_neglected(row, now_ms)
            || self.new_rules_ms.is_some_and(|at_ms| {
                Object::decode(row).map_or(true, |one| new_rules::is_outdated(self, &one, at_ms))
            })
    }

    fn lacks_change(&self, key: &[u8], row: &[u8], now_ms: i64) -> bool {
        self.partition.is_ahead_of_row::<S>(key, row, now_ms)
    }

    fn is_urgent(&self, row: &[u8]) -> bool {
        has_incident(row)
    }

    fn load_row(&mut self, row: Option<&[u8]>) -> Result<(), String> {
        self.partition = partition::PartitionState::load(row)?;
        Ok(())
    }

    fn save_row(&mut self, outputs: &mut Outputs, now_ms: i64) -> Option<ProcessorRow> {
        self.partition
            .save(self.codecs.mutes.as_ref(), outputs, now_ms)
    }
}
