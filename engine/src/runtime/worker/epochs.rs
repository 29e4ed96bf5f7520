//! When a worker closes its epoch.

use std::time::{Duration, Instant};

use super::{
    INTERVALS_WHILE_BEHIND, MAX_POLL, Worker, WorkerError,
    commit::{CommitOptions, CommitRequest},
    fetch_mode::FetchMode,
    schedule::CommitScope,
};
use crate::runtime::task::{EpochSize, epoch::Epoch, processor::Processor};

/// Maximum number of records in an epoch.
const EPOCH_RECORDS: u64 = 1_000_000;

impl<P: Processor> Worker<P> {
    /// Do records arrive all the time, and does the worker keep up with them?
    pub(super) fn is_steady(&self) -> bool {
        !self.behind && self.source.fetch_mode() == FetchMode::Batched
    }

    /// The size of the epoch that is being filled.
    pub(super) fn pending(&self) -> EpochSize {
        self.tasks.values().map(|r| r.task.pending()).sum()
    }

    /// Has the epoch reached its maximum size?
    pub(super) fn is_full(&self) -> bool {
        !self.pending().is_within(EpochSize {
            records: EPOCH_RECORDS,
            bytes: self.settings.epoch_bytes as u64,
        })
    }

    /// How long the current epoch may last.
    fn epoch_duration(&self) -> Duration {
        let interval = self.settings.commit_interval;
        match (self.behind, self.turn_ended) {
            (true, false) => interval * INTERVALS_WHILE_BEHIND,
            // After its turn, a partition delivers few records for a while, so a longer epoch would save hardly any
            // rows.
            (true, true) => interval,
            // Leave a quarter of the interval for the commit, so that a change can be read about one interval after its
            // report.
            (false, _) => interval * 3 / 4,
        }
    }

    /// How long to wait for records or for the outcome of a commit in one pass of the loop.
    pub(super) fn poll_timeout(&self) -> Duration {
        let left = self
            .epoch_duration()
            .saturating_sub(self.epoch_started.elapsed());
        if left.is_zero() && !self.committing && self.scope() == CommitScope::Urgent {
            // The epoch stays open until a record makes a task urgent.
            return MAX_POLL;
        }
        left.clamp(Duration::from_millis(1), MAX_POLL)
    }

    fn scope(&self) -> CommitScope {
        if self.options.adapts_to_load && !self.behind {
            self.schedule.scope(Instant::now())
        } else {
            CommitScope::All
        }
    }

    /// Which tasks must commit now, if any.
    pub(super) fn due_scope(&self, timers_wait: bool) -> Option<CommitScope> {
        if self.committing {
            return None;
        }
        if timers_wait || self.is_full() {
            return Some(CommitScope::All);
        }
        // Let the epoch take the rest of a response.
        let factor = if self.is_steady() && !self.is_drained {
            2
        } else {
            1
        };
        (self.epoch_started.elapsed() >= factor * self.epoch_duration()).then(|| self.scope())
    }

    /// Closes the epochs of the tasks in `scope` and passes them to the committer, unless they are empty.
    pub(super) fn close_epoch(&mut self, scope: CommitScope) -> Result<(), WorkerError> {
        let (now, is_all) = (Instant::now(), scope == CommitScope::All);
        let chosen = (self.tasks.values_mut())
            .filter(|running| is_all || running.is_urgent(&self.options.waiters));
        let tasks = Vec::from_iter(chosen.filter_map(|running| {
            let is_confirmed = !self.source.check.doubts(running.partition);
            running.close_epoch(scope, is_confirmed, now)
        }));
        if tasks.is_empty() && !is_all {
            return Ok(());
        }
        (self.epoch_started, self.turn_ended) = (now, false);
        if tasks.is_empty() {
            self.told.has_nothing_to_commit();
            self.time.publish(&self.tasks);
            return Ok(());
        }
        if is_all {
            self.schedule.take_token(now);
        }
        let options = CommitOptions {
            skips_offsets: !is_all,
            has_large_rounds: self.is_steady() && !self.schedule.is_throttled(now),
        };
        self.request_with(CommitRequest::Commit(Epoch { tasks }), options)
    }
}
