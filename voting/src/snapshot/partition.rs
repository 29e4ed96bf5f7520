//! What a partition stores apart from its objects, and how that is spread over another number of partitions.

use std::collections::BTreeMap;

use anyhow::{Context as _, Error, Result, ensure};
use common::kafka::topics::topic_id_text;
use common::{kafka::bookmark::Bookmark, schema::MutesInForce};
use serde::{Deserialize, Serialize};
use streams::{
    store::{
        INPUT,
        digest::Digest,
        keys::{CLOCK, PROCESSOR, added_input_key, bookmark_key},
        origin::Origin,
        rows::Row,
    },
    task::{
        clock::LogClock,
        clock_row::{ClockRow, Discontinuity, processor_digest},
        positions::{BookmarkRow, CommandTimes},
        replay::ReplayEnd,
    },
};

use crate::{
    agents::{ChangeProgress, PartitionRow, changes::Suppressions, signatures::ReplayGuard},
    silences::PatternSilences,
};

/// A partition in an export file.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ExportedPartition {
    /// The number of the partition.
    pub number: u32,
    clock: LogClock,
    /// See [`ClockRow::is_interrupted`].
    interrupted: bool,
    /// Its own partition of the reports topic, and the added ones that it reads.
    positions: Vec<ExportedPosition>,
    mutes: MutesInForce,
    /// The silences for patterns.
    #[serde(default)]
    pub silences: PatternSilences,
    commands: CommandTimes,
    signed_commands: ReplayGuard,
    /// A partition with this is incomplete, and so is never exported.
    #[serde(skip)]
    replay: Option<ReplayEnd>,
}

/// How far a partition of the reports topic was processed.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct ExportedPosition {
    /// Kafka's id of the topic, in hexadecimal; `None` if the brokers do not tell it.
    topic_id: Option<String>,
    partition: u32,
    next_offset: i64,
    last_record: Option<Bookmark>,
}

impl ExportedPartition {
    /// Decodes the `rows` that are not objects. `digest` is that of all others, if it is known, and `topic_id` that of the reports topic.
    ///
    /// Fails if a row is damaged, or if the rows show that objects are missing.
    pub fn of(
        number: u32,
        rows: &BTreeMap<Vec<u8>, Vec<u8>>,
        digest: Option<u64>,
        topic_id: Option<u128>,
    ) -> Result<Self> {
        let row = |key: &[u8]| rows.get(key).map(Vec::as_slice);
        let own = PartitionRow::decode(row(&[PROCESSOR])).map_err(Error::msg)?;
        let time = row(&[CLOCK])
            .map(ClockRow::decode)
            .transpose()
            .map_err(Error::msg)?;
        let digests = digest.map(|digest| (digest, processor_digest(row(&[PROCESSOR]))));
        ensure!(
            (time.as_ref().zip(digests))
                .is_none_or(|(time, digests)| (time.digest, time.processor_digest) == digests),
            "its rows do not match their digest, so Kafka has lost some"
        );
        let mut found = Self {
            number,
            interrupted: time.as_ref().is_some_and(|time| time.is_interrupted),
            replay: time.as_ref().and_then(|time| time.replay),
            clock: time.map(|time| time.clock).unwrap_or_default(),
            positions: Vec::new(),
            mutes: own.present.mutes.0,
            silences: own.present.silences,
            commands: CommandTimes::default(),
            signed_commands: own.replays,
        };
        for (key, value) in rows {
            let partition = match key[..] {
                [INPUT] => number,
                [INPUT, a, b, c, d] => u32::from_be_bytes([a, b, c, d]),
                _ => continue,
            };
            let next_offset = i64::from_be_bytes(value[..].try_into()?);
            let bookmark = row(&bookmark_key(partition)).and_then(BookmarkRow::decode);
            let bookmark = bookmark.filter(|row| row.next == next_offset);
            if let Some(own) = bookmark.filter(|_| partition == number) {
                found.commands = own.commands;
                if let (None, Some(last)) = (row(&[CLOCK]), own.last) {
                    found.clock.set_back(last.read_at_ms);
                }
            }
            let stored_id = row(&Origin::key(partition)).and_then(<[u8]>::first_chunk);
            found.positions.push(ExportedPosition {
                topic_id: stored_id
                    .copied()
                    .map(u128::from_be_bytes)
                    .or(topic_id)
                    .map(topic_id_text),
                partition,
                next_offset,
                last_record: bookmark.and_then(|row| row.last),
            });
        }
        Ok(found)
    }

    /// Are these the rows of one commit? The arguments are those of [`Self::of`]. Without the row of the clock, nothing shows it.
    #[must_use]
    pub fn is_one_commit(number: u32, rows: &BTreeMap<Vec<u8>, Vec<u8>>, digest: u64) -> bool {
        let row = |key: &[u8]| rows.get(key).map(Vec::as_slice);
        let Some(Ok(time)) = row(&[CLOCK]).map(ClockRow::decode) else {
            return false;
        };
        let bookmark = row(&bookmark_key(number)).and_then(BookmarkRow::decode);
        (time.digest, time.processor_digest) == (digest, processor_digest(row(&[PROCESSOR])))
            && row(&[INPUT]) == Some(&time.next_offset.to_be_bytes())
            && bookmark.is_some_and(|row| row.next == time.next_offset)
    }

    /// The last processed record of each partition of the reports topic.
    pub fn last_records(&self) -> impl Iterator<Item = (u32, Bookmark)> {
        (self.positions.iter()).filter_map(|one| Some((one.partition, one.last_record?)))
    }

    /// Lets the service continue at the offsets, without looking for the last processed records.
    pub fn forget_last_records(&mut self) {
        for position in &mut self.positions {
            position.last_record = None;
        }
    }

    /// Says which topic the positions without an id belong to.
    pub fn assume_topic(&mut self, topic_id: u128) {
        for position in &mut self.positions {
            position
                .topic_id
                .get_or_insert_with(|| topic_id_text(topic_id));
        }
    }

    /// A partition that has processed nothing yet.
    #[must_use]
    pub fn empty(number: u32, mutes: MutesInForce, silences: PatternSilences) -> Self {
        Self {
            number,
            clock: LogClock::default(),
            interrupted: false,
            positions: Vec::new(),
            mutes,
            silences,
            commands: CommandTimes::default(),
            signed_commands: ReplayGuard::default(),
            replay: None,
        }
    }

    /// The mutes of agents.
    #[must_use]
    pub fn mutes(&self) -> &MutesInForce {
        &self.mutes
    }

    /// Was a replay after a reset still running?
    #[must_use]
    pub fn is_replaying(&self) -> bool {
        self.replay.is_some()
    }

    /// The partitions of the topic with this id that were read, each with the point up to which its outputs were published.
    pub fn ends(&self, topic_id: Option<u128>) -> impl Iterator<Item = (u32, ReplayEnd)> {
        let all = self.positions.iter();
        all.filter(move |one| one.topic_id == topic_id.map(topic_id_text))
            .map(|one| {
                let replay = self.replay.filter(|_| one.partition == self.number);
                let mut end = replay.unwrap_or_default();
                end.next_offset = end.next_offset.max(one.next_offset);
                end.until_ms = end.until_ms.max(self.clock.now_ms);
                (one.partition, end)
            })
    }

    /// Is this the row of the clock, and were objects written after it? Such a row must not be passed to
    /// [`Self::of`]. The offsets are those of the changelog.
    #[must_use]
    pub fn is_outdated_clock(key: &[u8], offset: i64, last_object_offset: i64) -> bool {
        key == [CLOCK] && offset < last_object_offset
    }
}

/// The partitions of a file, and the application into which they are imported.
pub struct ImportTarget<'e> {
    /// By number.
    pub exported: &'e [ExportedPartition],
    /// The new number of partitions.
    pub partitions: u32,
    /// The id of the application's reports topic. With `None`, no exported position applies.
    pub topic_id: Option<u128>,
    /// For each partition of that topic: where to begin without an exported position.
    pub first_offsets: Vec<i64>,
    /// For each partition of that topic: how far the replaced state had come. Empty if no record will be processed again.
    pub replays: Vec<ReplayEnd>,
}

impl ImportTarget<'_> {
    /// The exported position in a partition of the reports topic, unless that is another topic.
    fn position(&self, partition: u32) -> Option<&ExportedPosition> {
        let reader = (partition as usize).checked_rem(self.exported.len())?;
        let mut all = self.exported[reader].positions.iter();
        let topic_id = Some(topic_id_text(self.topic_id?));
        all.find(|one| one.partition == partition && one.topic_id == topic_id)
    }

    /// Were the exported objects made from this reports topic?
    #[must_use]
    pub fn is_same_log(&self) -> bool {
        let mut all = self.exported.iter().flat_map(|one| &one.positions);
        all.all(|one| self.position(one.partition).is_some())
    }

    /// The offset at which the service continues in a partition of the reports topic.
    #[must_use]
    pub fn next_offset(&self, partition: u32) -> i64 {
        let first = self.first_offsets.get(partition as usize).copied();
        let exported = self.position(partition).map(|found| found.next_offset);
        exported.or(first).unwrap_or(0)
    }

    /// A partition that can have the objects of all exported ones.
    fn merged(&self, mute_key: &str) -> Option<ExportedPartition> {
        let all = self.exported.iter();
        let mut merged = all.clone().max_by_key(|one| one.mutes.changed_ms)?.clone();
        mute_key.clone_into(&mut merged.mutes.key);
        let silences = all.clone().map(|one| &one.silences);
        merged.silences = silences.max_by_key(|all| all.changed_ms)?.clone();
        merged.clock = LogClock::interrupted(all.clone().map(|one| &one.clock));
        merged.signed_commands = ReplayGuard::merged(all.clone().map(|one| &one.signed_commands));
        merged.commands = all
            .map(|one| one.commands)
            .max_by_key(CommandTimes::newest_ms)?;
        if !self.is_same_log() {
            // The topic may be a mirror, with commands that the objects already include.
            merged.commands.expect_replay();
        }
        Some(merged)
    }

    /// The rows that follow the objects of a new partition. `mute_key` is a key of that partition. `digest` and `schema_ids`
    /// are those of its objects.
    pub fn rows(
        &self,
        (number, mute_key): (u32, &str),
        digest: u64,
        schema_ids: impl Iterator<Item = u32>,
        now_ms: i64,
    ) -> Result<Vec<Row>> {
        let continues = self.is_same_log() && self.exported.len() == self.partitions as usize;
        let same = self.exported.get(number as usize).filter(|_| continues);
        let from = same
            .cloned()
            .or_else(|| self.merged(mute_key))
            .context("the file has no partitions")?;
        let own = PartitionRow {
            present: Suppressions {
                mutes: from.mutes.into(),
                silences: from.silences,
                ..Suppressions::default()
            },
            replays: from.signed_commands,
            progress: ChangeProgress::Unknown,
            ..PartitionRow::default()
        };
        let own = own.encode();
        let mut time = ClockRow {
            record_ms: from.clock.now_ms,
            clock: from.clock,
            next_offset: self.next_offset(number),
            digest,
            processor_digest: processor_digest(Some(&own)),
            created_ms: now_ms,
            is_interrupted: from.interrupted || !continues,
            replay: self.replays.get(number as usize).copied(),
            ..ClockRow::default()
        };
        time.note(Discontinuity::Imported);
        schema_ids.for_each(|id| time.note_schema(id));
        let mut rows = BTreeMap::from([(vec![PROCESSOR], own)]);
        time.encode(rows.entry(vec![CLOCK]).or_default());
        let inputs = self.partitions.max(self.first_offsets.len().try_into()?);
        for input in (number..inputs).step_by(self.partitions as usize) {
            let mut bookmark = BookmarkRow {
                next: self.next_offset(input),
                commands: from.commands,
                last: self.position(input).and_then(|found| found.last_record),
            };
            // The records of an added partition were forwarded, so the replay finds them in their own partitions.
            let forwarded = self.replays.get(input as usize).filter(|_| input != number);
            if let Some(end) = forwarded.filter(|end| end.next_offset > bookmark.next) {
                (bookmark.next, bookmark.last) = (end.next_offset, None);
            }
            let key = if input == number {
                vec![INPUT]
            } else {
                added_input_key(input)
            };
            rows.insert(key, bookmark.next.to_be_bytes().to_vec());
            bookmark.encode(rows.entry(bookmark_key(input).to_vec()).or_default());
        }
        let digest = Digest {
            rows: digest,
            since_last: None,
        };
        let rows = rows.into_iter().map(|(key, row)| (key, Some(row)));
        Ok(rows.chain([digest.row()]).collect())
    }
}
