//! Notes the objects whose records have taken several ways, and have overtaken each other. Times are in ms since 1970.
//!
//! The outcome then depends on more than the model knows: on the object's incident, and on records that were ignored or rejected.

use std::collections::HashMap;

/// An overtaken copy can change an object's states in this many rounds, including its own.
const ROUNDS: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct Overtaking {
    round: u32,
    objects: HashMap<String, Ways>,
}

#[derive(Debug, Default)]
struct Ways {
    has_direct_records: bool,
    /// The latest time at which one of its records was written.
    written_ms: i64,
    /// The last round in which a copy was overtaken.
    overtaken_in: Option<u32>,
}

impl Overtaking {
    pub(super) fn begin_round(&mut self) {
        self.round += 1;
    }

    /// Takes each record of an object's partition that has its id as the key. A copy has an `original_ms`.
    pub(super) fn add(&mut self, id: String, arrived_ms: i64, original_ms: Option<i64>) {
        let ways = self.objects.entry(id).or_default();
        ways.has_direct_records |= original_ms.is_none();
        if ways.has_direct_records && original_ms.is_some_and(|at_ms| at_ms < ways.written_ms) {
            ways.overtaken_in = Some(self.round);
        }
        ways.written_ms = ways.written_ms.max(original_ms.unwrap_or(arrived_ms));
    }

    pub(super) fn is_recent(&self, id: &str) -> bool {
        let round = self.objects.get(id).and_then(|ways| ways.overtaken_in);
        round.is_some_and(|round| self.round < round + ROUNDS)
    }
}

#[test]
fn only_a_direct_record_lets_copies_be_overtaken() {
    type Case<'a> = (&'a [(i64, Option<i64>)], bool);
    let cases: [Case<'_>; 3] = [
        (&[(10, None), (20, Some(15))], false),
        (&[(20, Some(15)), (20, Some(14))], false),
        (&[(10, None), (20, Some(9))], true),
    ];
    for (records, expected) in cases {
        let mut all = Overtaking::default();
        for (arrived_ms, original_ms) in records {
            all.add("shop".to_owned(), *arrived_ms, *original_ms);
        }
        assert_eq!(all.is_recent("shop"), expected, "{records:?}");
        (0..ROUNDS).for_each(|_| all.begin_round());
        assert!(!all.is_recent("shop"));
    }
}
