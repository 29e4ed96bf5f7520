//! Which verdict follows? One chain of steps decides, and each step that changes the result returns its reason.
//! `docs/reference/voting.md` has the same steps in words.

use common::schema::{Basis, Cause, VerdictReason};

use crate::{
    object::{CurrentState, Object, Replaced, verdict_at, verdict_index},
    scenario::{Scenario, judge::Judge},
    votes::Decision,
};

pub(crate) mod explanation;
mod grace;
mod hold;
mod late;
mod missing_voters;
mod rule;

/// The result of a step.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ruling<V> {
    pub(crate) decision: Decision<V>,
    pub(crate) reason: VerdictReason,
}

impl<V> Ruling<V> {
    #[inline(always)]
    fn new(decision: Decision<V>, reason: VerdictReason) -> Self {
        Self { decision, reason }
    }
}

impl<S: Scenario> Object<S> {
    /// The chain without its last step, the override. The tally has only the reports that count, and that no operator has set aside.
    #[inline(always)]
    pub(crate) fn ruling(&self, scenario: Judge<'_, S>, now_ms: i64) -> Ruling<S::Verdict> {
        let ruling = self.apply_rule(scenario, now_ms);
        let ruling = self.await_missing_voters(ruling, scenario, now_ms);
        let ruling = self.keep_after_outage(ruling, scenario, now_ms);
        let ruling = self.stay_dismissed(ruling);
        self.keep_held_alarm(ruling, &scenario)
    }

    /// The end of the chain: the index of the verdict, its basis, and the reason.
    #[inline(always)]
    pub(crate) fn conclude(
        &self,
        scenario: Judge<'_, S>,
        now_ms: i64,
    ) -> (Option<u8>, Basis, VerdictReason) {
        let Some(set) = &self.override_ else {
            let ruling = self.ruling(scenario, now_ms);
            let (verdict, basis) = ruling.decision.parts();
            return (verdict.map(verdict_index), basis, ruling.reason);
        };
        let reason = if self.held_alarm(&scenario).is_some() {
            VerdictReason::Held
        } else if set.ends_with_incident && self.incident.is_some() {
            VerdictReason::Dismissed
        } else {
            VerdictReason::Override
        };
        (Some(set.verdict), Basis::Override, reason)
    }

    /// Decides the state again. Returns `None` if the new state need not be published. It must be published if the
    /// verdict or its basis has changed, if an operator's command has changed something, or if the caller says so.
    /// Without an incident, an acknowledgement ends when the verdict changes.
    #[inline(always)]
    pub(crate) fn decide(
        &mut self,
        scenario: Judge<'_, S>,
        cause: Cause,
        now_ms: i64,
        must_publish: bool,
    ) -> Option<Replaced> {
        let (verdict, basis, _) = self.conclude(scenario, now_ms);
        if self.has_state(verdict, basis) && cause != Cause::Override && !must_publish {
            return None;
        }
        let before = self.current.as_ref();
        if self.incident.is_none() && before.is_some_and(|c| c.verdict != verdict) {
            self.acknowledgement = None;
        }
        let now = CurrentState {
            verdict,
            previous: before.map(|c| c.verdict),
            basis,
            cause,
            since_ms: now_ms,
            version: before.map_or(0, |c| c.version) + 1,
        };
        Some(Replaced(self.current.replace(now)))
    }

    #[inline(always)]
    pub(crate) fn has_state(&self, verdict: Option<u8>, basis: Basis) -> bool {
        let current = self.current.as_ref();
        current.is_some_and(|current| current.verdict == verdict && current.basis == basis)
    }

    /// Is the result an alarm, whatever an operator has set?
    pub(crate) fn votes_for_alarm(&self, scenario: Judge<'_, S>, now_ms: i64) -> bool {
        self.ruling(scenario, now_ms).decision.alarm().is_some()
    }

    /// The decision in the present state; `None` if an operator has set that.
    fn present_decision(&self) -> Option<Decision<S::Verdict>> {
        let current = self.current.as_ref()?;
        match current.basis {
            Basis::Votes => Some(Decision::Verdict(verdict_at(current.verdict?)?)),
            Basis::Tie => Some(Decision::Tie),
            Basis::NoQuorum => Some(Decision::NoQuorum),
            Basis::Override => None,
        }
    }
}
