//! The view of an object with a [routine](common::schema::Verdict::is_routine) verdict, such as a ban: why it has the
//! verdict, and until when.

use common::schema::{Cause, ObjectState, Verdict as _, VoteValue as _};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use streams::task::processor::Value as _;

use super::view::{to_state, vote_label};
use crate::{
    object::{Object, verdict_at, verdict_name, verdict_of_row},
    scenario::{Scenario, VoteOf, judge::Judge},
    update::Codecs,
    votes::Lifetimes,
};

/// Maximum number of expiries that are tried to find the end of a verdict.
const MAX_EXPIRIES: usize = 1_000;

/// An object with a routine verdict.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Routine {
    /// Its state.
    pub state: ObjectState,
    /// When the verdict ends unless agents report again, in ms since 1970; `None` if it has no end.
    pub until_ms: Option<i64>,
    /// When the last vote for the verdict expires, in ms since 1970; `None` without such votes. This can be after `until_ms`.
    pub votes_until_ms: Option<i64>,
    /// What the agents that vote for the verdict have detected.
    pub kind: Option<String>,
}

/// Has the object in a stored row a routine verdict? The votes are not decoded.
#[must_use]
pub fn is_routine<S: Scenario>(row: &[u8]) -> bool {
    let verdict = verdict_of_row(row).flatten();
    verdict
        .and_then(verdict_at::<S::Verdict>)
        .is_some_and(S::Verdict::is_routine)
}

impl Routine {
    /// The object in a stored row; `None` unless its verdict is routine.
    ///
    /// # Errors
    /// One sentence that says what is wrong with the row.
    pub fn read<S: Scenario>(
        scenario: &S,
        codecs: &Codecs<S>,
        object_id: &str,
        row: &[u8],
        now_ms: i64,
    ) -> Result<Option<Self>, String> {
        let object = Object::<S>::decode(row)?;
        let Some(current) = object.current.as_ref().filter(|_| is_routine::<S>(row)) else {
            return Ok(None);
        };
        let judge = codecs.judge(scenario);
        let state = to_state(
            object_id,
            current,
            &object,
            &codecs.explain(scenario, object_id, &object, now_ms),
        );
        let mut kind = None;
        codecs.measure_some_votes(
            scenario,
            &object.votes,
            |vote: VoteOf<S>| vote.label() == state.verdict,
            |measured, _| {
                kind = kind.take().or(measured
                    .kind
                    .map(|kind| common::schema::urls::without_secrets(kind).into_owned()));
            },
        );
        Ok(Some(Self {
            until_ms: end_ms(object, judge),
            votes_until_ms: votes_end_ms(Object::<S>::decode(row)?, judge, &state.verdict, now_ms),
            state,
            kind,
        }))
    }
}

/// When the verdict of the object in a stored row ends unless agents report again, in ms since 1970. `None` if it has no end, or
/// if the row is damaged.
#[must_use]
pub fn until_ms<S: Scenario>(scenario: &S, codecs: &Codecs<S>, row: &[u8]) -> Option<i64> {
    end_ms(Object::<S>::decode(row).ok()?, codecs.judge(scenario))
}

/// Lets the votes and the override of an object expire one after another, until its verdict changes.
fn end_ms<S: Scenario>(mut object: Object<S>, scenario: Judge<'_, S>) -> Option<i64> {
    let first = verdict_of(&object);
    for _ in 0..MAX_EXPIRIES {
        let at_ms = expire_next(&mut object, scenario)?;
        if verdict_of(&object) != first {
            return Some(at_ms);
        }
    }
    None
}

fn verdict_of<S: Scenario>(object: &Object<S>) -> Option<Option<u8>> {
    object.current.as_ref().map(|current| current.verdict)
}

/// Lets the votes of an object expire, until none is for `verdict`. Votes that are numbers are for the verdict that they decide.
fn votes_end_ms<S: Scenario>(
    mut object: Object<S>,
    scenario: Judge<'_, S>,
    verdict: &str,
    now_ms: i64,
) -> Option<i64> {
    if object.override_.take().is_some() {
        object.decide(scenario, Cause::Expiry, now_ms, false);
    }
    let mut end_ms = None;
    for _ in 0..MAX_EXPIRIES {
        let has_vote = object
            .votes
            .iter()
            .any(|vote| vote.counted && vote_label::<S>(vote.verdict) == verdict);
        if !has_vote && verdict_name::<S>(object.current.as_ref()?.verdict) != verdict {
            break;
        }
        end_ms = Some(expire_next(&mut object, scenario)?);
    }
    end_ms
}

/// Applies the next expiry of an object, and returns its time.
fn expire_next<S: Scenario>(object: &mut Object<S>, scenario: Judge<'_, S>) -> Option<i64> {
    let lifetimes = &Lifetimes::new(scenario.freshness_ms(), scenario.is_freshness_a_limit());
    let at_ms = object.first_expiry_ms(lifetimes)?;
    object.expire(lifetimes, at_ms);
    object.expire_checks(lifetimes, at_ms);
    object.end_grace(at_ms);
    object.decide(scenario, Cause::Expiry, at_ms, false);
    Some(at_ms)
}
