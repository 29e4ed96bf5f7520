//! Relates the offsets of a partition to time, by samples of its end. Unlike the timestamps of records, these do not depend on
//! the producers. This code is pure, and times are in ms since 1970.

use std::{collections::VecDeque, ops::Range};

/// If this many samples wait for the reader, every second one is dropped.
const MAX_SAMPLES: usize = 128;

#[derive(Debug, Clone, Copy)]
struct EndSample {
    /// The high watermark.
    end: i64,
    /// The records before `end` existed at this time.
    seen_ms: i64,
    /// No further record existed at this time.
    until_ms: i64,
}

/// The ends that a partition has had, as far as a reader has not reached them.
#[derive(Debug, Clone, Default)]
pub(super) struct PartitionEnds {
    /// The oldest comes first.
    ahead: VecDeque<EndSample>,
    read_until_ms: Option<i64>,
}

impl PartitionEnds {
    pub(super) fn new(read_until_ms: Option<i64>) -> Self {
        Self {
            ahead: VecDeque::new(),
            read_until_ms,
        }
    }

    /// Adds the `end` that the brokers have returned. `asked_ms` lasts from the request to the response.
    pub(super) fn add(&mut self, end: i64, asked_ms: Range<i64>) {
        // A log that was truncated may never reach its earlier ends.
        self.ahead.retain(|sample| sample.end <= end);
        if let Some(last) = self.ahead.back_mut().filter(|last| last.end == end) {
            last.until_ms = asked_ms.start;
            return;
        }
        if self.ahead.len() >= MAX_SAMPLES {
            self.ahead = self.ahead.iter().copied().step_by(2).collect();
        }
        self.ahead.push_back(EndSample {
            end,
            seen_ms: asked_ms.end,
            until_ms: asked_ms.start,
        });
    }

    /// Notes that everything before `next_offset` was read.
    pub(super) fn reach(&mut self, next_offset: i64) {
        while let Some(sample) = self.ahead.pop_front_if(|one| one.end <= next_offset) {
            self.read_until_ms = Some(sample.until_ms);
        }
    }

    /// All records that were written before this time were read. `None` if no such time is known.
    pub(super) fn read_until_ms(&self) -> Option<i64> {
        self.read_until_ms
    }

    /// A time at which the next unread record existed already. `None` if it is newer than all samples.
    pub(super) fn next_seen_ms(&self) -> Option<i64> {
        self.ahead.front().map(|sample| sample.seen_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sampled(ends: impl IntoIterator<Item = i64>) -> PartitionEnds {
        let mut all = PartitionEnds::default();
        for (at_ms, end) in (1..).zip(ends) {
            all.add(end, at_ms..at_ms);
        }
        all
    }

    #[test]
    fn a_partition_is_read_until_the_last_sample_whose_end_was_reached() {
        for (next_offset, read_until_ms, next_seen_ms) in [
            (4, None, Some(1)),
            (5, Some(1), Some(2)),
            (9, Some(3), Some(4)),
            (12, Some(4), None),
        ] {
            let mut ends = sampled([5, 9, 9, 12]);
            ends.reach(next_offset);
            let found = (ends.read_until_ms(), ends.next_seen_ms());
            assert_eq!(found, (read_until_ms, next_seen_ms), "{next_offset}");
        }
    }

    #[test]
    fn the_ends_that_a_truncated_log_has_lost_hold_up_nothing() {
        let mut ends = sampled([5, 9, 7]);
        ends.reach(7);
        assert_eq!(ends.read_until_ms(), Some(3));
    }

    #[test]
    fn a_long_wait_takes_little_memory_and_never_overstates_the_progress() {
        let mut ends = sampled(1..10_000);
        assert!(ends.ahead.len() <= MAX_SAMPLES);
        for next_offset in 1..10_000 {
            ends.reach(next_offset);
            assert!(ends.read_until_ms() <= Some(next_offset));
        }
        assert_eq!(ends.read_until_ms(), Some(9_999));
    }
}
