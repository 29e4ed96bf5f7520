//! Sets and ends the override of an object, and releases a held alarm.

use common::schema::{Action, ActionKind, Cause, ClearOverride, SetState, Severity, Verdict as _};
use streams::task::processor::{Failure, Reason, Rejected};

use super::{Apply, Target, admission::check_end};
use crate::{
    object::{Object, OverrideRow, verdict_index},
    scenario::Scenario,
    update::Effects,
};

impl Apply for SetState {
    fn apply<S: Scenario>(self, mut target: Target<'_, '_, S>) -> Result<(), Failure> {
        let note = self.note.as_deref();
        let mut author =
            target.author(Action::SetState, self.operator, note, self.expires_at_ms)?;
        let (mut update, objects) = target.begin_update();
        let verdict = S::Verdict::named(&self.verdict).ok_or_else(|| {
            Rejected::new(
                Reason::UnknownVerdict,
                format!("{:?} is not a verdict of {}", self.verdict, S::name()),
            )
        })?;
        let scenario = &update.processor.scenario;
        scenario
            .check_object(&self.object_id)
            .map_err(|why| Rejected::new(Reason::Refused, why))?;
        let expires_at_ms = self.expires_at_ms;
        check_end(expires_at_ms)?;
        let entry = objects.entry(update.key)?;
        let object = entry.get_mut_or(Object::default);
        if expires_at_ms.is_some_and(|at| at <= update.now_ms) {
            // The command has expired already. If it had been processed in time, it would have replaced the previous
            // override, and would have ended since. The result must be the same now, so the previous override is
            // removed.
            object.override_ = None;
            update.finish(object, Cause::Expiry, &mut Effects::default());
            return Ok(());
        }
        let operator = author.holder.take();
        let is_dismissal = self.ends_with_incident
            && verdict.severity() == Severity::Normal
            && !verdict.is_routine();
        if is_dismissal && update.is_release(object) {
            author.action.action = ActionKind::Release;
            author.sign(&mut update, object);
            update.release(object, operator.as_deref());
            return Ok(());
        }
        author.action.target = Some(verdict.name().to_owned());
        author.sign(&mut update, object);
        object.override_ = Some(Box::new(OverrideRow {
            verdict: verdict_index(verdict),
            operator,
            note: self.note,
            set_at_ms: self.issued_at_ms,
            expires_at_ms,
            ends_with_incident: is_dismissal && object.incident.is_some(),
        }));
        update.finish(
            object,
            Cause::Override,
            &mut Effects::expiry_at(expires_at_ms),
        );
        Ok(())
    }
}

impl Apply for ClearOverride {
    fn apply<S: Scenario>(self, mut target: Target<'_, '_, S>) -> Result<(), Failure> {
        let author = target.author(Action::ClearOverride, self.operator, None, None)?;
        let (mut update, objects) = target.begin_update();
        let entry = objects.entry(update.key)?;
        if entry.get().is_some_and(|o| o.override_.is_some())
            && let Some(object) = entry.get_mut()
        {
            object.override_ = None;
            author.sign(&mut update, object);
            update.finish(object, Cause::Override, &mut Effects::default());
        }
        Ok(())
    }
}
