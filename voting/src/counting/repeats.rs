//! If a rule file counts findings, each report of a finding counts for the whole freshness, and the worst of them stands for it.
//! The object's checks have that one. The others wait among the [past findings](crate::votes::past) until it expires.

use crate::{
    object::{Object, seriousness},
    scenario::Scenario,
    update::{Effects, ObjectUpdate},
    votes::{
        Validity,
        checks::{Check, MAX_CHECKS},
    },
};

impl<S: Scenario> ObjectUpdate<'_, S> {
    /// Is `repeat` a problem report that must not take the place of `other`, which has the same name?
    pub(crate) fn is_milder_repeat(&self, repeat: &Check, other: &Check) -> bool {
        let judge = self.processor.judge();
        let rank = |check: &Check| {
            let rate = judge.read(&check.report, |report| judge.measurement(report).rate);
            (seriousness::<S>(check), rate.flatten())
        };
        judge.counts_findings() && repeat.is_trouble && rank(repeat) < rank(other)
    }

    /// Lets each finding have its worst report that has not expired.
    #[inline(always)]
    pub(crate) fn restore_worst_repeats(&self, object: &mut Object<S>) -> Effects {
        let mut found = Effects::default();
        if object.past.is_some() && self.processor.scenario.counts_findings() {
            self.end_excluded_repeats(object);
            for (agent_id, waiting) in self.waiting_repeats(object) {
                found.add(self.restore_if_worse(object, &agent_id, waiting));
            }
        }
        found
    }

    /// The end of a mute must revive no report from before it.
    fn end_excluded_repeats(&self, object: &mut Object<S>) {
        let Some(mut past) = object.past.take() else {
            return;
        };
        let mutes = self.processor.partition.mutes();
        for old in &mut past.findings {
            if !self.has_expired(&old.check)
                && object.is_excluded(&old.agent_id, mutes, self.now_ms)
            {
                old.check.validity = Validity::SilentAt(self.now_ms);
            }
        }
        object.past = Some(past);
    }

    /// The kept reports that have not expired, each with its agent.
    fn waiting_repeats(&self, object: &Object<S>) -> Vec<(String, Check)> {
        let past = object.past.iter().flat_map(|past| &past.findings);
        let waiting = past.filter(|old| !self.has_expired(&old.check));
        waiting
            .map(|old| (old.agent_id.clone(), old.check.clone()))
            .collect()
    }

    fn restore_if_worse(&self, object: &mut Object<S>, agent_id: &str, waiting: Check) -> Effects {
        let own = object
            .checks
            .as_ref()
            .and_then(|all| all.of(agent_id.as_bytes()));
        let is_wanted = match own.and_then(|own| own.get(&waiting.id)) {
            Some(present) => self.is_milder_repeat(present, &waiting),
            None => own.is_none_or(|own| own.checks().len() < MAX_CHECKS),
        };
        // An end in the future is that of an all-clear or a repeat from a clock that is a little ahead.
        if !is_wanted || matches!(waiting.validity, Validity::SilentAt(_)) {
            return Effects::default();
        }
        self.keep_findings(object, |owner, old| {
            owner == agent_id && old.id == waiting.id
        });
        let processor = self.processor;
        let applied = object.apply_check(
            processor.judge(),
            &processor.lifetimes,
            agent_id,
            waiting,
            false,
            self.now_ms,
        );
        Effects::expiry_at(applied.expires_at_ms)
    }
}
