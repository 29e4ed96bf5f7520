//! Removes objects that have been idle for too long (`--forget-after`).
//!
//! An idle object has a timer for its removal. Objects that became idle under other settings have none, or one that is too
//! late. The task finds them by [reading all rows](streams::task::hooks::TaskProcessor::revisits) once after its start.

use streams::task::processor::{Rejected, Value as _};

use crate::{
    agents::signatures::refuse,
    object::{Object, has_incident, is_overridden, verdict_of_row},
    scenario::{Scenario, VoteOf},
    update::ScenarioProcessor,
    votes::{Lifetimes, MAX_LATENESS_MS, Opinion},
};

impl<S: Scenario> Object<S> {
    /// Since when the object has had no fresh vote, override, silence or incident, in ms since 1970. `None` if it has one.
    /// The result does not include the time for which an incident or a check stayed open after the last transition.
    #[inline(never)]
    pub(crate) fn idle_since_ms(&self, lifetimes: &Lifetimes) -> Option<i64> {
        if self.override_.is_some() || self.silence.is_some() || self.incident.is_some() {
            return None;
        }
        if self.grace.is_some()
            || self.past.is_some()
            || self.exclusions.as_ref().is_some_and(|all| all.is_pending())
        {
            return None;
        }
        let mut since_ms = self.current.as_ref()?.since_ms;
        for vote in self.votes.iter() {
            if vote.counted {
                return None;
            }
            since_ms = since_ms
                .max(lifetimes.stale_ms(vote.observed_at_ms))
                .max(vote.expiry_ms(lifetimes));
        }
        // Until then, a copy of a signed report from a fast clock would count.
        for (_, dated_ms) in self.early_reports.iter().flat_map(|all| all.latest_times()) {
            since_ms = since_ms.max(lifetimes.stale_ms(dated_ms));
        }
        // Until then, a finding from before the dismissal could arrive, and would count.
        let dismissed_ms = self
            .last_dismissal()
            .map_or(i64::MIN, |one| lifetimes.stale_ms(one.at_ms));
        Some(since_ms.max(dismissed_ms))
    }
}

impl<S: Scenario> ScenarioProcessor<S> {
    /// When an object is removed, in ms since 1970; `None` if it is not idle, or if nothing is forgotten. `active_ms` is a
    /// time until which the object is known to have been in use.
    #[inline(always)]
    pub(crate) fn forgets_at_ms(&self, object: &Object<S>, active_ms: i64) -> Option<i64> {
        let after_ms = self.forget_after_ms?;
        let since_ms = object.idle_since_ms(&self.lifetimes)?;
        // Until then, a replay of released findings would raise their alarm again.
        let release = object.last_dismissal().filter(|_| self.keeps_past_problems);
        let replay_ms = release.map_or(i64::MIN, |one| one.at_ms.saturating_add(MAX_LATENESS_MS));
        Some(
            since_ms
                .max(active_ms)
                .saturating_add(after_ms)
                .max(replay_ms),
        )
    }

    /// Do today's settings give idle objects a timer or a decision?
    pub(crate) fn watches_idle_objects(&self) -> bool {
        self.forget_after_ms.is_some() || self.scenario.is_normal_without_votes()
    }

    /// Does the object in this row lack a timer or a decision that today's settings give to idle objects?
    pub(crate) fn is_neglected(&self, row: &[u8], now_ms: i64) -> bool {
        let lacks_something = match (Object::<S>::timer_ms(row), self.forget_after_ms) {
            (Some(timer_ms), Some(after_ms)) => {
                let longest_ms = after_ms.saturating_add(self.lifetimes.freshness_ms);
                timer_ms > now_ms.saturating_add(longest_ms)
            }
            (Some(_), None) => false,
            (None, Some(_)) => true,
            (None, None) => verdict_of_row(row) == Some(None),
        };
        lacks_something && !has_incident(row) && !is_overridden(row)
    }

    /// Refuses a signed report that is old enough for its object to have been forgotten since. The report may be a
    /// replayed copy, and a newer report of its agent may have been forgotten with the object. The copy would then
    /// bring the old vote back.
    pub(crate) fn check_not_forgotten(
        &self,
        object: &Object<S>,
        opinion: &Opinion<'_, VoteOf<S>>,
        now_ms: i64,
    ) -> Result<(), Rejected> {
        let idle_ms = now_ms.saturating_sub(self.lifetimes.stale_ms(opinion.observed_at_ms));
        if self
            .forget_after_ms
            .is_some_and(|after_ms| idle_ms >= after_ms)
            && object.votes.find(opinion.agent_id).is_err()
        {
            return Err(refuse(
                "the report is older than --freshness plus --forget-after, so it may be a copy",
            ));
        }
        Ok(())
    }
}
