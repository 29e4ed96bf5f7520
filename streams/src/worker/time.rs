//! Connects the clocks of a worker's tasks with the present: chooses the time of each record, has ticks written, and says how
//! far the committed state has come. Times are in ms since 1970.

use std::{
    cell::LazyCell,
    collections::BTreeMap,
    sync::{Arc, mpsc},
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use super::{
    RunningTask, WorkerSettings,
    copy_progress::{CopyAnnouncement, CopyProgress},
    input::InputConsumer,
    skew::{MAX_SKEW_MS, Readings, RecordTime, SkewJudge},
    ticks::{AwaitedCopies, TickNeed, start_writer},
};
use crate::{
    kafka::offsets::kafka_partition,
    task::{
        Schemas, Task,
        clock::{MAX_GAP_MS, TICK_INTERVAL_MS, Tick},
        clock_row::Discontinuity,
        hooks::TaskProcessor,
        intake::InputRecord,
    },
};

/// Time between two checks whether a partition needs a tick.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Time between two warnings about the clock of a partition's broker, in ms.
const WARNING_INTERVAL_MS: i64 = 600_000;

/// A producer's timestamp that is older than this is checked against the time in its report; in ms.
const MAX_BACKLOG_MS: i64 = 7 * 24 * 3_600_000;

/// The lag that a replay adds to its partition, in ms. Having read the last record, the partition would otherwise look current,
/// although it has not taken over the published versions, overrides and acknowledgements yet.
const REPLAY_LAG_MS: i64 = 60_000;

/// For each partition, the time up to which its committed state includes all records and timers.
pub(crate) type CompleteTimes = Arc<Mutex<BTreeMap<u32, i64>>>;

/// What a worker needs to keep the time.
#[derive(Clone, Default)]
pub(crate) struct TimeSettings {
    pub(crate) complete: CompleteTimes,
    pub(crate) copied: CopyProgress,
}

/// What a worker knows about the time of a partition, apart from the task's clock.
#[derive(Debug, Default)]
pub(super) struct PartitionTime {
    judge: SkewJudge,
    warned_ms: i64,
    last_tick: Option<Tick>,
    /// All records until this time were processed; `None` before the first answer of the brokers. Like the next
    /// field, it goes by the instance's clock.
    read_until_ms: Option<i64>,
    /// The time that goes to [`CompleteTimes`] when the closed epoch is committed.
    closed_until_ms: Option<i64>,
    /// Like the two fields above, for the forwarding of misplaced records. That includes the partitions that were added.
    forwarded_until_ms: Option<i64>,
    closed_forwarded_ms: Option<i64>,
    /// The last moment without a backlog, as far as the end of the partition and the producers' timestamps show it.
    caught_up_ms: i64,
}

/// Can a producer's timestamp be the time at which a record of a backlog was written? Some producers set other times.
fn is_plausible(timestamp_ms: i64, clock_ms: i64, wall_ms: i64) -> bool {
    timestamp_ms >= clock_ms.max(wall_ms - MAX_BACKLOG_MS) - MAX_SKEW_MS
}

impl PartitionTime {
    /// `clock_ms` is the stored time of the partition.
    pub(super) fn new(clock_ms: i64) -> Self {
        Self {
            judge: SkewJudge::new(clock_ms > 0),
            ..Self::default()
        }
    }

    /// Moves the task's clock on to the time of `record`.
    #[inline(always)]
    pub(super) fn advance(
        &mut self,
        task: &mut Task<impl TaskProcessor>,
        record: &InputRecord<'_>,
        has_append_time: bool,
        schemas: &mut impl Schemas,
        wall_ms: i64,
    ) {
        let Some(broker_ms) = record.timestamp_ms.filter(|_| has_append_time) else {
            return self.advance_without_append_time(task, record, schemas, wall_ms);
        };
        let now = Readings {
            broker_ms,
            wall_ms,
            partition_ms: task.time().clock.now_ms,
            tick_ms: Tick::of(record).map(|tick| tick.issued_at_ms),
        };
        if self.judge.is_plain(now) {
            task.advance(broker_ms);
            self.read_until_ms = Some(task.time().clock.now_ms);
        } else {
            self.advance_in_doubt(task, record, now, schemas);
        }
    }

    /// The timestamp is the producer's. It is followed only in a backlog, whose reports would otherwise be too late to count.
    #[inline(always)]
    fn advance_without_append_time(
        &mut self,
        task: &mut Task<impl TaskProcessor>,
        record: &InputRecord<'_>,
        schemas: &mut impl Schemas,
        wall_ms: i64,
    ) {
        let written_ms = record.timestamp_ms.map(|at_ms| at_ms.min(wall_ms));
        self.read_until_ms = self.read_until_ms.max(written_ms);
        self.caught_up_ms = self.caught_up_ms.max(written_ms.unwrap_or(0));
        let clock_ms = task.time().clock.now_ms;
        if self.caught_up_ms >= wall_ms - MAX_GAP_MS || clock_ms > wall_ms {
            return Self::follow_wall_clock(task, wall_ms);
        }
        let at_ms = written_ms
            .filter(|at_ms| is_plausible(*at_ms, clock_ms, wall_ms))
            .or_else(|| Some(task.producer_time(record, schemas)?.at_ms.min(wall_ms)));
        task.advance_by_wall_clock(at_ms.unwrap_or(wall_ms));
    }

    #[cold]
    fn advance_in_doubt(
        &mut self,
        task: &mut Task<impl TaskProcessor>,
        record: &InputRecord<'_>,
        now: Readings,
        schemas: &mut impl Schemas,
    ) {
        let producer = now
            .tick_ms
            .is_none()
            .then(|| task.producer_time(record, schemas));
        let time = self.judge.judge(now, producer.flatten());
        if time == RecordTime::Instance {
            Self::follow_wall_clock(task, now.wall_ms);
            self.read_until_ms = self.read_until_ms.max(Some(now.broker_ms.min(now.wall_ms)));
        } else {
            if time == RecordTime::BackToBroker {
                Self::set_back(task, now.broker_ms);
            }
            task.advance(now.broker_ms);
            self.read_until_ms = Some(self.by_instance(task.time().clock.now_ms));
        }
        if self.judge.has_skew() && (now.wall_ms - self.warned_ms).abs() >= WARNING_INTERVAL_MS {
            self.warned_ms = now.wall_ms;
            tracing::warn!(
                partition = task.partition,
                timestamp_ms = now.broker_ms,
                trusted = if time == RecordTime::Instance {
                    "instance"
                } else {
                    "broker"
                },
                "the clocks of the broker and of this instance differ by more than 10 s: synchronise the clocks"
            );
        }
    }

    #[inline(always)]
    fn follow_wall_clock(task: &mut Task<impl TaskProcessor>, wall_ms: i64) {
        if task.time().clock.now_ms > wall_ms + MAX_SKEW_MS {
            Self::set_back(task, wall_ms);
        }
        task.advance_by_wall_clock(wall_ms);
    }

    /// A time of the partition, as the instance's clock shows it. `i64::MAX` stands for never.
    fn by_instance(&self, at_ms: i64) -> i64 {
        match at_ms {
            i64::MAX => at_ms,
            _ => at_ms.saturating_sub(self.judge.offset_ms()),
        }
    }

    /// Are all records processed, but for those of the last seconds?
    pub(super) fn is_current(&self, wall_ms: i64) -> bool {
        self.read_until_ms >= Some(wall_ms - MAX_GAP_MS)
    }

    /// Notes how far the epoch that is being closed has come.
    pub(super) fn close_epoch(&mut self, task: &Task<impl TaskProcessor>) {
        // Before its first search, the task knows nothing about its timers.
        let timer_ms = Some(task.next_timer_ms()).filter(|at_ms| *at_ms > 0);
        let until_ms = self
            .read_until_ms
            .min(timer_ms.map(|at_ms| self.by_instance(at_ms)));
        let lag_ms = task.time().replay.map_or(0, |_| REPLAY_LAG_MS);
        self.closed_until_ms = until_ms.map(|at_ms| at_ms.saturating_sub(lag_ms));
        self.closed_forwarded_ms = self.forwarded_until_ms;
    }

    /// Forgets the progress that was not committed.
    pub(super) fn abandon(&mut self) {
        self.read_until_ms = None;
        self.closed_until_ms = None;
        self.forwarded_until_ms = None;
        self.closed_forwarded_ms = None;
        self.caught_up_ms = 0;
        self.judge.rewind();
    }

    #[cold]
    fn set_back(task: &mut Task<impl TaskProcessor>, now_ms: i64) {
        let partition = task.partition;
        let time = task.time_mut();
        tracing::warn!(
            partition,
            ahead_s = (time.clock.now_ms - now_ms) / 1_000,
            "the partition has followed a clock that was ahead, and is set back: synchronise the clocks"
        );
        time.clock.set_back(now_ms);
        time.note(Discontinuity::WallClock);
    }

    /// Call this after [`Self::keep_time`], if the task has read its added partitions to their ends.
    fn note_forwarded(&mut self, task: &Task<impl TaskProcessor>, is_at_end: bool) {
        // While a record waits, the clock is ahead of the last processed one.
        let processed_ms = self.by_instance(task.time().record_ms);
        let until_ms = self.read_until_ms.filter(|_| is_at_end);
        self.forwarded_until_ms = self.forwarded_until_ms.max(until_ms.or(Some(processed_ms)));
    }

    /// Returns the tick that the partition needs now. `copies` is set if the task dates copies.
    fn keep_time(
        &mut self,
        task: &mut Task<impl TaskProcessor>,
        is_at_end: bool,
        copies: Option<CopyAnnouncement>,
        wall_ms: i64,
    ) -> Option<Tick> {
        let clock = &task.time().clock;
        let timer_ms = self.by_instance(task.next_timer_ms());
        let by_partition = |at_ms: i64| at_ms.saturating_add(self.judge.offset_ms());
        let copied_until_ms = copies.map(|copies| by_partition(copies.complete_ms));
        let missing_since_ms = copies.and_then(|copies| copies.missing_since_ms.map(by_partition));
        let announced_ms = self.last_tick.and_then(|last| last.copied_until_ms);
        let released_ms = announced_ms.unwrap_or(0).max(task.due_until_ms());
        let timer = task.next_timer_ms();
        let need = TickNeed {
            copies: match copied_until_ms.filter(|_| clock.awaits_copies()) {
                None => AwaitedCopies::None,
                Some(until_ms) if released_ms < timer && timer <= until_ms => {
                    AwaitedCopies::Arrived
                }
                Some(_) => AwaitedCopies::NoNews,
            },
            timer_ms,
            clock_ms: self.by_instance(clock.now_ms),
            is_at_end,
            is_announced: clock.expects_tick(),
            doubts_brokers: task.wall.has_future_records,
        };
        if is_at_end {
            self.caught_up_ms = wall_ms;
        }
        self.read_until_ms = Some(match self.read_until_ms {
            // A connection that hangs looks like a quiet partition, but delivers no ticks.
            _ if is_at_end && need.is_announced => wall_ms.min(need.clock_ms + MAX_GAP_MS),
            _ if is_at_end => wall_ms,
            Some(at_ms) => at_ms,
            None if clock.now_ms == 0 => wall_ms,
            None => need.clock_ms,
        });
        let tick = Tick {
            partition: kafka_partition(task.partition),
            issued_at_ms: wall_ms,
            repeats: need.tick(self.last_tick, wall_ms)?,
            copied_until_ms,
            missing_since_ms,
        };
        self.last_tick = Some(tick);
        task.wall.has_future_records = false;
        Some(tick)
    }
}

/// Keeps the time of all partitions of a worker.
pub(super) struct Timekeeper {
    ticks: mpsc::Sender<Tick>,
    checked: Instant,
    complete: CompleteTimes,
    copied: CopyProgress,
}

impl Timekeeper {
    pub(super) fn start(
        time: TimeSettings,
        settings: &WorkerSettings<impl TaskProcessor>,
    ) -> anyhow::Result<Self> {
        let topic = settings.names.reports.clone();
        Ok(Self {
            ticks: start_writer(&settings.kafka, topic)?,
            checked: Instant::now(),
            complete: time.complete,
            copied: time.copied,
        })
    }

    /// Lets time pass on all partitions. Call this in each pass of the loop.
    pub(super) fn poll<P: TaskProcessor>(
        &mut self,
        tasks: &mut BTreeMap<u32, RunningTask<P>>,
        input: &InputConsumer,
        settings: &WorkerSettings<P>,
        wall_ms: i64,
    ) {
        if self.checked.elapsed() < CHECK_INTERVAL {
            return;
        }
        self.checked = Instant::now();
        let dates_copies = P::TASK_DUTIES.dates_copies;
        let copies = dates_copies.then(|| self.copied.announcement(settings.task.partitions));
        // While the copier is behind, agents may be unable to write to its topic. Without ticks, the log shows that as an outage.
        let sources = self.copied.sources();
        let may_tick =
            sources.copied_ms >= Some(sources.expected_until_ms(wall_ms) - TICK_INTERVAL_MS);
        let after_markers = LazyCell::new(|| input.fetcher.positions());
        let is_read = |partition: u32, next_offset: i64| {
            let end = input
                .fetcher
                .last_known_end(&settings.names.reports, partition)?;
            Some(next_offset >= end || after_markers.get(&partition) >= Some(&end))
        };
        for (partition, running) in tasks {
            let is_known =
                !input.check.doubts(*partition) && running.task.next_timer_ms() > i64::MIN;
            let Some(is_own_read) = is_read(*partition, running.next_offset()).filter(|_| is_known)
            else {
                continue;
            };
            let is_at_end = is_own_read && running.waiting.is_empty();
            let RunningTask { task, time, .. } = running;
            if is_at_end {
                task.note_end_of_log();
            }
            if let Some(tick) = time
                .keep_time(task, is_at_end, copies, wall_ms)
                .filter(|_| may_tick)
            {
                // The thread runs until the sender is dropped.
                let _ = self.ticks.send(tick);
            }
            let is_added_read = |added| {
                let next_offset = task.positions().added_offset(added).unwrap_or_default();
                is_read(added, next_offset) == Some(true)
            };
            if input.added_to(*partition).all(is_added_read) {
                time.note_forwarded(task, is_at_end);
            }
            if task.time().clock.awaits_copies() {
                self.copied.set_awaited(wall_ms);
            }
        }
    }

    /// Call this when the closed epoch is committed, or was empty.
    pub(super) fn publish(&self, tasks: &BTreeMap<u32, RunningTask<impl TaskProcessor>>) {
        let times = || tasks.iter().map(|(at, running)| (*at, &running.time));
        let complete = times().filter_map(|(at, time)| Some((at, time.closed_until_ms?)));
        self.complete.lock().extend(complete);
        let forwarded = times().filter_map(|(at, time)| Some((at, time.closed_forwarded_ms?)));
        self.copied.set_forwarded(forwarded);
    }
}
