//! Stores the vote of an agent, and keeps the object's tally equal to the votes that count.

use crate::{
    object::Object,
    scenario::{Scenario, VoteOf, VoteValue},
    votes::{
        AnyTally as _, Ballot, Opinion, Pace, StoredValue, first_report::TroubleThreshold,
        packed::VoteHead,
    },
};

/// How a report relates to the stored report of its agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VoteOutcome {
    /// The report is newer than the stored one, or is the agent's first.
    Newer(VotePosition),
    /// The report has the same observation time and sequence number as the stored one, so it was sent again.
    Repeated,
    /// The report is older than the stored one.
    Outdated,
}

/// The position of an agent's vote in the object, existing or new.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct VotePosition {
    pub(crate) vote: Result<usize, usize>,
    /// What the existing vote has added to the tally; `None` if it does not count.
    pub(crate) ballot: Option<Ballot>,
    /// The pace of the new vote.
    pub(crate) pace: Pace,
}

impl Default for VotePosition {
    fn default() -> Self {
        Self::free(0)
    }
}

impl VotePosition {
    /// The position of the vote after it was stored.
    pub(crate) fn index(self) -> usize {
        self.vote.unwrap_or_else(|at| at)
    }

    /// Did the agent's previous vote count, and report trouble?
    pub(crate) fn was_trouble<V: VoteValue>(self, threshold: TroubleThreshold) -> bool {
        self.ballot
            .and_then(|old| old.verdict.read::<V>())
            .is_some_and(|vote| threshold.is_reached_by(vote))
    }

    pub(crate) fn free(at: usize) -> Self {
        Self {
            vote: Err(at),
            ballot: None,
            pace: Pace::NONE,
        }
    }
}

impl<S: Scenario> Object<S> {
    /// Compares a report with the stored report of its agent. `pace_after` returns the new pace from that report.
    #[inline(always)]
    pub(crate) fn check(
        &self,
        opinion: &Opinion<'_, VoteOf<S>>,
        pace_after: impl FnOnce(&VoteHead) -> Pace,
    ) -> VoteOutcome {
        let at = match self.votes.find(opinion.agent_id) {
            Ok(at) => at,
            Err(at) => return VoteOutcome::Newer(VotePosition::free(at)),
        };
        let vote = self.votes.head(at);
        let stored = (vote.observed_at_ms, vote.sequence);
        match (opinion.observed_at_ms, opinion.sequence).cmp(&stored) {
            std::cmp::Ordering::Greater => VoteOutcome::Newer(VotePosition {
                vote: Ok(at),
                ballot: vote.ballot(),
                pace: pace_after(&vote),
            }),
            std::cmp::Ordering::Equal => VoteOutcome::Repeated,
            std::cmp::Ordering::Less => VoteOutcome::Outdated,
        }
    }

    /// When the agent observed what it has last reported, in ms since 1970.
    pub(crate) fn last_report_ms(&self, agent_id: &str) -> Option<i64> {
        let vote = self.votes.head(self.votes.find(agent_id).ok()?);
        let Some(agent) = self
            .checks
            .as_ref()
            .and_then(|all| all.of(agent_id.as_bytes()))
        else {
            return Some(vote.observed_at_ms);
        };
        let times = agent.checks().iter().map(|check| check.observed_at_ms);
        times.chain(agent.removed().map(|(at_ms, _)| at_ms)).max()
    }

    /// When the agent has observed the trouble that it votes for; `None` unless it has such a fresh vote.
    pub(crate) fn trouble_observed_ms(&self, agent_id: &str) -> Option<i64> {
        let vote = self.votes.head(self.votes.find(agent_id).ok()?);
        (vote.counted && self.is_trouble(vote.verdict)).then_some(vote.observed_at_ms)
    }

    /// The position of an agent's vote, if that is dated after `latest_ms`. Such a vote was accepted while a clock was
    /// ahead, and must not outdate the reports that come after it.
    #[cold]
    pub(crate) fn vote_from_the_future(
        &self,
        agent_id: &str,
        latest_ms: i64,
    ) -> Option<VotePosition> {
        let position = self.position_of(agent_id);
        (self.votes.head(position.vote.ok()?).observed_at_ms > latest_ms).then_some(position)
    }

    /// Stores a vote without its report, unless the agent's stored vote is as new.
    pub(crate) fn recover_vote(&mut self, vote: &Opinion<'_, StoredValue>) {
        let agent_id = vote.agent_id;
        let stored = self.votes.find(agent_id).map(|at| self.votes.head(at));
        if !stored.is_ok_and(|own| {
            (own.observed_at_ms, own.sequence) >= (vote.observed_at_ms, vote.sequence)
        }) {
            self.remove_checks_of(agent_id);
            self.put_vote(self.position_of(agent_id), vote, true, &[]);
        }
    }

    /// The position of an agent's vote, existing or new.
    pub(crate) fn position_of(&self, agent_id: &str) -> VotePosition {
        let vote = self.votes.find(agent_id);
        let ballot = vote.ok().and_then(|at| self.votes.head(at).ballot());
        VotePosition {
            vote,
            ballot,
            pace: Pace::NONE,
        }
    }

    /// Stores the vote of an agent as `verdict`. `value` is what it adds to the tally, if it counts.
    #[inline(always)]
    pub(crate) fn set_vote<V>(
        &mut self,
        at: VotePosition,
        opinion: &Opinion<'_, V>,
        verdict: StoredValue,
        value: Option<VoteOf<S>>,
        report: &[u8],
    ) {
        let counted = value.is_some();
        self.votes
            .put(at.vote, opinion, verdict, counted, at.pace, report);
        let weight = opinion.weight;
        // Most reports repeat the agent's previous vote.
        if counted && at.ballot == Some(Ballot { verdict, weight }) {
            return;
        }
        if let Some(value) = value {
            self.tally.count(value, weight);
            self.trouble.add(value);
        }
        if let Err(position) = at.vote {
            self.trouble.make_room(position);
        }
        if let Some(old) = at.ballot
            && let Some(verdict) = old.verdict.read::<VoteOf<S>>()
        {
            self.tally.uncount(verdict, old.weight);
            self.trouble.subtract(verdict);
        }
    }

    /// Like [`Self::set_vote`], for a vote in its stored form.
    pub(crate) fn put_vote(
        &mut self,
        at: VotePosition,
        vote: &Opinion<'_, StoredValue>,
        counted: bool,
        report: &[u8],
    ) {
        // A vote that only another release knows is stored, but is not in the tally.
        let value = vote.verdict.read::<VoteOf<S>>().filter(|_| counted);
        self.set_vote(at, vote, vote.verdict, value, report);
    }

    /// Stores a vote that counts, whatever its agent has reported before.
    pub fn put_counted(&mut self, vote: &Opinion<'_, VoteOf<S>>, report: &[u8]) {
        let at = self.position_of(vote.agent_id);
        self.set_vote(
            at,
            vote,
            StoredValue::of(vote.verdict),
            Some(vote.verdict),
            report,
        );
    }
}
