//! What a rule knows about an object when it decides.

use std::ops::ControlFlow;

use common::schema::number::without_noise;

use super::{Histogram, Scenario, VoteOf, judge::Judge};
use crate::votes::{
    StoredVote, Votes,
    checks::{AgentChecks, Checks},
    first_report::TroubleThreshold,
};

/// What a decision is based on.
pub struct Case<'c, S: Scenario> {
    /// The running count of the fresh votes.
    pub tally: &'c S::Tally,
    /// The result of the previous decision; `None` before the first one.
    pub previous: Option<Previous<S::Verdict>>,
    /// The current time, in ms since 1970.
    pub now_ms: i64,
    pub(crate) votes: &'c Votes,
    pub(crate) checks: Option<&'c Checks>,
    /// Does a fresh vote report trouble? A row does not store [`Scenario::trouble_from`], so this may ignore it.
    pub(crate) has_trouble: bool,
    pub(crate) judge: Judge<'c, S>,
}

/// The result of the previous decision about an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Previous<V> {
    /// The verdict; `None` if it was undetermined. It can also be the verdict that an operator has set.
    pub verdict: Option<V>,
    /// Since when the object has had this verdict, in ms since 1970.
    pub since_ms: i64,
}

/// A fresh vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FreshVote<V> {
    /// What the agent has voted for.
    pub value: V,
    /// The weight of the vote.
    pub weight: u32,
    /// When the agent made the observation, in ms since 1970.
    pub observed_at_ms: i64,
}

/// A fresh vote with its agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct NamedVote<'c, V> {
    /// The agent.
    pub agent_id: &'c str,
    /// What the agent has voted for.
    pub value: V,
    /// The weight of the vote.
    pub weight: u32,
    /// When the agent made the observation, in ms since 1970.
    pub observed_at_ms: i64,
}

impl<'c, S: Scenario> Case<'c, S> {
    /// Was this the verdict until now?
    #[must_use]
    pub fn was(&self, verdict: S::Verdict) -> bool {
        let previous = self.previous.and_then(|previous| previous.verdict);
        previous == Some(verdict)
    }

    /// All fresh votes, sorted by agent id. The time to read them grows with the number of agents. The tally does not
    /// have this cost.
    pub fn votes(&self) -> impl Iterator<Item = FreshVote<VoteOf<S>>> + use<'c, S> {
        self.fresh_votes().filter_map(|vote| {
            Some(FreshVote {
                value: vote.verdict.read::<VoteOf<S>>()?,
                weight: vote.weight,
                observed_at_ms: vote.observed_at_ms,
            })
        })
    }

    /// Like [`Self::votes`], with the agent of each vote. The votes of muted agents are left out here, too.
    pub fn votes_by_agent(&self) -> impl Iterator<Item = NamedVote<'c, VoteOf<S>>> + use<'c, S> {
        self.fresh_votes().filter_map(|vote| {
            Some(NamedVote {
                agent_id: str::from_utf8(vote.agent).ok()?,
                value: vote.verdict.read::<VoteOf<S>>()?,
                weight: vote.weight,
                observed_at_ms: vote.observed_at_ms,
            })
        })
    }

    /// The latest report of each agent with a fresh vote, sorted by agent id. Each call decodes all of them again, so prefer
    /// [`Self::findings`] or [`Self::reports_for`] in a decision. All three need [`READS_REPORTS`](Scenario::READS_REPORTS), or
    /// the scenario does not build.
    ///
    /// An agent with several checks or findings has the report of its most serious one. These are left out:
    ///
    /// - the reports of muted agents
    /// - a report of trouble with too few events
    /// - a stored report that no longer fits [`Scenario::Report`], or that Kafka has lost
    pub fn reports(&self) -> impl Iterator<Item = S::Report> + use<'c, S> {
        self.reports_for(|_| true)
    }

    /// Like [`Self::reports`], but only the reports whose vote is wanted are decoded.
    pub fn reports_for<F: Fn(VoteOf<S>) -> bool>(
        &self,
        is_wanted: F,
    ) -> impl Iterator<Item = S::Report> + use<'c, S, F> {
        let judge = self.reading_judge();
        let checks = self.checks;
        self.fresh_votes()
            .filter(move |vote| vote.verdict.read().is_some_and(&is_wanted))
            .filter(move |vote| checks_of(checks, vote).is_none() || judge.follows_report(vote))
            .filter_map(move |vote| judge.decode(&vote.report.concat()))
    }

    /// Each current report of trouble, sorted by agent id. An agent has several if they are about different
    /// [findings](Scenario::finding) or checks. Reports that say "normal" are not decoded, so a healthy object costs nothing.
    pub fn findings(&self) -> impl Iterator<Item = S::Report> + use<'c, S> {
        let judge = self.reading_judge();
        let checks = self.checks;
        self.troubled_votes()
            .flat_map(move |vote| match checks_of(checks, &vote) {
                None => Vec::from_iter(judge.decode(&vote.report.concat())),
                Some(agent) => agent
                    .open()
                    .filter_map(|check| judge.decode(&check.report))
                    .collect(),
            })
    }

    /// Like [`Self::findings`], for a scenario that knows only at run time whether it reads reports. `look` gets each report without a
    /// copy of its texts, until it breaks.
    #[doc(hidden)]
    pub fn read_findings(&self, mut look: impl FnMut(&S::Read<'_>) -> ControlFlow<()>) {
        let mut read = |report: &[u8]| {
            let flow = self.judge.read(report, &mut look);
            flow.unwrap_or(ControlFlow::Continue(()))
        };
        let _ = self
            .troubled_votes()
            .try_for_each(|vote| match checks_of(self.checks, &vote) {
                None => read(&vote.report.concat()),
                Some(agent) => agent.open().try_for_each(|check| read(&check.report)),
            });
    }

    fn troubled_votes(&self) -> impl Iterator<Item = StoredVote<'c>> + use<'c, S> {
        let threshold = TroubleThreshold::new(self.judge.trouble_from());
        let votes = (self.has_trouble || threshold.is_set()).then(|| self.fresh_votes());
        votes.into_iter().flatten().filter(move |vote| {
            let value = vote.verdict.read::<VoteOf<S>>();
            value.is_some_and(|value| threshold.is_reached_by(value))
        })
    }

    fn reading_judge(&self) -> Judge<'c, S> {
        const {
            assert!(
                S::READS_REPORTS,
                "to read reports or findings, add `const READS_REPORTS: bool = true;` to the scenario"
            );
        }
        self.judge
    }

    fn fresh_votes(&self) -> impl Iterator<Item = StoredVote<'c>> + use<'c, S> {
        self.votes.iter().filter(|vote| vote.counted)
    }
}

fn checks_of<'c>(checks: Option<&'c Checks>, vote: &StoredVote<'_>) -> Option<&'c AgentChecks> {
    checks?.of(vote.agent)
}

impl<S: Scenario<Tally = Histogram>> Case<'_, S> {
    /// The weighted mean of all fresh votes. The value of each vote decreases evenly, and reaches 0 after the
    /// freshness of votes, from when on the vote is left out. Returns 0 without votes.
    #[must_use]
    pub fn fading_mean(&self) -> f64 {
        let freshness_ms = self.judge.freshness_ms();
        let mut sum = 0.0;
        let mut all = 0.0;
        for vote in self.votes().filter(|vote| vote.weight > 0) {
            // The clock of an agent can be ahead.
            let age_ms = (self.now_ms - vote.observed_at_ms).max(0);
            let left_ms = freshness_ms - age_ms;
            if left_ms <= 0 {
                continue;
            }
            // Divide only once, at the end. This keeps rounding errors small.
            sum += vote.value * f64::from(vote.weight) * left_ms as f64;
            all += f64::from(vote.weight) * freshness_ms as f64;
        }
        if all == 0.0 {
            0.0
        } else {
            without_noise(sum / all)
        }
    }
}
