//! Lets an object follow the [silences for patterns](crate::silences).
//!
//! Each matching object stores its schedule, and has a timer for the next change in it. So a planned silence begins and ends
//! like any other timed event, and reports about known objects are not compared with the patterns.

use common::schema::{Action, ActionKind, Cause, IncidentAction, Silence};

use crate::{
    agents::changes::Change,
    incidents::findings::silence_action,
    object::{Object, history::HistoryCommand},
    scenario::Scenario,
    update::{Effects, ObjectUpdate},
};

impl<S: Scenario> ObjectUpdate<'_, S> {
    /// Gives the object the silence for a pattern that is in force now, or removes one that has ended.
    #[inline(always)]
    pub(crate) fn apply_silences(&mut self, object: &mut Object<S>, cause: Cause) -> Effects {
        if object.schedule.is_none() && self.suppressions.silences.is_empty() {
            return Effects::default();
        }
        let has_changed = self.renew_schedule(object, cause);
        Effects {
            must_publish: has_changed,
            is_by_operator: self.command.is_some(),
            ..Effects::default()
        }
    }

    /// Renews the object's schedule. Returns `true` if that changes the silence in its state.
    #[cold]
    fn renew_schedule(&mut self, object: &mut Object<S>, cause: Cause) -> bool {
        let before = object.silence_in_force().cloned();
        let schedule = self.suppressions.silences.schedule(self.key, self.now_ms);
        object.schedule = schedule.map(Box::new);
        if object.silence_in_force() == before.as_ref() {
            return false;
        }
        // A silence for a pattern reaches the object like a timer, but history and incident must show it as an operator's command.
        if cause == Cause::Expiry {
            self.note_silence(object, before.as_ref());
        }
        true
    }

    /// Notes who has replaced or ended the silence that was in force `before`. Nobody has, if it has expired.
    fn note_silence(&mut self, object: &mut Object<S>, before: Option<&Silence>) {
        let is_ended = self.change.is_some_and(Change::ends_silence);
        let (action, noted) = match object.silence_in_force() {
            Some(new) if !is_ended => (Action::Silence, silence_action(new, self.now_ms)),
            _ if before.is_some_and(|old| old.expires_at_ms > self.now_ms) => {
                let operator = self.change.and_then(|change| change.operator);
                let end = IncidentAction::new(ActionKind::ClearSilence, operator, self.now_ms);
                (Action::ClearSilence, end)
            }
            _ => return,
        };
        let operator = noted.operator.as_deref();
        self.command = Some(HistoryCommand::new(action, operator, noted.note.as_deref()));
        self.note_action(object, noted);
    }
}
