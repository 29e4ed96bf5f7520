//! Lets an object follow the [silences for patterns](crate::voting::silences).
//!
//! Each matching object stores its schedule, and has a timer for the next change in it. So a planned silence begins and ends
//! like any other timed event, and reports about known objects are not compared with the patterns.

use common::schema::Action;
use common::schema::Cause;

use super::{findings::Findings, update::ObjectUpdate};
use crate::voting::{
    object::{Object, history::HistoryCommand},
    scenario::Scenario,
};

impl<S: Scenario> ObjectUpdate<'_, S> {
    /// Gives the object the silence for a pattern that is in force now, or removes one that has ended.
    #[inline(always)]
    pub(super) fn apply_silences(&mut self, object: &mut Object<S>, cause: Cause) -> Findings {
        if object.schedule.is_none() && self.suppressions.silences.is_empty() {
            return Findings::default();
        }
        let has_changed = self.renew_schedule(object, cause);
        Findings {
            must_publish: has_changed,
            is_by_operator: self.command.is_some(),
            ..Findings::default()
        }
    }

    /// Renews the object's schedule. Returns `true` if that changes the silence in its state.
    #[cold]
    fn renew_schedule(&mut self, object: &mut Object<S>, cause: Cause) -> bool {
        let before = object.silence_in_force().cloned();
        let schedule = self.suppressions.silences.schedule(self.key, self.now_ms);
        object.schedule = schedule.map(Box::new);
        let after = object.silence_in_force();
        if after == before.as_ref() {
            return false;
        }
        // A planned silence begins and ends by a timer, but the history must show it as an operator's command.
        if cause == Cause::Expiry {
            self.command = match after {
                Some(one) => Some(HistoryCommand::new(
                    Action::Silence,
                    one.operator.as_deref(),
                    one.note.as_deref(),
                )),
                None => before
                    .filter(|one| one.expires_at_ms > self.now_ms)
                    .map(|_| HistoryCommand::new(Action::ClearSilence, None, None)),
            };
        }
        true
    }
}
