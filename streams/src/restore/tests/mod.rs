//! Tests that restore a store from a changelog in memory, with crashes at any point.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use proptest::prelude::*;

use super::{
    bulk_load::BufferPool,
    partitions::BorrowedStore,
    progress::RestorePhase,
    reader::{ChangelogReader, NEARLY_READ, RestoreMode},
};
use crate::{
    store::{Store, StoreResources, tests::crash},
    task::timers::{parse, ranges::KeyRange, row_key},
};

mod bulk_load;
mod digest_check;

#[test]
fn other_stores_do_not_wait_for_the_last_records() {
    let dir = tempfile::tempdir().unwrap();
    let end = NEARLY_READ + 2;
    let mut reader = reader(open(dir.path()), RestoreMode::RESTORE, true, end);
    let now = Instant::now();
    assert!(reader.is_bulk_loading(now));
    reader.add(0, Some(&key(1)), Some(b"1"), now).unwrap();
    assert!(reader.is_bulk_loading(now));
    reader.add(1, Some(&key(2)), Some(b"2"), now).unwrap();
    assert!(!reader.is_bulk_loading(now));
}

/// What a changelog has at one offset: the key and value of a row, or `None` for a transaction marker.
type Offset = Option<(u8, Option<u8>)>;

fn open(dir: &Path) -> Arc<Store> {
    let shared = StoreResources::on_disk(1 << 20);
    Arc::new(Store::open(&shared, dir, "app", 0).unwrap())
}

fn key(number: u8) -> Vec<u8> {
    vec![b'o', number]
}

/// Most values have a timer. There are few different times, so that timers repeat.
fn timer_of(row: &[u8]) -> Option<i64> {
    Some(i64::from(row[0] % 7)).filter(|ms| *ms > 0)
}

/// The timers in the index, and the timers of all values. A timer that is covered by a range counts as indexed.
fn timers(store: &Store) -> [BTreeSet<Vec<u8>>; 2] {
    let (mut indexed, mut ranges) = (BTreeSet::new(), Vec::new());
    let index = |row: &[u8], _: &[u8]| {
        match KeyRange::of(&row[9..]) {
            Some(_) => ranges.push(row.to_vec()),
            None => drop(indexed.insert(row.to_vec())),
        }
        true
    };
    store.scan(b"t", index).unwrap();
    let content = content(store).into_iter();
    let named = content.filter_map(|(key, row)| Some(row_key(timer_of(&row)?, &key[1..]).to_vec()));
    let named: BTreeSet<Vec<u8>> = named.collect();
    let wakes = |row: &[u8], timer: &[u8]| {
        let (due_ms, key) = parse(timer).unwrap();
        let (from_ms, range) = parse(row).unwrap();
        let range = KeyRange::of(range).unwrap();
        let is_of_it = range.first <= key && key <= range.last;
        is_of_it && (from_ms..=range.until_ms).contains(&due_ms)
    };
    let is_woken = |timer: &&Vec<u8>| ranges.iter().any(|row| wakes(row, timer));
    indexed.extend(named.iter().filter(is_woken).cloned());
    [indexed, named]
}

fn content(store: &Store) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut rows = BTreeMap::new();
    store
        .scan(b"o", |key, value| {
            rows.insert(key.to_vec(), value.to_vec());
            true
        })
        .unwrap();
    rows
}

fn model(changelog: &[Offset]) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut rows = BTreeMap::new();
    for (number, value) in changelog.iter().flatten() {
        match value {
            Some(value) => rows.insert(key(*number), vec![*value]),
            None => rows.remove(&key(*number)),
        };
    }
    rows
}

fn reader(store: Arc<Store>, mode: RestoreMode, bulk_load: bool, end: i64) -> ChangelogReader {
    let mut reader =
        ChangelogReader::new(store, mode, timer_of, Instant::now(), BufferPool::default()).unwrap();
    let unverified = reader.store.unverified_offset().unwrap();
    let now = Instant::now();
    reader.start(reader.position(), unverified, end, bulk_load, now);
    reader
}

/// Reads from the reader's position up to `to`, like the restorer.
fn read(reader: &mut ChangelogReader, changelog: &[Offset], to: usize) {
    let from = usize::try_from(reader.position()).unwrap();
    for (offset, row) in changelog.iter().enumerate().take(to).skip(from) {
        if let Some((number, value)) = row {
            let value = value.map(|v| vec![v]);
            let offset = i64::try_from(offset).unwrap();
            let now = Instant::now();
            reader
                .add(offset, Some(&key(*number)), value.as_deref(), now)
                .unwrap();
        }
    }
    if to == changelog.len() {
        reader.reached_end(i64::try_from(to).unwrap());
    }
}

#[derive(Debug, Clone)]
enum Step {
    /// Reads this number of offsets.
    Read(u8),
    Write,
    WriteInBackground,
    Flush,
    /// Loses everything in memory.
    Crash,
    /// Closes and opens the store.
    Reopen,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (1..60_u8).prop_map(Step::Read),
        3 => Just(Step::Write),
        2 => Just(Step::WriteInBackground),
        1 => Just(Step::Flush),
        1 => Just(Step::Crash),
        1 => Just(Step::Reopen),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]
    #[test]
    fn an_interrupted_restore_has_the_right_rows(
        changelog in proptest::collection::vec(
            prop_oneof![
                1 => Just(None),
                9 => (0..40_u8, proptest::option::weighted(0.7, any::<u8>())).prop_map(Some),
            ],
            0..300,
        ),
        steps in proptest::collection::vec((step(), any::<bool>()), 0..25),
    ) {
        let end = i64::try_from(changelog.len()).unwrap();
        let mut dir = tempfile::tempdir().unwrap();
        let mut now = reader(open(dir.path()), RestoreMode::RESTORE, true, end);
        for (step, bulk_load) in steps {
            match step {
                Step::Read(count) => {
                    let to = usize::try_from(now.position()).unwrap() + usize::from(count);
                    read(&mut now, &changelog, to.min(changelog.len()));
                }
                Step::Write => drop(now.write().unwrap()),
                Step::WriteInBackground => drop(now.write_in_background().unwrap()),
                Step::Flush => now.store.flush().unwrap(),
                Step::Crash => {
                    // The folder cannot be copied while a thread writes into it.
                    while now.writing_bytes() > 0 && !now.is_due(Instant::now()) {
                        std::thread::yield_now();
                    }
                    let left = crash(&now.store);
                    drop(now);
                    dir = left;
                    now = reader(open(dir.path()), RestoreMode::RESTORE, bulk_load, end);
                }
                Step::Reopen => {
                    now.write().unwrap();
                    drop(now);
                    now = reader(open(dir.path()), RestoreMode::RESTORE, bulk_load, end);
                }
            }
            prop_assert!(now.store.position().unwrap() <= now.position());
        }
        now.set_restore_end(end);
        read(&mut now, &changelog, changelog.len());
        now.write().unwrap();
        prop_assert!(now.is_complete());
        prop_assert_eq!(now.store.position().unwrap(), end);
        prop_assert_eq!(content(&now.store), model(&changelog));
        let [indexed, named] = timers(&now.store);
        prop_assert!(indexed.is_superset(&named), "{indexed:?}, {named:?}");
    }

    /// A standby can run for months, so replaced timers must not accumulate.
    #[test]
    fn a_store_that_is_followed_has_the_timers_that_its_values_name(
        changelog in proptest::collection::vec(
            (0..10_u8, proptest::option::weighted(0.8, any::<u8>())).prop_map(Some),
            1..100,
        ),
        bulk_load in any::<bool>(),
        cut in 0..100_usize,
        write_each in 1..20_usize,
    ) {
        let dir = tempfile::tempdir().unwrap();
        let cut = cut.min(changelog.len());
        let end = i64::try_from(cut).unwrap();
        let mut reader = reader(open(dir.path()), RestoreMode::Follow, bulk_load, end);
        // Read everything up to `cut` at once, and the rest in small steps.
        read(&mut reader, &changelog[..cut], cut);
        reader.write().unwrap();
        for to in (cut..changelog.len()).step_by(write_each).chain([changelog.len()]) {
            read(&mut reader, &changelog[..to], to);
            reader.write().unwrap();
            let [indexed, named] = timers(&reader.store);
            prop_assert_eq!(indexed, named);
        }
        prop_assert_eq!(content(&reader.store), model(&changelog));
    }
}

#[test]
fn a_standby_is_restored_from_its_position() {
    let changelog: Vec<Offset> = (0..100).map(|n| Some((n % 10, Some(n)))).collect();
    let dir = tempfile::tempdir().unwrap();
    let mut reader = reader(open(dir.path()), RestoreMode::Follow, false, 60);
    read(&mut reader, &changelog[..60], 60);
    assert_eq!(reader.progress().lag(), Some(0));
    reader.set_known_end(70);
    assert_eq!(
        reader.progress().lag(),
        Some(0),
        "open transactions are no lag"
    );
    assert!(!reader.is_complete(), "a standby is never complete");

    reader.set_mode(RestoreMode::RESTORE, Instant::now());
    assert_eq!(reader.progress().phase, RestorePhase::Restoring);
    assert_eq!((reader.position(), reader.progress().restored), (60, 0));
    assert!(!reader.is_complete(), "the end is not known yet");
    reader.set_restore_end(100);
    assert!(!reader.is_complete());
    read(&mut reader, &changelog, 100);
    assert!(reader.is_complete());
    assert_eq!(reader.progress().restored, 40);
    reader.write().unwrap();
    assert_eq!(content(&reader.store), model(&changelog));
    // Setting the same mode again changes nothing.
    reader.set_mode(RestoreMode::RESTORE, Instant::now());
    assert!(reader.is_complete());
}

#[test]
fn ignores_records_that_cannot_be_rows() {
    let dir = tempfile::tempdir().unwrap();
    let mut reader = reader(open(dir.path()), RestoreMode::RESTORE, false, 3);
    let now = Instant::now();
    reader.add(0, Some(&key(1)), Some(&[1]), now).unwrap();
    // Ignored, because the key belongs to a store's metadata.
    let position = 99_i64.to_be_bytes();
    reader
        .add(1, Some(b"\0position"), Some(&position), now)
        .unwrap();
    reader.add(2, None, Some(&[1]), now).unwrap();
    // Ignored, because timers are derived from values.
    reader
        .add(3, Some(&row_key(5, b"x")), Some(&[]), now)
        .unwrap();
    reader.reached_end(4);
    reader.write().unwrap();
    let [indexed, named] = timers(&reader.store);
    assert_eq!(indexed, named);
    assert_eq!(reader.store.position().unwrap(), 4);
    assert_eq!(content(&reader.store).len(), 1);
}

#[test]
fn a_store_is_complete_once_all_rows_are_written() {
    let dir = tempfile::tempdir().unwrap();
    let mut reader = reader(open(dir.path()), RestoreMode::Follow, false, 2);
    read(&mut reader, &[Some((1, Some(1))), None], 2);
    reader.note_complete(1000);
    assert_eq!(reader.store.complete_ms(), None, "a row is not written yet");
    reader.write().unwrap();
    reader.note_complete(2000);
    assert_eq!(reader.store.complete_ms(), Some(2000));
    // The time is not updated again, because the end of the changelog may have moved since.
    reader.note_complete(3000);
    assert_eq!(reader.store.complete_ms(), Some(2000));
}

#[test]
fn a_borrowed_store_was_complete_at_the_check_before_its_last_commit() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.complete_at(1000);
    let mut borrowed = BorrowedStore::new(&store, 0, 1000);
    borrowed.check(&store, 2000).unwrap();
    assert_eq!(store.complete_ms(), Some(1000), "there was no commit");
    store.apply_rows(&[], 7).unwrap();
    // The check can come long after the commit, for example if the machine was suspended.
    borrowed.check(&store, 90_000_000).unwrap();
    assert_eq!(store.complete_ms(), Some(2000));
    store.apply_rows(&[], 9).unwrap();
    borrowed.check(&store, 90_001_000).unwrap();
    assert_eq!(store.complete_ms(), Some(90_000_000));
}
