//! Fetches the partitions of the source topic, and returns their records in the order of the [`Merge`].

use std::{
    collections::BTreeMap,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail};
use common::{
    avro::{registry::PROPAGATION_DELAY, wire::SchemaRef},
    kafka::{self, KafkaContext, bookmark::Bookmark},
    process::time::now_ms,
};
use rdkafka::{
    Message as _,
    consumer::{Consumer as _, base_consumer::PartitionQueue},
    error::KafkaError,
    message::BorrowedMessage,
};

use super::{
    TopicCopier,
    meaning::{Meaning, Original},
    merge::{Merge, TOLERANCE_MS},
    schemas::SourceSchemas,
    topic::{Offsets, SourceTopic, known_offsets},
    write_time::WriteTime,
};

/// Time between two samples of the partitions' ends. With the time of a batch, it must stay below the tolerance of the merge.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(TOLERANCE_MS.unsigned_abs() / 2);
/// Pause before the reader checks again whether a schema was found.
const SCHEMA_INTERVAL: Duration = Duration::from_millis(2);
/// The partitions share this many bytes for fetched records, but each gets between the two limits below.
const FETCH_BYTES: i32 = 16 << 20;
const MIN_PARTITION_BYTES: i32 = 64 << 10;
const MAX_PARTITION_BYTES: i32 = 1 << 20;

/// A consumer with a queue for each partition. Only the thread that has opened it may read.
pub(super) struct SourceQueues {
    queues: Vec<PartitionQueue<KafkaContext>>,
    consumer: Arc<kafka::Consumer>,
    /// Samples the ends. A quota delays all requests of a connection that fetches, so this client has its own.
    sampler: kafka::Consumer,
    topic: SourceTopic,
    start: Offsets,
    /// The last stable offsets before the first fetch.
    first_ends: Offsets,
}

impl SourceQueues {
    /// `start` must have an offset for each partition.
    pub(super) fn open(
        copier: &TopicCopier,
        topic: &SourceTopic,
        start: &Offsets,
    ) -> anyhow::Result<Self> {
        let bytes =
            (FETCH_BYTES / topic.partitions).clamp(MIN_PARTITION_BYTES, MAX_PARTITION_BYTES);
        let mut config = copier.consumer_config();
        config
            // The next session then finds out which records were deleted.
            .set("auto.offset.reset", "error")
            .set("enable.partition.eof", "true")
            .set("fetch.max.bytes", FETCH_BYTES.to_string())
            .set("fetch.message.max.bytes", bytes.to_string())
            .set("queued.max.messages.kbytes", (bytes >> 11).to_string());
        if config.get("fetch.wait.max.ms").is_none() {
            // A fetch that waits for quiet partitions holds up the busy ones.
            config.set("fetch.wait.max.ms", "100");
        }
        let sampler = copier.uncommitted_client()?;
        let consumer: Arc<kafka::Consumer> = Arc::new(kafka::create(&config)?);
        let first_ends = topic.ends(&consumer)?;
        let mut queues = Vec::new();
        // With the queues in place before the assignment, no record can reach the consumer's own queue.
        for partition in 0..topic.partitions {
            let queue = consumer.split_partition_queue(&topic.name, partition);
            let mut queue = queue.context("cannot create the queue of a partition")?;
            let reader = thread::current();
            queue.set_nonempty_callback(move || reader.unpark());
            queues.push(queue);
        }
        consumer.assign(&topic.list_of(start)?)?;
        Ok(Self {
            queues,
            consumer,
            sampler,
            topic: topic.clone(),
            start: start.clone(),
            first_ends,
        })
    }

    /// All records from before `read_until_ms` are known to be before the start.
    pub(super) fn reader<'q>(
        &'q self,
        meaning: &'q dyn Meaning,
        schemas: SourceSchemas,
        read_until_ms: Option<i64>,
    ) -> OrderedReader<'q> {
        OrderedReader {
            source: self,
            meaning,
            schemas,
            merge: Merge::new(self.start.values().copied(), read_until_ms),
            bookmarks: BTreeMap::new(),
            opened: Instant::now(),
            sampled: None,
            awaited_schema: None,
        }
    }
}

/// A record in the memory of Kafka's client, and what is known about it.
pub(super) type FetchedRecord<'q> = (BorrowedMessage<'q>, Original);

pub(super) struct OrderedReader<'q> {
    source: &'q SourceQueues,
    meaning: &'q dyn Meaning,
    schemas: SourceSchemas,
    merge: Merge<(BorrowedMessage<'q>, WriteTime)>,
    bookmarks: BTreeMap<i32, Bookmark>,
    opened: Instant,
    sampled: Option<Instant>,
    /// The schema that the oldest record waits for, and since when.
    awaited_schema: Option<(SchemaRef, Instant)>,
}

impl<'q> OrderedReader<'q> {
    /// Finds out which partitions have news. Call this before each batch, and outside of a transaction, because it can wait for
    /// the brokers.
    pub(super) fn refresh(&mut self) -> anyhow::Result<()> {
        if self
            .sampled
            .is_none_or(|at| at.elapsed() >= SAMPLE_INTERVAL)
        {
            self.sample_ends();
        }
        self.poll_all()?;
        self.skip_markers()
    }

    /// The oldest record of all partitions; `None` if none is ready before `deadline`.
    pub(super) fn next(&mut self, deadline: Instant) -> anyhow::Result<Option<FetchedRecord<'q>>> {
        while let Some(left) = deadline.checked_duration_since(Instant::now()) {
            if let Some(record) = self.take_oldest()? {
                return Ok(Some(record));
            }
            if !self.poll_all()? {
                let pause = self.awaited_schema.map_or(left, |_| SCHEMA_INTERVAL);
                thread::park_timeout(pause);
            }
        }
        Ok(None)
    }

    /// The offsets after the records that were returned, and after the markers of transactions that follow these.
    pub(super) fn next_offsets(&self) -> Offsets {
        (0..).zip(self.merge.next_offsets()).collect()
    }

    /// The last record that was returned, for each partition that had one.
    pub(super) fn bookmarks(&self) -> &BTreeMap<i32, Bookmark> {
        &self.bookmarks
    }

    /// All records that were written before this time were returned; in ms since 1970.
    pub(super) fn read_until_ms(&self) -> Option<i64> {
        self.merge.read_until_ms()
    }

    pub(super) fn age(&self) -> Duration {
        self.opened.elapsed()
    }

    /// The schema that holds up the reader, if the registry should have decided about it by now.
    pub(super) fn overdue_schema(&self) -> Option<SchemaRef> {
        let (schema, since) = self.awaited_schema?;
        (since.elapsed() >= PROPAGATION_DELAY).then_some(schema)
    }

    /// A failure only holds up the merge. The watcher of the progress makes the same request, and reports the error.
    fn sample_ends(&mut self) {
        let source = self.source;
        self.sampled = Some(Instant::now());
        kafka::native::serve_logs(source.sampler.client());
        let asked_ms = now_ms();
        match source.topic.ends(&source.sampler) {
            Ok(ends) => {
                for (index, end) in ends.into_values().enumerate() {
                    self.merge.add_end(index, end, asked_ms..now_ms());
                }
            }
            Err(error) => tracing::debug!(%error, "cannot sample the ends of the source topic"),
        }
    }

    /// The consumer's position also passes the markers of transactions, and aborted records.
    fn skip_markers(&mut self) -> anyhow::Result<()> {
        for (partition, position) in known_offsets(&self.source.consumer.position()?) {
            let index = usize::try_from(partition)?;
            if !self.merge.has_head(index) {
                self.merge.skip_to(index, position);
            }
        }
        Ok(())
    }

    /// Looks for new records in the partitions without one. Returns whether there are any.
    fn poll_all(&mut self) -> anyhow::Result<bool> {
        let stray = self.source.consumer.poll(Duration::ZERO).transpose()?;
        if stray.is_some() {
            bail!("a record has bypassed the queue of its partition");
        }
        let mut has_news = false;
        for index in 0..self.source.queues.len() {
            if !self.merge.has_head(index) {
                has_news |= self.poll(index)?;
            }
        }
        Ok(has_news)
    }

    /// Moves the next record of a partition from its queue to the merge. Returns `false` if there is none.
    fn poll(&mut self, index: usize) -> anyhow::Result<bool> {
        // Records can follow a notice of the end.
        while let Some(polled) = self.source.queues[index].poll(Duration::ZERO) {
            match polled {
                Ok(message) => {
                    self.set_head(index, message);
                    return Ok(true);
                }
                // If compaction has removed the last records, the consumer's position stays before them.
                Err(KafkaError::PartitionEOF(partition)) => {
                    let end = self.source.first_ends.get(&partition);
                    self.merge.skip_to(index, end.copied().unwrap_or(0));
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(false)
    }

    fn set_head(&mut self, index: usize, message: BorrowedMessage<'q>) {
        self.merge.skip_to(index, message.offset());
        let timestamp_ms = message.timestamp().to_millis();
        let time = self.merge.write_time(index, timestamp_ms, now_ms());
        let in_merge = time.in_merge(|| {
            let original = self.schemas.original(&message, time, Duration::ZERO);
            self.meaning.own_time_ms(&original.ok()?)
        });
        self.merge.set_head(index, (message, time), in_merge);
    }

    /// `None` if the oldest record is not known yet, or waits for its schema.
    fn take_oldest(&mut self) -> anyhow::Result<Option<FetchedRecord<'q>>> {
        let now_ms = now_ms();
        let Some((index, original)) = self.oldest_with_schema(now_ms) else {
            return Ok(None);
        };
        let (message, _) = self.merge.take_head(index).context("no record")?;
        let bookmark = Bookmark::of(&message, now_ms);
        self.bookmarks.insert(message.partition(), bookmark);
        self.poll(index)?;
        Ok(Some((message, original)))
    }

    fn oldest_with_schema(&mut self, now_ms: i64) -> Option<(usize, Original)> {
        let since = self.awaited_schema.take().map(|(_, since)| since);
        let (index, (message, time)) = self.merge.oldest(now_ms)?;
        let seen_ms = self.merge.next_seen_ms(index).unwrap_or(now_ms);
        let age = Duration::from_millis((now_ms - seen_ms).try_into().unwrap_or(0));
        match self.schemas.original(message, *time, age) {
            Ok(original) => Some((index, original)),
            Err(schema) => {
                self.awaited_schema = Some((schema, since.unwrap_or_else(Instant::now)));
                None
            }
        }
    }
}
