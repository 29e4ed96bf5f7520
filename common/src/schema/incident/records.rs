//! An incident, and the records of the topic `<application>.incidents`. The rules are in [`crate::schema::incident`].
//!
//! Stored rows contain the parts of an [`Incident`], too: a new field or a new order of variants needs a new layout of rows.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    avro::put,
    schema::{IncidentDetails, Severity, number::join_rate},
};

/// Avro schema of [`IncidentEvent`].
pub const INCIDENT_EVENT: &str = include_schema!("incident-event.avsc");
/// Avro schema of [`IncidentMessage`].
pub const INCIDENT_MESSAGE: &str = include_schema!("incident-message.avsc");
/// Avro schema of [`RulesInForce`].
pub const RULES_IN_FORCE: &str = include_schema!("rules-in-force.avsc");
/// Avro schema of [`RuleFile`].
pub const RULE_FILE: &str = include_schema!("rule-file.avsc");

/// An alarm with its pauses. It is over when the object has been normal for some time, by default a minute.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Incident {
    /// Names the incident in the API and in the incidents topic.
    pub id: String,
    /// The verdict of the most serious alarm.
    pub verdict: String,
    /// How serious the most serious alarm was.
    pub severity: Severity,
    /// Where the incident stands.
    pub phase: Phase,
    /// When the phase began, in ms since 1970.
    pub phase_since_ms: i64,
    /// Which agent saw it first, and when. `None` if that is not known, or if only an operator raised the alarm.
    pub first_report: Option<FirstReport>,
    /// When the verdict became an alarm, in ms since 1970.
    pub began_ms: i64,
    /// When the verdict became normal, in ms since 1970. `None` while the alarm goes on or may go on.
    pub ended_ms: Option<i64>,
    /// When the incident is over unless the alarm comes back, in ms since 1970. `None` unless the phase is
    /// [`Phase::Fading`], [`Phase::Calm`] or [`Phase::Over`].
    pub over_ms: Option<i64>,
    /// The highest measurement, if the scenario reads measurements from reports.
    pub peak: Option<Peak>,
    /// How many pauses the incident has had.
    pub pause_count: i64,
    /// The last 20 pauses, the oldest first.
    pub pauses: Vec<Pause>,
    /// The first 20 agents that reported trouble.
    pub agents: Vec<String>,
    /// Who has taken the incident, and when.
    pub taken: Option<Taken>,
    /// What the agents found, and what operators did. `None` if the incident began under a release before 0.10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<IncidentDetails>,
}

/// Where an incident stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Phase {
    /// The verdict is an alarm.
    Alarm,
    /// Too few agents report. The alarm may go on, and may be the reason for their silence.
    AgentsSilent,
    /// The votes are tied, so the alarm may go on.
    AgentsTied,
    /// An operator has set a normal verdict, and the agents still say alarm.
    SetToNormal,
    /// The verdict is normal only because votes have expired. No agent has reported since.
    Fading,
    /// The verdict is normal, and the alarm may come back.
    Calm,
    /// The incident has ended.
    Over,
}

/// The first report of trouble before an alarm. From then on, at least one agent reported trouble.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FirstReport {
    /// The agent that saw it first.
    pub agent_id: String,
    /// When the agent saw it, in ms since 1970.
    pub at_ms: i64,
}

/// The highest measurement of an incident.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Peak {
    /// The kind of trouble in the agent's words, such as `http-flood`.
    pub kind: Option<String>,
    /// The rate, rounded to a whole number; for site-attack, in requests per second.
    pub rate: Option<i64>,
    /// When the agent measured it, in ms since 1970.
    pub at_ms: i64,
    /// The rate as the agent sent it, if it is not a whole number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exact_rate: Option<f64>,
}

/// A rate is never NaN.
impl Eq for Peak {}

impl Peak {
    /// The rate, as the agent sent it.
    #[must_use]
    #[inline]
    pub fn measured(&self) -> Option<f64> {
        join_rate(self.rate, self.exact_rate)
    }
}

/// A time within an incident in which the verdict was normal, or the agents were silent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Pause {
    /// When the pause began, in ms since 1970.
    pub from_ms: i64,
    /// When the pause ended, in ms since 1970.
    pub until_ms: i64,
    /// Were the agents silent? Then the alarm may have gone on.
    pub agents_silent: bool,
}

/// The last acknowledgement of an incident. It stays when the acknowledgement expires, but not when an operator ends it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Taken {
    /// Name of the operator who took the incident.
    pub operator: Option<String>,
    /// The operator's note.
    pub note: Option<String>,
    /// When the service processed the acknowledgement, in ms since 1970.
    pub at_ms: i64,
}

/// What can happen to an incident.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Event {
    /// The incident has begun.
    Began,
    /// An operator has acknowledged the incident.
    Taken,
    /// The incident is over, because the object was normal for long enough.
    Over,
    /// The incident is over, because an operator has deleted the object.
    Deleted,
}

/// A record of the state service in the incidents topic. Its key is the id of the incident.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncidentEvent {
    /// Id of the object.
    pub object_id: String,
    /// What has happened.
    pub event: Event,
    /// When it happened, in ms since 1970.
    pub at_ms: i64,
    /// Name of the operator who took the incident or deleted the object.
    pub operator: Option<String>,
    /// The incident with its whole story until then.
    pub incident: Incident,
}

/// A record of the notifier in the incidents topic: a server has accepted a message. Its key is the id of the incident.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncidentMessage {
    /// Id of the incident.
    pub incident_id: String,
    /// A mail address, or the kind and host of a webhook. Never a secret.
    pub recipient: String,
    /// What the recipient was told, in words: `UNDER ATTACK`, `reminder`, `over`.
    pub news: String,
    /// When the server accepted the message, in ms since 1970.
    pub at_ms: i64,
}

/// A record of the incidents topic: the rules with which an instance has started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RulesInForce {
    /// Id of the instance.
    pub instance: String,
    /// When it started, in ms since 1970.
    pub started_ms: i64,
    /// The flags of the scenario and `incident-ends-after`, with their values: `quorum=2`.
    pub flags: Vec<String>,
}

/// A record of the incidents topic: the rule file of the [`RulesInForce`] with the same instance and time. It is a record of
/// its own, so that the flags are archived even if a read-only registry lacks this schema.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleFile {
    /// Id of the instance.
    pub instance: String,
    /// When it started, in ms since 1970.
    pub started_ms: i64,
    /// The content of the file.
    pub text: String,
}

put::enums!(Phase, Event);
put::record!(FirstReport: agent_id, at_ms);
put::record!(Peak: kind, rate, at_ms, exact_rate);
put::record!(Pause: from_ms, until_ms, agents_silent);
put::record!(Taken: operator, note, at_ms);
put::record!(
    Incident: id, verdict, severity, phase, phase_since_ms, first_report, began_ms, ended_ms, over_ms, peak,
    pause_count, pauses, agents, taken, details
);
