//! Completes the change of an object, whatever has caused it.

use common::schema::{Capability, Cause, Phase};

use super::{
    ScenarioProcessor, evidence,
    view::{self, FreshVotes, QuotedVotes},
};
use crate::{
    runtime::task::{
        clock::LogClock, epoch::Outputs, objects::Objects, processor::Context, timers::Timers,
    },
    voting::{
        agents::changes::Suppressions,
        object::{Explanation, Object, history::HistoryCommand},
        scenario::general::Scenario,
        votes::Measurement,
    },
};

/// A timer is postponed only if its object has at most this many votes. With more, one more row hardly matters.
const MAX_VOTES_TO_POSTPONE: usize = 32;

/// Completes a change of an object: handles expired votes, decides the state, lets the incident follow, publishes the
/// state if it changed, and sets the timer.
pub(crate) struct ObjectUpdate<'a, S: Scenario> {
    pub(crate) processor: &'a ScenarioProcessor<S>,
    pub(crate) key: &'a [u8],
    pub(crate) now_ms: i64,
    /// The mutes and silences at `now_ms`.
    pub(crate) suppressions: &'a Suppressions,
    /// See [`Context::upgraded`].
    pub(crate) upgraded: bool,
    /// Can all running instances read a row with an incident? If not, only existing incidents go on.
    pub(crate) begins_incidents: bool,
    /// The operator's command that changes the object, if any. It becomes part of the object's history.
    pub(crate) command: Option<HistoryCommand>,
    /// Has trouble just reached the end that its agent announced, or has an operator excluded it?
    pub(crate) has_trouble_ended: bool,
    /// Is the change a report whose agent is muted or withdrawn?
    pub(crate) is_excluded_report: bool,
    /// Is the change a report that was forwarded?
    pub(crate) is_copy: bool,
    /// Has a mute or a withdrawal just removed a vote for trouble?
    pub(crate) has_excluded_trouble: bool,
    /// Has a new outage begun, although the verdict may be the same?
    pub(crate) is_new_outage: bool,
    /// Can all running instances read a row with a grace period?
    grants_grace: bool,
    pub(crate) clock: &'a LogClock,
    timers: &'a mut Timers,
    pub(crate) outputs: &'a mut Outputs,
}

impl<'a, S: Scenario> ObjectUpdate<'a, S> {
    /// Prepares an update of the object `key`. Also returns the task's objects, from which the caller gets the object.
    #[inline]
    pub(crate) fn begin(
        processor: &'a ScenarioProcessor<S>,
        key: &'a [u8],
        context: &'a mut Context<'_, Object<S>>,
    ) -> (Self, &'a mut Objects<Object<S>>) {
        let update = Self {
            processor,
            key,
            now_ms: context.now_ms,
            suppressions: processor.partition.present(),
            upgraded: context.upgraded,
            begins_incidents: context.all_have(Capability::Incidents),
            command: None,
            has_trouble_ended: false,
            is_excluded_report: false,
            is_copy: false,
            grants_grace: context.all_have(Capability::GracePeriods),
            clock: context.clock,
            has_excluded_trouble: false,
            is_new_outage: false,
            timers: &mut *context.timers,
            outputs: &mut *context.outputs,
        };
        (update, &mut *context.objects)
    }

    /// The key as text. The task has refused keys that are not UTF-8.
    pub(crate) fn object_id(&self) -> &'a str {
        str::from_utf8(self.key).unwrap_or_default()
    }

    /// Completes the change. `expires_at_ms` is the expiry of the new vote, override, acknowledgement or silence.
    pub(crate) fn finish(
        &mut self,
        object: &mut Object<S>,
        cause: Cause,
        expires_at_ms: Option<i64>,
    ) {
        let scenario = &self.processor.scenario;
        let now_ms = self.now_ms;
        object.last_change = self.suppressions.last_change;
        if self.is_copy {
            object.note_copy(expires_at_ms);
        }
        // Without a report or an override there is nothing to decide.
        let has_state = !object.is_only_silenced();
        // Before the timer is due, nothing has expired, so only `expires_at_ms` can require an earlier timer.
        let mut first_expiry_ms = expires_at_ms;
        let mut must_publish = self.is_new_outage;
        let mut decides_again_ms = None;
        let is_due = object.timer_ms.is_none_or(|armed_ms| armed_ms <= now_ms);
        let mut active_ms = if is_due { i64::MIN } else { now_ms };
        if is_due {
            let freshness_ms = scenario.freshness_ms();
            if self.grants_grace {
                object.await_votes(scenario, self.clock, now_ms);
            }
            self.has_trouble_ended |= object.grace.is_some() && object.end_grace(now_ms);
            let mut expired = object.expire(freshness_ms, now_ms);
            if object.checks.is_some() {
                let (votes, has_trouble_ended) = object.expire_checks(freshness_ms, now_ms);
                expired.votes += votes;
                self.has_trouble_ended |= has_trouble_ended;
            }
            self.outputs.counts.expired_votes += expired.votes;
            if expired.votes > 0 || object.incident.is_some() {
                active_ms = now_ms;
            }
            object.forget_expired_copies(now_ms);
            object.prune();
            must_publish |= self.end_incident_if_over(object) || expired.note;
            first_expiry_ms = object.first_expiry_ms(freshness_ms);
            if let Some(every_ms) = scenario.decides_every_ms() {
                let again_ms = now_ms.saturating_add(every_ms.max(1));
                first_expiry_ms = first_expiry_ms.map(|at| at.min(again_ms));
                decides_again_ms = Some(again_ms);
            }
        } else if object.timer_ms < Some(self.soon_ms()) {
            self.postpone_timer(object);
        }
        let (suppressions, mut is_by_operator) = (self.suppressions, false);
        if (is_due || object.current.is_none())
            && has_state
            && (object.schedule.is_some() || !suppressions.silences.is_empty())
        {
            must_publish |= self.follow_silences(object, cause);
            is_by_operator = self.command.is_some();
        }
        let mutes = &suppressions.mutes;
        let mut is_update = false;
        if object.checks.is_some() {
            let followed = object.follow_events(scenario, mutes, now_ms);
            first_expiry_ms = first_expiry_ms.into_iter().chain(followed.next_ms).min();
            self.has_trouble_ended |= followed.has_trouble_ended;
            is_update = followed.is_update && !must_publish && cause == Cause::Expiry;
            must_publish |= followed.is_update;
        }
        if object.may_exclude(mutes) {
            let applied = object.apply_exclusions(mutes, scenario.freshness_ms(), now_ms);
            first_expiry_ms = first_expiry_ms.into_iter().chain(applied.next_ms).min();
            self.has_excluded_trouble |= applied.has_removed_trouble;
            self.has_trouble_ended |= self.has_excluded_trouble;
            is_by_operator |= applied.has_changed && cause == Cause::Expiry;
        }
        if object.grace.is_some() {
            // A report or an exclusion may have removed the last awaited vote.
            self.has_trouble_ended |= object.end_grace(now_ms);
        }
        if self.has_last_trouble_ended(object) {
            // The verdict may stay undetermined, but notifiers must learn that the incident ends.
            must_publish |= object
                .incident
                .as_ref()
                .is_some_and(|i| i.phase == Phase::AgentsSilent);
        }
        let replaced = has_state.then(|| object.decide(scenario, cause, now_ms, must_publish));
        let replaced = replaced.flatten();
        if let Some(replaced) = &replaced {
            match &mut object.current {
                Some(current) if is_by_operator => current.cause = Cause::Override,
                Some(current) if is_update && current.previous == Some(current.verdict) => {
                    current.cause = Cause::Vote;
                }
                _ => {}
            }
            object.remember(replaced, self.command.take(), self.upgraded);
            if self.is_new_outage {
                object.restart_verdict(now_ms);
            }
        }
        // An alarm that goes on changes nothing in its incident. Most reports about objects with an incident are such.
        let incident = object.incident.as_ref();
        if replaced.is_some() || is_due || incident.is_some_and(|i| i.phase != Phase::Alarm) {
            self.follow_decision(object, cause);
            let over_ms = object.incident.as_ref().and_then(|i| i.over_ms);
            first_expiry_ms = first_expiry_ms.into_iter().chain(over_ms).min();
        }
        if object.incident.is_some() {
            self.note_total(object, replaced.is_some());
            if object.checks.is_some() {
                object.note_event_alarm();
            }
        }
        if replaced.is_some() {
            self.publish(object);
        }
        // An alarm without votes can end only by another decision.
        let decides_again_ms = decides_again_ms.filter(|_| object.is_alarm_by_votes());
        if let Some(first_ms) = first_expiry_ms.or(decides_again_ms) {
            self.set_timer(object, first_ms);
            active_ms = now_ms;
        }
        // This does not count as activity. Otherwise, a long silence for `*` would keep all objects from being forgotten.
        if let Some(next_ms) = object.schedule.as_ref().map(|schedule| schedule.next_ms) {
            self.set_timer(object, next_ms);
        }
        // An idle object may still have a later timer, for example that of an override which was removed.
        if let Some(at_ms) = self.processor.forgets_at_ms(object, active_ms) {
            self.set_timer(object, at_ms);
        }
    }

    /// The time before which a timer is worth postponing, in ms since 1970. A shorter time would miss slow agents, and with
    /// a longer one, timers would move more often.
    #[inline(always)]
    fn soon_ms(&self) -> i64 {
        (self.now_ms).saturating_add(self.processor.scenario.freshness_ms() / 4)
    }

    /// Moves a timer that would fire soon and find that nothing has expired, because the agents have reported again. Now
    /// the object's row is written in any case; then it would be written only for the timer.
    #[inline(never)]
    fn postpone_timer(&mut self, object: &mut Object<S>) {
        let scenario = &self.processor.scenario;
        // These have times that are not among the expiries.
        let has_other_times = object.incident.is_some()
            || object.checks.is_some()
            || object.schedule.is_some()
            || object.exclusions.is_some()
            || scenario.decides_every_ms().is_some();
        if has_other_times || object.votes.len() > MAX_VOTES_TO_POSTPONE {
            return;
        }
        let first_ms = object.first_expiry_ms(scenario.freshness_ms());
        if let Some(first_ms) = first_ms.filter(|first_ms| *first_ms > self.soon_ms()) {
            self.cancel_timer(object);
            object.timer_ms = None;
            self.set_timer(object, first_ms);
        }
    }

    /// Sets the object's timer, unless it is due earlier already. A timer that fires too early is set again.
    pub(super) fn set_timer(&mut self, object: &mut Object<S>, first_ms: i64) {
        let first_ms = first_ms.max(self.now_ms);
        match object.timer_ms {
            Some(timer_ms) if timer_ms <= first_ms => return,
            Some(timer_ms) => self.timers.cancel(self.key, timer_ms),
            None => {}
        }
        object.timer_ms = Some(first_ms);
        self.timers.add(self.key, first_ms);
    }

    /// Publishes the state. The state that ends an alarm still has the evidence, which is deleted after that.
    pub(super) fn publish(&mut self, object: &mut Object<S>) {
        self.outputs.counts.transitions += 1;
        let is_normal = object.is_normal();
        if object.evidence.is_none() && !is_normal {
            let raise =
                |measured: Measurement<'_>, _| evidence::raise(&mut object.evidence, measured);
            self.processor.measure_votes(&object.votes, raise);
        }
        self.emit(
            object,
            &object.explain(&self.processor.scenario, self.now_ms),
        );
        if is_normal || !self.upgraded {
            object.evidence = None;
        }
    }

    #[inline]
    pub(super) fn emit(&mut self, object: &Object<S>, why: &Explanation) {
        if let Some(current) = &object.current {
            let (codec, object_id) = (&self.processor.codecs.state, self.object_id());
            self.outputs.emit_with(self.key, |out| {
                codec.put_header(out);
                if S::vote_field().is_none() {
                    return view::put_state(
                        out,
                        object_id,
                        current,
                        object,
                        why,
                        &FreshVotes(object),
                    );
                }
                let mut state = view::to_state(object_id, current, object, why);
                self.processor.codecs.quote(
                    &self.processor.scenario,
                    &object.votes,
                    &mut state.votes,
                );
                view::put_state(
                    out,
                    object_id,
                    current,
                    object,
                    why,
                    &QuotedVotes(&state.votes),
                );
            });
        }
    }

    /// Removes an object's timer from the index.
    pub(crate) fn cancel_timer(&mut self, object: &Object<S>) {
        if let Some(timer_ms) = object.timer_ms {
            self.timers.cancel(self.key, timer_ms);
        }
    }
}
