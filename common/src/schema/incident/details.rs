//! The record of an incident: what the agents found, how the verdict changed, and what operators did. This code is pure.
//!
//! Stored rows contain these types: a new field or a new order of variants needs a new section.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{findings::AgentFinding, shortened};
use crate::{avro::put, schema::Fields};

/// Maximum number of changes of the verdict that an incident keeps.
const MAX_CHANGES: usize = 20;
/// Maximum length of the reason of a change, in bytes.
const MAX_WHY_BYTES: usize = 500;
/// Maximum number of actions that an incident keeps.
const MAX_ACTIONS: usize = 50;

/// The evidence of an incident, and the actions of operators.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct IncidentDetails {
    /// The kind of the worst finding if `is_about_findings`. Otherwise, the kind that most agents gave, or `None` on a tie.
    pub cause: Option<String>,
    /// What the agents reported: the worst first if `is_about_findings`, and otherwise grouped by agent.
    pub findings: Vec<AgentFinding>,
    /// The fields as they last were during the alarm.
    pub fields: Option<Fields>,
    /// How many actions operators have taken.
    pub action_count: i64,
    /// The last 50 actions, the oldest first.
    pub actions: Vec<IncidentAction>,
    /// Do the agents report what they have seen once, instead of a status that they renew?
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_about_findings: bool,
    /// How many milder or older findings have given way to those in `findings`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub findings_left_out: i64,
    /// Grows with each new kind of finding, if `is_about_findings`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub kind_count: i64,
    /// How many verdicts the object has had during the incident.
    #[serde(default, skip_serializing_if = "is_default")]
    pub change_count: i64,
    /// The last 20 of them, the oldest first.
    #[serde(default, skip_serializing_if = "is_default")]
    pub changes: Vec<VerdictChange>,
}

/// The checksum of an export covers its lines as they are written again, so later fields are left out while they have no value.
pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A verdict that an object got during an incident.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VerdictChange {
    /// The new verdict.
    pub verdict: String,
    /// When the object got it, in ms since 1970.
    pub at_ms: i64,
    /// The reason in words.
    pub why: Option<String>,
}

/// Something that an operator did to the object of an incident.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct IncidentAction {
    /// What the operator did.
    pub action: ActionKind,
    /// When it took effect, in ms since 1970.
    pub at_ms: i64,
    /// Name of the operator.
    pub operator: Option<String>,
    /// The operator's note.
    pub note: Option<String>,
    /// The verdict of an override, or the agent of a withdrawal or a mute. If an undo gives back an acknowledgement or a
    /// silence, the operator who had set it.
    pub target: Option<String>,
    /// When its effect ends at the latest, in ms since 1970.
    pub expires_at_ms: Option<i64>,
    /// Has the operator undone an earlier action?
    pub is_undo: bool,
}

/// What an operator can do during an incident.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum ActionKind {
    /// Acknowledged the object.
    Acknowledge,
    /// Ended the acknowledgement.
    ClearAcknowledgement,
    /// Silenced the object, or a pattern that matches it.
    Silence,
    /// Ended such a silence.
    ClearSilence,
    /// Set the state by an override.
    SetState,
    /// Ended the override.
    ClearOverride,
    /// Released a held alarm.
    Release,
    /// Withdrew the vote of an agent.
    WithdrawVote,
    /// Muted an agent that has a vote.
    MuteAgent,
    /// Ended such a mute.
    UnmuteAgent,
}

impl IncidentAction {
    /// An action without a note, a target or an end.
    #[must_use]
    pub fn new(action: ActionKind, operator: Option<&str>, at_ms: i64) -> Self {
        Self {
            action,
            at_ms,
            operator: short_copy(operator),
            note: None,
            target: None,
            expires_at_ms: None,
            is_undo: false,
        }
    }

    /// Adds the operator's note, and the end of the action's effect.
    #[must_use]
    pub fn with_terms(self, note: Option<&str>, expires_at_ms: Option<i64>) -> Self {
        Self {
            note: short_copy(note),
            expires_at_ms,
            ..self
        }
    }

    /// Sets [`Self::target`].
    #[must_use]
    pub fn with_target(self, target: Option<&str>) -> Self {
        Self {
            target: short_copy(target),
            ..self
        }
    }
}

impl IncidentDetails {
    /// Adds a verdict, and forgets the oldest one if there are too many.
    #[doc(hidden)]
    pub fn add_change(&mut self, verdict: &str, at_ms: i64, why: Option<&str>) {
        if self.changes.len() >= MAX_CHANGES {
            self.changes.remove(0);
        }
        self.change_count += 1;
        self.changes.push(VerdictChange {
            verdict: verdict.to_owned(),
            at_ms,
            why: why.map(|why| why[..why.floor_char_boundary(MAX_WHY_BYTES)].to_owned()),
        });
    }

    /// Adds an action, and forgets the oldest one if there are too many.
    #[doc(hidden)]
    pub fn add_action(&mut self, action: IncidentAction) {
        if self.actions.len() >= MAX_ACTIONS {
            self.actions.remove(0);
        }
        self.action_count += 1;
        self.actions.push(action);
    }

    /// Estimated size in memory, in bytes.
    #[doc(hidden)]
    #[must_use]
    pub fn bytes(&self) -> usize {
        /// The usual length of the texts in a finding or an action.
        const TEXT_BYTES: usize = 64;
        size_of::<Self>()
            + self.findings.len() * (size_of::<AgentFinding>() + TEXT_BYTES)
            + self.actions.len() * (size_of::<IncidentAction>() + TEXT_BYTES)
            + self.changes.len() * (size_of::<VerdictChange>() + TEXT_BYTES)
            + self.fields.as_ref().map_or(0, Fields::bytes)
    }
}

fn short_copy(text: Option<&str>) -> Option<String> {
    text.map(shortened).map(str::to_owned)
}

put::enums!(ActionKind);
put::record!(VerdictChange: verdict, at_ms, why);
put::record!(IncidentAction: action, at_ms, operator, note, target, expires_at_ms, is_undo);
put::record!(IncidentDetails: cause, findings, fields, action_count, actions, is_about_findings, findings_left_out, kind_count, change_count, changes);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_actions_are_kept_and_all_are_counted() {
        let mut details = IncidentDetails::default();
        for at_ms in 0..60 {
            details.add_action(IncidentAction::new(ActionKind::Silence, None, at_ms));
        }
        let times = details.actions.iter().map(|action| action.at_ms);
        assert!(times.eq(10..60));
        assert_eq!(details.action_count, 60);
    }
}
