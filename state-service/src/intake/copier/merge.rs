//! Decides which partition's record comes next. This code is pure, knows no topics, and its times are in ms since 1970.
//!
//! Kafka's client returns a backlog in large pieces of single partitions. If agents write to different partitions, their reports
//! would then meet in another order than the one in which they were written, and could raise a false alarm or hide a true one.
//!
//! So the oldest fetched record waits as long as another partition may have an older one: in an open transaction, behind a
//! quota, or on a broker that does not respond. An idle partition holds up nothing, because samples of its end show that it is idle.
//! Nor does one that has [stalled](super::stall). Its records come whenever no other one is ready.

use std::ops::Range;

use itertools::Itertools as _;

use super::{
    ends::PartitionEnds,
    write_time::{ClockError, Correction, MergeTime, WriteTime},
};

/// A record may be this much newer than the last sample of an idle partition; in ms. Live records thus wait for no sample.
pub(super) const TOLERANCE_MS: i64 = 1_000;

/// The records `R` of some partitions. Methods name a partition by its index.
pub(super) struct Merge<R> {
    partitions: Vec<MergedPartition<R>>,
    /// The time of the newest record that was taken.
    merged_ms: Option<i64>,
}

/// What is known about a partition when the merge begins.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct PartitionStart {
    pub(super) offset: i64,
    /// All records that were written before this time are before `offset`.
    pub(super) read_until_ms: Option<i64>,
    /// See [`ClockError::ahead_ms`].
    pub(super) ahead_ms: Option<i64>,
}

struct MergedPartition<R> {
    next_offset: i64,
    /// The record at `next_offset`, if it was fetched.
    head: Option<R>,
    /// The time of `head`, or else of the record before it.
    record_time: Option<MergeTime>,
    ends: PartitionEnds,
    clock: ClockError,
    is_stalled: bool,
}

impl<R> MergedPartition<R> {
    fn order_ms(&self) -> Option<i64> {
        self.record_time.map(|time| time.order_ms)
    }

    /// Is it certain enough that no record from before `at_ms` is still to be fetched?
    fn is_fetched_until(&self, at_ms: i64) -> bool {
        if self.head.is_some() || self.is_stalled || self.order_ms() >= Some(at_ms) {
            return true;
        }
        let has_more = self.ends.next_seen_ms().is_some();
        self.ends.read_until_ms().is_some_and(|until_ms| {
            // A record from before the sample was shipped late, and those that wait here may be even older.
            at_ms <= until_ms + TOLERANCE_MS && !(has_more && at_ms < until_ms)
        })
    }
}

impl<R> Merge<R> {
    pub(super) fn new(starts: impl Iterator<Item = PartitionStart>) -> Self {
        let partition = |start: PartitionStart| MergedPartition {
            next_offset: start.offset,
            head: None,
            record_time: None,
            ends: PartitionEnds::new(start.read_until_ms),
            clock: ClockError::new(start.ahead_ms),
            is_stalled: false,
        };
        Self {
            partitions: starts.map(partition).collect(),
            merged_ms: None,
        }
    }

    /// See [`PartitionEnds::add`].
    pub(super) fn add_end(&mut self, index: usize, end: i64, asked_ms: Range<i64>) {
        let partition = &mut self.partitions[index];
        partition.ends.add(end, asked_ms);
        partition.ends.reach(partition.next_offset);
    }

    pub(super) fn head(&self, index: usize) -> Option<&R> {
        self.partitions[index].head.as_ref()
    }

    pub(super) fn has_head(&self, index: usize) -> bool {
        self.head(index).is_some()
    }

    pub(super) fn set_stalled(&mut self, index: usize, is_stalled: bool) {
        self.partitions[index].is_stalled = is_stalled;
    }

    /// Notes that a partition without a head has no more records before `offset`. Transactions and compaction leave such gaps.
    pub(super) fn skip_to(&mut self, index: usize, offset: i64) {
        let partition = &mut self.partitions[index];
        partition.next_offset = offset.max(partition.next_offset);
        partition.ends.reach(partition.next_offset);
    }

    /// What is known about the time of a partition's next record. Call this once for each record.
    pub(super) fn write_time(
        &mut self,
        index: usize,
        timestamp_ms: Option<i64>,
        now_ms: i64,
    ) -> WriteTime {
        let partition = &mut self.partitions[index];
        let time = WriteTime {
            timestamp_ms,
            absent_ms: partition.ends.read_until_ms(),
            present_ms: partition.ends.next_seen_ms().unwrap_or(now_ms),
            correction: partition.clock.ahead_ms.map(|ahead_ms| Correction {
                ahead_ms,
                previous_ms: partition.record_time.map(|time| time.written_ms),
            }),
            // The other partitions have gone ahead of a stalled one.
            merged_ms: self.merged_ms.filter(|_| !partition.is_stalled),
            now_ms,
        };
        partition.clock.observe(&time);
        time
    }

    /// See [`ClockError::ahead_ms`].
    pub(super) fn ahead_ms(&self, index: usize) -> Option<i64> {
        self.partitions[index].clock.ahead_ms
    }

    /// When the last fetched record of a partition was written.
    pub(super) fn record_ms(&self, index: usize) -> Option<i64> {
        Some(self.partitions[index].record_time?.written_ms)
    }

    /// See [`PartitionEnds::next_seen_ms`].
    pub(super) fn next_seen_ms(&self, index: usize) -> Option<i64> {
        self.partitions[index].ends.next_seen_ms()
    }

    /// Sets the next record of a partition without a head. A record without a time comes before all others.
    pub(super) fn set_head(&mut self, index: usize, record: R, time: Option<MergeTime>) {
        let partition = &mut self.partitions[index];
        partition.head = Some(record);
        partition.record_time = time;
    }

    /// The oldest record of the partitions that have not stalled, with its index. `None` if that is not known yet.
    pub(super) fn oldest(&self, now_ms: i64) -> Option<(usize, &R)> {
        let all = self.partitions.iter().enumerate();
        let all = all.filter(|(_, one)| !one.is_stalled);
        let heads =
            all.filter_map(|(index, one)| Some((one.order_ms(), index, one.head.as_ref()?)));
        let (order_ms, index, record) = heads.min_by_key(|(order_ms, ..)| *order_ms)?;
        // The record is in the future if the clock was set back.
        let is_oldest = order_ms.is_none_or(|at_ms| {
            let mut all = self.partitions.iter();
            all.all(|one| one.is_fetched_until(at_ms.min(now_ms)))
        });
        is_oldest.then_some((index, record))
    }

    /// The stalled partitions that have a record, the one with the oldest record first.
    pub(super) fn late_heads(&self) -> Vec<usize> {
        let all = self.partitions.iter().enumerate();
        let late = all.filter(|(_, one)| one.is_stalled && one.head.is_some());
        let sorted = late.sorted_by_key(|(_, one)| one.order_ms());
        sorted.map(|(index, _)| index).collect()
    }

    pub(super) fn take_head(&mut self, index: usize) -> Option<R> {
        let partition = &mut self.partitions[index];
        let record = partition.head.take()?;
        let written_ms = partition.record_time.map(|time| time.written_ms);
        self.merged_ms = self.merged_ms.max(written_ms);
        let next_offset = partition.next_offset + 1;
        self.skip_to(index, next_offset);
        Some(record)
    }

    /// The offset after the records that were taken.
    pub(super) fn next_offset(&self, index: usize) -> i64 {
        self.partitions[index].next_offset
    }

    /// All records of these partitions that were written before this time were taken.
    pub(super) fn read_until_ms(&self, indexes: Range<usize>) -> Option<i64> {
        let all = self.partitions[indexes].iter();
        all.map(|one| one.ends.read_until_ms()).min().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: i64 = 1_000_000;

    fn at(written_ms: i64) -> MergeTime {
        MergeTime {
            written_ms,
            order_ms: written_ms,
        }
    }

    /// Each partition has the timestamps of its fetched records in seconds, and its end. All was read until second 100. Returns
    /// the timestamps in the order of the merge, until it must wait.
    fn merged(partitions: &[(&[i64], i64)]) -> Vec<i64> {
        let start = PartitionStart {
            read_until_ms: Some(100_000),
            ..PartitionStart::default()
        };
        let mut merge = Merge::new(partitions.iter().map(|_| start));
        let mut fetched = Vec::new();
        for (index, (records, end)) in partitions.iter().enumerate() {
            merge.add_end(index, *end, NOW_MS..NOW_MS);
            fetched.push(records.iter());
        }
        let mut taken = Vec::new();
        loop {
            for (index, records) in fetched.iter_mut().enumerate() {
                if !merge.has_head(index)
                    && let Some(second) = records.next()
                {
                    let time = merge.write_time(index, Some(second * 1_000), NOW_MS);
                    merge.set_head(index, *second, time.in_merge(|| None));
                }
            }
            let Some((index, _)) = merge.oldest(NOW_MS) else {
                return taken;
            };
            taken.extend(merge.take_head(index));
        }
    }

    #[test]
    fn a_backlog_is_merged_by_time_and_an_idle_partition_holds_up_nothing() {
        let order = merged(&[(&[110, 140], 2), (&[], 0), (&[120, 130, 150], 3)]);
        assert_eq!(order, [110, 120, 130, 140, 150]);
    }

    #[test]
    fn no_record_passes_one_that_is_known_to_wait() {
        assert_eq!(merged(&[(&[], 1), (&[120], 1)]), [0; 0]);
        assert_eq!(merged(&[(&[130], 2), (&[120, 999], 2)]), [120, 130]);
    }

    #[test]
    fn a_wrong_timestamp_neither_holds_its_partition_back_nor_moves_other_records() {
        for wrong in [0, 50, 9_999] {
            let order = merged(&[(&[110, wrong, 130, 150], 4), (&[120, 140], 2)]);
            assert_eq!(order, [110, wrong, 120, 130, 140, 150]);
        }
    }

    #[test]
    fn records_that_were_shipped_late_keep_the_order_of_their_timestamps() {
        assert_eq!(merged(&[(&[10, 30], 2), (&[20, 40], 2)]), [10, 20, 30, 40]);
        for later in [20, 95] {
            assert_eq!(merged(&[(&[10], 2), (&[later], 1)]), [10]);
        }
    }

    #[test]
    fn a_stalled_partition_holds_up_nothing_and_its_records_come_apart() {
        let mut merge = Merge::new([PartitionStart::default(); 3].into_iter());
        merge.set_head(2, "present", Some(at(500_000)));
        merge.set_stalled(0, true);
        assert_eq!(merge.oldest(NOW_MS), None);
        merge.set_stalled(1, true);
        merge.set_head(0, "late", Some(at(200_000)));
        merge.set_head(1, "later still", Some(at(100_000)));
        assert_eq!(merge.oldest(NOW_MS), Some((2, &"present")));
        assert_eq!(merge.late_heads(), [1, 0]);
    }

    #[test]
    fn the_markers_at_the_end_of_a_partition_are_skipped() {
        let mut merge = Merge::new([PartitionStart::default(); 2].into_iter());
        merge.add_end(0, 3, NOW_MS..NOW_MS);
        merge.set_head(1, "record", Some(at(500_000)));
        assert_eq!(merge.oldest(NOW_MS), None);
        merge.skip_to(0, 3);
        assert_eq!(merge.oldest(NOW_MS), Some((1, &"record")));
    }

    #[test]
    fn a_partition_whose_end_is_no_longer_sampled_does_not_count_as_idle() {
        for (sampled_ms, is_idle) in [(NOW_MS - TOLERANCE_MS, true), (NOW_MS - 5_000, false)] {
            let mut merge = Merge::new([PartitionStart::default(); 2].into_iter());
            merge.add_end(0, 0, sampled_ms..sampled_ms);
            merge.set_head(1, (), Some(at(NOW_MS)));
            assert_eq!(merge.oldest(NOW_MS).is_some(), is_idle);
        }
    }
}
