//! Runs the scenario's processor for one event, on a copy of an object.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    path::Path,
    sync::Arc,
};

use common::{
    avro::{Schema, wire},
    schema::{AnyCommand, CommandDecoder, Phase, STATE, State, Verdict as _},
};

use super::InputRecord;
use crate::{
    runtime::{
        store::{OBJECT_LAYOUT, Store, StoreResources, memory::MemoryPool},
        task::{
            epoch::{Destination, Outputs},
            objects::Objects,
            processor::{Context, Event, Failure, Processor as _, Record, Value as _},
            stores::NamedStores,
            timers::Timers,
        },
    },
    voting::{
        agents::mutes::Mutes,
        object::{CurrentState, Object, OverrideRow, Withdrawal, verdict_index},
        processor::ScenarioProcessor,
        scenario::general::Scenario,
        votes::expiry,
    },
};

/// One possible past of an object, up to some record.
#[derive(Debug, Clone, Default)]
pub(super) struct SearchNode {
    /// Number of the object's inputs that are processed.
    pub(super) position: usize,
    /// Time of the last event, in ms since 1970.
    pub(super) now_ms: i64,
    /// The object's row; `None` if it does not exist.
    pub(super) row: Option<Vec<u8>>,
    pub(super) timer_ms: Option<i64>,
    /// The newest time that a vote can have without another record, in ms since 1970.
    pub(super) newest_ms: i64,
    pub(super) key: SearchKey,
}

/// Two nodes at the same position go on alike if these are equal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct SearchKey {
    current: Option<CurrentState>,
    /// A hash of the votes that count. Their number is not enough: after a deletion, nodes can have begun with different
    /// reports.
    counted: u64,
    /// The times at which checks end, because these can depend on when a report was processed.
    check_ends: Vec<i64>,
    /// When the override, the acknowledgement and the silence were set.
    commands: [Option<i64>; 3],
}

impl SearchNode {
    fn of<S: Scenario>(object: Option<&Object<S>>, position: usize, now_ms: i64) -> Self {
        let mut node = Self {
            position,
            now_ms,
            ..Self::default()
        };
        let Some(object) = object else { return node };
        object.encode(
            node.row
                .insert(Vec::with_capacity(object.stored_bytes() * 2)),
        );
        node.timer_ms = object.timer_ms;
        let mut counted = DefaultHasher::new();
        for vote in object.votes.iter() {
            node.newest_ms = node.newest_ms.max(vote.observed_at_ms);
            if vote.counted {
                (vote.agent, vote.observed_at_ms).hash(&mut counted);
            }
        }
        node.key.counted = counted.finish();
        for (_, check) in object.checks.iter().flat_map(|checks| checks.iter()) {
            node.key.check_ends.push(check.expiry_ms(0));
            // A timer can make this check the agent's vote, or turn the end of its trouble into a vote.
            let end_ms = check.is_trouble.then(|| check.expiry_ms(0));
            let voted_ms = check.voted_at_ms().max(end_ms.unwrap_or_default());
            node.newest_ms = node.newest_ms.max(voted_ms);
        }
        node.key.current.clone_from(&object.current);
        node.key.commands = [
            object.override_.as_ref().map(|one| one.set_at_ms),
            object.acknowledgement.as_ref().map(|one| one.set_at_ms),
            object.silence.as_ref().map(|one| one.set_at_ms),
        ];
        node
    }

    fn object<S: Scenario>(&self) -> Result<Option<Object<S>>, Failure> {
        let object = self.row.as_deref().map(Object::decode);
        object.transpose().map_err(Failure::Broken)
    }

    /// The same node with the incident of `state`, which depends on times that only the service knew.
    pub(super) fn with_incident_of<S: Scenario>(&self, state: &State) -> Result<Self, Failure> {
        let mut object = self.object::<S>()?.unwrap_or_default();
        copy_incident(&mut object, state);
        Ok(Self::of(Some(&object), self.position, self.now_ms))
    }

    /// The same votes, with everything else as `state` has it.
    pub(super) fn with_state<S: Scenario>(&self, state: &State) -> Result<Self, Failure> {
        let index = |name: &str| S::Verdict::named(name).map(verdict_index);
        let mut object = self.object::<S>()?.unwrap_or_default();
        object.current = Some(CurrentState {
            verdict: index(&state.verdict),
            previous: state.previous_verdict.as_deref().map(index),
            basis: state.basis,
            cause: state.cause,
            since_ms: state.since_ms,
            version: state.version,
        });
        object.override_ = state.override_.clone().and_then(|set| {
            Some(Box::new(OverrideRow {
                verdict: index(&set.verdict)?,
                operator: set.operator,
                note: set.note,
                set_at_ms: set.set_at_ms,
                expires_at_ms: set.expires_at_ms,
            }))
        });
        object.acknowledgement = state.acknowledgement.clone().map(Box::new);
        object.silence = state.silence.clone().map(Box::new);
        object.timer_ms = Some(self.now_ms);
        copy_incident(&mut object, state);
        object.set_verdict_since(state.verdict_since_ms.unwrap_or(state.since_ms));
        Ok(Self::of(Some(&object), self.position, self.now_ms))
    }
}

fn copy_incident<S: Scenario>(object: &mut Object<S>, state: &State) {
    object.incident = state.incident.clone().map(Box::new);
    let over_ms = state.incident.as_ref().and_then(|open| open.over_ms);
    let silence_ms = state.silence.as_ref().map(|silence| silence.expires_at_ms);
    if state.version == 1 {
        // The silence can be older than all records that were read.
        object.silence = state.silence.clone().map(Box::new);
    }
    object.timer_ms = [object.timer_ms, over_ms, silence_ms]
        .into_iter()
        .flatten()
        .min();
    // This also drops the history, which makes each copy of the object slow.
    object.set_verdict_since(object.verdict_since_ms().unwrap_or(state.since_ms));
}

/// What an event publishes.
pub(super) enum EventOutput {
    Nothing,
    Deletion,
    /// A state, with its frame.
    State(Vec<u8>),
}

/// What the next published state shows about the incident until then.
#[derive(Default)]
struct Next {
    at_ms: i64,
    /// Id of its incident.
    incident: Option<String>,
}

impl Next {
    /// Under an override, the votes start and stop the end of an incident without a trace. So the next state decides when
    /// the incident is over.
    fn end_incident<S: Scenario>(&self, object: &mut Object<S>) {
        let incident = object
            .incident
            .as_mut()
            .filter(|open| open.phase != Phase::Alarm);
        let Some(incident) = incident.filter(|_| object.override_.is_some()) else {
            return;
        };
        let over_ms = if self.incident.as_ref() == Some(&incident.id) {
            i64::MAX
        } else {
            self.at_ms
        };
        incident.over_ms = Some(over_ms);
        object.timer_ms = Some(
            object
                .timer_ms
                .map_or(over_ms, |timer_ms| timer_ms.min(over_ms)),
        );
    }
}

/// The processors, and what they need around them.
pub(super) struct Simulator<S: Scenario> {
    first: ScenarioProcessor<S>,
    later: Vec<(i64, ScenarioProcessor<S>)>,
    objects: Objects<Object<S>>,
    stores: NamedStores,
    timers: Timers,
    states: Schema,
    commands: CommandDecoder,
    next: Next,
}

impl<S: Scenario> Simulator<S> {
    pub(super) fn new(
        first: ScenarioProcessor<S>,
        later: Vec<(i64, ScenarioProcessor<S>)>,
    ) -> Result<Self, Failure> {
        let store = Arc::new(Store::open(
            &StoreResources::in_memory()?,
            Path::new("/verify"),
            "verify",
            0,
        )?);
        Ok(Self {
            first,
            later,
            objects: Objects::new(Arc::clone(&store), &MemoryPool::of(1 << 20)),
            stores: NamedStores::new(Arc::clone(&store)),
            timers: Timers::new(store, Object::<S>::timer_ms),
            states: Schema::parse(0, STATE)?,
            commands: CommandDecoder::new()?,
            next: Next::default(),
        })
    }

    pub(super) fn longest_freshness_ms(&self) -> i64 {
        let later = self
            .later
            .iter()
            .map(|(_, rules)| rules.scenario.freshness_ms());
        later.fold(self.first.scenario.freshness_ms(), i64::max)
    }

    pub(super) fn longest_validity_ms(&self) -> i64 {
        let later = self.later.iter().map(|(_, rules)| rules.max_validity_ms);
        later.fold(self.first.max_validity_ms, i64::max)
    }

    pub(super) fn commands(&self) -> &CommandDecoder {
        &self.commands
    }

    /// Do any of the rules remove idle objects?
    pub(super) fn forgets(&self) -> bool {
        let mut all = self
            .later
            .iter()
            .map(|(_, rules)| rules)
            .chain([&self.first]);
        all.any(|rules| rules.forget_after_ms.is_some())
    }

    /// Does this record name a check, or say when its trouble began or how long it holds?
    pub(super) fn is_about_check(&self, input: &InputRecord) -> bool {
        let datum = input.value.get(wire::HEADER_LEN..).unwrap_or_default();
        let fields = self.first.codecs.checks.read(&input.schema, datum);
        fields.is_ok_and(|fields| !fields.is_empty())
    }

    /// See [`Verifier::observed_at_ms`](super::Verifier::observed_at_ms).
    pub(super) fn observed_at_ms(&self, schema: &Schema, value: &[u8]) -> Option<i64> {
        let (rules, datum) = (&self.first, value.get(wire::HEADER_LEN..)?);
        let (_, _, at_ms) = rules.codecs.check(&rules.scenario, schema, datum).ok()?;
        Some(at_ms)
    }

    /// Says which state the next events lead to; `None` if there is none.
    pub(super) fn head_for(&mut self, state: Option<&State>) {
        self.next = Next {
            at_ms: state.map_or(i64::MAX, |state| state.since_ms),
            incident: state.and_then(|state| Some(state.incident.as_ref()?.id.clone())),
        };
    }

    /// See [`Scenario::decides_every_ms`].
    pub(super) fn decides_every_ms(&self) -> Option<i64> {
        self.later
            .last()
            .map_or(&self.first, |(_, rules)| rules)
            .scenario
            .decides_every_ms()
    }

    /// Forgets the objects of earlier events.
    pub(super) fn clear(&mut self) {
        self.objects.abandon();
    }

    /// Processes `input` at `now_ms`, or without one, fires the object's timer.
    pub(super) fn step(
        &mut self,
        object_id: &str,
        node: &SearchNode,
        input: Option<&InputRecord>,
        mutes: &Mutes,
        now_ms: i64,
    ) -> Result<(SearchNode, EventOutput), Failure> {
        let key = object_id.as_bytes();
        let mut object = node.object::<S>()?;
        match (&mut object, input) {
            (Some(object), None) => object.timer_ms = Some(now_ms),
            // An earlier release has stored this object under its own spelling.
            (None, Some(_)) if S::canonical(object_id) != object_id => {
                object = Some(Object::default());
            }
            _ => {}
        }
        if let Some(input) = input {
            self.withdraw_unread_vote(&mut object, input);
        }
        if let Some(mut object) = object {
            self.next.end_incident(&mut object);
            self.objects.entry(key)?.get_mut_or(|| object);
        }
        let event = input.map_or(
            Event::Timer {
                key,
                due_ms: now_ms,
            },
            |input| {
                Event::Record(Record {
                    key,
                    value: &input.value,
                    datum: input.value.get(wire::HEADER_LEN..).unwrap_or_default(),
                    schema: &input.schema,
                })
            },
        );
        // The search decides when timers fire, so the processor must find none that is due.
        self.timers.take_due(now_ms, 1)?;
        let mut outputs = Outputs::default();
        let mut context = Context {
            now_ms,
            upgraded: true,
            layout: OBJECT_LAYOUT,
            objects: &mut self.objects,
            stores: &mut self.stores,
            timers: &mut self.timers,
            outputs: &mut outputs,
            request: None,
            clock: &Default::default(),
            commands: &mut Default::default(),
            record: None,
        };
        let rules = self
            .later
            .iter_mut()
            .rfind(|(from_ms, _)| *from_ms <= now_ms);
        let processor = rules.map_or(&mut self.first, |(_, rules)| rules);
        processor.partition.set_mutes(mutes);
        match processor.process(event, &mut context) {
            Ok(()) | Err(Failure::Rejected(_)) => {}
            Err(failure) => return Err(failure),
        }
        self.timers.abandon();
        let object = self
            .objects
            .entry(key)?
            .remove()
            .filter(|object| !object.is_empty());
        let position = node.position + usize::from(input.is_some());
        let published = outputs
            .iter()
            .find(|output| output.to == Destination::States);
        let effect = published.map_or(EventOutput::Nothing, |output| {
            output.value.map_or(EventOutput::Deletion, |value| {
                EventOutput::State(value.to_vec())
            })
        });
        Ok((SearchNode::of(object.as_ref(), position, now_ms), effect))
    }

    /// The service has accepted each input, but the processor refuses to withdraw a vote whose report was not read.
    fn withdraw_unread_vote(&self, object: &mut Option<Object<S>>, input: &InputRecord) {
        let datum = input.value.get(wire::HEADER_LEN..).unwrap_or_default();
        let Ok(Some(AnyCommand::WithdrawVote(command))) =
            self.commands().decode(&input.schema, datum)
        else {
            return;
        };
        let object = object.get_or_insert_default();
        if object.votes.find(&command.agent_id).is_err() {
            let withdrawal = Withdrawal {
                operator: command.operator,
                note: command.note,
                set_at_ms: command.issued_at_ms,
                expires_at_ms: command.expires_at_ms,
            };
            object.withdraw(&command.agent_id, withdrawal);
        }
    }

    /// Decodes the state in an [`EventOutput`].
    pub(super) fn read(&self, state: &[u8]) -> Result<State, Failure> {
        Ok(self.states.read(&state[wire::HEADER_LEN..])?)
    }

    /// The first time after `after_ms` at which something in the object expires.
    pub(super) fn next_expiry_ms(
        &self,
        node: &SearchNode,
        after_ms: i64,
    ) -> Result<Option<i64>, Failure> {
        let Some(object) = node.object::<S>()? else {
            return Ok(None);
        };
        let rules = self.later.iter().rfind(|(from_ms, _)| *from_ms <= after_ms);
        let freshness_ms = rules
            .map_or(&self.first, |(_, rules)| rules)
            .scenario
            .freshness_ms();
        let votes = object
            .votes
            .iter()
            .map(|vote| expiry(vote.observed_at_ms, freshness_ms));
        let checks = object.checks.iter().flat_map(|checks| checks.iter());
        let votes = votes.chain(checks.map(|(_, check)| check.expiry_ms(freshness_ms)));
        let others = [
            object.override_.as_ref().and_then(|one| one.expires_at_ms),
            object
                .acknowledgement
                .as_ref()
                .and_then(|one| one.expires_at_ms),
            object.silence.as_ref().map(|one| one.expires_at_ms),
            object.incident.as_ref().and_then(|open| open.over_ms),
            // The end of a mute or a withdrawal.
            object.exclusions.as_ref().and(object.timer_ms),
        ];
        let all = votes.chain(others.into_iter().flatten());
        Ok(all.filter(|at_ms| *at_ms > after_ms).min())
    }
}
