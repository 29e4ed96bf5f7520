//! Compares a store with the changelog and with the active store.

use super::*;
use crate::{
    store::{
        digest::{self, Digest},
        rows::Rows,
    },
    task::epoch::TaskEpoch,
};

/// Writes a row at this offset, like an owner after its commit.
fn write(store: &Arc<Store>, number: u8, offset: i64) {
    let mut rows = Rows::default();
    rows.push(&key(number), Some(&[number]));
    let epoch = TaskEpoch {
        partition: 0,
        store: Arc::downgrade(store),
        rows: rows.into(),
        timers: Rows::default(),
        outputs: Arc::default(),
        next_offset: None,
        records: 1,
        digest: 0,
        class_changes: Vec::new(),
    };
    epoch.apply_to(store, offset + 1).unwrap();
}

#[test]
fn checks_that_the_last_row_is_in_the_changelog() {
    let row = |number: u8| Some((number, Some(number)));
    // The owner wrote its last row at offset 1.
    let cases: [(&[Offset], bool, Option<i64>); 4] = [
        (&[row(0), row(1), None], true, None),
        (&[row(0), None, None], false, Some(1)),
        // The changelog ends with the row, without a transaction marker.
        (&[row(0), row(1)], true, None),
        // The row was compacted away because of a later one.
        (&[row(0), None, None, row(1), None], true, None),
    ];
    for (changelog, complete, uncommitted) in cases {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path());
        write(&store, 0, 0);
        write(&store, 1, 1);
        assert_eq!(store.unverified_offset().unwrap(), Some(1));
        let end = i64::try_from(changelog.len()).unwrap();
        let mut reader = reader(store, RestoreMode::RESTORE, false, end);
        reader.set_restore_end(end);
        assert!(!reader.is_complete(), "nothing has been read yet");
        for (offset, row) in (1..).zip(&changelog[1..]) {
            if let Some((number, value)) = row {
                let value = value.map(|v| vec![v]);
                let now = Instant::now();
                reader
                    .add(offset, Some(&key(*number)), value.as_deref(), now)
                    .unwrap();
            }
        }
        reader.reached_end(end);
        assert_eq!(reader.uncommitted, uncommitted, "{changelog:?}");
        assert!(!complete || reader.is_complete(), "{changelog:?}");
        reader.write().unwrap();
        let moved = reader.position() > 2;
        assert_eq!(
            reader.store.unverified_offset().unwrap(),
            (!moved).then_some(1)
        );
    }
}

#[test]
fn a_standby_that_differed_can_be_the_same_again() {
    let dir = tempfile::tempdir().unwrap();
    let mut reader = reader(open(dir.path()), RestoreMode::Follow, false, 0);
    reader.reached_end(0);
    let mut offset = 0..;
    let mut take = |reader: &mut ChangelogReader, key: &[u8], value: &[u8]| {
        let now = Instant::now();
        reader
            .add(offset.next().unwrap(), Some(key), Some(value), now)
            .unwrap();
    };
    // For each row: its number, the error in the active store's digest after it, and the expected result. The result
    // says whether the rows are the same, and whether they differ.
    let cases = [
        (0, 0, (false, false)),
        (1, 0, (true, false)),
        (2, 9, (false, true)),
        (3, 0, (true, false)),
    ];
    let mut rows = 0_u64;
    for (number, off, expected) in cases {
        // The first digest has no predecessor, so it cannot be compared.
        if number > 0 {
            take(&mut reader, &key(number), &[number]);
            rows = rows.wrapping_add(digest::of_row(&key(number), &[number]));
        }
        let since_last = Some(u64::from(number.min(1)));
        let (key, value) = Digest {
            rows: rows.wrapping_add(off),
            since_last,
        }
        .row();
        take(&mut reader, &key, &value.unwrap());
        let found = (
            reader.digest_check.same,
            reader.digest_check.difference.take().is_some(),
        );
        assert_eq!(found, expected, "after row {number}");
    }
}

/// A restored store becomes a standby if its task moves to another instance. It must not use the digest from before the
/// bulk load.
#[test]
fn a_bulk_load_that_becomes_a_standby_computes_its_digest_again() {
    let changelog: Vec<Offset> = (0..40).map(|n| Some((n % 7, Some(n)))).collect();
    let dir = tempfile::tempdir().unwrap();
    let mut reader = reader(open(dir.path()), RestoreMode::RESTORE, true, 20);
    read(&mut reader, &changelog, 20);
    reader.set_restore_end(20);
    reader.write().unwrap();
    assert!(reader.is_ready() && reader.digest_check.digest().is_some());
    reader.set_mode(RestoreMode::Follow, Instant::now());
    read(&mut reader, &changelog, 40);
    reader.write().unwrap();
    let digest = reader.store.digest().unwrap();
    let rows = model(&changelog).into_iter();
    let sum = rows.fold(0, |sum: u64, (key, row)| {
        sum.wrapping_add(digest::of_row(&key, &row))
    });
    assert_eq!((digest, reader.digest_check.digest()), (sum, Some(sum)));
    assert_eq!(reader.digest_check.difference, None);
}
