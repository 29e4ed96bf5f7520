//! How far a source topic was copied, and how that is stored. This code is pure.
//!
//! The stored [`SourcePosition`] has one map of numbers, with these keys:
//!
//! | key | number |
//! |---|---|
//! | `3` | the next offset of partition 3 |
//! | `3.offset`, `3.epoch`, `3.time`, `3.read`, `3.hash` | the [`Bookmark`] of the last copied record of partition 3 |
//! | `until` | [`CopyPosition::copied_until_ms`] |
//! | `started`, `3.end` | the [`FirstStart`], until its history is copied |

use std::collections::BTreeMap;

use anyhow::bail;
use common::kafka::bookmark::Bookmark;
use streams::task::source_position::SourcePosition;

use super::{history::FirstStart, topic::Offsets};

const BOOKMARK_KEYS: [&str; 5] = ["offset", "epoch", "time", "read", "hash"];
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
    /// All records that were written before this time are before `offsets`; in ms since 1970.
    pub(super) copied_until_ms: Option<i64>,
    pub(super) first_start: Option<FirstStart>,
}

impl CopyPosition {
    pub(super) fn of(stored: SourcePosition) -> Self {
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
        let ends = offsets
            .keys()
            .filter_map(|partition| Some((*partition, number(*partition, END_KEY)?)));
        Self {
            topic: stored.topic,
            topic_id: stored.topic_id,
            cluster_id: stored.cluster_id,
            bookmarks: bookmarks.collect(),
            copied_until_ms: numbers.get(UNTIL_KEY).copied(),
            first_start: numbers.get(STARTED_KEY).map(|at_ms| FirstStart {
                at_ms: *at_ms,
                ends: ends.collect(),
            }),
            offsets,
        }
    }

    pub(super) fn stored(&self) -> SourcePosition {
        let mut numbers = BTreeMap::new();
        for (partition, next) in &self.offsets {
            numbers.insert(partition.to_string(), *next);
        }
        for (partition, bookmark) in &self.bookmarks {
            for (key, number) in BOOKMARK_KEYS.into_iter().zip(numbers_of(bookmark)) {
                numbers.insert(format!("{partition}.{key}"), number);
            }
        }
        if let Some(at_ms) = self.copied_until_ms {
            numbers.insert(UNTIL_KEY.to_owned(), at_ms);
        }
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

    /// Combines the `stored` position with this one, which has the topic's present ids and the offsets of the consumer `group`.
    ///
    /// # Errors
    /// The stored offsets are from another cluster, and the group has none.
    pub(super) fn combined_with(mut self, stored: Self, group: &str) -> anyhow::Result<Self> {
        if stored.topic_id == self.topic_id {
            return Ok(stored.moved_on_to(&self.offsets));
        }
        if stored.cluster_id == self.cluster_id {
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
            let combined = group.combined_with(at("c", "t", &[5, 7]), "group").ok();
            let offsets = combined.map(|one| Vec::from_iter(one.offsets.into_values()));
            assert_eq!(offsets.as_deref(), expected, "{what}");
        }
    }

    #[test]
    fn only_the_offsets_have_numbers_as_keys_and_the_rest_is_optional() {
        let plain = at("c", "t", &[5, 7]);
        let bookmark = Bookmark {
            offset: 6,
            leader_epoch: -1,
            timestamp_ms: 10,
            read_at_ms: 11,
            hash: u64::MAX,
        };
        let full = CopyPosition {
            bookmarks: [(1, bookmark)].into(),
            copied_until_ms: Some(9),
            first_start: Some(FirstStart {
                at_ms: 8,
                ends: [(0, 20), (1, 30)].into(),
            }),
            ..plain.clone()
        };
        let mut stored = full.stored();
        assert_eq!(CopyPosition::of(stored.clone()), full);
        // This is what release 0.9 keeps of a position.
        let numbers = &mut stored.next_offsets;
        numbers.retain(|key, _| key.parse::<i32>().is_ok());
        assert_eq!(CopyPosition::of(stored), plain);
    }
}
