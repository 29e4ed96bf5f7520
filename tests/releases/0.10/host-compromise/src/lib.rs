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
#[command(mut_arg("freshness", |flag| flag.default_value("6h")))]
pub struct Rules {
    #[command(flatten)]
    pub votes: majority::KOfN,
    /// How many kinds of finding the sensors must report
    #[arg(long, env = "KINDS_NEEDED", default_value_t = 2)]
    pub kinds_needed: usize,
}

/// The scenario.
pub struct HostCompromise {
    rules: Rules,
}

impl Scenario for HostCompromise {
    const NAME: &'static str = "host-compromise";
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

    const READS_REPORTS: bool = true;

    /// A sensor can have several findings. A FINE report ends the one that it names, or all if it has no reason.
    fn finding<'r>(&self, report: &'r Report) -> Option<&'r str> {
        report.reason.as_deref()
    }

    fn decide_case(&self, case: &engine::scenario::Case<'_, Self>) -> Decision<State> {
        let kinds: std::collections::BTreeSet<_> =
            case.findings().map(|report| report.reason).collect();
        if kinds.len() >= self.rules.kinds_needed {
            Decision::Verdict(State::Broken)
        } else if case.tally.votes() > 0 {
            Decision::Verdict(State::Fine)
        } else {
            Decision::NoQuorum
        }
    }

    /// One sensor can report both kinds, so the watchdog must not ask for more.
    fn agents_for_alarm(&self) -> Option<usize> {
        Some(1)
    }

    /// No news is good news. But an open alarm stays open when its votes expire.
    fn is_normal_without_votes(&self) -> bool {
        true
    }

    /// Hosts come and go, so an idle one is removed after 30 days.
    fn forget_after_ms(&self) -> Option<i64> {
        Some(30 * 24 * 3_600_000)
    }
}

#[cfg(test)]
mod tests;
