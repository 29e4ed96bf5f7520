//! Is this object broken? The majority of its agents decides, or with `--votes-for BROKEN=2` any two of them.

use engine::{
    scenario::{Decision, Opinion, Scenario, majority},
    serde::{Deserialize, Serialize},
};

/// A report, as in `report.avsc`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(crate = "engine::serde")]
pub struct Report {
    /// The object.
    pub object_id: String,
    /// The agent.
    pub agent_id: String,
    /// When the agent saw it, in ms since 1970.
    pub observed_at_ms: i64,
    /// What the agent saw.
    pub is_broken: bool,
}

engine::verdicts! {
    /// What agents can report, and what an object can be.
    pub enum State { Fine = "FINE" Normal, Broken = "BROKEN" Critical }
}

/// The scenario.
pub struct MyScenario(majority::KOfN);

impl Scenario for MyScenario {
    const NAME: &'static str = "my-scenario";
    const REPORT_SCHEMA: &'static str = include_str!("../report.avsc");
    type Report = Report;
    type Read<'r> = Report;
    type Verdict = State;
    type Tally = majority::Count<State>;
    type Rules = majority::KOfN;

    fn new(rules: majority::KOfN) -> Self {
        Self(rules)
    }

    fn check(rules: &majority::KOfN) -> Vec<String> {
        rules.check::<State>()
    }

    fn question(&self) -> Option<&str> {
        Some("Is this object broken?")
    }

    fn opinion<'r>(&self, report: &'r Report) -> Opinion<'r, State> {
        let state = match report.is_broken {
            true => State::Broken,
            false => State::Fine,
        };
        let object = &report.object_id;
        let agent = &report.agent_id;
        self.0.vote(object, agent, state, report.observed_at_ms)
    }

    fn freshness_ms(&self) -> i64 {
        self.0.freshness_ms()
    }

    fn decide(&self, tally: &Self::Tally) -> Decision<State> {
        self.0.decide(tally)
    }
}

#[cfg(test)]
mod tests;
