//! Returns the records of all partitions of the source topics, in the order of the [`Merge`].

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail};
use common::{
    avro::{registry::PROPAGATION_DELAY, wire::SchemaRef},
    kafka::{self, bookmark::Bookmark},
    process::time::now_ms,
};
use rdkafka::{
    Message as _,
    consumer::Consumer as _,
    error::{KafkaError, RDKafkaErrorCode},
    message::BorrowedMessage,
};

use super::{
    meaning::Meaning,
    merge::{Merge, PartitionStart, TOLERANCE_MS},
    original::{Framing, Original},
    position::CopyPosition,
    queues::SourceQueues,
    schemas::OriginalSchemas,
    stall::{Obstacle, PartitionLook, StallWatch},
    topic::{Offsets, Stalls, has_reached},
};
use crate::cluster::source::SourceHealth;

/// Time between two samples of the partitions' ends. With the time of a batch, it must stay below the tolerance of the merge.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(TOLERANCE_MS.unsigned_abs() / 2);
/// Pause before the reader checks again whether a schema was found.
const SCHEMA_INTERVAL: Duration = Duration::from_millis(2);

/// The reader looks at the clocks once for this many records. Doing so for each would be a twentieth of the cost of skipping it.
const RECORDS_FOR_CLOCK: u8 = 32;

/// Methods name a partition by its index in [`SourceQueues::partitions`], and a topic by its index in [`SourceQueues::topics`].
pub(super) struct OrderedReader<'q> {
    queues: &'q SourceQueues,
    /// Finds the times of records whose timestamps are wrong.
    meaning: Box<dyn Meaning>,
    schemas: OriginalSchemas,
    merge: Merge<Original<'q>>,
    /// For each partition, the last record that was returned, until its position has a bookmark of it.
    returned: Vec<Option<Original<'q>>>,
    /// The time as of the last look at the clock, in ms since 1970.
    now_ms: i64,
    /// The number of records that can be returned before the next look at the clock.
    until_clock: u8,
    opened: Instant,
    sampled: Option<Instant>,
    /// The schema that the oldest record waits for, and since when.
    awaited_schema: Option<(SchemaRef, Instant)>,
    /// For each partition.
    watches: Vec<StallWatch>,
    /// Set while any partition has stalled: the latest time until which one of them is read, in ms since 1970.
    missing_since_ms: Option<i64>,
}

impl<'q> OrderedReader<'q> {
    pub(super) fn new(
        queues: &'q SourceQueues,
        meaning: Box<dyn Meaning>,
        schemas: OriginalSchemas,
    ) -> Self {
        let starts = queues.partitions.iter().map(|partition| PartitionStart {
            offset: partition.start,
            read_until_ms: queues.topics[partition.topic].read_until_ms,
            ahead_ms: partition.ahead_ms,
        });
        Self {
            queues,
            meaning,
            schemas,
            merge: Merge::new(starts),
            returned: queues.partitions.iter().map(|_| None).collect(),
            now_ms: now_ms(),
            until_clock: 0,
            opened: Instant::now(),
            sampled: None,
            awaited_schema: None,
            watches: vec![StallWatch::default(); queues.partitions.len()],
            missing_since_ms: None,
        }
    }

    /// Takes the `stalls` that an earlier reader has found in a topic.
    pub(super) fn set_stalls(&mut self, topic: usize, stalls: &Stalls) {
        for (index, number) in self.partitions_of(topic) {
            self.watches[index] = StallWatch::new(stalls.get(&number).cloned());
        }
    }

    /// The index and the number of each partition of a topic.
    fn partitions_of(&self, topic: usize) -> impl Iterator<Item = (usize, i32)> + use<'q> {
        let queues = self.queues;
        let indexes = queues.topics[topic].partitions.clone();
        indexes.map(move |index| (index, queues.partitions[index].number))
    }

    /// Finds out which partitions have news. Call this before each batch, and outside of a transaction, because it can wait for
    /// the brokers.
    pub(super) fn refresh(&mut self, health: &SourceHealth) -> anyhow::Result<()> {
        let previous = self.sampled;
        let is_due = previous.is_none_or(|at| at.elapsed() >= SAMPLE_INTERVAL);
        if is_due {
            self.sample_ends();
        }
        self.poll_all()?;
        self.skip_markers()?;
        if is_due {
            let elapsed = previous.zip(self.sampled).map(|(before, now)| now - before);
            self.look_for_stalls(elapsed.unwrap_or_default(), health);
        }
        Ok(())
    }

    fn look_for_stalls(&mut self, elapsed: Duration, health: &SourceHealth) {
        let indexes = 0..self.watches.len();
        let obstacles = Vec::from_iter(indexes.map(|index| self.obstacle(index, health)));
        let watched_ms = millis(self.age());
        self.missing_since_ms = None;
        for (index, obstacle) in obstacles.iter().enumerate() {
            let read_until_ms = self.merge.read_until_ms(index..index + 1);
            let reached_ms = read_until_ms.max(self.merge.record_ms(index));
            let look = PartitionLook {
                elapsed_ms: millis(elapsed),
                behind_ms: read_until_ms.map(|at_ms| self.now_ms - at_ms),
                age_ms: reached_ms.map_or(watched_ms, |at_ms| self.now_ms - at_ms),
                watched_ms,
                obstacle: *obstacle,
                are_others_free: obstacles.contains(&None),
            };
            self.watches[index].add(look, health.open_transaction_limit_ms());
            let is_stalled = self.watches[index].stall.is_some();
            self.merge.set_stalled(index, is_stalled);
            if is_stalled {
                let since_ms = reached_ms.unwrap_or(self.now_ms - watched_ms);
                self.missing_since_ms = self.missing_since_ms.max(Some(since_ms));
            }
        }
    }

    fn obstacle(&mut self, index: usize, health: &SourceHealth) -> Option<Obstacle> {
        if self.merge.has_head(index) {
            return self.framing_of_head(index)?.err().map(|_| Obstacle::Schema);
        }
        let read_until_ms = self.merge.read_until_ms(index..index + 1);
        if read_until_ms >= Some(self.now_ms - 2 * TOLERANCE_MS) {
            return None;
        }
        let partition = &self.queues.partitions[index];
        let source = self.queues.topics[partition.topic].described.source;
        Some(
            match health.has_open_transaction(source, partition.number) {
                true => Obstacle::Transaction,
                false => Obstacle::Brokers,
            },
        )
    }

    pub(super) fn stalls(&self, topic: usize) -> Stalls {
        let all = self.partitions_of(topic);
        all.filter_map(|(index, number)| Some((number, self.watches[index].stall.clone()?)))
            .collect()
    }

    /// See [`Original::missing_since_ms`](streams::task::Original::missing_since_ms).
    pub(super) fn missing_since_ms(&self) -> Option<i64> {
        self.missing_since_ms
    }

    /// The oldest record of all partitions; `None` if none is ready before `deadline`.
    pub(super) fn next(&mut self, deadline: Instant) -> anyhow::Result<Option<&Original<'q>>> {
        while self.has_time_until(deadline) {
            if let Some(index) = self.take_oldest()? {
                return Ok(self.returned[index].as_ref());
            }
            if !self.poll_all()? {
                let left = deadline.saturating_duration_since(Instant::now());
                thread::park_timeout(self.awaited_schema.map_or(left, |_| SCHEMA_INTERVAL));
            }
        }
        Ok(None)
    }

    fn has_time_until(&mut self, deadline: Instant) -> bool {
        if self.until_clock == 0 {
            if Instant::now() >= deadline {
                return false;
            }
            self.now_ms = now_ms();
            self.until_clock = RECORDS_FOR_CLOCK;
        }
        self.until_clock -= 1;
        true
    }

    /// The offsets after the records that were returned, and after the markers of transactions that follow these.
    pub(super) fn next_offsets(&self, topic: usize) -> Offsets {
        let all = self.partitions_of(topic);
        all.map(|(index, number)| (number, self.merge.next_offset(index)))
            .collect()
    }

    /// Moves the `position` of a topic past the records that were returned.
    pub(super) fn advance(&mut self, topic: usize, position: &mut CopyPosition) {
        for (index, number) in self.partitions_of(topic) {
            position
                .offsets
                .insert(number, self.merge.next_offset(index));
            if let Some(last) = self.returned[index].take() {
                let bookmark = Bookmark::of(&last.message, last.time.now_ms);
                position.bookmarks.insert(number, bookmark);
            }
            match self.merge.ahead_ms(index) {
                Some(ahead_ms) => position.ahead_ms.insert(number, ahead_ms),
                None => position.ahead_ms.remove(&number),
            };
        }
        let queued = &self.queues.topics[topic];
        if queued.described.offline().next().is_none() {
            position.copied_until_ms = self.merge.read_until_ms(queued.partitions.clone());
        }
        position
            .first_start
            .take_if(|start| has_reached(&position.offsets, &start.ends));
    }

    pub(super) fn age(&self) -> Duration {
        self.opened.elapsed()
    }

    /// The topic and the schema that hold up the reader, if the registry should have decided about that schema by now.
    pub(super) fn overdue_schema(&self) -> Option<(&str, SchemaRef)> {
        let (schema, since) = self.awaited_schema?;
        let (_, record) = self.merge.oldest(now_ms())?;
        (since.elapsed() >= PROPAGATION_DELAY).then_some((record.topic, schema))
    }

    /// A failure only holds up the merge. The watcher of the progress makes the same request, and reports the error.
    fn sample_ends(&mut self) {
        let sampler = &self.queues.sampler;
        self.sampled = Some(Instant::now());
        kafka::native::serve_logs(sampler.client());
        for topic in &self.queues.topics {
            let asked_ms = now_ms();
            match topic.described.ends(sampler) {
                Ok(ends) => {
                    for (index, end) in topic.partitions.clone().zip(ends.into_values()) {
                        self.merge.add_end(index, end, asked_ms..now_ms());
                    }
                }
                Err(error) => tracing::debug!(%error, "cannot sample the ends of a source topic"),
            }
        }
    }

    /// The consumer's position also passes the markers of transactions, and aborted records.
    fn skip_markers(&mut self) -> anyhow::Result<()> {
        for (topic, queued) in self.queues.topics.iter().enumerate() {
            let positions = queued.described.offsets_in(&queued.consumer.position()?);
            for (index, number) in self.partitions_of(topic) {
                if let Some(position) = positions
                    .get(&number)
                    .filter(|_| !self.merge.has_head(index))
                {
                    self.merge.skip_to(index, *position);
                }
            }
        }
        Ok(())
    }

    /// Looks for new records in the partitions without one. Returns whether there are any.
    fn poll_all(&mut self) -> anyhow::Result<bool> {
        for topic in &self.queues.topics {
            if let Some(stray) = topic.consumer.poll(Duration::ZERO)
                && !stray.as_ref().is_err_and(is_about_one_broker)
            {
                stray.context(topic.described.about())?;
                bail!("a record has bypassed the queue of its partition");
            }
        }
        let mut has_news = false;
        self.now_ms = now_ms();
        // The reader may wait after this.
        self.until_clock = 0;
        for index in 0..self.queues.partitions.len() {
            if !self.merge.has_head(index) {
                has_news |= self.poll(index)?;
            }
        }
        Ok(has_news)
    }

    /// Moves the next record of a partition from its queue to the merge. Returns `false` if there is none.
    fn poll(&mut self, index: usize) -> anyhow::Result<bool> {
        let partition = &self.queues.partitions[index];
        // Records can follow a notice of the end.
        while let Some(polled) = partition.queue.poll(Duration::ZERO) {
            match polled {
                Ok(message) => {
                    self.set_head(index, message);
                    return Ok(true);
                }
                // If compaction has removed the last records, the consumer's position stays before them.
                Err(KafkaError::PartitionEOF(_)) => self.merge.skip_to(index, partition.first_end),
                Err(error) => {
                    let topic = &self.queues.topics[partition.topic].described;
                    return Err(error).context(topic.about());
                }
            }
        }
        Ok(false)
    }

    fn set_head(&mut self, index: usize, message: BorrowedMessage<'q>) {
        self.merge.skip_to(index, message.offset());
        let timestamp_ms = message.timestamp().to_millis();
        let time = self.merge.write_time(index, timestamp_ms, self.now_ms);
        let topic = &self.queues.topics[self.queues.partitions[index].topic].described;
        let mut original = Original {
            message,
            topic: &topic.name,
            source: topic.source,
            time,
            framing: Framing::default(),
        };
        let in_merge = time.in_merge(|| {
            let framing = self.schemas.framing(&original.message, Duration::ZERO);
            original.framing = framing.ok()?;
            self.meaning.own_time_ms(&original)
        });
        self.merge.set_head(index, original, in_merge);
    }

    /// Moves the oldest record to `returned`, and returns its partition. `None` if it is not known yet, or waits for its schema.
    fn take_oldest(&mut self) -> anyhow::Result<Option<usize>> {
        let Some((index, framing)) = self
            .oldest_with_schema()
            .or_else(|| self.late_with_schema())
        else {
            return Ok(None);
        };
        let original = self.merge.take_head(index).context("no record")?;
        self.returned[index].insert(original).framing = framing;
        self.poll(index)?;
        Ok(Some(index))
    }

    fn oldest_with_schema(&mut self) -> Option<(usize, Framing)> {
        let since = self.awaited_schema.take().map(|(_, since)| since);
        let (index, _) = self.merge.oldest(self.now_ms)?;
        match self.framing_of_head(index)? {
            Ok(framing) => Some((index, framing)),
            Err(schema) => {
                self.awaited_schema = Some((schema, since.unwrap_or_else(Instant::now)));
                None
            }
        }
    }

    /// The oldest record of the stalled partitions that does not wait for its schema.
    fn late_with_schema(&mut self) -> Option<(usize, Framing)> {
        self.missing_since_ms?;
        let mut heads = self.merge.late_heads().into_iter();
        heads.find_map(|index| Some((index, self.framing_of_head(index)?.ok()?)))
    }

    /// `None` if the partition has no record.
    fn framing_of_head(&mut self, index: usize) -> Option<Result<Framing, SchemaRef>> {
        let seen_ms = self.merge.next_seen_ms(index).unwrap_or(self.now_ms);
        let age = Duration::from_millis((self.now_ms - seen_ms).try_into().unwrap_or(0));
        Some(self.schemas.framing(&self.merge.head(index)?.message, age))
    }
}

fn millis(time: Duration) -> i64 {
    time.as_millis().try_into().unwrap_or(i64::MAX)
}

/// Is this a failed connection to a single broker? Kafka's client then reconnects, and still fetches from the other brokers.
fn is_about_one_broker(error: &KafkaError) -> bool {
    use RDKafkaErrorCode::{BrokerTransportFailure, Resolve};
    matches!(
        error.rdkafka_error_code(),
        Some(BrokerTransportFailure | Resolve)
    )
}
