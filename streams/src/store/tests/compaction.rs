use rocksdb::{Options, WaitForCompactOptions};

use super::*;

fn rows(numbers: impl Iterator<Item = u32>, value: &str) -> Vec<Row> {
    let rows = numbers.map(|number| row(&format!("{number:06}"), Some(value)));
    rows.collect()
}

/// Changes each hundredth of 100,000 objects again and again, with a new table each time.
fn change_a_few(store: &Store) {
    for round in 1..=30 {
        let changed = rows((0..100_000).step_by(100), &round.to_string());
        store.apply_rows(&changed, 1 + round).unwrap();
        store.flush().unwrap();
        let options = WaitForCompactOptions::default();
        store.db.wait_for_compact(&options).unwrap();
    }
}

fn assert_content(store: &Store) {
    let mut expected = rows(0..100_000, "first");
    for (_, value) in expected.iter_mut().step_by(100) {
        *value = Some(b"30".to_vec());
    }
    let mut found = Vec::new();
    let visit = |key: &[u8], value: &[u8]| {
        found.push((key.to_vec(), Some(value.to_vec())));
        true
    };
    store.scan(&[OBJECT], visit).unwrap();
    assert!(found == expected, "{} rows", found.len());
}

#[test]
fn objects_that_do_not_change_are_not_written_again() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(&shared(), dir.path(), "app", 0).unwrap();
    store.apply_rows(&rows(0..100_000, "first"), 1).unwrap();
    store.flush().unwrap();
    store.db.compact_range::<&[u8], &[u8]>(None, None);
    let largest = || {
        let files = store.db.live_files().unwrap();
        assert!(files.len() <= 8, "{files:?}");
        files.into_iter().max_by_key(|file| file.size).unwrap().name
    };
    let before = largest();
    change_a_few(&store);
    assert_eq!(largest(), before);
    assert_content(&store);
}

/// A restart after a crash reads every table.
#[test]
fn a_store_whose_objects_all_change_keeps_few_copies_of_them() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(&shared(), dir.path(), "app", 0).unwrap();
    for round in 1..=12 {
        let changed = rows(0..5_000, &round.to_string());
        store.apply_rows(&changed, round).unwrap();
        store.flush().unwrap();
        let options = WaitForCompactOptions::default();
        store.db.wait_for_compact(&options).unwrap();
        let files = store.db.live_files().unwrap();
        let stored: u64 = files.iter().map(|file| file.num_entries).sum();
        assert!(stored < 4 * 5_000, "{stored} rows in round {round}");
    }
}

/// Releases up to 0.3 used RocksDB's default, leveled compaction.
#[test]
fn a_store_with_several_levels_opens_and_is_compacted() {
    let dir = tempfile::tempdir().unwrap();
    drop(Store::open(&shared(), dir.path(), "app", 0).unwrap());
    let mut options = Options::default();
    options.set_target_file_size_base(20 << 10);
    options.set_max_bytes_for_level_base(50 << 10);
    let db = DB::open(&options, dir.path().join("0")).unwrap();
    for part in 0..20 {
        for (key, value) in rows((part..100_000).step_by(20), "first") {
            db.put(key, value.unwrap()).unwrap();
        }
        db.flush().unwrap();
    }
    let waiting = WaitForCompactOptions::default();
    db.wait_for_compact(&waiting).unwrap();
    let mut levels = db.live_files().unwrap().into_iter().map(|file| file.level);
    assert!(levels.any(|level| (1..6).contains(&level)));
    drop(db);
    let store = Store::open(&shared(), dir.path(), "app", 0).unwrap();
    change_a_few(&store);
    assert_content(&store);
}
