//! Is this object broken? The majority of its agents decides, or with `--votes-for BROKEN=2` any two of them.

use engine::{
    clap,
    scenario::{Decision, Measurement, Opinion, Scenario, majority},
    serde::{Deserialize, Serialize},
};

/// A report, as in `report.avsc`. The hooks for monitors fill in these fields, so give any further field a default.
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
    pub verdict: State,
    /// Why, in a few words. The page and the mails show it.
    pub reason: Option<String>,
}

engine::verdicts! {
    /// What agents can report, and what an object can be. `report.avsc` has the same names.
    #[derive(Serialize, Deserialize)]
    #[serde(crate = "engine::serde", rename_all = "SCREAMING_SNAKE_CASE")]
    pub enum State { Fine = "FINE" Normal, Broken = "BROKEN" Critical }
}

/// The settings of the scenario. Give each of your own a flag and a variable: `#[arg(long, env = "NAME")]`.
#[derive(Debug, Clone, clap::Args)]
pub struct Rules {
    /// The flags --freshness, --quorum, --weight and --votes-for.
    #[command(flatten)]
    pub votes: majority::KOfN,
}

/// The scenario.
pub struct MyScenario {
    rules: Rules,
}

impl Scenario for MyScenario {
    const NAME: &'static str = "my-scenario";
    const REPORT_SCHEMA: &'static str = include_str!("../report.avsc");
    type Report = Report;
    type Read<'r> = Report;
    type Verdict = State;
    type Tally = majority::Count<State>;
    type Rules = Rules;

    fn new(rules: Rules) -> Self {
        Self { rules }
    }

    fn question(&self) -> Option<&str> {
        Some("Is this object broken?")
    }

    fn opinion<'r>(&self, report: &'r Report) -> Opinion<'r, State> {
        let object = &report.object_id;
        let agent = &report.agent_id;
        Opinion::new(object, agent, report.verdict, report.observed_at_ms)
    }

    fn measurement<'r>(&self, report: &'r Report) -> Measurement<'r> {
        Measurement::new(report.reason.as_deref(), None)
    }

    fn freshness_ms(&self) -> i64 {
        self.rules.votes.freshness_ms()
    }

    fn decide(&self, tally: &Self::Tally) -> Decision<State> {
        self.rules.votes.decide(tally)
    }
}

#[cfg(test)]
mod tests;
