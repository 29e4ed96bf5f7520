//! Discards the vote of an agent about one object.

use common::schema::{Cause, WithdrawVote, incident::shortened};

use super::{Apply, Target, admission::check_end};
use crate::{
    runtime::task::processor::{Failure, Reason, Rejected},
    voting::{
        object::{Object, Withdrawal},
        scenario::general::Scenario,
    },
};

impl Apply for WithdrawVote {
    fn apply<S: Scenario>(self, target: Target<'_, '_, S>) -> Result<(), Failure> {
        check_end(self.expires_at_ms)?;
        let (mut update, objects) = target.begin_update();
        let (entry, agent_id) = (objects.entry(update.key)?, &self.agent_id);
        let unknown = || Err(format!("object {:?} is not known", self.object_id));
        let admitted = entry
            .get()
            .map_or_else(unknown, |one| one.admit_withdrawal(agent_id));
        admitted.map_err(|why| Rejected::new(Reason::Refused, why))?;
        let cut = |text: &Option<String>| text.as_deref().map(|text| shortened(text).to_owned());
        let withdrawal = Withdrawal {
            operator: cut(&self.operator),
            note: cut(&self.note),
            set_at_ms: self.issued_at_ms,
            expires_at_ms: self.expires_at_ms,
        };
        let object = entry.get_mut_or(Object::default);
        update.has_excluded_trouble = object.withdraw(agent_id, withdrawal);
        update.finish(object, Cause::Override, None);
        Ok(())
    }
}
