//! The last transitions of all objects, in the order in which this instance has read them.

use std::{collections::VecDeque, sync::Arc};

use common::{kafka::reader::Positions, schema::ObjectState};
use serde::Serialize;

use super::position::FeedPosition;
use crate::objects::{list::ListItem as _, values::ValueView};

/// Maximum size of all transitions in memory, in bytes.
const MAX_BYTES: usize = 16 << 20;
/// Estimated memory of a transition without its text, in bytes.
const TRANSITION_BYTES: usize = 200;

/// What a record of the states topic says.
#[derive(Debug)]
pub(crate) enum StateChange {
    /// The new state of an object.
    State(Box<ObjectState>),
    /// What a service that does not vote has published.
    Value(ValueView),
    /// The object with this id was deleted.
    Deleted(String),
}

/// A transition of an object, or its deletion.
#[derive(Debug)]
pub(crate) struct FeedEvent {
    pub(crate) object_id: String,
    /// Version of the new state; `None` if the object was deleted, or has no versions.
    pub(crate) version: Option<i64>,
    /// The verdicts before and after the transition. Empty if the object was deleted.
    pub(crate) verdicts: Vec<String>,
    /// The server-sent event.
    pub(crate) event: String,
    partition: i32,
    offset: i64,
}

/// The last transitions, numbered from 0.
#[derive(Debug, Default)]
pub(crate) struct RecentTransitions {
    all: VecDeque<Arc<FeedEvent>>,
    /// Number of the first transition in `all`.
    first: u64,
    bytes: usize,
    /// The position before the first transition in `all`.
    from: FeedPosition,
    /// The position after the last transition.
    to: FeedPosition,
}

/// A server-sent event. `data` is one line, because JSON has no line breaks outside of strings, and escapes them inside.
pub(crate) fn event(name: &str, id: Option<&FeedPosition>, data: &impl Serialize) -> String {
    let id = id.map(|id| format!("id: {id}\n")).unwrap_or_default();
    let data = serde_json::to_string(data).unwrap_or_default();
    format!("event: {name}\n{id}data: {data}\n\n")
}

impl RecentTransitions {
    pub(super) fn starting_at(positions: &Positions) -> Self {
        let position = FeedPosition::of(positions);
        Self {
            from: position.clone(),
            to: position,
            ..Self::default()
        }
    }

    /// Forgets all transitions, because they belong to a deleted topic. One number is skipped, so that every watcher
    /// finds its next transition missing, and starts again.
    pub(super) fn start_again_at(&mut self, positions: &Positions) {
        *self = Self {
            first: self.end() + 1,
            ..Self::starting_at(positions)
        };
    }

    pub(super) fn add(&mut self, partition: i32, offset: i64, change: &StateChange) {
        self.to.pass(partition, offset);
        let transition = match change {
            StateChange::State(state) => {
                let previous = state.previous_verdict.iter();
                FeedEvent {
                    object_id: state.object_id.clone(),
                    version: Some(state.version),
                    verdicts: previous.chain([&state.verdict]).cloned().collect(),
                    event: event("state", Some(&self.to), state),
                    partition,
                    offset,
                }
            }
            StateChange::Value(value) => FeedEvent {
                object_id: value.object_id().to_owned(),
                version: None,
                verdicts: Vec::new(),
                event: event("state", Some(&self.to), value),
                partition,
                offset,
            },
            StateChange::Deleted(object_id) => FeedEvent {
                object_id: object_id.clone(),
                version: None,
                verdicts: Vec::new(),
                event: event(
                    "deleted",
                    Some(&self.to),
                    &serde_json::json!({ "object_id": object_id }),
                ),
                partition,
                offset,
            },
        };
        self.bytes += transition.bytes();
        self.all.push_back(Arc::new(transition));
        while self.bytes > MAX_BYTES
            && let Some(oldest) = self.all.pop_front()
        {
            self.first += 1;
            self.bytes -= oldest.bytes();
            self.from.pass(oldest.partition, oldest.offset);
        }
    }

    /// The number of the next transition.
    pub(crate) fn end(&self) -> u64 {
        self.first + self.all.len() as u64
    }

    /// The position after the last transition.
    pub(crate) fn position(&self) -> &FeedPosition {
        &self.to
    }

    /// The number of the first transition that a watcher at `position` may lack; `None` if such a transition is no
    /// longer in memory.
    pub(crate) fn after(&self, position: &FeedPosition) -> Option<u64> {
        position.is_at_least(&self.from).then_some(self.first)
    }

    /// Up to `limit` transitions, beginning with the number `from`; `None` if that one was removed to save memory.
    pub(crate) fn range(&self, from: u64, limit: usize) -> Option<Vec<Arc<FeedEvent>>> {
        let skipped = usize::try_from(from.checked_sub(self.first)?).ok()?;
        Some(self.all.iter().skip(skipped).take(limit).cloned().collect())
    }
}

impl FeedEvent {
    /// Was this transition before `position`?
    pub(crate) fn is_before(&self, position: &FeedPosition) -> bool {
        self.offset < position.offset(self.partition)
    }

    /// The event for a client that has received everything before `known` from another instance; `None` if that
    /// includes this transition. Instances read partitions in different orders, so the event gets a new id, which
    /// covers `known` too.
    pub(crate) fn event_after(&self, known: &mut FeedPosition) -> Option<String> {
        if self.is_before(known) {
            return None;
        }
        known.pass(self.partition, self.offset);
        let mut lines = self.event.splitn(3, '\n');
        let (name, data) = (lines.next()?, lines.nth(1)?);
        Some(format!("{name}\nid: {known}\n{data}"))
    }

    fn bytes(&self) -> usize {
        TRANSITION_BYTES + self.event.len() + 2 * self.object_id.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deleted(id: &str) -> StateChange {
        StateChange::Deleted(id.to_owned())
    }

    #[test]
    fn a_watcher_continues_where_it_was() {
        let mut transitions = RecentTransitions::starting_at(&Positions::from([(0, 5), (1, 7)]));
        let start = transitions.position().clone();
        transitions.add(1, 7, &deleted("a\nb"));
        let middle = transitions.position().clone();
        // Offset 5 is a transaction marker, which consumers do not get.
        transitions.add(0, 6, &deleted("c"));
        let after = |position: &FeedPosition| -> Vec<_> {
            let first = transitions.after(position).unwrap();
            let found = transitions.range(first, 10).unwrap();
            let found = found.iter().filter(|t| !t.is_before(position));
            found.map(|t| t.object_id.clone()).collect()
        };
        assert_eq!(after(&start), ["a\nb", "c"]);
        assert_eq!(after(&middle), ["c"]);
        assert_eq!(after(transitions.position()), [""; 0]);
        assert_eq!(transitions.end(), 2);
        let first = transitions.range(0, 1).unwrap();
        let expected = "event: deleted\nid: 5.8\ndata: {\"object_id\":\"a\\nb\"}\n\n";
        assert_eq!(first[0].event, expected);
        for other in ["5.6", "4.9", "5", "5.7.0"] {
            let position: FeedPosition = other.parse().unwrap();
            assert_eq!(transitions.after(&position), None, "{other}");
        }
    }

    #[test]
    fn a_watcher_can_change_the_instance_twice() {
        let begin = Positions::from([(0, 5), (1, 7)]);
        let (mut one, mut two) = (
            RecentTransitions::starting_at(&begin),
            RecentTransitions::starting_at(&begin),
        );
        for (transitions, partitions) in
            [(&mut one, [(0, 5), (1, 7)]), (&mut two, [(1, 7), (0, 5)])]
        {
            for (partition, offset) in partitions {
                transitions.add(partition, offset, &deleted("a"));
            }
        }
        // The client has received the transition of partition 0 from the first instance.
        let mut known: FeedPosition = "6.7".parse().unwrap();
        let events = two.range(0, 10).unwrap();
        let events: Vec<_> = events
            .iter()
            .filter_map(|t| t.event_after(&mut known))
            .collect();
        assert_eq!(
            events,
            ["event: deleted\nid: 6.8\ndata: {\"object_id\":\"a\"}\n\n"]
        );
        assert!(
            one.range(0, 10)
                .unwrap()
                .iter()
                .all(|t| t.is_before(&known))
        );
    }

    #[test]
    fn old_transitions_make_room() {
        let mut transitions = RecentTransitions::starting_at(&Positions::from([(0, 0)]));
        let start = transitions.position().clone();
        let id = "x".repeat(MAX_BYTES / 10);
        for offset in 0..9 {
            transitions.add(0, offset, &deleted(&id));
        }
        assert_eq!(transitions.after(&start), None);
        assert!(transitions.range(0, 1).is_none());
        assert!(transitions.bytes <= MAX_BYTES);
        assert_eq!(transitions.end(), 9);
        let first = transitions.after(transitions.position()).unwrap();
        assert_eq!(
            transitions.range(first, 100).unwrap().len() as u64,
            9 - first
        );
    }
}
