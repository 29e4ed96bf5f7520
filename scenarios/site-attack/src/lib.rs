//! Decides whether a site is under attack, by a majority vote over the latest report of each agent, or by the events in its logs.

use std::borrow::Cow;

use common::schema::{self, SiteAttackVerdict, SiteAttackVerdict::UnderAttack};
use engine::scenario::{Case, Decision, Measurement, Opinion, Scenario, majority};

pub mod site;

/// A majority vote in which each agent has one vote for each site.
pub struct SiteAttackScenario {
    rules: majority::EdgeRules,
}

impl Scenario for SiteAttackScenario {
    const NAME: &'static str = "site-attack";
    const REPORT_SCHEMA: &'static str = schema::SITE_ATTACK_REPORT;
    type Report = schema::SiteAttackReport;
    type Read<'r> = schema::SiteAttackReportRead<'r>;
    type Verdict = SiteAttackVerdict;
    type Tally = majority::Count<SiteAttackVerdict>;
    // The flags --freshness, --quorum, --weight, --votes-for and --count-together.
    type Rules = majority::EdgeRules;

    fn new(rules: Self::Rules) -> Self {
        Self { rules }
    }

    fn check(rules: &Self::Rules) -> Vec<String> {
        rules.check::<SiteAttackVerdict>()
    }

    fn meaning(rules: &Self::Rules) -> Option<String> {
        Some(rules.meaning())
    }

    fn question(&self) -> Option<&str> {
        Some("Is this site under attack?")
    }

    /// `HTTPS://Shop.Example.com/` and `shop.example.com` are the same site.
    fn canonical(object_id: &str) -> Cow<'_, str> {
        site::canonical(object_id)
    }

    #[inline]
    fn opinion<'r>(&self, report: &'r Self::Read<'_>) -> Opinion<'r, SiteAttackVerdict> {
        Opinion {
            object_id: report.object_id,
            agent_id: report.agent_id,
            verdict: report.verdict,
            weight: self.rules.vote.weight_of(report.agent_id),
            observed_at_ms: report.observed_at_ms,
            sequence: report.sequence,
        }
    }

    fn measurement<'r>(&self, report: &'r Self::Read<'_>) -> Measurement<'r> {
        Measurement::new(report.attack_kind, report.requests_per_second)
    }

    fn freshness_ms(&self) -> i64 {
        self.rules.vote.freshness_ms()
    }

    #[inline]
    fn decide(&self, tally: &Self::Tally) -> Decision<SiteAttackVerdict> {
        self.rules.decide(tally)
    }

    fn why(&self, case: &Case<'_, Self>, verdict: Option<SiteAttackVerdict>) -> Option<String> {
        self.rules.why(case.tally, verdict)
    }

    fn vote_of_combined_events(&self) -> Option<SiteAttackVerdict> {
        (self.rules.count_together || self.rules.events_need_no_vote()).then_some(UnderAttack)
    }

    fn verdict_of_combined_events(&self) -> Option<SiteAttackVerdict> {
        self.rules.events_need_no_vote().then_some(UnderAttack)
    }
}

#[cfg(test)]
mod tests;
