//! Reads the partitions of the source topic in the order of their timestamps.
//!
//! Kafka's client returns a backlog in large pieces of single partitions. If agents write to different partitions, their reports
//! would then meet in another order than the one in which they were written, and could raise a false alarm or hide a true one.

use std::{
    cmp::Reverse,
    collections::BinaryHeap,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail};
use common::{
    kafka::{self, KafkaContext},
    process::time::now_ms,
};
use rdkafka::{
    ClientConfig, Message as _,
    consumer::{Consumer as _, base_consumer::PartitionQueue},
    error::KafkaError,
    message::BorrowedMessage,
};

use super::topic::{Offsets, SourceTopic, known_offsets};

/// A record that is younger than this does not wait for other partitions; in ms.
const RECENT_MS: i64 = 1_000;
/// After this time, the others no longer wait for a partition that returns neither a record nor its end.
const MAX_WAIT: Duration = Duration::from_secs(3);
/// The partitions share this many bytes for fetched records, but each gets between the two limits below.
const FETCH_BYTES: i32 = 16 << 20;
const MIN_PARTITION_BYTES: i32 = 64 << 10;
const MAX_PARTITION_BYTES: i32 = 1 << 20;

/// A consumer with a queue for each partition. Only the thread that has opened it may read.
pub(super) struct SourceQueues {
    queues: Vec<PartitionQueue<KafkaContext>>,
    consumer: Arc<kafka::Consumer>,
    start: Offsets,
}

impl SourceQueues {
    /// `start` must have an offset for each partition.
    pub(super) fn open(
        mut config: ClientConfig,
        topic: &SourceTopic,
        start: &Offsets,
    ) -> anyhow::Result<Self> {
        let bytes =
            (FETCH_BYTES / topic.partitions).clamp(MIN_PARTITION_BYTES, MAX_PARTITION_BYTES);
        config
            // The next attempt then counts the deleted records.
            .set("auto.offset.reset", "error")
            .set("enable.partition.eof", "true")
            // A fetch that waits for quiet partitions holds up the busy ones.
            .set("fetch.wait.max.ms", "100")
            .set("fetch.max.bytes", FETCH_BYTES.to_string())
            .set("max.partition.fetch.bytes", bytes.to_string())
            .set("queued.max.messages.kbytes", (bytes >> 11).to_string());
        let consumer: Arc<kafka::Consumer> = Arc::new(kafka::create(&config)?);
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
            start: start.clone(),
        })
    }

    pub(super) fn reader(&self) -> OrderedReader<'_> {
        let opened = Instant::now();
        OrderedReader {
            source: self,
            heads: self.queues.iter().map(|_| Head::Awaited(opened)).collect(),
            oldest: BinaryHeap::new(),
            awaited: self.queues.len(),
            next_offsets: self.start.clone(),
            now_ms: now_ms(),
        }
    }
}

/// What comes next in a partition.
enum Head<'q> {
    Record(BorrowedMessage<'q>),
    /// It may have more records, which have not arrived since this time.
    Awaited(Instant),
    /// It is at its end, or has not responded for [`MAX_WAIT`].
    Idle,
}

pub(super) struct OrderedReader<'q> {
    source: &'q SourceQueues,
    heads: Vec<Head<'q>>,
    /// The timestamp and the partition of each head that is a record.
    oldest: BinaryHeap<Reverse<(i64, usize)>>,
    /// The number of heads that are awaited.
    awaited: usize,
    next_offsets: Offsets,
    /// The time of the last look at all partitions, in ms since 1970.
    now_ms: i64,
}

impl<'q> OrderedReader<'q> {
    /// The oldest record of all partitions; `None` if there is none until `deadline`.
    pub(super) fn next(
        &mut self,
        deadline: Instant,
    ) -> anyhow::Result<Option<BorrowedMessage<'q>>> {
        while !self.is_oldest_known() {
            self.poll_all()?;
            if self.is_oldest_known() {
                break;
            }
            let Some(left) = deadline.checked_duration_since(Instant::now()) else {
                return Ok(None);
            };
            thread::park_timeout(left);
        }
        self.take_oldest()
    }

    /// Looks for new records in the partitions without one. Call this regularly, because a backlog does not make
    /// [`Self::next`] do it.
    pub(super) fn poll_all(&mut self) -> anyhow::Result<()> {
        self.now_ms = now_ms();
        if self
            .source
            .consumer
            .poll(Duration::ZERO)
            .transpose()?
            .is_some()
        {
            bail!("a record has bypassed the queue of its partition");
        }
        for partition in 0..self.heads.len() {
            match self.heads[partition] {
                Head::Record(_) => continue,
                Head::Awaited(since) if since.elapsed() >= MAX_WAIT => {
                    self.set_head(partition, Head::Idle);
                }
                _ => {}
            }
            self.poll(partition)?;
        }
        Ok(())
    }

    /// The offsets after the records that were returned, and after the markers of transactions that follow these.
    pub(super) fn next_offsets(&mut self) -> anyhow::Result<&Offsets> {
        let positions = known_offsets(&self.source.consumer.position()?);
        for (head, (partition, next)) in self.heads.iter().zip(&mut self.next_offsets) {
            if let (Head::Idle, Some(position)) = (head, positions.get(partition)) {
                *next = (*next).max(*position);
            }
        }
        Ok(&self.next_offsets)
    }

    fn is_oldest_known(&self) -> bool {
        let oldest = self.oldest.peek();
        oldest.is_some_and(|Reverse((at_ms, _))| {
            self.awaited == 0 || *at_ms >= self.now_ms - RECENT_MS
        })
    }

    fn take_oldest(&mut self) -> anyhow::Result<Option<BorrowedMessage<'q>>> {
        let Some(Reverse((_, partition))) = self.oldest.pop() else {
            return Ok(None);
        };
        let Head::Record(record) = std::mem::replace(&mut self.heads[partition], Head::Idle) else {
            return Ok(None);
        };
        self.next_offsets
            .insert(record.partition(), record.offset() + 1);
        if !self.poll(partition)? {
            self.set_head(partition, Head::Awaited(Instant::now()));
        }
        Ok(Some(record))
    }

    /// Takes what the queue of a partition without a record has. Returns `false` if it is empty.
    fn poll(&mut self, partition: usize) -> anyhow::Result<bool> {
        let mut has_news = false;
        // Records can follow a notice of the end.
        while let Some(polled) = self.source.queues[partition].poll(Duration::ZERO) {
            has_news = true;
            match polled {
                Ok(record) => {
                    // A timestamp in the future must not hold its partition back.
                    let at_ms = record.timestamp().to_millis().unwrap_or(0).min(self.now_ms);
                    self.oldest.push(Reverse((at_ms, partition)));
                    self.set_head(partition, Head::Record(record));
                    break;
                }
                Err(KafkaError::PartitionEOF(_)) => self.set_head(partition, Head::Idle),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(has_news)
    }

    fn set_head(&mut self, partition: usize, head: Head<'q>) {
        self.awaited += usize::from(matches!(head, Head::Awaited(_)));
        let old = std::mem::replace(&mut self.heads[partition], head);
        self.awaited -= usize::from(matches!(old, Head::Awaited(_)));
    }
}
