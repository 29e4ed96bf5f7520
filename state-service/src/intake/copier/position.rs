//! How far a source topic was copied, and how that is stored. This code is pure.
//!
//! A topic is stored as one [`SourcePosition`] with its name and ids, and one for each partition, named like `topic/3`. So a commit
//! writes only the partitions that have moved. Each has a map of numbers, with these keys:
//!
//! | in | key | number |
//! |---|---|---|
//! | the topic's | `partitions` | the number of partitions that are stored |
//! | | `started`, `3.end` | the [`FirstStart`], until its history is copied |
//! | that of partition 3 | `3` | the next offset |
//! | | `3.offset`, `3.epoch`, `3.time`, `3.read`, `3.hash` | the [`Bookmark`] of the last copied record |
//! | | `3.ahead` | how far the clock of its producers is ahead, in ms, if it is wrong |
//! | | `until` | [`CopyPosition::copied_until_ms`] at the time of the commit |
//!
//! Release 0.10 has stored all keys but `partitions` in the topic's position.

use std::collections::BTreeMap;

use anyhow::bail;
use common::kafka::bookmark::Bookmark;
use streams::task::source_position::SourcePosition;

use super::{history::FirstStart, topic::Offsets};

const BOOKMARK_KEYS: [&str; 5] = ["offset", "epoch", "time", "read", "hash"];
const PARTITIONS_KEY: &str = "partitions";
const AHEAD_KEY: &str = "ahead";
const UNTIL_KEY: &str = "until";
const STARTED_KEY: &str = "started";
const END_KEY: &str = "end";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct CopyPosition {
    pub(super) topic: String,
    pub(super) topic_id: Option<String>,
    pub(super) cluster_id: Option<String>,
    pub(super) offsets: Offsets,
    pub(super) bookmarks: BTreeMap<i32, Bookmark>,
    /// See [`ClockError`](super::write_time::ClockError).
    pub(super) ahead_ms: BTreeMap<i32, i64>,
    /// All records that were written before this time are before `offsets`; in ms since 1970.
    pub(super) copied_until_ms: Option<i64>,
    pub(super) first_start: Option<FirstStart>,
}

impl CopyPosition {
    /// The stored position of `topic`. `read` returns the [`SourcePosition`] with a name.
    pub(super) fn load(
        topic: &str,
        read: impl Fn(&str) -> anyhow::Result<Option<SourcePosition>>,
    ) -> anyhow::Result<Option<Self>> {
        let Some(mut whole) = read(topic)? else {
            return Ok(None);
        };
        let numbers = &mut whole.next_offsets;
        for partition in 0..numbers.get(PARTITIONS_KEY).copied().unwrap_or(0) {
            let part = read(&format!("{topic}/{partition}"))?.unwrap_or_default();
            for (key, number) in part.next_offsets {
                // Only the time is in several parts.
                let known = numbers.entry(key).or_insert(number);
                *known = number.max(*known);
            }
        }
        Ok(Some(Self::of(whole)))
    }

    fn of(stored: SourcePosition) -> Self {
        let numbers = &stored.next_offsets;
        let offsets: Offsets = numbers
            .iter()
            .filter_map(|(key, next)| Some((key.parse().ok()?, *next)))
            .collect();
        let number =
            |partition: i32, key: &str| numbers.get(&format!("{partition}.{key}")).copied();
        let bookmarks = offsets.keys().filter_map(|partition| {
            let bookmark = bookmark_of(BOOKMARK_KEYS.map(|key| number(*partition, key)))?;
            Some((*partition, bookmark))
        });
        let of_each = |key: &str| {
            let all = offsets.keys();
            all.filter_map(|partition| Some((*partition, number(*partition, key)?)))
                .collect()
        };
        Self {
            topic: stored.topic,
            topic_id: stored.topic_id,
            cluster_id: stored.cluster_id,
            bookmarks: bookmarks.collect(),
            ahead_ms: of_each(AHEAD_KEY),
            copied_until_ms: numbers.get(UNTIL_KEY).copied(),
            first_start: numbers.get(STARTED_KEY).map(|at_ms| FirstStart {
                at_ms: *at_ms,
                ends: of_each(END_KEY),
            }),
            offsets,
        }
    }

    /// What is stored about the whole topic. All its partitions must have an offset.
    pub(super) fn stored_topic(&self) -> SourcePosition {
        let count = self
            .offsets
            .keys()
            .last()
            .map_or(0, |last| i64::from(*last) + 1);
        let mut numbers = BTreeMap::from([(PARTITIONS_KEY.to_owned(), count)]);
        if let Some(start) = &self.first_start {
            numbers.insert(STARTED_KEY.to_owned(), start.at_ms);
            for (partition, end) in &start.ends {
                numbers.insert(format!("{partition}.{END_KEY}"), *end);
            }
        }
        SourcePosition {
            topic: self.topic.clone(),
            topic_id: self.topic_id.clone(),
            cluster_id: self.cluster_id.clone(),
            next_offsets: numbers,
        }
    }

    pub(super) fn stored_partition(&self, partition: i32) -> SourcePosition {
        let mut numbers = BTreeMap::new();
        let next = self.offsets.get(&partition);
        numbers.extend(next.map(|next| (partition.to_string(), *next)));
        numbers.extend(
            self.copied_until_ms
                .map(|at_ms| (UNTIL_KEY.to_owned(), at_ms)),
        );
        let bookmark = self.bookmarks.get(&partition).into_iter();
        let bookmark = bookmark.flat_map(|last| BOOKMARK_KEYS.into_iter().zip(numbers_of(last)));
        let ahead = self.ahead_ms.get(&partition).map(|ms| (AHEAD_KEY, *ms));
        for (key, number) in bookmark.chain(ahead) {
            numbers.insert(format!("{partition}.{key}"), number);
        }
        SourcePosition {
            topic: format!("{}/{partition}", self.topic),
            next_offsets: numbers,
            ..SourcePosition::default()
        }
    }

    /// Combines the `stored` position with this one, which has the topic's present ids and the offsets of the consumer `group`.
    /// If the ids differ, `has_records` is asked whether the topic still has the records of the stored bookmarks.
    ///
    /// # Errors
    /// The stored offsets are from another cluster, and the group has none.
    pub(super) fn combined_with(
        mut self,
        stored: Self,
        group: &str,
        has_records: impl FnOnce(&BTreeMap<i32, Bookmark>) -> anyhow::Result<bool>,
    ) -> anyhow::Result<Self> {
        let is_same_cluster = !differ(stored.cluster_id.as_deref(), self.cluster_id.as_deref());
        let is_same_topic = match (&stored.topic_id, &self.topic_id) {
            (Some(before), Some(now)) => before == now,
            _ => is_same_cluster,
        };
        if is_same_topic || has_records(&stored.bookmarks)? {
            return Ok(Self {
                topic_id: self.topic_id.or(stored.topic_id.clone()),
                cluster_id: self.cluster_id.or(stored.cluster_id.clone()),
                ..stored.moved_on_to(&self.offsets)
            });
        }
        if is_same_cluster {
            tracing::warn!(
                topic = self.topic,
                "the source topic was recreated; copying from its beginning"
            );
            // The copier's last commit can have come just after the topic was recreated.
            self.offsets
                .retain(|partition, next| stored.offsets.get(partition) != Some(next));
        } else if self.offsets.is_empty() {
            bail!(
                "the state is from another Kafka, whose offsets do not apply here: say where to continue, with `kafka-consumer-groups \
                 --reset-offsets --execute --group {group} --topic {}` and --to-earliest, --to-latest or --to-datetime",
                self.topic
            );
        }
        Ok(self)
    }

    /// The later offset counts: the group can have lost its offsets, and an operator can move them to skip records.
    fn moved_on_to(mut self, in_group: &Offsets) -> Self {
        for (partition, next) in in_group {
            if self.offsets.get(partition) < Some(next) {
                self.offsets.insert(*partition, *next);
                self.bookmarks.remove(partition);
            }
        }
        self
    }
}

/// Brokers that do not tell an id may still be the same.
fn differ(one: Option<&str>, other: Option<&str>) -> bool {
    one.is_some() && other.is_some() && one != other
}

fn numbers_of(bookmark: &Bookmark) -> [i64; 5] {
    [
        bookmark.offset,
        bookmark.leader_epoch.into(),
        bookmark.timestamp_ms,
        bookmark.read_at_ms,
        bookmark.hash.cast_signed(),
    ]
}

fn bookmark_of([offset, epoch, time, read, hash]: [Option<i64>; 5]) -> Option<Bookmark> {
    Some(Bookmark {
        offset: offset?,
        leader_epoch: epoch?.try_into().ok()?,
        timestamp_ms: time?,
        read_at_ms: read?,
        hash: hash?.cast_unsigned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(cluster: &str, topic: &str, offsets: &[i64]) -> CopyPosition {
        CopyPosition {
            topic: "audit".to_owned(),
            topic_id: Some(topic.to_owned()),
            cluster_id: Some(cluster.to_owned()),
            offsets: (0..).zip(offsets.iter().copied()).collect(),
            ..CopyPosition::default()
        }
    }

    #[test]
    fn the_later_offset_counts_unless_the_topic_is_another_one() {
        let cases: [(&str, _, Option<&[i64]>); 7] = [
            ("a deleted group", at("c", "t", &[]), Some(&[5, 7])),
            ("a moved group", at("c", "t", &[9, 0]), Some(&[9, 7])),
            ("a new topic", at("c", "new", &[]), Some(&[])),
            ("a late commit", at("c", "new", &[5, 7]), Some(&[])),
            ("an operator's choice", at("c", "new", &[1]), Some(&[1])),
            ("a mirror", at("other", "copy", &[5, 2]), Some(&[5, 2])),
            ("a mirror without offsets", at("other", "copy", &[]), None),
        ];
        for (what, group, expected) in cases {
            assert_eq!(offsets_after(group, false).as_deref(), expected, "{what}");
        }
    }

    fn offsets_after(group: CopyPosition, has_records: bool) -> Option<Vec<i64>> {
        let combined = group.combined_with(at("c", "t", &[5, 7]), "group", |_| Ok(has_records));
        Some(Vec::from_iter(combined.ok()?.offsets.into_values()))
    }

    #[test]
    fn a_position_survives_whatever_keeps_the_records() {
        let without_id = CopyPosition {
            topic_id: None,
            ..at("c", "t", &[])
        };
        for (what, group, has_records) in [
            ("brokers that tell no id", without_id, false),
            ("another id of the cluster", at("other", "t", &[]), false),
            ("a restored backup", at("c", "new", &[]), true),
            ("an exact mirror", at("other", "copy", &[]), true),
        ] {
            assert_eq!(
                offsets_after(group, has_records),
                Some(vec![5, 7]),
                "{what}"
            );
        }
    }

    fn loaded(rows: &[SourcePosition]) -> CopyPosition {
        let read = |name: &str| Ok(rows.iter().rfind(|row| row.topic == name).cloned());
        CopyPosition::load("audit", read).unwrap().unwrap()
    }

    fn all_rows(position: &CopyPosition) -> Vec<SourcePosition> {
        let partitions = position.offsets.keys();
        let parts = partitions.map(|partition| position.stored_partition(*partition));
        parts.chain([position.stored_topic()]).collect()
    }

    #[test]
    fn a_position_is_stored_by_partition() {
        let plain = at("c", "t", &[5, 7]);
        let bookmark = Bookmark {
            offset: 6,
            leader_epoch: -1,
            timestamp_ms: 10,
            read_at_ms: 11,
            hash: u64::MAX,
        };
        let mut full = CopyPosition {
            ahead_ms: [(0, -3_000_000)].into(),
            bookmarks: [(1, bookmark)].into(),
            copied_until_ms: Some(9),
            first_start: Some(FirstStart {
                at_ms: 8,
                ends: [(0, 20), (1, 30)].into(),
            }),
            ..plain.clone()
        };
        let mut rows = all_rows(&full);
        assert_eq!(loaded(&rows), full);

        full.offsets.insert(0, 6);
        full.copied_until_ms = Some(19);
        rows.push(full.stored_partition(0));
        assert_eq!(loaded(&rows), full);

        // The rows of a recreated topic's former partitions stay, and so do all of them after the previous release has copied.
        let recreated = at("c", "new", &[1]);
        rows.extend(all_rows(&recreated));
        assert_eq!(loaded(&rows), recreated);
        rows.push(SourcePosition {
            next_offsets: [("0".to_owned(), 5), ("1".to_owned(), 7)].into(),
            ..plain.stored_topic()
        });
        assert_eq!(loaded(&rows), plain);
    }
}
