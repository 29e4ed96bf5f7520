//! A row for code that does not know the scenario, such as tests and tools. It has the reports and the history, which a
//! state lacks. New fields of the state are not added here.

use std::collections::BTreeMap;

use common::schema::{Acknowledgement, Evidence, Silence};

use super::{
    CurrentState, Event, OverrideRow, Withdrawal,
    history::{HistoryEntry, TransitionHistory},
    row::{ObjectRow, read},
    verdict_since_ms,
};
use crate::votes::{StoredVote, Validity};

/// The vote of one agent: its latest report, or the latest one about its most serious check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgentVote {
    /// Id of the agent.
    pub agent_id: String,
    /// When the agent made the observation, in ms since 1970.
    pub observed_at_ms: i64,
    /// Sequence number of the report.
    pub sequence: i64,
    /// What the agent has voted for: the index of a verdict in `Verdict::ALL`, or a number in steps from 0 to 255.
    pub verdict: u8,
    /// Weight of the vote.
    pub weight: u32,
    /// Is the vote in the tally? It stays there until the timer for its expiry has fired.
    pub counted: bool,
    /// The report as it was sent, including its wire-format frame.
    pub report: Vec<u8>,
}

/// The latest report about one check of an agent.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredCheck {
    /// Id of the agent.
    pub agent_id: String,
    /// Id of the check; empty for the reports that name none.
    pub id: String,
    /// Does the check report trouble that has not ended?
    pub is_open: bool,
    /// The report as it was sent, including its wire-format frame.
    pub report: Vec<u8>,
    /// If its reports are events: the newest ones, up to the threshold. Some may have ended.
    pub events: Vec<Event>,
    /// Until when the events reach their threshold, in ms since 1970.
    pub events_end_ms: Option<i64>,
}

impl StoredCheck {
    /// Decodes the checks in a row, sorted by agent and by check.
    ///
    /// # Errors
    /// The row is damaged.
    pub fn decode_all(row: &[u8]) -> anyhow::Result<Vec<Self>> {
        let checks = read(row).map_err(anyhow::Error::msg)?.checks;
        let checks = checks.iter().flat_map(|checks| checks.iter());
        let stored = checks.map(|(agent_id, check)| Self {
            agent_id: agent_id.to_owned(),
            id: check.id.clone(),
            is_open: check.is_trouble || check.has_enough_events(),
            report: check.report.clone(),
            events: check
                .events
                .iter()
                .flat_map(|all| all.counted(check.has_enough_events()))
                .cloned()
                .collect(),
            events_end_ms: match check.validity {
                Validity::EndsAt(at_ms) if check.events.is_some() => Some(at_ms),
                _ => None,
            },
        });
        Ok(stored.collect())
    }
}

/// Why an operator's command keeps the vote of an agent from counting.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExcludedVote {
    /// Is the vote fresh, but its agent muted?
    pub is_muted: bool,
    /// The command that has discarded the vote.
    pub withdrawal: Option<Withdrawal>,
}

impl ExcludedVote {
    /// Decodes the excluded votes in a row, by agent.
    ///
    /// # Errors
    /// The row is damaged.
    pub fn decode_all(row: &[u8]) -> anyhow::Result<BTreeMap<String, Self>> {
        let all = read(row).map_err(anyhow::Error::msg)?.exclusions;
        let all = all.unwrap_or_default();
        let mut found = BTreeMap::<_, Self>::new();
        for agent_id in all.suspended {
            let is_muted = !all.withdrawals.contains_key(&agent_id);
            found.entry(agent_id).or_default().is_muted = is_muted;
        }
        for (agent_id, (withdrawal, _)) in all.withdrawals {
            found.entry(agent_id).or_default().withdrawal = Some(withdrawal);
        }
        Ok(found)
    }
}

/// A decoded row of the store.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StoredObject {
    /// When the object's timer is due, in ms since 1970. Never later than the first expiry of a vote, override,
    /// acknowledgement or silence.
    pub timer_ms: Option<i64>,
    /// The state; `None` before the first decision.
    pub current: Option<CurrentState>,
    /// The current override.
    pub override_: Option<OverrideRow>,
    /// The current acknowledgement.
    pub acknowledgement: Option<Acknowledgement>,
    /// The current silence.
    pub silence: Option<Silence>,
    /// What the agents measured since the verdict was last normal.
    pub evidence: Option<Evidence>,
    /// Since when the object has had its verdict, in ms since 1970. `None` before the first decision.
    pub verdict_since_ms: Option<i64>,
    /// The last transitions, the newest first.
    pub transitions: Vec<HistoryEntry>,
    /// The latest report of each agent, sorted by agent id.
    pub slots: Vec<AgentVote>,
}

impl StoredObject {
    /// Decodes a row.
    ///
    /// # Errors
    /// One sentence that says what is wrong with the row.
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        let ObjectRow {
            head: (timer_ms, current, _),
            override_,
            extras: (acknowledgement, silence, evidence),
            history,
            votes,
            ..
        } = read(bytes)?;
        let transitions = TransitionHistory::entries(history.as_ref(), current.as_ref())?;
        Ok(Self {
            timer_ms,
            verdict_since_ms: verdict_since_ms(current.as_ref(), history.as_ref()),
            transitions,
            current,
            override_: override_.map(|o| *o),
            acknowledgement: acknowledgement.map(|a| *a),
            silence: silence.map(|s| *s),
            evidence: evidence.map(|e| *e),
            slots: votes.iter().map(agent_vote).collect(),
        })
    }
}

fn agent_vote(vote: StoredVote<'_>) -> AgentVote {
    AgentVote {
        agent_id: String::from_utf8_lossy(vote.agent).into_owned(),
        observed_at_ms: vote.observed_at_ms,
        sequence: vote.sequence,
        verdict: vote.verdict.index,
        weight: vote.weight,
        counted: vote.counted,
        report: vote.report.concat(),
    }
}
