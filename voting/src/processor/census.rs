//! Counts the votes of each agent in the rows of a store. Reports cost nothing extra for that.

use std::collections::BTreeMap;

use common::{
    process::recent::{MAX_NAME_BYTES, MAX_NAMES},
    schema::Phase,
};
use streams::{
    store::{OBJECT, Store},
    task::processor::Value as _,
};

use super::lost_voters::{LostVoters, VoterRules};
use crate::{
    object::Object,
    scenario::Scenario,
    votes::{StoredVote, checks::AgentChecks, first_report::TroubleThreshold},
};

/// An agent counts as "alone for long" when it has been the only one with trouble for `--freshness`, or for this time
/// in ms if that is shorter. Until then, the other agents may just not have reported yet.
const MAX_LEAD_MS: i64 = 5 * 60_000;

/// The numbers of objects for one agent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AgentCounts {
    /// Its vote counts.
    pub fresh: u64,
    /// Its vote is fresh, but an operator keeps it from counting.
    pub muted: u64,
    /// It has the only vote for trouble.
    pub alone: u64,
    /// It is alone, and the other agents have had the time to agree.
    pub alone_for_long: u64,
    /// It has the only vote that counts.
    pub only_voter: u64,
    /// Its newest observation, in ms since 1970.
    pub newest_ms: i64,
}

/// A count of one store, in several steps.
#[derive(Debug, Clone)]
pub struct Census {
    /// The agents with a fresh vote, and the expected ones with any vote.
    pub agents: BTreeMap<String, AgentCounts>,
    /// Were agents left out, because there are too many?
    pub is_truncated: bool,
    /// When the count began, in ms since 1970.
    pub at_ms: i64,
    /// The objects that have lost the voters that an alarm needs.
    pub lost_voters: LostVoters,
    rules: VoterRules,
    /// The key of the next row; `None` if all are counted.
    next: Option<Vec<u8>>,
    max_agents: usize,
    /// See [`Self::votes_in_alarms`].
    in_alarms: BTreeMap<String, u64>,
}

impl Census {
    /// Begins a count at `at_ms`. The expected agents of `rules` are never left out.
    #[must_use]
    pub fn new(rules: VoterRules, at_ms: i64) -> Self {
        let agents: BTreeMap<_, _> = rules
            .max_absence_ms
            .keys()
            .map(|id| (id.clone(), AgentCounts::default()))
            .collect();
        Self {
            max_agents: agents.len() + MAX_NAMES,
            agents,
            is_truncated: false,
            at_ms,
            lost_voters: LostVoters::default(),
            rules,
            next: Some(vec![OBJECT]),
            in_alarms: BTreeMap::new(),
        }
    }

    /// For each agent that has any: the number of its fresh votes for trouble on objects whose votes raise an alarm.
    #[must_use]
    pub fn votes_in_alarms(&self) -> &BTreeMap<String, u64> {
        &self.in_alarms
    }

    /// Counts up to `rows` further rows. Returns `true` if all are counted.
    ///
    /// # Errors
    /// The store fails, or a row is damaged.
    pub fn count_some<S: Scenario>(
        &mut self,
        store: &Store,
        scenario: &S,
        mut rows: usize,
    ) -> anyhow::Result<bool> {
        let Some(from) = self.next.take() else {
            return Ok(true);
        };
        let mut result = Ok(());
        store.scan(&from, |key, row| {
            if rows == 0 {
                self.next = Some(key.to_vec());
                return false;
            }
            rows -= 1;
            result = Object::<S>::decode(row).map(|mut object| {
                object.set_threshold(TroubleThreshold::new(scenario.trouble_from()));
                self.add(&object, scenario.freshness_ms());
                // One log is enough for an alarm of such an object.
                if !(object.has_had_events() && scenario.verdict_of_combined_events().is_some()) {
                    self.lost_voters
                        .add(&key[1..], &object, &self.rules, self.at_ms);
                }
            });
            result.is_ok()
        })?;
        result.map_err(anyhow::Error::msg)?;
        Ok(self.next.is_none())
    }

    fn add<S: Scenario>(&mut self, object: &Object<S>, freshness_ms: i64) {
        let mut voters = 0;
        let mut alarms = 0;
        for vote in object.votes.iter().filter(|vote| vote.counted) {
            voters += 1;
            alarms += usize::from(object.is_trouble(vote.verdict));
        }
        let is_only_voter = voters == 1;
        let has_one_alarm = alarms == 1;
        // With a quorum of 0, an absent agent says nothing: sensors see different things, and report only their findings.
        let is_uncontested = is_only_voter && object.is_normal();
        let long_ago_ms = self.at_ms.saturating_sub(freshness_ms.min(MAX_LEAD_MS));
        for (position, vote) in object.votes.iter().enumerate() {
            let agent_id = vote.agent_id();
            let is_muted = object
                .exclusions
                .as_ref()
                .is_some_and(|all| all.suspended.contains(agent_id));
            let Some(counts) = self.counts_of(agent_id, vote.counted || is_muted) else {
                continue;
            };
            let is_trouble = vote.counted && object.is_trouble(vote.verdict);
            let is_alone = has_one_alarm && is_trouble;
            let is_alone_for_long = is_alone
                && !is_uncontested
                && alone_since_ms(object, position).is_some_and(|ms| ms <= long_ago_ms);
            counts.fresh += u64::from(vote.counted);
            counts.muted += u64::from(is_muted);
            counts.alone += u64::from(is_alone);
            counts.alone_for_long += u64::from(is_alone_for_long);
            counts.only_voter += u64::from(is_only_voter && vote.counted);
            counts.newest_ms = counts.newest_ms.max(last_observed_ms(object, &vote));
            if is_trouble && object.is_alarm_by_votes() {
                *self.in_alarms.entry(agent_id.to_owned()).or_default() += 1;
            }
        }
    }

    fn counts_of(&mut self, agent_id: &str, may_add: bool) -> Option<&mut AgentCounts> {
        if may_add && !self.agents.contains_key(agent_id) {
            if self.agents.len() < self.max_agents && agent_id.len() <= MAX_NAME_BYTES {
                self.agents
                    .insert(agent_id.to_owned(), AgentCounts::default());
            } else {
                self.is_truncated = true;
            }
        }
        self.agents.get_mut(agent_id)
    }
}

/// When the agent has last observed the object. Its vote can be later: events that have ended vote for normal,
/// although the agent may be dead by then.
fn last_observed_ms<S: Scenario>(object: &Object<S>, vote: &StoredVote<'_>) -> i64 {
    let of_agent = object.checks.as_ref().and_then(|all| all.of(vote.agent));
    let checks = of_agent.into_iter().flat_map(AgentChecks::checks);
    let observed_ms = checks.map(|check| check.observed_at_ms).max();
    observed_ms.unwrap_or(vote.observed_at_ms)
}

/// Since when the vote at `position` has been the only one for trouble, in ms since 1970. `None` if being alone says nothing
/// against the agent: the verdict is an alarm, or the agents that agreed have fallen silent.
fn alone_since_ms<S: Scenario>(object: &Object<S>, position: usize) -> Option<i64> {
    if let Some(incident) = &object.incident {
        let is_contested = !matches!(incident.phase, Phase::Alarm | Phase::AgentsSilent);
        return is_contested.then_some(incident.phase_since_ms);
    }
    let first = object
        .trouble
        .first()
        .filter(|first| first.vote as usize == position);
    Some(
        first.map_or(object.votes.head(position).observed_at_ms, |first| {
            first.at_ms
        }),
    )
}
