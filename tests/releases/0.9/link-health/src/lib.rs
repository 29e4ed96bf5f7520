//! Is this network connected?
//!
//! Agents report how many of the last ten rounds a network did not answer. The median decides. A network that is down
//! must answer clearly more often before it is up again, so that the state does not change with every lost packet.

use std::borrow::Cow;

use engine::{
    clap,
    scenario::general::{Case, Decision, Histogram, Opinion, Scenario, address, majority},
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
    #[arg(long, env, value_name = "ROUNDS", default_value_t = 6)]
    pub down_from: u8,
    /// A network that is down is up again if the median of lost rounds is less than this number
    #[arg(long, env, value_name = "ROUNDS", default_value_t = 3)]
    pub up_below: u8,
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
    type Vote = u8;
    type Verdict = Link;
    type Tally = Histogram;
    type Rules = Rules;

    fn new(rules: Rules) -> Self {
        Self { rules }
    }

    fn check(rules: &Rules) -> Vec<String> {
        let mut mistakes = rules.votes.check();
        if !(1..=rules.down_from).contains(&rules.up_below) {
            mistakes.push("up-below: must be at least 1, and at most down-from".into());
        }
        mistakes
    }

    fn canonical(object_id: &str) -> Cow<'_, str> {
        address::canonical(object_id)
    }

    fn question(&self) -> Option<&str> {
        Some("Is this network connected?")
    }

    fn opinion<'r>(&self, report: &'r Report) -> Result<Opinion<'r, u8>, String> {
        let lost = u8::try_from(report.lost_rounds).ok().filter(|l| *l <= 10);
        let lost = lost.ok_or("lost_rounds must be from 0 to 10")?;
        let votes = &self.rules.votes;
        Ok(votes.vote(
            &report.object_id,
            &report.agent_id,
            lost,
            report.observed_at_ms,
        ))
    }

    fn freshness_ms(&self) -> i64 {
        self.rules.votes.freshness_ms()
    }

    fn decide(&self, case: &Case<'_, Self>) -> Decision<Link> {
        if case.tally.votes() < self.rules.votes.quorum {
            return Decision::NoQuorum;
        }
        // A network that is down must get clearly better.
        let threshold = match case.was(Link::Down) {
            true => self.rules.up_below,
            false => self.rules.down_from,
        };
        if case.tally.median() >= threshold {
            Decision::Verdict(Link::Down)
        } else {
            Decision::Verdict(Link::Up)
        }
    }
}

#[cfg(test)]
mod tests;
