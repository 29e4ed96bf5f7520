//! The processor that runs a scenario: it reads reports and commands, and publishes changes of the state.

use std::{cell::Cell, sync::Arc};

use common::{
    avro::{Decoder, Encoder, Error as AvroError},
    incident::CALM_FOR_MS,
    registry::Registry,
    schema::{self, Cause, CommandDecoder, IncidentEvent, State},
    time::other_unit,
};

use super::{
    Opinion, commands, evidence,
    general::{Scenario, VoteValue as _},
    late::{LateReport, LateReports},
    object::{MAX_VOTES_BYTES, Object, VoteOutcome},
    update::ObjectUpdate,
};
use crate::{
    metrics::{REPORTS_IGNORED, TRANSITIONS, VOTES_EXPIRED},
    task::processor::{Context, Event, Failure, Processor, Reason, Record, Rejected},
};

/// Decodes the records of the source topic and encodes states. Shared by all tasks.
#[derive(Debug)]
pub struct Codecs<S: Scenario> {
    pub(super) report: Decoder<S::Report>,
    pub(super) commands: CommandDecoder,
    pub(super) state: Encoder<State>,
    /// `None` if the application has no archive of incidents.
    pub(super) events: Option<Encoder<IncidentEvent>>,
    /// Finds the schemas of stored reports.
    pub(super) registry: Option<Registry>,
}

impl<S: Scenario> Codecs<S> {
    /// Creates the codecs. `state` encodes the published states.
    ///
    /// # Errors
    /// Fails if the scenario's report schema is invalid.
    pub fn new(state: Encoder<State>) -> Result<Self, AvroError> {
        Ok(Self {
            report: Decoder::new(S::report_schema())?,
            commands: CommandDecoder::new()?,
            state,
            events: None,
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

    /// Registers the schemas of reports and states at the schema registry, and creates the codecs.
    ///
    /// # Errors
    /// Fails if the scenario's report schema is invalid.
    pub async fn register(
        registry: &Registry,
        topics: &common::topics::Names,
    ) -> Result<Self, AvroError> {
        let (_, state) = tokio::join!(
            registry.register_patiently(&topics.reports, S::report_schema()),
            registry.encoder(&topics.states, schema::STATE),
        );
        Ok(Self::new(state)?.with_registry(registry.clone()))
    }

    /// Reads a report without copying its texts. `converted` is a buffer that the result may borrow.
    pub(crate) fn read<'r>(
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
        let mut scratch = Vec::new();
        let report = self.read(writer, datum, &mut scratch);
        let report = report.map_err(|e| e.to_string())?;
        let opinion = scenario.opinion(&report)?;
        Ok((
            opinion.object_id.to_owned(),
            opinion.agent_id.to_owned(),
            opinion.observed_at_ms,
        ))
    }
}

/// Processes the objects of one task.
pub struct ScenarioProcessor<S: Scenario> {
    pub(crate) scenario: Arc<S>,
    pub(crate) codecs: Arc<Codecs<S>>,
    max_skew_ms: i64,
    /// An incident is over when its object has been normal for this time, in ms.
    pub(super) calm_for_ms: i64,
    pub(super) counters: Counters,
    /// When a late report may be logged again, in ms since 1970.
    warns_again_ms: Cell<i64>,
    late: Arc<LateReports>,
    /// When a report was last added to `late`, in ms since 1970.
    late_added_ms: Cell<i64>,
}

/// Metrics handles. They are looked up once, because a lookup takes longer than processing a report.
pub(super) struct Counters {
    pub(super) transitions: metrics::Counter,
    repeated: metrics::Counter,
    outdated: metrics::Counter,
    late: metrics::Counter,
    pub(super) expired: metrics::Counter,
}

impl<S: Scenario> ScenarioProcessor<S> {
    /// Creates a processor. Reports observed more than `max_skew_ms` in the future are rejected.
    #[must_use]
    pub fn new(scenario: Arc<S>, codecs: Arc<Codecs<S>>, max_skew_ms: i64) -> Self {
        Self {
            scenario,
            codecs,
            max_skew_ms,
            calm_for_ms: CALM_FOR_MS,
            warns_again_ms: Cell::new(i64::MIN),
            late: Arc::default(),
            late_added_ms: Cell::new(i64::MIN),
            counters: Counters {
                transitions: metrics::counter!(TRANSITIONS),
                repeated: metrics::counter!(REPORTS_IGNORED, "reason" => "repeated"),
                outdated: metrics::counter!(REPORTS_IGNORED, "reason" => "outdated"),
                late: metrics::counter!(REPORTS_IGNORED, "reason" => "late"),
                expired: metrics::counter!(VOTES_EXPIRED),
            },
        }
    }

    /// Sets how long an object must be normal until its incident is over, in ms. The default is a minute.
    #[must_use]
    pub fn with_calm_for(mut self, calm_for_ms: i64) -> Self {
        self.calm_for_ms = calm_for_ms;
        self
    }

    /// Sets where the processor notes reports that are too old to count.
    #[must_use]
    pub fn with_late_reports(mut self, late: Arc<LateReports>) -> Self {
        self.late = late;
        self
    }

    /// Does not log reports that are too old to count.
    #[must_use]
    pub fn without_warnings(self) -> Self {
        self.warns_again_ms.set(i64::MAX);
        self
    }

    fn report(
        &self,
        record: &Record<'_>,
        context: &mut Context<'_, Object<S>>,
    ) -> Result<(), Failure> {
        let mut scratch = Vec::new();
        let decoder = &self.codecs.report;
        let report = decoder.read::<S::Read<'_>>(record.schema, record.datum, &mut scratch);
        // The report is borrowed, because moving it out of the result would copy it.
        let report = report.as_ref().map_err(|e| Rejected::from(e.clone()))?;
        let opinion = self.scenario.opinion(report);
        let opinion = opinion.map_err(|why| Rejected::new(Reason::Refused, why))?;
        same_key::<S>(record.key, opinion.object_id)?;
        check_time(
            opinion.agent_id,
            opinion.observed_at_ms,
            context.now_ms,
            self.max_skew_ms,
        )?;
        let freshness_ms = self.scenario.freshness_ms();
        let (mut update, objects) = ObjectUpdate::begin(self, record.key, context);
        let entry = objects.entry(record.key)?;
        let new;
        let object = match entry.get() {
            Some(object) => object,
            None => {
                if let Some(key) = other_spelling::<S>(record.key, opinion.object_id) {
                    context.process_under(key);
                    return Ok(());
                }
                new = Object::default();
                &new
            }
        };
        let position = match object.check(&opinion) {
            VoteOutcome::Newer(position) => position,
            VoteOutcome::Repeated => {
                self.counters.repeated.increment(1);
                return Ok(());
            }
            VoteOutcome::Outdated => {
                self.counters.outdated.increment(1);
                return Ok(());
            }
        };
        if !object.has_room(position, opinion.agent_id, record.value) {
            return Err(full(opinion.agent_id).into());
        }
        let object = entry.get_mut_or(Object::default);
        let now_ms = update.now_ms;
        object.apply(position, &opinion, freshness_ms, now_ms, record.value);
        let expires_at_ms = opinion.observed_at_ms.saturating_add(freshness_ms);
        let expires_at_ms = Some(expires_at_ms).filter(|at| *at > now_ms);
        if expires_at_ms.is_none() {
            self.count_late(&opinion, now_ms);
        } else if !opinion.verdict.is_normal() {
            let measure = || self.scenario.measurement(report);
            if update.upgraded && !object.is_normal() {
                evidence::raise(&mut object.evidence, measure());
            }
            update.note_trouble(object, position, &opinion, measure);
        }
        update.finish(object, Cause::Vote, expires_at_ms);
        Ok(())
    }

    /// Counts a report that is too old for a vote. Logs one such report a minute.
    #[cold]
    fn count_late(&self, opinion: &Opinion<'_, S::Vote>, now_ms: i64) {
        self.counters.late.increment(1);
        // In a backlog, all reports are late. So note at most one in each ms.
        if self.late_added_ms.replace(now_ms) != now_ms {
            self.late.add(LateReport {
                agent_id: opinion.agent_id.to_owned(),
                object_id: opinion.object_id.to_owned(),
                age_ms: now_ms.saturating_sub(opinion.observed_at_ms),
                at_ms: now_ms,
            });
        }
        if now_ms >= self.warns_again_ms.get() {
            self.warns_again_ms.set(now_ms.saturating_add(60_000));
            tracing::warn!(
                agent_id = opinion.agent_id,
                object_id = opinion.object_id,
                age_s = now_ms.saturating_sub(opinion.observed_at_ms) / 1_000,
                "a report is older than --freshness and does not count: the agent's clock is behind, or the report \
                 has waited in Kafka"
            );
        }
    }

    fn timer(
        &self,
        key: &[u8],
        due_ms: i64,
        context: &mut Context<'_, Object<S>>,
    ) -> Result<(), Failure> {
        let (mut update, objects) = ObjectUpdate::begin(self, key, context);
        let entry = objects.entry(key)?;
        if entry.get().is_some_and(|o| o.timer_ms == Some(due_ms))
            && let Some(object) = entry.get_mut()
        {
            object.timer_ms = None;
            update.finish(object, Cause::Expiry, None);
            if object.is_empty() {
                entry.remove();
            }
        }
        Ok(())
    }
}

/// Rejects an observation from the future, and a time that is not in milliseconds.
///
/// # Errors
/// Says what is wrong with the time.
#[inline]
pub fn check_time(
    agent_id: &str,
    observed_at_ms: i64,
    now_ms: i64,
    max_skew_ms: i64,
) -> Result<(), Rejected> {
    if let Some(unit) = other_unit(observed_at_ms) {
        return Err(Rejected::new(
            Reason::Malformed,
            format!(
                "agent {agent_id} reported the time {observed_at_ms}, which seems to be in {unit}: \
                     it must be in milliseconds since 1970"
            ),
        ));
    }
    let ahead_ms = observed_at_ms.saturating_sub(now_ms);
    if ahead_ms <= max_skew_ms {
        return Ok(());
    }
    Err(Rejected::new(
        Reason::FromTheFuture,
        format!(
            "agent {agent_id} reported an observation {ahead_ms} ms in the future, more than the {max_skew_ms} ms allowed: check its clock"
        ),
    ))
}

fn full(agent_id: &str) -> Rejected {
    Rejected::new(
        Reason::ObjectTooLarge,
        format!(
            "with this report of agent {agent_id}, the reports of all agents would exceed the \
             {MAX_VOTES_BYTES} bytes that an object may hold: send smaller reports, or delete the object"
        ),
    )
}

#[inline(always)]
fn same_key<S: Scenario>(key: &[u8], object_id: &str) -> Result<(), Rejected> {
    match key == object_id.as_bytes() {
        true => Ok(()),
        false => is_canonical_key::<S>(key, object_id),
    }
}

#[cold]
fn is_canonical_key<S: Scenario>(key: &[u8], object_id: &str) -> Result<(), Rejected> {
    if key == S::canonical(object_id).as_bytes() {
        return Ok(());
    }
    let key = String::from_utf8_lossy(key);
    Err(Rejected::new(
        Reason::KeyMismatch,
        format!("the key is {key:?}, the object id in the value is {object_id:?}"),
    ))
}

/// Checks the key of a command. Returns `true` if the command will be processed under the canonical spelling of its
/// key.
pub(super) fn is_for_another_key<S: Scenario>(
    key: &[u8],
    object_id: &str,
    context: &mut Context<'_, Object<S>>,
) -> Result<bool, Failure> {
    same_key::<S>(key, object_id)?;
    if context.objects.entry(key)?.get().is_some() {
        return Ok(false);
    }
    let other = other_spelling::<S>(key, object_id);
    let is_other = other.is_some();
    if let Some(other) = other {
        context.process_under(other);
    }
    Ok(is_other)
}

/// Returns the canonical spelling of an object id if `key` has another spelling. Call this only if no object is stored
/// under `key`, because an existing object keeps its key.
fn other_spelling<S: Scenario>(key: &[u8], object_id: &str) -> Option<Vec<u8>> {
    let canonical = S::canonical(object_id);
    // The canonical spelling must be its own canonical spelling. Otherwise, the record would be forwarded forever.
    let is_final = canonical.as_bytes() != key && S::canonical(&canonical) == canonical;
    is_final.then(|| canonical.into_owned().into_bytes())
}

impl<S: Scenario> Processor for ScenarioProcessor<S> {
    type Value = Object<S>;

    fn process(
        &mut self,
        event: Event<'_>,
        context: &mut Context<'_, Object<S>>,
    ) -> Result<(), Failure> {
        let record = match event {
            Event::Timer { key, due_ms } => return self.timer(key, due_ms, context),
            Event::Record(record) => record,
        };
        if record.schema.name == self.codecs.report.name() {
            self.report(&record, context)
        } else {
            commands::process(self, &record, context)
        }
    }
}
