//! What the published states of a partition show about its times.

/// The record at this offset was processed at this time or earlier.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Anchor {
    /// Offset in the reports topic.
    pub offset: i64,
    /// The time, in ms since 1970.
    pub at_ms: i64,
}

/// When a partition was at work, and how far it had come.
#[derive(Debug, Default)]
pub struct Times {
    /// Sorted, in ms since 1970.
    at_work: Vec<i64>,
    /// Sorted by offset and by time.
    anchors: Vec<Anchor>,
}

impl Times {
    /// `at_work` has the times at which the partition has published something, in ms since 1970.
    #[must_use]
    pub fn new(mut at_work: Vec<i64>) -> Self {
        at_work.sort_unstable();
        at_work.dedup();
        Self {
            at_work,
            anchors: Vec::new(),
        }
    }

    /// Adds anchors, in any order.
    pub fn add(&mut self, anchors: impl IntoIterator<Item = Anchor>) {
        self.anchors.extend(anchors);
        self.anchors.sort_unstable();
        // Records are processed in order, so each is done when a later one is.
        let mut earliest_ms = i64::MAX;
        for anchor in self.anchors.iter_mut().rev() {
            earliest_ms = earliest_ms.min(anchor.at_ms);
            anchor.at_ms = earliest_ms;
        }
    }

    /// The latest time at which a record can have been processed; `None` if it may still wait.
    pub(super) fn processed_by(&self, offset: i64) -> Option<i64> {
        let next = self
            .anchors
            .partition_point(|anchor| anchor.offset < offset);
        Some(self.anchors.get(next)?.at_ms)
    }

    /// What was due at the returned time must have been published before `now_ms`, because the partition was at work
    /// then, and again `late_ms` later.
    pub(super) fn settled_before(&self, now_ms: i64, late_ms: i64) -> Option<i64> {
        let last_before = |at_ms: i64| {
            let count = self.at_work.partition_point(|work_ms| *work_ms < at_ms);
            Some(self.at_work[count.checked_sub(1)?])
        };
        last_before(last_before(now_ms)?.saturating_sub(late_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_processed_before_all_later_ones() {
        let mut times = Times::default();
        let anchors = [(30, 900), (10, 700), (20, 500)];
        times.add(anchors.map(|(offset, at_ms)| Anchor { offset, at_ms }));
        let found = [5, 20, 21, 31].map(|offset| times.processed_by(offset));
        assert_eq!(found, [Some(500), Some(500), Some(900), None]);
    }

    #[test]
    fn nothing_is_late_while_the_partition_stands_still() {
        let times = Times::new(vec![100, 105, 5_000, 5_005, 5_020]);
        let found = [106, 5_000, 5_006, 5_021].map(|now_ms| times.settled_before(now_ms, 10));
        assert_eq!(found, [None, None, Some(105), Some(5_005)]);
    }
}
