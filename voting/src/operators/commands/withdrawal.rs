//! Discards the vote of an agent about one object.

use common::schema::{ActionKind, Cause, IncidentAction, WithdrawVote, incident::shortened};
use streams::task::processor::{Failure, Reason, Rejected};

use super::{Apply, Target, admission::check_end};
use crate::{
    object::{Object, Withdrawal},
    scenario::Scenario,
    update::Effects,
};

impl Apply for WithdrawVote {
    fn apply<S: Scenario>(self, target: Target<'_, '_, S>) -> Result<(), Failure> {
        check_end(self.expires_at_ms)?;
        let (mut update, objects) = target.begin_update();
        let entry = objects.entry(update.key)?;
        let agent_id = &self.agent_id;
        let admitted = entry.get().map_or_else(
            || Err(format!("object {:?} is not known", self.object_id)),
            |one| one.admit_withdrawal(agent_id),
        );
        admitted.map_err(|why| Rejected::new(Reason::Refused, why))?;
        let withdrawal = Withdrawal {
            operator: self.operator.as_deref().map(shortened).map(str::to_owned),
            note: self.note.as_deref().map(shortened).map(str::to_owned),
            set_at_ms: self.issued_at_ms,
            expires_at_ms: self.expires_at_ms,
        };
        let object = entry.get_mut_or(Object::default);
        let action = IncidentAction::new(
            ActionKind::WithdrawVote,
            self.operator.as_deref(),
            update.now_ms,
        )
        .with_terms(self.note.as_deref(), self.expires_at_ms)
        .with_target(Some(agent_id));
        update.note_action(object, action);
        let was_trouble = object.withdraw(agent_id, withdrawal);
        let mut found = Effects {
            has_excluded_trouble: was_trouble,
            has_trouble_ended: was_trouble,
            ..Effects::default()
        };
        update.finish(object, Cause::Override, &mut found);
        Ok(())
    }
}
