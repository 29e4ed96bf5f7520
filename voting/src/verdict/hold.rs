//! An alarm that stays until an operator releases it, and what the object remembers of that release.
//!
//! The votes expire and are replaced as usual. The hold only changes what they decide. Times are in ms since 1970.

use common::schema::{Basis, ObjectState, Verdict as _, incident::shortened};

use crate::{
    object::{
        Object, is_routine,
        parts::{AlarmHold, AlarmRelease},
        verdict_at, verdict_index,
    },
    scenario::{Scenario, VoteOf, VoteValue, judge::Judge},
    votes::{Decision, Opinion, StoredValue, StoredVote, checks::AgentChecks, expiry},
};

impl<S: Scenario> Object<S> {
    /// The alarm that today's rules hold. The row need not have stored it, because the rules can be newer than the alarm.
    pub(crate) fn held_alarm(&self, scenario: &S) -> Option<S::Verdict> {
        let stored = self.hold.as_ref().and_then(|hold| hold.verdict);
        let decided = self
            .current
            .as_ref()
            .filter(|state| state.basis == Basis::Votes && !self.was_released_since(state.since_ms))
            .and_then(|state| state.verdict);
        [decided, stored]
            .into_iter()
            .filter_map(|index| verdict_at::<S::Verdict>(index?))
            .filter(|verdict| scenario.held_verdicts().contains(verdict))
            .max_by_key(|verdict| verdict.severity())
    }

    /// What becomes of the decision of the votes, given the held alarm or a fresh release.
    pub(crate) fn apply_hold(
        &self,
        scenario: &S,
        voted: Decision<S::Verdict>,
    ) -> Decision<S::Verdict> {
        match (self.held_alarm(scenario), voted) {
            (Some(held), Decision::Verdict(verdict)) if verdict.severity() > held.severity() => {
                voted
            }
            (Some(held), _) => Decision::Verdict(held),
            (None, Decision::NoQuorum) if self.fresh_release().is_some() => Decision::normal(),
            (None, _) => voted,
        }
    }

    /// Stores the alarm that is held now, so that it outlasts an override or a more serious verdict.
    #[cold]
    pub(crate) fn store_hold(&mut self, scenario: Judge<'_, S>, now_ms: i64) {
        let (decided, _) = self.vote(scenario, now_ms).parts();
        let held = decided
            .filter(|verdict| scenario.held_verdicts().contains(verdict))
            .or_else(|| self.held_alarm(&scenario));
        self.hold.get_or_insert_default().verdict = held.map(verdict_index);
        self.hold.take_if(|hold| **hold == AlarmHold::default());
    }

    /// Ends the held alarm, and discards all findings.
    pub(crate) fn release_alarm(&mut self, operator: Option<&str>, now_ms: i64) {
        let findings = self.votes.iter().filter(|vote| self.has_finding(vote));
        let agent_ids: Vec<String> = findings
            .map(|vote| String::from_utf8_lossy(vote.agent).into_owned())
            .collect();
        for agent_id in &agent_ids {
            self.discard_vote(agent_id);
        }
        self.grace = None;
        self.trouble.forget();
        self.hold = Some(Box::new(AlarmHold {
            verdict: None,
            release: Some(AlarmRelease {
                at_ms: now_ms,
                operator: operator.map(shortened).map(str::to_owned),
                is_fresh: true,
            }),
        }));
    }

    /// Does the agent report a finding, or has it sent events that may add up to one?
    fn has_finding(&self, vote: &StoredVote<'_>) -> bool {
        let agent = self.checks.as_ref().and_then(|all| all.of(vote.agent));
        let mut checks = agent.into_iter().flat_map(AgentChecks::checks);
        self.is_finding(vote.verdict) || checks.any(|check| check.events.is_some())
    }

    /// Can this vote contribute to an alarm or a ban? Any number can, as a part of a sum or a mean.
    fn is_finding(&self, vote: StoredValue) -> bool {
        let number = vote.read::<VoteOf<S>>().and_then(VoteValue::number);
        number.is_some() || self.is_trouble(vote) || is_routine::<S>(vote)
    }

    /// Is this a finding that was observed before the last release?
    pub(crate) fn is_released(&self, opinion: &Opinion<'_, VoteOf<S>>) -> bool {
        self.was_released_since(opinion.observed_at_ms)
            && self.is_finding(StoredValue::of(opinion.verdict))
    }

    pub(crate) fn was_released_since(&self, at_ms: i64) -> bool {
        self.last_release()
            .is_some_and(|release| release.at_ms >= at_ms)
    }

    fn last_release(&self) -> Option<&AlarmRelease> {
        self.hold.as_ref()?.release.as_ref()
    }

    fn fresh_release(&self) -> Option<&AlarmRelease> {
        self.last_release().filter(|release| release.is_fresh)
    }

    /// When the findings before the last release have expired, even those that have not arrived yet.
    pub(crate) fn release_end_ms(&self, freshness_ms: i64) -> Option<i64> {
        Some(expiry(self.last_release()?.at_ms, freshness_ms))
    }

    /// When [`Self::expire_release`] must be called.
    #[inline]
    pub(crate) fn release_expiry_ms(&self, freshness_ms: i64) -> Option<i64> {
        Some(expiry(self.fresh_release()?.at_ms, freshness_ms))
    }

    #[inline]
    pub(crate) fn expire_release(&mut self, freshness_ms: i64, now_ms: i64) {
        if let Some(release) = self.hold.as_mut().and_then(|hold| hold.release.as_mut()) {
            release.is_fresh &= expiry(release.at_ms, freshness_ms) > now_ms;
        }
    }

    /// The first clause of a state's `why`, if an alarm is held or has just been released.
    pub(crate) fn describe_hold(&self, scenario: &S) -> Option<String> {
        if let Some(held) = self.held_alarm(scenario) {
            return Some(format!("{} {}", held.name(), ObjectState::HELD));
        }
        let release = self.fresh_release()?;
        let is_the_cause = self.is_normal()
            && self.override_.is_none()
            && self.verdict_since_ms() <= Some(release.at_ms);
        let operator = release.operator.as_deref().unwrap_or("an operator");
        is_the_cause.then(|| format!("{}{operator}", ObjectState::RELEASED))
    }
}
