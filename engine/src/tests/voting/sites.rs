//! A scenario like site-attack. The engine cannot use that crate, which depends on it.

use std::borrow::Cow;

use common::schema::{
    SITE_ATTACK_REPORT, SiteAttackReport, SiteAttackReportRead, SiteAttackVerdict,
};

use crate::scenario::{Case, Decision, Measurement, Opinion, Scenario, majority};

pub(crate) struct Sites(majority::EdgeRules);

impl Sites {
    pub(crate) fn majority(rules: majority::Rules) -> Self {
        let mut edges = crate::testing::rules::<Self>(&[&format!("--quorum={}", rules.quorum)]);
        edges.vote = rules.into();
        Self(edges)
    }
}

impl Scenario for Sites {
    const NAME: &'static str = "site-attack";
    const REPORT_SCHEMA: &'static str = SITE_ATTACK_REPORT;
    type Report = SiteAttackReport;
    type Read<'r> = SiteAttackReportRead<'r>;
    type Verdict = SiteAttackVerdict;
    type Tally = majority::Count<SiteAttackVerdict>;
    type Rules = majority::EdgeRules;

    fn new(rules: Self::Rules) -> Self {
        Self(rules)
    }

    fn check(rules: &Self::Rules) -> Vec<String> {
        rules.check::<SiteAttackVerdict>()
    }

    fn canonical(object_id: &str) -> Cow<'_, str> {
        if object_id.contains(char::is_uppercase) {
            object_id.to_lowercase().into()
        } else {
            object_id.into()
        }
    }

    fn opinion<'r>(&self, report: &'r Self::Read<'_>) -> Opinion<'r, SiteAttackVerdict> {
        self.0
            .vote
            .vote(
                report.object_id,
                report.agent_id,
                report.verdict,
                report.observed_at_ms,
            )
            .with_sequence(report.sequence)
    }

    fn measurement<'r>(&self, report: &'r Self::Read<'_>) -> Measurement<'r> {
        Measurement::new(report.attack_kind, report.requests_per_second)
    }

    fn freshness_ms(&self) -> i64 {
        self.0.vote.freshness_ms()
    }

    fn decide(&self, tally: &Self::Tally) -> Decision<SiteAttackVerdict> {
        self.0.decide(tally)
    }

    fn why(&self, case: &Case<'_, Self>, verdict: Option<SiteAttackVerdict>) -> Option<String> {
        self.0.why(case.tally, verdict)
    }

    fn vote_of_combined_events(&self) -> Option<SiteAttackVerdict> {
        let is_combined = self.0.count_together || self.0.events_need_no_vote();
        is_combined.then_some(SiteAttackVerdict::UnderAttack)
    }

    fn verdict_of_combined_events(&self) -> Option<SiteAttackVerdict> {
        let needs_no_vote = self.0.events_need_no_vote();
        needs_no_vote.then_some(SiteAttackVerdict::UnderAttack)
    }
}
