//! The clock of a partition, as the manual describes it: the highest timestamp so far. Times are in ms since 1970.

use std::ops::Range;

/// A longer gap between two records can be an outage, in ms.
const MAX_GAP_MS: i64 = 10_000;

/// The time of one partition.
#[derive(Clone, Debug, Default)]
pub struct Clock {
    now_ms: Option<i64>,
    tick_ms: Option<i64>,
    /// From the beginning of each outage to the end of its longest grace period.
    grace: Vec<Range<i64>>,
}

impl Clock {
    /// Returns the time of the next record. No vote is valid for longer than `validity_ms`.
    pub fn advance(&mut self, timestamp_ms: i64, validity_ms: i64) -> i64 {
        let before_ms = self.now_ms.unwrap_or(timestamp_ms);
        if timestamp_ms - before_ms > MAX_GAP_MS {
            self.grace.push(before_ms + 1..timestamp_ms + validity_ms);
        }
        *self.now_ms.insert(before_ms.max(timestamp_ms))
    }

    /// Notes a tick at `at_ms`. After a long time without one, forwarded votes are awaited. Any object can have such votes.
    pub fn tick(&mut self, at_ms: i64, validity_ms: i64) {
        let overdue_ms = self.tick_ms.replace(at_ms).unwrap_or(at_ms) + MAX_GAP_MS + 1;
        if at_ms >= overdue_ms {
            self.grace
                .push(overdue_ms..at_ms + validity_ms.max(MAX_GAP_MS));
        }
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
