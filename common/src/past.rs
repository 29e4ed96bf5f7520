//! Reads what a topic has, for programs that look back. They join no consumer group, and write nothing.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use rdkafka::{
    ClientConfig, Message as _, Offset, TopicPartitionList, consumer::Consumer as _,
    error::KafkaError,
};
use tokio::runtime::Handle;

use crate::{
    avro::Schema,
    kafka,
    record::Record,
    registry::{self, Registry},
    states::partitions,
};

/// Timeout of a request to Kafka, and of all attempts to look a schema up.
const CALL: Duration = Duration::from_secs(10);
/// A reader gives up if it has made no progress for this time. An open transaction can hold it up for most of that.
pub const PATIENCE: Duration = Duration::from_mins(1);

/// The settings of a consumer that is told when it reaches the end of a partition. It keeps 4 MiB of records at most.
#[must_use]
pub fn consumer(kafka: &kafka::Args, client_id: &str) -> ClientConfig {
    // librdkafka needs the name of a group, although the consumer does not join it.
    let mut config = kafka.consumer(client_id, client_id);
    config
        .set("enable.partition.eof", "true")
        .set("allow.auto.create.topics", "false")
        .set("fetch.wait.max.ms", "10")
        .set("queued.max.messages.kbytes", "4096");
    config
}

/// Reads the committed records of a topic. All methods block.
pub struct Topic {
    name: String,
    partitions: Vec<i32>,
    settings: ClientConfig,
    consumer: kafka::Consumer,
    /// The end of each partition that is being read.
    ends: BTreeMap<i32, i64>,
}

impl Topic {
    /// `settings` come from [`consumer`].
    ///
    /// # Errors
    /// The topic does not exist, or Kafka does not answer in time.
    pub fn open(settings: &ClientConfig, name: &str) -> anyhow::Result<Self> {
        let consumer: kafka::Consumer = kafka::create(settings)?;
        let mut partitions = partitions(consumer.client(), name)?;
        partitions.sort_unstable();
        Ok(Self {
            name: name.to_owned(),
            partitions,
            settings: settings.clone(),
            consumer,
            ends: BTreeMap::new(),
        })
    }

    /// Name of the topic.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Number of its partitions.
    #[must_use]
    pub fn partitions(&self) -> usize {
        self.partitions.len()
    }

    /// For each partition: the offsets from its first record at `since_ms` or later to its present end. Waits until the
    /// transactions that have written before that end are over.
    ///
    /// # Errors
    /// A transaction stays open, or Kafka does not answer in time.
    pub fn offsets(&self, since_ms: i64) -> anyhow::Result<Vec<Range<i64>>> {
        let deadline = Instant::now() + PATIENCE;
        let uncommitted = kafka::create(
            self.settings
                .clone()
                .set("isolation.level", "read_uncommitted"),
        )?;
        let ends = self.look_up(&uncommitted, Offset::End, deadline)?;
        loop {
            let stable = self.look_up(&self.consumer, Offset::End, deadline)?;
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
                self.name
            );
            std::thread::sleep(Duration::from_millis(10));
        }
        let since = if since_ms > 0 {
            Offset::Offset(since_ms)
        } else {
            Offset::Beginning
        };
        let starts = self.look_up(&self.consumer, since, deadline)?;
        Ok(starts
            .into_iter()
            .zip(ends)
            .map(|(start, end)| start.min(end)..end)
            .collect())
    }

    /// The offset of each partition at this time, or `i64::MAX` if no record is that new.
    fn look_up(
        &self,
        consumer: &kafka::Consumer,
        time: Offset,
        deadline: Instant,
    ) -> anyhow::Result<Vec<i64>> {
        let ask = || -> Result<Vec<i64>, KafkaError> {
            let mut list = TopicPartitionList::new();
            for partition in &self.partitions {
                list.add_partition_offset(&self.name, *partition, time)?;
            }
            let found = consumer.offsets_for_times(list, CALL)?;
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
                    drop(consumer.fetch_metadata(Some(&self.name), CALL));
                }
                found => {
                    return found
                        .with_context(|| format!("cannot look up offsets of {}", self.name));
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
        self.ends.clear();
        for (partition, offsets) in offsets
            .into_iter()
            .filter(|(_, offsets)| !offsets.is_empty())
        {
            list.add_partition_offset(&self.name, partition, Offset::Offset(offsets.start))?;
            self.ends.insert(partition, offsets.end);
        }
        Ok(self.consumer.assign(&list)?)
    }

    /// The next record; `None` after the last one. The records of a partition come in the order of their offsets.
    ///
    /// # Errors
    /// Kafka returns no records for a minute.
    pub fn next_record(&mut self) -> anyhow::Result<Option<Record>> {
        let (began, mut trouble) = (Instant::now(), "Kafka returns no records".to_owned());
        while !self.ends.is_empty() {
            match self.consumer.poll(Duration::from_millis(100)) {
                Some(Ok(message)) => match self.ends.get(&message.partition()) {
                    Some(end) if message.offset() < *end => return Ok(Some(Record::of(&message))),
                    _ => _ = self.ends.remove(&message.partition()),
                },
                Some(Err(KafkaError::PartitionEOF(partition))) => {
                    self.ends.remove(&partition);
                }
                // librdkafka tries again by itself.
                Some(Err(error)) => trouble = error.to_string(),
                None => self.consumer.context().reconnect(self.consumer.client()),
            }
            ensure!(
                began.elapsed() < PATIENCE,
                "cannot read topic {}: {trouble}",
                self.name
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
        mut found: impl FnMut(Record) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.start((0..).zip(self.offsets(since_ms)?))?;
        while let Some(record) = self.next_record()? {
            found(record)?;
        }
        Ok(())
    }
}

/// Looks a schema up, and waits for the answer. The inner error says that the registry does not have it.
///
/// # Errors
/// The registry does not answer for ten seconds.
pub fn schema(
    registry: &Registry,
    runtime: &Handle,
    id: u32,
) -> anyhow::Result<Result<Arc<Schema>, String>> {
    if let Some(known) = registry.known(id) {
        return Ok(Ok(known));
    }
    let began = Instant::now();
    loop {
        match runtime.block_on(registry.resolve(id)) {
            Ok(schema) => return Ok(Ok(schema)),
            Err(error @ registry::Error::Unknown { .. }) => return Ok(Err(error.to_string())),
            Err(error) => ensure!(began.elapsed() < CALL, "{error}"),
        }
        std::thread::sleep(Duration::from_millis(200));
    }
}
