//! Tells a status from a finding, and gives a status its [`Pace`]. A finding has none, because silence after it means nothing.

use crate::{
    object::{Object, is_routine},
    scenario::{Scenario, VoteOf, VoteValue as _},
    update::ObjectUpdate,
    votes::{Opinion, Pace, StoredValue, checks::Check, pace::Status, packed::VoteHead},
};

impl<S: Scenario> ObjectUpdate<'_, S> {
    /// Is a report with this vote a finding, even if it is neither an event nor [named](Check::is_finding)? An alert, which says when its
    /// problem began, is a status with any quorum.
    #[inline]
    pub(crate) fn is_finding(&self, vote: StoredValue, is_alert: bool) -> bool {
        let is_problem = || {
            vote.read::<VoteOf<S>>()
                .is_some_and(|vote| self.processor.threshold.is_reached_by(vote))
        };
        is_routine::<S>(vote) || self.processor.problems_are_findings && !is_alert && is_problem()
    }

    /// Is it a finding that reports a problem by itself? Events and bans do not.
    pub(crate) fn is_problem_finding(&self, check: &Check) -> bool {
        check.is_alert()
            && (check.is_finding()
                || self.is_unnamed_finding(check.vote, check.began_at_ms.is_some()))
    }

    /// Like [`Self::is_problem_finding`], for a problem without a name. A number is only a part of a sum or a mean.
    #[inline]
    pub(crate) fn is_unnamed_finding(&self, vote: StoredValue, is_alert: bool) -> bool {
        self.processor.problems_are_findings
            && !is_alert
            && vote
                .read::<VoteOf<S>>()
                .is_some_and(|vote| vote.number().is_none())
    }

    /// The pace of the plain vote `new`, which replaces `old`.
    #[inline(always)]
    pub(super) fn pace_of_vote(
        &self,
        object: &Object<S>,
        old: &VoteHead,
        new: &Opinion<'_, VoteOf<S>>,
    ) -> Pace {
        let vote = StoredValue::of(new.verdict);
        // Most reports repeat the previous one in time.
        if vote == old.verdict
            && !self.processor.problems_are_findings
            && old
                .pace
                .is_confirmed_by(old.observed_at_ms, new.observed_at_ms, self.now_ms)
        {
            return old.pace;
        }
        let last = Status {
            observed_at_ms: old.observed_at_ms,
            is_problem: object.is_trouble(old.verdict),
        };
        let next = Status {
            observed_at_ms: new.observed_at_ms,
            is_problem: self.processor.threshold.is_reached_by(new.verdict),
        };
        if self.is_finding(old.verdict, false) || self.is_finding(vote, false) {
            return Pace::NONE;
        }
        self.pace_after((last, old.pace), next)
    }

    /// The pace of the check `new`.
    pub(super) fn pace_of_check(&self, object: &Object<S>, agent_id: &str, new: &Check) -> Pace {
        let is_finding = self.is_finding(new.vote, new.began_at_ms.is_some());
        let last = object
            .checks
            .as_ref()
            .and_then(|all| all.last_status(agent_id, &new.id));
        match last.zip(new.status()) {
            Some((last, next)) if !is_finding => self.pace_after(last, next),
            _ => Pace::NONE,
        }
    }

    #[inline(never)]
    fn pace_after(&self, (last, pace): (Status, Pace), next: Status) -> Pace {
        let pace = pace.after(last, next, self.now_ms);
        if self.stores_new_sections {
            pace
        } else {
            pace.short()
        }
    }
}
