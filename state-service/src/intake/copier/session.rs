//! One attempt to copy. It lasts until something fails, a source topic changes, or this instance loses partition 0.
//!
//! A session reads the topics and partitions that are there at its start. It begins without the others only once these
//! [count as missing](super::progress).

use std::{
    slice,
    time::{Duration, Instant},
};

use anyhow::{Context as _, anyhow, ensure};
use common::{kafka, process::time::now_ms};
use rdkafka::{
    TopicPartitionList,
    consumer::{Consumer as _, ConsumerGroupMetadata},
    producer::{BaseRecord, Producer as _},
};
use streams::{
    kafka::transactional::{claim_id, transactional},
    task::source_position::SourcePosition,
};

use super::{
    REQUEST_TIMEOUT, RETRY_INTERVAL, TopicCopier,
    batch::Batch,
    copy_state::{BATCH_INTERVAL, CopyState, TopicChange},
    history::History,
    position::CopyPosition,
    queues::SourceQueues,
    reader::OrderedReader,
    schemas::OriginalSchemas,
    topic::{SourceTopic, Stalls, TopicContext, has_reached, max_message_bytes},
};

/// While all records are skipped, the positions are committed this often. The progress is sampled once a second.
const SKIPPING_INTERVAL: Duration = Duration::from_millis(500);
/// How often the copier checks the source topics and its consumer group.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// librdkafka's default of `batch.size`, in bytes.
const USUAL_BATCH_BYTES: usize = 1_000_000;

pub(super) struct CopySession<'a> {
    copier: &'a TopicCopier,
    schemas: OriginalSchemas,
    /// Does this instance still own partition 0?
    is_mine: &'a dyn Fn() -> bool,
    producer: kafka::Producer,
    /// Asks for metadata and offsets, and reads no records.
    consumer: kafka::Consumer,
    group: ConsumerGroupMetadata,
    /// Those that can be read.
    topics: Vec<SourceTopic>,
    /// Set if a topic or a partition is left out: since when its records are missing, in ms since 1970.
    left_out_since_ms: Option<i64>,
    /// Of the reports topic.
    max_message_bytes: usize,
}

impl<'a> CopySession<'a> {
    /// Returns without an error if this instance does not own partition 0, or if a source topic has changed.
    pub(super) fn run(
        copier: &'a TopicCopier,
        schemas: OriginalSchemas,
        is_mine: &'a dyn Fn() -> bool,
    ) -> anyhow::Result<()> {
        if !is_mine() {
            return Ok(());
        }
        // Read the positions only after the previous owner was fenced.
        let session = Self::connect(copier, schemas, is_mine)?;
        let starts = copier.find_starts(&session.consumer, &session.topics, is_mine)?;
        let Some(positions) = starts else {
            return Ok(());
        };
        let stalls = session.topics.iter().map(|topic| {
            let committed = topic.committed(&session.consumer);
            Ok(committed.context(topic.about())?.1)
        });
        let stalls: Vec<Stalls> = stalls.collect::<anyhow::Result<_>>()?;
        // This stores the first starts, so that a later session takes the same records for the histories.
        session.commit_all(&positions, &stalls)?;
        let topics = session.topics.iter().zip(&positions);
        let histories = topics.map(|(topic, position)| {
            let history = session.read_history(topic, position);
            history.context(topic.about())
        });
        let histories = histories.collect::<anyhow::Result<_>>()?;
        let queues = SourceQueues::open(copier, &session.topics, &positions)?;
        let mut reader = session.reader_of(&queues);
        for (topic, stalls) in stalls.iter().enumerate() {
            reader.set_stalls(topic, stalls);
        }
        session.copy(&mut CopyState {
            reader,
            meaning: (copier.new_meaning)(),
            positions,
            stalls,
            histories,
        })
    }

    fn connect(
        copier: &'a TopicCopier,
        schemas: OriginalSchemas,
        is_mine: &'a dyn Fn() -> bool,
    ) -> anyhow::Result<Self> {
        let consumer: kafka::Consumer = kafka::create(&copier.consumer_config())?;
        let topics = copier.readable_topics(&consumer)?;
        let is_complete = topics.len() == copier.from.len()
            && topics.iter().all(|topic| topic.offline().next().is_none());
        let max_message_bytes =
            max_message_bytes(&copier.kafka.client(&copier.name), &copier.names.reports)?;
        let mut config = transactional(&copier.kafka, &copier.name);
        config
            .set("linger.ms", "5")
            .set("delivery.report.only.error", "true");
        if max_message_bytes < USUAL_BATCH_BYTES {
            // The topic's limit applies to a whole batch of records.
            config.set("batch.size", max_message_bytes.to_string());
        }
        let producer: kafka::Producer = kafka::create(&config)?;
        claim_id(&producer, REQUEST_TIMEOUT)?;
        Ok(Self {
            copier,
            schemas,
            is_mine,
            producer,
            group: consumer.group_metadata().context("no consumer group")?,
            topics,
            left_out_since_ms: copier
                .cluster
                .source
                .progress()
                .missing_since_ms
                .filter(|_| !is_complete),
            consumer,
            max_message_bytes,
        })
    }

    fn reader_of<'q>(&self, queues: &'q SourceQueues) -> OrderedReader<'q> {
        OrderedReader::new(queues, (self.copier.new_meaning)(), self.schemas.clone())
    }

    /// Reads the whole history of a topic, including the part that an earlier session has copied. `None` if all of it is copied.
    fn read_history(
        &self,
        topic: &SourceTopic,
        position: &CopyPosition,
    ) -> anyhow::Result<Option<History>> {
        let mut meaning = (self.copier.new_meaning)();
        let Some((start, history_ms)) = position.first_start.clone().zip(meaning.history_ms())
        else {
            return Ok(None);
        };
        let beginning = CopyPosition {
            offsets: start.history_offsets(&self.consumer, topic, history_ms)?,
            ..CopyPosition::default()
        };
        let mut history = History::new(start, history_ms);
        if has_reached(&beginning.offsets, history.ends()) {
            return Ok(Some(history));
        }
        let queues = SourceQueues::open(self.copier, slice::from_ref(topic), &[beginning])?;
        let mut reader = self.reader_of(&queues);
        while !has_reached(&reader.next_offsets(0), history.ends()) {
            ensure!((self.is_mine)(), "this instance has lost partition 0");
            ensure!(
                !topic.is_replaced(&self.consumer)?,
                "the topic was recreated"
            );
            reader.refresh(&self.copier.cluster.source)?;
            let deadline = Instant::now() + BATCH_INTERVAL;
            while let Some(original) = reader.next(deadline)? {
                if history.contains(original.place()) {
                    meaning.add_to_history(original, &mut history)?;
                }
            }
            self.report_health(&reader);
        }
        Ok(Some(history))
    }

    fn copy(&self, state: &mut CopyState<'_>) -> anyhow::Result<()> {
        let new_batch = || Batch::new(self.copier, &self.producer, self.max_message_bytes);
        let mut batch = new_batch();
        let [mut committed, mut checked] = [Instant::now(); 2];
        while (self.is_mine)() {
            state.reader.refresh(&self.copier.cluster.source)?;
            batch.missing_since_ms = self.left_out_since_ms.max(state.reader.missing_since_ms());
            state.fill(&mut batch)?;
            let changes = state.changes();
            if batch.has_begun() || !changes.is_empty() && committed.elapsed() >= SKIPPING_INTERVAL
            {
                batch.begin()?;
                // Kafka's client continues in a recreated topic at the old offsets, so the batch could have skipped records.
                if self.is_any_replaced(&changes)? {
                    return Ok(self.producer.abort_transaction(REQUEST_TIMEOUT)?);
                }
                self.commit_changes(state, changes)?;
                std::mem::replace(&mut batch, new_batch()).count();
                committed = Instant::now();
            }
            if checked.elapsed() >= CHECK_INTERVAL {
                if self.have_topics_changed() {
                    return Ok(());
                }
                self.restore_group_offsets(state)?;
                checked = Instant::now();
            }
            self.report_health(&state.reader);
        }
        Ok(())
    }

    fn is_any_replaced(&self, changes: &[TopicChange]) -> anyhow::Result<bool> {
        for topic in changes.iter().map(|change| &self.topics[change.topic]) {
            if topic.is_replaced(&self.consumer).context(topic.about())? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Has a topic or a partition come or gone? The next session then reports any error.
    fn have_topics_changed(&self) -> bool {
        // This takes the logs of the client, which would pile up otherwise.
        kafka::native::serve_logs(self.consumer.client());
        let described = self.copier.describe_topics(&self.consumer);
        !described.flatten().eq(self.topics.iter().cloned())
    }

    /// Commits the open transaction with the `changes` since the last one.
    fn commit_changes(
        &self,
        state: &mut CopyState<'_>,
        mut changes: Vec<TopicChange>,
    ) -> anyhow::Result<()> {
        for change in &mut changes {
            state.advance(change);
        }
        self.commit(&state.positions, &state.stalls, &changes)?;
        state.meaning.note_commit();
        Ok(())
    }

    /// Kafka deletes the offset of a partition for which a group has committed nothing for some days.
    fn restore_group_offsets(&self, state: &CopyState<'_>) -> anyhow::Result<()> {
        for (topic, position) in self.topics.iter().zip(&state.positions) {
            if topic.committed(&self.consumer).context(topic.about())?.0 != position.offsets {
                return self.commit_all(&state.positions, &state.stalls);
            }
        }
        Ok(())
    }

    /// Stores the whole `positions` in a transaction of their own.
    fn commit_all(&self, positions: &[CopyPosition], stalls: &[Stalls]) -> anyhow::Result<()> {
        let all = positions
            .iter()
            .enumerate()
            .map(|(topic, position)| TopicChange {
                topic,
                partitions: position.offsets.keys().copied().collect(),
                is_whole: true,
            });
        self.producer.begin_transaction()?;
        self.commit(positions, stalls, &Vec::from_iter(all))
    }

    /// Commits the open transaction, and stores the parts of the `positions` that the `changes` name.
    fn commit(
        &self,
        positions: &[CopyPosition],
        stalls: &[Stalls],
        changes: &[TopicChange],
    ) -> anyhow::Result<()> {
        let mut offsets = TopicPartitionList::new();
        for change in changes {
            let (topic, position) = (&self.topics[change.topic], &positions[change.topic]);
            if change.is_whole {
                self.store(&position.stored_topic())?;
            }
            for partition in &change.partitions {
                self.store(&position.stored_partition(*partition))?;
                let next = (*partition, position.offsets[partition]);
                topic.add_to(&mut offsets, next, stalls[change.topic].get(partition))?;
            }
        }
        let producer = &self.producer;
        producer.send_offsets_to_transaction(&offsets, &self.group, REQUEST_TIMEOUT)?;
        producer.commit_transaction(REQUEST_TIMEOUT)?;
        Ok(())
    }

    fn store(&self, position: &SourcePosition) -> anyhow::Result<()> {
        let value = self.copier.positions.encode(position)?;
        let record = BaseRecord::to(&self.copier.names.reports)
            .partition(0)
            .key(SourcePosition::KEY);
        let sent = self.producer.send(record.payload(&value));
        Ok(sent.map_err(|(error, _)| error)?)
    }

    fn report_health(&self, reader: &OrderedReader<'_>) {
        let health = &self.copier.cluster.source;
        match reader.overdue_schema() {
            Some((topic, schema)) => {
                let why = format!("a record waits for schema {schema} from the registry");
                health.copier_fails(Some(topic), &why, now_ms());
            }
            // Some errors come only with the first fetch.
            None if reader.age() < RETRY_INTERVAL => {}
            None => health.copier_works(),
        }
    }
}

impl TopicCopier {
    fn describe_topics(
        &self,
        consumer: &kafka::Consumer,
    ) -> impl Iterator<Item = anyhow::Result<SourceTopic>> {
        let names = self.from.iter().enumerate();
        names.map(|(source, name)| SourceTopic::describe(consumer, source, name))
    }

    /// The topics that exist. Fails while a topic or a partition is gone that does not count as missing yet.
    fn readable_topics(&self, consumer: &kafka::Consumer) -> anyhow::Result<Vec<SourceTopic>> {
        let health = &self.cluster.source;
        let mut topics = Vec::new();
        for (source, described) in self.describe_topics(consumer).enumerate() {
            let awaited = match described {
                Ok(topic) => {
                    let is_awaited = |partition: &i32| !health.is_missing(source, Some(*partition));
                    let awaited = topic.offline().find(is_awaited);
                    topics.push(topic);
                    awaited.map(|partition| anyhow!("partition {partition} has no leader"))
                }
                Err(error) => (!health.is_missing(source, None)).then_some(error),
            };
            if let Some(error) = awaited {
                return Err(error.context(TopicContext(self.from[source].clone())));
            }
        }
        Ok(topics)
    }
}
