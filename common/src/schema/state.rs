//! The state of an object.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    Acknowledgement, Basis, Cause, Evidence, Fields, Incident, Override, Severity, Silence, Vote,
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
}

impl ObjectState {
    /// While an alarm is held, the first clause of [`Self::why`] ends with these words. The page looks for them, too.
    #[doc(hidden)]
    pub const HELD: &str = "is held until an operator releases it";
    /// After a release, [`Self::why`] begins with these words.
    #[doc(hidden)]
    pub const RELEASED: &str = "released by ";

    /// Does the object have an alarm that only an operator can end? An override or a more serious verdict may hide it.
    #[must_use]
    pub fn is_held(&self) -> bool {
        let first_clause = self.why.as_deref().and_then(|why| why.split("; ").next());
        first_clause.is_some_and(|clause| clause.ends_with(Self::HELD))
    }

    /// Is the object normal because an operator has recently released its alarm?
    #[must_use]
    pub fn is_released(&self) -> bool {
        let why = self.why.as_deref();
        why.is_some_and(|why| why.starts_with(Self::RELEASED))
    }
}
