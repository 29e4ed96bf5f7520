//! Sets and ends the override of an object, and dismisses or releases an alarm.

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
        // Without alarms, as in a list of bans, a normal verdict has nothing to give way to.
        let has_alarms = S::Verdict::all()
            .iter()
            .any(|one| one.severity() != Severity::Normal);
        let is_dismissal = self.ends_with_incident
            && has_alarms
            && verdict.severity() == Severity::Normal
            && !verdict.is_routine();
        let is_release = is_dismissal && !scenario.held_verdicts().is_empty();
        let mut found = Effects::expiry_at(expires_at_ms);
        // A release also counts without an incident, because findings from before it may still be on their way.
        if is_release || is_dismissal && object.incident.is_some() {
            found.add(update.dismiss(object, operator.as_deref()));
        }
        if is_release {
            author.action.action = ActionKind::Release;
        } else {
            author.action.target = Some(verdict.name().to_owned());
        }
        author.sign(&mut update, object);
        object.override_ = Some(Box::new(OverrideRow {
            verdict: verdict_index(verdict),
            operator,
            note: self.note,
            set_at_ms: self.issued_at_ms,
            expires_at_ms,
            ends_with_incident: is_dismissal,
        }));
        update.finish(object, Cause::Override, &mut found);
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
