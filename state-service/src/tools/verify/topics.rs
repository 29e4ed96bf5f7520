//! Reads the topics, one partition after the other, for the replay and the comparison.

use std::{collections::HashMap, ops::Range, sync::Arc};

use anyhow::ensure;
use common::{
    avro::{Decoder, Schema, registry},
    kafka::{self, partitioner::partition_of, reader::TopicReader, record::TopicRecord},
    schema::{DEAD_LETTER, INCIDENT_EVENT, IncidentEvent, ObjectState},
};
use engine::{scenario::Scenario, service::Reason};
use streams::{
    store::memory::MemoryPool,
    task::{Original, Schemas, TaskSettings, intake::RecordLimits, rules_id::RulesId},
};
use tokio::runtime::Handle;
use voting::{
    audit::{
        changelog::{ChangelogReplay, ReplayInput, ReplayedPartition, input_record},
        comparison::{ComparisonScope, Publication, PublishedRecords},
        replay::is_tick,
    },
    processor::ScenarioProcessor,
};

use super::{KnownRules, summary::VerifySummary};
use crate::tools::offline::{OfflineApp, RateLimiter, RejectedRecords, encoder};

/// Memory for the cached objects of a replay, in bytes.
const OBJECTS_BYTES: usize = 32 << 20;

/// A check of an application.
pub(super) struct ApplicationCheck<'c, S: Scenario> {
    pub(super) rules: KnownRules<'c, S>,
    pub(super) application: &'c OfflineApp,
    /// The names of the topics to check.
    pub(super) states: &'c str,
    pub(super) incidents: &'c str,
    pub(super) scope: ComparisonScope,
}

/// A topic, and the offsets that its partitions had when it was opened.
struct OpenTopic {
    reader: TopicReader,
    offsets: Vec<Range<i64>>,
}

impl OpenTopic {
    fn ends(&self) -> Vec<i64> {
        self.offsets.iter().map(|offsets| offsets.end).collect()
    }

    fn len(&self) -> i64 {
        self.offsets.iter().map(|all| all.end - all.start).sum()
    }
}

/// The reports of the partition that is being replayed.
struct Reports<'c, S: Scenario> {
    check: &'c ApplicationCheck<'c, S>,
    topic: OpenTopic,
    partition: u32,
    /// A record that was read, but belongs to a later commit.
    ahead: Option<TopicRecord>,
    /// Set if the last record that was read is a copy.
    original: Option<Original>,
    rejected: RejectedRecords,
    pace: RateLimiter,
    /// Number of records that were read from this topic and from the changelog.
    read: u64,
    /// Number of reports and commands that were replayed.
    reports: u64,
}

impl<S: Scenario> Schemas for Reports<'_, S> {
    fn lookup(&mut self, id: u32) -> Option<Result<Arc<Schema>, String>> {
        registry::resolve_blocking(&self.check.application.registry, &Handle::current(), id).ok()
    }
}

impl<S: Scenario> ReplayInput<S> for Reports<'_, S> {
    fn seek(&mut self, offset: i64) -> anyhow::Result<bool> {
        let kept = &self.topic.offsets[self.partition as usize];
        if offset >= kept.start {
            self.ahead = None;
            (self.topic.reader).start([(self.partition.cast_signed(), offset..kept.end)])?;
        }
        Ok(offset >= kept.start)
    }

    fn next_before(&mut self, end: i64) -> anyhow::Result<Option<(TopicRecord, Option<Reason>)>> {
        if self.ahead.is_none() {
            let next = self.topic.reader.next_message(|message| {
                self.original =
                    Original::of(|name| kafka::native::last_header(message, name.to_str().ok()?));
                TopicRecord::framed(message, &self.check.application.registry)
            });
            self.ahead = next?.transpose()?;
        }
        let Some(record) = self.ahead.take_if(|record| record.offset < end) else {
            return Ok(None);
        };
        let fetched = input_record(&record);
        self.reports += u64::from(!is_tick(&fetched));
        self.count();
        let refusal = self.rejected.reason_of(self.partition, &fetched);
        Ok(Some((record, refusal)))
    }

    fn original(&self) -> Option<Original> {
        self.original
    }

    fn processor(&self, rules_id: u64) -> Option<ScenarioProcessor<S>> {
        self.processor_for(RulesId::new(rules_id, 0))
    }

    fn processor_for(&self, rules: RulesId) -> Option<ScenarioProcessor<S>> {
        self.check.rules.processor(rules)
    }
}

impl<S: Scenario> Reports<'_, S> {
    /// Call this for each record of the reports topic or of the changelog.
    fn count(&mut self) {
        self.read += 1;
        if self.read.is_multiple_of(1_000) {
            self.pace.keep(self.read);
        }
    }
}

impl<S: Scenario> ApplicationCheck<'_, S> {
    fn open(&self, name: &str) -> anyhow::Result<OpenTopic> {
        let reader = self.application.open(name)?;
        let offsets = reader.offsets(0)?;
        Ok(OpenTopic { reader, offsets })
    }

    /// Records from this time on are needed, in ms since 1970.
    fn earliest_ms(&self) -> i64 {
        self.scope.since_ms.saturating_sub(self.scope.skew_ms)
    }

    /// Checks all partitions.
    pub(super) fn run(&self, summary: &mut VerifySummary) -> anyhow::Result<()> {
        let names = &self.application.names;
        // The service goes on, so the order of these steps matters. Each state needs its commit, each commit its reports and
        // its states, and each report its dead letter.
        let mut states = self.open(self.states)?;
        let incidents = match self.open(self.incidents) {
            Err(error) if self.incidents == names.incidents => {
                summary.note(format!(
                    "Incident events are not checked: {}",
                    kafka::explain(&error)
                ));
                None
            }
            opened => Some(opened?),
        };
        let changelog = self.open(&names.changelog).inspect_err(|error| {
            summary.note(format!(
                "Without the changelog, no difference can be found: {}",
                kafka::explain(error)
            ));
        });
        let (mut changelog, topic) = (changelog.ok(), self.open(&names.reports)?);
        let partitions = states.offsets.len();
        ensure!(
            topic.offsets.len() >= partitions
                && changelog.iter().all(|log| log.offsets.len() == partitions),
            "topic {} does not have the partitions of the application",
            self.states
        );
        let recent = topic.reader.offsets(self.earliest_ms())?.into_iter();
        let recent: i64 = recent.map(|all| all.end - all.start).sum();
        let mut reports = Reports {
            check: self,
            topic,
            partition: 0,
            ahead: None,
            original: None,
            rejected: self.application.rejected(0, |_| true)?,
            pace: (self.application).pace(recent + changelog.as_ref().map_or(0, OpenTopic::len)),
            read: 0,
            reports: 0,
        };
        let partitions = u32::try_from(partitions)?;
        let mut events = incidents
            .map(|topic| self.read_events(topic, partitions))
            .transpose()?;
        for (partition, offsets) in (0..).zip(states.reader.offsets(0)?) {
            reports.partition = partition;
            let replayed = self.replay(&mut reports, changelog.as_mut(), partitions)?;
            states.reader.start([(partition.cast_signed(), offsets)])?;
            self.compare::<ObjectState>(&replayed, &self.read_states(&mut states)?, summary)?;
            if let Some(events) = events.as_mut().and_then(|all| all.remove(&partition)) {
                self.compare::<IncidentEvent>(&replayed, &events, summary)?;
            }
        }
        summary.reports = reports.reports;
        Ok(())
    }

    fn replay(
        &self,
        reports: &mut Reports<'_, S>,
        changelog: Option<&mut OpenTopic>,
        partitions: u32,
    ) -> anyhow::Result<ReplayedPartition> {
        let settings = TaskSettings {
            input_topic: self.application.names.reports.as_str().into(),
            partitions,
            // The dead letters say what the service has refused.
            limits: RecordLimits {
                object_id_bytes: usize::MAX,
                record_bytes: usize::MAX,
            },
            dead_letters: encoder(DEAD_LETTER)?,
            objects: MemoryPool::of(OBJECTS_BYTES),
        };
        let partition = reports.partition;
        let mut replay = ChangelogReplay::new(reports, partition, settings, self.earliest_ms());
        let Some(OpenTopic { reader, offsets }) = changelog else {
            return replay.without_changelog(self.rules.latest_id);
        };
        reader.start([(partition.cast_signed(), offsets[partition as usize].clone())])?;
        while let Some(record) = reader.next_record()? {
            replay.add(record)?;
            replay.input.count();
        }
        replay.finish()
    }

    fn compare<T: Publication>(
        &self,
        replayed: &ReplayedPartition,
        published: &PublishedRecords,
        summary: &mut VerifySummary,
    ) -> anyhow::Result<()> {
        let decoder = Decoder::<T>::new(T::SCHEMA)?;
        let decode = |value: &[u8]| self.application.decode(&decoder, value);
        replayed.compare(published, self.scope, decode, |found| {
            summary.add::<T>(found);
        })
    }

    /// Reads the partition that `topic` has started with.
    fn read_states(&self, topic: &mut OpenTopic) -> anyhow::Result<PublishedRecords> {
        let mut states = PublishedRecords {
            ends: topic.ends(),
            ..PublishedRecords::default()
        };
        let mut whole_since_ms = None;
        while let Some(mut record) = topic.reader.next_record()? {
            let written_ms = record.timestamp_ms.unwrap_or_default();
            let of_key = states
                .by_key
                .entry(record.key.take().unwrap_or_default())
                .or_default();
            // In the compacted part of a topic, no key comes twice.
            if !of_key.is_empty() {
                whole_since_ms.get_or_insert(written_ms);
            }
            if written_ms < self.earliest_ms() {
                of_key.clear();
            }
            of_key.push(record);
        }
        states.whole_since_ms = whole_since_ms.unwrap_or(i64::MAX);
        Ok(states)
    }

    /// The events of incidents, by the partition of their object.
    fn read_events(
        &self,
        mut topic: OpenTopic,
        partitions: u32,
    ) -> anyhow::Result<HashMap<u32, PublishedRecords>> {
        let decoder = Decoder::<IncidentEvent>::new(INCIDENT_EVENT)?;
        let (mut all, mut first_ms) = (HashMap::<u32, PublishedRecords>::new(), i64::MAX);
        topic.reader.read(0, |mut record| {
            let written_ms = record.timestamp_ms.unwrap_or_default();
            first_ms = first_ms.min(written_ms);
            let value = record
                .value
                .as_deref()
                .filter(|_| written_ms >= self.earliest_ms());
            // The topic also has rules, mutes and the messages of the notifier.
            if let Some(Ok(event)) = value
                .map(|value| self.application.decode(&decoder, value))
                .transpose()?
            {
                let events = all
                    .entry(partition_of(event.object_id.as_bytes(), partitions))
                    .or_default();
                events
                    .by_key
                    .entry(record.key.take().unwrap_or_default())
                    .or_default()
                    .push(record);
            }
            Ok(())
        })?;
        for partition in 0..partitions {
            let events = all.entry(partition).or_default();
            (events.ends, events.whole_since_ms) = (topic.ends(), first_ms);
        }
        Ok(all)
    }
}
