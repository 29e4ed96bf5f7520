//! One attempt to copy. It lasts until something fails, the source topic changes, or this instance loses partition 0.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use common::{kafka, process::time::now_ms};
use engine::runtime::{
    kafka::transactional::{claim_id, transactional},
    task::source_position::SourcePosition,
};
use rdkafka::{
    consumer::{Consumer as _, ConsumerGroupMetadata},
    producer::{BaseRecord, Producer as _},
};

use super::{
    REQUEST_TIMEOUT, RETRY_INTERVAL, TopicCopier,
    batch::Batch,
    history::{FirstStart, History},
    position::CopyPosition,
    reader::{FetchedRecord, OrderedReader, SourceQueues},
    schemas::SourceSchemas,
    topic::{SourceTopic, has_reached, max_message_bytes},
};

/// A transaction collects records for this time.
const BATCH_INTERVAL: Duration = Duration::from_millis(100);
/// How often an idle copier checks the source topic and its consumer group.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// librdkafka's default of `batch.size`, in bytes.
const USUAL_BATCH_BYTES: usize = 1_000_000;

pub(super) struct CopySession<'a> {
    copier: &'a TopicCopier,
    schemas: SourceSchemas,
    /// Does this instance still own partition 0?
    is_mine: &'a dyn Fn() -> bool,
    producer: kafka::Producer,
    /// Asks for metadata and offsets, and reads no records.
    consumer: kafka::Consumer,
    group: ConsumerGroupMetadata,
    topic: SourceTopic,
    /// Of the reports topic.
    max_message_bytes: usize,
}

impl<'a> CopySession<'a> {
    /// Returns without an error if this instance does not own partition 0, or if the source topic has changed.
    pub(super) fn run(
        copier: &'a TopicCopier,
        schemas: SourceSchemas,
        is_mine: &'a dyn Fn() -> bool,
    ) -> anyhow::Result<()> {
        if !is_mine() {
            return Ok(());
        }
        // Read the position only after the previous owner was fenced.
        let session = Self::connect(copier, schemas, is_mine)?;
        let Some(position) = copier.find_start(&session.consumer, &session.topic, is_mine)? else {
            return Ok(());
        };
        // This stores the first start, so that a later session takes the same records for the history.
        session.commit_alone(&position)?;
        let history = match position
            .first_start
            .clone()
            .zip(copier.meaning.history_ms())
        {
            Some((start, history_ms)) => Some(session.read_history(start, history_ms)?),
            None => None,
        };
        session.copy_from(position, history)
    }

    fn connect(
        copier: &'a TopicCopier,
        schemas: SourceSchemas,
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
        Ok(Self {
            copier,
            schemas,
            is_mine,
            producer,
            group: consumer.group_metadata().context("no consumer group")?,
            topic: SourceTopic::describe(&consumer, &copier.from)?,
            consumer,
            max_message_bytes,
        })
    }

    /// Reads the whole history, including the part that an earlier session has copied.
    fn read_history(&self, start: FirstStart, history_ms: i64) -> anyhow::Result<History> {
        let offsets = start.history_offsets(&self.consumer, &self.topic, history_ms)?;
        let mut history = History::new(start, history_ms);
        if has_reached(&offsets, history.ends()) {
            return Ok(history);
        }
        let meaning = &*self.copier.meaning;
        let queues = SourceQueues::open(self.copier, &self.topic, &offsets)?;
        let mut reader = queues.reader(meaning, self.schemas.clone(), None);
        while !has_reached(&reader.next_offsets(), history.ends()) {
            ensure!((self.is_mine)(), "this instance has lost partition 0");
            reader.refresh()?;
            let deadline = Instant::now() + BATCH_INTERVAL;
            while let Some((_, original)) = reader.next(deadline)? {
                if history.contains(&original.record) {
                    meaning.add_to_history(&original, &mut history)?;
                }
            }
            self.report_health(&reader);
        }
        Ok(history)
    }

    fn copy_from(
        &self,
        mut position: CopyPosition,
        mut history: Option<History>,
    ) -> anyhow::Result<()> {
        let queues = SourceQueues::open(self.copier, &self.topic, &position.offsets)?;
        let meaning = &*self.copier.meaning;
        let mut reader = queues.reader(meaning, self.schemas.clone(), position.copied_until_ms);
        let mut checked = Instant::now();
        while (self.is_mine)() {
            reader.refresh()?;
            let first = reader.next(Instant::now() + BATCH_INTERVAL)?;
            if first.is_some() || reader.next_offsets() != position.offsets {
                self.producer.begin_transaction()?;
                let batch = self.write_batch(first, &mut reader, history.as_ref())?;
                // Kafka's client continues in a recreated topic at the old offsets, so the batch could have skipped records.
                if self.topic.has_changed(&self.consumer)? {
                    return Ok(self.producer.abort_transaction(REQUEST_TIMEOUT)?);
                }
                advance(&mut position, &reader);
                self.commit(&position)?;
                batch.count_rejections();
                history.take_if(|_| position.first_start.is_none());
                checked = Instant::now();
            } else if checked.elapsed() >= CHECK_INTERVAL {
                if self.topic.has_changed(&self.consumer)? {
                    return Ok(());
                }
                self.restore_group_offsets(&position)?;
                checked = Instant::now();
            }
            self.report_health(&reader);
        }
        Ok(())
    }

    /// Writes the copies of `first` and the following records, until the time or the size of a batch is used up.
    fn write_batch<'q>(
        &self,
        first: Option<FetchedRecord<'q>>,
        reader: &mut OrderedReader<'q>,
        history: Option<&History>,
    ) -> anyhow::Result<Batch<'_>> {
        let deadline = Instant::now() + BATCH_INTERVAL;
        let mut batch = Batch::new(self.copier, &self.producer, self.max_message_bytes);
        let mut next = first;
        while let Some((message, original)) = next {
            batch.add(&message, &original, history)?;
            if batch.is_full() {
                break;
            }
            next = reader.next(deadline)?;
        }
        Ok(batch)
    }

    /// Kafka deletes the offsets of a group that has committed nothing for some days.
    fn restore_group_offsets(&self, position: &CopyPosition) -> anyhow::Result<()> {
        if self.topic.committed(&self.consumer)? != position.offsets {
            self.commit_alone(position)?;
        }
        Ok(())
    }

    fn commit_alone(&self, position: &CopyPosition) -> anyhow::Result<()> {
        self.producer.begin_transaction()?;
        self.commit(position)
    }

    /// Commits the open transaction with `position`.
    fn commit(&self, position: &CopyPosition) -> anyhow::Result<()> {
        let producer = &self.producer;
        let value = self.copier.positions.encode(&position.stored())?;
        let record = BaseRecord::to(&self.copier.names.reports)
            .partition(0)
            .key(SourcePosition::KEY);
        producer
            .send(record.payload(&value))
            .map_err(|(error, _)| error)?;
        let offsets = self.topic.list_of(&position.offsets)?;
        producer.send_offsets_to_transaction(&offsets, &self.group, REQUEST_TIMEOUT)?;
        producer.commit_transaction(REQUEST_TIMEOUT)?;
        Ok(())
    }

    fn report_health(&self, reader: &OrderedReader<'_>) {
        let health = &self.copier.cluster.source;
        match reader.overdue_schema() {
            Some(schema) => {
                let why = format!("a record waits for schema {schema} from the registry");
                health.copier_fails(why, now_ms());
            }
            // Some errors come only with the first fetch.
            None if reader.age() < RETRY_INTERVAL => {}
            None => health.copier_works(),
        }
    }
}

/// Moves `position` past the records that `reader` has returned.
fn advance(position: &mut CopyPosition, reader: &OrderedReader<'_>) {
    position.offsets = reader.next_offsets();
    position.bookmarks.extend(reader.bookmarks());
    position.copied_until_ms = reader.read_until_ms();
    position
        .first_start
        .take_if(|start| has_reached(&position.offsets, &start.ends));
}
