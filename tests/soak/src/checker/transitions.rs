//! Checks that the states topic contains exactly the states that the model publishes, in the same order.

use std::collections::{BTreeMap, HashMap, HashSet};

use common::schema::{Cause, State};
use e2e::topics::Record;

use super::{
    Class, Finding,
    clock::{Anchor, Clock},
    dead_letters::DeadLetters,
    source::Judged,
    timeline::{Input, Output, Timeline, Unexplained, World},
};
use crate::model::{Change, Object, Rules};

const CHECK: &str = "transitions";

/// A record of the states topic, and the state in it; `None` if the object was deleted.
pub type Published = (Record, Option<State>);

/// The published states of all objects that were explained so far.
#[derive(Debug)]
pub struct Transitions {
    rules: Rules,
    timelines: BTreeMap<String, (i32, Timeline)>,
    clocks: HashMap<i32, Clock>,
    /// The time of the newest state in each partition, in ms since 1970.
    last_ms: HashMap<i32, i64>,
    /// Objects with a finding. They are not checked further, because the first difference would cause others.
    broken: HashSet<String>,
    /// The objects with announced ends. The value is `true` if an end fell into an outage of the object's partition. Such
    /// an object is not checked further, because the model cannot know when the service noticed the end.
    with_ends: HashMap<String, bool>,
    /// The announced ends that the service can still notice in time: the object, its partition, and the time of the end.
    ends: Vec<(String, i32, i64)>,
    expiries: u64,
}

/// The records that are new since the last round.
pub struct Stretch<'s> {
    /// New records of the reports topic. All of them have been processed.
    pub source: &'s [(Record, Judged)],
    /// New records of the states topic.
    pub outputs: &'s [Published],
    /// New dead letters.
    pub rejected: &'s DeadLetters,
    /// `outputs` contains all states that were published before this time.
    pub complete_ms: i64,
    /// All records in `source` were processed before this time.
    pub until_ms: i64,
}

impl Transitions {
    /// Creates a checker that does not know any objects yet.
    pub fn new(rules: Rules) -> Self {
        Self {
            rules,
            timelines: BTreeMap::new(),
            clocks: HashMap::new(),
            last_ms: HashMap::new(),
            broken: HashSet::new(),
            with_ends: HashMap::new(),
            ends: Vec::new(),
            expiries: 0,
        }
    }

    /// All objects that exist by the model. Those that are no longer checked are missing.
    pub fn objects(&self) -> impl Iterator<Item = (&str, &Object)> {
        self.timelines.iter().filter_map(|(id, (_, timeline))| {
            (!self.is_broken(id)).then_some((id.as_str(), timeline.object()?))
        })
    }

    /// What the object can be by the model. See [`Timeline::possible_objects`].
    pub fn possible_objects(&self, id: &str) -> Vec<&Object> {
        let timelines = self.timelines.get(id).into_iter();
        timelines
            .flat_map(|(_, timeline)| timeline.possible_objects())
            .collect()
    }

    /// Is the object no longer checked, because it has a finding or the model cannot follow it?
    pub fn is_broken(&self, id: &str) -> bool {
        self.broken.contains(id) || self.with_ends.get(id) == Some(&true)
    }

    /// Number of objects with announced ends, and how many of them are no longer checked because of an outage.
    pub fn with_ends(&self) -> (usize, usize) {
        let unknown = self.with_ends.values().filter(|is_unknown| **is_unknown);
        (self.with_ends.len(), unknown.count())
    }

    /// Number of expiries that were published, and the longest time by which one was late, in ms.
    pub fn expiries(&self) -> (u64, i64) {
        let timelines = self.timelines.values();
        let late_ms = timelines.map(|(_, timeline)| timeline.late_ms()).max();
        (self.expiries, late_ms.unwrap_or(0))
    }

    /// Checks the new records. An expiry that was due more than `grace_ms` ago and is not published counts as lost.
    pub fn check(&mut self, topic: &str, stretch: &Stretch<'_>, grace_ms: i64) -> Vec<Finding> {
        let mut findings = self.order(topic, stretch.outputs);
        findings.extend(self.times(stretch));
        let mut work: BTreeMap<String, (i32, Vec<Input>, Vec<Output>)> = BTreeMap::new();
        for (id, (partition, _)) in &self.timelines {
            work.insert(id.clone(), (*partition, Vec::new(), Vec::new()));
        }
        for (record, judged) in stretch.source {
            let Some((id, input)) = self.input(stretch, record, judged) else {
                continue;
            };
            self.note_end(&id, record.partition, &input);
            let slot = work
                .entry(id)
                .or_insert_with(|| (record.partition, vec![], vec![]));
            slot.1.push(input);
        }
        self.find_late_ends(stretch.until_ms);
        for (record, state) in stretch.outputs {
            let slot = work.entry(record.key_text());
            let slot = slot.or_insert_with(|| (record.partition, vec![], vec![]));
            if slot.0 != record.partition {
                let what = format!(
                    "{topic} partition {} offset {}: object {} belongs to partition {}",
                    record.partition,
                    record.offset,
                    record.key_text(),
                    slot.0
                );
                findings.push(Finding::new(Class::Wrong, CHECK, what));
            }
            slot.2.push(Output {
                offset: record.offset,
                state: state.clone(),
            });
        }
        for (id, (partition, inputs, outputs)) in work {
            if let Some(unexplained) =
                self.object(stretch, grace_ms, &id, partition, &inputs, &outputs)
            {
                findings.push(Finding {
                    class: unexplained.class,
                    check: CHECK,
                    what: format!("{topic} partition {partition}, {}", unexplained.what),
                    at_ms: unexplained.at_ms,
                });
                self.broken.insert(id);
            }
        }
        findings
    }

    /// Remembers the end that a report announces, if it does.
    fn note_end(&mut self, id: &str, partition: i32, input: &Input) {
        if let Change::Report(report, check, bytes) = &input.change
            && let Some(end_ms) = self.rules.heard(report, check, bytes).end_ms
        {
            let may_be_late = input.to_ms >= end_ms + self.rules.freshness_ms;
            *self.with_ends.entry(id.to_owned()).or_default() |= may_be_late;
            self.ends.push((id.to_owned(), partition, end_ms));
        }
    }

    /// Gives up the objects whose partition is not known to have run within one freshness after an announced end.
    fn find_late_ends(&mut self, until_ms: i64) {
        let freshness_ms = self.rules.freshness_ms;
        let past = self
            .ends
            .extract_if(.., |(_, _, end_ms)| *end_ms + freshness_ms <= until_ms);
        for (id, partition, end_ms) in past {
            let clock = self.clocks.get(&partition);
            if clock
                .and_then(|clock| clock.processed_within(end_ms, end_ms + freshness_ms))
                .is_none()
            {
                self.with_ends.insert(id, true);
            }
        }
    }

    /// Converts a record to the input of an object's timeline. Returns `None` if the record became a dead letter or is
    /// on the wrong partition.
    fn input(
        &self,
        stretch: &Stretch<'_>,
        record: &Record,
        judged: &Judged,
    ) -> Option<(String, Input)> {
        let clock = self.clocks.get(&record.partition);
        let (mut from_ms, to_ms) = clock.map_or((0, stretch.until_ms), |clock| {
            clock.window(record.offset, stretch.until_ms)
        });
        let (id, change) = match judged {
            Judged::Misrouted(_) | Judged::Bad(_) => return None,
            Judged::Good(id, change) => (id, change),
            Judged::GoodFrom(accepted_ms, id, change) => {
                if stretch.rejected.rejected((record.partition, record.offset)) {
                    return None;
                }
                from_ms = from_ms.max(*accepted_ms);
                (id, change)
            }
        };
        let input = Input {
            offset: record.offset,
            change: change.clone(),
            from_ms,
            to_ms,
        };
        Some((id.clone(), input))
    }

    fn object(
        &mut self,
        stretch: &Stretch<'_>,
        grace_ms: i64,
        id: &str,
        partition: i32,
        inputs: &[Input],
        outputs: &[Output],
    ) -> Option<Unexplained> {
        if self.is_broken(id) {
            return None;
        }
        let unknown = Clock::default();
        let world = World {
            rules: &self.rules,
            clock: self.clocks.get(&partition).unwrap_or(&unknown),
            until_ms: stretch.until_ms,
        };
        let timeline = self.timelines.entry(id.to_owned());
        let (_, timeline) = timeline.or_insert_with(|| (partition, Timeline::new(id)));
        let advanced = timeline.advance(&world, inputs, outputs).err();
        advanced.or_else(|| timeline.overdue(&world, stretch.complete_ms, grace_ms))
    }

    /// Checks that the states in each partition are ordered by their times.
    fn order(&mut self, topic: &str, outputs: &[Published]) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (record, state) in outputs {
            let Some(state) = state else { continue };
            let last_ms = self.last_ms.entry(record.partition).or_insert(0);
            if state.since_ms < *last_ms {
                let what = format!(
                    "{topic} partition {} offset {}: a transition of {} made at {} stands behind one made at {last_ms}",
                    record.partition, record.offset, state.object_id, state.since_ms
                );
                findings.push(Finding::new(Class::Wrong, CHECK, what).at(state.since_ms));
            }
            *last_ms = (*last_ms).max(state.since_ms);
            if state.cause == Cause::Expiry {
                self.expiries += 1;
            }
        }
        findings
    }

    /// Collects the records whose processing time is known, for [`Clock`].
    fn times(&mut self, stretch: &Stretch<'_>) -> Vec<Finding> {
        // A state that was set by a command contains the note of the command. The notes are unique, so they show which
        // command it was, and the state shows when that was processed.
        let mut commands: HashMap<(&str, &str), Option<(i32, i64)>> = HashMap::new();
        for (record, judged) in stretch.source {
            if let Judged::Good(id, Change::Set(command)) = judged
                && let Some(note) = &command.note
            {
                let known = commands.entry((id, note));
                known
                    .and_modify(|place| *place = None)
                    .or_insert(Some((record.partition, record.offset)));
            }
        }
        let mut anchors: BTreeMap<i32, Vec<Anchor>> = BTreeMap::new();
        for (record, _) in stretch.source {
            let partition = record.partition;
            let rejected = || stretch.rejected.anchors(partition);
            anchors.entry(partition).or_insert_with(rejected);
        }
        for (_, state) in stretch.outputs {
            if let Some(state) = state
                && state.cause == Cause::Override
                && let Some(note) = state.override_.as_ref().and_then(|o| o.note.as_deref())
                && let Some(Some((partition, offset))) =
                    commands.get(&(state.object_id.as_str(), note))
            {
                anchors.entry(*partition).or_default().push(Anchor {
                    offset: *offset,
                    at_ms: state.since_ms,
                });
            }
        }
        let mut findings = Vec::new();
        for (partition, anchors) in anchors {
            if let Err((a, b)) = self.clocks.entry(partition).or_default().add(anchors) {
                let what = format!(
                    "source partition {partition} was not processed in order: offset {} at {}, offset {} at {}",
                    a.offset, a.at_ms, b.offset, b.at_ms
                );
                findings.push(Finding::new(Class::Wrong, CHECK, what).at(b.at_ms));
            }
        }
        findings
    }
}
