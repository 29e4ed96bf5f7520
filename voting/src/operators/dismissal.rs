//! The steps of an update that hold an alarm, and release it.

use common::schema::{Basis, Cause, Event, ObjectState, Verdict as _};

use crate::{
    object::{Object, verdict_index},
    scenario::Scenario,
    update::{Effects, ObjectUpdate},
};

impl<S: Scenario> ObjectUpdate<'_, S> {
    /// See [`Object::store_hold`].
    #[inline]
    pub(crate) fn store_hold(&self, object: &mut Object<S>) {
        let has_holds = !self.processor.scenario.held_verdicts().is_empty();
        if has_holds || object.hold.is_some() {
            object.store_hold(self.processor.judge(), self.now_ms);
        }
    }

    /// Is the dismissal of an alarm a release, instead of an override? Without an incident it is, too. Otherwise, a repeated
    /// release would become an override without an end, and hide the next alarm.
    pub(crate) fn is_release(&self, object: &Object<S>) -> bool {
        let scenario = &self.processor.scenario;
        !scenario.held_verdicts().is_empty()
            && (object.incident.is_none() || object.held_alarm(scenario).is_some())
    }

    /// Makes the object normal, and ends its incident at once, so that new findings begin another one.
    pub(crate) fn release(&mut self, object: &mut Object<S>, operator: Option<&str>) {
        object.release_alarm(operator, self.now_ms);
        object.override_ = None;
        object.acknowledgement = None;
        self.apply_silences(object, Cause::Override);
        self.decide(object, Cause::Override, &Effects::default());
        // The state has the closed incident, from which a notifier learns that the alarm cannot come back.
        if let Some(incident) = &mut object.incident {
            incident.close(self.now_ms);
        }
        self.publish(object);
        if let Some(incident) = object.incident.take() {
            self.end_incident(*incident, Event::Over, operator);
        }
        // Without a timer, `finish` looks for the next expiry.
        self.cancel_timer(object);
        object.timer_ms = None;
        self.finish(object, Cause::Expiry, &mut Effects::default());
    }

    /// Holds the alarm of a published state. Its findings can be so old that a replay has not seen them.
    pub(crate) fn adopt_hold(&self, object: &mut Object<S>, state: &ObjectState) {
        if object.was_released_since(state.since_ms) {
            return;
        }
        let scenario = &self.processor.scenario;
        let is_hidden = state.basis == Basis::Override && state.is_held();
        let name = match &state.incident {
            Some(incident) if is_hidden => &incident.verdict,
            _ if state.basis == Basis::Votes => &state.verdict,
            _ => return,
        };
        let held = S::Verdict::named(name).filter(|one| scenario.held_verdicts().contains(one));
        if held.is_some() {
            object.hold.get_or_insert_default().verdict = held.map(verdict_index);
        }
    }
}
