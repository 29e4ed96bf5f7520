//! Compares a partition of the output topic with what its task has committed, without pausing the task.

use std::{
    collections::{HashMap, HashSet},
    ops::Range,
    sync::Weak,
};

use anyhow::{Context as _, Result};
use common::kafka::bookmark::Bookmark;
use xxhash_rust::xxh3::xxh3_64;

use crate::runtime::{
    store::{OBJECT, Store},
    task::published::{Difference, Fingerprints, NO_OUTPUT},
};

/// The numbers of offsets from the end in which the last output is searched.
const WINDOWS: [i64; 3] = [8, 1_000, 100_000];
/// Limits of the differences that one comparison returns. The next one finds the others.
const MAX_DIFFERENCES: usize = 20_000;
const MAX_DIFFERENCE_BYTES: usize = 16 << 20;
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

/// Compares the last record of each key with its row.
pub(super) fn all(
    log: &mut impl OutputLog,
    store: &Weak<Store>,
    fingerprints: Fingerprints,
) -> Result<Finding> {
    let offsets = log.offsets()?;
    let mut last = NO_OUTPUT;
    // By the hash of the key: the fingerprint and the offset.
    let mut published = HashMap::new();
    log.read(offsets.clone(), &mut |offset, key, value| {
        last = Bookmark::hash(Some(key), value);
        match value.map(fingerprints.of_output) {
            None => _ = published.remove(&xxh3_64(key)),
            Some(Some(own)) => _ = published.insert(xxh3_64(key), (own, offset)),
            // Consumers skip a record that is not an output.
            Some(None) => {}
        }
    })?;
    // By the hash of the key: the offset of the published record, and the difference.
    let mut suspects = HashMap::new();
    let mut is_complete = true;
    scan(store, |key, row| {
        let hash = xxh3_64(key);
        let stored = (fingerprints.of_row)(row);
        let (own, offset) = published.remove(&hash).unzip();
        if own != stored {
            let found = Difference {
                key: key.to_vec(),
                stored,
                published: None,
            };
            is_complete &= add_suspect(&mut suspects, hash, offset, found);
        }
    })?;
    for (hash, (_, offset)) in published {
        let found = Difference {
            key: Vec::new(),
            stored: None,
            published: None,
        };
        is_complete &= add_suspect(&mut suspects, hash, Some(offset), found);
    }
    let first = suspects.values().filter_map(|(offset, _)| *offset).min();
    let rest = first.unwrap_or(offsets.end)..log.offsets()?.end;
    let mut bytes = 0;
    log.read(
        rest,
        &mut |at, key, value| match suspects.get_mut(&xxh3_64(key)) {
            // The task has published this key since the first pass.
            Some(_) if at >= offsets.end => _ = suspects.remove(&xxh3_64(key)),
            Some((offset, found)) if *offset == Some(at) && bytes < MAX_DIFFERENCE_BYTES => {
                bytes += value.map_or(0, <[u8]>::len);
                *offset = None;
                found.key = key.to_vec();
                found.published = value.map(<[u8]>::to_vec);
            }
            _ => {}
        },
    )?;
    if suspects.is_empty() && is_complete {
        return Ok(Finding::Agrees {
            end: offsets.end,
            last,
        });
    }
    let read = suspects
        .into_values()
        .filter(|(unread, _)| unread.is_none());
    Ok(Finding::Differs(read.map(|(_, found)| found).collect()))
}

/// Visits the key and the row of each object.
fn scan(store: &Weak<Store>, mut visit: impl FnMut(&[u8], &[u8])) -> Result<()> {
    let mut next = Some(vec![OBJECT]);
    while let Some(from) = next.take() {
        let store = store.upgrade().context("the partition has moved")?;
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

/// Notes a difference under the hash of its key. Returns `false` if there are too many already.
fn add_suspect(
    suspects: &mut HashMap<u64, (Option<i64>, Difference)>,
    hash: u64,
    offset: Option<i64>,
    found: Difference,
) -> bool {
    let has_room = suspects.len() < MAX_DIFFERENCES;
    if has_room {
        suspects.insert(hash, (offset, found));
    }
    has_room
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::runtime::store::StoreResources;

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
            let mut found =
                match all(&mut log(records), &Arc::downgrade(&store), fingerprints).unwrap() {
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
