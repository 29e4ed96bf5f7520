//! Keeps the votes of muted agents, and votes that an operator has withdrawn, out of an object's tally.

use std::collections::BTreeSet;

use common::schema::{ActionKind, Cause, IncidentAction};

use crate::{
    object::Object,
    scenario::Scenario,
    update::{Effects, ObjectUpdate},
};

impl<S: Scenario> ObjectUpdate<'_, S> {
    /// Call this after a report was stored. Returns `true` if the votes of its agent do not count. The object then
    /// remembers the vote, so that it counts again when the mute or the withdrawal ends.
    #[inline(always)]
    pub(crate) fn suspend_if_muted(&self, object: &mut Object<S>, agent_id: &str) -> bool {
        let mutes = self.processor.partition.mutes();
        object.may_exclude(mutes) && object.suspend_if_excluded(agent_id, mutes, self.now_ms)
    }

    /// Removes muted and withdrawn votes from the tally, and adds those whose exclusion has ended.
    #[inline(always)]
    pub(crate) fn apply_mutes(&mut self, object: &mut Object<S>, cause: Cause) -> Effects {
        let mutes = &self.suppressions.mutes;
        if !object.may_exclude(mutes) {
            return Effects::default();
        }
        let excluded_before = self.change.map(|_| object.excluded_agents());
        let applied = object.apply_exclusions(mutes, &self.processor.lifetimes, self.now_ms);
        if let Some(before) = excluded_before {
            self.note_mutes(object, &before);
        }
        let unmuted = applied
            .has_added_trouble
            .then(|| self.add_unmuted_problems(object));
        Effects {
            must_publish: unmuted.is_some_and(|found| found.must_publish),
            has_excluded_trouble: applied.has_removed_trouble,
            has_trouble_ended: applied.has_removed_trouble,
            is_new_problem: applied.has_added_trouble,
            // A mute reaches an object like a timer, but the state must name the operator as the cause.
            is_by_operator: applied.has_changed && cause == Cause::Expiry,
            next_ms: applied.next_ms,
            ..Effects::default()
        }
    }

    /// Notes in the incident whose votes a change of the mutes has excluded, or lets count again.
    #[cold]
    fn note_mutes(&mut self, object: &mut Object<S>, excluded_before: &BTreeSet<String>) {
        let excluded = object.excluded_agents();
        let operator = self.change.and_then(|change| change.operator);
        for agent_id in excluded.symmetric_difference(excluded_before) {
            let action = match self.suppressions.mutes.of(agent_id) {
                Some(mute) => IncidentAction::new(ActionKind::MuteAgent, operator, self.now_ms)
                    .with_terms(mute.note.as_deref(), mute.expires_at_ms),
                None => IncidentAction::new(ActionKind::UnmuteAgent, operator, self.now_ms),
            };
            self.note_action(object, action.with_target(Some(agent_id)));
        }
    }
}
