//! Decides which tasks commit when an epoch is due.
//!
//! Each request costs the brokers CPU time, and a commit sends several requests for each partition. So under a lasting
//! load, a task commits only once a second unless it has outputs or a request waits for it.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

/// Average time between two commits of all tasks.
const FULL_INTERVAL: Duration = Duration::from_secs(1);
/// The longer interval for a service without standbys. Such a service usually has a single broker, which syncs each
/// record of a commit to disk.
const FULL_INTERVAL_WITHOUT_STANDBYS: Duration = Duration::from_secs(2);
/// After a quiet time, this many commits of all tasks may follow each other at the commit interval.
const BURST: u32 = 10;
/// A commit that takes this long may have been throttled.
const SLOW_COMMIT: Duration = Duration::from_millis(500);
/// How long requests stay small after a slow commit.
const THROTTLED_FOR: Duration = Duration::from_mins(1);

/// Which tasks a commit includes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CommitScope {
    /// All tasks, and the offsets of the consumer group.
    All,
    /// The tasks that [are urgent](super::RunningTask::is_urgent).
    Urgent,
}

/// Limits the rate of commits of all tasks with a token bucket.
pub(super) struct CommitSchedule {
    /// The time in which the bucket gains a token.
    interval: Duration,
    /// When the bucket is full again.
    full_at: Instant,
    throttled_until: Instant,
}

impl CommitSchedule {
    pub(super) fn new(has_no_standbys: bool, now: Instant) -> Self {
        Self {
            interval: if has_no_standbys {
                FULL_INTERVAL_WITHOUT_STANDBYS
            } else {
                FULL_INTERVAL
            },
            full_at: now,
            throttled_until: now,
        }
    }

    pub(super) fn scope(&self, now: Instant) -> CommitScope {
        if self.full_at <= now + self.interval * (BURST - 1) {
            CommitScope::All
        } else {
            CommitScope::Urgent
        }
    }

    /// Call this for each commit of all tasks, also for one that the schedule has not asked for.
    pub(super) fn take_token(&mut self, now: Instant) {
        self.full_at = (self.full_at.max(now) + self.interval).min(now + self.interval * BURST);
    }

    /// Lets the next commits include all tasks, so that a task which starts is soon known to be current.
    pub(super) fn refill(&mut self, now: Instant) {
        self.full_at = now;
    }

    pub(super) fn committed(&mut self, took: Duration, now: Instant) {
        if took >= SLOW_COMMIT {
            self.throttled_until = now + THROTTLED_FOR;
        }
    }

    /// May a quota have delayed a recent commit?
    pub(super) fn is_throttled(&self, now: Instant) -> bool {
        now < self.throttled_until
    }
}

/// Counts the requests that wait for a commit, by partition. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct CommitWaiters(Arc<Mutex<BTreeMap<u32, Arc<()>>>>);

impl CommitWaiters {
    /// Counts a request until the result is dropped.
    pub(crate) fn add(&self, partition: u32) -> Arc<()> {
        Arc::clone(self.0.lock().entry(partition).or_default())
    }

    pub(super) fn has(&self, partition: u32) -> bool {
        let counts = self.0.lock();
        counts
            .get(&partition)
            .is_some_and(|count| Arc::strong_count(count) > 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The times of the commits of all tasks, in ms, if an epoch is due at each of `due_ms`.
    fn full_commits(has_no_standbys: bool, due_ms: impl Iterator<Item = u64>) -> Vec<u64> {
        let start = Instant::now();
        let mut schedule = CommitSchedule::new(has_no_standbys, start);
        let is_full = |ms: &u64| {
            let now = start + Duration::from_millis(*ms);
            let is_full = schedule.scope(now) == CommitScope::All;
            if is_full {
                schedule.take_token(now);
            }
            is_full
        };
        due_ms.filter(is_full).collect()
    }

    #[test]
    fn a_short_load_commits_at_once_and_a_lasting_one_once_a_second() {
        let every_100_ms = |range: std::ops::Range<u64>| range.step_by(100);
        let load = every_100_ms(0..3_500).chain(every_100_ms(20_000..20_500));
        let expected = every_100_ms(0..1_000)
            .chain([1_000, 2_000, 3_000])
            .chain(every_100_ms(20_000..20_500));
        assert_eq!(full_commits(false, load), Vec::from_iter(expected));
    }

    #[test]
    fn without_standbys_a_lasting_load_commits_every_two_seconds() {
        let commits = full_commits(true, (0..7_000).step_by(100));
        assert_eq!(commits[9..], [900, 2_000, 4_000, 6_000]);
    }

    #[test]
    fn the_commits_of_a_backlog_delay_the_next_one_by_at_most_a_second() {
        let now = Instant::now();
        let mut schedule = CommitSchedule::new(false, now);
        (0..100).for_each(|_| schedule.take_token(now));
        assert_eq!(schedule.scope(now), CommitScope::Urgent);
        assert_eq!(schedule.scope(now + FULL_INTERVAL), CommitScope::All);
    }

    #[test]
    fn a_slow_commit_counts_as_throttled_for_a_minute() {
        let now = Instant::now();
        let mut schedule = CommitSchedule::new(false, now);
        schedule.committed(SLOW_COMMIT / 2, now);
        assert!(!schedule.is_throttled(now));
        schedule.committed(SLOW_COMMIT, now);
        let later = [THROTTLED_FOR / 2, THROTTLED_FOR].map(|by| schedule.is_throttled(now + by));
        assert_eq!(later, [true, false]);
    }

    #[test]
    fn a_partition_is_awaited_until_its_last_request_ends() {
        let waiters = CommitWaiters::default();
        let first = waiters.add(3);
        let second = waiters.add(3);
        drop(first);
        assert!(waiters.has(3) && !waiters.has(4));
        drop(second);
        assert!(!waiters.has(3));
    }
}
