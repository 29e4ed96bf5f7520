//! A dismissal sets aside the problem reports that exist now, and nothing else. The release of a held alarm is the same act.
//!
//! Findings are discarded. Statuses stay, because their agents would renew them, and an override hides their alarm. That override
//! ends as soon as the alarm does, or another problem joins it. Times are in ms since 1970.

use common::schema::{Event, Verdict as _, incident::shortened};
use itertools::Itertools as _;

use crate::{
    object::{
        Object,
        parts::{AlarmHold, Dismissal},
    },
    scenario::{Scenario, VoteOf, VoteValue},
    update::{Effects, ObjectUpdate},
    votes::{Lifetimes, StoredValue, checks::Check},
};

impl<S: Scenario> ObjectUpdate<'_, S> {
    /// Does a dismissal discard a report with this vote for good? `is_alert` says whether the report names the beginning of its problem.
    pub(crate) fn discards_vote(&self, vote: StoredValue, is_alert: bool) -> bool {
        let processor = self.processor;
        // A status that stayed would be held again at once.
        let has_holds = !processor.scenario.held_verdicts().is_empty();
        let Some(value) = vote.read::<VoteOf<S>>() else {
            return false;
        };
        match value.number() {
            // Any number can be a part of a sum or a mean.
            Some(_) => has_holds || processor.problems_are_findings && !is_alert,
            None => self.is_finding(vote, is_alert) || has_holds && !value.is_normal(),
        }
    }

    /// Like [`Self::discards_vote`].
    pub(crate) fn discards_check(&self, check: &Check) -> bool {
        check.is_finding() || self.discards_vote(check.vote, check.began_at_ms.is_some())
    }

    /// Ends the held alarm, and discards the findings. The caller sets the override.
    pub(super) fn dismiss(&self, object: &mut Object<S>, operator: Option<&str>) -> Effects {
        object.dismiss(operator, self.now_ms, |check| self.discards_check(check));
        Effects::expiry_at(object.dismissal_expiry_ms(&self.processor.lifetimes))
    }

    /// Ends the override of a dismissal when it would hide another alarm than the dismissed one, or has nothing left to hide.
    #[inline(always)]
    pub(crate) fn follow_dismissal(&mut self, object: &mut Object<S>, found: &Effects) -> Effects {
        match &object.override_ {
            Some(set) if set.ends_with_incident => self.end_outdated_dismissal(object, found),
            _ => Effects::default(),
        }
    }

    #[cold]
    fn end_outdated_dismissal(&mut self, object: &mut Object<S>, found: &Effects) -> Effects {
        let held = self.processor.scenario.held_verdicts();
        let alarm = object
            .apply_rule(self.processor.judge(), self.now_ms)
            .decision
            .alarm();
        let dismissed = object.incident.as_ref().map(|open| open.severity);
        match (alarm, dismissed) {
            // The operator has set a normal verdict without an incident. It stays until the next alarm, but a release leaves none.
            (None, None) if held.is_empty() => {}
            (_, None) => object.override_ = None,
            (Some(alarm), Some(dismissed)) => {
                if found.is_new_problem || alarm.severity() > dismissed || held.contains(&alarm) {
                    object.override_ = None;
                    return self.begin_new_outage(object);
                }
            }
            (None, Some(_)) if object.awaits_problem() => {}
            (None, Some(_)) => return self.close_dismissed_incident(object),
        }
        Effects::default()
    }

    /// The next state has the closed incident, from which a notifier learns that the alarm cannot come back.
    fn close_dismissed_incident(&self, object: &mut Object<S>) -> Effects {
        object.override_ = None;
        object.acknowledgement = None;
        if let Some(incident) = &mut object.incident {
            incident.close(self.now_ms);
        }
        Effects {
            must_publish: true,
            has_closed_incident: true,
            ..Effects::default()
        }
    }

    /// Archives the incident that [`Self::follow_dismissal`] has closed. The last record names the operator of a release.
    #[cold]
    pub(crate) fn remove_closed_incident(&mut self, object: &mut Object<S>) {
        if let Some(incident) = object.incident.take() {
            let is_release = !self.processor.scenario.held_verdicts().is_empty();
            let release = object.fresh_dismissal().filter(|_| is_release);
            self.end_incident(
                *incident,
                Event::Over,
                release.and_then(|one| one.operator.as_deref()),
            );
        }
    }
}

impl<S: Scenario> Object<S> {
    /// Ends the held alarm, and removes the reports that `is_discarded` selects.
    pub(crate) fn dismiss(
        &mut self,
        operator: Option<&str>,
        now_ms: i64,
        is_discarded: impl Fn(&Check) -> bool,
    ) {
        let agent_ids = self
            .votes
            .iter()
            .map(|vote| vote.agent_id().to_owned())
            .collect_vec();
        for agent_id in &agent_ids {
            self.discard_checks(agent_id, &is_discarded);
        }
        self.grace = None;
        self.past = None;
        self.trouble.forget();
        self.hold = Some(Box::new(AlarmHold {
            verdict: None,
            dismissal: Some(Dismissal {
                at_ms: now_ms,
                operator: operator.map(shortened).map(str::to_owned),
                is_fresh: true,
            }),
        }));
    }

    /// Ends the override if it is a dismissal.
    pub(crate) fn end_dismissal(&mut self) {
        self.override_.take_if(|set| set.ends_with_incident);
    }

    #[inline(always)]
    pub(crate) fn was_dismissed_since(&self, at_ms: i64) -> bool {
        self.last_dismissal()
            .is_some_and(|dismissal| dismissal.at_ms >= at_ms)
    }

    #[inline(always)]
    pub(crate) fn last_dismissal(&self) -> Option<&Dismissal> {
        self.hold.as_ref()?.dismissal.as_ref()
    }

    #[inline(always)]
    pub(crate) fn fresh_dismissal(&self) -> Option<&Dismissal> {
        self.last_dismissal().filter(|dismissal| dismissal.is_fresh)
    }

    /// When [`Self::expire_dismissal`] must be called, unless an alarm comes first.
    #[inline]
    pub(crate) fn dismissal_expiry_ms(&self, lifetimes: &Lifetimes) -> Option<i64> {
        Some(lifetimes.stale_ms(self.fresh_dismissal()?.at_ms))
    }

    /// From now on, the last dismissal only keeps earlier findings from counting.
    pub(crate) fn expire_dismissal(&mut self) {
        if let Some(dismissal) = self.hold.as_mut().and_then(|hold| hold.dismissal.as_mut()) {
            dismissal.is_fresh = false;
        }
    }

    /// As in `dismissed by ann`.
    pub(crate) fn describe_dismissal(&self, scenario: &S) -> Option<String> {
        let operator = self
            .last_dismissal()?
            .operator
            .as_deref()
            .unwrap_or("an operator");
        let act = if scenario.held_verdicts().is_empty() {
            "dismissed"
        } else {
            "released"
        };
        Some(format!("{act} by {operator}"))
    }
}
