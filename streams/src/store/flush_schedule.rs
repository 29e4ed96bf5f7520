//! Decides when the rows in memory are flushed although there is room for more.
//!
//! A flush writes one row for each changed object, and saves reading all their changes from the changelog after a crash. So a
//! large flush waits until each object has changed several times, or for the store's turn. The turns of the stores are spread
//! evenly over time, so that a crash loses about half of the time between two turns, and never all of it.

use std::time::Duration;

const MIN_INTERVAL: Duration = Duration::from_secs(30);
/// Time between two turns of a store.
const TURN_INTERVAL_S: u64 = 80;
/// The turns of consecutive partitions are this far apart. As the golden section of the interval, it spreads any number of them.
const TURN_STEP_S: u64 = 49;
/// A flush of fewer objects is too cheap to be postponed.
const MANY_OBJECTS: usize = 10_000;
const CHANGES_PER_OBJECT: usize = 4;

/// What a store has received since its last flush.
#[derive(Debug, Clone, Copy)]
pub(super) struct Unflushed {
    pub(super) objects: usize,
    /// The number of rows of these objects, including the replaced ones.
    pub(super) changes: usize,
    /// Have rows stopped coming?
    pub(super) is_idle: bool,
}

impl Unflushed {
    /// `age` is the time since the last flush. All stores of a process have the same `uptime`.
    pub(super) fn is_due(self, age: Duration, uptime: Duration, partition: u32) -> bool {
        // Stores fill at the same rate, and one thread flushes them. If all flushes were due at the same time, a
        // takeover could have to wait for all of them.
        let percent = 100 - partition % 16 * 2;
        let is_worth_it =
            100 * self.changes >= percent as usize * CHANGES_PER_OBJECT * self.objects;
        if self.objects < MANY_OBJECTS || self.is_idle || is_worth_it {
            age >= MIN_INTERVAL
        } else {
            age >= MIN_INTERVAL + since_turn(uptime, partition)
        }
    }
}

fn since_turn(uptime: Duration, partition: u32) -> Duration {
    let shifted_s = uptime.as_secs() + u64::from(partition) * TURN_STEP_S;
    Duration::from_secs(shifted_s % TURN_INTERVAL_S)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_flush_waits_for_several_changes_of_each_object() {
        for (objects, changes, is_idle, partition, expected_s) in [
            (0, 0, false, 0, 30),
            (9_999, 9_999, false, 0, 30),
            (10_000, 39_999, false, 0, 80),
            (10_000, 40_000, false, 0, 30),
            (10_000, 10_000, true, 0, 30),
            (10_000, 10_000, false, 1, 31),
            // The first turn comes too soon after the last flush.
            (10_000, 10_000, false, 3, 93),
            (10_000, 36_000, false, 5, 30),
        ] {
            let rows = Unflushed {
                objects,
                changes,
                is_idle,
            };
            let mut times = (0..1_000).map(Duration::from_secs);
            let due = times.find(|time| rows.is_due(*time, *time, partition));
            let expected = Duration::from_secs(expected_s);
            assert_eq!(due, Some(expected), "{rows:?} in partition {partition}");
        }
    }

    #[test]
    fn a_crash_never_loses_a_whole_interval_of_all_stores() {
        let large = Unflushed {
            objects: 250_000,
            changes: 250_000,
            is_idle: false,
        };
        for (stores, step) in [(4, 1), (4, 2), (8, 1), (8, 3), (24, 1)] {
            let mut ages_s = vec![0; stores];
            for uptime_s in 0..1_000 {
                for (partition, age_s) in (0..).step_by(step).zip(&mut ages_s) {
                    let [age, uptime] = [*age_s, uptime_s].map(Duration::from_secs);
                    let is_flushed = large.is_due(age, uptime, partition);
                    *age_s = if is_flushed { 1 } else { *age_s + 1 };
                }
                let mean_s = ages_s.iter().sum::<u64>() / stores as u64;
                assert!(mean_s <= 60, "{stores} stores at {uptime_s} s: {ages_s:?}");
            }
        }
    }
}
