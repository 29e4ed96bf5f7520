//! Finds the objects that new rules affect.
//!
//! New rules take effect for a whole partition at the time of its last commit under the old ones. Like a mute, they reach an
//! object before its next event, and the task reads all rows to find the others.

use common::{process::panics, schema::Basis};

use crate::{
    object::{CurrentState, Object, verdict_index},
    scenario::{Scenario, judge::Judge},
    update::ScenarioProcessor,
};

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
    let expiry_ms = object.first_expiry_ms(scenario.freshness_ms());
    // A decision that depends on the time is repeated anyway.
    let is_comparable = object.override_.is_some() || scenario.decides_every_ms().is_none();
    expiry_ms.is_some() && expiry_ms < object.timer_ms
        || is_comparable
            && panics::catch(|| has_other_decision(scenario, object, current, at_ms))
                .unwrap_or(false)
}

fn has_other_decision<S: Scenario>(
    scenario: Judge<'_, S>,
    object: &Object<S>,
    current: &CurrentState,
    at_ms: i64,
) -> bool {
    if let Some(set) = &object.override_ {
        return (Some(set.verdict), Basis::Override) != (current.verdict, current.basis);
    }
    let (verdict, basis) = object.vote(scenario, at_ms).parts();
    (verdict.map(verdict_index), basis) != (current.verdict, current.basis)
}
