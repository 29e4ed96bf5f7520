//! Sets and ends the silence of one object.

use common::schema::Action;
use common::schema::{Cause, ClearSilence, SetSilence, Silence};

use super::{Apply, Target, admission::check_end};
use crate::{
    runtime::task::processor::Failure,
    voting::{
        object::{Object, history::HistoryCommand},
        processor::findings::Findings,
        scenario::Scenario,
    },
};

impl Apply for SetSilence {
    fn apply<S: Scenario>(self, target: Target<'_, '_, S>) -> Result<(), Failure> {
        check_end(Some(self.expires_at_ms))?;
        let operator = self.operator.as_deref();
        let note = self.note.as_deref();
        let by = HistoryCommand::new(Action::Silence, operator, note);
        let silence = Silence {
            operator: self.operator,
            note: self.note,
            set_at_ms: self.issued_at_ms,
            expires_at_ms: self.expires_at_ms,
        };
        replace(target, Some(silence), by)
    }
}

impl Apply for ClearSilence {
    fn apply<S: Scenario>(self, target: Target<'_, '_, S>) -> Result<(), Failure> {
        let by = HistoryCommand::new(Action::ClearSilence, self.operator.as_deref(), None);
        replace(target, None, by)
    }
}

/// An unknown object can be silenced too. It gets no state before its first report or override.
fn replace<S: Scenario>(
    target: Target<'_, '_, S>,
    silence: Option<Silence>,
    by: HistoryCommand,
) -> Result<(), Failure> {
    let (mut update, objects) = target.begin_update();
    // A command that is processed after its expiry still ends the previous silence.
    let silence = silence.filter(|silence| silence.expires_at_ms > update.now_ms);
    let entry = objects.entry(update.key)?;
    if silence.is_none() {
        if entry.get().is_none_or(|object| object.silence.is_none()) {
            return Ok(());
        }
        if entry.get().is_some_and(Object::is_only_silenced)
            && let Some(object) = entry.remove()
        {
            update.cancel_timer(&object);
            return Ok(());
        }
    }
    let expires_at_ms = silence.as_ref().map(|silence| silence.expires_at_ms);
    let object = entry.get_mut_or(Object::default);
    object.silence = silence.map(Box::new);
    update.command = Some(by);
    update.finish(
        object,
        Cause::Override,
        &mut Findings::expiry_at(expires_at_ms),
    );
    Ok(())
}
