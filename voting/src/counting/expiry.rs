//! The steps of an update that depend on time: they remove what has expired, and set the object's next timer.
//!
//! An object has one timer, for the earliest of all its expiries. A report that replaces a vote usually leaves the timer
//! alone. The timer then fires too early, finds nothing, and is set again.

use crate::{
    object::Object,
    scenario::{Scenario, VoteOf},
    update::{Effects, ObjectUpdate},
    votes::{AnyTally as _, Lifetimes},
};

/// A timer is postponed only if its object has at most this many votes. With more, one more row hardly matters.
const MAX_VOTES_TO_POSTPONE: usize = 32;

impl<S: Scenario> ObjectUpdate<'_, S> {
    /// Begins a grace period for the votes that expire only because reports could not get through. This must come before
    /// [`Self::expire`], which removes these votes.
    #[inline(always)]
    pub(crate) fn begin_grace(&self, object: &mut Object<S>) {
        object.await_votes(
            &self.processor.scenario,
            &self.processor.lifetimes,
            self.clock,
            self.original,
            self.now_ms,
        );
    }

    /// Stops waiting for the votes whose grace period is over. The grace period ends with its last awaited vote, which a
    /// report or a mute can remove too.
    #[inline(always)]
    pub(crate) fn end_grace(&self, object: &mut Object<S>) -> Effects {
        if object.grace.is_none() {
            return Effects::default();
        }
        Effects {
            has_trouble_ended: object.end_grace(self.now_ms),
            ..Effects::default()
        }
    }

    /// Removes the votes, checks and operators' settings that have expired, and ends an incident that is over.
    #[inline(always)]
    pub(crate) fn expire(&mut self, object: &mut Object<S>) -> Effects {
        let lifetimes = &self.processor.lifetimes;
        let mut found = Effects::default();
        self.keep_expired_findings(object);
        let mut expired = object.expire(lifetimes, self.now_ms);
        if object.checks.is_some() {
            let (votes, has_trouble_ended) = object.expire_checks(lifetimes, self.now_ms);
            expired.votes += votes;
            found.has_trouble_ended = has_trouble_ended;
        }
        self.outputs.counts.expired_votes += expired.votes;
        found.was_active = expired.votes > 0 || object.incident.is_some();
        object.forget_expired_copies(self.now_ms);
        let oldest_ms = self
            .now_ms
            .saturating_sub(self.processor.lifetimes.longest_ms());
        object
            .early_reports
            .take_if(|all| all.forget_before(oldest_ms));
        object.prune();
        let has_acknowledgement_ended = self.end_incident_if_over(object);
        found.must_publish = has_acknowledgement_ended || expired.note;
        found
    }

    /// The first expiry in the object, or the scenario's next periodic decision if that is earlier; in ms since 1970.
    /// `None` if nothing can expire.
    #[inline(always)]
    pub(crate) fn next_expiry_ms(&self, object: &Object<S>) -> Option<i64> {
        let first_ms = object.first_expiry_ms(&self.processor.lifetimes)?;
        let again_ms = self.decides_again_ms().unwrap_or(i64::MAX);
        Some(first_ms.min(again_ms))
    }

    /// When a scenario that decides periodically does so next, in ms since 1970.
    #[inline(always)]
    fn decides_again_ms(&self) -> Option<i64> {
        let every_ms = self.processor.scenario.decides_every_ms()?;
        Some(self.now_ms.saturating_add(every_ms.max(1)))
    }

    /// Sets the timer to the earliest of three times: the next expiry, the next change of a silence for a pattern, and
    /// the removal of an idle object. `was_due` says whether the previous timer was due in this update.
    #[inline(always)]
    pub(crate) fn schedule_timer(
        &mut self,
        object: &mut Object<S>,
        found: &Effects,
        was_due: bool,
    ) {
        let mut next_ms = found.next_ms;
        // An alarm without votes can end only by another decision.
        if was_due && next_ms.is_none() && object.is_alarm_by_votes() {
            next_ms = self.decides_again_ms();
        }
        if let Some(next_ms) = next_ms {
            self.set_timer(object, next_ms);
        }
        if let Some(schedule) = &object.schedule {
            let change_ms = schedule.next_ms;
            self.set_timer(object, change_ms);
        }
        let past = object.past.as_ref();
        if let Some(past_ms) = past.and_then(|past| past.timer_ms(&self.processor.lifetimes)) {
            self.set_timer(object, past_ms);
        }
        // A silence does not count as activity. Otherwise, a long one for `*` would keep all objects from being forgotten.
        let is_active = !was_due || found.was_active || next_ms.is_some();
        let active_ms = if is_active { self.now_ms } else { i64::MIN };
        // An idle object may still have a later timer, for example that of an override which was removed.
        if let Some(forgets_ms) = self.processor.forgets_at_ms(object, active_ms) {
            self.set_timer(object, forgets_ms);
        }
    }

    /// Moves a timer that would fire soon and find nothing expired, because the agents have reported again. This saves
    /// a write: the object's row is written now in any case, but would later be written only for the timer.
    /// `expiry_ms` is that of the new vote, if there is one.
    #[inline(always)]
    pub(crate) fn postpone_timer(&mut self, object: &mut Object<S>, expiry_ms: Option<i64>) {
        let soon_ms = self.soon_ms(expiry_ms.unwrap_or(i64::MAX));
        if object.timer_ms < Some(soon_ms) {
            self.move_timer_to_first_expiry(object, soon_ms);
        }
    }

    /// A timer is worth postponing if it is due before this time, in ms since 1970. With less than a quarter of the
    /// freshness, slow agents would not report in that span. With more, timers would move more often. A steady vote can
    /// expire much earlier, at `expiry_ms`, and its agent reports within half of that time.
    #[inline(always)]
    fn soon_ms(&self, expiry_ms: i64) -> i64 {
        let quarter_ms = self.processor.lifetimes.freshness_ms / 4;
        let half_ms = expiry_ms.wrapping_sub(self.now_ms) >> 1;
        self.now_ms.saturating_add(quarter_ms.min(half_ms))
    }

    #[inline(never)]
    fn move_timer_to_first_expiry(&mut self, object: &mut Object<S>, soon_ms: i64) {
        let scenario = &self.processor.scenario;
        // These features need timers at times that `first_expiry_ms` does not know.
        let has_other_times = object.incident.is_some()
            || object.checks.is_some()
            || object.schedule.is_some()
            || object.exclusions.is_some()
            || object.past.is_some()
            || scenario.decides_every_ms().is_some();
        if has_other_times || object.votes.len() > MAX_VOTES_TO_POSTPONE {
            return;
        }
        if let Some(first_ms) = object.first_expiry_ms(&self.processor.lifetimes)
            && first_ms > soon_ms
        {
            self.cancel_timer(object);
            object.timer_ms = None;
            self.set_timer(object, first_ms);
        }
    }

    /// Sets the object's timer, unless it is due earlier already.
    #[inline]
    pub(crate) fn set_timer(&mut self, object: &mut Object<S>, first_ms: i64) {
        let first_ms = first_ms.max(self.now_ms);
        match object.timer_ms {
            Some(timer_ms) if timer_ms <= first_ms => return,
            Some(timer_ms) => self.timers.cancel(self.key, timer_ms),
            None => {}
        }
        object.timer_ms = Some(first_ms);
        self.timers.add(self.key, first_ms);
    }

    /// Removes an object's timer from the index.
    pub(crate) fn cancel_timer(&mut self, object: &Object<S>) {
        if let Some(timer_ms) = object.timer_ms {
            self.timers.cancel(self.key, timer_ms);
        }
    }
}

/// What [`Object::expire`] has removed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Expired {
    /// Number of votes that do not count any more.
    pub(crate) votes: u64,
    /// Has an acknowledgement or a silence expired?
    pub(crate) note: bool,
}

impl<S: Scenario> Object<S> {
    /// Removes expired votes from the tally, and an expired override, acknowledgement or silence. The votes of agents with
    /// checks are left alone.
    pub(crate) fn expire(&mut self, lifetimes: &Lifetimes, now_ms: i64) -> Expired {
        let mut expired = Expired::default();
        for at in 0..self.votes.len() {
            let vote = self.votes.head(at);
            if vote.counted
                && vote.expiry_ms(lifetimes) <= now_ms
                && (self.checks.is_none() || !self.has_checks_of(self.votes.get(at).agent))
            {
                if let Some(verdict) = vote.verdict.read::<VoteOf<S>>() {
                    self.tally.uncount(verdict, vote.weight);
                    self.trouble.subtract(verdict);
                }
                self.votes.uncount(at);
                expired.votes += 1;
            }
        }
        if self
            .override_
            .as_deref()
            .is_some_and(|o| o.expires_at_ms.is_some_and(|at| at <= now_ms))
        {
            self.override_ = None;
        }
        if self
            .acknowledgement
            .as_deref()
            .is_some_and(|a| a.expires_at_ms.is_some_and(|at| at <= now_ms))
        {
            self.acknowledgement = None;
            expired.note = true;
        }
        if self
            .silence
            .as_deref()
            .is_some_and(|s| s.expires_at_ms <= now_ms)
        {
            self.silence = None;
            expired.note = true;
        }
        if self
            .dismissal_expiry_ms(lifetimes)
            .is_some_and(|at_ms| at_ms <= now_ms)
        {
            self.expire_dismissal();
        }
        expired
    }

    /// The earliest expiry of a vote, a check, the grace period, a dismissal, the override, the acknowledgement or the silence, in ms since 1970.
    pub(crate) fn first_expiry_ms(&self, lifetimes: &Lifetimes) -> Option<i64> {
        let votes = (0..self.votes.len())
            .filter(|at| self.checks.is_none() || !self.has_checks_of(self.votes.get(*at).agent))
            .map(|at| self.votes.head(at))
            .filter(|vote| vote.counted)
            .map(|vote| vote.expiry_ms(lifetimes))
            .min();
        let checks = self.checks.as_ref().and_then(|checks| {
            let expiries = checks.iter().map(|(_, check)| check.expiry_ms(lifetimes));
            expiries.min()
        });
        let override_ = self.override_.as_ref().and_then(|o| o.expires_at_ms);
        let acknowledgement = self.acknowledgement.as_ref();
        let acknowledgement = acknowledgement.and_then(|a| a.expires_at_ms);
        let silence = self.silence.as_ref().map(|s| s.expires_at_ms);
        let grace = self.grace.as_ref().and_then(|grace| grace.first_end_ms());
        let dismissal = self.dismissal_expiry_ms(lifetimes);
        let all = [
            votes,
            checks,
            grace,
            dismissal,
            override_,
            acknowledgement,
            silence,
        ];
        all.into_iter().flatten().min()
    }
}
