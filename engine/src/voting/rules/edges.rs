//! A vote among agents that may share the traffic of an object.

use super::majority::KOfN;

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

impl From<EdgeRules> for KOfN {
    fn from(rules: EdgeRules) -> Self {
        rules.vote
    }
}

impl EdgeRules {
    pub(crate) fn meaning(&self) -> String {
        self.vote.meaning() + if self.count_together { " together" } else { "" }
    }
}
