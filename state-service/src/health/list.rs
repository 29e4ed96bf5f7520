//! Adds up what the instances know about agents, and decides which agents are silent or disagree. This code is pure, and
//! all times are in ms since 1970.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use common::{
    http::alerting::{AlertingStatus, ProblemReason},
    process::recent::{MAX_NAMES, RecentNames},
    schema::Mute,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use voting::{
    agents::activity::Activity,
    processor::{census::Census, lost_voters::VoterRules},
};

use super::{
    absence::AgentAbsences,
    alerting::{AgentsNeeded, AlertingFacts, Application},
    roster::Roster,
};
use crate::cluster::lag::MAX_LAG_MS;

/// After an outage of Kafka or of an instance, agents get at most this time to be heard again, in ms.
const RECONNECT_MS: i64 = 60_000;
/// Maximum length of [`AgentList::unknown_senders`].
const MAX_UNKNOWN_SENDERS: usize = 50;

/// When an agent needs attention.
pub(crate) struct AgentRules {
    /// The expected agents, each with its longest absence in ms.
    pub(crate) max_absence_ms: BTreeMap<String, i64>,
    /// An agent disagrees if it is alone for long in this many alarms.
    pub(crate) disagrees_at: u64,
    pub(crate) agents_needed: Option<AgentsNeeded>,
}

impl AgentRules {
    /// The part that decides whether an object has lost its voters.
    pub(super) fn for_objects(&self) -> VoterRules {
        VoterRules {
            needed: self
                .agents_needed
                .as_ref()
                .map_or(0, AgentsNeeded::without_weights),
            max_absence_ms: self.max_absence_ms.clone(),
            ..VoterRules::default()
        }
    }
}

/// The agents of an application.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct AgentList {
    /// Can an alarm get through?
    alerting: AlertingStatus,
    /// Sorted by id.
    pub(crate) agents: Vec<Agent>,
    /// The last refusal for each address whose requests have no login or name, the newest first.
    unknown_senders: Vec<Fault>,
    /// When the oldest count of votes began; null while some partition has none.
    counted_at_ms: Option<i64>,
    /// How far the slowest partition is behind the present; null if that is not known at the moment.
    behind_ms: Option<i64>,
    /// Are agents left out, because there are too many?
    truncated: bool,
    /// Is the answer of an instance or a partition missing?
    partial: bool,
    /// What the instance remembers for its next answer.
    #[serde(skip)]
    pub(super) roster: Roster,
    /// Does planned work excuse agents that do not report?
    #[serde(skip)]
    pub(super) is_planned: bool,
}

/// What is known about one agent. The numbers count objects.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Agent {
    pub(crate) agent_id: String,
    /// Null unless the agent is expected.
    pub(crate) max_silence_ms: Option<i64>,
    /// Null if that is not known at the moment.
    pub(crate) silent: Option<bool>,
    /// Null if that is not known at the moment.
    pub(crate) disagrees: Option<bool>,
    pub(crate) last_heard_ms: Option<i64>,
    /// The time in its last report, minus the time at which Kafka received that.
    clock_offset_ms: Option<i64>,
    fresh_votes: u64,
    muted_votes: u64,
    alone: u64,
    pub(crate) alone_for_long: u64,
    only_voter: u64,
    mute: Option<AgentMute>,
    /// The addresses from which it has sent requests.
    pub(super) addresses: BTreeSet<String>,
    /// Empty unless several senders arrive under this name, and so are one vote.
    pub(super) senders: BTreeSet<String>,
    /// The number of records that its mapping could not judge, for each cause, since the instances started.
    #[serde(default)]
    pub(super) skipped: BTreeMap<String, u64>,
    pub(super) last_warning: Option<Fault>,
    pub(super) last_refusal: Option<Fault>,
}

/// An operator has muted the agent.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
struct AgentMute {
    operator: Option<String>,
    note: Option<String>,
    set_at_ms: i64,
    expires_at_ms: Option<i64>,
    /// Do some partitions lack the mute?
    partial: bool,
}

/// What was wrong with a request or a record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Fault {
    pub(crate) at_ms: i64,
    /// The status of the answer; null for a record that has become a dead letter.
    pub(crate) status: Option<u16>,
    pub(crate) reason: String,
    pub(crate) address: Option<String>,
}

/// What one instance knows.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct InstanceAgents {
    agents: BTreeMap<String, Agent>,
    pub(super) unknown_senders: Vec<Fault>,
    pub(super) alerting: AlertingFacts,
    partitions: BTreeSet<u32>,
    /// The partitions on which each agent is muted.
    muted_on: BTreeMap<String, BTreeSet<u32>>,
    counted_at_ms: Option<i64>,
    pub(super) is_truncated: bool,
    started_ms: i64,
    /// When the instance was last unable to process reports.
    interrupted_ms: i64,
    /// The time up to which all its partitions have processed their reports; `None` if that is not known.
    complete_until_ms: Option<i64>,
    /// For how long the copier has waited for an ordinary transaction, in ms. That does not count as being behind.
    #[serde(default)]
    pub(super) tolerated_ms: i64,
}

/// A time in the future is from before the clock was set back. It is no sign of life.
pub(super) fn unless_ahead(at_ms: Option<i64>, now_ms: i64) -> Option<i64> {
    at_ms.filter(|at_ms| *at_ms <= now_ms + MAX_LAG_MS)
}

impl Agent {
    /// Adds what another instance knows about the same agent.
    fn merge(&mut self, other: Self) {
        let is_newer = other.last_heard_ms > self.last_heard_ms;
        if other.clock_offset_ms.is_some() && (is_newer || self.clock_offset_ms.is_none()) {
            self.clock_offset_ms = other.clock_offset_ms;
        }
        self.last_heard_ms = self.last_heard_ms.max(other.last_heard_ms);
        self.fresh_votes += other.fresh_votes;
        self.muted_votes += other.muted_votes;
        self.alone += other.alone;
        self.alone_for_long += other.alone_for_long;
        self.only_voter += other.only_voter;
        self.mute = self.mute.take().or(other.mute);
        self.addresses.extend(other.addresses);
        self.senders.extend(other.senders);
        for (cause, count) in other.skipped {
            *self.skipped.entry(cause).or_default() += count;
        }
        self.last_warning = self.last_warning.take().max(other.last_warning);
        self.last_refusal = self.last_refusal.take().max(other.last_refusal);
    }

    pub(super) fn is_muted(&self) -> bool {
        self.mute.is_some()
    }

    /// Expected and muted agents are always listed.
    fn is_pinned(&self, expected: &BTreeMap<String, i64>) -> bool {
        self.mute.is_some() || expected.contains_key(&self.agent_id)
    }
}

impl InstanceAgents {
    pub(super) fn new(started_ms: i64, interrupted_ms: i64, now_ms: i64) -> Self {
        Self {
            agents: BTreeMap::new(),
            unknown_senders: Vec::new(),
            alerting: AlertingFacts::default(),
            partitions: BTreeSet::new(),
            muted_on: BTreeMap::new(),
            counted_at_ms: Some(now_ms),
            is_truncated: false,
            started_ms,
            interrupted_ms,
            complete_until_ms: Some(now_ms),
            tolerated_ms: 0,
        }
    }

    pub(super) fn agent(&mut self, agent_id: &str) -> &mut Agent {
        let new = || Agent {
            agent_id: agent_id.to_owned(),
            ..Agent::default()
        };
        self.agents.entry(agent_id.to_owned()).or_insert_with(new)
    }

    pub(super) fn add_partition<'m>(
        &mut self,
        partition: u32,
        census: Option<&Census>,
        mutes: impl Iterator<Item = &'m Mute>,
    ) {
        self.partitions.insert(partition);
        self.counted_at_ms = self.counted_at_ms.min(census.map(|census| census.at_ms));
        for mute in mutes {
            let muted_on = self.muted_on.entry(mute.agent_id.clone()).or_default();
            muted_on.insert(partition);
            self.agent(&mute.agent_id).mute = Some(AgentMute {
                operator: mute.operator.clone(),
                note: mute.note.clone(),
                set_at_ms: mute.set_at_ms,
                expires_at_ms: mute.expires_at_ms,
                partial: false,
            });
        }
        let Some(census) = census else { return };
        self.is_truncated |= census.is_truncated;
        for (agent_id, counts) in &census.agents {
            // Each partition can have other names, so their sum needs a limit, too.
            if self.agents.len() >= 2 * MAX_NAMES && !self.agents.contains_key(agent_id) {
                self.is_truncated = true;
                continue;
            }
            self.agent(agent_id).merge(Agent {
                // After a restart, only the stored votes say when the agent was heard.
                last_heard_ms: Some(counts.newest_ms.min(census.at_ms)).filter(|ms| *ms > 0),
                fresh_votes: counts.fresh,
                muted_votes: counts.muted,
                alone: counts.alone,
                alone_for_long: counts.alone_for_long,
                only_voter: counts.only_voter,
                ..Agent::default()
            });
        }
    }

    /// Takes the time up to which a partition has processed its reports.
    pub(super) fn add_progress(&mut self, complete_until_ms: Option<i64>) {
        self.complete_until_ms = self.complete_until_ms.min(complete_until_ms);
    }

    pub(super) fn add_activity(&mut self, all: &RecentNames<Activity>, now_ms: i64) {
        self.is_truncated |= all.is_truncated(now_ms);
        for (agent_id, activity) in all.iter(now_ms) {
            let refusal = activity.rejected.clone().map(|(at_ms, reason)| Fault {
                at_ms,
                status: None,
                reason,
                address: None,
            });
            self.agent(agent_id).merge(Agent {
                last_heard_ms: unless_ahead(activity.heard.map(|(at_ms, _)| at_ms), now_ms),
                clock_offset_ms: activity.heard.map(|(_, offset_ms)| offset_ms),
                last_refusal: refusal,
                ..Agent::default()
            });
        }
    }

    /// Call this after all agents were added.
    pub(super) fn set_alerting(&mut self, mut facts: AlertingFacts) {
        self.agents
            .values()
            .for_each(|agent| facts.add_heard(agent));
        self.alerting = facts;
    }

    /// Removes the agents that are neither `expected` nor muted.
    pub(super) fn keep_only(&mut self, expected: &BTreeMap<String, i64>) {
        self.agents.retain(|_, agent| agent.is_pinned(expected));
        self.is_truncated = false;
    }

    fn merge(mut self, other: Self) -> Self {
        for (agent_id, agent) in other.agents {
            self.agent(&agent_id).merge(agent);
        }
        for (agent_id, partitions) in other.muted_on {
            self.muted_on
                .entry(agent_id)
                .or_default()
                .extend(partitions);
        }
        self.unknown_senders.extend(other.unknown_senders);
        self.alerting.merge(other.alerting);
        self.partitions.extend(other.partitions);
        self.counted_at_ms = self.counted_at_ms.min(other.counted_at_ms);
        self.is_truncated |= other.is_truncated;
        // Instances remember what the others have heard, so the oldest one knows the most.
        self.started_ms = self.started_ms.min(other.started_ms);
        self.interrupted_ms = self.interrupted_ms.max(other.interrupted_ms);
        self.add_progress(other.complete_until_ms);
        self.tolerated_ms = self.tolerated_ms.max(other.tolerated_ms);
        self
    }

    fn behind_ms(&self, now_ms: i64) -> Option<i64> {
        let lag_ms = now_ms.saturating_sub(self.complete_until_ms?);
        Some(lag_ms.saturating_sub(self.tolerated_ms).max(0))
    }

    /// The time since the last interruption for which all reports are processed.
    fn listening(&self) -> Range<i64> {
        let resumed_ms = self.started_ms.max(self.interrupted_ms);
        resumed_ms..self.complete_until_ms.unwrap_or(resumed_ms)
    }

    /// `None` if the agent may have spoken while no instance could hear it, or if its reports may be waiting in Kafka.
    fn is_silent(
        &self,
        agent: &Agent,
        absences: &AgentAbsences,
        limit_ms: i64,
        now_ms: i64,
    ) -> Option<bool> {
        let heard_ms = agent.last_heard_ms.unwrap_or(i64::MIN);
        if now_ms.saturating_sub(heard_ms) <= limit_ms {
            return Some(false);
        }
        let since_ms = absences
            .since_ms(&agent.agent_id)
            .unwrap_or(self.started_ms);
        let until_ms = self.complete_until_ms?;
        let resumed_ms = self.started_ms.max(self.interrupted_ms);
        let has_listened = until_ms.saturating_sub(since_ms.max(heard_ms)) > limit_ms
            && until_ms.saturating_sub(resumed_ms) > limit_ms.min(RECONNECT_MS);
        has_listened.then_some(true)
    }

    /// A request with an old token has no name. But it probably comes from the only agent that has used its address.
    fn attribute_unknown_senders(&mut self) {
        self.unknown_senders.sort_by(|a, b| b.cmp(a));
        let mut addresses = BTreeSet::new();
        (self.unknown_senders).retain(|refusal| addresses.insert(refusal.address.clone()));
        self.unknown_senders.truncate(MAX_UNKNOWN_SENDERS);
        for refusal in &self.unknown_senders {
            let is_there = |agent: &&mut Agent| {
                refusal
                    .address
                    .iter()
                    .any(|one| agent.addresses.contains(one))
            };
            let mut there = self.agents.values_mut().filter(is_there);
            if let (Some(agent), None) = (there.next(), there.next())
                && agent.last_heard_ms < Some(refusal.at_ms)
            {
                let reason = format!("from its address: {}", refusal.reason);
                let refusal = Fault {
                    reason,
                    ..refusal.clone()
                };
                agent.last_refusal = agent.last_refusal.take().max(Some(refusal));
            }
        }
    }
}

impl AgentList {
    /// `parts` has `None` for each instance that has not answered. The application has this number of `partitions`.
    pub(super) fn of(
        parts: Vec<Option<InstanceAgents>>,
        partitions: u32,
        rules: &AgentRules,
        absences: &AgentAbsences,
        now_ms: i64,
    ) -> Self {
        let lacks_instance = parts.iter().any(Option::is_none);
        let nothing = InstanceAgents::new(now_ms, 0, now_ms);
        let mut all = parts
            .into_iter()
            .flatten()
            .fold(nothing, InstanceAgents::merge);
        let partial = lacks_instance || all.partitions.len() < partitions as usize;
        let behind_ms = all.behind_ms(now_ms);
        // In a past state, an agent can be alone only because the reports of the others still wait.
        let is_current = behind_ms.is_some_and(|ms| ms <= MAX_LAG_MS);
        let is_planned = all.alerting.is_planned(now_ms);
        if is_planned {
            all.interrupted_ms = now_ms;
        }
        for (agent_id, limit_ms) in &rules.max_absence_ms {
            all.agent(agent_id).max_silence_ms = Some(*limit_ms);
        }
        all.attribute_unknown_senders();
        let (mut agents, mut room) = (Vec::new(), MAX_NAMES);
        for mut agent in std::mem::take(&mut all.agents).into_values() {
            if !agent.is_pinned(&rules.max_absence_ms) {
                all.is_truncated |= room == 0;
                let Some(left) = room.checked_sub(1) else {
                    continue;
                };
                room = left;
            }
            let disagrees = agent.alone_for_long >= rules.disagrees_at;
            let is_counted = disagrees || !partial && all.counted_at_ms.is_some();
            agent.disagrees = (is_current && is_counted).then_some(disagrees);
            agent.silent = agent.max_silence_ms.map_or(Some(false), |limit_ms| {
                let silent = all.is_silent(&agent, absences, limit_ms, now_ms);
                silent.filter(|silent| !(*silent && partial))
            });
            if let Some(mute) = &mut agent.mute {
                mute.partial = all.muted_on.get(&agent.agent_id) != Some(&all.partitions);
                (agent.silent, agent.disagrees) = (Some(false), Some(false));
            }
            if agent.senders.len() < 2 {
                agent.senders.clear();
            }
            agents.push(agent);
        }
        // A missing partition could be further behind than the others.
        let behind_ms = behind_ms.filter(|_| !partial || !is_current);
        let application = Application {
            agents: &agents,
            unknown_senders: &all.unknown_senders,
            behind_ms: behind_ms.filter(|_| !partial),
            listening: if partial { 0..0 } else { all.listening() },
            agents_needed: rules.agents_needed.as_ref(),
            now_ms,
        };
        let (alerting, roster) = std::mem::take(&mut all.alerting).status(&application);
        Self {
            alerting,
            agents,
            unknown_senders: all.unknown_senders,
            counted_at_ms: all.counted_at_ms,
            behind_ms,
            truncated: all.is_truncated,
            partial,
            roster,
            is_planned,
        }
    }

    /// Does [`Self::alerting`] depend on a new count of the votes? After a restart, only their votes show which agents there
    /// are. And the votes of a silent agent may keep alarms open.
    pub(super) fn needs_count(&self) -> bool {
        let mut problems = self.alerting.problems.iter();
        let lacks_agents = problems.any(|one| one.reason == ProblemReason::TooFewAgents);
        lacks_agents && self.counted_at_ms.is_none() || !self.alerting.silent_agents.is_empty()
    }

    /// Until the votes are counted, it is too early for the hint that there are too few agents.
    pub(super) fn defer_until_counted(&mut self) {
        if self.counted_at_ms.is_none() {
            let problems = &mut self.alerting.problems;
            problems.retain(|one| one.reason != ProblemReason::TooFewAgents || one.blocks_alarms);
        }
    }

    /// Is it certain that the application knows no agent with this id?
    pub(crate) fn lacks(&self, agent_id: &str) -> bool {
        let is_known = |one: &Agent| one.last_heard_ms.is_some() || one.max_silence_ms.is_some();
        let is_complete = !self.truncated && !self.partial && self.counted_at_ms.is_some();
        is_complete && !(self.agents.iter()).any(|one| one.agent_id == agent_id && is_known(one))
    }
}
