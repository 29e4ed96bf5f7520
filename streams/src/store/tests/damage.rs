//! Tests how damaged files of a store are detected and replaced.

use std::{
    fs,
    path::{Path, PathBuf},
};

use super::*;
use crate::store::meta::{COMPLETE, IDENTITY, POSITION};

const ROWS: usize = 6000;

/// A closed store with rows in several files.
fn filled() -> (tempfile::TempDir, StoreFolder) {
    let dir = tempfile::tempdir().unwrap();
    let folder = StoreFolder::new(shared(), dir.path().to_owned(), "app".into());
    let store = folder.open(0, 0).unwrap();
    for (part, position) in [(0, 2000), (1, 4000), (2, 6000)] {
        let rows: Vec<Row> = (0..ROWS / 3)
            .map(|i| row(&format!("{part}-{i:05}"), Some(&format!("{}", i * 7919))))
            .collect();
        store.apply_rows(&rows, position).unwrap();
        store.flush().unwrap();
    }
    (dir, folder)
}

fn files(dir: &Path, part: &str) -> Vec<PathBuf> {
    let all = fs::read_dir(dir.join("0")).unwrap();
    let mut found: Vec<_> = all
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.file_name().unwrap().to_str().unwrap().contains(part))
        .collect();
    found.sort();
    assert!(!found.is_empty(), "no {part}");
    found
}

/// The largest SST file.
fn table(dir: &Path) -> PathBuf {
    let tables = files(dir, ".sst").into_iter();
    tables.max_by_key(|f| f.metadata().unwrap().len()).unwrap()
}

fn cut_in_half(file: &Path) {
    let length = file.metadata().unwrap().len();
    let file = fs::File::options().write(true).open(file).unwrap();
    file.set_len(length / 2).unwrap();
}

fn flip(file: &Path, from: usize, count: usize) {
    let mut bytes = fs::read(file).unwrap();
    for byte in &mut bytes[from..from + count] {
        *byte ^= 0xff;
    }
    fs::write(file, bytes).unwrap();
}

fn garbage(key: &[u8], value: &[u8]) -> impl Fn(&Path) {
    move |dir| {
        let path = dir.join("0");
        let options = shared().options(&path).unwrap();
        DB::open(&options, path).unwrap().put(key, value).unwrap();
    }
}

#[test]
fn damage_found_when_opening_sets_the_store_aside() {
    type Damage<'a> = (&'a str, Box<dyn Fn(&Path)>);
    let damages: [Damage<'_>; 10] = [
        ("a truncated table", Box::new(|d| cut_in_half(&table(d)))),
        (
            "a missing table",
            Box::new(|d| fs::remove_file(table(d)).unwrap()),
        ),
        (
            "a table with a broken index",
            Box::new(|d| {
                let length = fs::read(table(d)).unwrap().len();
                flip(&table(d), length - 60, 50);
            }),
        ),
        (
            "a missing MANIFEST",
            Box::new(|d| fs::remove_file(&files(d, "MANIFEST")[0]).unwrap()),
        ),
        (
            // RocksDB uses the part of the MANIFEST before the damage. So it would not notice damage near the end, but
            // open an older state of the store.
            "a MANIFEST that is broken at its beginning",
            Box::new(|d| flip(&files(d, "MANIFEST")[0], 10, 50)),
        ),
        (
            "a missing CURRENT",
            Box::new(|d| fs::remove_file(&files(d, "CURRENT")[0]).unwrap()),
        ),
        (
            "an empty CURRENT",
            Box::new(|d| fs::write(&files(d, "CURRENT")[0], b"").unwrap()),
        ),
        (
            "a position that is not a number",
            Box::new(garbage(POSITION, b"???")),
        ),
        (
            "a time that is not a number",
            Box::new(garbage(COMPLETE, b"???")),
        ),
        (
            "an invalid identity",
            Box::new(garbage(IDENTITY, b"\xff\xfe???")),
        ),
    ];
    for (what, damage) in damages {
        let (dir, folder) = filled();
        damage(dir.path());
        let opened = folder.open(0, 0);
        let store = opened.unwrap_or_else(|e| panic!("{what}: {e}"));
        assert!(store.is_empty().unwrap(), "{what}: a fresh store");
        assert!(dir.path().join("aside/0-1/LOG").exists(), "{what}: kept");
        store.apply_rows(&[row("a", Some("1"))], 1).unwrap();
        store.flush().unwrap();
    }
}

#[test]
fn damage_found_by_a_read_sets_the_store_aside_at_the_next_opening() {
    let (dir, folder) = filled();
    flip(&table(dir.path()), 5000, 50);
    let store = folder.open(0, 0).unwrap();
    assert_eq!(store.position().unwrap(), 6000, "not found yet");
    let error = store.scan(&[OBJECT], |_, _| true).unwrap_err();
    assert_eq!(error.trouble(), StoreFault::Broken, "{error}");
    assert!(error.to_string().contains("checksum"), "{error}");
    assert!(!error.ends_the_instance());
    // The next opening sets the store aside, whether the store was closed or the process crashed.
    let crashed = crash(&store);
    drop(store);
    for dir in [dir, crashed] {
        let folder = StoreFolder::new(shared(), dir.path().to_owned(), "app".into());
        assert!(folder.open(0, 0).unwrap().is_empty().unwrap());
        let said = fs::read_to_string(dir.path().join("aside/0-1").join(BROKEN)).unwrap();
        assert!(said.contains("checksum"), "{said}");
    }
}

#[test]
fn damage_is_found_when_many_objects_are_read_at_once() {
    let (dir, folder) = filled();
    flip(&table(dir.path()), 5000, 50);
    let store = folder.open(0, 0).unwrap();
    let key = |i: usize| row(&format!("{}-{:05}", i % 3, i / 3), None).0;
    let keys = Vec::from_iter((0..ROWS).map(key));
    let keys = keys.iter().map(|key| (hash_of_row(key), &key[..]));
    let error = store.objects(keys, |_, _, row| row.is_some()).unwrap_err();
    assert!(error.to_string().contains("checksum"), "{error}");
    assert!(store.damage().is_some());
}

/// RocksDB's iterator ends early at a damaged block. The scan must notice that even if there are enough rows in memory
/// to continue.
#[test]
fn a_scan_reports_damage_between_many_rows_in_memory() {
    let (dir, folder) = filled();
    let table = table(dir.path());
    let length = fs::metadata(&table).unwrap().len();
    flip(&table, usize::try_from(length).unwrap() / 2, 50);
    let store = folder.open(0, 0).unwrap();
    let newer = (0..ROWS).map(|i| row(&format!("{}-{:05}-new", i / 2000, i % 2000), Some("1")));
    store
        .apply_rows(&newer.collect::<Vec<_>>(), 12_000)
        .unwrap();
    let error = store.scan(&[OBJECT], |_, _| true).unwrap_err();
    assert_eq!(error.trouble(), StoreFault::Broken, "{error}");
}

#[test]
fn a_disk_fails_if_many_stores_are_damaged() {
    let shared = shared();
    for number in 1..=MAX_DAMAGED {
        let dir = tempfile::tempdir().unwrap();
        let folder = StoreFolder::new(shared.clone(), dir.path().to_owned(), "app".into());
        let store = folder.open(0, 0).unwrap();
        for _ in 0..2 {
            store.damaged("a test".to_owned());
        }
        assert_eq!(
            store.is_on_failing_disk(),
            number == MAX_DAMAGED,
            "{number}"
        );
        assert!(!folder.open(1, 0).unwrap().is_on_failing_disk());
    }
}

/// A successful lookup must not hide that an earlier one failed, because the digest would lack a row.
#[test]
fn a_failed_lookup_is_reported_at_the_end() {
    let (dir, folder) = filled();
    flip(&table(dir.path()), 5000, 50);
    let store = folder.open(0, 0).unwrap();
    store.apply(std::iter::empty(), 6000, Some(7)).unwrap();
    let mut digest = RunningDigest::start(&store, 1).unwrap().unwrap();
    let keys = (0..ROWS).map(|i| format!("{}-{:05}", i / 2000, i % 2000));
    let found = keys.filter(|key| digest.old_row(&row(key, None).0).is_some());
    let found = found.count();
    assert!(0 < found && found < ROWS, "{found}");
    assert_eq!(digest.finish().unwrap_err().trouble(), StoreFault::Broken);
}

#[test]
fn a_row_that_does_not_decode_does_not_set_the_store_aside() {
    let (_dir, folder) = filled();
    let store = folder.open(0, 0).unwrap();
    let error = store.corrupt(b"oa", "no value".into());
    assert_eq!(error.trouble(), StoreFault::Other);
    drop(store);
    assert_eq!(folder.open(0, 0).unwrap().position().unwrap(), 6000);
}

#[test]
fn the_last_two_stores_set_aside_are_kept() {
    let dir = tempfile::tempdir().unwrap();
    let folder = StoreFolder::new(shared(), dir.path().to_owned(), "app".into());
    for partition in [7, 3, 7, 5] {
        drop(folder.open(partition, 0).unwrap());
        folder
            .set_aside(partition, DiscardReason::Broken, "why")
            .unwrap();
    }
    let mut kept: Vec<_> = fs::read_dir(dir.path().join("aside"))
        .unwrap()
        .map(|entry| entry.unwrap().file_name())
        .collect();
    kept.sort();
    assert_eq!(kept, ["5-4", "7-3"]);
    assert_eq!(folder.partitions().unwrap(), [] as [u32; 0]);
    drop(folder.open(12, 0).unwrap());
    assert_eq!(folder.partitions().unwrap(), [12]);
}

#[test]
fn opens_stores_in_parallel_even_if_some_fail() {
    let dir = tempfile::tempdir().unwrap();
    let folder = StoreFolder::new(shared(), dir.path().to_owned(), "app".into());
    let partitions: Vec<u32> = (0..9).collect();
    assert!(folder.open_all(&[], 0).is_empty());
    for store in folder.open_all(&partitions, 0) {
        let store = store.unwrap();
        store.apply_rows(&[row("a", Some("1"))], 1).unwrap();
        store.flush().unwrap();
    }
    // Store 4 is in use. All others but store 2 are damaged.
    let first = folder.open(4, 0).unwrap();
    for partition in partitions.iter().filter(|p| ![2, 4].contains(*p)) {
        fs::remove_file(dir.path().join(partition.to_string()).join("CURRENT")).unwrap();
    }
    let opened = folder.open_all(&partitions, 0);
    assert_eq!(opened.len(), partitions.len());
    for (partition, store) in partitions.into_iter().zip(opened) {
        if partition == 4 {
            assert!(store.unwrap_err().is_still_open_here());
            continue;
        }
        let store = store.unwrap();
        assert!(store.path.ends_with(partition.to_string()), "{partition}");
        assert_eq!(store.is_empty().unwrap(), partition != 2, "{partition}");
    }
    drop(first);
}

#[test]
fn several_threads_can_set_stores_aside() {
    let dir = tempfile::tempdir().unwrap();
    let folder = StoreFolder::new(shared(), dir.path().to_owned(), "app".into());
    let set_aside = |partition: u32| {
        for _ in 0..50 {
            fs::create_dir(dir.path().join(partition.to_string())).unwrap();
            folder
                .set_aside(partition, DiscardReason::Broken, "why")
                .unwrap();
        }
    };
    std::thread::scope(|scope| {
        for partition in 0..4 {
            let set_aside = &set_aside;
            scope.spawn(move || set_aside(partition));
        }
    });
    let kept = fs::read_dir(dir.path().join("aside")).unwrap();
    assert_eq!(kept.count(), 2);
}
