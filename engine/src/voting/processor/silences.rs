//! Lets an object follow the [silences for patterns](crate::voting::silences).
//!
//! Each matching object stores its schedule, and has a timer for the next change in it. So a planned silence begins and ends
//! like any other timed event, and reports about known objects are not compared with the patterns.

use common::schema::Cause;

use super::update::ObjectUpdate;
use crate::voting::{
    object::{
        Object,
        history::{HistoryCommand, OperatorAction},
    },
    scenario::general::Scenario,
};

impl<S: Scenario> ObjectUpdate<'_, S> {
    /// Renews the object's schedule. Returns `true` if that changes the silence in its state.
    #[cold]
    pub(super) fn follow_silences(&mut self, object: &mut Object<S>, cause: Cause) -> bool {
        let before = object.silence_in_force().cloned();
        let schedule = self.suppressions.silences.schedule(self.key, self.now_ms);
        object.schedule = schedule.map(Box::new);
        let after = object.silence_in_force();
        if after == before.as_ref() {
            return false;
        }
        if cause == Cause::Expiry {
            self.command = match after {
                Some(one) => Some(HistoryCommand::new(
                    OperatorAction::Silence,
                    one.operator.as_deref(),
                    one.note.as_deref(),
                )),
                None => (before.filter(|one| one.expires_at_ms > self.now_ms))
                    .map(|_| HistoryCommand::new(OperatorAction::ClearSilence, None, None)),
            };
        }
        true
    }
}
