//! Tests that each timer that was set fires in time, and that no other timer fires.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Weak,
};

use proptest::prelude::*;
use ranges::RangeBuilder;

use super::*;
use crate::store::{StoreResources, rows::Row};

fn store() -> Arc<Store> {
    let shared = StoreResources::in_memory().unwrap();
    Arc::new(Store::open(&shared, std::path::Path::new("/timers"), "app", 0).unwrap())
}

fn no_timer(_: &[u8]) -> Option<i64> {
    None
}

fn close_epoch(timers: &mut Timers) -> Vec<Row> {
    owned(&timers.close_epoch())
}

fn owned(rows: &Rows) -> Vec<Row> {
    let rows = rows.iter();
    rows.map(|(key, value)| (key.to_vec(), value.map(<[u8]>::to_vec)))
        .collect()
}

fn epoch(timers: Rows) -> TaskEpoch {
    TaskEpoch {
        partition: 0,
        store: Weak::new(),
        rows: Arc::default(),
        timers,
        outputs: Arc::default(),
        next_offset: None,
        records: 0,
        digest: 0,
        class_changes: Vec::new(),
    }
}

/// Writes the staged epoch to the store.
fn commit(timers: &mut Timers, staged: &mut Option<Arc<TaskEpoch>>, position: i64) {
    if let Some(epoch) = staged.take() {
        let rows = owned(&epoch.timers);
        timers.store.apply_rows(&rows, position).unwrap();
        timers.stage(None);
    }
}

/// More timers are due than one call returns, and no other event occurs.
#[test]
fn all_due_timers_are_taken_in_several_calls() {
    let mut timers = Timers::new(store(), no_timer);
    let keys: BTreeSet<Vec<u8>> = (0..25u8).map(|key| vec![key]).collect();
    for key in &keys {
        timers.set(key, 100);
    }
    // Commit the timers and open them again, as after a restart.
    let rows = close_epoch(&mut timers);
    timers.store.apply_rows(&rows, 1).unwrap();
    let mut timers = Timers::new(Arc::clone(&timers.store), no_timer);
    let mut taken = BTreeSet::new();
    for expected in [10, 10, 5, 0] {
        let due = timers.take_due(100, 10).unwrap();
        assert_eq!(due.len(), expected);
        taken.extend(due.into_iter().map(|(_, key)| key));
        assert_eq!(timers.is_due(100), taken.len() < keys.len());
    }
    assert_eq!(taken, keys);
}

/// A search that began with the first timer of the millisecond would make a mass expiry quadratic.
#[test]
fn a_search_goes_on_behind_the_taken_timers_unless_one_is_set_before_them() {
    let rows = [b"b", b"c", b"d", b"e"].map(|key| armed(50, key));
    let mut timers = committed(&rows);
    let take = |timers: &mut Timers| timers.take_due(ms(50), 1).unwrap().remove(0).1;
    assert_eq!([take(&mut timers), take(&mut timers)], [b"b", b"c"]);
    // Only a search from the beginning would find this row.
    timers.store.apply_rows(&[armed(50, b"a")], 2).unwrap();
    assert_eq!(take(&mut timers), b"d");
    timers.set(b"b", ms(50));
    assert_eq!([take(&mut timers), take(&mut timers)], [b"b", b"e"]);
}

#[test]
fn timers_that_were_read_ahead_can_be_cancelled_and_overtaken() {
    let mut timers = committed(&[armed(10, b"a"), armed(30, b"b"), armed(40, b"c")]);
    assert_eq!(timers.take_due(ms(10), 10).unwrap().len(), 1);
    assert_eq!(timers.upcoming.len(), 2);
    timers.cancel(b"b", ms(30));
    timers.set(b"d", ms(35));
    assert_eq!(timers.next_due_ms(), ms(35));
    let expected = [(ms(35), b"d".to_vec()), (ms(40), b"c".to_vec())];
    assert_eq!(timers.take_due(ms(90), 10).unwrap(), expected);
}

#[test]
fn more_timers_than_are_read_ahead_keep_their_order() {
    let mut timers = Timers::new(store(), no_timer);
    assert_eq!(timers.take_due(0, 1).unwrap(), []);
    let timer = |number: usize| {
        let due_ms = i64::try_from(number * 7 % 900).unwrap();
        (due_ms, number.to_string().into_bytes())
    };
    let mut all = Vec::from_iter((0..5 * READ_AHEAD_TIMERS).map(timer));
    all.iter().for_each(|(at_ms, key)| timers.set(key, *at_ms));
    let mut taken = Vec::new();
    while timers.is_due(900) {
        assert!(timers.upcoming.len() <= 2 * READ_AHEAD_TIMERS);
        taken.extend(timers.take_due(900, 300).unwrap());
    }
    all.sort();
    assert!(taken == all);
}

/// If a stale timer changes nothing, its epoch stays open. The timer must still not fire a second time.
#[test]
fn a_taken_timer_is_not_taken_again_in_the_same_epoch() {
    let store = store();
    let row = (row_key(100, b"x").to_vec(), Some(Vec::new()));
    store.apply_rows(&[row], 1).unwrap();
    let mut timers = Timers::new(store, no_timer);
    assert_eq!(timers.take_due(100, 10).unwrap(), [(100, b"x".to_vec())]);
    // Setting an earlier timer makes the next search start before the timer of `x`.
    timers.set(b"y", 50);
    assert_eq!(timers.take_due(100, 10).unwrap(), [(50, b"y".to_vec())]);
    let rows = timers.close_epoch();
    let rows: Vec<_> = rows.iter().collect();
    let (x, y) = (row_key(100, b"x"), row_key(50, b"y"));
    assert_eq!(rows, [(&y[..], None), (&x[..], None)]);
}

/// An object that was updated after the restore has its own timer. Expanding the range must not add a second one.
#[test]
fn a_due_range_skips_objects_that_were_updated_since() {
    let range = range(b"a", b"c", 60);
    let mut timers = committed(&[
        object(b"a", 60),
        object(b"b", 61),
        object(b"c", 50),
        object(b"d", 50),
        armed(50, &range),
    ]);
    assert_eq!(
        timers.take_due(ms(50), 10).unwrap(),
        [(ms(50), b"c".to_vec())]
    );
    let dissolved = (row_key(ms(50), &range).to_vec(), None);
    let expected = [
        (row_key(ms(50), b"c").to_vec(), None),
        dissolved,
        armed(60, b"a"),
    ];
    assert_eq!(close_epoch(&mut timers), expected);
}

/// Timers are taken in order of their due time, even if a timer has no index row of its own yet, but belongs to a
/// range.
#[test]
fn timers_behind_a_range_wait_until_it_is_expanded() {
    let mut timers = committed(&[
        object(b"a", 70),
        object(b"b", 50),
        armed(40, b"x"),
        armed(50, &range(b"a", b"b", 70)),
        armed(60, b"y"),
    ]);
    // One call takes all, because a worker processes records between two calls.
    let due = timers.take_due(ms(90), 10).unwrap();
    let taken: Vec<_> = due.into_iter().map(|(_, key)| key).collect();
    assert_eq!(taken, [b"x", b"b", b"y", b"a"]);
}

/// Reads the timer from the value of a test object, which is one byte, or empty if the object has no timer. Some times
/// are negative.
fn named(row: &[u8]) -> Option<i64> {
    row.first().copied().map(ms)
}

fn ms(value: u8) -> i64 {
    i64::from(value) - 5
}

fn object(key: &[u8], value: u8) -> Row {
    (store::row_key(OBJECT, key), Some(vec![value]))
}

fn armed(value: u8, key: &[u8]) -> Row {
    (row_key(ms(value), key).to_vec(), Some(Vec::new()))
}

/// The key of the timer of a range.
fn range(first: &[u8], last: &[u8], until: u8) -> Vec<u8> {
    let until_ms = ms(until);
    let range = KeyRange {
        first,
        last,
        until_ms,
    };
    range.key()
}

/// Timers of a store with these rows.
fn committed(rows: &[Row]) -> Timers {
    let store = store();
    store.apply_rows(rows, 1).unwrap();
    Timers::new(store, named)
}

proptest! {
    /// Restores leave overlapping ranges in the store, and objects are updated afterwards. In every sequence of steps,
    /// the timer of each object is taken as soon as it is due, and never earlier.
    #[test]
    fn the_timers_of_objects_are_taken_when_they_are_due(
        restored in proptest::collection::vec(
            proptest::collection::btree_map(0..40_u8, proptest::option::of(0..100_u8), 1..20), 1..4),
        steps in proptest::collection::vec((0..20_u8, 0..40_u8, proptest::option::of(0..100_u8), 0..5_u8), 1..30),
        limit in 1..8_usize,
    ) {
        let store = store();
        let mut objects = BTreeMap::new();
        let mut position = 0;
        let row = |key: u8, value: Option<u8>| (store::row_key(OBJECT, &[key]), Some(Vec::from_iter(value)));
        for rows in restored {
            let mut ranges = RangeBuilder::default();
            for (place, (key, value)) in (0..).zip(&rows) {
                value.iter().for_each(|value| ranges.add(place, std::slice::from_ref(key), ms(*value)));
            }
            let ranges = ranges.rows().into_iter().map(|key| (key.to_vec(), Some(Vec::new())));
            let rows_and_ranges: Vec<Row> = rows.iter().map(|(key, value)| row(*key, *value)).chain(ranges).collect();
            position += 1;
            store.apply_rows(&rows_and_ranges, position).unwrap();
            objects.extend(rows);
        }
        let mut timers = Timers::new(Arc::clone(&store), named);
        let mut staged = None;
        let mut now_ms = 0;
        for (wait_ms, key, value, what) in steps.into_iter().chain([(100, 0, None, 4)]) {
            now_ms += i64::from(wait_ms);
            while timers.is_due(now_ms) {
                for (due_ms, key) in timers.take_due(now_ms, limit).unwrap() {
                    prop_assert!(due_ms <= now_ms);
                    // An object whose current timer fires has no timer any more.
                    if objects[&key[0]].is_some_and(|value| ms(value).max(0) == due_ms) {
                        objects.insert(key[0], None);
                        position += 1;
                        store.apply_rows(&[row(key[0], None)], position).unwrap();
                    }
                }
            }
            let mut late = objects.values().flatten().filter(|value| ms(**value) <= now_ms);
            prop_assert_eq!(late.next(), None);
            match what {
                // The object is updated.
                0 | 1 => {
                    let before = objects.insert(key, value).flatten();
                    before.iter().for_each(|value| timers.cancel(&[key], ms(*value)));
                    value.iter().for_each(|value| timers.set(&[key], ms(*value)));
                    position += 1;
                    store.apply_rows(&[row(key, value)], position).unwrap();
                }
                // The epoch is closed; it stays in memory until it is committed.
                2 => {
                    position += 1;
                    commit(&mut timers, &mut staged, position);
                    let epoch = Arc::new(epoch(timers.close_epoch()));
                    timers.stage(Some(Arc::clone(&epoch)));
                    staged = Some(epoch);
                }
                // The closed epoch is committed.
                3 => {
                    position += 1;
                    commit(&mut timers, &mut staged, position);
                }
                // Everything is committed, and a new owner opens the store.
                _ => {
                    position += 2;
                    commit(&mut timers, &mut staged, position - 1);
                    store.apply_rows(&close_epoch(&mut timers), position).unwrap();
                    timers = Timers::new(Arc::clone(&store), named);
                }
            }
        }
    }
}
