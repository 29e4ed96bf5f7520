//! Remembers the agents whose reports have just come too late to count, so that the API can name them.

use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An agent is named for this time after its late report, in ms.
const NAMED_FOR_MS: i64 = 120_000;
/// Maximum number of agents that are named.
const MAX_AGENTS: usize = 20;

/// A report that was older than the freshness of votes when it was processed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LateReport {
    /// The agent that has sent the report.
    pub agent_id: String,
    /// The object that the report is about.
    pub object_id: String,
    /// How old the report was, in ms.
    pub age_ms: i64,
    /// When the report was processed, in ms since 1970.
    pub at_ms: i64,
}

/// The last late report of each agent. All tasks of an instance share this.
#[derive(Debug, Default)]
pub struct LateReports(Mutex<Vec<LateReport>>);

impl LateReports {
    /// Adds a report, unless a later one of its agent is known.
    pub fn add(&self, report: LateReport) {
        let mut all = self.0.lock();
        match all
            .iter_mut()
            .find(|known| known.agent_id == report.agent_id)
        {
            Some(known) if known.at_ms > report.at_ms => {}
            Some(known) => *known = report,
            None => all.push(report),
        }
        all.sort_by_key(|report| std::cmp::Reverse(report.at_ms));
        all.truncate(MAX_AGENTS);
    }

    /// The reports of the last two minutes, sorted by agent.
    #[must_use]
    pub fn recent(&self, now_ms: i64) -> Vec<LateReport> {
        let mut recent = self.0.lock().clone();
        recent.retain(|report| now_ms.saturating_sub(report.at_ms) < NAMED_FOR_MS);
        recent.sort_by(|a, b| a.agent_id.cmp(&b.agent_id));
        recent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_agents_are_named_once_and_for_a_while() {
        let late = LateReports::default();
        let add = |agent: &str, at_ms| {
            late.add(LateReport {
                agent_id: agent.to_owned(),
                object_id: "shop".to_owned(),
                age_ms: 1,
                at_ms,
            });
        };
        let times = |now_ms| Vec::from_iter(late.recent(now_ms).iter().map(|report| report.at_ms));
        for (agent, at_ms) in [("b", 1), ("a", 2), ("b", 4), ("b", 3)] {
            add(agent, at_ms);
        }
        assert_eq!(times(4), [2, 4]);
        assert_eq!(times(2 + NAMED_FOR_MS), [4]);
        (10..40).for_each(|n| add(&n.to_string(), n));
        assert_eq!(times(40), Vec::from_iter(20..40));
    }
}
