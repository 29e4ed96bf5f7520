//! Connects the clocks of a worker's tasks with the present: chooses the time of each record, has ticks written, and says how
//! far the committed state has come. Times are in ms since 1970.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering, mpsc},
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use super::{
    RunningTask, WorkerSettings,
    source::SourceConsumer,
    ticks::{TickNeed, start_writer},
};
use crate::runtime::{
    kafka::offsets::kafka_partition,
    store::keys::CLOCK_LAYOUT,
    task::{
        Task,
        clock::{MAX_GAP_MS, Tick},
        clock_row::Discontinuity,
        intake::SourceRecord,
        processor::Processor,
    },
};

/// If the clock of a broker differs from that of the instance by more than this, in ms, its timestamps are not used.
const MAX_SKEW_MS: i64 = 10_000;
/// Time between two checks whether a partition needs a tick.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Time between two warnings about the clock of a partition's broker, in ms.
const WARNING_INTERVAL_MS: i64 = 600_000;

/// For each partition, the time up to which its committed state includes all records and timers.
pub(crate) type CompleteTimes = Arc<Mutex<BTreeMap<u32, i64>>>;

/// What a worker needs to keep the time.
#[derive(Clone, Default)]
pub(crate) struct TimeSettings {
    /// Without it, no ticks are written.
    pub(crate) tick_schema_id: Option<u32>,
    pub(crate) complete: CompleteTimes,
}

/// What a worker knows about the time of a partition, apart from the task's clock.
#[derive(Debug, Default)]
pub(super) struct PartitionTime {
    /// Was the last tick stored with a time long before it was written?
    is_broker_behind: bool,
    warned_ms: i64,
    last_tick: Option<Tick>,
    /// All records until this time were processed; `None` before the first answer of the brokers.
    read_until_ms: Option<i64>,
    /// The time that goes to [`CompleteTimes`] when the closed epoch is committed.
    closed_until_ms: Option<i64>,
}

impl PartitionTime {
    /// The append time of a record, unless it cannot be right.
    #[inline(always)]
    fn append_time_ms(&mut self, record: &SourceRecord<'_>, wall_ms: i64) -> Option<i64> {
        let at_ms = record.timestamp_ms?;
        if let Some(tick) = Tick::of(record) {
            self.is_broker_behind =
                tick.issued_at_ms.min(wall_ms).saturating_sub(at_ms) > MAX_SKEW_MS;
        }
        (at_ms <= wall_ms + MAX_SKEW_MS && !self.is_broker_behind).then_some(at_ms)
    }

    /// Moves the task's clock on to the time of `record`.
    #[inline(always)]
    pub(super) fn advance(
        &mut self,
        task: &mut Task<impl Processor>,
        record: &SourceRecord<'_>,
        has_append_time: bool,
        wall_ms: i64,
    ) {
        if has_append_time && let Some(at_ms) = self.append_time_ms(record, wall_ms) {
            task.advance(at_ms);
            self.read_until_ms = Some(task.time().clock.now_ms);
            return;
        }
        task.advance_by_wall_clock(wall_ms);
        let written_ms = record.timestamp_ms.map(|at_ms| at_ms.min(wall_ms));
        self.read_until_ms = self.read_until_ms.max(written_ms);
        if has_append_time && (wall_ms - self.warned_ms).abs() >= WARNING_INTERVAL_MS {
            self.warned_ms = wall_ms;
            tracing::warn!(
                partition = task.partition,
                timestamp_ms = record.timestamp_ms,
                "the clocks of the broker and of this instance differ by more than 10 s, so reports count from when they are \
                 processed: synchronise the clocks"
            );
        }
    }

    /// Notes how far the epoch that is being closed has come.
    pub(super) fn close_epoch(&mut self, task: &Task<impl Processor>) {
        // Before its first search, the task knows nothing about its timers.
        let timer_ms = Some(task.next_timer_ms()).filter(|at_ms| *at_ms > 0);
        self.closed_until_ms = self.read_until_ms.min(timer_ms);
    }

    /// Forgets the progress that was not committed.
    pub(super) fn abandon(&mut self) {
        (self.read_until_ms, self.closed_until_ms) = (None, None);
    }

    /// Sets the clock back if it is in the future, because the wall clock of some owner was ahead.
    fn correct_clock(task: &mut Task<impl Processor>, wall_ms: i64) {
        let (partition, time) = (task.partition, task.time_mut());
        if time.clock.now_ms > wall_ms + MAX_SKEW_MS {
            tracing::warn!(
                partition,
                ahead_s = (time.clock.now_ms - wall_ms) / 1_000,
                "the clock of the partition is ahead of this instance's, and is set back: synchronise the clocks"
            );
            time.clock.set_back(wall_ms);
            time.note(Discontinuity::WallClock);
        }
    }

    /// Returns the tick that the partition needs now. Without `has_ticks`, its timers follow the wall clock instead, but
    /// only while no record waits.
    fn keep_time(
        &mut self,
        task: &mut Task<impl Processor>,
        is_at_end: bool,
        has_ticks: bool,
        wall_ms: i64,
    ) -> Option<Tick> {
        let (clock, timer_ms) = (&task.time().clock, task.next_timer_ms());
        let need = TickNeed {
            timer_ms,
            clock_ms: clock.now_ms,
            is_at_end,
            is_announced: has_ticks && clock.expects_tick(),
            doubts_brokers: task.has_future_records,
        };
        self.read_until_ms = Some(match self.read_until_ms {
            // A connection that hangs looks like a quiet partition, but delivers no ticks.
            _ if is_at_end && need.is_announced => wall_ms.min(clock.now_ms + MAX_GAP_MS),
            _ if is_at_end => wall_ms,
            Some(at_ms) => at_ms,
            None if clock.now_ms == 0 => wall_ms,
            None => clock.now_ms,
        });
        if !has_ticks {
            if is_at_end && (timer_ms <= wall_ms || clock.expects_tick()) {
                task.advance_by_wall_clock(wall_ms);
            }
            return None;
        }
        let tick = Tick {
            partition: kafka_partition(task.partition),
            issued_at_ms: wall_ms,
            repeats: need.tick(self.last_tick, wall_ms)?,
        };
        (self.last_tick, task.has_future_records) = (Some(tick), false);
        Some(tick)
    }
}

/// Keeps the time of all partitions of a worker.
pub(super) struct Timekeeper {
    /// `None` if the host has not registered the schema of ticks.
    ticks: Option<mpsc::Sender<Tick>>,
    checked: Instant,
    complete: CompleteTimes,
}

impl Timekeeper {
    pub(super) fn start(
        time: TimeSettings,
        settings: &WorkerSettings<impl Processor>,
    ) -> anyhow::Result<Self> {
        let start = |id| start_writer(&settings.kafka, settings.names.reports.clone(), id);
        Ok(Self {
            ticks: time.tick_schema_id.map(start).transpose()?,
            checked: Instant::now(),
            complete: time.complete,
        })
    }

    /// Lets time pass on all partitions. Call this in each pass of the loop.
    pub(super) fn poll<P: Processor>(
        &mut self,
        tasks: &mut BTreeMap<u32, RunningTask<P>>,
        source: &SourceConsumer,
        settings: &WorkerSettings<P>,
        wall_ms: i64,
    ) {
        if self.checked.elapsed() < CHECK_INTERVAL {
            return;
        }
        self.checked = Instant::now();
        // An earlier release would make dead letters of ticks.
        let is_upgraded = settings.layout.load(Ordering::Relaxed) >= CLOCK_LAYOUT;
        let writer = self.ticks.as_ref().filter(|_| is_upgraded);
        let mut after_markers = None;
        for (partition, running) in tasks {
            PartitionTime::correct_clock(&mut running.task, wall_ms);
            if !is_upgraded {
                running.task.time_mut().note(Discontinuity::EarlierRelease);
            }
            let fetcher = &source.fetcher;
            let end = fetcher.last_known_end(&settings.names.reports, *partition);
            let is_known =
                !source.check.doubts(*partition) && running.task.next_timer_ms() > i64::MIN;
            let Some(end) = end.filter(|_| is_known) else {
                continue;
            };
            let is_read = running.next_offset() >= end || {
                let positions = after_markers.get_or_insert_with(|| fetcher.positions());
                positions.get(partition) >= Some(&end)
            };
            let is_at_end = is_read && running.waiting.is_empty();
            if is_at_end {
                running.task.note_end_of_log();
            }
            let tick =
                running
                    .time
                    .keep_time(&mut running.task, is_at_end, writer.is_some(), wall_ms);
            if let Some((writer, tick)) = writer.zip(tick) {
                // The thread runs until the sender is dropped.
                let _ = writer.send(tick);
            }
        }
    }

    /// Call this when the closed epoch is committed, or was empty.
    pub(super) fn publish(&self, tasks: &BTreeMap<u32, RunningTask<impl Processor>>) {
        let tasks = tasks.iter();
        let times = tasks.filter_map(|(at, running)| Some((*at, running.time.closed_until_ms?)));
        self.complete.lock().extend(times);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timestamps_of_a_broker_whose_clock_jumps_are_not_used_until_it_is_right_again() {
        const NOW: i64 = 1_700_000_000_000;
        const HOUR: i64 = 3_600_000;
        let mut time = PartitionTime::default();
        for (what, at_ms, issued_at_ms, is_used) in [
            ("a backlog", NOW - HOUR, None, true),
            ("its tick", NOW - HOUR, Some(NOW - HOUR), true),
            ("a tick that has waited", NOW, Some(NOW - HOUR), true),
            ("a little ahead", NOW + MAX_SKEW_MS, None, true),
            ("far ahead", NOW + HOUR, None, false),
            ("right again", NOW, None, true),
            (
                "the tick of an instance that is ahead",
                NOW,
                Some(NOW + HOUR),
                true,
            ),
            ("a tick shows that it is behind", 0, Some(NOW), false),
            ("still behind", 1, None, false),
            ("a tick shows that it is right", NOW, Some(NOW), true),
        ] {
            let tick = issued_at_ms.map(|issued_at_ms| Tick {
                partition: 0,
                issued_at_ms,
                repeats: true,
            });
            let value = tick.map(|tick| tick.encode(1));
            let record = SourceRecord {
                offset: 0,
                timestamp_ms: Some(at_ms),
                key: tick.map(|_| Tick::KEY),
                value: value.as_deref(),
            };
            assert_eq!(
                time.append_time_ms(&record, NOW),
                is_used.then_some(at_ms),
                "{what}"
            );
        }
    }
}
