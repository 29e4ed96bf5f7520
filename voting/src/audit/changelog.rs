//! Replays a partition along its changelog, for `verify`.
//!
//! Each commit ends with a `ClockRow`. The rows until there are a complete state, which the digests in that row prove. A
//! replay begins at such a state, and goes on for as long as the commits say that they follow from the log. After a
//! discontinuity, another replay begins at the next commit.

use std::collections::BTreeMap;

use common::kafka::record::TopicRecord;
use streams::{
    store::{
        OBJECT, digest,
        keys::{CLOCK, PROCESSOR, is_object},
    },
    task::{
        Original, Schemas, TaskSettings,
        clock_row::{ClockRow, Discontinuity, processor_digest},
        intake::InputRecord,
        processor::Reason,
        rules_id::RulesId,
    },
};

use super::replay::{Replay, ReplayedOutput};
use crate::{scenario::Scenario, update::ScenarioProcessor};

/// Why a published record is not checked. The text completes "because".
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each variant is explained by its message")]
pub enum NotChecked {
    #[error(
        "the changelog has no state from before them: it was compacted, reset or imported, or an earlier release wrote it"
    )]
    NoStart,
    #[error(
        "the changelog cannot be read, and a replay from the beginning of the reports does not confirm them"
    )]
    NoChangelog,
    #[error("Kafka has deleted their reports")]
    ReportsDeleted,
    #[error("the reports topic was cut, copied or created again")]
    LogChanged,
    #[error("the reports had no usable timestamps of the brokers")]
    WallClock,
    #[error("an earlier release was running")]
    EarlierRelease,
    #[error("the rules were being changed")]
    RulesChanged,
    #[error("their rules are neither archived in a usable form, nor those of the flags")]
    UnknownRules,
    #[error("the schema registry did not answer at a takeover")]
    MissingSchema,
    #[error("Kafka has compacted the states topic")]
    Compacted,
}

impl From<Discontinuity> for NotChecked {
    fn from(why: Discontinuity) -> Self {
        match why {
            Discontinuity::WallClock => Self::WallClock,
            Discontinuity::EarlierRelease => Self::EarlierRelease,
            Discontinuity::LogChanged => Self::LogChanged,
            Discontinuity::RulesChanged => Self::RulesChanged,
            Discontinuity::Imported => Self::NoStart,
            Discontinuity::MissingSchema => Self::MissingSchema,
        }
    }
}

/// The reports of a partition, and the rules for them.
pub trait ReplayInput<S: Scenario>: Schemas {
    /// Goes to this offset. Returns `false` if Kafka has deleted it.
    fn seek(&mut self, offset: i64) -> anyhow::Result<bool>;
    /// The next record if it is before the offset `end`. If the service has made a dead letter of it, also the reason.
    fn next_before(&mut self, end: i64) -> anyhow::Result<Option<(TopicRecord, Option<Reason>)>>;
    /// The original of that record, if it is a copy.
    fn original(&self) -> Option<Original>;
    /// A processor with the rules that have this fingerprint, if they are known. 0 stands for the rules of the command.
    fn processor(&self, rules_id: u64) -> Option<ScenarioProcessor<S>>;

    /// Like [`Self::processor`], but other spellings of the rules may count, too.
    fn processor_for(&self, rules: RulesId) -> Option<ScenarioProcessor<S>> {
        self.processor(rules.spelling)
    }
}

/// A commit of the service.
#[derive(Debug, Clone, Default)]
pub(super) struct Commit {
    /// The offset of its row in the changelog.
    pub(super) offset: i64,
    /// The timestamp of its row, in ms since 1970.
    pub(super) written_ms: i64,
    pub(super) row: ClockRow,
}

/// What was replayed between two commits.
#[derive(Debug)]
pub(super) struct ReplayedSpan {
    pub(super) from: Commit,
    pub(super) until: Commit,
    pub(super) outputs: Vec<ReplayedOutput>,
}

/// All that was replayed of a partition.
#[derive(Debug, Default)]
pub struct ReplayedPartition {
    pub(super) spans: Vec<ReplayedSpan>,
    /// From which time on commits were not replayed, and why.
    pub(super) gaps: Vec<(i64, NotChecked)>,
    /// See [`ClockRow::created_ms`].
    pub(super) created_ms: i64,
}

/// Takes the records of a changelog partition, and replays the reports of each commit.
pub struct ChangelogReplay<'i, S: Scenario, I> {
    /// Provides the reports, and takes the results.
    pub input: &'i mut I,
    partition: u32,
    settings: TaskSettings,
    /// Commits before this time are not replayed; in ms since 1970.
    since_ms: i64,
    /// The rows as of `last`, and the digest of their objects.
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    digest: u64,
    /// The rows that were read after `last`.
    newer: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    last: Commit,
    /// The replay that has come to `last`, and where it began.
    running: Option<(Replay<S>, Commit)>,
    /// Why no replay can begin before the next discontinuity.
    blocked: Option<NotChecked>,
    found: ReplayedPartition,
}

impl<'i, S: Scenario, I: ReplayInput<S>> ChangelogReplay<'i, S, I> {
    /// Replays the commits from `since_ms` on, which is in ms since 1970.
    pub fn new(input: &'i mut I, partition: u32, settings: TaskSettings, since_ms: i64) -> Self {
        Self {
            input,
            partition,
            settings,
            since_ms,
            rows: BTreeMap::new(),
            digest: 0,
            newer: BTreeMap::new(),
            last: Commit::default(),
            running: None,
            blocked: None,
            found: ReplayedPartition::default(),
        }
    }

    /// Takes the next record of the changelog.
    pub fn add(&mut self, record: TopicRecord) -> anyhow::Result<()> {
        let key = record.key.unwrap_or_default();
        match (&key[..], &record.value) {
            ([OBJECT, ..] | [PROCESSOR], _) => drop(self.newer.insert(key, record.value)),
            ([CLOCK], Some(row)) => {
                let commit = Commit {
                    offset: record.offset,
                    written_ms: record.timestamp_ms.unwrap_or_default(),
                    row: ClockRow::decode(row).map_err(anyhow::Error::msg)?,
                };
                if ![0, commit.row.created_ms].contains(&self.last.row.created_ms) {
                    // The earlier commits belong to a state that was replaced.
                    (self.running, self.last, self.found) = Default::default();
                }
                if (self.running.is_some() || commit.written_ms >= self.since_ms)
                    && let Err(why) = self.replay_until(&commit.row)?
                {
                    self.end_span()?;
                    self.note_gap(why);
                }
                self.newer.insert(key, record.value);
                self.apply_newer();
                self.last = commit;
            }
            _ => {}
        }
        Ok(())
    }

    fn note_gap(&mut self, why: NotChecked) {
        if self.found.gaps.last().is_none_or(|(_, last)| *last != why) {
            self.found.gaps.push((self.last.written_ms, why));
        }
    }

    fn apply_newer(&mut self) {
        for (key, row) in std::mem::take(&mut self.newer) {
            let part = |row: Option<&Vec<u8>>| {
                row.filter(|_| is_object(&key))
                    .map_or(0, |row| digest::of_row(&key, row))
            };
            let change = part(row.as_ref()).wrapping_sub(part(self.rows.get(&key)));
            self.digest = self.digest.wrapping_add(change);
            match row {
                Some(row) => self.rows.insert(key, row),
                None => self.rows.remove(&key),
            };
        }
    }

    /// Replays the records between the last commit and the one with the row `next`.
    fn replay_until(&mut self, next: &ClockRow) -> anyhow::Result<Result<(), NotChecked>> {
        if next.is_of_earlier_release {
            return Ok(Err(NotChecked::EarlierRelease));
        }
        if next.discontinuities != self.last.row.discontinuities {
            self.blocked = None;
            return Ok(Err(next
                .discontinuities
                .map_or(NotChecked::NoStart, |(_, why)| why.into())));
        }
        if next.rules() != self.last.row.rules() {
            self.end_span()?;
        }
        let (mut replay, from) = match self.running.take() {
            Some(running) => running,
            None => match self.begin(next)? {
                Ok(replay) => (replay, self.last.clone()),
                Err(why) => return Ok(Err(why)),
            },
        };
        self.feed(&mut replay, next.next_offset)?;
        if replay.time().record_ms != next.record_ms {
            self.blocked = Some(NotChecked::LogChanged);
        } else if replay.time().discontinuities != next.discontinuities {
            // The replay has adapted objects to new rules, which the service did later.
            self.blocked = Some(NotChecked::RulesChanged);
        }
        self.running = Some((replay, from));
        Ok(self.blocked.map_or(Ok(()), Err))
    }

    /// Begins a replay at the last commit, with the rules of the next one.
    fn begin(&mut self, next: &ClockRow) -> anyhow::Result<Result<Replay<S>, NotChecked>> {
        let last = &self.last.row;
        if let Some(why) = self.blocked {
            return Ok(Err(why));
        }
        // Compaction can have removed rows of this commit, because the next one replaces them.
        let own_row = self.rows.get(&[PROCESSOR][..]).map(Vec::as_slice);
        let is_whole =
            self.digest == last.digest && processor_digest(own_row) == last.processor_digest;
        // The first commit of a compacted changelog stands for many.
        if !is_whole || self.rows.is_empty() && next.has_had_other_rules {
            return Ok(Err(NotChecked::NoStart));
        }
        let Some(processor) = self.input.processor_for(next.rules()) else {
            return Ok(Err(NotChecked::UnknownRules));
        };
        if !self.input.seek(last.next_offset)? {
            return Ok(Err(NotChecked::ReportsDeleted));
        }
        for id in &last.schema_ids {
            let is_answered = self.input.lookup(*id).is_some();
            anyhow::ensure!(
                is_answered,
                "the schema registry does not answer for schema {id}"
            );
        }
        let settings = self.settings.clone();
        Ok(Ok(Replay::resume(
            processor.with_rules(next.rules()),
            self.partition,
            settings,
            &self.rows,
            last.next_offset,
        )?))
    }

    fn feed(&mut self, replay: &mut Replay<S>, end: i64) -> anyhow::Result<()> {
        while let Some((record, refusal)) = self.input.next_before(end)? {
            let (fetched, at_ms) = (
                input_record(&record),
                record.timestamp_ms.unwrap_or_default(),
            );
            let original = self.input.original();
            match refusal {
                None => replay.feed_marked(&fetched, original, at_ms, self.input)?,
                Some(reason) if reason.precedes_processing() => {
                    replay.skip(&fetched, original, at_ms)?;
                }
                Some(_) => replay.refuse(&fetched, original, at_ms, self.input)?,
            }
        }
        Ok(())
    }

    fn end_span(&mut self) -> anyhow::Result<()> {
        if let Some((replay, from)) = self.running.take() {
            let mut until = self.last.clone();
            if self.blocked.is_some() {
                // The replay has gone on with records that the service has not seen.
                until.row.settled_ms = until.row.settled_ms.min(until.row.record_ms);
            }
            let outputs = replay.into_outputs(until.row.clock.now_ms)?;
            self.found.spans.push(ReplayedSpan {
                from,
                until,
                outputs,
            });
        }
        Ok(())
    }

    /// Call this at the end of the changelog.
    pub fn finish(mut self) -> anyhow::Result<ReplayedPartition> {
        if self.newer.is_empty() {
            // The service has published nothing after its last commit.
            self.last.written_ms = i64::MAX;
        } else {
            self.note_gap(NotChecked::EarlierRelease);
        }
        if self.running.is_none() && self.found.gaps.is_empty() && !self.rows.is_empty() {
            let from = Commit {
                written_ms: self.since_ms,
                ..self.last.clone()
            };
            let (until, outputs) = (self.last.clone(), Vec::new());
            self.found.spans.push(ReplayedSpan {
                from,
                until,
                outputs,
            });
        }
        self.end_span()?;
        self.found.created_ms = self.last.row.created_ms;
        Ok(self.found)
    }

    /// Replays all reports with these rules. That can confirm a published record, but cannot show that one is wrong.
    pub fn without_changelog(mut self, rules_id: u64) -> anyhow::Result<ReplayedPartition> {
        if let Ok(mut replay) = self.begin(&ClockRow {
            rules_id,
            ..ClockRow::default()
        })? {
            self.feed(&mut replay, i64::MAX)?;
            self.running = Some((replay, Commit::default()));
        }
        self.end_span()?;
        self.note_gap(NotChecked::NoChangelog);
        Ok(self.found)
    }
}

/// A record as a task gets it.
#[must_use]
pub fn input_record(record: &TopicRecord) -> InputRecord<'_> {
    InputRecord {
        offset: record.offset,
        timestamp_ms: record.timestamp_ms,
        key: record.key.as_deref(),
        value: record.value.as_deref(),
    }
}
