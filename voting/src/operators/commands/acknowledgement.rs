//! Sets and ends the acknowledgement of an object.

use common::schema::{Acknowledgement, Action, Cause, ClearAcknowledgement, SetAcknowledgement};
use streams::task::processor::{Failure, Reason, Rejected};

use super::{Apply, Target, admission::check_end, author::Author};
use crate::{
    object::{Object, verdict_name},
    scenario::Scenario,
    update::Effects,
};

impl Apply for SetAcknowledgement {
    fn apply<S: Scenario>(self, mut target: Target<'_, '_, S>) -> Result<(), Failure> {
        check_end(self.expires_at_ms)?;
        let note = self.note.as_deref();
        let mut author =
            target.author(Action::Acknowledge, self.operator, note, self.expires_at_ms)?;
        let acknowledgement = Acknowledgement {
            operator: author.holder.take(),
            note: self.note,
            set_at_ms: self.issued_at_ms,
            expires_at_ms: self.expires_at_ms,
        };
        replace(target, Some(acknowledgement), author)
    }
}

impl Apply for ClearAcknowledgement {
    fn apply<S: Scenario>(self, mut target: Target<'_, '_, S>) -> Result<(), Failure> {
        let author = target.author(Action::ClearAcknowledgement, self.operator, None, None)?;
        replace(target, None, author)
    }
}

fn replace<S: Scenario>(
    target: Target<'_, '_, S>,
    acknowledgement: Option<Acknowledgement>,
    author: Author,
) -> Result<(), Failure> {
    let (mut update, objects) = target.begin_update();
    let now_ms = update.now_ms;
    let entry = objects.entry(update.key)?;
    let known = entry.get().filter(|object| object.current.is_some());
    if acknowledgement.is_some() {
        check_acknowledgeable(update.object_id(), known, now_ms)?;
    }
    // A command that is processed after its expiry still ends the previous acknowledgement.
    let acknowledgement =
        acknowledgement.filter(|new| new.expires_at_ms.is_none_or(|at_ms| at_ms > now_ms));
    let had_one = known.is_some_and(|object| object.acknowledgement.is_some());
    if (had_one || acknowledgement.is_some())
        && let Some(object) = entry.get_mut()
    {
        let expires_at_ms = acknowledgement.as_ref().and_then(|a| a.expires_at_ms);
        object.acknowledgement = acknowledgement.map(Box::new);
        author.sign(&mut update, object);
        update.take_incident(object);
        update.finish(
            object,
            Cause::Override,
            &mut Effects::expiry_at(expires_at_ms),
        );
    }
    Ok(())
}

/// Rejects the acknowledgement of an object that is unknown, or that is normal and has no open incident.
fn check_acknowledgeable<S: Scenario>(
    object_id: &str,
    object: Option<&Object<S>>,
    now_ms: i64,
) -> Result<(), Rejected> {
    let incident = object.and_then(|object| object.incident.as_ref());
    if incident.is_some_and(|incident| !incident.is_over(now_ms)) {
        return Ok(());
    }
    let why = match object {
        None => format!("object {object_id:?} is not known"),
        Some(object) if object.is_normal() => {
            let verdict = object.current.as_ref().and_then(|current| current.verdict);
            let verdict = verdict_name::<S>(verdict);
            format!("the verdict of object {object_id:?} is {verdict}, which needs no attention")
        }
        Some(_) => return Ok(()),
    };
    Err(Rejected::new(Reason::NothingToAcknowledge, why))
}
