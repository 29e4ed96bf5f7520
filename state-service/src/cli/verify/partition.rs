//! Reads the topics, one partition after the other, and hands each object to the verifier.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    hash::{BuildHasher as _, RandomState},
    ops::Range,
};

use anyhow::ensure;
use common::{
    avro::Decoder,
    kafka::{partitioner::partition_of, reader::TopicReader, record::TopicRecord},
    schema::{STATE, State},
};
use engine::{
    scenario::general::Scenario,
    voting::audit::verify::{
        InputRecord, ObjectTimeline, PartitionFacts, PublishedState, Times, Verifier,
    },
};

use super::summary::VerifySummary;
use crate::cli::{
    archived_rules,
    offline::{OfflineApp, RateLimiter, time},
};

/// Estimated memory of an [`InputRecord`] without its value, in bytes.
const INPUT_BYTES: usize = 80;

/// A check of an application.
pub(super) struct PartitionCheck<'c, S: Scenario> {
    pub(super) verifier: Verifier<S>,
    pub(super) application: &'c OfflineApp,
    pub(super) since_ms: i64,
    /// Memory for the reports of a partition, in bytes.
    pub(super) reports_bytes: usize,
    pub(super) summary: &'c mut VerifySummary,
}

/// The reports topic.
struct Reports {
    topic: TopicReader,
    /// Number of partitions of the state. The reports topic can have more, whose records the service has forwarded.
    partitions: u32,
    /// The records that have become dead letters.
    rejected: HashSet<(u32, i64)>,
    pace: RateLimiter,
    read: u64,
}

/// The records of one partition of the states topic, by object. Of those before the beginning, only the last one is kept.
#[derive(Default)]
struct States {
    before: HashMap<String, TopicRecord>,
    since: HashMap<String, Vec<TopicRecord>>,
}

/// The states of one object.
struct ObjectStates {
    before: Option<PublishedState>,
    since: Vec<PublishedState>,
}

impl ObjectStates {
    fn timeline<'p>(&'p self, object_id: &'p str, inputs: &'p [InputRecord]) -> ObjectTimeline<'p> {
        ObjectTimeline {
            object_id,
            inputs,
            before: self.before.as_ref(),
            states: &self.since,
        }
    }
}

/// The objects whose hash has this remainder. Their reports fit into memory together.
#[derive(Clone, Copy)]
struct Share {
    remainder: u64,
    divisor: u64,
}

impl<S: Scenario> PartitionCheck<'_, S> {
    /// Checks all partitions. Reports can hold for days, but reading that far back is slow and rarely needed. So it is done
    /// only if a first check has found differences.
    pub(super) fn all(&mut self, states_topic: &str) -> anyhow::Result<()> {
        let unchecked = self.summary.clone();
        let [near_ms, far_ms] = [
            self.verifier.earlier_ms(),
            self.verifier.earlier_with_validity_ms(),
        ]
        .map(|earlier_ms| self.since_ms.saturating_sub(earlier_ms).max(0));
        self.with_reports_from(near_ms, states_topic)?;
        if self.summary.has_differences() {
            let reports = self.application.open(&self.application.names.reports)?;
            let mut starts = reports
                .offsets(far_ms)?
                .into_iter()
                .zip(reports.offsets(near_ms)?);
            if starts.any(|(far, near)| far.start < near.start) {
                *self.summary = unchecked;
                self.with_reports_from(far_ms, states_topic)?;
            }
        }
        Ok(())
    }

    fn with_reports_from(&mut self, from_ms: i64, states_topic: &str) -> anyhow::Result<()> {
        // The ends are looked up in this order, so that each state has its records, and each record its dead letter.
        let mut states = self.application.open(states_topic)?;
        let published = states.offsets(0)?;
        let topic = self.application.open(&self.application.names.reports)?;
        let (kept, wanted) = (topic.offsets(0)?, topic.offsets(from_ms)?);
        ensure!(
            wanted.len() >= published.len(),
            "topic {states_topic} has more partitions than the reports topic"
        );
        let mut reports = Reports {
            topic,
            partitions: u32::try_from(published.len())?,
            rejected: self.application.rejected(from_ms, |_| true)?,
            pace: self.application.pace(
                wanted
                    .iter()
                    .map(|offsets| offsets.end - offsets.start)
                    .sum(),
            ),
            read: 0,
        };
        // The note about the rules says if the archive cannot be read.
        let mutes = archived_rules::mutes_at(self.application, from_ms, reports.partitions);
        let mut mutes = mutes.unwrap_or_default().into_iter();
        for (number, ((published, wanted), kept)) in
            (0..).zip(published.into_iter().zip(wanted).zip(kept))
        {
            self.verifier
                .begin_partition(mutes.next().unwrap_or_default());
            let mut partition = PartitionFacts {
                since_ms: self.since_ms,
                has_earlier_records: wanted.start > 0,
                ..PartitionFacts::default()
            };
            if wanted.start > 0 && wanted.start == kept.start {
                partition.since_ms =
                    self.after_deleted_reports(&mut reports.topic, number, kept)?;
            }
            states.start([(number, published)])?;
            let states = read_states(&mut states, &mut partition)?;
            self.partition(&mut reports, (number, wanted), &states, &mut partition)?;
        }
        Ok(())
    }

    /// The time from which a partition can be checked if Kafka may have deleted reports that the check needs.
    fn after_deleted_reports(
        &mut self,
        reports: &mut TopicReader,
        number: i32,
        kept: Range<i64>,
    ) -> anyhow::Result<i64> {
        reports.start([(number, kept)])?;
        let first = reports.next_record()?;
        let (written_ms, value) =
            first.map_or((None, None), |first| (first.timestamp_ms, first.value));
        let value = value.unwrap_or_default();
        // A producer can set a timestamp that is earlier than the observation.
        let schema = self.application.schema_of(&value)?.ok();
        let first_ms =
            written_ms.max(schema.and_then(|schema| self.verifier.observed_at_ms(&schema, &value)));
        let since_ms = first_ms
            .unwrap_or_else(common::process::time::now_ms)
            .saturating_add(self.verifier.earlier_ms());
        if since_ms > self.since_ms {
            let since = time(since_ms);
            self.summary.note(format!("Partition {number} is checked only since {since}, because Kafka has deleted its earlier reports."));
        }
        Ok(since_ms.max(self.since_ms))
    }

    fn partition(
        &mut self,
        reports: &mut Reports,
        (number, offsets): (i32, Range<i64>),
        states: &States,
        partition: &mut PartitionFacts,
    ) -> anyhow::Result<()> {
        let (hasher, decoder) = (RandomState::new(), Decoder::<State>::new(STATE)?);
        let mut shares = vec![Share {
            remainder: 0,
            divisor: 1,
        }];
        while let Some(mut share) = shares.pop() {
            let has =
                |share: Share, id: &str| hasher.hash_one(id) % share.divisor == share.remainder;
            let (mut inputs, mut bytes) = (HashMap::<String, Vec<InputRecord>>::new(), 0);
            let is_first_reading = share.divisor == 1;
            reports.topic.start([(number, offsets.clone())])?;
            while let Some(record) = reports.topic.next_record()? {
                self.summary.reports += u64::from(is_first_reading);
                let Some((id, input)) = self
                    .input(reports, states, record)?
                    .filter(|(id, _)| has(share, id))
                else {
                    continue;
                };
                bytes += INPUT_BYTES + input.value.len();
                inputs.entry(id).or_default().push(input);
                if bytes > self.reports_bytes && inputs.len() > 1 {
                    // Half of the objects wait for another reading.
                    let remainder = share.remainder + share.divisor;
                    share.divisor *= 2;
                    shares.push(Share { remainder, ..share });
                    inputs.retain(|id, _| has(share, id));
                    bytes = inputs
                        .values()
                        .flatten()
                        .map(|input| INPUT_BYTES + input.value.len())
                        .sum();
                }
            }
            let ids = states
                .before
                .keys()
                .chain(states.since.keys())
                .chain(inputs.keys());
            let ids: BTreeSet<&String> = ids.filter(|id| has(share, id)).collect();
            let (mut unfinished, mut anchors) = (Vec::new(), Vec::new());
            for id in ids {
                let inputs = inputs.get(id).map_or(&[][..], Vec::as_slice);
                let decoded = self.decoded(&decoder, states, id)?;
                let past = decoded.timeline(id, inputs);
                let mut checked = self.verifier.check(&past, partition)?;
                let outcomes = std::mem::take(&mut checked.outcomes);
                for (published, outcome) in decoded.since.iter().zip(outcomes) {
                    self.summary.add(number, id, published, outcome);
                }
                anchors.append(&mut checked.anchors);
                unfinished.push((id, inputs, checked));
            }
            partition.times.add(anchors);
            for (id, inputs, checked) in unfinished {
                let Some((at_ms, what)) = self.verifier.missing(id, inputs, partition, checked)?
                else {
                    continue;
                };
                let decoded = self.decoded(&decoder, states, id)?;
                let past = decoded.timeline(id, inputs);
                if !self.verifier.is_postponed(&past, partition)? {
                    self.summary.missing(id, at_ms, &what);
                }
            }
        }
        Ok(())
    }

    /// A record with the id of its object; `None` if the service has rejected it or moved it to another partition, or if it is
    /// about an agent.
    fn input(
        &mut self,
        reports: &mut Reports,
        states: &States,
        record: TopicRecord,
    ) -> anyhow::Result<Option<(String, InputRecord)>> {
        reports.read += 1;
        if reports.read.is_multiple_of(1_000) {
            reports.pace.keep(reports.read);
        }
        let (number, partitions) = (record.partition.unsigned_abs(), reports.partitions);
        let is_here = |id: &String| partition_of(id.as_bytes(), partitions) == number;
        let key = record
            .key
            .and_then(|key| String::from_utf8(key).ok())
            .filter(is_here);
        let Some(key) = key.filter(|_| !reports.rejected.contains(&(number, record.offset))) else {
            return Ok(None);
        };
        // An object that an earlier release has stored keeps its spelling.
        let id = if states.before.contains_key(&key) || states.since.contains_key(&key) {
            Some(key)
        } else {
            Some(S::canonical(&key).into_owned()).filter(is_here)
        };
        let value = record.value.unwrap_or_default();
        let input = self
            .application
            .schema_of(&value)?
            .ok()
            .map(|schema| InputRecord {
                offset: record.offset,
                written_ms: record.timestamp_ms.unwrap_or_default(),
                schema,
                value: value.into(),
            });
        let input = input.filter(|input| !self.verifier.take_agent_command(input));
        Ok(id.zip(input))
    }

    fn decoded(
        &self,
        decoder: &Decoder<State>,
        states: &States,
        id: &str,
    ) -> anyhow::Result<ObjectStates> {
        let decode = |record| self.published(decoder, record);
        let since = states.since.get(id).into_iter().flatten().map(decode);
        Ok(ObjectStates {
            before: states.before.get(id).map(decode).transpose()?,
            since: since.collect::<anyhow::Result<_>>()?,
        })
    }

    fn published(
        &self,
        decoder: &Decoder<State>,
        record: &TopicRecord,
    ) -> anyhow::Result<PublishedState> {
        let state = record
            .value
            .as_ref()
            .map(|value| self.application.decode(decoder, value));
        Ok(PublishedState {
            offset: record.offset,
            written_ms: record.timestamp_ms.unwrap_or_default(),
            state: state.transpose()?.transpose(),
        })
    }
}

/// Reads the partition that `topic` has started with, and notes in `partition` what its records show.
fn read_states(topic: &mut TopicReader, partition: &mut PartitionFacts) -> anyhow::Result<States> {
    let (mut states, mut at_work) = (States::default(), Vec::new());
    partition.whole_from = i64::MAX;
    while let Some(record) = topic.next_record()? {
        let id = String::from_utf8_lossy(record.key.as_deref().unwrap_or_default()).into_owned();
        // In the compacted part of a topic, no key comes twice.
        if states.before.contains_key(&id) || states.since.contains_key(&id) {
            partition.whole_from = partition.whole_from.min(record.offset);
        }
        let written_ms = record.timestamp_ms.unwrap_or_default();
        if at_work.is_empty() && written_ms < partition.since_ms {
            states.before.insert(id, record);
        } else {
            at_work.push(written_ms);
            states.since.entry(id).or_default().push(record);
        }
    }
    partition.times = Times::new(at_work);
    Ok(states)
}
