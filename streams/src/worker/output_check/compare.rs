//! Compares a partition of the output topic with what its task has committed, without pausing the task.

use std::{
    collections::{HashMap, HashSet},
    ops::Range,
    sync::{Arc, Weak},
};

use anyhow::{Context as _, Result};
use common::{avro::wire, kafka::bookmark::Bookmark};
use xxhash_rust::xxh3::xxh3_64;

use super::sorter::{Entry, EntrySorter};
use crate::{
    store::{OBJECT, Store},
    task::published::{Difference, Fingerprints, NO_OUTPUT},
};

/// The numbers of offsets from the end in which the last output is searched.
const WINDOWS: [i64; 3] = [8, 1_000, 100_000];
/// Limits of the differences that one comparison returns. The next one finds the others.
const MAX_DIFFERENCES: usize = 20_000;
const MAX_DIFFERENCE_BYTES: usize = 8 << 20;
/// See [`Comparison::sorted_at_once`]. They take 3 MiB.
pub(super) const SORTED_AT_ONCE: usize = 1 << 17;
/// The memory of a comparison at most, in bytes.
pub(super) const COMPARISON_BYTES: usize = 12 << 20;
/// The fingerprints of a tombstone, and of a state whose schema consumers cannot look up.
const NO_STATE: u64 = 0;
const UNREADABLE: u64 = u64::MAX;
/// The store is released after this number of rows, because its partition may have to move.
const ROWS_AT_ONCE: usize = 5_000;

/// Takes the offset, the key and the value of a record.
pub(super) type VisitRecord<'v> = &'v mut dyn FnMut(i64, &[u8], Option<&[u8]>);

/// The committed records of a partition.
pub(super) trait OutputLog {
    /// The offsets up to the present end. Waits until the transactions before that end are over.
    fn offsets(&mut self) -> Result<Range<i64>>;
    fn read(&mut self, offsets: Range<i64>, visit: VisitRecord<'_>) -> Result<()>;
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// Up to the offset `end`, the topic is right. `last` is the hash of its last record.
    Agrees {
        end: i64,
        last: u64,
    },
    /// The topic does not end as expected. Its last records have these hashes.
    OtherTail(HashSet<u64>),
    /// The topic has states with schema ids that the registry has lost.
    UnknownSchemas,
    Differs(Vec<Difference>),
}

/// Is the record with the hash `expected` the last one in `offsets`? With `None`, any record will do.
pub(super) fn tail(
    log: &mut impl OutputLog,
    offsets: Range<i64>,
    expected: Option<u64>,
) -> Result<Finding> {
    let mut hashes = Vec::new();
    let end = offsets.end;
    for window in WINDOWS {
        let start = offsets.start.max(end - window);
        hashes = Vec::from_iter((start == offsets.start).then_some(NO_OUTPUT));
        log.read(start..end, &mut |_, key, value| {
            hashes.push(Bookmark::hash(Some(key), value));
        })?;
        if let Some(last) = hashes
            .last()
            .copied()
            .filter(|last| expected.is_none_or(|hash| hash == *last))
        {
            return Ok(Finding::Agrees { end, last });
        } else if start == offsets.start
            || hashes
                .iter()
                .any(|one| expected.is_none_or(|hash| hash == *one))
        {
            break;
        }
    }
    Ok(Finding::OtherTail(hashes.into_iter().collect()))
}

/// Does the partition begin with states that have one of the `superseded` schema ids? Compaction removes them only after
/// they were published again.
pub(super) fn head(log: &mut impl OutputLog, superseded: &[u32]) -> Result<bool> {
    let offsets = log.offsets()?;
    let mut has_any = false;
    let mut has_states = false;
    for window in WINDOWS.into_iter().chain([offsets.end]) {
        let end = offsets.end.min(offsets.start + window);
        log.read(offsets.start..end, &mut |_, _, value| {
            has_states |= value.is_some();
            has_any |= value.is_some_and(|value| has_schema_among(value, superseded));
        })?;
        if has_states || end == offsets.end {
            break;
        }
    }
    Ok(has_any)
}

fn has_schema_among(value: &[u8], ids: &[u32]) -> bool {
    wire::split(value).is_ok_and(|(id, _)| ids.contains(&id))
}

/// Compares the last record of each key with its row.
pub(super) struct Comparison<'c> {
    pub(super) store: &'c Weak<Store>,
    pub(super) fingerprints: Fingerprints,
    /// A record with one of these schema ids differs, because consumers cannot read it.
    pub(super) superseded: &'c [u32],
    /// The number of keys that are sorted in memory.
    pub(super) sorted_at_once: usize,
}

impl Comparison<'_> {
    pub(super) fn run(&self, log: &mut impl OutputLog) -> Result<Finding> {
        let offsets = log.offsets()?;
        let file = upgrade(self.store)?.temporary_file()?;
        let mut sorter = EntrySorter::new(self.sorted_at_once, file);
        let last = self.add_records(log, offsets.clone(), &mut sorter)?;
        self.add_rows(&mut sorter)?;
        let mut suspects = Suspects::find(sorter)?;
        if !suspects.by_hash.is_empty() {
            self.find_keys(&mut suspects)?;
            suspects.read_records(log, offsets.end)?;
        }
        if suspects.by_hash.is_empty() && !suspects.lacks_some {
            let end = offsets.end;
            return Ok(Finding::Agrees { end, last });
        }
        Ok(Finding::Differs(suspects.into_differences()))
    }

    /// Returns the hash of the last record.
    fn add_records(
        &self,
        log: &mut impl OutputLog,
        offsets: Range<i64>,
        sorter: &mut EntrySorter,
    ) -> Result<u64> {
        let mut last = NO_OUTPUT;
        log.read(offsets, &mut |offset, key, value| {
            last = Bookmark::hash(Some(key), value);
            // Consumers skip a record that is not an output.
            if let Some(fingerprint) = self.fingerprint(value) {
                sorter.add(Entry {
                    key_hash: xxh3_64(key),
                    offset,
                    fingerprint,
                });
            }
        })?;
        Ok(last)
    }

    fn fingerprint(&self, value: Option<&[u8]>) -> Option<u64> {
        let Some(value) = value else {
            return Some(NO_STATE);
        };
        let own = (self.fingerprints.of_output)(value)?;
        if has_schema_among(value, self.superseded) {
            return Some(UNREADABLE);
        }
        Some(own)
    }

    fn add_rows(&self, sorter: &mut EntrySorter) -> Result<()> {
        scan(self.store, |key, row| {
            if let Some(fingerprint) = (self.fingerprints.of_row)(row) {
                sorter.add(Entry {
                    key_hash: xxh3_64(key),
                    offset: Entry::ROW,
                    fingerprint,
                });
            }
        })
    }

    /// A suspect without a published state gets its key from the store.
    fn find_keys(&self, suspects: &mut Suspects) -> Result<()> {
        if suspects.by_hash.values().all(|one| one.unread.is_some()) {
            return Ok(());
        }
        scan(self.store, |key, _| {
            if let Some(suspect) = suspects.by_hash.get_mut(&xxh3_64(key)) {
                suspect.difference.key = key.to_vec();
            }
        })
    }
}

/// The keys that have differed. The task goes on meanwhile, so some of them only seem to.
#[derive(Default)]
struct Suspects {
    by_hash: HashMap<u64, Suspect>,
    /// Were there more than [`MAX_DIFFERENCES`]?
    lacks_some: bool,
}

struct Suspect {
    /// The offset of the published state, until that is in `difference`.
    unread: Option<i64>,
    difference: Difference,
}

/// The last record and the row of a key.
#[derive(Default)]
struct KeyEntries {
    key_hash: u64,
    record: Option<Entry>,
    row: Option<Entry>,
}

impl Suspects {
    fn find(sorter: EntrySorter) -> Result<Self> {
        let mut suspects = Self::default();
        let mut key = KeyEntries::default();
        let sorted = sorter.visit(|entry| {
            if entry.key_hash != key.key_hash {
                suspects.add_if_different(&std::mem::take(&mut key));
                key.key_hash = entry.key_hash;
            }
            match entry.offset {
                Entry::ROW => key.row = Some(entry),
                _ => key.record = Some(entry),
            }
        });
        sorted.context("cannot use a temporary file in --state-dir")?;
        suspects.add_if_different(&key);
        Ok(suspects)
    }

    fn add_if_different(&mut self, key: &KeyEntries) {
        let state = key.record.filter(|one| one.fingerprint != NO_STATE);
        let stored = key.row.map(|one| one.fingerprint);
        if state.map(|one| one.fingerprint) == stored {
            return;
        }
        if self.by_hash.len() == MAX_DIFFERENCES {
            self.lacks_some = true;
            return;
        }
        let suspect = Suspect {
            unread: state.map(|one| one.offset),
            difference: Difference {
                stored,
                ..Difference::default()
            },
        };
        self.by_hash.insert(key.key_hash, suspect);
    }

    /// Reads the published states, and drops the keys that the task has published from the offset `compared_end` on.
    fn read_records(&mut self, log: &mut impl OutputLog, compared_end: i64) -> Result<()> {
        let first = self.by_hash.values().filter_map(|one| one.unread).min();
        let rest = first.unwrap_or(compared_end)..log.offsets()?.end;
        let mut bytes = 0;
        log.read(rest, &mut |offset, key, value| {
            let hash = xxh3_64(key);
            if offset >= compared_end {
                self.by_hash.remove(&hash);
            } else if let Some(suspect) = self.by_hash.get_mut(&hash)
                && suspect.unread == Some(offset)
                && bytes < MAX_DIFFERENCE_BYTES
            {
                bytes += value.map_or(0, <[u8]>::len);
                suspect.unread = None;
                suspect.difference.key = key.to_vec();
                suspect.difference.published = value.map(<[u8]>::to_vec);
            }
        })
    }

    fn into_differences(self) -> Vec<Difference> {
        let all = self.by_hash.into_values();
        all.filter(|one| one.unread.is_none() && !one.difference.key.is_empty())
            .map(|one| one.difference)
            .collect()
    }
}

fn upgrade(store: &Weak<Store>) -> Result<Arc<Store>> {
    store.upgrade().context("the partition has moved")
}

/// Visits the key and the row of each object.
fn scan(store: &Weak<Store>, mut visit: impl FnMut(&[u8], &[u8])) -> Result<()> {
    let mut next = Some(vec![OBJECT]);
    while let Some(from) = next.take() {
        let store = upgrade(store)?;
        let mut rows = 0;
        store.scan(&from, |key, row| {
            rows += 1;
            if rows > ROWS_AT_ONCE {
                next = Some(key.to_vec());
            } else {
                visit(&key[1..], row);
            }
            next.is_none()
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::StoreResources;

    /// Records such as `a1`, with a key and a value of one character each. Those after `|` arrive after the first look.
    struct Log(Vec<&'static [u8]>, usize);

    fn log(text: &'static str) -> Log {
        let first = text.split('|').next().unwrap().split_whitespace().count();
        let all = text.split_whitespace().filter(|word| *word != "|");
        Log(all.map(str::as_bytes).collect(), first)
    }

    impl OutputLog for Log {
        fn offsets(&mut self) -> Result<Range<i64>> {
            Ok(0..std::mem::replace(&mut self.1, self.0.len()).try_into()?)
        }

        fn read(&mut self, offsets: Range<i64>, visit: VisitRecord<'_>) -> Result<()> {
            for (at, record) in (0..).zip(&self.0).filter(|(at, _)| offsets.contains(at)) {
                visit(at, &record[..1], record.get(1..2));
            }
            Ok(())
        }
    }

    #[test]
    fn the_topic_must_end_with_the_last_output() {
        let b2 = Some(Bookmark::hash(Some(b"b"), Some(b"2")));
        for (records, expected, agrees) in [
            ("a1 b2", b2, true),
            ("a1", b2, false),
            ("", b2, false),
            ("a1 b2 a2", b2, false),
            ("", Some(NO_OUTPUT), true),
            ("a1", Some(NO_OUTPUT), false),
            ("a1", None, true),
        ] {
            let mut log = log(records);
            let offsets = log.offsets().unwrap();
            let found = tail(&mut log, offsets, expected).unwrap();
            assert_eq!(matches!(found, Finding::Agrees { .. }), agrees, "{records}");
        }
        let found = tail(&mut log("b2 a1 a2 a3 a4 a5 a6 a7 a8 a9"), 0..10, b2).unwrap();
        let a1 = Bookmark::hash(Some(b"a"), Some(b"1"));
        assert!(matches!(found, Finding::OtherTail(all) if all.contains(&a1)));
    }

    #[test]
    fn only_keys_that_really_differ_are_found() {
        let shared = StoreResources::in_memory().unwrap();
        let store = Arc::new(Store::open(&shared, "/compare".as_ref(), "app", 0).unwrap());
        let rows = [(&b"oa"[..], Some(&b"1"[..])), (b"ob", Some(b"2"))];
        store.apply(rows, 1, None).unwrap();
        let digit = |bytes: &[u8]| str::from_utf8(bytes).ok()?.parse().ok();
        let fingerprints = Fingerprints {
            of_row: digit,
            of_output: digit,
        };
        for (records, expected) in [
            ("a1 b1 c1 b2 c", ""),
            ("a1 b2 b? d?", ""),
            ("a1 b1", "b1"),
            ("a1 b2 b3", "b3"),
            ("", "a b"),
            ("a1 b2 a", "a"),
            ("a1 c1 b2", "c1"),
            ("a1 b1 c1 | b2 c", ""),
        ] {
            for sorted_at_once in [2, SORTED_AT_ONCE] {
                let comparison = Comparison {
                    store: &Arc::downgrade(&store),
                    fingerprints,
                    superseded: &[],
                    sorted_at_once,
                };
                let mut found = match comparison.run(&mut log(records)).unwrap() {
                    Finding::Differs(all) => Vec::from_iter(
                        all.into_iter()
                            .map(|one| [one.key, one.published.unwrap_or_default()].concat()),
                    ),
                    _ => Vec::new(),
                };
                found.sort();
                assert_eq!(found.join(&b' '), expected.as_bytes(), "{records}");
            }
        }
    }
}
