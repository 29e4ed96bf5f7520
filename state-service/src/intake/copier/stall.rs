//! Decides when a partition has stalled, so that the others go on without it, and when it is back. This code is pure, and times
//! are in ms.
//!
//! A partition whose backlog shrinks has not stalled, and is read in order.

use crate::cluster::source::STALLED_AFTER_MS;

/// A partition that is behind by at most this time is current.
const CURRENT_MS: i64 = 5_000;
/// The longest time that one look counts for. The process may have been frozen.
const MAX_STEP_MS: i64 = 10_000;

/// What keeps a partition's next record from being copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// It has not arrived, or the partition's end is not known.
    Brokers,
    /// It comes after an open transaction.
    Transaction,
    Schema,
}

impl Obstacle {
    /// The words for a partition that has stalled because of it.
    pub(super) fn cause(self) -> &'static str {
        match self {
            Self::Brokers => {
                "its records arrive too slowly, or not at all; look for a consumer quota or a slow broker"
            }
            Self::Transaction => crate::cluster::source::OPEN_TRANSACTION,
            Self::Schema => "its next record waits for a schema from the registry",
        }
    }
}

/// One look at a partition.
#[derive(Debug, Clone, Copy)]
pub(super) struct PartitionLook {
    /// The time since the last look.
    pub(super) elapsed_ms: i64,
    /// The time since the last moment of which all records were taken; `None` if no such moment is known.
    pub(super) behind_ms: Option<i64>,
    /// The age of its last fetched record, or `behind_ms` if that is less.
    pub(super) age_ms: i64,
    /// For how long the partition has been read.
    pub(super) watched_ms: i64,
    pub(super) obstacle: Option<Obstacle>,
    /// Is there a partition without an obstacle? If not, the trouble is not this one's.
    pub(super) are_others_free: bool,
}

/// How long the copier has waited for a partition.
#[derive(Debug, Clone, Default)]
pub(super) struct StallWatch {
    /// The time with an obstacle, minus the time without one.
    waited_ms: i64,
    /// The [age](PartitionLook::age_ms) when the wait began.
    first_age_ms: i64,
    /// Why the partition has stalled, if it has.
    pub(super) stall: Option<String>,
}

impl StallWatch {
    pub(super) fn new(stall: Option<String>) -> Self {
        Self {
            stall,
            ..Self::default()
        }
    }

    /// `transaction_limit_ms` is `--open-transaction-limit`.
    pub(super) fn add(&mut self, look: PartitionLook, transaction_limit_ms: i64) {
        if look.behind_ms.is_some_and(|ms| ms <= CURRENT_MS) {
            *self = Self::default();
        } else if look.obstacle == Some(Obstacle::Transaction) {
            self.wait_for_transaction(look, transaction_limit_ms);
        } else {
            self.wait(look);
        }
    }

    fn wait_for_transaction(&mut self, look: PartitionLook, limit_ms: i64) {
        self.waited_ms = 0;
        // The transaction may be much younger than the last record that an earlier reader has taken.
        let open_ms = look.behind_ms.unwrap_or(i64::MAX).min(look.watched_ms);
        if look.behind_ms.is_some_and(|ms| ms < limit_ms) {
            self.stall = None;
        } else if open_ms >= limit_ms && look.are_others_free {
            self.stall = Some(Obstacle::Transaction.cause().to_owned());
        }
    }

    fn wait(&mut self, look: PartitionLook) {
        if self.waited_ms == 0 || look.age_ms < self.first_age_ms {
            (self.waited_ms, self.first_age_ms) = (0, look.age_ms);
        }
        let step_ms = look.elapsed_ms.clamp(0, MAX_STEP_MS);
        let Some(obstacle) = look.obstacle.filter(|_| look.are_others_free) else {
            self.waited_ms = (self.waited_ms - step_ms).max(0);
            return;
        };
        self.waited_ms += step_ms;
        if self.waited_ms >= STALLED_AFTER_MS {
            self.stall
                .get_or_insert_with(|| obstacle.cause().to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600;

    /// Looks at a partition each second. `at` returns how far it is behind then in seconds, and its obstacle. Returns the seconds
    /// at which it stalls or is back.
    fn changes(are_others_free: bool, at: impl Fn(i64) -> (i64, Option<Obstacle>)) -> Vec<i64> {
        let mut watch = StallWatch::default();
        let has_changed = |second: &i64| {
            let ((behind, obstacle), before) = (at(*second), watch.stall.is_some());
            let look = PartitionLook {
                elapsed_ms: 1_000,
                behind_ms: Some(behind * 1_000),
                age_ms: behind * 1_000,
                watched_ms: second * 1_000,
                obstacle,
                are_others_free,
            };
            watch.add(look, 120_000);
            watch.stall.is_some() != before
        };
        (0..600).filter(has_changed).collect()
    }

    #[test]
    fn a_partition_stalls_if_it_is_waited_for_and_falls_behind() {
        use Obstacle::{Brokers, Schema};
        let dead = |second| match second {
            ..100 => (second, Some(Brokers)),
            _ => (0, None),
        };
        assert_eq!(changes(true, dead), [35, 100]);
        assert_eq!(changes(false, dead), [0; 0], "all brokers are down");
        assert_eq!(changes(true, |second| (HOUR + second, Some(Schema))), [29]);
        let throttled = |second| (HOUR + second / 2, (second % 10 > 0).then_some(Brokers));
        assert_eq!(changes(true, throttled), [36]);
    }

    #[test]
    fn a_backlog_and_a_partition_that_waits_for_another_one_do_not_stall() {
        let shrinking = |second| (HOUR - second, Some(Obstacle::Brokers));
        assert_eq!(changes(true, shrinking), [0; 0]);
        assert_eq!(changes(true, |second| (second, None)), [0; 0]);
        let overloaded = |second| (second, (second % 3 == 0).then_some(Obstacle::Brokers));
        assert_eq!(changes(true, overloaded), [0; 0]);
    }

    #[test]
    fn a_transaction_may_stay_open_for_its_limit() {
        let open = Some(Obstacle::Transaction);
        assert_eq!(changes(true, |second| (second % 100, open)), [0; 0]);
        assert_eq!(changes(true, |second| (20 + second % 40, open)), [0; 0]);
        let once = |second| (if second < 200 { second } else { 20 }, open);
        assert_eq!(changes(true, once), [120, 200]);
        assert_eq!(changes(true, |second| (HOUR + second, open)), [120]);
    }
}
