//! Makes an object and the states topic agree again, after Kafka has lost records. The newer of the two states wins.

use common::{
    avro::wire,
    schema::{Basis, ObjectState, Severity, Verdict as _},
};
use streams::task::{
    hooks::KeyOutputs,
    processor::{Context, Failure},
    published::Difference,
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::reconcile;
use crate::{
    object::{
        CurrentState, Object, history::TransitionHistory, row::current_of_row, verdict_index,
        verdict_name,
    },
    scenario::{Scenario, VoteOf},
    update::{ObjectUpdate, ScenarioProcessor},
    votes::{Opinion, StoredValue},
};

fn fingerprint(verdict: &[u8], since_ms: i64, version: i64) -> u64 {
    xxh3_64_with_seed(
        verdict,
        (since_ms ^ version.rotate_left(44)).cast_unsigned(),
    )
}

fn of_current<S: Scenario>(current: &CurrentState) -> u64 {
    fingerprint(
        verdict_name::<S>(current.verdict).as_bytes(),
        current.since_ms,
        current.version,
    )
}

pub(super) fn of_row<S: Scenario>(row: &[u8]) -> Option<u64> {
    current_of_row(row).as_ref().map(of_current::<S>)
}

/// Reads only the first fields of a state. All releases have the same ones, so this needs no registry.
pub(super) fn of_state(value: &[u8]) -> Option<u64> {
    fn long(rest: &mut &[u8]) -> Option<i64> {
        // Postcard encodes signed numbers as Avro does.
        let (number, after) = postcard::take_from_bytes(rest).ok()?;
        *rest = after;
        Some(number)
    }
    fn text<'v>(rest: &mut &'v [u8]) -> Option<&'v [u8]> {
        let length = usize::try_from(long(rest)?).ok()?;
        rest.split_off(..length)
    }
    let rest = &mut wire::split(value).ok()?.1;
    let _object_id = text(rest)?;
    let _scenario = text(rest)?;
    let verdict = text(rest)?;
    let has_previous_verdict = long(rest)? == 1;
    if has_previous_verdict {
        text(rest)?;
    }
    let _basis = long(rest)?;
    let _cause = long(rest)?;
    let since_ms = long(rest)?;
    let version = long(rest)?;
    Some(fingerprint(verdict, since_ms, version))
}

/// See [`TaskProcessor::repair`](streams::task::hooks::TaskProcessor::repair).
pub(super) fn repair<S: Scenario>(
    processor: &ScenarioProcessor<S>,
    difference: &Difference,
    lost_since_ms: i64,
    context: &mut Context<'_, Object<S>>,
) -> Result<(), Failure> {
    let key = &difference.key[..];
    let value = difference.published.as_deref();
    let (mut update, objects) = ObjectUpdate::begin(processor, key, context);
    let entry = objects.entry(key)?;
    let current = entry.get().and_then(|object| object.current.clone());
    if current.as_ref().map(of_current::<S>) != difference.stored {
        return Ok(());
    }
    let published = value.and_then(|value| reconcile::decode(processor, value));
    let published = published.filter(|state| state.object_id.as_bytes() == key);
    let ahead = published.as_ref().filter(|state| match &current {
        Some(own) => (state.since_ms, state.version) > (own.since_ms, own.version),
        None => state.since_ms >= lost_since_ms,
    });
    if let Some(state) = ahead {
        let object = entry.get_mut_or(Object::default);
        adopt_votes(object, state);
        object
            .current
            .get_or_insert_with(|| reconcile::current_of::<S>(state));
        let outputs = KeyOutputs {
            key,
            published: value,
            replayed: None,
            republishes: false,
        };
        return reconcile::reconcile(processor, &outputs, context);
    }
    match entry.get_mut().zip(current) {
        Some((object, own)) => {
            let known = published.map(|state| S::Verdict::named(&state.verdict).map(verdict_index));
            update.publish_after(object, known.unwrap_or(own.verdict));
        }
        None => update.outputs.emit(key, None),
    }
    Ok(())
}

/// Makes `state` the state of an object from a backup. The object keeps its own silences, so the caller must publish the
/// result if they differ.
pub(crate) fn adopt_state<S: Scenario>(object: &mut Object<S>, state: &ObjectState) {
    adopt_votes(object, state);
    reconcile::adopt_notes(object, state, state.since_ms);
    let next = reconcile::current_of::<S>(state);
    TransitionHistory::add(&mut object.history, object.current.as_ref(), &next, None);
    object.current = Some(next);
    object.set_verdict_since(state.verdict_since_ms.unwrap_or(state.since_ms));
    // This timer finds out when the new votes expire.
    object.timer_ms = Some(state.since_ms);
}

/// Takes over the votes whose reports Kafka has lost. Without them, the object would go back to an earlier verdict.
fn adopt_votes<S: Scenario>(object: &mut Object<S>, state: &ObjectState) {
    let is_normal = state.severity == Some(Severity::Normal);
    let was_held = object
        .hold
        .as_ref()
        .is_some_and(|hold| hold.verdict.is_some());
    if was_held && state.basis != Basis::Override && state.severity <= Some(Severity::Normal) {
        // Only a release can have led to this state.
        let at_ms = state.verdict_since_ms.unwrap_or(state.since_ms);
        // The state has the votes that were left.
        object.dismiss(None, at_ms, |_| true);
    }
    object.evidence = state.evidence.clone().filter(|_| !is_normal).map(Box::new);
    for vote in &state.votes {
        if let Some(value) = StoredValue::labelled::<VoteOf<S>>(&vote.verdict) {
            let opinion = Opinion::new("", &vote.agent_id, value, vote.observed_at_ms)
                .with_weight(vote.weight.try_into().unwrap_or(1));
            object.recover_vote(&opinion.with_sequence(vote.sequence));
        }
    }
}
