//! Decides whether a site is under attack, by a majority vote over the latest report of each agent.

use std::borrow::Cow;

use common::schema::{
    SITE_ATTACK_REPORT, SiteAttackReport, SiteAttackReportRead, SiteAttackVerdict,
};
use engine::scenario::{Decision, Measurement, Opinion, Scenario, majority};

pub mod site;

/// A majority vote; each agent has one vote for each site.
pub struct SiteAttack(majority::Rules);

impl Scenario for SiteAttack {
    const NAME: &'static str = "site-attack";
    const REPORT_SCHEMA: &'static str = SITE_ATTACK_REPORT;
    type Report = SiteAttackReport;
    type Read<'r> = SiteAttackReportRead<'r>;
    type Verdict = SiteAttackVerdict;
    type Tally = majority::Count<SiteAttackVerdict>;
    type Rules = majority::Rules;

    fn new(rules: majority::Rules) -> Self {
        Self(rules)
    }

    fn check(rules: &majority::Rules) -> Vec<String> {
        rules.check()
    }

    /// The canonical spelling of a site; see [`site::canonical`].
    fn canonical(object_id: &str) -> Cow<'_, str> {
        site::canonical(object_id)
    }

    fn opinion<'r>(&self, report: &'r SiteAttackReportRead<'_>) -> Opinion<'r, SiteAttackVerdict> {
        Opinion {
            object_id: report.object_id,
            agent_id: report.agent_id,
            verdict: report.verdict,
            weight: self.0.weight_of(report.agent_id),
            observed_at_ms: report.observed_at_ms,
            sequence: report.sequence,
        }
    }

    fn measurement<'r>(&self, report: &'r SiteAttackReportRead<'_>) -> Measurement<'r> {
        Measurement {
            kind: report.attack_kind,
            rate: report.requests_per_second,
        }
    }

    fn freshness_ms(&self) -> i64 {
        self.0.freshness_ms()
    }

    fn decide(&self, tally: &Self::Tally) -> Decision<SiteAttackVerdict> {
        self.0.decide(tally)
    }
}

#[cfg(test)]
mod tests;
