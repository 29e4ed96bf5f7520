//! A vote among agents that may share the traffic of an object.

use common::schema::Verdict;

use super::majority::{Count, KOfN, Rules};
use crate::voting::votes::Decision;

/// The flags of [`KOfN`], and `--count-together`.
#[derive(Debug, Clone, Default, clap::Args)]
#[command(next_help_heading = "Vote")]
#[group(skip)]
#[non_exhaustive]
pub struct EdgeRules {
    /// Quorum, freshness, weights and votes
    #[command(flatten)]
    pub vote: KOfN,
    /// The agents are edges that share a site's traffic: their attackers count together, one vote raises the alarm, and the
    /// quorum is 0
    #[arg(long, env = "COUNT_TOGETHER")]
    pub count_together: bool,
}

impl From<Rules> for EdgeRules {
    fn from(rules: Rules) -> Self {
        Self {
            vote: rules.into(),
            count_together: false,
        }
    }
}

/// Drops `--count-together`. To obey that flag, keep the [`EdgeRules`] and call their methods.
impl From<EdgeRules> for KOfN {
    fn from(rules: EdgeRules) -> Self {
        rules.vote
    }
}

impl EdgeRules {
    /// Validates the rules for a scenario with the verdicts `V`. Returns one sentence for each mistake.
    #[must_use]
    pub fn check<V: Verdict>(&self) -> Vec<String> {
        let mut mistakes = self.vote.check::<V>();
        let needs_several_votes = self.vote.votes_for.iter().any(|(_, votes)| *votes > 1);
        if self.count_together && needs_several_votes {
            let mistake =
                "count-together: remove --votes-for, because all attackers may reach the same edge";
            mistakes.push(mistake.to_owned());
        }
        mistakes
    }

    /// See [`Scenario::meaning`](crate::voting::scenario::Scenario::meaning).
    #[must_use]
    pub fn meaning(&self) -> String {
        self.vote.meaning() + if self.count_together { " together" } else { "" }
    }

    /// Decides like [`KOfN::decide`]. With `--count-together`, the most serious vote decides instead, and an object without votes
    /// is normal.
    #[must_use]
    #[inline]
    pub fn decide<V: Verdict>(&self, count: &Count<V>) -> Decision<V> {
        if self.count_together {
            most_serious(count)
        } else {
            self.vote.decide(count)
        }
    }

    /// See [`KOfN::why`]. With `--count-together`, the number of votes explains nothing, so there is no text.
    #[must_use]
    #[inline]
    pub fn why<V: Verdict>(&self, count: &Count<V>, verdict: Option<V>) -> Option<String> {
        if self.count_together {
            return None;
        }
        self.vote.why(count, verdict)
    }
}

fn most_serious<V: Verdict>(count: &Count<V>) -> Decision<V> {
    V::all()
        .iter()
        .filter(|verdict| count.weight_of(**verdict) > 0)
        .max_by_key(|verdict| verdict.severity())
        .map_or_else(Decision::normal, |verdict| Decision::Verdict(*verdict))
}
