//! Compares the agents that count with the number that an alarm needs. Only an expected agent can cause an outage. A learned
//! pace is a guess, and causes at most a warning.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use voting::processor::lost_voters::LostVoters;

use super::{AgentsNeeded, Application, Condition};
use crate::health::{
    list::Agent,
    roster::{Expectation, Roster},
};

/// Maximum number of agents in one list of a problem.
const MAX_NAMED: usize = 5;

/// The known agents. Each is in one set.
#[derive(Default)]
pub(super) struct Voters {
    /// Expected or steady, and neither silent nor muted.
    reliable: BTreeSet<String>,
    /// Neither expected, steady nor muted. Such an agent may report only trouble, or be a person who has tried the API.
    occasional: BTreeSet<String>,
    /// Expected or steady, and silent or muted.
    missing: BTreeSet<String>,
}

impl Voters {
    /// `heard` are the agents with a recent message or a fresh vote.
    pub(super) fn find<'h>(
        roster: &mut Roster,
        heard: impl Iterator<Item = &'h String>,
        application: &Application<'_>,
    ) -> Self {
        let expected: BTreeMap<_, _> = application.agents.iter().filter_map(expectation).collect();
        let silent = roster.find_silent(&expected, &application.listening, application.now_ms);
        let mut voters = Self::default();
        for agent_id in heard.cloned().chain(roster.agent_ids().cloned()) {
            let is_watched =
                expected.contains_key(agent_id.as_str()) || roster.get(&agent_id).pace_ms.is_some();
            let counts = !silent.contains(&agent_id) && !application.is_muted(&agent_id);
            let set = match (is_watched, counts) {
                (true, true) => &mut voters.reliable,
                (true, false) => &mut voters.missing,
                (false, true) => &mut voters.occasional,
                (false, false) => continue,
            };
            set.insert(agent_id);
        }
        voters
    }

    pub(super) fn silent(&self, application: &Application<'_>) -> impl Iterator<Item = &String> {
        let missing = self.missing.iter();
        missing.filter(|agent_id| !application.is_muted(agent_id))
    }

    pub(super) fn is_missing(&self, agent_id: &str) -> bool {
        self.missing.contains(agent_id)
    }

    pub(super) fn contains(&self, agent_id: &str) -> bool {
        let sets = [&self.reliable, &self.occasional, &self.missing];
        sets.iter().any(|set| set.contains(agent_id))
    }

    /// The condition if they are too few. Otherwise, `roster` remembers that they were enough.
    pub(super) fn judge(
        &self,
        roster: &mut Roster,
        application: &Application<'_>,
    ) -> Option<Condition<'static>> {
        let rules = application.agents_needed?;
        let needed = rules.of(&self.reliable, &self.missing);
        if self.reliable.len() >= needed {
            roster.note_enough(&self.reliable);
            return None;
        }
        self.expected_missing(needed, application)
            .or_else(|| self.steady_missing(needed, roster, application))
            .or_else(|| self.too_few_known(rules))
    }

    fn expected_missing(
        &self,
        needed: usize,
        application: &Application<'_>,
    ) -> Option<Condition<'static>> {
        let expected: Vec<&String> = self
            .missing
            .iter()
            .filter(|agent_id| application.is_expected(agent_id))
            .collect();
        if expected.is_empty() {
            return None;
        }
        Some(Condition::ExpectedAgentsMissing {
            needed,
            counting: self.reliable.len(),
            missing: name_missing(&expected, application),
        })
    }

    fn steady_missing(
        &self,
        needed: usize,
        roster: &Roster,
        application: &Application<'_>,
    ) -> Option<Condition<'static>> {
        let gone = self.last_gone(needed - self.reliable.len(), roster);
        let limits = gone
            .iter()
            .map(|agent_id| roster.get(agent_id).max_absence_ms());
        let since_ms = application.now_ms - limits.max()??;

        // After a rollout under new names, the successors need time to become steady.
        let mut reporting = self.occasional.clone();
        reporting.retain(|agent_id| roster.get(agent_id).counted_ms >= Some(since_ms));
        reporting.extend(self.reliable.iter().cloned());
        if reporting.len() >= application.agents_needed?.of(&reporting, &self.missing) {
            return None;
        }

        let undeclared = self
            .reliable
            .iter()
            .filter(|id| !application.is_expected(id));
        Some(Condition::SteadyAgentsMissing {
            needed,
            steady: self.reliable.len(),
            missing: name_missing(&gone, application),
            flag: expect_flag(undeclared.chain(gone.iter().copied()), roster),
        })
    }

    /// Of the missing agents that have been enough: the `count` that were heard last, and any that stopped with them. The others
    /// are probably names from before a rollout.
    fn last_gone(&self, count: usize, roster: &Roster) -> Vec<&String> {
        let mut gone: Vec<&String> = self.missing.iter().collect();
        gone.retain(|agent_id| roster.get(agent_id).was_enough);
        gone.sort_by_key(|agent_id| Reverse(roster.get(agent_id).counted_ms));
        if let Some(last) = gone.get(count - 1).map(|agent_id| roster.get(agent_id)) {
            let since_ms = last
                .counted_ms
                .zip(last.pace_ms)
                .map(|(at, pace)| at - pace);
            gone.retain(|agent_id| roster.get(agent_id).counted_ms >= since_ms);
        }
        gone
    }

    fn too_few_known(&self, rules: &AgentsNeeded) -> Option<Condition<'static>> {
        let counting = &self.reliable | &self.occasional;
        let needed = rules.of(&counting, &self.missing);
        let is_unused = counting.is_empty() && self.missing.is_empty();
        let counting = counting.len();
        (counting < needed && !is_unused)
            .then_some(Condition::TooFewAgentsKnown { needed, counting })
    }
}

fn expectation(agent: &Agent) -> Option<(&str, Expectation)> {
    let expectation = Expectation {
        max_absence_ms: agent.max_silence_ms?,
        heard_ms: agent.last_heard_ms,
        is_silent: agent.silent,
    };
    Some((&agent.agent_id, expectation))
}

/// As in `; silent: a, b; muted: c`.
fn name_missing(agent_ids: &[&String], application: &Application<'_>) -> String {
    let mut text = String::new();
    for (label, is_muted) in [("; silent: ", false), ("; muted: ", true)] {
        let named: Vec<&str> = agent_ids
            .iter()
            .filter(|agent_id| application.is_muted(agent_id) == is_muted)
            .map(|agent_id| agent_id.as_str())
            .take(MAX_NAMED)
            .collect();
        if !named.is_empty() {
            text.extend([label, &named.join(", ")]);
        }
    }
    text
}

/// The flag that declares these steady agents. Agents choose their names, so it is quoted for a shell.
fn expect_flag<'a>(agent_ids: impl Iterator<Item = &'a String>, roster: &Roster) -> String {
    let mut pairs = Vec::new();
    for agent_id in agent_ids.take(MAX_NAMED) {
        let limit_ms = roster.get(agent_id).max_absence_ms().unwrap_or_default();
        let minutes = limit_ms.unsigned_abs().div_ceil(60_000);
        pairs.push(format!("{agent_id}={minutes}m"));
    }
    let value = pairs.join(",");
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-:@/=,".contains(c);
    if value.chars().all(is_plain) {
        format!("--expect-agent {value}")
    } else {
        format!("--expect-agent '{}'", value.replace('\'', r"'\''"))
    }
}

/// The one condition of all objects that have lost their voters. While agents may be unable to report, there is none.
pub(super) fn lost_voters(
    lost: &LostVoters,
    application: &Application<'_>,
) -> Option<Condition<'static>> {
    let at_ms = lost
        .last_ms()
        .filter(|_| !application.listening.is_empty())?;
    let objects = Vec::from_iter(lost.latest.iter().rev().map(|(_, id)| id.as_str())).join(", ");
    let more = match lost.count - lost.latest.len() as u64 {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    Some(Condition::VotersLost {
        needed: application.agents_needed?.without_weights(),
        objects: objects + &more,
        agents: Vec::from_iter(lost.agents.keys().map(String::as_str)).join(", "),
        at_ms,
    })
}
