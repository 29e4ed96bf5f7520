//! What the agents found during an incident, and what operators did. This code is pure.
//!
//! Stored rows contain these types: a new field or a new order of variants needs a new section.

use itertools::Itertools as _;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{MAX_LISTED, shortened};
use crate::{
    avro::put,
    schema::{Fields, urls::hide_queries},
};

/// Maximum number of different findings that an incident keeps of one agent.
const MAX_FINDINGS_PER_AGENT: usize = 3;
/// Maximum number of actions that an incident keeps.
const MAX_ACTIONS: usize = 50;

/// The evidence of an incident, and the actions of operators.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct IncidentDetails {
    /// The kind of trouble that most agents gave. `None` if no finding has a kind, or if several kinds are equally frequent.
    pub cause: Option<String>,
    /// What the first 20 agents found, grouped by agent: the first three different findings of each.
    pub findings: Vec<AgentFinding>,
    /// The fields of the last state that had an alarm.
    pub fields: Option<Fields>,
    /// How many actions operators have taken.
    pub action_count: i64,
    /// The last 50 actions, the oldest first.
    pub actions: Vec<IncidentAction>,
}

/// What one agent has reported during an incident.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AgentFinding {
    /// Id of the agent.
    pub agent_id: String,
    /// The verdict that it voted for; `None` if it votes with numbers.
    pub verdict: Option<String>,
    /// The kind of trouble in the agent's words, such as `certificate has expired`.
    pub kind: Option<String>,
    /// The highest measurement that it reported with this verdict and kind.
    pub rate: Option<f64>,
    /// When the agent observed it, in ms since 1970. A repeated finding keeps its time.
    pub at_ms: i64,
}

/// A rate is never NaN.
impl Eq for AgentFinding {}

/// An [`AgentFinding`] as a report has it. Most reports repeat a known finding, so nothing is copied yet.
#[derive(Debug, Clone, Copy)]
pub struct ReportedFinding<'r> {
    /// Id of the agent.
    pub agent_id: &'r str,
    /// `None` if the vote is a number.
    pub verdict: Option<&'r str>,
    /// The kind of trouble.
    pub kind: Option<&'r str>,
    /// The measurement.
    pub rate: Option<f64>,
    /// When the agent observed it, in ms since 1970.
    pub at_ms: i64,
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
    /// Adds a finding if there is room for it. A known one only gets the higher measurement.
    #[doc(hidden)]
    pub fn add_finding(&mut self, reported: ReportedFinding<'_>) {
        let agent_id = shortened(reported.agent_id);
        let kind = reported.kind.map(hide_queries);
        let kind = kind.as_deref().map(shortened);
        let rate = reported.rate.filter(|rate| rate.is_finite());
        let known = self.findings.iter_mut().find(|known| {
            known.agent_id == agent_id
                && known.kind.as_deref() == kind
                && known.verdict.as_deref() == reported.verdict
        });
        if let Some(known) = known {
            if rate > known.rate {
                known.rate = rate;
            }
        } else if self.has_room_for(agent_id) {
            let last_own = self
                .findings
                .iter()
                .rposition(|known| known.agent_id == agent_id);
            let position = last_own.map_or(self.findings.len(), |last| last + 1);
            let finding = AgentFinding {
                agent_id: agent_id.to_owned(),
                verdict: reported.verdict.map(str::to_owned),
                kind: kind.map(str::to_owned),
                rate,
                at_ms: reported.at_ms,
            };
            self.findings.insert(position, finding);
            self.cause = self.most_frequent_kind().map(str::to_owned);
        }
    }

    fn has_room_for(&self, agent_id: &str) -> bool {
        let agents = || self.findings.iter().map(|finding| &finding.agent_id);
        match agents().filter(|known| *known == agent_id).count() {
            0 => agents().dedup().count() < MAX_LISTED,
            own => own < MAX_FINDINGS_PER_AGENT,
        }
    }

    /// How many agents have given this kind of trouble.
    fn agents_with(&self, kind: &str) -> usize {
        let findings = self.findings.iter();
        let matching = findings.filter(|finding| finding.kind.as_deref() == Some(kind));
        matching.map(|finding| &finding.agent_id).dedup().count()
    }

    fn most_frequent_kind(&self) -> Option<&str> {
        let kinds = || self.findings.iter().filter_map(|one| one.kind.as_deref());
        if let Ok(only) = kinds().all_equal_value() {
            return Some(only);
        }
        let leading = kinds()
            .unique()
            .max_set_by_key(|kind| self.agents_with(kind));
        leading.into_iter().exactly_one().ok()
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
            + self.fields.as_ref().map_or(0, Fields::bytes)
    }
}

fn short_copy(text: Option<&str>) -> Option<String> {
    text.map(shortened).map(str::to_owned)
}

put::enums!(ActionKind);
put::record!(AgentFinding: agent_id, verdict, kind, rate, at_ms);
put::record!(IncidentAction: action, at_ms, operator, note, target, expires_at_ms, is_undo);
put::record!(IncidentDetails: cause, findings, fields, action_count, actions);

#[cfg(test)]
mod tests {
    use super::*;

    /// Each report is an agent, a kind and a rate. Its time is its position.
    fn details_of(reports: &[(&str, Option<&str>, f64)]) -> IncidentDetails {
        let mut details = IncidentDetails::default();
        for ((agent_id, kind, rate), at_ms) in reports.iter().copied().zip(0..) {
            details.add_finding(ReportedFinding {
                agent_id,
                verdict: Some("DOWN"),
                kind,
                rate: Some(rate),
                at_ms,
            });
        }
        details
    }

    #[test]
    fn the_cause_is_the_kind_that_most_agents_gave() {
        let expired = Some("certificate has expired");
        let dns = Some("no such host");
        for (reports, cause) in [
            (&[("a", None, 1.0)][..], None),
            (&[("a", None, 1.0), ("b", None, 1.0), ("c", dns, 1.0)], dns),
            (&[("a", dns, 900.0), ("b", expired, 1.0)], None),
            (
                &[("a", dns, 900.0), ("b", expired, 1.0), ("c", expired, 1.0)],
                expired,
            ),
            (
                &[("a", dns, 1.0), ("a", dns, 2.0), ("b", expired, 1.0)],
                None,
            ),
        ] {
            assert_eq!(details_of(reports).cause.as_deref(), cause, "{reports:?}");
        }
    }

    #[test]
    fn a_repeated_finding_keeps_its_time_and_its_highest_rate() {
        let reports = [2.0, 7.5, f64::INFINITY, 3.0].map(|rate| ("a", Some("flood"), rate));
        let findings = details_of(&reports).findings;
        let kept = findings.iter().map(|one| (one.rate, one.at_ms));
        assert_eq!(kept.collect_vec(), [(Some(7.5), 0)]);
    }

    #[test]
    fn a_talkative_agent_leaves_room_for_the_others() {
        let names = (0..100).map(|number| number.to_string()).collect_vec();
        let reports = names.iter().cartesian_product(&names);
        let reports = reports.map(|(kind, agent)| (&**agent, Some(&**kind), 1.0));
        let findings = details_of(&reports.collect_vec()).findings;
        let counts = findings.iter().counts_by(|one| &one.agent_id);
        assert_eq!(counts.into_values().collect_vec(), [3; 20]);
    }

    #[test]
    fn a_finding_has_neither_the_query_of_a_url_nor_a_long_text() {
        let kind = format!("Get https://a.example/?key=secret {}", "ä".repeat(500));
        let cause = details_of(&[("a", Some(&kind), 1.0)]).cause.unwrap();
        assert!(!cause.contains("secret") && cause.len() <= 200, "{cause}");
    }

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
