//! Fetches the partitions of the source topics, each into a queue of its own. Each topic has a consumer with a client id of
//! its own, because a quota pauses the whole connection of a client.

use std::{ops::Range, sync::Arc, thread};

use anyhow::Context as _;
use common::kafka::{self, KafkaContext};
use rdkafka::{
    ClientConfig, Offset, TopicPartitionList,
    consumer::{Consumer as _, base_consumer::PartitionQueue},
};

use super::{TopicCopier, position::CopyPosition, topic::SourceTopic};

/// The partitions share this many bytes for fetched records, but each gets between the two limits below. Larger responses cost
/// more CPU time, because each gets fresh pages of memory.
const FETCH_BYTES: i32 = 4 << 20;
const MIN_PARTITION_BYTES: i32 = 64 << 10;
const MAX_PARTITION_BYTES: i32 = 1 << 20;

/// A queue for each partition. Only the thread that has opened it may read.
pub(super) struct SourceQueues {
    /// Those of the first topic come first.
    pub(super) partitions: Vec<QueuedPartition>,
    pub(super) topics: Vec<QueuedTopic>,
    /// Samples the ends. A quota delays all requests of a connection that fetches, so this client has its own.
    pub(super) sampler: kafka::Consumer,
}

pub(super) struct QueuedTopic {
    pub(super) described: SourceTopic,
    pub(super) consumer: Arc<kafka::Consumer>,
    /// The indexes of its partitions that have a leader.
    pub(super) partitions: Range<usize>,
    /// All records from before this time are known to be before the start; in ms since 1970.
    pub(super) read_until_ms: Option<i64>,
}

pub(super) struct QueuedPartition {
    pub(super) queue: PartitionQueue<KafkaContext>,
    /// The index of its topic.
    pub(super) topic: usize,
    pub(super) number: i32,
    /// See [`CopyPosition::ahead_ms`].
    pub(super) ahead_ms: Option<i64>,
    /// The offset from which it is read.
    pub(super) start: i64,
    /// The last stable offset before the first fetch.
    pub(super) first_end: i64,
}

impl SourceQueues {
    /// Reads each of the `topics` from its position, which must have an offset for each partition.
    pub(super) fn open(
        copier: &TopicCopier,
        topics: &[SourceTopic],
        positions: &[CopyPosition],
    ) -> anyhow::Result<Self> {
        let partitions = topics
            .iter()
            .map(|topic| topic.partitions)
            .sum::<i32>()
            .max(1);
        let mut queues = Self {
            partitions: Vec::new(),
            topics: Vec::new(),
            sampler: copier.uncommitted_client()?,
        };
        for (topic, position) in topics.iter().zip(positions) {
            let consumer = kafka::create(&consumer_config(copier, &topic.name, partitions))?;
            let added = queues.add(Arc::new(consumer), topic, position);
            added.context(topic.about())?;
        }
        Ok(queues)
    }

    fn add(
        &mut self,
        consumer: Arc<kafka::Consumer>,
        topic: &SourceTopic,
        position: &CopyPosition,
    ) -> anyhow::Result<()> {
        let (first, mut starts) = (self.partitions.len(), TopicPartitionList::new());
        for (partition, first_end) in topic.ends(&consumer)? {
            let queue = consumer.split_partition_queue(&topic.name, partition);
            let mut queue = queue.context("cannot create the queue of a partition")?;
            let reader = thread::current();
            queue.set_nonempty_callback(move || reader.unpark());
            let start = *position.offsets.get(&partition).context("no offset")?;
            starts.add_partition_offset(&topic.name, partition, Offset::Offset(start))?;
            self.partitions.push(QueuedPartition {
                queue,
                topic: self.topics.len(),
                number: partition,
                ahead_ms: position.ahead_ms.get(&partition).copied(),
                start,
                first_end,
            });
        }
        // With the queues in place before the assignment, no record can reach the consumer's own queue.
        consumer.assign(&starts)?;
        self.topics.push(QueuedTopic {
            described: topic.clone(),
            consumer,
            partitions: first..self.partitions.len(),
            read_until_ms: position.copied_until_ms,
        });
        Ok(())
    }
}

/// `partitions` is their number in all topics.
fn consumer_config(copier: &TopicCopier, topic: &str, partitions: i32) -> ClientConfig {
    let bytes = (FETCH_BYTES / partitions).clamp(MIN_PARTITION_BYTES, MAX_PARTITION_BYTES);
    let mut config = copier
        .kafka
        .consumer(&format!("{}-{topic}", copier.name), &copier.name);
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
    config
}
