//! Finds the objects that new rules affect.
//!
//! New rules take effect for a whole partition at the time of its last commit under the old ones. Like a mute, they reach an
//! object before its next event, and the task reads all rows to find the others.

use common::process::panics;

use crate::{object::Object, scenario::Scenario, update::ScenarioProcessor};

/// Do the rules that took effect at `at_ms` give the object another verdict, or an earlier expiry?
#[cold]
pub(super) fn is_outdated<S: Scenario>(
    processor: &ScenarioProcessor<S>,
    object: &Object<S>,
    at_ms: i64,
) -> bool {
    let scenario = processor.judge();
    let Some(current) = object
        .current
        .as_ref()
        .filter(|state| state.since_ms <= at_ms)
    else {
        return false;
    };
    let expiry_ms = object.first_expiry_ms(&processor.lifetimes);
    // A decision that depends on the time is repeated anyway.
    let is_comparable = object.override_.is_some() || scenario.decides_every_ms().is_none();
    expiry_ms.is_some() && expiry_ms < object.timer_ms
        || is_comparable
            && panics::catch(|| object.conclude(scenario, at_ms)).is_ok_and(
                |(verdict, basis, _)| (verdict, basis) != (current.verdict, current.basis),
            )
}
