//! Is this network connected?
//!
//! Agents report how many of the last ten rounds a network did not answer. The median decides. A network that is down
//! must answer clearly more often before it is up again, so that the state does not change with every lost packet.

use std::borrow::Cow;

use engine::{
    clap,
    scenario::{Case, Decision, Histogram, Opinion, Scenario, address, majority},
    serde::{Deserialize, Serialize},
};

/// A report, as in `report.avsc`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(crate = "engine::serde")]
pub struct Report {
    /// The network.
    pub object_id: String,
    /// The agent.
    pub agent_id: String,
    /// When the agent saw it, in ms since 1970.
    pub observed_at_ms: i64,
    /// How many of the last ten rounds the network did not answer.
    pub lost_rounds: i32,
}

engine::verdicts! {
    /// The state of a network.
    pub enum Link { Up = "UP" Normal, Down = "DOWN" Critical }
}

/// The rules.
#[derive(Debug, Clone, clap::Args)]
pub struct Rules {
    /// Quorum, freshness and weights.
    #[command(flatten)]
    pub votes: majority::Rules,
    /// A network is down if the median of lost rounds is at least this number
    #[arg(long, env, value_name = "ROUNDS", default_value_t = 6.0)]
    pub down_from: f64,
    /// A network that is down is up again if the median of lost rounds is less than this number
    #[arg(long, env, value_name = "ROUNDS", default_value_t = 3.0)]
    pub up_below: f64,
}

/// The scenario.
pub struct LinkHealth {
    rules: Rules,
}

impl Scenario for LinkHealth {
    const NAME: &'static str = "link-health";
    const REPORT_SCHEMA: &'static str = include_str!("../report.avsc");
    type Report = Report;
    type Read<'r> = Report;
    type Verdict = Link;
    type Tally = Histogram;
    type Rules = Rules;

    fn new(rules: Rules) -> Self {
        Self { rules }
    }

    fn check(rules: &Rules) -> Vec<String> {
        if (1.0..=rules.down_from).contains(&rules.up_below) {
            return Vec::new();
        }
        vec!["up-below: must be at least 1, and at most down-from".into()]
    }

    fn canonical(object_id: &str) -> Cow<'_, str> {
        address::canonical(object_id)
    }

    fn question(&self) -> Option<&str> {
        Some("Is this network connected?")
    }

    fn validate(&self, report: &Report) -> Result<(), String> {
        match report.lost_rounds {
            0..=10 => Ok(()),
            _ => Err("lost_rounds must be from 0 to 10".into()),
        }
    }

    fn opinion<'r>(&self, report: &'r Report) -> Opinion<'r, f64> {
        let (network, agent) = (&report.object_id, &report.agent_id);
        Opinion::new(
            network,
            agent,
            report.lost_rounds.into(),
            report.observed_at_ms,
        )
    }

    fn freshness_ms(&self) -> i64 {
        self.rules.votes.freshness_ms()
    }

    fn decide_case(&self, case: &Case<'_, Self>) -> Decision<Link> {
        let rules = &self.rules;
        match case.tally.median() {
            _ if case.tally.votes() < rules.votes.quorum => Decision::NoQuorum,
            lost if lost >= rules.down_from => Decision::Verdict(Link::Down),
            // A network that is down must get clearly better.
            lost if lost >= rules.up_below && case.was(Link::Down) => Decision::Verdict(Link::Down),
            _ => Decision::Verdict(Link::Up),
        }
    }
}

#[cfg(test)]
mod tests;
