//! Decides whether a site is under attack, by a majority vote over the latest report of each agent.

use std::{any::Any, borrow::Cow, fmt::Debug, marker::PhantomData};

use common::schema::{
    SITE_ATTACK_REPORT, SiteAttackReport, SiteAttackReportRead, SiteAttackVerdict, Verdict as _,
};
use engine::{
    clap,
    scenario::{
        Decision, Measurement, Opinion, Scenario,
        general::Case,
        majority::{self, EdgeRules, KOfN},
    },
};

pub mod site;

/// A majority vote; each agent has one vote for each site.
pub type SiteAttack = SiteAttackBy<majority::Rules>;

/// The scenario with the settings `R`. The program `state-service` has [`EdgeRules`], which adds the flags `--votes-for` and
/// `--count-together`.
pub struct SiteAttackBy<R> {
    vote: KOfN,
    counts_together: bool,
    rules: PhantomData<R>,
}

fn counts_together(rules: &dyn Any) -> bool {
    (rules.downcast_ref::<EdgeRules>()).is_some_and(|rules| rules.count_together)
}

impl<R> Scenario for SiteAttackBy<R>
where
    R: Into<KOfN> + clap::Args + Clone + Debug + Send + Sync + 'static,
{
    const NAME: &'static str = "site-attack";
    const REPORT_SCHEMA: &'static str = SITE_ATTACK_REPORT;
    type Report = SiteAttackReport;
    type Read<'r> = SiteAttackReportRead<'r>;
    type Verdict = SiteAttackVerdict;
    type Tally = majority::Count<SiteAttackVerdict>;
    type Rules = R;

    fn new(rules: R) -> Self {
        let (counts_together, mut vote) = (counts_together(&rules), rules.into());
        if counts_together {
            vote.rules.quorum = 0;
            vote.votes_for = vec![(SiteAttackVerdict::UnderAttack.name().to_owned(), 1)];
        }
        Self {
            vote,
            counts_together,
            rules: PhantomData,
        }
    }

    fn check(rules: &R) -> Vec<String> {
        let vote = rules.clone().into();
        let mut mistakes = vote.check::<SiteAttackVerdict>();
        if counts_together(rules) && vote.votes_for.iter().any(|(_, votes)| *votes > 1) {
            mistakes.push(
                "count-together: remove --votes-for, because all attackers may reach the same edge"
                    .to_owned(),
            );
        }
        mistakes
    }

    fn question(&self) -> Option<&str> {
        Some("Is this site under attack?")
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
            weight: self.vote.weight_of(report.agent_id),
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
        self.vote.freshness_ms()
    }

    fn decide(&self, tally: &Self::Tally) -> Decision<SiteAttackVerdict> {
        self.vote.decide(tally)
    }

    fn why(&self, case: &Case<'_, Self>, verdict: Option<SiteAttackVerdict>) -> Option<String> {
        (self.vote.why(case.tally, verdict)).filter(|_| !self.counts_together)
    }

    fn vote_of_combined_events(&self) -> Option<SiteAttackVerdict> {
        self.counts_together
            .then_some(SiteAttackVerdict::UnderAttack)
    }
}

#[cfg(test)]
mod tests;
