//! Begins and ends the mute of an agent.

use common::schema::{MuteAgent, UnmuteAgent};
use streams::task::processor::Failure;

use super::{Apply, Scope, Target, admission::check_end};
use crate::scenario::Scenario;

impl Apply for MuteAgent {
    const SCOPE: Scope = Scope::Partition;

    fn apply<S: Scenario>(self, target: Target<'_, '_, S>) -> Result<(), Failure> {
        check_end(self.expires_at_ms)?;
        let partition = &mut target.processor.partition;
        Ok(partition.change_mutes(
            self.operator.as_deref(),
            |mutes| mutes.mute(&self),
            target.context,
        )?)
    }
}

impl Apply for UnmuteAgent {
    const SCOPE: Scope = Scope::Partition;

    fn apply<S: Scenario>(self, target: Target<'_, '_, S>) -> Result<(), Failure> {
        let partition = &mut target.processor.partition;
        Ok(partition.change_mutes(
            self.operator.as_deref(),
            |mutes| {
                mutes.unmute(&self);
                Ok(())
            },
            target.context,
        )?)
    }
}
