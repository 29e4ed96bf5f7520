//! Copies the records of another topic into the reports topic of this application, exactly once.
//!
//! An application cannot work on another topic directly, because it writes to its reports topic: ticks, commands, and records
//! that move to another key.
//!
//! The owner of partition 0 copies. All instances use the same transactional id, so a new owner fences the old one. Each
//! transaction ends with the [position](SourcePosition). The consumer group gets it too, for Kafka's tools and for [`progress`].

use std::{
    convert::Infallible,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use common::{
    avro::{Encoder, registry::Registry},
    kafka::{self, record::TopicRecord, topics::TopicNames},
    process::{shutdown::Shutdown, time::now_ms},
    schema::DeadLetter,
};
use engine::{
    runtime::{
        instance::query::{LocalTask, ReadRoute},
        kafka::transactional::{claim_id, transactional},
        task::{count_dead_letter, source_position::SourcePosition},
    },
    service::Rejected,
};
use parking_lot::Mutex;
use rdkafka::{
    ClientConfig,
    consumer::{Consumer as _, ConsumerGroupMetadata},
    message::BorrowedMessage,
    producer::{BaseRecord, Producer as _},
};

use crate::{
    cluster::Cluster,
    objects::{ObjectService, source::SourceContent},
};
use copies::Batch;
use history::History;
use position::{offsets_of, stored_form};
use reader::{OrderedReader, SourceQueues};
use topic::{Offsets, SourceTopic, has_reached};

mod copies;
mod history;
mod position;
mod progress;
mod reader;
mod topic;

/// Timeout of a request to the brokers.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// A transaction collects records for this time, or until they have this size in bytes.
const BATCH_INTERVAL: Duration = Duration::from_millis(100);
const BATCH_BYTES: usize = 8 << 20;
/// How often the copier looks for new partitions of the source topic, and whether that is still the same topic.
const METADATA_INTERVAL: Duration = Duration::from_secs(10);
/// Pause before an instance looks again whether it must copy.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// After copying has failed for this time, the instance is not ready.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(5);

/// The consumer group, and the transactional id.
pub(crate) fn name_of_copier(application_id: &str) -> String {
    format!("{application_id}-source")
}

/// What is copied where.
#[derive(Clone)]
pub(crate) struct TopicCopier {
    pub(crate) kafka: kafka::KafkaArgs,
    pub(crate) registry: Registry,
    pub(crate) cluster: Arc<Cluster>,
    /// `None` for a service that does not vote.
    pub(crate) objects: Option<Arc<ObjectService>>,
    /// See [`name_of_copier`].
    pub(crate) name: String,
    pub(crate) from: String,
    pub(crate) names: TopicNames,
    /// Number of partitions of this application's state.
    pub(crate) partitions: u32,
    pub(crate) max_record_bytes: usize,
    pub(crate) positions: Encoder<SourcePosition>,
    pub(crate) dead_letters: Encoder<DeadLetter>,
}

/// The clients of one attempt to copy.
struct Session {
    producer: kafka::Producer,
    /// Asks for metadata and offsets, and reads no records.
    consumer: kafka::Consumer,
    group: ConsumerGroupMetadata,
    topic: SourceTopic,
}

impl TopicCopier {
    /// Copies reports for a scenario whenever this instance owns partition 0, and watches the progress of all instances.
    pub(crate) async fn run_for_scenario(mut self, objects: Arc<ObjectService>) -> Infallible {
        self.objects = Some(objects);
        tokio::select! {
            never = self.run() => never,
            never = self.watch_progress() => never,
        }
    }

    /// Copies whenever this instance owns partition 0.
    pub(crate) async fn run(&self) -> Infallible {
        let ended = Shutdown::new();
        let _ends_the_thread = ended.clone().drop_guard();
        let failing_since = Arc::new(Mutex::new(None));
        loop {
            let copier = self.clone();
            let ended = ended.clone();
            let since = Arc::clone(&failing_since);
            let copy = move || {
                let works = || {
                    *since.lock() = None;
                    *copier.cluster.copier_error.lock() = None;
                };
                let is_mine = || !ended.is_cancelled() && copier.first_task().is_some();
                copier.copy_while(&is_mine, &works).map(|()| works())
            };
            let copied = tokio::task::spawn_blocking(copy).await;
            if let Err(error) = copied.unwrap_or_else(|error| Err(error.into())) {
                let since = *failing_since.lock().get_or_insert_with(Instant::now);
                self.report_failure(&error, since);
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    fn report_failure(&self, error: &anyhow::Error, failing_since: Instant) {
        let error = kafka::explain(error);
        tracing::warn!(
            error,
            topic = self.from,
            "cannot copy the source topic, retrying"
        );
        if failing_since.elapsed() >= FAILURE_TIMEOUT {
            *self.cluster.copier_error.lock() =
                Some(format!("cannot copy topic {}: {error}", self.from));
        }
    }

    fn first_task(&self) -> Option<LocalTask> {
        match self.cluster.query.route_partition(0) {
            ReadRoute::Local(task) => Some(task),
            _ => None,
        }
    }

    fn consumer_config(&self) -> ClientConfig {
        self.kafka.consumer(&self.name, &self.name)
    }

    /// Calls `works` after each commit, and while there is nothing to copy.
    fn copy_while(&self, is_mine: &impl Fn() -> bool, works: &impl Fn()) -> anyhow::Result<()> {
        if !is_mine() {
            return Ok(());
        }
        // Read the position only after the previous owner was fenced.
        let session = self.connect()?;
        let Some(start) = self.find_start(&session.consumer, &session.topic, is_mine)? else {
            return Ok(());
        };
        let mut position = start.position;
        let mut offsets = offsets_of(&position);
        let mut history = None;
        if let Some(objects) = self.objects.as_ref().filter(|_| start.is_first) {
            history = Some(self.read_history(objects, &session, &mut offsets, is_mine)?);
        }
        let queues = SourceQueues::open(self.consumer_config(), &session.topic, &offsets)?;
        let mut reader = queues.reader();
        let started = Instant::now();
        let mut checked = started;
        // The offsets that the consumer group has. The first pass of the loop always commits.
        let mut committed = Offsets::new();
        let mut is_stored = false;
        while is_mine() {
            if checked.elapsed() >= METADATA_INTERVAL {
                checked = Instant::now();
                if SourceTopic::describe(&session.consumer, &self.from)? != session.topic {
                    return Ok(());
                }
                // Kafka deletes the offsets of a group that has committed nothing for some days.
                committed = session.topic.committed(&session.consumer)?;
            }
            reader.poll_all()?;
            let first = reader.next(Instant::now() + BATCH_INTERVAL)?;
            if first.is_none() && is_stored && *reader.next_offsets()? == committed {
                if started.elapsed() >= RETRY_INTERVAL {
                    works();
                }
                continue;
            }
            session.producer.begin_transaction()?;
            let mut batch = Batch::new(self, &session.producer, history.as_ref());
            let has_records = first.is_some();
            fill(&mut batch, first, &mut reader)?;
            committed = reader.next_offsets()?.clone();
            position.next_offsets = stored_form(&committed);
            self.commit(&session, &position)?;
            is_stored = true;
            self.count(&batch.rejections);
            history.take_if(|history| has_reached(&committed, history.ends()));
            // A commit without records does not show that the topic can be read.
            if has_records {
                works();
            }
        }
        Ok(())
    }

    fn connect(&self) -> anyhow::Result<Session> {
        let mut config = transactional(&self.kafka, &self.name);
        config
            .set("linger.ms", "5")
            .set("delivery.report.only.error", "true");
        let producer: kafka::Producer = kafka::create(&config)?;
        claim_id(&producer, REQUEST_TIMEOUT)?;
        let consumer: kafka::Consumer = kafka::create(&self.consumer_config())?;
        Ok(Session {
            producer,
            group: consumer.group_metadata().context("no consumer group")?,
            topic: SourceTopic::describe(&consumer, &self.from)?,
            consumer,
        })
    }

    /// Moves `offsets` to the first records that can still count, and reads the topic once from there to its end.
    fn read_history(
        &self,
        objects: &ObjectService,
        session: &Session,
        offsets: &mut Offsets,
        is_mine: &impl Fn() -> bool,
    ) -> anyhow::Result<History> {
        let topic = &session.topic;
        let ends = topic.ends(&session.consumer)?;
        let mut history = History::new(ends.clone(), objects.scenario.freshness_ms(), now_ms());
        let recent = topic.offsets_since(&session.consumer, history.since_ms())?;
        for (partition, end) in &ends {
            offsets.insert(*partition, *recent.get(partition).unwrap_or(end).min(end));
        }
        let queues = SourceQueues::open(self.consumer_config(), topic, offsets)?;
        let mut reader = queues.reader();
        while !has_reached(reader.next_offsets()?, &ends) {
            ensure!(is_mine(), "this instance has lost partition 0");
            let deadline = Instant::now() + BATCH_INTERVAL;
            let now_ms = now_ms();
            reader.poll_all()?;
            while let Some(message) = next_until(&mut reader, deadline)? {
                let record = TopicRecord::framed(&message, &self.registry)?;
                if history.contains(record.partition, record.offset)
                    && let SourceContent::Report(report) =
                        objects.read_source_record(&record, now_ms)?
                {
                    history.add(&report, &objects.check_of(&report));
                }
            }
        }
        Ok(history)
    }

    /// Commits the open transaction with `position`.
    fn commit(&self, session: &Session, position: &SourcePosition) -> anyhow::Result<()> {
        let producer = &session.producer;
        let value = self.positions.encode(position)?;
        let record = BaseRecord::to(&self.names.reports)
            .partition(0)
            .key(SourcePosition::KEY);
        producer
            .send(record.payload(&value))
            .map_err(|(error, _)| error)?;
        let offsets = session.topic.list_of(&offsets_of(position))?;
        producer.send_offsets_to_transaction(&offsets, &session.group, REQUEST_TIMEOUT)?;
        producer.commit_transaction(REQUEST_TIMEOUT)?;
        Ok(())
    }

    /// Counts committed dead letters for the metrics and the watchdog.
    fn count(&self, rejections: &[Rejected]) {
        for rejected in rejections {
            count_dead_letter(rejected.reason);
        }
        if let Some(last) = rejections.last() {
            let why = format!("{}: {}", last.reason.name(), last.detail);
            self.cluster.copier_losses.lock().lost(&why, now_ms());
        }
    }
}

/// Adds `first` and the following records to the batch, until its time or its size is used up.
fn fill<'q>(
    batch: &mut Batch<'_>,
    first: Option<BorrowedMessage<'q>>,
    reader: &mut OrderedReader<'q>,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + BATCH_INTERVAL;
    let mut bytes = 0;
    let mut next = first;
    while let Some(message) = next {
        batch.add(&message)?;
        bytes += message.payload_len();
        if bytes >= BATCH_BYTES {
            break;
        }
        next = next_until(reader, deadline)?;
    }
    Ok(())
}

/// Like [`OrderedReader::next`], but after the deadline it returns no record even if there is one.
fn next_until<'q>(
    reader: &mut OrderedReader<'q>,
    deadline: Instant,
) -> anyhow::Result<Option<BorrowedMessage<'q>>> {
    if Instant::now() >= deadline {
        return Ok(None);
    }
    reader.next(deadline)
}
