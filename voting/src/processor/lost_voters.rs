//! Finds the objects that can no longer get an alarm, because agents have stopped repeating their votes. Times are in ms since
//! 1970.

use std::collections::{BTreeMap, BTreeSet};

use common::schema::{incident::shortened, urls::without_secrets};
use serde::{Deserialize, Serialize};

use crate::{agents::mutes::Mutes, object::Object, scenario::Scenario, votes::StoredVote};

/// An object is listed for this time after its loss or its last transition, so that retired ones disappear; in ms.
const LISTED_FOR_MS: i64 = 24 * 3_600_000;
/// Maximum number of objects, and of agents, that are named.
const MAX_NAMED: usize = 5;

/// Maximum length of [`LostVoters::dropped`]. The objects of further groups count as lost.
const MAX_GROUPS: usize = 100;

/// How many voters an object needs, and who may be silent.
#[derive(Debug, Clone, Default)]
pub struct VoterRules {
    /// The fewest agents that can raise an alarm.
    pub needed: usize,
    /// The expected agents, each with its longest absence in ms.
    pub max_absence_ms: BTreeMap<String, i64>,
    /// A muted agent is not missed.
    pub mutes: Mutes,
}

/// The objects that have lost the voters that an alarm needs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostVoters {
    /// The number of objects.
    pub count: u64,
    /// The objects with the latest losses, the oldest first, each with the time of its loss.
    pub latest: BTreeSet<(i64, String)>,
    /// Some of the agents that have stopped, each with the time of the latest loss that it has caused.
    pub agents: BTreeMap<String, i64>,
    /// The objects that all their voters have dropped, by these voters. They are not in the other fields.
    #[serde(default)]
    dropped: Vec<(BTreeSet<String>, Self)>,
}

impl LostVoters {
    /// Adds the object if it has lost its voters by `now_ms`.
    pub(super) fn add<S: Scenario>(
        &mut self,
        key: &[u8],
        object: &Object<S>,
        rules: &VoterRules,
        now_ms: i64,
    ) {
        let Some(loss) = loss(object, rules, now_ms) else {
            return;
        };
        let object_id = String::from_utf8_lossy(key);
        let named = || loss.agent_ids.iter().map(|id| shortened(id).to_owned());
        let lost = Self {
            count: 1,
            latest: [(
                loss.at_ms,
                shortened(&without_secrets(&object_id)).to_owned(),
            )]
            .into(),
            agents: named().map(|id| (id, loss.at_ms)).collect(),
            dropped: Vec::new(),
        };
        match loss.is_of_all {
            true => self.add_dropped(named().take(MAX_NAMED).collect(), lost),
            false => self.merge(lost),
        }
    }

    fn add_dropped(&mut self, voters: BTreeSet<String>, objects: Self) {
        match self.dropped.iter().position(|(known, _)| *known == voters) {
            Some(at) => self.dropped[at].1.merge(objects),
            None if self.dropped.len() < MAX_GROUPS => self.dropped.push((voters, objects)),
            None => self.merge(objects),
        }
    }

    /// Leaves out the *retired* objects: those that all their voters have dropped, although each of them still `is_reporting` on
    /// other objects.
    #[must_use]
    pub fn without_retired(&self, is_reporting: impl Fn(&str) -> bool) -> Self {
        let mut lost = self.clone();
        for (voters, objects) in std::mem::take(&mut lost.dropped) {
            if !voters.iter().all(|agent_id| is_reporting(agent_id)) {
                lost.merge(objects);
            }
        }
        lost
    }

    /// Adds the objects of another partition.
    pub fn merge(&mut self, other: Self) {
        for (voters, objects) in other.dropped {
            self.add_dropped(voters, objects);
        }
        self.count += other.count;
        self.latest.extend(other.latest);
        while self.latest.len() > MAX_NAMED {
            self.latest.pop_first();
        }
        for (agent_id, at_ms) in other.agents {
            let own_ms = self.agents.entry(agent_id).or_insert(at_ms);
            *own_ms = at_ms.max(*own_ms);
        }
        while self.agents.len() > MAX_NAMED {
            let oldest = self.agents.iter().min_by_key(|(_, at_ms)| **at_ms);
            let oldest = oldest.map(|(agent_id, _)| agent_id.clone());
            self.agents.remove(&oldest.unwrap_or_default());
        }
    }

    /// The time of the latest loss; `None` without one.
    #[must_use]
    pub fn last_ms(&self) -> Option<i64> {
        self.latest.last().map(|(at_ms, _)| *at_ms)
    }
}

/// An object has lost the voters that an alarm needs.
struct Loss<'o> {
    at_ms: i64,
    /// The agents that have stopped last.
    agent_ids: Vec<&'o str>,
    /// Have all voters gone?
    is_of_all: bool,
}

/// An object with an incident has messages of its own, so it has no loss.
fn loss<'o, S: Scenario>(
    object: &'o Object<S>,
    rules: &VoterRules,
    now_ms: i64,
) -> Option<Loss<'o>> {
    if object.incident.is_some() || object.grace.is_some() || object.silence_in_force().is_some() {
        return None;
    }
    let mut remaining = 0;
    let mut stopped = Vec::new();
    for vote in object.votes.iter() {
        let agent_id = vote.agent_id();
        if object.is_set_aside(agent_id) || rules.mutes.until_ms(vote.agent, now_ms).is_some() {
            continue;
        }
        // An agent whose vote was never steady may only have had nothing to say.
        match stopped_at_ms(&vote, agent_id, rules).filter(|at_ms| *at_ms <= now_ms) {
            Some(at_ms) => stopped.push((at_ms, agent_id)),
            None => remaining += 1,
        }
    }
    stopped.sort_unstable_by(|one, other| other.cmp(one));
    stopped.truncate(rules.needed.checked_sub(remaining)?);
    let (lost_ms, _) = *stopped
        .last()
        .filter(|_| remaining + stopped.len() == rules.needed)?;
    // A transition is news again: a silence has ended, or the last voter reports trouble.
    let at_ms = lost_ms.max(object.current.as_ref()?.since_ms);
    let agent_ids = stopped.into_iter().map(|(_, agent_id)| agent_id);
    (now_ms - at_ms < LISTED_FOR_MS).then(|| Loss {
        at_ms,
        agent_ids: agent_ids.collect(),
        is_of_all: remaining == 0,
    })
}

/// From when the agent of a steady, expired vote counts as having stopped.
fn stopped_at_ms(vote: &StoredVote<'_>, agent_id: &str, rules: &VoterRules) -> Option<i64> {
    vote.pace.probing_interval_ms().filter(|_| !vote.counted)?;
    let by_pace_ms = vote.pace.max_absence_ms()?;
    let allowed_ms = rules.max_absence_ms.get(agent_id).copied().unwrap_or(0);
    Some(
        vote.observed_at_ms
            .saturating_add(vote.pace.delay_ms() + by_pace_ms.max(allowed_ms)),
    )
}
