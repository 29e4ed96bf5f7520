//! The clock of a partition, as the manual describes it: the highest timestamp so far. Times are in ms since 1970.

use std::ops::Range;

/// A longer gap between two records can be an outage, in ms.
const MAX_GAP_MS: i64 = 10_000;

/// The time of one partition.
#[derive(Clone, Debug, Default)]
pub struct Clock {
    now_ms: Option<i64>,
    /// The copies of all records before this time have arrived.
    complete_ms: Option<i64>,
    /// From the beginning of each outage to the end of its longest grace period. The ranges are sorted, and do not overlap.
    grace: Vec<Range<i64>>,
}

impl Clock {
    /// Returns the time of the next record. No vote is valid for longer than `validity_ms`.
    pub fn advance(&mut self, timestamp_ms: i64, validity_ms: i64) -> i64 {
        let before_ms = self.now_ms.unwrap_or(timestamp_ms);
        if timestamp_ms - before_ms > MAX_GAP_MS {
            self.add_grace(before_ms + 1..timestamp_ms + validity_ms);
        }
        let now_ms = *self.now_ms.insert(before_ms.max(timestamp_ms));
        // While copies are far behind, their votes are awaited. Any object can have such votes, and the copies then
        // take effect in the whole time of the lag.
        if let Some(from_ms) = self.complete_ms.filter(|at_ms| now_ms - at_ms > MAX_GAP_MS) {
            self.add_grace(from_ms..now_ms + validity_ms.max(MAX_GAP_MS));
        }
        now_ms
    }

    fn add_grace(&mut self, mut new: Range<i64>) {
        while let Some(last) = self.grace.pop_if(|last| last.end >= new.start) {
            new = last.start.min(new.start)..last.end.max(new.end);
        }
        self.grace.push(new);
    }

    /// Call this after [`Self::advance`] if the record is a tick.
    pub fn tick(&mut self, copied_until_ms: Option<i64>) {
        let complete_ms = copied_until_ms.or(self.now_ms).min(self.now_ms);
        self.complete_ms = self.complete_ms.max(complete_ms);
    }

    /// The earliest time at which the present record takes effect, if it is the copy of one from `original_ms`.
    pub fn time_of_copy(&self, original_ms: i64) -> i64 {
        let at_ms = original_ms.max(self.complete_ms.unwrap_or(0));
        at_ms.min(self.now_ms.unwrap_or(at_ms))
    }

    /// The first time from `at_ms` on at which no verdict may be kept because of an outage.
    pub fn after_grace_ms(&self, at_ms: i64) -> i64 {
        let skip = |at_ms, grace: &Range<i64>| {
            if grace.contains(&at_ms) {
                grace.end
            } else {
                at_ms
            }
        };
        self.grace.iter().fold(at_ms, skip)
    }
}

#[test]
fn a_long_gap_is_followed_by_a_grace_period() {
    let mut clock = Clock::default();
    let times = [20_000, 0, 30_000, 50_000, 70_000].map(|at_ms| clock.advance(at_ms, 8_000));
    assert_eq!(times, [20_000, 20_000, 30_000, 50_000, 70_000]);
    let ends = [30_000, 30_001, 78_001].map(|at_ms| clock.after_grace_ms(at_ms));
    assert_eq!(ends, [30_000, 78_000, 78_001]);
}

#[test]
fn a_copy_is_dated_between_the_last_complete_time_and_its_arrival() {
    let mut clock = Clock::default();
    clock.advance(20_000, 8_000);
    clock.tick(Some(15_000));
    let times = [10_000, 17_000, 30_000].map(|at_ms| clock.time_of_copy(at_ms));
    assert_eq!(times, [15_000, 17_000, 20_000]);
    clock.advance(26_000, 8_000);
    let ends = [14_999, 15_000].map(|at_ms| clock.after_grace_ms(at_ms));
    assert_eq!(ends, [14_999, 36_000]);
}
