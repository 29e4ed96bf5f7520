//! A sparse index of the incidents topic, in memory. It divides each partition into blocks of records, and knows for each
//! block when its incidents began. A request then reads only the blocks that can have its incidents. This code is pure.

use std::{
    collections::BTreeMap,
    ops::{Range, RangeInclusive},
};

/// Number of offsets in a block.
const BLOCK_OFFSETS: i64 = 500;

#[derive(Debug)]
struct Block {
    offsets: Range<i64>,
    /// The earliest and the latest beginning of the incidents with a record in this block, in ms since 1970.
    first_ms: i64,
    last_ms: i64,
}

/// The blocks of each partition, in the order of their offsets.
#[derive(Debug, Default)]
pub(super) struct ArchiveIndex(BTreeMap<i32, Vec<Block>>);

impl ArchiveIndex {
    /// Adds the next record of a partition. It belongs to an incident that began at `began_ms`.
    pub(super) fn add(&mut self, partition: i32, offset: i64, began_ms: i64) {
        let blocks = self.0.entry(partition).or_default();
        // Offsets go back if the topic was created again, or has lost its end.
        while blocks.pop_if(|last| last.offsets.start >= offset).is_some() {}
        match blocks.last_mut() {
            Some(last) if offset < last.offsets.start + BLOCK_OFFSETS => {
                last.offsets.end = offset + 1;
                last.first_ms = last.first_ms.min(began_ms);
                last.last_ms = last.last_ms.max(began_ms);
            }
            _ => blocks.push(Block {
                offsets: offset..offset + 1,
                first_ms: began_ms,
                last_ms: began_ms,
            }),
        }
    }

    fn blocks(&self, partition: i32, from: i64) -> &[Block] {
        let blocks = self.0.get(&partition).map_or(&[][..], Vec::as_slice);
        &blocks[blocks.partition_point(|block| block.offsets.end <= from)..]
    }

    /// The offsets from `from` on that can have records of incidents which began in `began_ms`. The last range has no
    /// end: it is the part of the partition that the index has not seen yet.
    pub(super) fn offsets(
        &self,
        partition: i32,
        from: i64,
        began_ms: &RangeInclusive<i64>,
    ) -> Vec<Range<i64>> {
        let blocks = self.blocks(partition, from);
        let unseen = blocks.last().map_or(from, |last| last.offsets.end)..i64::MAX;
        let overlaps = |block: &&Block| {
            block.first_ms <= *began_ms.end() && block.last_ms >= *began_ms.start()
        };
        let found = blocks.iter().filter(overlaps);
        let mut ranges: Vec<Range<i64>> = Vec::new();
        for next in found.map(|block| block.offsets.clone()).chain([unseen]) {
            match ranges.last_mut() {
                // Reading a small gap is cheaper than another request to Kafka.
                Some(last) if next.start - last.end < BLOCK_OFFSETS => last.end = next.end,
                _ => ranges.push(next.start.max(from)..next.end),
            }
        }
        ranges
    }

    /// Divides the time up to `until_ms` into spans, the newest first. The first span has about one block, and each
    /// further one twice as many. `from` has the first offset of each partition that matters.
    pub(super) fn spans(
        &self,
        from: &BTreeMap<i32, i64>,
        mut until_ms: i64,
    ) -> Vec<RangeInclusive<i64>> {
        let blocks = from.iter().flat_map(|(p, from)| self.blocks(*p, *from));
        let ends = blocks.map(|block| block.last_ms);
        let mut ends: Vec<i64> = ends.filter(|ms| *ms < until_ms).collect();
        ends.sort_unstable_by(|a, b| b.cmp(a));
        let (mut spans, mut count) = (Vec::new(), 1);
        while let Some(&end_ms) = ends.get(count) {
            if end_ms < until_ms {
                spans.push(end_ms + 1..=until_ms);
                until_ms = end_ms;
            }
            count = 2 * count + 1;
        }
        spans.push(i64::MIN..=until_ms);
        spans
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One incident begins each second, and ends 100 s later. Returns the beginning for each offset.
    fn archive(incidents: i64) -> (Vec<i64>, ArchiveIndex) {
        let began = (0..incidents).flat_map(|n| [n * 1_000, (n - 100).max(0) * 1_000]);
        let (records, mut index) = (Vec::from_iter(began), ArchiveIndex::default());
        for (offset, began_ms) in (0..).zip(&records) {
            index.add(0, offset, *began_ms);
        }
        (records, index)
    }

    /// How many records are read for this span. Checks that they include all records of its incidents.
    fn cost(records: &[i64], index: &ArchiveIndex, span: &RangeInclusive<i64>) -> i64 {
        let ranges = index.offsets(0, 0, span);
        for (offset, _) in (0..).zip(records).filter(|(_, ms)| span.contains(ms)) {
            assert!(ranges.iter().any(|range| range.contains(&offset)));
        }
        let end = i64::try_from(records.len()).unwrap();
        ranges.iter().map(|r| r.end.min(end) - r.start).sum()
    }

    #[test]
    fn later_and_earlier_incidents_are_not_read() {
        let costs = [10_000, 1_000_000].map(|incidents| {
            let (records, index) = archive(incidents);
            let first_span = |until_ms| index.spans(&[(0, 0)].into(), until_ms).swap_remove(0);
            let spans = [first_span(i64::MAX), first_span(5_000_000), 7_000..=7_000];
            spans.map(|span| cost(&records, &index, &span))
        });
        assert_eq!(costs[0], costs[1]);
        assert!(costs[0].iter().all(|cost| *cost <= 1_500), "{costs:?}");
    }

    #[test]
    fn the_spans_have_each_time_once() {
        let (mut records, index) = archive(10_000);
        // The index has not seen this late end of an early incident yet.
        records.push(3_000);
        let mut until_ms = Some(9_000_000);
        for span in index.spans(&[(0, 0)].into(), 9_000_000) {
            assert_eq!(Some(*span.end()), until_ms);
            until_ms = span.start().checked_sub(1);
            cost(&records, &index, &span);
        }
        assert_eq!(until_ms, None);
    }

    #[test]
    fn a_new_topic_replaces_the_blocks() {
        let (_, mut index) = archive(10_000);
        index.add(0, 0, 20_000_000);
        assert_eq!(index.blocks(0, 0).len(), 1);
        assert_eq!(index.offsets(0, 0, &(0..=0))[0], 1..i64::MAX);
    }
}
