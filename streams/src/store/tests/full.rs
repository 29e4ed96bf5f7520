//! Tests a full disk without root permissions: the next files that RocksDB creates are links to `/dev/full`, where
//! every write fails with ENOSPC.

use std::os::unix::fs::symlink;

use super::*;

fn fill_the_disk(stores: &Path) {
    for number in 0..200 {
        let table = stores.join(format!("0/{number:06}.sst"));
        if !table.exists() {
            symlink("/dev/full", table).unwrap();
        }
    }
}

#[test]
fn a_full_disk_is_reported_and_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(&shared(), dir.path(), "app", 0).unwrap();
    store.apply_rows(&[row("a", Some("1"))], 7).unwrap();
    store.flush().unwrap();
    store.apply_rows(&[row("a", Some("2"))], 9).unwrap();
    fill_the_disk(dir.path());
    let error = store.flush().unwrap_err();
    assert_eq!(error.trouble(), StoreFault::NoSpace, "{error}");
    assert!(error.ends_the_instance());
    // After a crash, the store would have an older position.
    let crashed = crash(&store);
    let older = Store::open(&shared(), crashed.path(), "app", 0).unwrap();
    assert_eq!(older.position().unwrap(), 7);
    let key = row_key(OBJECT, b"a");
    assert_eq!(older.get(&key).unwrap().as_deref(), Some(&b"1"[..]));
    // The rows that could not be written can still be read.
    assert_eq!(store.get(&key).unwrap().as_deref(), Some(&b"2"[..]));
    assert_eq!(store.position().unwrap(), 9);
}

#[test]
fn a_failed_background_write_is_reported_by_a_later_write() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(&shared(), dir.path(), "app", 0).unwrap();
    fill_the_disk(dir.path());
    // RocksDB writes the full memtable (16 MiB) in the background.
    let value = "x".repeat(100_000);
    let failed = (0..1000).find_map(|position| {
        let key = position.to_string();
        store.apply_rows(&[row(&key, Some(&value))], position).err()
    });
    let error = failed.expect("100 MB do not fit on a full disk");
    assert_eq!(error.trouble(), StoreFault::NoSpace, "{error}");
}

#[test]
fn an_ingest_that_does_not_fit_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(&shared(), dir.path(), "app", 0).unwrap();
    store.ingest([(&b"oa"[..], Some(&b"1"[..]))], 7).unwrap();
    let table = dir.path().join("0/rows.ingest");
    symlink("/dev/full", &table).unwrap();
    let error = store.ingest([(&b"oa"[..], None)], 9).unwrap_err();
    assert_eq!(error.trouble(), StoreFault::NoSpace, "{error}");
    assert_eq!(store.position().unwrap(), 7);
    // The store has removed the link to `/dev/full`, so that the next ingest succeeds.
    assert!(!table.is_symlink());
    store.ingest([(&b"oa"[..], None)], 9).unwrap();
    assert_eq!(store.get(b"oa").unwrap(), None);
    assert_eq!(store.position().unwrap(), 9);
}

#[test]
fn rows_stay_in_memory_until_they_can_be_written() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(&shared(), dir.path(), "app", 0).unwrap();
    let rows: Vec<Row> = (0..1_500)
        .map(|i| row(&format!("{i:04}"), Some("1")))
        .collect();
    store.apply_rows(&rows, 1_500).unwrap();
    symlink("/dev/full", dir.path().join("0/rows.ingest")).unwrap();
    let error = store.flush().unwrap_err();
    assert_eq!(error.trouble(), StoreFault::NoSpace, "{error}");
    // Rows that could not be written can still be read, and newer rows replace them.
    store.apply_rows(&[row("0007", Some("2"))], 1_502).unwrap();
    let value = |store: &Store, key: &str| store.get(&row_key(OBJECT, key.as_bytes())).unwrap();
    assert_eq!(value(&store, "0006").as_deref(), Some(&b"1"[..]));
    assert_eq!(value(&store, "0007").as_deref(), Some(&b"2"[..]));
    assert_eq!(store.position().unwrap(), 1_502);
    // The failed flush has removed the link to `/dev/full`, so that the next one succeeds.
    store.flush().unwrap();
    let crashed = crash(&store);
    let store = Store::open(&shared(), crashed.path(), "app", 0).unwrap();
    assert_eq!(value(&store, "0006").as_deref(), Some(&b"1"[..]));
    assert_eq!(value(&store, "0007").as_deref(), Some(&b"2"[..]));
    assert_eq!(store.position().unwrap(), 1_502);
}

/// A store with old rows and a new time would be trusted at the next start, although it may have missed tombstones.
#[test]
fn the_rows_of_a_failed_flush_do_not_get_the_time_of_newer_rows() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(&shared(), dir.path(), "app", 0).unwrap();
    store.complete_at(1_000);
    store.flush().unwrap();
    // This is what a failed flush leaves.
    store.apply_rows(&[row("old", Some("1"))], 1).unwrap();
    store.memtables_mut().freeze();
    let newer: Vec<Row> = (0..1_500).map(|i| row(&i.to_string(), Some("1"))).collect();
    store.apply_rows(&newer, 1_501).unwrap();
    store.complete_at(2_000);

    // The store writes 1,500 rows through this file, but a single row without it. So only the second write fails.
    symlink("/dev/full", dir.path().join("0/rows.ingest")).unwrap();
    store.flush().unwrap_err();
    assert_eq!(store.number(COMPLETE).unwrap(), Some(1_000));
    store.flush().unwrap();
    assert_eq!(store.number(COMPLETE).unwrap(), Some(2_000));
}
