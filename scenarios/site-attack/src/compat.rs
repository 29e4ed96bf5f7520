//! The scenario under its names of earlier releases, with other types of rules. New code uses [`SiteAttackScenario`].

use std::{borrow::Cow, fmt::Debug, marker::PhantomData};

use common::schema::{SiteAttackReport, SiteAttackReportRead, SiteAttackVerdict};
use engine::{
    clap,
    scenario::{
        Decision, Measurement, Opinion, Scenario,
        general::Case,
        majority::{self, EdgeRules, KOfN},
    },
};

use crate::SiteAttackScenario;

/// [`SiteAttackScenario`] without the flags `--votes-for` and `--count-together`.
#[doc(hidden)]
pub type SiteAttack = SiteAttackBy<majority::Rules>;

/// [`SiteAttackScenario`] with the settings `R`.
#[doc(hidden)]
pub struct SiteAttackBy<R> {
    scenario: SiteAttackScenario,
    rules: PhantomData<R>,
}

fn edge_rules<R: Into<KOfN> + Debug>(rules: R) -> EdgeRules {
    let mut edge_rules = EdgeRules::default();
    edge_rules.count_together = counts_together(&rules);
    edge_rules.vote = rules.into();
    edge_rules
}

/// The rules can be an [`EdgeRules`], or a user's type that wraps one. Their conversion to [`KOfN`] drops the flag, and the old
/// bounds of [`SiteAttackBy`] cannot grow, so only `Debug` shows it.
fn counts_together(rules: &impl Debug) -> bool {
    format!("{rules:?}").contains("count_together: true")
}

impl<R> Scenario for SiteAttackBy<R>
where
    R: Into<KOfN> + clap::Args + Clone + Debug + Send + Sync + 'static,
{
    const NAME: &'static str = SiteAttackScenario::NAME;
    const REPORT_SCHEMA: &'static str = SiteAttackScenario::REPORT_SCHEMA;
    type Report = SiteAttackReport;
    type Read<'r> = SiteAttackReportRead<'r>;
    type Verdict = SiteAttackVerdict;
    type Tally = majority::Count<SiteAttackVerdict>;
    type Rules = R;

    fn new(rules: R) -> Self {
        Self {
            scenario: SiteAttackScenario::new(edge_rules(rules)),
            rules: PhantomData,
        }
    }

    fn check(rules: &R) -> Vec<String> {
        SiteAttackScenario::check(&edge_rules(rules.clone()))
    }

    fn question(&self) -> Option<&str> {
        self.scenario.question()
    }

    fn canonical(object_id: &str) -> Cow<'_, str> {
        SiteAttackScenario::canonical(object_id)
    }

    fn opinion<'r>(&self, report: &'r SiteAttackReportRead<'_>) -> Opinion<'r, SiteAttackVerdict> {
        self.scenario.opinion(report)
    }

    fn measurement<'r>(&self, report: &'r SiteAttackReportRead<'_>) -> Measurement<'r> {
        self.scenario.measurement(report)
    }

    fn freshness_ms(&self) -> i64 {
        self.scenario.freshness_ms()
    }

    fn decide(&self, tally: &Self::Tally) -> Decision<SiteAttackVerdict> {
        self.scenario.decide(tally)
    }

    fn why(&self, case: &Case<'_, Self>, verdict: Option<SiteAttackVerdict>) -> Option<String> {
        self.scenario.rules.why(case.tally, verdict)
    }

    fn vote_of_combined_events(&self) -> Option<SiteAttackVerdict> {
        self.scenario.vote_of_combined_events()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Clone, Default, clap::Args)]
    struct OwnRules {
        #[command(flatten)]
        edges: EdgeRules,
    }

    impl From<OwnRules> for KOfN {
        fn from(rules: OwnRules) -> Self {
            rules.edges.into()
        }
    }

    #[test]
    fn wrapped_edge_rules_count_together() {
        for count_together in [false, true] {
            let mut rules = OwnRules::default();
            rules.edges.count_together = count_together;
            let scenario = SiteAttackBy::new(rules);
            assert_eq!(scenario.vote_of_combined_events().is_some(), count_together);
        }
    }

    /// Commits store a fingerprint of these texts.
    #[test]
    fn the_old_names_keep_the_meaning_of_their_rules() {
        let plain = Some("(60000, 2, {}, {})".to_owned());
        assert_eq!(SiteAttack::meaning(&majority::Rules::default()), plain);
        assert_eq!(SiteAttackBy::meaning(&KOfN::default()), plain);
        assert_eq!(SiteAttackBy::meaning(&EdgeRules::default()), plain);
    }
}
