//! Keeps an object small: the limit for its reports, and the removal of expired votes.

use super::tally::VotePosition;
use crate::{
    object::Object,
    scenario::Scenario,
    votes::{Lifetimes, MAX_VOTES_BYTES, StoredVote},
};

/// An object keeps this number of expired votes, so that operators see which agents have fallen silent.
const MAX_EXPIRED_VOTES: usize = 16;

impl<S: Scenario> Object<S> {
    /// Are the votes within their size limit if this report is stored? `at` comes from [`Self::check`].
    #[inline(always)]
    pub(crate) fn has_room(&self, at: VotePosition, agent_id: &str, report: &[u8]) -> bool {
        let limit = MAX_VOTES_BYTES.saturating_sub(self.reserved_for_checks());
        self.votes.has_room(at.vote, agent_id, report, limit)
    }

    /// Like [`Self::has_room`], but only the fresh votes of other agents count.
    #[cold]
    pub(crate) fn has_room_without_expired(
        &self,
        agent_id: &str,
        report: &[u8],
        lifetimes: &Lifetimes,
        now_ms: i64,
    ) -> bool {
        let others = self
            .votes
            .iter()
            .filter(|vote| vote.agent != agent_id.as_bytes());
        let fresh = others.filter(|vote| self.is_fresh(vote, lifetimes, now_ms));
        let used: usize = fresh.map(|vote| vote.estimated_bytes()).sum();
        used + self.reserved_for_checks() + StoredVote::estimate(agent_id, report)
            <= MAX_VOTES_BYTES
    }

    /// Is there room for `more` bytes of checks, if expired votes do not count?
    pub(crate) fn has_room_for_checks(
        &self,
        more: usize,
        lifetimes: &Lifetimes,
        now_ms: i64,
    ) -> bool {
        let fresh = self
            .votes
            .iter()
            .filter(|vote| self.is_fresh(vote, lifetimes, now_ms));
        let for_checks = self.reserved_for_checks() + 2 * more;
        if self.votes.estimated_bytes() + for_checks <= MAX_VOTES_BYTES {
            return true;
        }
        let fresh_bytes: usize = fresh.map(|vote| vote.estimated_bytes()).sum();
        fresh_bytes + for_checks <= MAX_VOTES_BYTES
    }

    /// Are the stored reports beyond their limit, including the expired ones?
    pub(crate) fn is_overfull(&self) -> bool {
        self.votes.estimated_bytes() + self.reserved_for_checks() > MAX_VOTES_BYTES
    }

    /// Does a vote still count when the object has handled its timer, if that is due?
    fn is_fresh(&self, vote: &StoredVote<'_>, lifetimes: &Lifetimes, now_ms: i64) -> bool {
        (vote.counted || self.is_suspended(vote.agent))
            && (self.timer_ms.is_some_and(|due_ms| due_ms > now_ms)
                || vote.expiry_ms(lifetimes) > now_ms
                || self.has_checks_of(vote.agent))
    }

    /// Each check can become its agent's vote without another report, and is then stored twice.
    #[inline(always)]
    fn reserved_for_checks(&self) -> usize {
        2 * self.checks_bytes()
    }

    #[inline(always)]
    pub(crate) fn checks_bytes(&self) -> usize {
        self.checks.as_ref().map_or(0, |checks| checks.bytes())
    }

    /// Removes all but the newest expired votes. If the object is too large even then, removes those, too.
    #[inline]
    pub(crate) fn prune(&mut self) {
        if self.votes.len() > MAX_EXPIRED_VOTES {
            self.keep_expired(MAX_EXPIRED_VOTES);
        }
        if self.is_overfull() {
            self.keep_expired(0);
        }
    }

    #[inline(never)]
    fn keep_expired(&mut self, kept: usize) {
        let heads = (0..self.votes.len()).map(|at| (at, self.votes.head(at)));
        // The next incident names the agent that saw the trouble first.
        let first = self.trouble.first().map(|first| first.vote as usize);
        let expired = heads.filter(|(at, head)| !head.counted && Some(*at) != first);
        let expired = expired.filter(|(at, _)| {
            self.exclusions.is_none() || !self.is_suspended(self.votes.get(*at).agent)
        });
        let mut expired: Vec<_> = expired
            .map(|(at, head)| (head.observed_at_ms, at))
            .collect();
        if expired.len() <= kept {
            return;
        }
        expired.sort_unstable();
        expired.truncate(expired.len() - kept);
        let mut positions: Vec<usize> = expired.into_iter().map(|(_, at)| at).collect();
        positions.sort_unstable();
        self.votes.remove(&positions);
        self.trouble.close_gaps(&positions);
    }
}
