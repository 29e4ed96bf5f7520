//! Sets and ends the silence of one object.

use common::schema::{Action, Cause, ClearSilence, SetSilence, Silence};
use streams::task::processor::Failure;

use super::{Apply, Target, admission::check_end, author::Author};
use crate::{object::Object, scenario::Scenario, update::Effects};

impl Apply for SetSilence {
    fn apply<S: Scenario>(self, mut target: Target<'_, '_, S>) -> Result<(), Failure> {
        let expires_at_ms = Some(self.expires_at_ms);
        check_end(expires_at_ms)?;
        // A client sees a silence for a pattern like the object's own. It must not be given back as that, or it would outlast its end.
        if target.undo.is_some() && is_covered_by_its_pattern(&self, &mut target)? {
            let author = target.author(Action::ClearSilence, None, None, None)?;
            return replace(target, None, author);
        }
        let note = self.note.as_deref();
        let mut author = target.author(Action::Silence, self.operator, note, expires_at_ms)?;
        let silence = Silence {
            operator: author.holder.take(),
            note: self.note,
            set_at_ms: self.issued_at_ms,
            expires_at_ms: self.expires_at_ms,
        };
        replace(target, Some(silence), author)
    }
}

impl Apply for ClearSilence {
    fn apply<S: Scenario>(self, mut target: Target<'_, '_, S>) -> Result<(), Failure> {
        let author = target.author(Action::ClearSilence, self.operator, None, None)?;
        replace(target, None, author)
    }
}

/// Does the object have a silence for a pattern with the operator and the note of this command?
fn is_covered_by_its_pattern<S: Scenario>(
    command: &SetSilence,
    target: &mut Target<'_, '_, S>,
) -> Result<bool, Failure> {
    let object = target.context.objects.entry(target.key)?.get();
    let active = object.and_then(|object| object.schedule.as_ref()?.active.as_ref());
    Ok(active.is_some_and(|one| one.operator == command.operator && one.note == command.note))
}

/// An unknown object can be silenced too. It gets no state before its first report or override.
fn replace<S: Scenario>(
    target: Target<'_, '_, S>,
    silence: Option<Silence>,
    author: Author,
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
    author.sign(&mut update, object);
    update.finish(
        object,
        Cause::Override,
        &mut Effects::expiry_at(expires_at_ms),
    );
    Ok(())
}
