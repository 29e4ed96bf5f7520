//! Each timer in the committed history fires exactly once. The test runs a task that handles only timers. The task goes
//! through commits, aborts, crashes and changes of the owner, and is compared with a simple model.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

use common::{
    avro::{Encoder, Schema, wire},
    schema::DEAD_LETTER,
};
use proptest::prelude::*;
use streams::{
    store::{Store, StoreResources, memory::MemoryPool},
    task::{
        ProcessOutcome, Schemas, Task, TaskSettings,
        epoch::TaskEpoch,
        intake::{InputRecord, RecordLimits},
        processor::{Context, Event, Failure, Processor, Value},
    },
};

const SCHEMA: u32 = 1;
const ARM: u8 = b'a';
const CANCEL: u8 = b'c';

/// Due time, in ms, and key of a timer.
type Timer = (i64, u8);

/// Sets and cancels timers as the records say, and publishes each timer that fires.
struct Alarm;

/// The value type of [`Alarm`], which stores no objects.
struct Nothing;

impl Value for Nothing {
    fn encode(&self, _: &mut Vec<u8>) {}

    fn decode(_: &[u8]) -> Result<Self, String> {
        Ok(Self)
    }

    fn timer_ms(_: &[u8]) -> Option<i64> {
        None
    }

    fn heap_bytes(&self) -> usize {
        0
    }
}

impl Processor for Alarm {
    type Value = Nothing;

    fn process(
        &mut self,
        event: Event<'_>,
        context: &mut Context<'_, Nothing>,
    ) -> Result<(), Failure> {
        match event {
            Event::Record(record) => match due_of(&record.datum[1..]) {
                due_ms if record.datum[0] == ARM => context.timers.set(record.key, due_ms),
                due_ms => context.timers.cancel(record.key, due_ms),
            },
            Event::Timer { key, due_ms } => {
                context.outputs.emit(key, Some(&due_ms.to_be_bytes()));
            }
            other => return Err(Failure::Broken(format!("{other:?}"))),
        }
        Ok(())
    }
}

fn due_of(bytes: &[u8]) -> i64 {
    i64::from_be_bytes(bytes.try_into().expect("eight bytes"))
}

/// Returns the same schema for all ids.
struct OneSchema(Arc<Schema>);

impl Schemas for OneSchema {
    fn lookup(&mut self, _: u32) -> Option<Result<Arc<Schema>, String>> {
        Some(Ok(Arc::clone(&self.0)))
    }
}

/// The model: all timers up to some point, numbered in the order in which they were set.
#[derive(Debug, Clone, Default)]
struct History {
    armed: BTreeMap<Timer, usize>,
    armings: usize,
    cancelled: BTreeSet<usize>,
    fired: Vec<(usize, Timer)>,
}

impl History {
    /// Setting an existing timer again changes nothing.
    fn arm(&mut self, timer: Timer) {
        let next = self.armings;
        if *self.armed.entry(timer).or_insert(next) == next {
            self.armings += 1;
        }
    }

    fn cancel(&mut self, timer: Timer) {
        self.cancelled.extend(self.armed.remove(&timer));
    }

    fn fire(&mut self, now_ms: i64) {
        while let Some(first) = self.armed.first_entry().filter(|e| e.key().0 <= now_ms) {
            let (timer, arming) = first.remove_entry();
            self.fired.push((arming, timer));
        }
    }
}

/// Runs a task as a worker does: one epoch is being committed while the next is filled.
struct World {
    task: Task<Alarm>,
    settings: TaskSettings,
    schemas: OneSchema,
    in_flight: Option<Arc<TaskEpoch>>,
    position: i64,
    offset: i64,
    now_ms: i64,
    /// Committed outputs: the timers that fired.
    published: Vec<Timer>,
    /// The model after the last step.
    now: History,
    /// The model when the epoch in flight was closed.
    closed: History,
    /// The model at the last commit.
    committed: History,
}

impl World {
    fn new() -> Self {
        let letters = Schema::parse(2, DEAD_LETTER).expect("a record schema");
        let settings = TaskSettings {
            input_topic: "reports".into(),
            partitions: 1,
            limits: RecordLimits {
                object_id_bytes: 8,
                record_bytes: 64,
            },
            dead_letters: Encoder::new(Arc::new(letters)),
            objects: MemoryPool::of(1 << 20),
        };
        let text = r#"{"type": "record", "name": "Alarm", "fields": []}"#;
        let schema = Schema::parse(SCHEMA, text).expect("a record schema");
        let shared = StoreResources::in_memory().expect("an in-memory environment");
        let store = Store::open(&shared, Path::new("/timers"), "app", 0).expect("a store");
        Self {
            task: Task::new(0, settings.clone(), Alarm, Arc::new(store), 0).expect("a task"),
            settings,
            schemas: OneSchema(Arc::new(schema)),
            in_flight: None,
            position: 0,
            offset: 0,
            now_ms: 0,
            published: Vec::new(),
            now: History::default(),
            closed: History::default(),
            committed: History::default(),
        }
    }

    fn record(&mut self, what: u8, (due_ms, key): Timer) {
        let mut value = wire::header(SCHEMA);
        value.push(what);
        value.extend_from_slice(&due_ms.to_be_bytes());
        let record = InputRecord {
            offset: self.offset,
            timestamp_ms: None,
            key: Some(&[key]),
            value: Some(&value),
        };
        let progress = self.task.process(&record, &mut self.schemas, self.now_ms);
        assert_eq!(progress.expect("the task goes on"), ProcessOutcome::Done);
        // Timers that are due come before a record.
        self.now.fire(self.now_ms);
        self.offset += 1;
    }

    fn wait(&mut self, ms: i64) {
        self.now_ms += ms;
        while self.task.fire_timers(self.now_ms).expect("timers fire") {}
        self.now.fire(self.now_ms);
    }

    /// Closes the epoch, unless one is still in flight.
    fn close_epoch(&mut self) {
        if self.in_flight.is_none() {
            self.in_flight = self.task.close_epoch();
            self.closed = self.now.clone();
        }
    }

    /// Writes the epoch in flight to the store and publishes its outputs.
    fn apply(&mut self) {
        let Some(epoch) = self.in_flight.take() else {
            return;
        };
        self.position += 1;
        let store = epoch.store.upgrade().expect("the task has it");
        let applied = epoch.apply_to(&store, self.position);
        applied.expect("rows are applied");
        self.published.extend(epoch.outputs.iter().map(|output| {
            let key = output.key.expect("a key");
            let due = output.value.expect("no tombstone");
            (due_of(due), key[0])
        }));
        self.committed = self.closed.clone();
    }

    fn commit(&mut self) {
        if self.in_flight.is_some() {
            self.apply();
            self.task.committed();
        }
    }

    /// Aborts the epoch in flight and discards all later changes.
    fn abort(&mut self) {
        self.in_flight = None;
        self.task.abandon();
        self.now = self.committed.clone();
    }

    /// A new owner continues with the same store. `committed` says whether the epoch in flight was committed before
    /// that.
    fn change_owner(&mut self, committed: bool) {
        if committed {
            self.apply();
        }
        self.in_flight = None;
        let store = Arc::clone(self.task.store());
        let settings = self.settings.clone();
        self.task = Task::new(0, settings, Alarm, store, self.offset).expect("a task");
        self.now = self.committed.clone();
    }

    /// Fires all timers and commits everything.
    fn end(&mut self) {
        self.wait(1_000_000);
        for _ in 0..2 {
            self.close_epoch();
            self.commit();
        }
    }

    /// Checks that each timer of the committed history fired once or was cancelled.
    fn check(&self) {
        let History {
            armed,
            armings,
            cancelled,
            fired,
        } = &self.committed;
        let expected: Vec<Timer> = fired.iter().map(|(_, timer)| *timer).collect();
        assert_eq!(self.published, expected);
        let by_arming: BTreeSet<usize> = fired.iter().map(|(arming, _)| *arming).collect();
        assert!(armed.is_empty() && by_arming.is_disjoint(cancelled));
        assert_eq!(by_arming.len(), fired.len(), "twice for one arming");
        assert_eq!(fired.len() + cancelled.len(), *armings, "one is lost");
    }
}

#[derive(Debug, Clone)]
enum Step {
    Arm(Timer),
    ArmIn(i64, u8),
    Cancel(Timer),
    Wait(i64),
    CloseEpoch,
    Commit,
    Abort,
    ChangeOwner { committed: bool },
}

fn step() -> impl Strategy<Value = Step> {
    // Few times and keys, so that the same timers are set, cancelled and fired repeatedly.
    let timer = (0..60i64, 0..4u8);
    prop_oneof![
        4 => timer.clone().prop_map(Step::Arm),
        4 => (-5..20i64, 0..4u8).prop_map(|(ms, key)| Step::ArmIn(ms, key)),
        2 => timer.prop_map(Step::Cancel),
        4 => (0..8i64).prop_map(Step::Wait),
        4 => Just(Step::CloseEpoch),
        4 => Just(Step::Commit),
        1 => Just(Step::Abort),
        1 => any::<bool>().prop_map(|committed| Step::ChangeOwner { committed }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn a_timer_fires_once_per_arming_in_the_committed_history(
        steps in proptest::collection::vec(step(), 1..80)
    ) {
        let mut world = World::new();
        for step in steps {
            match step {
                Step::Arm(timer) => {
                    world.record(ARM, timer);
                    world.now.arm(timer);
                }
                Step::ArmIn(ms, key) => {
                    // The time may be in the past, but not negative.
                    let timer = ((world.now_ms + ms).max(0), key);
                    world.record(ARM, timer);
                    world.now.arm(timer);
                }
                Step::Cancel(timer) => {
                    world.record(CANCEL, timer);
                    world.now.cancel(timer);
                }
                Step::Wait(ms) => world.wait(ms),
                Step::CloseEpoch => world.close_epoch(),
                Step::Commit => world.commit(),
                Step::Abort => world.abort(),
                Step::ChangeOwner { committed } => world.change_owner(committed),
            }
        }
        world.end();
        world.check();
    }
}
