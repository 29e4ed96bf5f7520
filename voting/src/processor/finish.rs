//! Completes the change of an object, whether a report, a command or a timer has caused it.
//!
//! [`ObjectUpdate::finish`] lists the steps. Each step is in the folder of the question that it answers, and
//! returns its [`Effects`].

use common::schema::Cause;

use super::view::{self, FreshVotes};
use crate::{
    incidents::{ends_silent_incident, evidence},
    object::Object,
    scenario::Scenario,
    update::{Effects, ObjectUpdate},
    verdict::explanation::Explanation,
};

impl<S: Scenario> ObjectUpdate<'_, S> {
    /// Completes the change. `found` begins with what the caller knows, such as the expiry of a new vote or override.
    pub(crate) fn finish(&mut self, object: &mut Object<S>, cause: Cause, found: &mut Effects) {
        // Without a report or an override there is nothing to decide.
        let has_state = !object.is_only_silenced();
        let is_due = object.timer_ms.is_none_or(|due_ms| due_ms <= self.now_ms);
        object.last_change = self.suppressions.last_change;
        let expiry_ms = found.next_ms;
        // Before the timer is due, nothing can have expired, so most reports need not look at the other votes.
        if is_due {
            self.begin_grace(object);
            found.add(self.end_grace(object));
            found.add(self.expire(object));
            found.next_ms = self.next_expiry_ms(object);
        } else {
            self.postpone_timer(object, found.next_ms);
        }
        found.add(self.restore_worst_repeats(object));
        if let Some(original) = self.original {
            object.note_copy(original, expiry_ms);
        }
        if has_state && (is_due || object.current.is_none()) {
            found.add(self.apply_silences(object, cause));
        }
        found.add(self.count_events(object));
        found.add(self.apply_mutes(object, cause));
        // The report or a mute may have removed the last vote that a grace period waits for.
        found.add(self.end_grace(object));
        found.add(self.follow_dismissal(object, found));
        let has_changed = has_state && self.decide(object, cause, found);
        found.add(self.follow_incident(object, cause, found, has_changed || is_due));
        self.measure_incident(object, found, has_changed);
        if has_changed {
            if self.suppressions.mutes.len() > 0 {
                object.exclude_muted_witnesses(&self.suppressions.mutes, self.now_ms);
            }
            self.publish(object);
        }
        if found.has_closed_incident {
            self.remove_closed_incident(object);
        }
        self.schedule_timer(object, found, is_due);
        if !self.stores_new_sections {
            object.remove_new_sections();
        }
    }

    /// Finds [the verdict](Object::conclude). Returns `true` if the object has a new
    /// state, which must be published. The new state is added to the object's history.
    #[inline(always)]
    pub(crate) fn decide(&mut self, object: &mut Object<S>, cause: Cause, found: &Effects) -> bool {
        if object.override_.is_some() {
            self.store_hold(object);
        }
        let scenario = self.processor.judge();
        let must_publish =
            found.must_publish || found.has_new_events || ends_silent_incident(object, found);
        let Some(replaced) = object.decide(scenario, cause, self.now_ms, must_publish) else {
            return false;
        };
        if let Some(current) = &mut object.current {
            // A timer publishes the new events of an ongoing alarm, but their reports are the cause.
            let is_for_events =
                found.has_new_events && !found.must_publish && cause == Cause::Expiry;
            if found.is_by_operator {
                current.cause = Cause::Override;
            } else if is_for_events && current.previous == Some(current.verdict) {
                current.cause = Cause::Vote;
            }
        }
        self.store_hold(object);
        object.remember(&replaced, self.command.take());
        if found.is_new_outage {
            object.restart_verdict(self.now_ms);
        }
        true
    }

    /// Publishes the state. The state that ends an alarm still has the evidence, which is deleted after that.
    pub(crate) fn publish(&mut self, object: &mut Object<S>) {
        self.outputs.counts.transitions += 1;
        let is_normal = object.is_normal();
        if object.evidence.is_none() && !is_normal {
            self.processor.measure_votes(&object.votes, |measured, _| {
                evidence::raise(&mut object.evidence, measured);
            });
        }
        let mut why = self.explain(object);
        self.note_verdict(object, &why);
        if self.late_alarm.is_some() {
            // Only the incident knows its reason.
            why = self.explain(object);
        }
        self.store_fields(object, &why);
        self.emit(object, &why);
        if is_normal {
            object.evidence = None;
        }
    }

    /// The parts of the state that are not stored.
    #[inline]
    pub(crate) fn explain(&self, object: &Object<S>) -> Explanation {
        let processor = self.processor;
        let codecs = &processor.codecs;
        codecs.explain(&processor.scenario, self.object_id(), object, self.now_ms)
    }

    /// Encodes the state, and adds it to the task's outputs. It reaches the states topic with the next commit.
    #[inline]
    pub(crate) fn emit(&mut self, object: &Object<S>, why: &Explanation) {
        let Some(current) = &object.current else {
            return;
        };
        let codecs = &self.processor.codecs;
        let object_id = self.object_id();
        self.outputs.emit_with(self.key, |out| {
            codecs.state.put_header(out);
            view::put_state(out, object_id, current, object, why, &FreshVotes(object));
        });
    }
}
