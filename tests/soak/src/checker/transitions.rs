//! Checks that the states topic contains exactly the states that the model publishes, in the same order.

use std::collections::{BTreeMap, HashMap, HashSet};

use common::schema::{Cause, ObjectState};
use e2e::topics::Record;

use super::{
    Class, Finding,
    clock::Clock,
    dead_letters::DeadLetters,
    input::Judged,
    overtaking::Overtaking,
    timeline::{Input, Output, Timeline, Unexplained, World},
};
use crate::model::{Change, Object, Rules};

const CHECK: &str = "transitions";

/// A record of the states topic, and the state in it; `None` if the object was deleted.
pub type Published = (Record, Option<ObjectState>);

/// The published states of all objects that were explained so far.
#[derive(Debug)]
pub struct Transitions {
    rules: Rules,
    timelines: BTreeMap<String, (i32, Timeline)>,
    clocks: HashMap<i32, Clock>,
    /// Objects with a finding, or with a record whose effect is unknown. They are not checked further.
    broken: HashSet<String>,
    overtaking: Overtaking,
    /// Objects that the model could not follow after a copy was overtaken. They are checked again once they were deleted.
    suspended: HashSet<String>,
    /// The longest time by which an expiry was published late, in ms.
    late_ms: i64,
    expiries: u64,
}

/// The records that are new since the last round.
pub struct Stretch<'s> {
    /// New records of the reports topic. All of them have been processed.
    pub input: &'s [(Record, Judged)],
    /// For each copy among them, by partition and offset: the time of its original.
    pub originals: &'s HashMap<(i32, i64), i64>,
    /// New records of the states topic.
    pub outputs: &'s [Published],
    /// New dead letters.
    pub rejected: &'s DeadLetters,
    /// `outputs` contains all states that were published before this time.
    pub complete_ms: i64,
    /// All records in `input` were processed before this time.
    pub until_ms: i64,
}

impl Transitions {
    /// Creates a checker that does not know any objects yet.
    pub fn new(rules: Rules) -> Self {
        Self {
            rules,
            timelines: BTreeMap::new(),
            clocks: HashMap::new(),
            broken: HashSet::new(),
            overtaking: Overtaking::default(),
            suspended: HashSet::new(),
            late_ms: 0,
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

    /// Does the model not know the object's votes?
    pub fn is_broken(&self, id: &str) -> bool {
        self.broken.contains(id) || self.suspended.contains(id) || self.overtaking.is_recent(id)
    }

    /// Number of objects, and how many of them are not checked at present because of an overtaken copy.
    pub fn suspended(&self) -> (usize, usize) {
        (self.timelines.len(), self.suspended.len())
    }

    /// Number of expiries that were published, and the longest time by which one was late, in ms.
    pub fn expiries(&self) -> (u64, i64) {
        (self.expiries, self.late_ms)
    }

    /// Checks the new records. An expiry that was due more than `grace_ms` ago and is not published counts as lost.
    pub fn check(&mut self, topic: &str, stretch: &Stretch<'_>, grace_ms: i64) -> Vec<Finding> {
        let mut findings = Vec::new();
        let mut work: BTreeMap<String, (i32, Vec<Input>, Vec<Output>)> = BTreeMap::new();
        for (id, (partition, _)) in &self.timelines {
            work.insert(id.clone(), (*partition, Vec::new(), Vec::new()));
        }
        self.overtaking.begin_round();
        for (record, judged) in stretch.input {
            let Some((id, input)) = self.input(stretch, record, judged) else {
                continue;
            };
            let slot = work
                .entry(id)
                .or_insert_with(|| (record.partition, vec![], vec![]));
            slot.1.push(input);
        }
        for (record, state) in stretch.outputs {
            if let Some(state) = state.as_ref().filter(|state| state.cause == Cause::Expiry) {
                self.expiries += 1;
                self.late_ms = self
                    .late_ms
                    .max(record.timestamp_ms.unwrap_or(0) - state.since_ms);
            }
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
                if self.overtaking.is_recent(&id) {
                    self.suspended.insert(id);
                    continue;
                }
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

    /// Converts a record to the input of an object's timeline. Returns `None` if the record became a dead letter or is
    /// on the wrong partition.
    fn input(
        &mut self,
        stretch: &Stretch<'_>,
        record: &Record,
        judged: &Judged,
    ) -> Option<(String, Input)> {
        let clock = self.clocks.entry(record.partition).or_default();
        let at_ms = clock.advance(record.timestamp_ms?, self.rules.max_validity_ms);
        if matches!(judged, Judged::Tick) {
            clock.tick(copied_until_ms(record));
        }
        let original_ms = stretch.originals.get(&(record.partition, record.offset));
        if !matches!(judged, Judged::Tick | Judged::Misrouted(_)) {
            self.overtaking
                .add(record.key_text(), at_ms, original_ms.copied());
        }
        let (id, change) = match judged {
            Judged::Tick | Judged::Position | Judged::Misrouted(_) | Judged::Bad(_) => return None,
            Judged::Good(id, change) => (id, change),
            Judged::GoodFrom(_, id, change) => {
                if stretch.rejected.rejected((record.partition, record.offset)) {
                    return None;
                }
                (id, change)
            }
        };
        let original_ms = original_ms.filter(|_| matches!(change, Change::Report(..)));
        let input = Input {
            copy_ms: original_ms.map(|ms| clock.time_of_copy(*ms)),
            offset: record.offset,
            change: change.clone(),
            at_ms,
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
        if self.broken.contains(id) {
            return None;
        }
        let unknown = Clock::default();
        let world = World {
            rules: &self.rules,
            clock: self.clocks.get(&partition).unwrap_or(&unknown),
            until_ms: stretch.until_ms,
        };
        if self.suspended.contains(id) {
            let timeline = Timeline::after_deletion(id, &world, inputs, outputs)?;
            self.timelines.insert(id.to_owned(), (partition, timeline));
            self.suspended.remove(id);
            return None;
        }
        let timeline = self.timelines.entry(id.to_owned());
        let (_, timeline) = timeline.or_insert_with(|| (partition, Timeline::new(id)));
        let advanced = timeline.advance(&world, inputs, outputs).err();
        advanced.or_else(|| timeline.overdue(&world, stretch.complete_ms, grace_ms))
    }
}

/// What a tick says about the copies.
fn copied_until_ms(tick: &Record) -> Option<i64> {
    let content: serde_json::Value = serde_json::from_slice(tick.value.as_deref()?).ok()?;
    content["copied_until_ms"].as_i64()
}
