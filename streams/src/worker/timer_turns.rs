//! Divides a worker's time between records and timers when very many timers are due.
//!
//! The timers are spread over short epochs, so that a mass expiry does not delay other changes. That changes no result,
//! because each timer takes effect at its due time.

use std::{collections::BTreeMap, time::Duration};

use super::{RunningTask, WorkerError};
use crate::task::{Task, hooks::TaskProcessor};

/// If a timer is overdue by more than this, in ms, an epoch takes any number of timers.
const TOO_LATE_MS: i64 = 10_000;
/// An epoch has at least this many batches of timers, for all tasks together.
const MIN_BATCHES: usize = 16;
/// If commits are slow, an epoch takes one batch of timers for each such span of a commit: 160 batches if a commit
/// takes 480 ms.
const TIME_PER_BATCH: Duration = Duration::from_millis(3);

/// In a backlog, a task fires up to this many batches of timers after each batch of records.
const BACKLOG_BATCHES: usize = 16;

/// Decides how many timers an epoch takes.
#[derive(Default)]
pub(super) struct TimerTurns {
    fastest_commit: Option<Duration>,
}

/// What is left to do after timers have fired.
#[derive(Default)]
pub(super) struct FiredTimers {
    /// Can the next pass go on at once?
    pub(super) has_more: bool,
    /// Do timers wait for the next epoch?
    pub(super) waits: bool,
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
        batches < all.div_ceil(tasks) || late_ms > TOO_LATE_MS
    }

    /// Fires one batch of timers in each task whose turn it is. A worker that `is_behind` needs long epochs in any
    /// case, so all its tasks may fire.
    pub(super) fn fire<P: TaskProcessor>(
        &self,
        tasks: &mut BTreeMap<u32, RunningTask<P>>,
        is_behind: bool,
        now_ms: i64,
    ) -> Result<FiredTimers, WorkerError> {
        let mut fired = FiredTimers::default();
        let count = tasks.len();
        for running in tasks.values_mut().filter(|running| running.is_started()) {
            running.task.set_wall_clock(now_ms);
            let late_ms = now_ms.saturating_sub(running.task.next_timer_ms());
            if is_behind || self.may_fire(running.timer_backlogs, count, late_ms) {
                fired.has_more |= running.task.fire_due()?;
                running.timer_backlogs += usize::from(running.task.has_due_timers());
            } else {
                fired.waits = true;
            }
        }
        Ok(fired)
    }
}

/// Lets timers keep up with the records of a backlog. If the timers fired later, their objects would have to be loaded
/// and written again. Stops when the epoch has grown by `bytes`.
pub(super) fn keep_up<'t, P: TaskProcessor>(
    tasks: impl Iterator<Item = &'t mut Task<P>>,
    mut bytes: u64,
) -> Result<(), WorkerError> {
    for task in tasks {
        for _ in 1..BACKLOG_BATCHES {
            if bytes == 0 || !task.has_due_timers() {
                break;
            }
            let before = task.pending().bytes;
            task.fire_due()?;
            bytes = bytes.saturating_sub(task.pending().bytes.saturating_sub(before));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        service::JsonValue,
        task::processor::{Context, Event, Failure},
    };

    /// Publishes the key of each timer that fires.
    #[derive(serde::Serialize, serde::Deserialize)]
    struct Burst;

    impl JsonValue for Burst {}

    impl crate::service::Processor for Burst {
        type Value = Self;

        fn process(
            &mut self,
            event: Event<'_>,
            task: &mut Context<'_, Self>,
        ) -> Result<(), Failure> {
            if let Event::Timer { key, .. } = event {
                task.outputs.emit(key, None);
            }
            Ok(())
        }
    }

    #[test]
    fn timers_keep_up_with_a_backlog_within_limits_of_time_and_memory() {
        for (timers, bytes, expected) in [
            (1_100, u64::MAX, 1_100),
            (5_000, u64::MAX, 3_750),
            (1_100, 1, 250),
        ] {
            let mut task = Task::with_timers(Burst, (0..timers).map(|key| (key.to_string(), 10)));
            task.advance(10);
            assert!(keep_up([&mut task].into_iter(), bytes).is_ok());
            assert_eq!(
                task.output_count(),
                expected,
                "{timers} timers, {bytes} bytes"
            );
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
            let mut turns = TimerTurns::default();
            turns.committed(Duration::from_millis(commit_ms));
            turns.committed(Duration::from_secs(5));
            let fired = (0..1_000).take_while(|batches| turns.may_fire(*batches, tasks, late_ms));
            assert_eq!(fired.count(), expected, "{commit_ms} ms, {tasks} tasks");
        }
    }
}
