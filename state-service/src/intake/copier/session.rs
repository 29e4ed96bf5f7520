//! One attempt to copy. It lasts until something fails, a source topic changes, or this instance loses partition 0.

use std::{
    slice,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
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
    history::History,
    meaning::Meaning,
    position::CopyPosition,
    queues::SourceQueues,
    reader::OrderedReader,
    schemas::OriginalSchemas,
    topic::{SourceTopic, TopicContext, has_reached, max_message_bytes},
};

/// A transaction collects records for at most this time.
const BATCH_INTERVAL: Duration = Duration::from_millis(100);
/// The same for a backlog, where fewer transactions matter more than the delay. It must stay below half of the merge's tolerance.
const BACKLOG_INTERVAL: Duration = Duration::from_millis(400);
/// A record that was written this long ago is part of a backlog; in ms.
const BACKLOG_AGE_MS: i64 = 5_000;
/// While all records are skipped, the positions are committed this often. The progress is sampled once a second.
const SKIPPING_INTERVAL: Duration = Duration::from_millis(500);
/// How often an idle copier checks the source topics and its consumer group.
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
    topics: Vec<SourceTopic>,
    /// Of the reports topic.
    max_message_bytes: usize,
}

/// How far the copying has come. The lists have an entry for each topic.
struct CopyState<'q> {
    reader: OrderedReader<'q>,
    meaning: Box<dyn Meaning>,
    /// As of the last commit.
    positions: Vec<CopyPosition>,
    histories: Vec<Option<History>>,
}

impl CopyState<'_> {
    /// The topics whose positions have moved since the last commit.
    fn moved(&self) -> Vec<usize> {
        let has_moved =
            |topic: &usize| self.reader.next_offsets(*topic) != self.positions[*topic].offsets;
        (0..self.positions.len()).filter(has_moved).collect()
    }

    /// Adds records to `batch`, until its time or its size is used up.
    fn fill(&mut self, batch: &mut Batch<'_>) -> anyhow::Result<()> {
        let [usual, in_backlog] = [BATCH_INTERVAL, BACKLOG_INTERVAL].map(|d| Instant::now() + d);
        let backlog_until_ms = now_ms() - BACKLOG_AGE_MS;
        let mut deadline = usual;
        while !batch.is_full()
            && let Some(original) = self.reader.next(deadline)?
        {
            let is_backlog = original.time.best_ms(None) < backlog_until_ms;
            deadline = if is_backlog { in_backlog } else { usual };
            let history = self.histories[original.source].as_ref();
            let history = history.filter(|history| history.contains(original.place()));
            batch.add(original, self.meaning.copies(original, history)?)?;
        }
        Ok(())
    }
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
        // This stores the first starts, so that a later session takes the same records for the histories.
        session.commit_alone(&positions)?;
        let topics = session.topics.iter().zip(&positions);
        let histories = topics.map(|(topic, position)| {
            let history = session.read_history(topic, position);
            history.context(topic.about())
        });
        let histories = histories.collect::<anyhow::Result<_>>()?;
        let queues = SourceQueues::open(copier, &session.topics, &positions)?;
        session.copy(&mut CopyState {
            reader: session.reader_of(&queues),
            meaning: (copier.new_meaning)(),
            positions,
            histories,
        })
    }

    fn connect(
        copier: &'a TopicCopier,
        schemas: OriginalSchemas,
        is_mine: &'a dyn Fn() -> bool,
    ) -> anyhow::Result<Self> {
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
        let consumer: kafka::Consumer = kafka::create(&copier.consumer_config())?;
        let topics = copier.from.iter().enumerate().map(|(source, name)| {
            SourceTopic::describe(&consumer, source, name).context(TopicContext(name.clone()))
        });
        Ok(Self {
            copier,
            schemas,
            is_mine,
            producer,
            group: consumer.group_metadata().context("no consumer group")?,
            topics: topics.collect::<anyhow::Result<_>>()?,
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
            reader.refresh()?;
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
        let mut checked = Instant::now();
        while (self.is_mine)() {
            state.reader.refresh()?;
            state.fill(&mut batch)?;
            let moved = state.moved();
            if batch.has_begun() || !moved.is_empty() && checked.elapsed() >= SKIPPING_INTERVAL {
                batch.begin()?;
                // Kafka's client continues in a recreated topic at the old offsets, so the batch could have skipped records.
                if self.has_any_changed()? {
                    return Ok(self.producer.abort_transaction(REQUEST_TIMEOUT)?);
                }
                self.commit_moved(state, &moved)?;
                std::mem::replace(&mut batch, new_batch()).count();
                checked = Instant::now();
            } else if checked.elapsed() >= CHECK_INTERVAL {
                if self.has_any_changed()? {
                    return Ok(());
                }
                self.restore_group_offsets(&state.positions)?;
                checked = Instant::now();
            }
            self.report_health(&state.reader);
        }
        Ok(())
    }

    fn has_any_changed(&self) -> anyhow::Result<bool> {
        for topic in &self.topics {
            if topic.has_changed(&self.consumer).context(topic.about())? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Commits the open transaction with the new positions of the `moved` topics.
    fn commit_moved(&self, state: &mut CopyState<'_>, moved: &[usize]) -> anyhow::Result<()> {
        for &topic in moved {
            let position = &mut state.positions[topic];
            state.reader.advance(topic, position);
            state.histories[topic].take_if(|_| position.first_start.is_none());
        }
        self.commit(&state.positions, moved.iter().copied())?;
        state.meaning.note_commit();
        Ok(())
    }

    /// Kafka deletes the offsets of a group that has committed nothing for some days.
    fn restore_group_offsets(&self, positions: &[CopyPosition]) -> anyhow::Result<()> {
        for (topic, position) in self.topics.iter().zip(positions) {
            if topic.committed(&self.consumer).context(topic.about())? != position.offsets {
                return self.commit_alone(positions);
            }
        }
        Ok(())
    }

    fn commit_alone(&self, positions: &[CopyPosition]) -> anyhow::Result<()> {
        self.producer.begin_transaction()?;
        self.commit(positions, 0..positions.len())
    }

    /// Commits the open transaction, and stores the positions of the `moved` topics. The group gets the offsets of all topics,
    /// because those of an idle one would otherwise expire.
    fn commit(
        &self,
        positions: &[CopyPosition],
        moved: impl Iterator<Item = usize>,
    ) -> anyhow::Result<()> {
        let producer = &self.producer;
        for topic in moved {
            let value = self.copier.positions.encode(&positions[topic].stored())?;
            let record = BaseRecord::to(&self.copier.names.reports)
                .partition(0)
                .key(SourcePosition::KEY);
            producer
                .send(record.payload(&value))
                .map_err(|(error, _)| error)?;
        }
        let mut offsets = TopicPartitionList::new();
        for (topic, position) in self.topics.iter().zip(positions) {
            topic.add_to(&mut offsets, &position.offsets)?;
        }
        producer.send_offsets_to_transaction(&offsets, &self.group, REQUEST_TIMEOUT)?;
        producer.commit_transaction(REQUEST_TIMEOUT)?;
        Ok(())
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
