//! Compares the agents that count with the number that an alarm needs.

use std::collections::{BTreeMap, BTreeSet};

use common::http::alerting::{AlertingProblem, ProblemReason};

use super::Application;
use crate::agents::{
    list::Agent,
    roster::{Expectation, Roster, RosterEntry},
};

/// Maximum number of silent agents that a problem names.
const MAX_NAMED: usize = 5;

/// The known agents that are not muted.
pub(super) struct Voters {
    /// An agent that is neither regular nor expected is assumed to count: it may report only trouble, or only changes.
    pub(super) counting: BTreeSet<String>,
    pub(super) silent: BTreeSet<String>,
    is_expected_agent_silent: bool,
    needed: usize,
}

impl Voters {
    /// `heard` are the agents with a recent message or a fresh vote.
    pub(super) fn find<'h>(
        roster: &mut Roster,
        heard: impl Iterator<Item = &'h String>,
        application: &Application<'_>,
    ) -> Self {
        let expected = BTreeMap::from_iter(application.agents.iter().filter_map(expectation));
        let mut silent = roster.find_silent(&expected, &application.listening, application.now_ms);
        silent.retain(|agent_id| !application.is_muted(agent_id));

        let mut counting = BTreeSet::from_iter(heard.cloned());
        counting.extend(roster.agent_ids().cloned());
        counting.extend(expected.keys().map(|agent_id| (*agent_id).to_owned()));
        counting.retain(|agent_id| !silent.contains(agent_id) && !application.is_muted(agent_id));
        Self {
            is_expected_agent_silent: expected.keys().any(|agent_id| silent.contains(*agent_id)),
            counting,
            silent,
            needed: application.agents_needed,
        }
    }

    /// Are the silent agents the reason that no alarm gets its votes? If there would be too few even with them, then the
    /// installation is not finished, or has further agents that have had nothing to say for a day.
    pub(super) fn block_alarms(&self) -> bool {
        let were_enough = self.counting.len() + self.silent.len() >= self.needed;
        self.counting.len() < self.needed && (were_enough || self.is_expected_agent_silent)
    }

    /// Forgets the regular agents that have been silent for long.
    pub(super) fn forget_old(&mut self, roster: &mut Roster, application: &Application<'_>) {
        roster.forget_old(application.now_ms);
        self.silent.retain(|agent_id| {
            roster.get(agent_id).is_some() || application.agent(agent_id).is_some()
        });
    }

    pub(super) fn too_few(&self) -> Option<AlertingProblem> {
        let needed = self.needed;
        let count = self.counting.len();
        let is_unused = count == 0 && self.silent.is_empty();
        if count >= needed || is_unused {
            return None;
        }
        let mut detail = format!(
            "too few agents report: an alarm needs {needed}, and the votes of {count} count"
        );
        if !self.silent.is_empty() {
            let named = Vec::from_iter(self.silent.iter().take(MAX_NAMED).map(String::as_str));
            detail = format!("{detail}; silent: {}", named.join(", "));
        }
        Some(AlertingProblem::new(
            ProblemReason::TooFewAgents,
            self.block_alarms(),
            detail,
        ))
    }
}

fn expectation(agent: &Agent) -> Option<(&str, Expectation)> {
    let expectation = Expectation {
        max_silence_ms: agent.max_silence_ms?,
        heard_ms: agent.last_heard_ms,
        is_silent: agent.silent,
    };
    Some((&agent.agent_id, expectation))
}

/// The problem of a regular agent that has fallen silent.
pub(super) fn silence(agent_id: &str, entry: RosterEntry) -> AlertingProblem {
    let seconds = ((entry.pace_ms.unwrap_or(0) + 500) / 1_000).max(1);
    let detail = format!(
        "agent {agent_id} has reported about every {seconds} s, and none of its reports counts now: mute it if it is retired"
    );
    about(agent_id, ProblemReason::AgentSilent, detail)
}

/// The problem of a silent agent that still votes for this number of `alarms`.
pub(super) fn stale_votes(agent_id: &str, alarms: u64) -> AlertingProblem {
    let s = if alarms == 1 { "" } else { "s" };
    let detail = format!(
        "agent {agent_id} is silent, but its old votes still count for {alarms} alarm{s}: mute it, or discard each vote on the object's page"
    );
    about(agent_id, ProblemReason::StaleVotes, detail)
}

fn about(agent_id: &str, reason: ProblemReason, detail: String) -> AlertingProblem {
    let mut problem = AlertingProblem::new(reason, false, detail);
    problem.agent_id = Some(agent_id.to_owned());
    problem
}
