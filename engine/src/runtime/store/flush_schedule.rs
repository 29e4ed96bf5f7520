//! Decides when the rows in memory are flushed although there is room for more.
//!
//! A flush writes one row for each changed object, and saves reading all their changes from the changelog after a crash. So a
//! large flush waits until each object has changed several times.

use std::time::Duration;

const MIN_INTERVAL: Duration = Duration::from_secs(30);
const MAX_INTERVAL: Duration = Duration::from_mins(5);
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
    /// `age` is the time since the last flush.
    pub(super) fn is_due(self, age: Duration, partition: u32) -> bool {
        // Stores fill at the same rate, and one thread flushes them. If all flushes were due at the same time, a
        // takeover could have to wait for all of them.
        let percent = 100 - partition % 16 * 2;
        let is_worth_it =
            100 * self.changes >= percent as usize * CHANGES_PER_OBJECT * self.objects;
        if self.objects < MANY_OBJECTS || self.is_idle || is_worth_it {
            age >= MIN_INTERVAL
        } else {
            age >= MAX_INTERVAL * percent / 100
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_flush_waits_for_several_changes_of_each_object() {
        for (objects, changes, is_idle, partition, expected_s) in [
            (0, 0, false, 0, 30),
            (9_999, 9_999, false, 0, 30),
            (10_000, 39_999, false, 0, 300),
            (10_000, 40_000, false, 0, 30),
            (10_000, 10_000, true, 0, 30),
            (10_000, 10_000, false, 5, 270),
            (10_000, 36_000, false, 5, 30),
        ] {
            let rows = Unflushed {
                objects,
                changes,
                is_idle,
            };
            let due_s =
                (0..1_000).find(|age_s| rows.is_due(Duration::from_secs(*age_s), partition));
            assert_eq!(due_s, Some(expected_s), "{rows:?} in partition {partition}");
        }
    }
}
