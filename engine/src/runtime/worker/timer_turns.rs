//! Divides a worker's time between records and timers when very many timers are due.
//!
//! The timers are spread over short epochs, so that a mass expiry does not delay other changes. That changes no result,
//! because each timer takes effect at its due time.

use std::{collections::BTreeMap, time::Duration};

use super::{RunningTask, WorkerError};
use crate::runtime::task::processor::Processor;

/// If a timer is overdue by more than this, in ms, an epoch takes any number of timers.
const TOO_LATE_MS: i64 = 10_000;
/// An epoch has at least this many batches of timers, for all tasks together.
const MIN_BATCHES: usize = 16;
/// Far from Kafka, an epoch has one batch of timers for each such part of the time that a commit takes.
const TIME_PER_BATCH: Duration = Duration::from_millis(3);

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

    /// Fires one batch of timers in each task whose turn it is. A worker that `is_behind` needs long epochs, so it is always
    /// their turn.
    pub(super) fn fire<P: Processor>(
        &self,
        tasks: &mut BTreeMap<u32, RunningTask<P>>,
        is_behind: bool,
        now_ms: i64,
    ) -> Result<FiredTimers, WorkerError> {
        let (mut fired, count) = (FiredTimers::default(), tasks.len());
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

#[cfg(test)]
mod tests {
    use super::*;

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
