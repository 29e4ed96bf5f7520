//! How many agents an alarm needs.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use common::process::{panics, time::now_ms};
use engine::scenario::{Scenario, SharedFlags};
use voting::processor::view::agents_for_alarm;

/// Takes the weights of the first agents that vote. Further ones have the weight 1.
type Count = Box<dyn Fn(&[u32]) -> usize + Send + Sync>;

pub(crate) struct AgentsNeeded {
    /// From `--weight`.
    weights: BTreeMap<String, u32>,
    count: Count,
    without_weights: usize,
    /// Can the events of one agent raise an alarm, whatever the quorum is?
    is_one_log_enough: bool,
}

impl AgentsNeeded {
    /// Asks `scenario`, or tries imagined votes. If those raise no alarm, or make it panic, an alarm needs the quorum, and at
    /// least one agent.
    pub(crate) fn by_rules_of<S: Scenario>(scenario: Arc<S>, flags: &SharedFlags) -> Self {
        let quorum = flags.quorum().unwrap_or(0).max(1) as usize;
        let is_one_log_enough = scenario.verdict_of_combined_events().is_some();
        let count: Count = Box::new(move |weights| {
            let needed = panics::catch(|| agents_for_alarm(&*scenario, weights, now_ms()));
            needed.ok().flatten().unwrap_or(quorum)
        });
        Self {
            weights: flags.weights(),
            without_weights: count(&[]),
            count,
            is_one_log_enough,
        }
    }

    /// The number that is needed of agents with the weight 1.
    pub(in crate::health) fn without_weights(&self) -> usize {
        self.without_weights
    }

    /// What is needed instead in an application that receives logs; `None` if they make no difference.
    pub(super) fn with_logs(&self) -> Option<Self> {
        self.is_one_log_enough.then(|| Self {
            weights: BTreeMap::new(),
            count: Box::new(|_| 1),
            without_weights: 1,
            is_one_log_enough: true,
        })
    }

    /// The number that is needed if the `present` agents vote first, and then the `missing` ones.
    pub(super) fn of(&self, present: &BTreeSet<String>, missing: &BTreeSet<String>) -> usize {
        if self.weights.is_empty() {
            return self.without_weights;
        }
        let weights = [self.heaviest_first(present), self.heaviest_first(missing)];
        (self.count)(&weights.concat())
    }

    fn heaviest_first(&self, agent_ids: &BTreeSet<String>) -> Vec<u32> {
        let mut weights: Vec<u32> = agent_ids
            .iter()
            .map(|agent_id| self.weights.get(agent_id).copied().unwrap_or(1))
            .collect();
        weights.sort_by_key(|weight| Reverse(*weight));
        weights
    }
}
