//! The state of an object.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    Acknowledgement, Basis, Cause, Evidence, Fields, Incident, Override, Severity, Silence, Vote,
    legacy,
};

/// The trusted state of one object, published at every transition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename = "State")]
pub struct ObjectState {
    /// Id of the object.
    pub object_id: String,
    /// Name of the scenario that decided, such as `site-attack`.
    pub scenario: String,
    /// One of the scenario's verdicts, or [`UNDETERMINED`](super::UNDETERMINED).
    pub verdict: String,
    /// The verdict before this transition; `None` for the first state of an object.
    pub previous_verdict: Option<String>,
    /// How the verdict was decided.
    pub basis: Basis,
    /// What changed the state.
    pub cause: Cause,
    /// When the service made this transition, in ms since 1970.
    pub since_ms: i64,
    /// Number of this transition: the object's first one is 1.
    pub version: i64,
    /// The fresh votes from which this state was decided, ordered by agent id.
    pub votes: Vec<Vote>,
    /// The operator's override that is in force, if any.
    #[serde(rename = "override")]
    pub override_: Option<Override>,
    /// How serious the verdict is. `None` if it is [`UNDETERMINED`](super::UNDETERMINED). Old records may lack it.
    #[serde(default)]
    pub severity: Option<Severity>,
    /// What the agents measured; `None` if the scenario does not read measurements from reports.
    #[serde(default)]
    pub evidence: Option<Evidence>,
    /// The acknowledgement that is in force, if any.
    #[serde(default)]
    pub acknowledgement: Option<Acknowledgement>,
    /// The silence that is in force, if any.
    #[serde(default)]
    pub silence: Option<Silence>,
    /// Since when the object has had its verdict, in ms since 1970. Unlike [`Self::since_ms`], an acknowledgement does
    /// not change it. Old records may lack it.
    #[serde(default)]
    pub verdict_since_ms: Option<i64>,
    /// The open incident. Its end is not a transition: it is over at [`Incident::over_ms`], unless a later state says
    /// otherwise. Old records may lack it.
    #[serde(default)]
    pub incident: Option<Incident>,
    /// Why the votes have this result, in the scenario's words, such as `median 217, HIGH from 200`.
    #[serde(default)]
    pub why: Option<String>,
    /// The unit of the measurements in the evidence and the incident, such as `ms`. `None` means [`PER_SECOND`](super::PER_SECOND).
    #[serde(default)]
    pub unit: Option<String>,
    /// Set if the fresh votes would change the verdict, but it is kept after an outage. This is the end of the grace
    /// period, in ms since 1970.
    pub kept_until_ms: Option<i64>,
    /// The fields that the scenario adds; `None` if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fields: Option<Fields>,
    /// The step that has decided the verdict. Old records may lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<VerdictReason>,
    /// `None` unless some of the `fields` are links, or do not describe the problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub field_roles: Option<super::FieldRoles>,
}

/// The step that has decided a verdict. Later releases can add reasons.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
#[non_exhaustive]
pub enum VerdictReason {
    /// The scenario's rule has decided from the reports that count.
    Rule,
    /// The rule has found the object normal, but only from the ends of alerts. No agent has reported its health.
    AlertsEnded,
    /// The verdict is kept, because one monitor has ended its alert while another agent still reports the problem.
    AlertStillOpen,
    /// The object would be normal only because agents of its incident have fallen silent.
    AgentsSilent,
    /// The verdict is kept, because agents could not report during an outage.
    KeptAfterOutage,
    /// An operator has dismissed or released the alarm.
    Dismissed,
    /// An alarm stays until an operator releases it. An override or a more serious verdict may hide it.
    Held,
    /// An operator has set the verdict.
    Override,
}

crate::avro::put::enums!(VerdictReason);

impl ObjectState {
    /// Does the object have an alarm that only an operator can end? An override or a more serious verdict may hide it.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.reason.or_else(|| legacy::reason_of(self)) == Some(VerdictReason::Held)
    }

    /// Is the object normal because an operator has dismissed or released its alarm?
    #[must_use]
    pub fn is_released(&self) -> bool {
        self.reason.or_else(|| legacy::reason_of(self)) == Some(VerdictReason::Dismissed)
    }
}
