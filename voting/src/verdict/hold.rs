//! The steps that outlast the votes: a held alarm stays until an operator releases it, and a dismissed one stays dismissed.

use common::schema::{Basis, ObjectState, Verdict as _, VerdictReason};

use super::Ruling;
use crate::{
    object::{Object, parts::AlarmHold, verdict_at, verdict_index},
    scenario::{Scenario, judge::Judge},
    update::ObjectUpdate,
    votes::Decision,
};

impl<S: Scenario> Object<S> {
    /// After a dismissal, the object is normal even if too few votes are left to say so.
    #[inline(always)]
    pub(super) fn stay_dismissed(&self, ruling: Ruling<S::Verdict>) -> Ruling<S::Verdict> {
        let Some(dismissal) = self.fresh_dismissal() else {
            return ruling;
        };
        match ruling.decision {
            Decision::Tie | Decision::NoQuorum => {
                Ruling::new(Decision::normal(), VerdictReason::Dismissed)
            }
            normal if normal.is_normal() && self.verdict_since_ms() <= Some(dismissal.at_ms) => {
                Ruling::new(normal, VerdictReason::Dismissed)
            }
            Decision::Verdict(_) => ruling,
        }
    }

    /// Only a more serious verdict replaces a held alarm.
    #[inline(always)]
    pub(super) fn keep_held_alarm(
        &self,
        ruling: Ruling<S::Verdict>,
        scenario: &S,
    ) -> Ruling<S::Verdict> {
        if scenario.held_verdicts().is_empty() {
            return ruling;
        }
        let Some(held) = self.held_alarm(scenario) else {
            return ruling;
        };
        let worse = ruling
            .decision
            .alarm()
            .filter(|alarm| alarm.severity() > held.severity());
        Ruling::new(
            Decision::Verdict(worse.unwrap_or(held)),
            VerdictReason::Held,
        )
    }

    /// The alarm that today's rules hold. The row need not have stored it, because the rules can be newer than the alarm.
    pub(crate) fn held_alarm(&self, scenario: &S) -> Option<S::Verdict> {
        let stored = self.hold.as_ref().and_then(|hold| hold.verdict);
        let decided = self
            .current
            .as_ref()
            .filter(|state| {
                state.basis == Basis::Votes && !self.was_dismissed_since(state.since_ms)
            })
            .and_then(|state| state.verdict);
        [decided, stored]
            .into_iter()
            .filter_map(|index| verdict_at::<S::Verdict>(index?))
            .filter(|verdict| scenario.held_verdicts().contains(verdict))
            .max_by_key(|verdict| verdict.severity())
    }

    /// Stores the alarm that is held now, so that it outlasts an override or a more serious verdict.
    #[cold]
    pub(crate) fn store_hold(&mut self, scenario: Judge<'_, S>, now_ms: i64) {
        let (decided, _) = self.ruling(scenario, now_ms).decision.parts();
        let held = decided
            .filter(|verdict| scenario.held_verdicts().contains(verdict))
            .or_else(|| self.held_alarm(&scenario));
        self.hold.get_or_insert_default().verdict = held.map(verdict_index);
        self.hold.take_if(|hold| **hold == AlarmHold::default());
    }
}

impl<S: Scenario> ObjectUpdate<'_, S> {
    /// See [`Object::store_hold`].
    #[inline]
    pub(crate) fn store_hold(&self, object: &mut Object<S>) {
        let has_holds = !self.processor.scenario.held_verdicts().is_empty();
        if has_holds || object.hold.is_some() {
            object.store_hold(self.processor.judge(), self.now_ms);
        }
    }

    /// Holds the alarm of a published state. Its findings can be so old that a replay has not seen them.
    pub(crate) fn adopt_hold(&self, object: &mut Object<S>, state: &ObjectState) {
        if object.was_dismissed_since(state.since_ms) {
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
