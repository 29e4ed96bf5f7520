//! Does this payment provider work? It fails if probes in two regions are refused.

use std::collections::BTreeSet;

use engine::{
    scenario::{Case, Decision, Fields, Measurement, Opinion, Scenario, majority},
    serde::{Deserialize, Serialize},
};

/// A report, as in `report.avsc`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(crate = "engine::serde")]
pub struct Probe {
    provider: String,
    origin: Origin,
    at: i64,
    amount: f64,
    result: Answer,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(crate = "engine::serde")]
struct Origin {
    probe: String,
    region: String,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(crate = "engine::serde")]
enum Answer {
    Accepted,
    Refused { reason: String },
}

engine::verdicts! {
    /// What a provider can be.
    pub enum Provider { Works = "WORKS" Normal, Fails = "FAILS" Critical }
}

/// The scenario, with the flags --freshness, --quorum and --weight.
pub struct Payments(majority::Rules);

impl Scenario for Payments {
    const NAME: &'static str = "payments";
    const REPORT_SCHEMA: &'static str = include_str!("../report.avsc");
    const READS_REPORTS: bool = true;
    type Report = Probe;
    type Read<'r> = Probe;
    type Verdict = Provider;
    type Tally = majority::Count<Provider>;
    type Rules = majority::Rules;

    fn new(rules: majority::Rules) -> Self {
        Self(rules)
    }

    fn opinion<'r>(&self, probe: &'r Probe) -> Opinion<'r, Provider> {
        let vote = match probe.result {
            Answer::Accepted => Provider::Works,
            Answer::Refused { .. } => Provider::Fails,
        };
        Opinion::new(&probe.provider, &probe.origin.probe, vote, probe.at)
    }

    /// The reason of a refusal is the cause that the page, the incident and the email show.
    fn measurement<'r>(&self, probe: &'r Probe) -> Measurement<'r> {
        match &probe.result {
            Answer::Accepted => Measurement::default(),
            Answer::Refused { reason } => Measurement::new(Some(reason), None),
        }
    }

    fn freshness_ms(&self) -> i64 {
        self.0.freshness_ms()
    }

    /// The findings are the reports that vote for trouble, so those of refused probes.
    fn decide_case(&self, case: &Case<'_, Self>) -> Decision<Provider> {
        let regions: BTreeSet<_> = case.findings().map(|probe| probe.origin.region).collect();
        match regions.len() {
            2.. => Decision::Verdict(Provider::Fails),
            _ if case.tally.votes() < self.0.quorum => Decision::NoQuorum,
            _ => Decision::Verdict(Provider::Works),
        }
    }

    fn agents_for_alarm(&self) -> Option<usize> {
        Some(2)
    }

    fn fields(&self, provider: &str, case: &Case<'_, Self>) -> Fields {
        let is_bank = provider.ends_with("-bank");
        let lost: f64 = case.findings().map(|probe| probe.amount).sum();
        Fields::new()
            .with("team", if is_bank { "transfers" } else { "cards" })
            .with("lost_amount", lost)
    }
}

#[cfg(test)]
mod tests;
