//! Tests bulk loads into stores.

use tempfile::TempDir;

use super::{super::restorer::make_room, *};

#[test]
fn buffered_rows_are_kept_when_reading_starts_again() {
    let changelog: Vec<Offset> = (0..9).map(|n| Some((n, Some(n)))).collect();
    let dir = tempfile::tempdir().unwrap();
    let mut reader = reader(open(dir.path()), RestoreMode::RESTORE, false, 9);
    read(&mut reader, &changelog, 5);
    reader.start(reader.position(), None, 9, true, Instant::now());
    read(&mut reader, &changelog, 9);
    reader.write().unwrap();
    assert_eq!(content(&reader.store), model(&changelog));
}

#[test]
fn a_failed_background_write_is_reported() {
    let changelog: Vec<Offset> = (0..9).map(|n| Some((n, Some(n)))).collect();
    let dir = tempfile::tempdir().unwrap();
    let mut reader = reader(open(dir.path()), RestoreMode::RESTORE, true, 9);
    read(&mut reader, &changelog, 9);
    // A directory at the path of the SST file makes writing fail.
    std::fs::create_dir(dir.path().join("0/rows.ingest")).unwrap();
    assert_eq!(reader.write_in_background().unwrap(), 9);
    reader.set_restore_end(9);
    assert!(reader.is_complete() && !reader.is_ready());
    reader.write().unwrap_err();
    assert_eq!(reader.store.position().unwrap(), 0);
}

#[test]
fn the_last_background_write_leaves_the_digest_known() {
    let changelog: Vec<Offset> = (0..18).map(|n| Some((n % 9, Some(n)))).collect();
    let dir = tempfile::tempdir().unwrap();
    let mut reader = reader(open(dir.path()), RestoreMode::RESTORE, true, 18);
    for (end, is_known) in [(9, true), (17, false), (18, true)] {
        read(&mut reader, &changelog, end);
        reader.write_in_background().unwrap();
        reader.finish_writing().unwrap();
        let digest = reader.store.known_digest().unwrap();
        assert_eq!(digest.is_some(), is_known, "at {end}");
    }
}

#[test]
fn a_standby_that_is_far_behind_uses_a_bulk_load() {
    let changelog: Vec<Offset> = (0..60)
        .map(|n| Some((n % 7, (n % 5 > 0).then_some(n))))
        .collect();
    let dir = tempfile::tempdir().unwrap();
    let mut reader = reader(open(dir.path()), RestoreMode::Follow, false, 20);
    read(&mut reader, &changelog[..20], 20);
    reader.write().unwrap();
    assert_eq!(reader.bulk_bytes(), 0);
    // After a disconnection, the reader learns how far the changelog has grown.
    read(&mut reader, &changelog, 30);
    reader.set_known_end(1_000_000);
    reader.write().unwrap();
    read(&mut reader, &changelog, 59);
    assert!(reader.bulk_bytes() > 0, "the rows wait for the bulk load");
    assert!(!reader.is_due(Instant::now()) && !reader.is_bulk_load_complete());
    let now = Instant::now();
    assert!(reader.is_bulk_loading(now), "other stores wait");
    let later = now + Duration::from_secs(2);
    assert!(
        !reader.is_bulk_loading(later),
        "but not if the brokers return nothing"
    );
    read(&mut reader, &changelog, 60);
    assert!(reader.is_bulk_load_complete() && !reader.is_bulk_loading(now));
    assert!(reader.write_in_background().unwrap() > 0);
    assert_eq!(reader.bulk_bytes(), 0);
    reader.note_complete(1000);
    assert_eq!(reader.store.complete_ms(), None, "a file is being written");
    reader.write().unwrap();
    reader.note_complete(2000);
    assert_eq!(reader.store.complete_ms(), Some(2000));
    assert_eq!(content(&reader.store), model(&changelog));
    assert_eq!(reader.store.position().unwrap(), 60);
}

/// Two partitions with eight buffered rows each. Most of the rows were replaced, so their memory can be freed.
fn two_buffers(dirs: [&Path; 2]) -> [ChangelogReader; 2] {
    let changelog: Vec<Offset> = (0..9).map(|n| Some((n % 2, Some(n)))).collect();
    let mut readers = dirs.map(|dir| reader(open(dir), RestoreMode::RESTORE, true, 10));
    for reader in &mut readers {
        read(reader, &changelog, 8);
    }
    readers
}

#[test]
fn waits_for_background_writes_before_writing_buffers() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [mut one, mut other] = two_buffers(dirs.each_ref().map(TempDir::path));
    assert_eq!(one.write_in_background().unwrap(), 8);
    let waits = other.bulk_bytes();
    let both = one.writing_bytes() + one.bulk_bytes() + waits;
    make_room(vec![(0, &mut one), (1, &mut other)], both).unwrap();
    assert!(one.writing_bytes() > 0, "there was room");
    make_room(vec![(0, &mut one), (1, &mut other)], both - 1).unwrap();
    assert_eq!((one.writing_bytes(), other.bulk_bytes()), (0, waits));
    assert_eq!(one.store.position().unwrap(), 8);
    make_room(vec![(0, &mut one), (1, &mut other)], 0).unwrap();
    assert_eq!(other.bulk_bytes(), 0);
    assert_eq!(other.store.position().unwrap(), 8);
}

/// If later rows were written, the store would have a gap where the failed rows are missing.
#[test]
fn rows_after_a_failed_background_write_are_not_written() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [mut one, mut other] = two_buffers(dirs.each_ref().map(TempDir::path));
    let obstacle = dirs[0].path().join("0/rows.ingest");
    std::fs::create_dir(&obstacle).unwrap();
    assert_eq!(one.write_in_background().unwrap(), 8);
    while !one.is_due(Instant::now()) {
        std::thread::yield_now();
    }
    // From now on, writing would succeed.
    std::fs::remove_dir(&obstacle).unwrap();
    one.add(8, Some(&key(8)), Some(b"8"), Instant::now())
        .unwrap();
    let (partition, _) = make_room(vec![(0, &mut one), (1, &mut other)], 0).unwrap_err();
    assert_eq!(partition, 0);
    assert_eq!(one.store.position().unwrap(), 0);
}
