//! At the end of a replay, lets each object continue from the state that consumers have.
//!
//! The votes and the verdict are those of the replay. The version, the open incident, a held alarm and what operators have set come from the
//! published state, because the log may have lost the records that they follow from.

use std::sync::LazyLock;

use common::{
    avro::{Schema, wire},
    schema::{Cause, Event, ObjectState, STATE, Verdict as _, legacy::stored_forms},
};
use streams::task::{
    hooks::KeyOutputs,
    processor::{Context, Failure},
};

use crate::{
    object::{
        CurrentState, Object, OverrideRow, history::TransitionHistory, verdict_index, verdict_name,
    },
    scenario::Scenario,
    update::{Effects, ObjectUpdate, ScenarioProcessor},
};

static STORED_FORMS: LazyLock<Vec<Schema>> =
    LazyLock::new(|| stored_forms(STATE).expect("a valid schema"));

/// Publishes a transition if the verdict differs from the published one, or a tombstone if the object is gone.
pub(super) fn reconcile<S: Scenario>(
    processor: &ScenarioProcessor<S>,
    outputs: &KeyOutputs<'_>,
    context: &mut Context<'_, Object<S>>,
) -> Result<(), Failure> {
    let published = outputs.published.and_then(|value| decode(processor, value));
    let (mut update, objects) = ObjectUpdate::begin(processor, outputs.key, context);
    let entry = objects.entry(outputs.key)?;
    let object = entry.get_mut_or(Object::default);
    update.cancel_timer(object);
    object.timer_ms = None;
    if let Some(state) = &published {
        update.now_ms = update.now_ms.max(state.since_ms);
        adopt_notes(object, state, update.now_ms);
        update.adopt_silence(object, state);
        update.adopt_hold(object, state);
    }
    let is_held = object.held_alarm(&processor.scenario).is_some();
    if object.current.is_none() && object.override_.is_none() && !is_held {
        if let Some(open) = object.incident.take() {
            update.end_incident(*open, Event::Deleted, None);
        }
        object.acknowledgement = None;
        object.schedule = None;
        if outputs.published.is_some() {
            update.outputs.emit(outputs.key, None);
        }
        if object.is_empty() {
            entry.remove();
        } else {
            update.finish(object, Cause::Expiry, &mut Effects::default());
        }
        return Ok(());
    }
    let is_changed = match &published {
        Some(state) => continue_from(object, state, &update),
        None => true,
    };
    if published.is_none() {
        update.archive_beginning(object);
    }
    let version = object.current.as_ref().map(|current| current.version);
    update.finish(object, Cause::Expiry, &mut Effects::default());
    if object.current.as_ref().map(|current| current.version) == version {
        if is_changed {
            update.publish(object);
        } else if let Some(own) = object.current.clone().filter(|_| outputs.republishes) {
            update.publish_after(object, own.verdict);
        }
    }
    Ok(())
}

/// `None` if the value is not a state. Without its schema, the value is read with each form that a state can have.
pub(super) fn decode<S: Scenario>(
    processor: &ScenarioProcessor<S>,
    value: &[u8],
) -> Option<ObjectState> {
    let codecs = &processor.codecs;
    let (id, datum) = wire::split(value).ok()?;
    let writer = codecs.registry.as_ref().and_then(|all| all.known(id));
    let read = writer.and_then(|writer| writer.read(datum).ok());
    read.or_else(|| STORED_FORMS.iter().find_map(|form| form.read(datum).ok()))
}

/// Gives the object the override, the acknowledgement and the open incident of the published state.
pub(super) fn adopt_notes<S: Scenario>(object: &mut Object<S>, state: &ObjectState, now_ms: i64) {
    let set = state
        .override_
        .clone()
        .filter(|set| lasts_beyond(now_ms, set.expires_at_ms));
    object.override_ = set.and_then(|set| {
        Some(Box::new(OverrideRow {
            verdict: verdict_index(S::Verdict::named(&set.verdict)?),
            operator: set.operator,
            note: set.note,
            set_at_ms: set.set_at_ms,
            expires_at_ms: set.expires_at_ms,
            ends_with_incident: set.ends_with_incident,
        }))
    });
    let open = state.incident.clone().filter(|one| !one.is_over(now_ms));
    let is_over = state.incident.is_some() && open.is_none();
    if is_over {
        object.end_dismissal();
    }
    let acknowledgement = state.acknowledgement.clone();
    object.acknowledgement = acknowledgement
        .filter(|one| !is_over && lasts_beyond(now_ms, one.expires_at_ms))
        .map(Box::new);
    // The same incident of the replay also has the agents and peaks since the last transition.
    if object.incident.as_ref().map(|own| &own.id) != open.as_ref().map(|open| &open.id) {
        object.incident = open.map(Box::new);
    }
}

fn lasts_beyond(now_ms: i64, end_ms: Option<i64>) -> bool {
    end_ms.is_none_or(|end_ms| end_ms > now_ms)
}

pub(super) fn current_of<S: Scenario>(state: &ObjectState) -> CurrentState {
    CurrentState {
        verdict: index_of::<S>(&state.verdict),
        previous: state.previous_verdict.as_deref().map(index_of::<S>),
        basis: state.basis,
        cause: state.cause,
        since_ms: state.since_ms,
        version: state.version,
    }
}

fn index_of<S: Scenario>(verdict: &str) -> Option<u8> {
    S::Verdict::named(verdict).map(verdict_index)
}

/// Makes the object's state the published one, or its successor. Returns `true` for a successor.
fn continue_from<S: Scenario>(
    object: &mut Object<S>,
    state: &ObjectState,
    update: &ObjectUpdate<'_, S>,
) -> bool {
    let published = current_of::<S>(state);
    let replayed = object.current.clone();
    let acknowledgement = object.acknowledgement.take();
    // Force a new state, because an adopted hold may contradict the replayed one.
    object.decide(update.processor.judge(), Cause::Expiry, update.now_ms, true);
    object.acknowledgement = acknowledgement;
    let decided = object.current.replace(published.clone());
    if replayed.as_ref() != Some(&published) {
        object.set_verdict_since(state.verdict_since_ms.unwrap_or(state.since_ms));
    }
    let Some(decided) = decided.filter(|decided| {
        (verdict_name::<S>(decided.verdict), decided.basis) != (&*state.verdict, state.basis)
    }) else {
        return false;
    };
    let next = CurrentState {
        previous: Some(published.verdict),
        cause: Cause::Expiry,
        since_ms: update.now_ms,
        version: published.version + 1,
        ..decided
    };
    TransitionHistory::add(&mut object.history, Some(&published), &next, None);
    object.current = Some(next);
    if object.incident.is_none() {
        object.acknowledgement = None;
    }
    true
}

impl<S: Scenario> ObjectUpdate<'_, S> {
    /// Gives the object the published silence. One for a pattern must not become the object's own, or it would outlast its deletion.
    fn adopt_silence(&self, object: &mut Object<S>, state: &ObjectState) {
        let published = state
            .silence
            .as_ref()
            .filter(|one| one.expires_at_ms > self.now_ms);
        match self.suppressions.silences.schedule(self.key, self.now_ms) {
            Some(schedule) if published.is_some() && schedule.active.as_ref() == published => {
                object.schedule = Some(Box::new(schedule));
            }
            _ => object.silence = published.cloned().map(Box::new),
        }
    }

    /// Publishes the state again, with the verdict that consumers have as the previous one. If that is the object's own
    /// verdict, they do not take the state for a transition.
    pub(super) fn publish_after(&mut self, object: &mut Object<S>, previous: Option<u8>) {
        let before = object.current.clone();
        if let Some(current) = &mut object.current {
            current.previous = Some(previous);
        }
        let why = self.explain(object);
        self.emit(object, &why);
        object.current = before;
    }
}
