//! Test drivers, which run the real task of a scenario or of another processor without a broker. The test controls the
//! time.
//!
//! The types of states and of operators' commands are in [`engine::schema`](crate::schema).
//!
//! For example, with a scenario that decides by majority whether a site is down:
//!
//! ```
//! # use engine::{serde::{Deserialize, Serialize}, scenario::{Decision, Opinion, Scenario, Verdict, majority}};
//! # #[derive(Clone, Serialize, Deserialize)]
//! # #[serde(crate = "engine::serde")]
//! # struct Report { site: String, agent: String, at_ms: i64, is_down: bool }
//! # #[derive(Debug, Clone, Copy, PartialEq, Eq)]
//! # enum Site { Up, Down }
//! # impl Verdict for Site {
//! #     const ALL: &'static [Self] = &[Self::Up, Self::Down];
//! #     fn name(self) -> &'static str { ["UP", "DOWN"][self as usize] }
//! # }
//! # struct Sites(majority::Rules);
//! # impl Scenario for Sites {
//! #     const NAME: &'static str = "sites";
//! #     const REPORT_SCHEMA: &'static str = r#"{"type": "record", "name": "SiteReport", "fields": [
//! #         {"name": "site", "type": "string"}, {"name": "agent", "type": "string"},
//! #         {"name": "at_ms", "type": "long"}, {"name": "is_down", "type": "boolean"}]}"#;
//! #     type Report = Report;
//! #     type Read<'r> = Report;
//! #     type Verdict = Site;
//! #     type Tally = majority::Count<Site>;
//! #     type Rules = majority::Rules;
//! #     fn new(rules: majority::Rules) -> Self { Self(rules) }
//! #     fn opinion<'r>(&self, report: &'r Report) -> Opinion<'r, Site> {
//! #         let verdict = if report.is_down { Site::Down } else { Site::Up };
//! #         Opinion::new(&report.site, &report.agent, verdict, report.at_ms)
//! #     }
//! #     fn freshness_ms(&self) -> i64 { self.0.freshness_ms() }
//! #     fn decide(&self, tally: &Self::Tally) -> Decision<Site> { self.0.decide(tally) }
//! # }
//! # const NOW: i64 = 1_700_000_000_000;
//! use engine::testing::{Random, TestDriver, compare};
//!
//! let report = |agent: &str, at_ms, is_down| {
//!     Report { site: "a.example".into(), agent: agent.into(), at_ms, is_down }
//! };
//! let sites = || Sites::new(majority::Rules::default());
//!
//! let mut driver = TestDriver::new(sites(), NOW);
//! driver.report("a.example", &report("probe-1", NOW, true));
//! driver.report("a.example", &report("probe-2", NOW, true));
//! assert_eq!(driver.state("a.example").unwrap().verdict, "DOWN");
//!
//! // The votes expire. This change is lost in a crash, and happens again.
//! driver.advance_to(NOW + 60_000);
//! driver.crash();
//! driver.advance_to(NOW + 60_001);
//! let transitions = driver.transitions();
//! let verdicts: Vec<_> = transitions.iter().map(|(_, state)| &*state.as_ref().unwrap().verdict).collect();
//! assert_eq!(verdicts, ["UNDETERMINED", "DOWN", "UNDETERMINED"]);
//! assert!(driver.dead_letters().is_empty());
//!
//! // In random histories, the verdict must be the one that a simple model returns.
//! let random = |random: &mut Random, agent: &str, at_ms| report(agent, at_ms, random.pick(&[true, false]));
//! compare(sites, random, |facts| {
//!     let down = facts.reports.iter().filter(|report| report.is_down).count();
//!     match facts.reports.len() {
//!         0 | 1 => "UNDETERMINED",
//!         all if 2 * down == all => "UNDETERMINED",
//!         all if 2 * down > all => "DOWN",
//!         _ => "UP",
//!     }
//! });
//! ```

use std::{borrow::Cow, collections::BTreeMap, sync::Arc};

use common::{
    avro::{self, Encoder, registry::Registry, wire},
    schema::{
        self, CheckFields, ClearAcknowledgement, ClearOverride, ClearSilence, Command,
        DeleteObject, IncidentEvent, ObjectState, SetAcknowledgement, SetSilence, SetState,
    },
};
use streams::task::epoch::Destination;
use voting::{
    object::StoredObject,
    processor::{Codecs, ScenarioProcessor, routine::Routine, view},
    scenario::{Scenario, checked_opinion},
};

mod histories;
mod log;
mod needed;
pub(crate) mod processor;
mod rules;
#[doc(hidden)]
pub mod twin;

pub use histories::{Facts, Random, compare};
#[doc(hidden)]
pub use needed::assert_agents_for_alarm;
pub use processor::ProcessorDriver;
use processor::{STATE, as_json};
pub use rules::rules;

pub(crate) const REPORT: u32 = 1;
const INCIDENT_EVENT: u32 = 11;
const REPORT_WITH_CHECK: u32 = 12;
const REPORT_WITH_WINDOW: u32 = 19;

/// The schema id of the command at this position of [`schema::COMMAND_SCHEMAS`]. Tests rely on the first seven ids.
fn command_id(index: usize) -> u32 {
    let later = || u32::try_from(index + 20).expect("few commands");
    [2, 3, 7, 8, 9, 10, 4]
        .get(index)
        .copied()
        .unwrap_or_else(later)
}

/// Maximum clock skew of agents that the driver accepts, in ms. It is the default of the service.
pub const MAX_SKEW_MS: i64 = 10_000;

/// One partition of a scenario, without Kafka: a [`ProcessorDriver`] that also knows reports, commands and states.
pub type TestDriver<S> = ProcessorDriver<ScenarioProcessor<S>, ForScenario>;

/// The `Kind` of a [`TestDriver`].
#[doc(hidden)]
pub enum ForScenario {}

impl<S: Scenario> TestDriver<S> {
    /// Creates a driver that starts at `now_ms` (since 1970).
    ///
    /// # Panics
    /// Panics if the scenario's schema is invalid.
    #[must_use]
    pub fn new(scenario: S, now_ms: i64) -> Self {
        Self::with_shared(scenario, voting::scenario::SharedFlags::default(), now_ms)
    }

    /// Creates the scenario as the service does with these flags, such as `--quorum=3`, and a driver for it. Unlike
    /// [`Self::new`] with [`rules()`], this also applies `--weight` for the scenario.
    ///
    /// # Panics
    /// Panics if the service would refuse the flags, or if the scenario's schema is invalid.
    #[must_use]
    #[track_caller]
    pub fn with_flags(flags: &[&str], now_ms: i64) -> Self {
        let (rules, shared) = rules::parse::<S>(flags);
        Self::with_shared(S::new(rules), shared, now_ms)
    }

    fn with_shared(scenario: S, flags: voting::scenario::SharedFlags, now_ms: i64) -> Self {
        let registry = Registry::offline();
        let schema = |id, text| registry.remember(id, text).expect("a record schema");
        schema(REPORT, S::report_schema());
        for (index, text) in schema::COMMAND_SCHEMAS.iter().enumerate() {
            schema(command_id(index), text);
        }
        let events = Encoder::new(schema(INCIDENT_EVENT, schema::INCIDENT_EVENT));
        let state = Encoder::new(schema(STATE, schema::STATE));
        let codecs = Codecs::new(state).expect("a record schema");
        registry
            .remember(REPORT_WITH_CHECK, codecs.checks().schema())
            .expect("a record schema");
        registry
            .remember(REPORT_WITH_WINDOW, codecs.checks().window_schema())
            .expect("a record schema");
        let codecs = Arc::new(codecs.with_registry(registry.clone()).with_archive(events));
        let scenario = Arc::new(scenario);
        let create = move || {
            ScenarioProcessor::new(Arc::clone(&scenario), Arc::clone(&codecs), MAX_SKEW_MS)
                .with_flags(&flags)
        };
        Self::with_registry(registry, create, now_ms, describe)
    }

    /// Object id, agent id, time and sequence number of a report.
    fn read(&self, report: &S::Report) -> (String, String, i64, i64) {
        let value = self.encode(REPORT, report);
        let (id, datum) = wire::split(&value).expect("a framed value");
        let writer = self.schemas.0.known(id).expect("a driver's schema");
        let mut scratch = Vec::new();
        let processor = self.processor();
        let read = processor.codecs.read(&writer, datum, &mut scratch);
        let read = read.expect("a report");
        let vote = checked_opinion(&*processor.scenario, &read).expect("a valid report");
        let (object_id, agent_id) = (vote.object_id.to_owned(), vote.agent_id.to_owned());
        (object_id, agent_id, vote.observed_at_ms, vote.sequence)
    }

    /// Processes a report about `object_id`.
    pub fn report(&mut self, object_id: &str, report: &S::Report) {
        let value = self.encode(REPORT, report);
        self.raw(Some(object_id.as_bytes()), Some(&value));
    }

    /// Processes a report about `object_id` that names its check, or says when its trouble began or how long it holds.
    pub fn report_check(&mut self, object_id: &str, report: &S::Report, check: &CheckFields) {
        let value = self.with_check(&self.encode(REPORT, report), check);
        self.raw(Some(object_id.as_bytes()), Some(&value));
    }

    fn with_check(&self, report: &[u8], check: &CheckFields) -> Vec<u8> {
        let id = check
            .event_window_ms
            .map_or(REPORT_WITH_CHECK, |_| REPORT_WITH_WINDOW);
        self.processor().codecs.checks.append(report, check, id)
    }

    /// Commits, and restarts the task as with `--forget-after`. The time is in ms.
    pub fn restart_with_forget_after(&mut self, forget_after_ms: i64) {
        self.restart_with(move |processor| processor.with_forget_after(Some(forget_after_ms)));
    }

    /// Processes any command of an operator. A command for the whole partition is also committed.
    pub fn command<C: Command>(&mut self, command: &C) {
        let value = self.encode_command(command);
        self.raw(Some(command.object_id().as_bytes()), Some(&value));
        if [
            schema::MuteAgent::INDEX,
            schema::UnmuteAgent::INDEX,
            schema::SetPatternSilence::INDEX,
        ]
        .contains(&C::INDEX)
        {
            self.commit();
            self.fire();
        }
    }

    /// The value of the record with this command.
    #[doc(hidden)]
    pub fn encode_command<C: Command>(&self, command: &C) -> Vec<u8> {
        self.encode(command_id(C::INDEX), command)
    }

    /// Processes an operator's command to override the state.
    pub fn set_state(&mut self, command: &SetState) {
        self.command(command);
    }

    /// Processes an operator's command to end the override.
    pub fn clear_override(&mut self, object_id: &str) {
        let command = ClearOverride {
            object_id: object_id.to_owned(),
            operator: None,
            issued_at_ms: self.now_ms,
        };
        self.command(&command);
    }

    /// Processes an operator's command to acknowledge an object.
    pub fn set_acknowledgement(&mut self, command: &SetAcknowledgement) {
        self.command(command);
    }

    /// Processes an operator's command to end the acknowledgement.
    pub fn clear_acknowledgement(&mut self, object_id: &str) {
        let command = ClearAcknowledgement {
            object_id: object_id.to_owned(),
            operator: None,
            issued_at_ms: self.now_ms,
        };
        self.command(&command);
    }

    /// Processes an operator's command to silence an object.
    pub fn set_silence(&mut self, command: &SetSilence) {
        self.command(command);
    }

    /// Processes an operator's command to end the silence.
    pub fn clear_silence(&mut self, object_id: &str) {
        let command = ClearSilence {
            object_id: object_id.to_owned(),
            operator: None,
            issued_at_ms: self.now_ms,
        };
        self.command(&command);
    }

    /// Processes an operator's command to delete an object.
    pub fn delete(&mut self, object_id: &str) {
        let command = DeleteObject {
            object_id: object_id.to_owned(),
            operator: None,
            issued_at_ms: self.now_ms,
        };
        self.command(&command);
    }

    /// Commits, and returns the states published since the last call. `None` means that the object was deleted.
    ///
    /// # Panics
    /// Panics if an output is not a state.
    pub fn transitions(&mut self) -> Vec<(String, Option<ObjectState>)> {
        self.outputs()
    }

    /// Commits, and returns the records that were written to the incidents topic since the last call.
    ///
    /// # Panics
    /// Panics if such a record is not an event.
    pub fn incident_events(&mut self) -> Vec<IncidentEvent> {
        self.take_values(|to| to == Destination::Archive)
    }

    /// The committed row of an object, decoded. Like a query, it accepts any spelling of the id.
    ///
    /// # Panics
    /// Panics if the store fails.
    #[must_use]
    pub fn stored(&self, object_id: &str) -> Option<StoredObject> {
        Some(StoredObject::decode(&self.find(object_id)?.1).expect("a row"))
    }

    /// The id under which an object is stored, and its row.
    fn find(&self, object_id: &str) -> Option<(String, Vec<u8>)> {
        let get = |id: Cow<'_, str>| {
            let row = self.row(&id)?;
            Some((id.into_owned(), row))
        };
        get(object_id.into()).or_else(|| get(voting::processor::keys::key_of::<S>(object_id)))
    }

    /// Commits, and returns the state of an object as a query would.
    ///
    /// # Panics
    /// Panics if the store fails.
    #[must_use]
    pub fn state(&mut self, object_id: &str) -> Option<ObjectState> {
        self.commit();
        let (object_id, row) = self.find(object_id)?;
        let processor = self.processor();
        let codecs = &processor.codecs;
        let state = view::state(&*processor.scenario, codecs, &object_id, &row, self.now_ms);
        state.expect("a row")
    }

    /// The same as [`Self::state`].
    #[must_use]
    pub fn object_state(&mut self, object_id: &str) -> Option<ObjectState> {
        self.state(object_id)
    }

    /// Commits, and returns the number of additional votes that each verdict needs, as the API does. The result is
    /// empty if the object does not exist, or if votes are not verdicts.
    ///
    /// # Panics
    /// Panics if the store fails.
    #[must_use]
    pub fn votes_needed(&mut self, object_id: &str) -> BTreeMap<&'static str, Option<u32>> {
        self.commit();
        let Some((_, row)) = self.find(object_id) else {
            return BTreeMap::new();
        };
        let scenario = self.processor().scenario;
        view::votes_needed(&*scenario, &row, self.now_ms).expect("a row")
    }

    /// When the [routine](common::schema::Verdict::is_routine) verdict of an object ends unless agents report again, in ms
    /// since 1970. `None` if the object has no such verdict, or it has no end.
    ///
    /// # Panics
    /// Panics if the stored row cannot be read.
    pub fn routine_until_ms(&mut self, object_id: &str) -> Option<i64> {
        self.commit();
        let ((_, row), processor) = (self.find(object_id)?, self.processor());
        let routine = Routine::read(
            &*processor.scenario,
            &processor.codecs,
            object_id,
            &row,
            self.now_ms,
        );
        routine.expect("a row")?.until_ms
    }
}

/// Describes a state by its verdict, and other records by their fields.
fn describe(schema: &avro::Schema, datum: &[u8]) -> String {
    if schema.id == INCIDENT_EVENT
        && let Ok(event) = schema.read::<IncidentEvent>(datum)
    {
        return format!("the incident of {}: {:?}", event.object_id, event.event);
    }
    if schema.id != STATE {
        return as_json(schema, datum);
    }
    let state: ObjectState = schema.read(datum).expect("a state");
    format!("{} ({:?})", state.verdict, state.basis)
}
