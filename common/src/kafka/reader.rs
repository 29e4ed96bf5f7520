//! Reads all partitions of a topic, without joining a consumer group.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use rdkafka::{
    ClientConfig, ClientContext, Message as _, Offset, TopicPartitionList,
    client::Client,
    consumer::Consumer as _,
    error::{KafkaError, RDKafkaErrorCode},
    message::BorrowedMessage,
    metadata::{MetadataPartition, MetadataTopic},
};

use crate::{
    avro::registry::Registry,
    kafka::{self, KafkaArgs, native::last_known_end, record::TopicRecord},
};

/// The offset of the next record, by partition.
pub type Positions = BTreeMap<i32, i64>;

/// [`TopicReader::positions_since`] begins this number of offsets before the first record of the wanted time. A client that has
/// read all records of a quiet partition can then continue at its position. This position is before the end of the
/// partition, because the end of each transaction also takes an offset.
const START_MARGIN: i64 = 100;
/// Timeout of a request to Kafka.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A bounded read fails if it has made no progress for this time. An open transaction can block it for most of that.
pub const READ_TIMEOUT: Duration = Duration::from_mins(1);

/// Consumer settings for offline commands, such as `backtest`. The consumer buffers 4 MiB of records at most.
#[must_use]
pub fn offline_settings(kafka: &KafkaArgs, client_id: &str) -> ClientConfig {
    // librdkafka needs the name of a group, although the consumer does not join it.
    let mut config = kafka.consumer(client_id, client_id);
    config
        .set("enable.partition.eof", "true")
        .set("allow.auto.create.topics", "false")
        .set("fetch.wait.max.ms", "10")
        .set("queued.max.messages.kbytes", "4096");
    config
}

/// Reads a compacted topic to its end, and returns the last value of each of these keys. The reading ends when the future is
/// dropped.
///
/// # Errors
/// Kafka does not answer in time, or refuses to return the topic.
pub async fn last_values<const N: usize>(
    settings: ClientConfig,
    topic: String,
    keys: [&'static str; N],
) -> anyhow::Result<[Option<Vec<u8>>; N]> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    // A blocking task of tokio would delay the end of the process while Kafka does not answer.
    let thread = std::thread::Builder::new().name("last-values".to_owned());
    thread.spawn(move || {
        let found = read_last_values(&settings, &topic, keys, || sender.is_closed());
        drop(sender.send(found));
    })?;
    receiver.await?
}

fn read_last_values<const N: usize>(
    settings: &ClientConfig,
    topic: &str,
    keys: [&str; N],
    is_cancelled: impl Fn() -> bool,
) -> anyhow::Result<[Option<Vec<u8>>; N]> {
    let mut reader = TopicReader::open(settings, topic, &Positions::default())?;
    let mut values = [const { None }; N];
    while !reader.has_caught_up() && !is_cancelled() {
        if let ReadEvent::Record(record) = reader.next(Duration::from_millis(100))
            && let Some(at) = keys
                .iter()
                .position(|key| record.key.as_deref() == Some(key.as_bytes()))
        {
            values[at] = record.value;
        }
        if let Some(error) = reader.take_error()
            && error.rdkafka_error_code() == Some(RDKafkaErrorCode::TopicAuthorizationFailed)
        {
            return Err(error.into());
        }
    }
    Ok(values)
}

/// Reads the committed records of a topic. All methods block.
///
/// - To follow a topic, call [`Self::open`], and then [`Self::next`] in a loop.
/// - To read up to the present end, call [`Self::connect`], and then [`Self::read`]. For other ranges of offsets, call
///   [`Self::start`] and [`Self::next_record`].
pub struct TopicReader {
    consumer: kafka::Consumer,
    settings: ClientConfig,
    topic: String,
    partitions: Vec<i32>,
    /// Partitions whose end was not reached yet.
    behind: BTreeSet<i32>,
    /// For the partitions that are followed and behind: their end when their first record came, `None` before that. Kafka
    /// reports the end only if a fetch finds no records, which may never happen on a busy partition.
    first_ends: BTreeMap<i32, Option<i64>>,
    /// The partition whose offset in `first_ends` was reached by the last record.
    reached: Option<i32>,
    /// In a bounded read, the end offset of each partition that still has records.
    ends: BTreeMap<i32, i64>,
    last_error: Option<KafkaError>,
    /// See [`Self::with_registry`].
    registry: Option<Registry>,
}

/// The result of [`TopicReader::next`].
#[derive(Debug)]
pub enum ReadEvent {
    /// A record.
    Record(TopicRecord),
    /// This partition was read to its end, or for the first time to the end that it had when the reading began.
    End(i32),
    /// No record has arrived in time, or reading has failed. The log has the error.
    Nothing,
}

impl TopicReader {
    /// Looks up the partitions of `topic`, and reads nothing yet. `settings` are those of a consumer.
    ///
    /// # Errors
    /// The topic does not exist, Kafka does not answer in time, or the Kafka settings are invalid.
    pub fn connect(settings: &ClientConfig, topic: &str) -> anyhow::Result<Self> {
        let mut settings = kafka::without_rebootstrap(settings);
        settings.set("enable.partition.eof", "true");
        let consumer: kafka::Consumer = kafka::create(&settings)?;
        let mut partitions = partitions(consumer.client(), topic)?;
        partitions.sort_unstable();
        Ok(Self {
            consumer,
            settings,
            topic: topic.to_owned(),
            behind: partitions.iter().copied().collect(),
            partitions,
            first_ends: BTreeMap::new(),
            reached: None,
            ends: BTreeMap::new(),
            last_error: None,
            registry: None,
        })
    }

    /// Lets [`Self::next_record`] give a frame to each value whose schema is named in a header. The reader must then be used
    /// in a tokio runtime.
    #[must_use]
    pub fn with_registry(mut self, registry: &Registry) -> Self {
        self.registry = Some(registry.clone());
        self
    }

    /// Reads all partitions of `topic`, each from its position, or from the beginning. `settings` are those of a
    /// consumer, whose group is not joined.
    ///
    /// # Errors
    /// Kafka does not answer in time, or the Kafka settings are invalid.
    pub fn open(
        settings: &ClientConfig,
        topic: &str,
        positions: &Positions,
    ) -> anyhow::Result<Self> {
        Self::connect(settings, topic)?.follow(positions)
    }

    /// Like [`Self::open`], for a reader that is connected.
    ///
    /// # Errors
    /// librdkafka refuses the positions.
    pub fn follow(mut self, positions: &Positions) -> anyhow::Result<Self> {
        let mut list = TopicPartitionList::new();
        for partition in &self.partitions {
            let start = positions.get(partition);
            let start = start.map_or(Offset::Beginning, |offset| Offset::Offset(*offset));
            list.add_partition_offset(&self.topic, *partition, start)?;
            self.first_ends.insert(*partition, None);
        }
        self.consumer.assign(&list)?;
        Ok(self)
    }

    /// The positions of the records that were written at `since_ms` (in ms since 1970) or later, and of some earlier ones.
    ///
    /// # Errors
    /// Kafka does not answer in time.
    pub fn positions_since(&self, since_ms: i64) -> anyhow::Result<Positions> {
        let (consumer, topic) = (&self.consumer, &self.topic);
        let mut times = TopicPartitionList::new();
        for partition in &self.partitions {
            times.add_partition_offset(topic, *partition, Offset::Offset(since_ms))?;
        }
        let found = consumer.offsets_for_times(times, REQUEST_TIMEOUT);
        let found = found.with_context(|| format!("cannot find the last records of {topic}"))?;
        let mut positions = Positions::new();
        for start in found.elements() {
            let offset = match start.offset() {
                Offset::Offset(offset) => offset,
                // No record is that new.
                _ => {
                    consumer
                        .fetch_watermarks(topic, start.partition(), REQUEST_TIMEOUT)?
                        .1
                }
            };
            positions.insert(start.partition(), (offset - START_MARGIN).max(0));
        }
        Ok(positions)
    }

    /// Name of the topic.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.topic
    }

    /// The partitions of the topic, in ascending order.
    #[must_use]
    pub fn partitions(&self) -> &[i32] {
        &self.partitions
    }

    /// Checks that the topic still has the same partitions. If not, it must be opened again. Asks `client`, which should
    /// not be a consumer: Kafka answers the requests of a connection in turn, and those of a consumer wait for records.
    ///
    /// # Errors
    /// The topic has other partitions, or Kafka does not answer in time.
    pub fn check_partitions(&self, client: &Client<impl ClientContext>) -> anyhow::Result<()> {
        let (topic, known) = (&self.topic, self.partitions.len());
        let found = partitions(client, topic)?.len();
        ensure!(
            found == known,
            "topic {topic} has {found} partitions now, not {known}"
        );
        Ok(())
    }

    /// Returns the next record or event. Waits for it up to `wait`.
    pub fn next(&mut self, wait: Duration) -> ReadEvent {
        if let Some(partition) = self.reached.take() {
            return self.end(partition);
        }
        self.consumer.context().reconnect(self.consumer.client());
        let polled = self.consumer.poll(wait);
        match polled.map(|polled| polled.map(|message| TopicRecord::of(&message))) {
            Some(Ok(record)) => {
                let partition = record.partition;
                if let Some(end) = self.first_ends.get_mut(&partition) {
                    let client = self.consumer.client();
                    *end = end.or_else(|| last_known_end(client, &self.topic, partition));
                    let is_reached = end.is_some_and(|end| record.offset + 1 >= end);
                    self.reached = is_reached.then_some(partition);
                }
                ReadEvent::Record(record)
            }
            Some(Err(KafkaError::PartitionEOF(partition))) => self.end(partition),
            Some(Err(error)) => {
                // librdkafka retries by itself.
                match error.rdkafka_error_code() {
                    Some(RDKafkaErrorCode::UnknownTopicOrPartition) => {
                        tracing::error!(%error, "the topic does not exist any more");
                    }
                    _ => tracing::warn!(%error, "cannot read the topic, trying again"),
                }
                self.last_error = Some(error);
                ReadEvent::Nothing
            }
            None => ReadEvent::Nothing,
        }
    }

    fn end(&mut self, partition: i32) -> ReadEvent {
        self.behind.remove(&partition);
        self.first_ends.remove(&partition);
        ReadEvent::End(partition)
    }

    /// The positions in the partitions that have returned a record, or the end of a transaction.
    #[must_use]
    pub fn positions(&self) -> Positions {
        self.consumer
            .position()
            .as_ref()
            .map(positions)
            .unwrap_or_default()
    }

    /// The last error of reading since the previous call. librdkafka hides some errors, for example those of a broker's
    /// disk.
    pub fn take_error(&mut self) -> Option<KafkaError> {
        self.last_error.take()
    }

    /// The partitions that were not read to their end since the start.
    #[must_use]
    pub fn behind(&self) -> &BTreeSet<i32> {
        &self.behind
    }

    /// Was every partition read to its end since the start?
    #[must_use]
    pub fn has_caught_up(&self) -> bool {
        self.behind.is_empty()
    }

    /// For each partition: the offsets from its first record at `since_ms` or later to its present end. Waits until the
    /// transactions that have written before that end are over.
    ///
    /// # Errors
    /// A transaction stays open, or Kafka does not answer in time.
    pub fn offsets(&self, since_ms: i64) -> anyhow::Result<Vec<Range<i64>>> {
        let deadline = Instant::now() + READ_TIMEOUT;
        let uncommitted = kafka::create(
            self.settings
                .clone()
                .set("isolation.level", "read_uncommitted"),
        )?;
        let ends = self.offsets_at(&uncommitted, Offset::End, deadline)?;
        loop {
            let stable = self.offsets_at(&self.consumer, Offset::End, deadline)?;
            let Some(partition) = stable
                .iter()
                .zip(&ends)
                .position(|(stable, end)| stable < end)
            else {
                break;
            };
            ensure!(
                Instant::now() < deadline,
                "a transaction stays open on partition {partition} of {}",
                self.topic
            );
            std::thread::sleep(Duration::from_millis(10));
        }
        let since = if since_ms > 0 {
            Offset::Offset(since_ms)
        } else {
            Offset::Beginning
        };
        let starts = self.offsets_at(&self.consumer, since, deadline)?;
        Ok(starts
            .into_iter()
            .zip(ends)
            .map(|(start, end)| start.min(end)..end)
            .collect())
    }

    /// The last stable offset of each partition. With one writer, that is never within a transaction.
    pub fn stable_ends(&self) -> anyhow::Result<Vec<i64>> {
        self.offsets_at(&self.consumer, Offset::End, Instant::now() + READ_TIMEOUT)
    }

    /// The offset of each partition at this time, or `i64::MAX` if no record is that new.
    fn offsets_at(
        &self,
        consumer: &kafka::Consumer,
        time: Offset,
        deadline: Instant,
    ) -> anyhow::Result<Vec<i64>> {
        let ask = || -> Result<Vec<i64>, KafkaError> {
            let mut list = TopicPartitionList::new();
            for partition in &self.partitions {
                list.add_partition_offset(&self.topic, *partition, time)?;
            }
            let found = consumer.offsets_for_times(list, REQUEST_TIMEOUT)?;
            let offset = |one: &rdkafka::topic_partition_list::TopicPartitionListElem<'_>| {
                one.error().map(|()| match one.offset() {
                    Offset::Offset(offset) => offset,
                    _ => i64::MAX,
                })
            };
            found.elements().iter().map(offset).collect()
        };
        loop {
            match ask() {
                Err(_) if Instant::now() < deadline => {
                    // A consumer that reads nothing notices neither a lost connection nor a new leader.
                    consumer.poll(Duration::from_millis(50));
                    consumer.context().reconnect(consumer.client());
                    drop(consumer.fetch_metadata(Some(&self.topic), REQUEST_TIMEOUT));
                }
                found => {
                    return found
                        .with_context(|| format!("cannot look up offsets of {}", self.topic));
                }
            }
        }
    }

    /// Begins to read these offsets of these partitions. [`Self::next_record`] returns the records.
    ///
    /// # Errors
    /// librdkafka refuses the partitions.
    pub fn start(
        &mut self,
        offsets: impl IntoIterator<Item = (i32, Range<i64>)>,
    ) -> anyhow::Result<()> {
        let mut list = TopicPartitionList::new();
        self.first_ends.clear();
        self.reached = None;
        self.ends.clear();
        for (partition, offsets) in offsets
            .into_iter()
            .filter(|(_, offsets)| !offsets.is_empty())
        {
            list.add_partition_offset(&self.topic, partition, Offset::Offset(offsets.start))?;
            self.ends.insert(partition, offsets.end);
        }
        Ok(self.consumer.assign(&list)?)
    }

    /// The next record; `None` after the last one. The records of a partition come in the order of their offsets.
    ///
    /// # Errors
    /// Kafka returns no records for a minute.
    pub fn next_record(&mut self) -> anyhow::Result<Option<TopicRecord>> {
        match self.registry.clone() {
            Some(registry) => self
                .next_message(|message| TopicRecord::framed(message, &registry))?
                .transpose(),
            None => self.next_message(|message| TopicRecord::of(message)),
        }
    }

    /// Like [`Self::next_record`], but returns what `read` takes from the message.
    pub fn next_message<T>(
        &mut self,
        read: impl FnOnce(&BorrowedMessage<'_>) -> T,
    ) -> anyhow::Result<Option<T>> {
        let (began, mut last_error) = (Instant::now(), "Kafka returns no records".to_owned());
        while !self.ends.is_empty() {
            match self.consumer.poll(Duration::from_millis(100)) {
                Some(Ok(message)) => match self.ends.get(&message.partition()) {
                    Some(end) if message.offset() < *end => return Ok(Some(read(&message))),
                    _ => _ = self.ends.remove(&message.partition()),
                },
                Some(Err(KafkaError::PartitionEOF(partition))) => {
                    self.ends.remove(&partition);
                }
                // librdkafka tries again by itself.
                Some(Err(error)) => last_error = error.to_string(),
                None => self.consumer.context().reconnect(self.consumer.client()),
            }
            ensure!(
                began.elapsed() < READ_TIMEOUT,
                "cannot read topic {}: {last_error}",
                self.topic
            );
        }
        self.consumer.unassign()?;
        Ok(None)
    }

    /// Passes each record from `since_ms` to the present end to `found`.
    ///
    /// # Errors
    /// The topic cannot be read, or `found` fails.
    pub fn read(
        &mut self,
        since_ms: i64,
        mut found: impl FnMut(TopicRecord) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.start((0..).zip(self.offsets(since_ms)?))?;
        while let Some(record) = self.next_record()? {
            found(record)?;
        }
        Ok(())
    }
}

/// The offsets in a list of partitions of one topic, as far as they are known.
#[must_use]
pub fn positions(found: &TopicPartitionList) -> Positions {
    let elements = found.elements();
    let found = elements
        .iter()
        .filter_map(|element| match element.offset() {
            Offset::Offset(offset) => Some((element.partition(), offset)),
            _ => None,
        });
    found.collect()
}

fn partitions(client: &Client<impl ClientContext>, topic: &str) -> anyhow::Result<Vec<i32>> {
    let metadata = client
        .fetch_metadata(Some(topic), REQUEST_TIMEOUT)
        .with_context(|| format!("cannot read the partitions of {topic}"))?;
    let mut topics = metadata.topics().iter();
    let partitions = topics.clone().flat_map(MetadataTopic::partitions);
    let partitions: Vec<i32> = partitions.map(MetadataPartition::id).collect();
    let error = topics
        .find_map(MetadataTopic::error)
        .map(RDKafkaErrorCode::from);
    let error = error.unwrap_or(RDKafkaErrorCode::UnknownTopicOrPartition);
    ensure!(!partitions.is_empty(), "cannot read topic {topic}: {error}");
    Ok(partitions)
}

#[cfg(test)]
mod tests {
    use rdkafka::mocking::MockCluster;

    use super::*;

    #[test]
    fn a_topic_that_does_not_exist_is_named() {
        let brokers = MockCluster::new(1).unwrap();
        let kafka = KafkaArgs {
            bootstrap_servers: brokers.bootstrap_servers(),
            kafka: Vec::new(),
        };
        let open = || {
            TopicReader::open(
                &kafka.consumer("test", "test"),
                "a.states",
                &Positions::new(),
            )
        };
        let error = open().err().unwrap().to_string();
        assert!(error.starts_with("cannot read topic a.states: "), "{error}");
        brokers.create_topic("a.states", 2, 1).unwrap();
        assert_eq!(open().unwrap().partitions(), [0, 1]);
    }
}
