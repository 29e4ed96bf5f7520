use proptest::prelude::*;

use super::*;

/// A partition with these records, which ends after the last one.
struct Log(Vec<Bookmark>);

impl PartitionLog for Log {
    fn offsets(&mut self) -> Result<Range<i64>> {
        let start = self.0.first().map_or(0, |first| first.offset);
        Ok(start..self.0.last().map_or(0, |last| last.offset + 1))
    }

    fn first_since(&mut self, timestamp_ms: i64) -> Result<Option<i64>> {
        let found = self.0.iter().find(|r| r.timestamp_ms >= timestamp_ms);
        Ok(found.map(|record| record.offset))
    }

    fn first_from(&mut self, offset: i64) -> Result<Option<Bookmark>> {
        assert!(self.offsets()?.contains(&offset), "Kafka refuses {offset}");
        Ok(self.0.iter().find(|r| r.offset >= offset).copied())
    }
}

/// The time at which the last processed record was read.
const READ_AT_MS: i64 = 1_000;

fn record(offset: i64, leader_epoch: i32, timestamp_ms: i64, hash: u64) -> Bookmark {
    Bookmark {
        offset,
        leader_epoch,
        timestamp_ms,
        read_at_ms: READ_AT_MS,
        hash,
    }
}

/// Appends a record for each gap. Markers of transactions leave such gaps between offsets.
fn append(log: &mut Vec<Bookmark>, gaps: &[i64], epoch: i32, timestamp_ms: i64, hash: u64) {
    for gap in gaps {
        let offset = log.last().map_or(0, |last| last.offset + 1) + gap;
        log.push(record(offset, epoch, timestamp_ms, hash));
    }
}

fn gaps(least: usize) -> impl Strategy<Value = Vec<i64>> {
    proptest::collection::vec(0..3_i64, least..20)
}

proptest! {
    #[test]
    fn after_a_cut_exactly_the_new_records_are_read(
        kept in gaps(0),
        lost in gaps(1),
        new in gaps(0),
        // A later leader with a producer whose clock is behind, or epochs that began again.
        (epoch, timestamp_ms) in prop_oneof![Just((6, 1)), Just((0, READ_AT_MS + 1))],
    ) {
        let mut log = Vec::new();
        append(&mut log, &kept, 5, 100, 1);
        let mut before = log.clone();
        append(&mut before, &lost, 5, 200, 2);
        append(&mut log, &new, epoch, timestamp_ms, 3);
        let resume = after_cut(&mut Log(log.clone()), before.last().unwrap()).unwrap();
        let (old, unread) = log.split_at(kept.len());
        prop_assert!(old.iter().all(|record| record.offset < resume.next));
        prop_assert!(unread.iter().all(|record| record.offset >= resume.next));
        prop_assert_eq!(resume.last, old.last().copied());
    }
}

#[test]
fn a_log_that_still_has_the_record_goes_on_after_it() {
    let last = record(1, 5, 100, 2);
    // The first record comes from a clock that is ahead.
    let mut log = Log(vec![record(0, 5, 9_000, 1), last, record(2, 6, 100, 3)]);
    assert_eq!(after_cut(&mut log, &last).unwrap().next, 2);
}

#[test]
fn a_record_is_found_in_a_copy_by_time_and_hash() {
    let last = record(500, 5, 100, 7);
    // The timestamps and hashes of the copy's records, and the offset at which to continue.
    type Case<'a> = (&'a [(i64, u64)], Option<i64>);
    let cases: [Case<'_>; 8] = [
        (&[(90, 1), (100, 2), (100, 7), (100, 3)], Some(3)),
        // An earlier record has the same content.
        (&[(90, 7), (100, 7), (110, 7)], Some(2)),
        // The brokers of the copy have set new timestamps.
        (&[(2_000, 1), (2_000, 7), (2_001, 2)], Some(2)),
        // An agent has written to the copy before the mirror had finished.
        (&[(90, 1), (2_000, 2), (100, 7)], Some(1)),
        // Retention had deleted the record before the copy was made.
        (&[(110, 1), (120, 2)], Some(0)),
        (&[], Some(0)),
        // The mirror has not reached the record, and agents may have written others since.
        (&[(90, 1)], None),
        (&[(90, 1), (120, 2)], None),
    ];
    for (records, expected) in cases {
        let records = records.iter().zip(0..);
        let records = records.map(|((ms, hash), offset)| record(offset, 0, *ms, *hash));
        let mut log = Log(records.collect());
        let next = match in_copy(&mut log, &last, 0).unwrap() {
            CopySearch::Found(resume) => Some(resume.next),
            CopySearch::Missing { searched_to } => {
                // The search goes on when the record arrives.
                let end = log.offsets().unwrap().end;
                log.0.push(record(end, 0, 100, 7));
                let again = in_copy(&mut log, &last, searched_to).unwrap();
                assert!(matches!(again, CopySearch::Found(found) if found.next == end + 1));
                None
            }
        };
        assert_eq!(next, expected, "{:?}", log.0);
    }
}
