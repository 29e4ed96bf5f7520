//! Checks the stores that the instances leave on disk. Each must equal the changelog up to the store's position, and at
//! least one store of each partition must have reached the end of the changelog.

use std::collections::{BTreeMap, HashSet};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use rocksdb::{DB, Direction, IteratorMode, Options};
use voting::object::StoredObject;

use super::{
    Class, Finding,
    changelog::{Changelog, Rows},
    rows::OBJECT,
};

const CHECK: &str = "stores";
/// First byte of the keys of rows that hold timers.
const TIMER: u8 = b't';

/// Everything that the checker reads from a store on disk.
#[derive(Debug)]
pub struct Dump {
    /// Folder of the store.
    pub path: PathBuf,
    /// Partition whose state is in the store.
    pub partition: i32,
    /// Offset in the changelog up to which the store is complete.
    pub position: i64,
    /// The rows that the store has taken from the changelog.
    pub rows: Rows,
    /// Timers of single objects. Each key is the due time in ms since 1970 (8 bytes, big-endian), followed by the
    /// object id.
    pub timers: HashSet<Vec<u8>>,
    /// Timers that each stand for several objects.
    pub ranges: Vec<Range>,
}

/// One timer for many objects: those with an id from `first` to `last` whose own timer is due within `timers_ms`.
#[derive(Debug)]
pub struct Range {
    timers_ms: RangeInclusive<i64>,
    first: Vec<u8>,
    last: Vec<u8>,
}

impl Range {
    /// Decodes the key of a timer: first due time, the byte 0xff, last due time, length of the first id, first id, last
    /// id. No object id begins with 0xff. Returns `None` if the timer belongs to a single object.
    fn read(timer: &[u8]) -> Option<Self> {
        let (moment, rest) = timer.split_first_chunk::<8>()?;
        let (until, rest) = rest.strip_prefix(b"\xff")?.split_first_chunk::<8>()?;
        let (len, ids) = rest.split_first_chunk::<4>()?;
        let (first, last) = ids.split_at_checked(u32::from_be_bytes(*len) as usize)?;
        Some(Self {
            timers_ms: i64::from_be_bytes(*moment)..=i64::from_be_bytes(*until),
            first: first.to_vec(),
            last: last.to_vec(),
        })
    }

    fn wakes(&self, id: &[u8], timer_ms: i64) -> bool {
        self.timers_ms.contains(&timer_ms) && (&self.first[..]..=&self.last[..]).contains(&id)
    }
}

/// Reads all stores in these state folders. The instances must have ended. A store that cannot be read is a finding.
///
/// # Errors
/// A folder cannot be listed.
pub fn read(states: &[PathBuf]) -> Result<(Vec<Dump>, Vec<Finding>)> {
    let mut dumps = Vec::new();
    let mut findings = Vec::new();
    for state in states {
        // The path of a store is <state>/<application>/<slot>/stores/<partition>.
        for slot in folders(state)?
            .iter()
            .flat_map(|app| folders(app))
            .flatten()
        {
            for path in folders(&slot.join("stores"))? {
                let name = path.file_name().and_then(|name| name.to_str());
                // The folder of a store is named after its partition. The folder `aside` has stores that the service
                // does not use any more.
                let Some(partition) = name.and_then(|name| name.parse().ok()) else {
                    continue;
                };
                match dump(&path, partition) {
                    Ok(dump) => dumps.push(dump),
                    Err(error) => {
                        let what = format!("{}: {error:#}", path.display());
                        findings.push(Finding::new(Class::Wrong, CHECK, what));
                    }
                }
            }
        }
    }
    Ok((dumps, findings))
}

fn folders(path: &Path) -> Result<Vec<PathBuf>> {
    if !path.exists() {
        return Ok(Vec::new());
    }
    let entries = std::fs::read_dir(path).with_context(|| format!("{}", path.display()))?;
    let mut folders: Vec<_> = entries
        .flatten()
        .map(|e| e.path())
        .filter(|p| p.is_dir())
        .collect();
    folders.sort();
    Ok(folders)
}

fn dump(path: &Path, partition: i32) -> Result<Dump> {
    let db = DB::open_for_read_only(&Options::default(), path, false)?;
    // An instance that is killed while it creates a store leaves one without a position. Such a store must not have any
    // rows.
    let position = match db.get(b"\0position")? {
        None => 0,
        Some(bytes) => {
            let bytes = bytes
                .try_into()
                .ok()
                .context("the position is not 8 bytes")?;
            i64::from_be_bytes(bytes)
        }
    };
    let mut rows = Rows::new();
    let (mut timers, mut ranges) = (HashSet::new(), Vec::new());
    // Keys with 0 as first byte are the store's own data, and are not in the changelog.
    for row in db.iterator(IteratorMode::From(&[1], Direction::Forward)) {
        let (key, value) = row?;
        match key.split_first() {
            Some((&TIMER, timer)) => match Range::read(timer) {
                Some(range) => ranges.push(range),
                None => drop(timers.insert(timer.to_vec())),
            },
            _ => drop(rows.insert(key.into(), value.into())),
        }
    }
    Ok(Dump {
        path: path.to_owned(),
        partition,
        position,
        rows,
        timers,
        ranges,
    })
}

/// Compares stores with the changelog. `changelog` must contain all records up to the end of the topic.
pub fn check(dumps: &[Dump], changelog: &Changelog) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut complete = HashSet::new();
    for dump in dumps {
        let end = changelog.end(dump.partition);
        let place = dump.path.display();
        if dump.position >= end {
            complete.insert(dump.partition);
        }
        let expected = changelog.at(dump.partition, dump.position);
        let differences = differences(dump, &expected, changelog).into_iter();
        for (class, what) in differences.chain(lost_timers(dump)) {
            let what = format!("{place}, position {} of {end}: {what}", dump.position);
            findings.push(Finding::new(class, CHECK, what));
        }
    }
    for (partition, _) in changelog.compacted() {
        if !complete.contains(&partition) {
            let of_partition = dumps.iter().filter(|dump| dump.partition == partition);
            let positions: BTreeMap<_, _> = of_partition.map(|d| (&d.path, d.position)).collect();
            let what = format!(
                "no store of partition {partition} has come to the changelog's end {}: {positions:?}",
                changelog.end(partition)
            );
            findings.push(Finding::new(Class::Lost, CHECK, what));
        }
    }
    findings
}

/// Returns the differences between a store and the changelog. For each kind of difference, it names the number of rows
/// and the first of them.
fn differences(dump: &Dump, expected: &Rows, changelog: &Changelog) -> Vec<(Class, String)> {
    let name = |key: &[u8]| String::from_utf8_lossy(key).into_owned();
    let written = |key: &[u8]| {
        let row = changelog.last_row(dump.partition, key, dump.position);
        row.map_or_else(
            || "never".to_owned(),
            |row| format!("at offset {}", row.offset),
        )
    };
    let missing: Vec<_> = expected
        .keys()
        .filter(|k| !dump.rows.contains_key(*k))
        .collect();
    let stray: Vec<_> = dump
        .rows
        .keys()
        .filter(|k| !expected.contains_key(*k))
        .collect();
    let other: Vec<_> = expected
        .iter()
        .filter(|(key, value)| dump.rows.get(*key).is_some_and(|found| found != *value))
        .map(|(key, _)| key)
        .collect();
    let kinds = [
        (Class::Lost, "rows are missing", missing),
        (Class::Wrong, "rows should not be there", stray),
        (Class::Wrong, "rows have another value", other),
    ];
    let odd = kinds.into_iter().filter_map(|(class, what, keys)| {
        let first = keys.first()?;
        Some((
            class,
            format!(
                "{} {what}, the first is {:?}, written last {}",
                keys.len(),
                name(first),
                written(first)
            ),
        ))
    });
    odd.collect()
}

/// Checks that the store has a timer for each object whose row says that it needs one. If not, returns how many are
/// missing and the first of them. Needless timers are allowed, because the service ignores them when they fire.
fn lost_timers(dump: &Dump) -> Option<(Class, String)> {
    let mut lost = dump.rows.iter().filter_map(|(key, row)| {
        let (_, id) = key.split_first().filter(|(prefix, _)| **prefix == OBJECT)?;
        let timer_ms = StoredObject::decode(row).ok()?.timer_ms?;
        // Stores write times before 1970 as 1970, because negative numbers would be sorted wrongly.
        let moment_ms = timer_ms.max(0);
        let timer = [&moment_ms.to_be_bytes()[..], id].concat();
        let mut ranges = dump.ranges.iter();
        let is_there =
            dump.timers.contains(&timer) || ranges.any(|range| range.wakes(id, moment_ms));
        (!is_there).then(|| (String::from_utf8_lossy(id), timer_ms))
    });
    let (id, timer_ms) = lost.next()?;
    let what = format!(
        "{} timers are missing, the first is that of {id} at {timer_ms}",
        1 + lost.count()
    );
    Some((Class::Lost, what))
}

#[cfg(test)]
mod tests {
    use e2e::topics::Record;

    use super::*;

    fn changelog() -> Changelog {
        let row = |offset, key: &str, value: Option<&str>| Record {
            partition: 0,
            offset,
            key: Some(key.as_bytes().to_vec()),
            value: value.map(|v| v.as_bytes().to_vec()),
            timestamp_ms: None,
        };
        let mut changelog = Changelog::default();
        changelog.add(vec![
            row(0, "oa", Some("1")),
            row(1, "ob", Some("1")),
            row(3, "oa", None),
            row(5, "ob", Some("2")),
        ]);
        changelog
    }

    fn dump(position: i64, rows: &[(&str, &str)]) -> Dump {
        let row = |&(key, value): &(&str, &str)| (key.as_bytes().into(), value.as_bytes().into());
        Dump {
            path: "store/0".into(),
            partition: 0,
            position,
            rows: rows.iter().map(row).collect(),
            timers: HashSet::new(),
            ranges: Vec::new(),
        }
    }

    #[test]
    fn a_store_is_the_changelog_up_to_its_position() {
        let end = || dump(6, &[("ob", "2")]);
        for (name, dumps, classes) in [
            ("the end", vec![end()], vec![]),
            (
                "a prefix besides",
                vec![end(), dump(2, &[("oa", "1"), ("ob", "1")])],
                vec![],
            ),
            (
                "only a prefix",
                vec![dump(4, &[("ob", "1")])],
                vec![Class::Lost],
            ),
            ("a missing row", vec![dump(6, &[])], vec![Class::Lost]),
            (
                "a row too many",
                vec![dump(6, &[("oa", "1"), ("ob", "2")])],
                vec![Class::Wrong],
            ),
            (
                "ahead of its position",
                vec![end(), dump(5, &[("ob", "2")])],
                vec![Class::Wrong],
            ),
            (
                "behind its position",
                vec![dump(6, &[("ob", "1")])],
                vec![Class::Wrong],
            ),
        ] {
            let found: Vec<_> = check(&dumps, &changelog())
                .iter()
                .map(|f| f.class)
                .collect();
            assert_eq!(found, classes, "{name}");
        }
    }

    #[test]
    fn a_timer_that_a_row_names_is_there() {
        // The row of an object without votes, with a timer at 5 ms. The engine's module `scenario::object` describes
        // the format.
        let row = [3, 1, 10, 0, 0, 0, 0];
        assert_eq!(
            StoredObject::decode(&row).map(|stored| stored.timer_ms),
            Ok(Some(5))
        );
        let mut dump = dump(1, &[]);
        dump.rows
            .insert(b"oa".as_slice().into(), row.as_slice().into());
        let (class, what) = lost_timers(&dump).expect("a finding");
        assert_eq!(class, Class::Lost);
        assert!(
            what.contains("1 timers are missing, the first is that of a at 5"),
            "{what}"
        );
        dump.timers
            .insert([&5_i64.to_be_bytes()[..], b"a"].concat());
        assert_eq!(lost_timers(&dump), None);
        dump.timers.clear();
        for (from_ms, until_ms, ids, wakes) in [
            (5_i64, 5_i64, b"aa", true),
            (4, 6, b"ab", true),
            (6, 6, b"aa", false),
            (3, 4, b"aa", false),
            (5, 5, b"bb", false),
        ] {
            let (from, until) = (from_ms.to_be_bytes(), until_ms.to_be_bytes());
            let timer = [&from[..], b"\xff", &until, b"\0\0\0\x01", ids].concat();
            dump.ranges = Vec::from_iter(Range::read(&timer));
            assert_eq!(
                lost_timers(&dump).is_none(),
                wakes,
                "{from_ms}, {until_ms}, {ids:?}"
            );
        }
    }
}
