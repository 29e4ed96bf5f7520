//! Keeps the votes of muted agents, and votes that an operator has withdrawn, out of an object's tally.

use common::schema::Cause;

use super::{findings::Findings, update::ObjectUpdate};
use crate::voting::{object::Object, scenario::Scenario};

impl<S: Scenario> ObjectUpdate<'_, S> {
    /// Call this after a report was stored. Returns `true` if the votes of its agent do not count. The object then
    /// remembers the vote, so that it counts again when the mute or the withdrawal ends.
    #[inline(always)]
    pub(super) fn hold_if_muted(&self, object: &mut Object<S>, agent_id: &str) -> bool {
        let mutes = self.processor.partition.mutes();
        object.may_exclude(mutes) && object.hold_if_excluded(agent_id, mutes, self.now_ms)
    }

    /// Removes muted and withdrawn votes from the tally, and adds those whose exclusion has ended.
    #[inline(always)]
    pub(super) fn apply_mutes(&self, object: &mut Object<S>, cause: Cause) -> Findings {
        let mutes = &self.suppressions.mutes;
        if !object.may_exclude(mutes) {
            return Findings::default();
        }
        let freshness_ms = self.processor.scenario.freshness_ms();
        let applied = object.apply_exclusions(mutes, freshness_ms, self.now_ms);
        Findings {
            has_excluded_trouble: applied.has_removed_trouble,
            has_trouble_ended: applied.has_removed_trouble,
            // A mute reaches an object like a timer, but the state must name the operator as the cause.
            is_by_operator: applied.has_changed && cause == Cause::Expiry,
            next_ms: applied.next_ms,
            ..Findings::default()
        }
    }
}
