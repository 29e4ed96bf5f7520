//! Compares the cache with a plain map. The memory limit is so small that nearly every entry is evicted.

use std::{collections::BTreeMap, path::Path};

use proptest::prelude::*;

use super::*;
use crate::store::{StoreResources, row_key};

#[derive(Debug, Clone, PartialEq)]
struct Text(Vec<u8>);

impl Value for Text {
    fn timer_ms(_: &[u8]) -> Option<i64> {
        None
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0);
    }

    fn decode(bytes: &[u8]) -> Result<Self, String> {
        Ok(Self(bytes.to_vec()))
    }

    fn heap_bytes(&self) -> usize {
        self.0.len()
    }
}

#[derive(Debug, Clone)]
enum Step {
    Put(Vec<u8>, Vec<u8>),
    Remove(Vec<u8>),
    Read(Vec<u8>),
    Preload(Vec<Vec<u8>>),
    Flush,
    CloseEpoch,
    Commit,
    Abandon,
}

fn key() -> impl Strategy<Value = Vec<u8>> {
    // Keys that are prefixes of each other, keys that end with zeros, and keys with a common prefix of over eight
    // bytes.
    prop_oneof![
        proptest::collection::vec(0..3_u8, 1..4),
        (0..20_u8).prop_map(|n| format!("shop-00000000{n}").into_bytes()),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (key(), proptest::collection::vec(any::<u8>(), 0..20))
            .prop_map(|(key, value)| Step::Put(key, value)),
        2 => key().prop_map(Step::Remove),
        4 => key().prop_map(Step::Read),
        3 => proptest::collection::vec(key(), 0..40).prop_map(Step::Preload),
        1 => Just(Step::Flush),
        2 => Just(Step::CloseEpoch),
        2 => Just(Step::Commit),
        1 => Just(Step::Abandon),
    ]
}

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

fn digest_of(model: &Model) -> u64 {
    let of_row = |(key, value): (&Vec<u8>, &Vec<u8>)| digest::of_row(&row_key(OBJECT, key), value);
    model.iter().map(of_row).fold(0, u64::wrapping_add)
}

/// Uses the cache as a task does, with at most one epoch being committed.
struct Driver {
    objects: Objects<Text>,
    staged: Option<Arc<TaskEpoch>>,
    position: i64,
    digest: u64,
    committed_digest: u64,
}

impl Driver {
    fn close_epoch(&mut self) {
        let mut rows = Rows::default();
        self.objects.close_epoch(&mut self.digest, &mut rows);
        let keys: Vec<_> = rows.iter().map(|(key, _)| key.to_vec()).collect();
        assert!(keys.is_sorted(), "{keys:?}");
        let epoch = Arc::new(TaskEpoch {
            partition: 0,
            store: Arc::downgrade(&self.objects.store),
            rows: rows.into(),
            timers: Rows::default(),
            outputs: Arc::default(),
            next_offset: None,
            records: 0,
            digest: self.digest,
            class_changes: Vec::new(),
        });
        self.objects.stage(Some(Arc::clone(&epoch)));
        self.staged = Some(epoch);
    }

    fn commit(&mut self) {
        let Some(epoch) = self.staged.take() else {
            return;
        };
        self.position += 1;
        let applied = epoch.apply_to(&self.objects.store, self.position);
        applied.unwrap();
        self.committed_digest = epoch.digest;
        self.objects.stage(None);
    }
}

proptest! {
    #[test]
    fn behaves_like_a_map(steps in proptest::collection::vec(step(), 1..120)) {
        let shared = StoreResources::in_memory().unwrap();
        let store = Store::open(&shared, Path::new("/test"), "objects", 0).unwrap();
        let bound = 3 * (size_of::<Entry<Text>>() + ENTRY_BYTES + 30);
        let mut driver = Driver {
            objects: Objects::new(Arc::new(store), &MemoryPool::of(bound)),
            staged: None,
            position: 0,
            digest: 0,
            committed_digest: 0,
        };
        let (mut now, mut closed, mut committed) = (Model::new(), Model::new(), Model::new());
        for step in steps {
            match step {
                Step::Put(key, value) => {
                    driver.objects.entry(&key).unwrap().get_mut_or(|| Text(Vec::new())).0 = value.clone();
                    now.insert(key, value);
                }
                Step::Remove(key) => {
                    let removed = driver.objects.entry(&key).unwrap().remove();
                    prop_assert_eq!(removed.map(|text| text.0), now.remove(&key));
                }
                Step::Read(key) => {
                    let found = driver.objects.entry(&key).unwrap().get();
                    prop_assert_eq!(found.map(|text| &text.0), now.get(&key));
                }
                Step::Preload(keys) => driver.objects.preload(keys.iter().map(|key| &key[..])).unwrap(),
                Step::Flush => driver.objects.store.flush().unwrap(),
                Step::CloseEpoch => {
                    // As under a worker, the previous epoch is committed first.
                    driver.commit();
                    committed = closed;
                    driver.close_epoch();
                    closed = now.clone();
                    prop_assert_eq!(driver.digest, digest_of(&now));
                    prop_assert!(driver.objects.bytes <= bound);
                    prop_assert_eq!(driver.objects.entries.len() as usize, driver.objects.slots.len());
                }
                Step::Commit => {
                    driver.commit();
                    committed = closed.clone();
                }
                Step::Abandon => {
                    driver.staged = None;
                    driver.objects.abandon();
                    driver.digest = driver.committed_digest;
                    now = committed.clone();
                    closed = committed.clone();
                }
            }
        }
        for (key, value) in &now {
            let found = driver.objects.entry(key).unwrap().get();
            prop_assert_eq!(found.map(|text| &text.0), Some(value));
        }
    }
}

#[test]
fn preloading_stops_at_its_limit() {
    let shared = StoreResources::in_memory().unwrap();
    let store = Arc::new(Store::open(&shared, Path::new("/preload"), "objects", 0).unwrap());
    let keys = Vec::from_iter((0..100_u8).map(|number| [number]));
    let row = |key: &[u8; 1]| (row_key(OBJECT, key), Some(vec![0; PRELOAD_BYTES / 40]));
    let rows = Vec::from_iter(keys.iter().map(row));
    store.apply_rows(&rows, 1).unwrap();
    for place in ["memtable", "RocksDB"] {
        let mut objects = Objects::<Text>::new(Arc::clone(&store), &MemoryPool::of(1 << 30));
        assert!(!objects.has_misses());
        objects.preload(keys.iter().map(|key| &key[..])).unwrap();
        assert_eq!(objects.entries.len(), 40, "{place}");
        let has_misses = [(); 2].map(|()| {
            objects.close_epoch(&mut 0, &mut Rows::default());
            objects.has_misses()
        });
        assert_eq!(has_misses, [true, false]);
        store.flush().unwrap();
    }
}

#[test]
fn pending_bytes_estimates_the_rows_of_the_epoch() {
    let shared = StoreResources::in_memory().unwrap();
    let store = Store::open(&shared, Path::new("/count"), "objects", 0).unwrap();
    let mut objects = Objects::new(Arc::new(store), &MemoryPool::of(1 << 20));
    let grow = |objects: &mut Objects<Text>, key: &[u8], bytes: usize| {
        let value = objects.entry(key).unwrap().get_mut_or(|| Text(Vec::new()));
        value.0.resize(bytes, 0);
    };
    grow(&mut objects, b"a", 1_000);
    grow(&mut objects, b"b", 1);
    let once = objects.pending_bytes();
    assert!((1_000..3_000).contains(&once), "{once}");
    // Ten changes of an object are one row.
    for _ in 0..10 {
        grow(&mut objects, b"a", 1_000);
        grow(&mut objects, b"b", 1);
    }
    // The entry used last is counted when another one is used.
    let more = objects.pending_bytes() - once;
    assert!(more < 100, "{more}");
    grow(&mut objects, b"b", 50_000);
    grow(&mut objects, b"a", 1_000);
    assert!(objects.pending_bytes() > 50_000);
    objects.close_epoch(&mut 0, &mut Rows::default());
    assert_eq!(objects.pending_bytes(), 0);
}

#[test]
fn an_idle_cache_shrinks_for_a_busy_one() {
    let shared = StoreResources::in_memory().unwrap();
    let pool = MemoryPool::of(40 << 10);
    let open = |partition| Store::open(&shared, Path::new("/room"), "objects", partition).unwrap();
    let [mut quiet, mut busy] =
        [0, 1].map(|partition| Objects::new(Arc::new(open(partition)), &pool));
    let eight_more = |objects: &mut Objects<Text>| {
        let first = objects.entries.len();
        for key in first..first + 8 {
            let value = objects.entry(&key.to_be_bytes()).unwrap();
            value.get_mut_or(|| Text(Vec::new())).0.resize(1_000, 0);
        }
    };
    let close_epoch =
        |objects: &mut Objects<Text>| objects.close_epoch(&mut 0, &mut Rows::default());
    for _ in 0..3 {
        eight_more(&mut quiet);
    }
    for _ in 0..2 {
        close_epoch(&mut quiet);
    }
    // The cache knows its free memory only after its first epoch was closed. So the first value includes the loaded
    // entries, and the second one only their rows.
    let pending = [(); 2].map(|()| {
        eight_more(&mut busy);
        let pending = busy.pending_bytes();
        busy.abandon();
        close_epoch(&mut busy);
        pending
    });
    assert!(pending[1] < pending[0], "{pending:?}");
    assert_eq!(quiet.entries.len(), 24, "no other cache needs the memory");
    for _ in 0..3 {
        eight_more(&mut busy);
        close_epoch(&mut busy);
        close_epoch(&mut quiet);
    }
    assert_eq!(busy.entries.len(), 24);
    assert!(quiet.entries.len() < 24 && quiet.bytes + busy.bytes <= 40 << 10);
}

#[test]
fn a_cache_that_rarely_hits_frees_its_memory_until_it_would_hit_again() {
    let shared = StoreResources::in_memory().unwrap();
    let store = Arc::new(Store::open(&shared, Path::new("/sample"), "objects", 0).unwrap());
    let row = |key: u32| (row_key(OBJECT, &key.to_be_bytes()), Some(vec![0; 100]));
    store
        .apply_rows(&Vec::from_iter((0..40_000).map(row)), 1)
        .unwrap();
    let mut objects = Objects::<Text>::new(store, &MemoryPool::of(1 << 20));
    for (keys, cached) in [(40_000, 1..300), (1_000, 1_000..1_300)] {
        for step in 1..=40_000_u32 {
            assert!(
                objects
                    .entry(&(step % keys).to_be_bytes())
                    .unwrap()
                    .get()
                    .is_some()
            );
            if step % 500 == 0 {
                objects.close_epoch(&mut 0, &mut Rows::default());
            }
        }
        assert!(
            cached.contains(&objects.entries.len()),
            "{} of {keys}",
            objects.entries.len()
        );
    }
}
