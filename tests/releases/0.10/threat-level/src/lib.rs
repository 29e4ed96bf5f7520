//! How dangerous is this address?
//!
//! Agents report a severity from 0 to 10, which fades to 0 while the report gets old. The weighted mean decides. A level
//! ends only when the mean is clearly below its threshold.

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
    /// The address.
    pub object_id: String,
    /// The agent.
    pub agent_id: String,
    /// When the agent saw it, in ms since 1970.
    pub observed_at_ms: i64,
    /// How dangerous the address is, from 0 to 10.
    pub severity: i32,
}

engine::verdicts! {
    /// The level of an address.
    pub enum Level { Low = "LOW" Normal, Elevated = "ELEVATED" Warning, High = "HIGH" Critical }
}

/// The rules.
#[derive(Debug, Clone, clap::Args)]
pub struct Rules {
    /// Quorum, freshness and weights. A severity fades to 0 within the freshness.
    #[command(flatten)]
    pub votes: majority::Rules,
    /// Mean severity from which the level is ELEVATED
    #[arg(long, env, value_name = "SEVERITY", default_value_t = 3.0)]
    pub elevated_from: f64,
    /// Mean severity from which the level is HIGH
    #[arg(long, env, value_name = "SEVERITY", default_value_t = 6.0)]
    pub high_from: f64,
    /// How far the mean must be below the threshold of a level before the level ends
    #[arg(long, env, value_name = "SEVERITY", default_value_t = 1.0)]
    pub margin: f64,
}

/// The scenario.
pub struct ThreatLevel(Rules);

impl Scenario for ThreatLevel {
    const NAME: &'static str = "threat-level";
    const REPORT_SCHEMA: &'static str = include_str!("../report.avsc");
    type Report = Report;
    type Read<'r> = Report;
    type Verdict = Level;
    type Tally = Histogram;
    type Rules = Rules;

    fn new(rules: Rules) -> Self {
        Self(rules)
    }

    fn check(rules: &Rules) -> Vec<String> {
        let mut mistakes = Vec::new();
        let elevated = rules.elevated_from;
        if !(0.0..elevated).contains(&rules.margin) || elevated > rules.high_from {
            mistakes.push("margin: it must be 0 <= margin < elevated-from <= high-from".into());
        }
        mistakes
    }

    fn canonical(object_id: &str) -> Cow<'_, str> {
        address::canonical(object_id)
    }

    fn question(&self) -> Option<&str> {
        Some("How dangerous is this address?")
    }

    fn validate(&self, report: &Report) -> Result<(), String> {
        match report.severity {
            0..=10 => Ok(()),
            _ => Err("severity must be from 0 to 10".into()),
        }
    }

    fn opinion<'r>(&self, report: &'r Report) -> Opinion<'r, f64> {
        let (address, agent) = (&report.object_id, &report.agent_id);
        Opinion::new(
            address,
            agent,
            report.severity.into(),
            report.observed_at_ms,
        )
    }

    fn freshness_ms(&self) -> i64 {
        self.0.votes.freshness_ms()
    }

    fn decides_every_ms(&self) -> Option<i64> {
        Some(self.freshness_ms() / 20)
    }

    fn decide_case(&self, case: &Case<'_, Self>) -> Decision<Level> {
        let margin = |is_reached| if is_reached { self.0.margin } else { 0.0 };
        let was_high = case.was(Level::High);
        let high = self.0.high_from - margin(was_high);
        let elevated = self.0.elevated_from - margin(was_high || case.was(Level::Elevated));
        match case.fading_mean() {
            _ if case.tally.votes() < self.0.votes.quorum => Decision::NoQuorum,
            mean if mean >= high => Decision::Verdict(Level::High),
            mean if mean >= elevated => Decision::Verdict(Level::Elevated),
            _ => Decision::Verdict(Level::Low),
        }
    }
}

#[cfg(test)]
mod tests;
