//! Sets, replaces and ends a silence for patterns.

use common::schema::SetPatternSilence;
use streams::task::processor::Failure;

use super::{
    Apply, Scope, Target,
    admission::{check_end, check_unit},
};
use crate::scenario::Scenario;

impl Apply for SetPatternSilence {
    const SCOPE: Scope = Scope::Partition;

    fn apply<S: Scenario>(self, target: Target<'_, '_, S>) -> Result<(), Failure> {
        check_unit("starts_at_ms", Some(self.starts_at_ms))?;
        check_end(Some(self.expires_at_ms))?;
        let partition = &mut target.processor.partition;
        Ok(partition.set_silence(&self, target.context)?)
    }
}
