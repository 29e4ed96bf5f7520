//! Divides a worker's time between records and timers when very many timers are due.
//!
//! Timers that are late, or due when a task starts, fire before records are read, so that expiries keep their order with
//! reports. Other timers are spread over short epochs, so that a mass expiry does not delay other changes.

use std::{collections::BTreeMap, time::Duration};

use super::{RunningTask, WorkerError};
use crate::runtime::task::processor::Processor;

/// Records wait for timers that are later than this, in ms.
const LATE_MS: i64 = 500;
/// Records wait for at most this many passes of the worker's loop.
const MAX_PASSES: u32 = 7;
/// If a timer is overdue by more than this, in ms, an epoch takes any number of timers.
const TOO_LATE_MS: i64 = 10_000;
/// An epoch has at least this many batches of timers, for all tasks together.
const MIN_BATCHES: usize = 16;
/// Far from Kafka, an epoch has one batch of timers for each such part of the time that a commit takes.
const TIME_PER_BATCH: Duration = Duration::from_millis(3);

/// Decides whether timers or records go next.
#[derive(Default)]
pub(super) struct TimerTurns {
    /// Number of passes in a row that have left due timers.
    passes: u32,
    fastest_commit: Option<Duration>,
}

/// What is left to do after timers have fired.
#[derive(Default)]
pub(super) struct FiredTimers {
    /// Can the next pass go on at once?
    pub(super) has_more: bool,
    /// Do timers wait for the next epoch?
    pub(super) waits: bool,
    pub(super) may_read: bool,
}

impl TimerTurns {
    pub(super) fn committed(&mut self, took: Duration) {
        self.fastest_commit = Some(self.fastest_commit.unwrap_or(took).min(took));
    }

    /// May one of `tasks` tasks fire timers? It has fired `batches` full batches in this epoch, and its first timer is
    /// `late_ms` late.
    fn may_fire(&self, batches: usize, tasks: usize, late_ms: i64) -> bool {
        let commit = self.fastest_commit.unwrap_or_default();
        let all = usize::try_from(commit.as_millis() / TIME_PER_BATCH.as_millis());
        let all = all.unwrap_or(usize::MAX).max(MIN_BATCHES);
        batches < all.div_ceil(tasks) || late_ms > TOO_LATE_MS || self.are_first(late_ms)
    }

    fn are_first(&self, late_ms: i64) -> bool {
        late_ms > LATE_MS && self.passes <= MAX_PASSES
    }

    /// Call this once in each pass. `late_ms` is how late the first timer that is left is; negative if none is due.
    fn may_read(&mut self, late_ms: i64) -> bool {
        self.passes = u32::from(late_ms >= 0) * self.passes.saturating_add(1);
        !self.are_first(late_ms)
    }

    /// Fires one batch of timers in each task whose turn it is. A worker that `is_behind` needs long epochs, so it is always
    /// their turn.
    pub(super) fn fire<P: Processor>(
        &mut self,
        tasks: &mut BTreeMap<u32, RunningTask<P>>,
        is_behind: bool,
        now_ms: i64,
    ) -> Result<FiredTimers, WorkerError> {
        let (mut fired, mut latest_ms) = (FiredTimers::default(), -1);
        let count = tasks.len();
        for running in tasks.values_mut() {
            let mut late_ms = lateness_ms(running, now_ms);
            if is_behind || self.may_fire(running.timer_backlogs, count, late_ms) {
                fired.has_more |= running.task.fire_timers(now_ms)?;
                late_ms = lateness_ms(running, now_ms);
                running.is_starting &= late_ms >= 0;
                running.timer_backlogs += usize::from(late_ms >= 0);
            } else {
                fired.waits = true;
            }
            latest_ms = latest_ms.max(late_ms);
        }
        fired.may_read = self.may_read(latest_ms);
        Ok(fired)
    }
}

/// How late the first timer of a task is; negative if none is due. After a restore, even a few objects can take several
/// batches, because each restored table has its own timers. So the due timers of a task that starts always count as late.
fn lateness_ms<P: Processor>(running: &RunningTask<P>, now_ms: i64) -> i64 {
    let late_ms = now_ms.saturating_sub(running.task.next_timer_ms());
    if running.is_starting && late_ms >= 0 {
        late_ms.max(LATE_MS + 1)
    } else {
        late_ms
    }
}

#[cfg(test)]
mod tests {
    use std::{path::Path, sync::Arc};

    use common::{
        avro::{Encoder, Schema},
        schema::DEAD_LETTER,
    };

    use super::*;
    use crate::runtime::{
        service::JsonValue,
        store::{Store, StoreResources, memory::MemoryPool},
        task::{
            Task, TaskSettings,
            intake::RecordLimits,
            processor::{Context, Event, Failure},
            timers,
        },
    };

    struct Idle;

    #[derive(serde::Serialize, serde::Deserialize)]
    struct Nothing;

    impl JsonValue for Nothing {}

    impl Processor for Idle {
        type Value = Nothing;

        fn process(&mut self, _: Event<'_>, _: &mut Context<'_, Nothing>) -> Result<(), Failure> {
            Ok(())
        }
    }

    /// A new task whose store has 600 timers at each of these times. That is more than two batches.
    fn task_with_timers(times_ms: [i64; 2]) -> RunningTask<Idle> {
        let resources = StoreResources::in_memory().unwrap();
        let store = Store::open(&resources, Path::new("/turns"), "app", 0).unwrap();
        let at =
            |due_ms| (0..600).map(move |i| timers::row_key(due_ms, format!("{i:03}").as_bytes()));
        let keys = Vec::from_iter(times_ms.into_iter().flat_map(at));
        let rows = keys.iter().map(|key| (&key[..], Some(&[][..])));
        store.apply(rows, 1, None).unwrap();
        let settings = TaskSettings {
            source_topic: "reports".into(),
            partitions: 1,
            limits: RecordLimits {
                object_id_bytes: 8,
                record_bytes: 64,
            },
            dead_letters: Encoder::new(Arc::new(Schema::parse(1, DEAD_LETTER).unwrap())),
            objects: MemoryPool::of(1 << 20),
        };
        RunningTask::new(0, Task::new(0, settings, Idle, Arc::new(store), 0).unwrap())
    }

    #[test]
    fn after_a_fast_takeover_or_an_abort_due_timers_fire_before_records() {
        let mut tasks = BTreeMap::from([(0, task_with_timers([1_000, 2_000]))]);
        let mut turns = TimerTurns::default();
        let mut may_read = |tasks: &mut BTreeMap<_, _>, now_ms| {
            [(); 3].map(|()| {
                turns
                    .fire(tasks, false, now_ms)
                    .is_ok_and(|fired| fired.may_read)
            })
        };
        assert_eq!(may_read(&mut tasks, 1_100), [false, false, true]);
        tasks.values_mut().for_each(RunningTask::abandon);
        assert_eq!(may_read(&mut tasks, 1_200), [false, false, true]);
        // A task that was running when its timers came due reads on.
        assert_eq!(may_read(&mut tasks, 2_100), [true; 3]);
    }

    #[test]
    fn records_wait_only_for_late_timers_and_only_for_some_passes() {
        let mut turns = TimerTurns::default();
        for (late_ms, waits) in [(501, 7), (500, 0), (0, 0), (60_000, 7)] {
            assert!(turns.may_read(-1));
            let reads = [late_ms; 20].map(|late_ms| {
                let may_read = turns.may_read(late_ms);
                // Records must not wait for timers that wait themselves.
                assert!(may_read || turns.may_fire(usize::MAX, 1, late_ms));
                may_read
            });
            assert_eq!(reads, std::array::from_fn(|pass| pass >= waits));
        }
    }

    #[test]
    fn an_epoch_has_few_timers_unless_kafka_is_far_or_they_are_too_late() {
        for (commit_ms, tasks, late_ms, expected) in [
            (10, 1, 0, 16),
            (10, 8, 10_000, 2),
            (10, 64, 0, 1),
            (480, 8, 0, 20),
            (10, 8, 10_001, 1_000),
        ] {
            let mut turns = TimerTurns {
                passes: 100,
                ..TimerTurns::default()
            };
            turns.committed(Duration::from_millis(commit_ms));
            turns.committed(Duration::from_secs(5));
            let fired = (0..1_000).take_while(|batches| turns.may_fire(*batches, tasks, late_ms));
            assert_eq!(fired.count(), expected, "{commit_ms} ms, {tasks} tasks");
        }
    }
}
