//! Checks that a store has the rows that were written, no matter which of them are in memory or on disk.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::store::memtable::Checkpoint;

#[derive(Debug, Clone)]
enum Step {
    /// Adds rows. `true` if this instance has written them to the changelog, `false` if it has read them there.
    Apply(Vec<(u8, Option<u8>)>, bool),
    /// Writes the rows in memory to RocksDB.
    Push,
    /// Flushes the store to disk.
    Flush,
    /// Ingests sorted rows.
    Ingest(BTreeMap<u8, Option<u8>>),
    /// Closes the store and opens it again.
    Close,
    Crash,
}

fn step() -> impl Strategy<Value = Step> {
    let key = 0..12_u8;
    let rows = proptest::collection::vec((key.clone(), any::<Option<u8>>()), 0..6);
    let table = proptest::collection::btree_map(key, any::<Option<u8>>(), 0..6);
    prop_oneof![
        6 => (rows, any::<bool>()).prop_map(|(rows, written)| Step::Apply(rows, written)),
        2 => Just(Step::Push),
        1 => Just(Step::Flush),
        1 => table.prop_map(Step::Ingest),
        1 => Just(Step::Close),
        1 => Just(Step::Crash),
    ]
}

#[derive(Debug, Clone, Default, PartialEq)]
struct Content {
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    position: i64,
    unverified: Option<i64>,
    digest: Option<u64>,
}

fn content(store: &Store) -> Content {
    let mut rows = BTreeMap::new();
    let add = |key: &[u8], value: &[u8]| rows.insert(key.to_vec(), value.to_vec()).is_none();
    store.scan(b"o", add).unwrap();
    // Lookups of single rows use other code than scans, and must return the same rows.
    for key in 0..12 {
        let key = [b'o', key];
        assert_eq!(store.get(&key).unwrap().as_ref(), rows.get(&key[..]));
    }
    Content {
        rows,
        position: store.position().unwrap(),
        unverified: store.unverified_offset().unwrap(),
        digest: store.known_digest().unwrap(),
    }
}

/// Repeats the number as often as its value, so that values have different lengths.
fn value(value: u8) -> Vec<u8> {
    vec![value; usize::from(value)]
}

fn put(model: &mut Content, rows: impl IntoIterator<Item = (u8, Option<u8>)>) -> Vec<Row> {
    let row = |(key, new): (u8, Option<u8>)| {
        let key = vec![b'o', key];
        match new {
            Some(new) => drop(model.rows.insert(key.clone(), value(new))),
            None => drop(model.rows.remove(&key)),
        }
        (key, new.map(value))
    };
    rows.into_iter().map(row).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn a_store_has_what_was_written(
        steps in proptest::collection::vec(step(), 1..30),
        roomy in any::<bool>(),
    ) {
        // With little memory, rows go to RocksDB at once.
        let shared = StoreResources::on_disk(if roomy { 1 << 20 } else { 1 << 10 });
        let mut dir = tempfile::tempdir().unwrap();
        let open = |dir: &tempfile::TempDir| Store::open(&shared, dir.path(), "app", 0).unwrap();
        let mut store = open(&dir);
        let mut model = Content { digest: Some(0), ..Content::default() };
        let mut on_disk = model.clone();
        for step in steps {
            match step {
                Step::Apply(rows, written) => {
                    model.position += 2;
                    let rows = put(&mut model, rows);
                    let rows = rows.iter().map(|(key, value)| (&key[..], value.as_deref()));
                    let checkpoint = Checkpoint {
                        position: model.position,
                        written: written.then_some(model.position),
                        digest: written.then_some(7),
                    };
                    store.put(rows, checkpoint, |_| {}); store.flush_if_full().unwrap();
                    model.unverified = written.then_some(model.position - 1);
                    model.digest = checkpoint.digest;
                }
                Step::Push => store.write_memtables().unwrap(),
                Step::Flush => {
                    store.flush().unwrap();
                    on_disk = model.clone();
                }
                Step::Ingest(rows) => {
                    model.position += 2;
                    let rows = put(&mut model, rows);
                    let rows = rows.iter().map(|(key, value)| (&key[..], value.as_deref()));
                    store.ingest(rows, model.position).unwrap();
                    (model.unverified, model.digest) = (None, None);
                    on_disk = model.clone();
                }
                Step::Close => {
                    drop(store);
                    store = open(&dir);
                    on_disk = model.clone();
                }
                Step::Crash => {
                    dir = crash(&store);
                    drop(store);
                    store = open(&dir);
                    let left = content(&store);
                    // RocksDB may have flushed rows by itself, but always all rows of a step together.
                    prop_assert!(left.position >= on_disk.position);
                    if left.position == on_disk.position {
                        prop_assert_eq!(&left, &on_disk);
                    }
                    (model, on_disk) = (left.clone(), left);
                }
            }
            prop_assert_eq!(&content(&store), &model);
            for key in 0..12 {
                let key = [b'o', key];
                prop_assert_eq!(store.get(&key).unwrap(), model.rows.get(&key[..]).cloned());
            }
        }
    }
}

#[test]
fn many_rows_are_on_disk_once_they_have_left_memory() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(&shared(), dir.path(), "app", 0).unwrap();
    store.complete_at(5);
    let rows: Vec<Row> = (0..2_000)
        .map(|i| row(&format!("{i:04}"), Some("1")))
        .collect();
    store.apply_rows(&rows, 2_000).unwrap();
    store.apply_rows(&[row("0007", None)], 2_002).unwrap();
    store.write_memtables().unwrap();
    store.apply_rows(&[row("0008", None)], 2_004).unwrap();
    assert_eq!(content(&store).rows.len(), 1_998);
    let crashed = crash(&store);
    let store = Store::open(&shared(), crashed.path(), "app", 0).unwrap();
    assert_eq!(store.position().unwrap(), 2_002);
    assert_eq!(store.complete_ms(), Some(5));
    assert_eq!(content(&store).rows.len(), 1_999);
}

#[test]
fn an_idle_store_with_many_rows_makes_room_for_others() {
    let dir = tempfile::tempdir().unwrap();
    // About 5.3 MiB for rows, 1.8 MiB for each store.
    let shared = StoreResources::on_disk(8 << 20);
    let open = |directory: &Path, partition| Store::open(&shared, directory, "app", partition);
    let stores = [0, 1, 2].map(|partition| open(dir.path(), partition).unwrap());
    let [little, quiet, busy] = &stores;
    let on_disk = |partition: u32| {
        let crashed = crash(&stores[partition as usize]);
        let store = open(crashed.path(), partition).unwrap();
        store.position().unwrap()
    };
    let many = row("many", Some(&"x".repeat(1_600 << 10)));
    little.apply_rows(&[row("one", Some("x"))], 1).unwrap();
    quiet.apply_rows(std::slice::from_ref(&many), 1).unwrap();
    for store in [little, quiet].repeat(3) {
        store.flush_if_due().unwrap();
    }
    assert_eq!([0, 1].map(on_disk), [0, 0], "there is room");
    busy.apply_rows(&[many], 1).unwrap();
    for store in [little, busy, busy, quiet] {
        store.flush_if_due().unwrap();
    }
    assert_eq!([0, 1, 2].map(on_disk), [0, 1, 0]);
}

/// Reads and replaces all rows in turn, five times, and flushes after each turn. Returns the percentage of the last turn's reads that memory has answered.
fn in_turns(store: &Store, objects: usize) -> usize {
    let mut hits = 0;
    for turn in 0..5_u8 {
        hits = 0;
        for first in (0..objects).step_by(100) {
            let keys = (first..first + 100).map(|at| row_key(OBJECT, &at.to_be_bytes()));
            let rows = Vec::from_iter(keys.map(|key| (key, Some(vec![turn; 2_000]))));
            for (key, _) in &rows {
                hits += usize::from(matches!(
                    store.memtables().object(hash_of_row(key), key),
                    MemtableLookup::InMemory(_)
                ));
                assert!(
                    store.get(key).unwrap() == turn.checked_sub(1).map(|last| vec![last; 2_000])
                );
            }
            store.apply_rows(&rows, 1).unwrap();
        }
        store.flush().unwrap();
    }
    100 * hits / objects
}

#[test]
fn memory_keeps_most_rows_even_if_they_do_not_all_fit() {
    // There is room for about 7,700 rows.
    for (objects, hits) in [(5_000, 99..=100), (8_500, 70..=95), (11_000, 40..=70)] {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(&StoreResources::on_disk(24 << 20), dir.path(), "app", 0).unwrap();
        let found = in_turns(&store, objects);
        assert!(hits.contains(&found), "{objects} objects: {found} %");
    }
}

#[test]
fn the_flush_schedule_learns_of_objects_their_changes_and_idleness() {
    let mut tables = Memtables::new(memory::MemoryPool::of(1 << 30).open());
    let counts = |tables: &Memtables| {
        let rows = tables.unflushed();
        (rows.objects, rows.changes, rows.is_idle)
    };
    let checkpoint = Checkpoint {
        position: 1,
        written: None,
        digest: None,
    };
    let keys = [[OBJECT, 1], [OBJECT, 2], [OBJECT, 1], [TIMER, 1]];
    tables.put(keys.iter().map(|key| (&key[..], None)), checkpoint);
    for is_idle in [false, false, true] {
        assert!(!tables.should_flush_early());
        assert_eq!(counts(&tables), (2, 3, is_idle));
    }
    tables.freeze();
    tables.flushed();
    tables.put([(&keys[0][..], None)].into_iter(), checkpoint);
    assert_eq!(counts(&tables), (1, 1, false));
}

#[test]
fn a_cached_row_hides_no_newer_one() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(&StoreResources::on_disk(24 << 20), dir.path(), "app", 0).unwrap();
    assert!(in_turns(&store, 1_000) >= 99);
    let [deleted, ingested] = [0_usize, 1].map(|at| row_key(OBJECT, &at.to_be_bytes()));
    store.apply([(&deleted[..], None)], 2, None).unwrap();
    store.flush().unwrap();
    assert_eq!(store.get(&deleted).unwrap(), None);
    store.ingest([(&ingested, Some(&b"new"[..]))], 3).unwrap();
    assert_eq!(store.get(&ingested).unwrap().unwrap(), b"new");
}

#[test]
fn a_row_that_changes_during_a_flush_is_not_cached() {
    let mut tables = Memtables::new(memory::MemoryPool::of(1 << 30).open());
    let keys = Vec::from_iter((0..1_000_u32).map(|at| row_key(OBJECT, &at.to_be_bytes())));
    let is_in_memory = |tables: &Memtables, key: &[u8]| {
        matches!(
            tables.object(hash_of_row(key), key),
            MemtableLookup::InMemory(_)
        )
    };
    let checkpoint = Checkpoint {
        position: 1,
        written: None,
        digest: None,
    };
    tables.put(
        keys.iter().map(|key| (&key[..], Some(&b"old"[..]))),
        checkpoint,
    );
    assert!(keys.iter().all(|key| is_in_memory(&tables, key)));
    tables.freeze();
    tables.put([(&keys[0][..], None)].into_iter(), checkpoint);
    tables.flushed();
    tables.freeze();
    tables.flushed();
    assert_eq!(
        [0, 1].map(|at| is_in_memory(&tables, &keys[at])),
        [false, true]
    );
}
