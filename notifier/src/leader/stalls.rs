//! Finds partitions of the states topic that have records, but do not return them.
//!
//! The consumer's errors are not enough: they name no partition, and librdkafka hides some of them. So this module
//! compares the consumer's positions with the ends of the partitions.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use common::kafka::reader::Positions;

/// The progress of a consumer that has read all partitions to their end once.
#[derive(Debug)]
pub(super) struct StallTracker {
    /// Up to where each partition was read.
    read: Positions,
    /// For each partition that has unread records and makes no progress: since when.
    standing: BTreeMap<i32, Instant>,
}

impl StallTracker {
    /// `ends` are the ends of the partitions before the reading begins. They stand in for the consumer's position in a
    /// partition that has returned no record.
    pub(super) fn new(ends: Positions) -> Self {
        Self {
            read: ends,
            standing: BTreeMap::new(),
        }
    }

    /// Notes the current positions and ends. A partition whose end is unknown keeps its state.
    pub(super) fn compare(&mut self, positions: &Positions, ends: &Positions, now: Instant) {
        for (&partition, &end) in ends {
            let read = self.read.entry(partition).or_insert(end);
            let before = *read;
            *read = before.max(*positions.get(&partition).unwrap_or(&before));
            if *read > before || *read >= end {
                self.standing.remove(&partition);
            } else {
                self.standing.entry(partition).or_insert(now);
            }
        }
    }

    /// The partitions that have been stalled for at least `time`.
    pub(super) fn since(&self, time: Duration, now: Instant) -> Vec<i32> {
        let long = self.standing.iter().filter(|(_, at)| now - **at >= time);
        long.map(|(partition, _)| *partition).collect()
    }
}

#[cfg(test)]
mod tests;
