//! The processor that runs a scenario: it reads reports and commands, and publishes changes of the state.

use std::{cell::Cell, collections::BTreeMap, sync::Arc};

use common::{
    avro::{AvroError, Decoder, Encoder, registry::Registry},
    schema::{self, CheckCodec, IncidentEvent, MutesInForce, ObjectState, incident::CALM_FOR_MS},
};
use streams::task::{
    epoch::Outputs,
    hooks::{KeyOutputs, ProcessorRow, ProducerTime, TaskDuties, TaskProcessor},
    processor::{Context, Event, Failure, Reason, Rejected, Value as _},
    published::{Difference, Fingerprints},
    rules_id::RulesId,
};

use super::{
    agents::{
        activity::AgentActivity,
        signatures::{Keyring, count_signature_failure},
    },
    object::{Object, has_incident},
    processor::late::LateReports,
    scenario::{Scenario, checked_opinion, judge::Judge},
};
use crate::votes::first_report::TroubleThreshold;

mod catch_up;
pub mod census;
mod changes;
mod checks;
mod clocks;
mod commands;
mod copies;
mod evidence;
mod expiry;
mod findings;
mod forgetting;
mod hold;
mod incident_details;
mod incidents;
pub mod keys;
pub mod late;
pub mod lost_voters;
mod mutes;
mod new_rules;
mod partition;
mod reconcile;
pub(super) mod repair;
mod report_fields;
mod reports;
pub mod routine;
mod silences;
mod update;
pub mod view;

pub use clocks::check_time;

/// By default, a report counts for at most a week, whatever it says; in ms.
const MAX_VALIDITY_MS: i64 = 7 * 86_400_000;

/// Decodes the records of the input topic and encodes states. Shared by all tasks.
#[derive(Debug)]
pub struct Codecs<S: Scenario> {
    pub(crate) report: Decoder<S::Report>,
    /// Reads and writes the fields of checks.
    pub checks: CheckCodec,
    commands: commands::CommandDecoders,
    /// Encodes the records of the states topic.
    pub state: Encoder<ObjectState>,
    /// `None` if the application has no archive of incidents.
    pub(crate) events: Option<Encoder<IncidentEvent>>,
    /// `None` if mutes are not archived.
    pub(crate) mutes: Option<Encoder<MutesInForce>>,
    /// Finds the schemas of stored reports.
    pub(crate) registry: Option<Registry>,
}

impl<S: Scenario> Codecs<S> {
    /// Creates the codecs. `state` encodes the published states.
    ///
    /// # Errors
    /// Fails if the scenario's report schema is invalid.
    pub fn new(state: Encoder<ObjectState>) -> Result<Self, AvroError> {
        Ok(Self {
            report: Decoder::new(S::report_schema())?,
            checks: CheckCodec::new(S::report_schema())?,
            commands: commands::CommandDecoders::new()?,
            state,
            events: None,
            mutes: None,
            registry: None,
        })
    }

    /// Adds the registry that has looked up the schemas of reports. Without it, the state that begins an alarm has no
    /// evidence, because the reports of its votes cannot be read again.
    #[must_use]
    pub fn with_registry(mut self, registry: Registry) -> Self {
        self.registry = Some(registry);
        self
    }

    /// Adds the encoder of the incidents topic. Without it, states have incidents, but nothing is archived.
    #[must_use]
    pub fn with_archive(mut self, events: Encoder<IncidentEvent>) -> Self {
        self.events = Some(events);
        self
    }

    /// Adds the encoder with which mutes are written to the incidents topic.
    #[must_use]
    pub fn with_mute_archive(mut self, mutes: Encoder<MutesInForce>) -> Self {
        self.mutes = Some(mutes);
        self
    }

    /// Registers the schemas of reports and states at the schema registry, and creates the codecs.
    ///
    /// # Errors
    /// Fails if the scenario's report schema is invalid.
    pub async fn register(
        registry: &Registry,
        topics: &common::kafka::topics::TopicNames,
    ) -> Result<Self, AvroError> {
        let (_, state) = tokio::join!(
            registry.register_patiently(&topics.reports, S::report_schema()),
            registry.encoder(&topics.states, schema::STATE),
        );
        Ok(Self::new(state)?.with_registry(registry.clone()))
    }

    /// Reads and writes what reports say about their checks.
    #[must_use]
    pub fn checks(&self) -> &CheckCodec {
        &self.checks
    }

    /// The scenario, with these codecs for the reports that it reads.
    #[inline(always)]
    pub(crate) fn judge<'a>(&'a self, scenario: &'a S) -> Judge<'a, S> {
        Judge::new(scenario, &self.report, self.registry.as_ref())
    }

    /// Reads a report without copying its texts. `converted` is a buffer that the result may borrow.
    pub fn read<'r>(
        &self,
        writer: &common::avro::Schema,
        datum: &'r [u8],
        converted: &'r mut Vec<u8>,
    ) -> Result<S::Read<'r>, AvroError> {
        self.report.read(writer, datum, converted)
    }

    /// Decodes a stored report. `writer` is the schema that it was written with.
    ///
    /// # Errors
    /// Fails if the report cannot be resolved to the current schema.
    pub fn report(
        &self,
        writer: &common::avro::Schema,
        datum: &[u8],
    ) -> Result<S::Report, AvroError> {
        self.report.decode(writer, datum)
    }

    /// Checks a report as the processor does. Returns the ids of its object and its agent, and the time of its
    /// observation. `writer` is the schema with which the report was written.
    ///
    /// # Errors
    /// Says why the report would be refused.
    pub fn check(
        &self,
        scenario: &S,
        writer: &common::avro::Schema,
        datum: &[u8],
    ) -> Result<(String, String, i64), String> {
        self.read_ids(scenario, writer, datum)
            .map_err(|rejected| rejected.detail)
    }

    /// Like [`Self::check`], for a record that may be of another type than the scenario's reports.
    ///
    /// # Errors
    /// Says why the record would become a dead letter.
    pub fn identify(
        &self,
        scenario: &S,
        writer: &common::avro::Schema,
        datum: &[u8],
    ) -> Result<(String, String, i64), Rejected> {
        if writer.name != self.report.name() {
            let why = format!(
                "the record is a {}, but the reports of this scenario are called {}",
                writer.name,
                self.report.name()
            );
            return Err(Rejected::new(Reason::UnexpectedType, why));
        }
        self.read_ids(scenario, writer, datum)
    }

    fn read_ids(
        &self,
        scenario: &S,
        writer: &common::avro::Schema,
        datum: &[u8],
    ) -> Result<(String, String, i64), Rejected> {
        let mut scratch = Vec::new();
        let report = self.read(writer, datum, &mut scratch)?;
        let opinion = checked_opinion(scenario, &report);
        let opinion = opinion.map_err(|why| Rejected::new(Reason::Refused, why))?;
        Ok((
            opinion.object_id.to_owned(),
            opinion.agent_id.to_owned(),
            opinion.observed_at_ms,
        ))
    }
}

/// Processes the objects of one task.
pub struct ScenarioProcessor<S: Scenario> {
    /// The rules.
    pub scenario: Arc<S>,
    /// The encoders and decoders of its records.
    pub codecs: Arc<Codecs<S>>,
    pub(crate) max_skew_ms: i64,
    /// A report counts for at most this time, in ms.
    pub(crate) max_validity_ms: i64,
    /// An idle object is removed after this time, in ms.
    pub(crate) forget_after_ms: Option<i64>,
    rules: RulesId,
    /// From which number on a vote reports a problem.
    pub threshold: TroubleThreshold,
    /// From `--weight`, by agent.
    weights: BTreeMap<String, u32>,
    /// See [`TaskProcessor::set_new_rules`].
    new_rules_ms: Option<i64>,
    /// An incident is over when its object has been normal for this time, in ms.
    pub(crate) calm_for_ms: i64,
    /// When a late report may be logged again, in ms since 1970: a normal one, and one of trouble.
    pub(crate) warns_again_ms: [Cell<i64>; 2],
    pub(crate) late: Arc<LateReports>,
    /// When a report was last added to `late`, in ms since 1970.
    pub(crate) late_added_ms: Cell<i64>,
    pub(crate) partition: partition::PartitionState,
    pub(crate) activity: Option<Arc<AgentActivity>>,
    /// Set if all records need signatures.
    pub(crate) keys: Option<Arc<Keyring>>,
    /// Can a report be too old for its object, although it is its agent's newest? That needs `keys` or held verdicts. One flag
    /// for both saves each report a test.
    pub checks_report_age: bool,
    /// Without `keys`, these say whether commands need signatures.
    command_keys: Arc<Keyring>,
    /// Set by a replay for a record that the service has refused.
    pub(crate) ignores_records: bool,
}

impl<S: Scenario> ScenarioProcessor<S> {
    /// Creates a processor. Reports observed more than `max_skew_ms` in the future count from their arrival.
    #[must_use]
    pub fn new(scenario: Arc<S>, codecs: Arc<Codecs<S>>, max_skew_ms: i64) -> Self {
        Self {
            forget_after_ms: scenario.forget_after_ms(),
            max_validity_ms: MAX_VALIDITY_MS,
            rules: RulesId::default(),
            threshold: TroubleThreshold::new(scenario.trouble_from()),
            checks_report_age: !scenario.held_verdicts().is_empty(),
            weights: BTreeMap::new(),
            new_rules_ms: None,
            scenario,
            codecs,
            max_skew_ms,
            calm_for_ms: CALM_FOR_MS,
            warns_again_ms: [i64::MIN; 2].map(Cell::new),
            late: Arc::default(),
            late_added_ms: Cell::new(i64::MIN),
            partition: partition::PartitionState::default(),
            activity: None,
            keys: None,
            command_keys: Arc::default(),
            ignores_records: false,
        }
    }

    #[inline(always)]
    pub(crate) fn judge(&self) -> Judge<'_, S> {
        self.codecs.judge(&self.scenario)
    }

    /// Sets the weights of agents. They apply to each vote that the scenario leaves at the weight 1.
    #[must_use]
    pub fn with_weights(mut self, weights: BTreeMap<String, u32>) -> Self {
        self.weights = weights;
        self
    }

    /// Sets how long an object must be normal until its incident is over, in ms. The default is a minute.
    #[must_use]
    pub fn with_calm_for(mut self, calm_for_ms: i64) -> Self {
        self.calm_for_ms = calm_for_ms;
        self
    }

    /// Sets the longest time for which a report with `valid_until_ms` counts, in ms. The default is a week.
    #[must_use]
    pub fn with_max_validity(mut self, max_validity_ms: i64) -> Self {
        self.max_validity_ms = max_validity_ms;
        self
    }

    /// Removes objects that have had no fresh vote, override, silence or incident for this time, in ms. With `None`,
    /// [`Scenario::forget_after_ms`] decides.
    #[must_use]
    pub fn with_forget_after(mut self, forget_after_ms: Option<i64>) -> Self {
        self.forget_after_ms = forget_after_ms.or(self.scenario.forget_after_ms());
        self
    }

    /// Sets where the processor notes reports that are too old to count.
    #[must_use]
    pub fn with_late_reports(mut self, late: Arc<LateReports>) -> Self {
        self.late = late;
        self
    }

    /// Sets where the processor notes which agents it hears.
    #[must_use]
    pub fn with_activity(mut self, activity: Arc<AgentActivity>) -> Self {
        self.activity = Some(activity);
        self
    }

    /// With `keys`, records count only if they are signed with one of them.
    #[must_use]
    pub fn with_signatures(mut self, keys: Option<Arc<Keyring>>) -> Self {
        self.checks_report_age |= keys.is_some();
        self.keys = keys;
        self
    }

    /// Commands count only if an instance has signed them, from the time that `keys` name.
    #[must_use]
    pub fn with_signed_commands(mut self, keys: Arc<Keyring>) -> Self {
        self.command_keys = keys;
        self
    }

    /// Does not log reports that are too old to count.
    #[must_use]
    pub fn without_warnings(mut self) -> Self {
        self.warns_again_ms = [i64::MAX; 2].map(Cell::new);
        self
    }

    /// Sets the fingerprint of the rules, by which `verify` finds those that were in force.
    #[must_use]
    pub fn with_rules_id(self, rules_id: u64) -> Self {
        self.with_rules(RulesId::new(rules_id, 0))
    }

    /// Like [`Self::with_rules_id`], with the meaning of the rules.
    #[must_use]
    pub fn with_rules(mut self, rules: RulesId) -> Self {
        self.rules = rules;
        self
    }
}

impl<S: Scenario> TaskProcessor for ScenarioProcessor<S> {
    type Value = Object<S>;

    const TASK_DUTIES: TaskDuties = TaskDuties {
        stores_source_positions: true,
        awaits_stored_schemas: S::READS_REPORTS,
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
