//! The Avro schemas of `schemas/`, and the Rust types for them.
//!
//! Each scenario has its own schema of reports. All other schemas are the same for all scenarios.

/// The text of a file in `schemas/`. `build.rs` finds that folder.
macro_rules! include_schema {
    ($file:literal) => {
        include_str!(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/",
            env!("SCHEMAS_FOLDER"),
            "/",
            $file
        ))
    };
}

use std::borrow::Cow;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::avro::put;

mod capability;
mod check;
mod commands;
mod fields;
#[doc(hidden)]
pub mod legacy;
mod mutes;
#[doc(hidden)]
pub mod number;
mod site_attack;
mod state;

// Only for the programs of this workspace.
#[doc(hidden)]
pub mod events;
#[doc(hidden)]
pub mod field_filter;
#[doc(hidden)]
pub mod incident;
#[doc(hidden)]
pub mod pattern;
#[doc(hidden)]
pub mod text_list;
#[doc(hidden)]
pub mod urls;
#[doc(hidden)]
pub use {capability::Capability, check::CheckCodec};

pub use check::{CheckFields, InvalidCheck};
pub use commands::*;
pub use fields::{FieldRoles, FieldValue, Fields};
#[doc(inline)]
pub use incident::details::{ActionKind, IncidentAction, IncidentDetails, VerdictChange};
pub use incident::findings::AgentFinding;
#[doc(inline)]
pub use incident::records::{
    Event, FirstReport, INCIDENT_EVENT, INCIDENT_MESSAGE, Incident, IncidentEvent, IncidentMessage,
    Pause, Peak, Phase, RULE_FILE, RULES_IN_FORCE, RuleFile, RulesInForce, Taken,
};
pub use mutes::{MUTES_IN_FORCE, Mute, MutesInForce};
pub use site_attack::{
    SITE_ATTACK_REPORT, SiteAttackReport, SiteAttackReportRead, SiteAttackVerdict,
};
pub use state::{ObjectState, VerdictReason};

/// Avro schema of [`ObjectState`].
pub const STATE: &str = include_schema!("state.avsc");
/// Avro schema of the records with which the state service lets time pass on its reports topic.
pub const TICK: &str = include_schema!("tick.avsc");
/// Avro schema of the records with which a service notes how far it has copied its source topic.
pub const SOURCE_POSITION: &str = include_schema!("source-position.avsc");
/// Avro schema of [`DeadLetter`].
pub const DEAD_LETTER: &str = include_schema!("dead-letter.avsc");

/// The key of the records in the incidents topic that say which rules and mutes are in force.
pub const RULES_KEY: &str = "rules";

/// The verdict of an object without a decision, because the votes are tied or there are too few fresh ones.
pub const UNDETERMINED: &str = "UNDETERMINED";

/// The unit of measurements, unless a scenario names another one.
pub const PER_SECOND: &str = "/s";

/// Shows a number with its unit: `8 ms`, `300/s`, `95%`.
#[must_use]
pub fn with_unit(number: impl std::fmt::Display, unit: &str) -> String {
    let has_space = unit.starts_with(char::is_alphabetic);
    format!("{number}{}{unit}", if has_space { " " } else { "" })
}

/// The verdicts of a scenario. Stores keep a verdict as its index in [`Self::ALL`]. So only append new verdicts, and
/// never reorder them.
pub trait Verdict: Copy + Eq + std::fmt::Debug + Send + Sync + 'static {
    /// All verdicts of the scenario, in a fixed order.
    const ALL: &'static [Self];

    /// [`Self::ALL`], unless the verdicts are known only at run time.
    #[must_use]
    #[inline]
    fn all() -> &'static [Self] {
        Self::ALL
    }

    /// Name of the verdict in states and in the API, such as `UNDER_ATTACK`.
    fn name(self) -> &'static str;

    /// How serious the verdict is. By default, the first verdict of [`Self::ALL`] is normal, and all others are
    /// critical.
    #[must_use]
    fn severity(self) -> Severity {
        match Self::all().first() {
            Some(first) if *first == self => Severity::Normal,
            _ => Severity::Critical,
        }
    }

    /// Is this a finding that needs no person, such as a ban? Its [severity](Self::severity) must be normal, so it begins no
    /// incident. Like an alarm, it can need a number of votes, and is in the list for firewalls. By default, no verdict is
    /// routine.
    #[must_use]
    fn is_routine(self) -> bool {
        false
    }

    /// Returns the verdict with this name, if the scenario has it.
    #[must_use]
    fn named(name: &str) -> Option<Self> {
        Self::all().iter().copied().find(|v| v.name() == name)
    }
}

/// A value that an agent can vote for: a [`Verdict`], or a number as `f64`.
pub trait VoteValue: Copy + PartialEq + std::fmt::Debug + Send + Sync + 'static {
    /// The index under which stores keep the value. A number that no index stands for is stored besides it.
    fn to_index(self) -> u8;

    /// The value with this index, if it exists.
    #[must_use]
    fn from_index(index: u8) -> Option<Self>;

    /// The value as a number; `None` for a verdict.
    #[inline(always)]
    fn number(self) -> Option<f64> {
        None
    }

    /// The value that is this number; `None` if values are verdicts.
    #[must_use]
    #[inline(always)]
    fn from_number(_number: f64) -> Option<Self> {
        None
    }

    /// The text that stands for this value in published states and in the API.
    fn label(self) -> Cow<'static, str>;

    /// Does the agent consider the object normal? Then its measurements do not count as evidence.
    fn is_normal(self) -> bool;
}

impl<V: Verdict> VoteValue for V {
    fn to_index(self) -> u8 {
        let index = V::all().iter().position(|verdict| *verdict == self);
        index
            .and_then(|index| u8::try_from(index).ok())
            .unwrap_or(u8::MAX)
    }

    fn from_index(index: u8) -> Option<Self> {
        V::all().get(usize::from(index)).copied()
    }

    fn label(self) -> Cow<'static, str> {
        self.name().into()
    }

    fn is_normal(self) -> bool {
        self.severity() == Severity::Normal
    }
}

impl VoteValue for f64 {
    #[allow(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the cast rounds down, and stays from 0 to 255"
    )]
    fn to_index(self) -> u8 {
        self as u8
    }

    fn from_index(index: u8) -> Option<Self> {
        Some(index.into())
    }

    fn number(self) -> Option<f64> {
        Some(self)
    }

    fn from_number(number: f64) -> Option<Self> {
        Some(number)
    }

    fn label(self) -> Cow<'static, str> {
        number::label(self).into()
    }

    fn is_normal(self) -> bool {
        self == 0.0
    }
}

/// How the verdict of an object was decided.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Basis {
    /// By the fresh votes of the agents.
    Votes,
    /// The fresh votes were tied, so the verdict is [`UNDETERMINED`].
    Tie,
    /// There were too few fresh votes, so the verdict is [`UNDETERMINED`].
    NoQuorum,
    /// By an operator's override.
    Override,
}

/// The kind of event that changed a state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Cause {
    /// An agent's report.
    Vote,
    /// An operator's command, or the end of a mute.
    Override,
    /// A vote or an override expired.
    Expiry,
}

/// What an operator did to an object. Stores keep an action as its position in this enum. So only append new actions,
/// and never reorder them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Action {
    /// Set the state by an override.
    SetState,
    /// Ended the override.
    ClearOverride,
    /// Acknowledged the object.
    Acknowledge,
    /// Ended the acknowledgement.
    ClearAcknowledgement,
    /// Silenced the object.
    Silence,
    /// Ended the silence.
    ClearSilence,
}

/// The vote of one agent: its latest report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Vote {
    /// Id of the agent that voted.
    pub agent_id: String,
    /// The name of the verdict that the agent reported.
    pub verdict: String,
    /// The weight of the vote. The verdict with the largest total weight wins.
    pub weight: i64,
    /// When the agent made its observation, in ms since 1970.
    pub observed_at_ms: i64,
    /// The sequence number of the report.
    pub sequence: i64,
}

/// An operator's decision about an object. It wins over the votes until it ends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Override {
    /// The verdict that the operator set.
    pub verdict: String,
    /// Name of the operator who set the verdict.
    pub operator: Option<String>,
    /// The operator's reason for the override.
    pub note: Option<String>,
    /// When the operator sent the command, in ms since 1970.
    pub set_at_ms: i64,
    /// When the override expires, in ms since 1970. `None`: it has no fixed end.
    pub expires_at_ms: Option<i64>,
    /// Is it a dismissal? That ends with the open incident, and with any other alarm.
    #[serde(default)]
    pub ends_with_incident: bool,
}

/// How serious a verdict is.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Severity {
    /// Nothing needs attention.
    Normal,
    /// An operator should look at the object.
    Warning,
    /// An operator must act.
    Critical,
}

/// What the agents measured since the object's verdict was last normal.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Evidence {
    /// The kind of trouble in the agents' words, such as `http-flood`.
    pub kind: Option<String>,
    /// The highest rate that an agent measured, rounded to a whole number.
    pub peak_rate: Option<i64>,
    /// That rate as the agent sent it, if it is not a whole number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exact_peak_rate: Option<f64>,
}

/// A rate is never NaN.
impl Eq for Evidence {}

impl Evidence {
    /// Evidence of this kind, with this highest rate.
    #[must_use]
    pub fn new(kind: Option<String>, rate: Option<f64>) -> Self {
        let (peak_rate, exact_peak_rate) = number::split_rate(rate);
        Self {
            kind,
            peak_rate,
            exact_peak_rate,
        }
    }

    /// The highest rate, as the agent sent it.
    #[must_use]
    #[inline]
    pub fn measured(&self) -> Option<f64> {
        number::join_rate(self.peak_rate, self.exact_peak_rate)
    }
}

/// Says that an operator takes care of the object. It ends when the object's incident is over or becomes more serious.
/// If the object has no incident, it ends when the verdict changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Acknowledgement {
    /// Name of the operator who takes care of the object.
    pub operator: Option<String>,
    /// The operator's note for others who read the state.
    pub note: Option<String>,
    /// When the operator sent the command, in ms since 1970.
    pub set_at_ms: i64,
    /// When the acknowledgement ends at the latest, in ms since 1970. `None`: it ends with the incident.
    pub expires_at_ms: Option<i64>,
}

/// An operator's wish for no notifications about the object for a time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Silence {
    /// Name of the operator who silenced the object.
    pub operator: Option<String>,
    /// The operator's reason for the silence.
    pub note: Option<String>,
    /// When the operator sent the command, in ms since 1970.
    pub set_at_ms: i64,
    /// When the silence ends, in ms since 1970.
    pub expires_at_ms: i64,
}

put::enums!(Basis, Cause, Severity);
put::record!(Evidence: kind, peak_rate, exact_peak_rate);
put::record!(Acknowledgement: operator, note, set_at_ms, expires_at_ms);
put::record!(Silence: operator, note, set_at_ms, expires_at_ms);
put::record!(Override: verdict, operator, note, set_at_ms, expires_at_ms, ends_with_incident);

/// A record of the reports topic that could not be processed, with its original key and value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetter {
    /// Topic of the rejected record.
    pub topic: String,
    /// Partition of the rejected record.
    pub partition: i32,
    /// Offset of the rejected record.
    pub offset: i64,
    /// Timestamp of the rejected record, in ms since 1970.
    pub timestamp_ms: Option<i64>,
    /// Why the record was rejected, as a short code such as `malformed`. The code is also a label in the metrics.
    pub reason: String,
    /// Why the record was rejected, as a sentence.
    pub detail: String,
    /// Key of the rejected record, byte for byte.
    #[serde(with = "optional_bytes")]
    pub key: Option<Vec<u8>>,
    /// Value of the rejected record, byte for byte.
    #[serde(with = "optional_bytes")]
    pub value: Option<Vec<u8>>,
    /// When the record was rejected, in ms since 1970.
    pub failed_at_ms: i64,
}

/// Reads and writes an optional byte string as Avro's `["null", "bytes"]`. By default, serde would write
/// `Option<Vec<u8>>` as an array of integers.
mod optional_bytes {
    use serde::{Deserializer, Serializer, de};
    use std::fmt;

    pub(super) fn serialize<S: Serializer>(
        bytes: &Option<Vec<u8>>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        struct Bytes<'a>(&'a [u8]);
        impl serde::Serialize for Bytes<'_> {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_bytes(self.0)
            }
        }
        match bytes {
            Some(bytes) => serializer.serialize_some(&Bytes(bytes)),
            None => serializer.serialize_none(),
        }
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Vec<u8>>, D::Error> {
        struct BytesVisitor;
        impl<'de> de::Visitor<'de> for BytesVisitor {
            type Value = Option<Vec<u8>>;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes or null")
            }
            fn visit_none<E>(self) -> Result<Self::Value, E> {
                Ok(None)
            }
            fn visit_unit<E>(self) -> Result<Self::Value, E> {
                Ok(None)
            }
            fn visit_some<D: Deserializer<'de>>(self, d: D) -> Result<Self::Value, D::Error> {
                d.deserialize_bytes(self)
            }
            fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Self::Value, E> {
                Ok(Some(bytes.to_vec()))
            }
            fn visit_byte_buf<E>(self, bytes: Vec<u8>) -> Result<Self::Value, E> {
                Ok(Some(bytes))
            }
        }
        deserializer.deserialize_option(BytesVisitor)
    }
}

#[cfg(test)]
mod tests;
