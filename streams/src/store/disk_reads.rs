//! Finds out whether the stores of a process have outgrown its memory, and how much they need.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// Fewer reads from disk are not judged yet.
const MIN_READS: u64 = 20_000;
/// What a row takes in memory besides its key and its value: a header, padding, its entries in the indexes, and its timers.
const ROW_OVERHEAD_BYTES: u64 = 164;

/// Counts the objects that were read from RocksDB, beside those that were changed.
#[derive(Debug, Default)]
pub(super) struct DiskReads(Mutex<ReadCounts>);

#[derive(Debug, Default)]
struct ReadCounts {
    reads: u64,
    read_bytes: u64,
    changes: u64,
    /// The number of objects in each store that has filled its memory, by partition.
    full_stores: BTreeMap<u32, u64>,
}

impl DiskReads {
    /// Takes the size of each row that was read.
    pub(super) fn add_reads(&self, sizes: impl Iterator<Item = usize>) {
        let mut counts = self.0.lock();
        for bytes in sizes {
            counts.reads += 1;
            counts.read_bytes += bytes as u64;
        }
    }

    pub(super) fn add_changes(&self, objects: usize) {
        self.0.lock().changes += objects as u64;
    }

    pub(super) fn set_full(&self, partition: u32, objects: u64) {
        self.0.lock().full_stores.insert(partition, objects);
    }

    pub(super) fn remove(&self, partition: u32) {
        self.0.lock().full_stores.remove(&partition);
    }

    /// If most objects were read from disk before their change: the bytes that the rows of this many `stores` would take in
    /// memory. Stores fill one after the other, but have about as many objects each. After a judgement, the counts begin again.
    pub(super) fn take_needed_bytes(&self, stores: usize) -> Option<u64> {
        let mut counts = self.0.lock();
        if counts.reads.max(counts.changes) < MIN_READS {
            return None;
        }
        let reads = std::mem::take(&mut counts.reads);
        let read_bytes = std::mem::take(&mut counts.read_bytes);
        let changes = std::mem::take(&mut counts.changes);
        tracing::debug!(reads, changes, "objects were read from disk, and changed");
        let in_full_stores: u64 = counts.full_stores.values().sum();
        let per_store = in_full_stores.checked_div(counts.full_stores.len() as u64)?;
        let objects = per_store * stores as u64;
        let is_short = reads > changes / 2 && objects > 0;
        is_short.then(|| objects * (read_bytes / reads + ROW_OVERHEAD_BYTES))
    }
}

#[test]
fn memory_is_short_if_it_is_full_and_most_objects_come_from_disk() {
    for (reads, changes, objects, stores, expected) in [
        (30_000, 40_000, Some(1_000), 1, Some(300_000)),
        // Only one of the stores has filled its memory so far.
        (30_000, 40_000, Some(1_000), 8, Some(2_400_000)),
        (30_000, 70_000, Some(1_000), 1, None),
        (0, 70_000, Some(1_000), 1, None),
        (100, 100, Some(1_000), 1, None),
        // After a start, each object is read once.
        (30_000, 30_000, None, 1, None),
    ] {
        let counts = DiskReads::default();
        counts.add_reads(std::iter::repeat_n(136, reads));
        counts.add_changes(changes);
        if let Some(objects) = objects {
            counts.set_full(0, objects);
        }
        assert_eq!(
            counts.take_needed_bytes(stores),
            expected,
            "{reads} {changes}"
        );
        assert_eq!(counts.take_needed_bytes(stores), None);
    }
}

#[test]
fn only_a_store_that_has_counted_its_objects_says_what_it_needs() {
    use super::{OBJECT, Store, StoreResources, memtable::Checkpoint, row_key};

    let dir = tempfile::tempdir().unwrap();
    let shared = StoreResources::on_disk(1 << 20);
    let store = Store::open(&shared, dir.path(), "app", 0).unwrap();
    let keys = Vec::from_iter((0..20_000_u32).map(|number| row_key(OBJECT, &number.to_be_bytes())));
    let rows = || keys.iter().map(|key| (&key[..], Some(&[7; 100][..])));
    let needed_after_reads = || {
        shared
            .disk_reads
            .add_reads(std::iter::repeat_n(136, 30_000));
        shared.take_needed_bytes()
    };

    // Rows from the changelog fill the memory, and are not counted.
    store.apply(rows(), 1, None).unwrap();
    assert_eq!(needed_after_reads(), None);

    while !store.count_some(|_| Some(0)).unwrap() {}
    let checkpoint = Checkpoint {
        position: 2,
        written: Some(2),
        digest: None,
    };
    store.put(rows(), checkpoint, |_| {});
    store.flush_if_full().unwrap();
    assert_eq!(needed_after_reads(), Some(20_000 * 300));
}
