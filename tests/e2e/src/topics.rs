//! Reads and writes the topics of an application directly in Kafka.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use common::{
    avro::{
        Decoder,
        registry::{Registry, RegistryArgs},
        wire,
    },
    kafka::{self, Consumer, KafkaArgs, RecordWriter, topics::TopicNames},
    now_ms,
    schema::{self, Basis, Cause, DeadLetter, ObjectState, SiteAttackReport},
};
use rdkafka::admin::{
    AdminClient, AdminOptions, AlterConfig, NewPartitions, NewTopic, ResourceSpecifier,
    TopicReplication,
};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{CommitMode, Consumer as _};
use rdkafka::error::KafkaError;
use rdkafka::message::Message as _;
use rdkafka::metadata::{MetadataPartition, MetadataTopic};
use rdkafka::producer::FutureRecord;
use rdkafka::{Offset, TopicPartitionList};
use serde::de::DeserializeOwned;

use crate::runner::{TIMEOUT, eventually, until};

const CALL: Duration = Duration::from_secs(10);
/// Time limit for reading a whole topic.
const READ: Duration = Duration::from_mins(1);

/// A record that was read from a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Partition of the record.
    pub partition: i32,
    /// Offset of the record.
    pub offset: i64,
    /// Key of the record.
    pub key: Option<Vec<u8>>,
    /// Value of the record; `None` for a tombstone.
    pub value: Option<Vec<u8>>,
    /// Timestamp of the record, in ms since 1970.
    pub timestamp_ms: Option<i64>,
}

impl From<kafka::record::TopicRecord> for Record {
    fn from(record: kafka::record::TopicRecord) -> Self {
        Self {
            partition: record.partition,
            offset: record.offset,
            key: record.key,
            value: record.value,
            timestamp_ms: record.timestamp_ms,
        }
    }
}

impl Record {
    /// Is this a record with which the service lets time pass on its reports topic?
    pub fn is_tick(&self) -> bool {
        self.key.as_deref() == Some(b".")
    }

    /// The key as text; empty if the record has none.
    pub fn key_text(&self) -> String {
        String::from_utf8_lossy(self.key.as_deref().unwrap_or_default()).into_owned()
    }
}

/// Reads and writes the topics of one application.
pub struct Topics {
    names: TopicNames,
    kafka: KafkaArgs,
    registry: Registry,
    writer: RecordWriter,
}

impl Topics {
    pub(crate) fn new(id: &str, bootstrap: &str, registry_url: &str) -> Result<Self> {
        let kafka = KafkaArgs {
            bootstrap_servers: bootstrap.to_owned(),
            kafka: Vec::new(),
        };
        let registry = Registry::new(&RegistryArgs {
            schema_registry_url: registry_url.to_owned(),
            schema_registry_user: None,
            schema_registry_password: None,
            schema_registry_password_file: None,
            schema_registry_ca_file: None,
        })?;
        Ok(Self {
            names: TopicNames::of(id),
            writer: writer(&kafka)?,
            kafka,
            registry,
        })
    }

    /// Names of the application's topics.
    pub fn names(&self) -> &TopicNames {
        &self.names
    }

    /// The client of the schema registry.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// The index of the broker that leads a partition. [`test_servers::Kafka`] uses this index to stop or kill a
    /// broker.
    ///
    /// # Errors
    /// The brokers do not answer, or the partition has no leader.
    pub fn leader(&self, topic: &str, partition: i32) -> Result<usize> {
        let client = self.writer.client();
        let metadata = client.fetch_metadata(Some(topic), TIMEOUT)?;
        let topics = metadata.topics().iter();
        let partitions = topics.flat_map(MetadataTopic::partitions);
        let leader = partitions
            .into_iter()
            .find(|found| found.id() == partition)
            .map(MetadataPartition::leader)
            .with_context(|| format!("{topic} has no partition {partition}"))?;
        // Node ids begin with 1, indexes with 0.
        usize::try_from(leader - 1).with_context(|| format!("{topic}/{partition} has no leader"))
    }

    /// Changes the settings of a topic like an operator. Settings that are not listed get the brokers' defaults.
    ///
    /// # Errors
    /// The brokers refuse the change, or do not answer in time.
    pub async fn configure(&self, topic: &str, settings: &[(&str, &str)]) -> Result<()> {
        let wanted = AlterConfig::new(ResourceSpecifier::Topic(topic));
        let wanted = settings
            .iter()
            .fold(wanted, |all, (key, value)| all.set(key, value));
        let options = AdminOptions::new().request_timeout(Some(CALL));
        // Create a new client for each attempt: while the only broker resumes from a pause, a client can forget it
        // forever (librdkafka issue 5301).
        let taken = async || {
            let admin: AdminClient<DefaultClientContext> = self.kafka.client("e2e").create()?;
            Ok(admin.alter_configs([&wanted], &options).await?)
        };
        let what = format!("an answer on the settings of {topic}");
        for result in eventually(&what, TIMEOUT, taken).await? {
            result.map_err(|(_, code)| anyhow::anyhow!("settings of {topic}: {code}"))?;
        }
        Ok(())
    }

    /// Gives the reports topic the timestamps of its producers, and these `settings`. Returns when the broker has applied that.
    /// The next start of a service changes the timestamps back.
    ///
    /// # Errors
    /// The brokers refuse the change, or do not answer in time.
    pub async fn use_producer_timestamps(&self, settings: &[(&str, &str)]) -> Result<()> {
        let (key, wanted) = ("message.timestamp.type", "CreateTime");
        let reports = &self.names.reports;
        self.configure(reports, &[settings, &[(key, wanted)]].concat())
            .await?;
        let admin: AdminClient<DefaultClientContext> = self.kafka.client("e2e").create()?;
        let look = async || {
            let topic = ResourceSpecifier::Topic(reports);
            let mut found = admin
                .describe_configs([&topic], &AdminOptions::new())
                .await?;
            let settings = found.pop().context("no response")??;
            Ok(settings.get(key).and_then(|entry| entry.value.clone()))
        };
        until(key, TIMEOUT, look, |value| value.as_deref() == Some(wanted)).await?;
        Ok(())
    }

    /// Deletes a topic, and creates it again as a compacted topic with the same number of partitions.
    ///
    /// # Errors
    /// The brokers refuse the request.
    pub async fn recreate(&self, topic: &str) -> Result<()> {
        let partitions = self.ends(topic).await?.len();
        self.delete(topic).await?;
        self.create(topic, i32::try_from(partitions)?).await
    }

    /// Deletes a topic.
    ///
    /// # Errors
    /// The brokers refuse the request.
    pub async fn delete(&self, topic: &str) -> Result<()> {
        let admin: AdminClient<DefaultClientContext> = self.kafka.client("e2e").create()?;
        for result in admin.delete_topics(&[topic], &AdminOptions::new()).await? {
            result.map_err(|(_, code)| anyhow::anyhow!("deleting {topic}: {code}"))?;
        }
        Ok(())
    }

    /// Adds partitions to a topic, as an operator can. `count` is the new number of partitions.
    ///
    /// # Errors
    /// The brokers refuse the request, or do not answer.
    pub async fn grow(&self, topic: &str, count: usize) -> Result<()> {
        let admin: AdminClient<DefaultClientContext> = self.kafka.client("e2e").create()?;
        let grown = NewPartitions::new(topic, count);
        let options = AdminOptions::new();
        for result in admin.create_partitions([&grown], &options).await? {
            result.map_err(|(_, code)| anyhow::anyhow!("partitions of {topic}: {code}"))?;
        }
        Ok(())
    }

    /// Deletes all records of a topic, as its retention would.
    ///
    /// # Errors
    /// The brokers refuse the request, or do not answer.
    pub async fn empty(&self, topic: &str) -> Result<()> {
        let mut ends = TopicPartitionList::new();
        for partition in self.ends(topic).await?.into_keys() {
            ends.add_partition_offset(topic, partition, Offset::End)?;
        }
        let admin: AdminClient<DefaultClientContext> = self.kafka.client("e2e").create()?;
        let delete = async || {
            let deleted = admin.delete_records(&ends, &AdminOptions::new()).await?;
            for partition in deleted.elements() {
                partition.error()?;
            }
            Ok(())
        };
        // A broker rejects the request until it has applied a recent change of `cleanup.policy`.
        eventually("the records are deleted", TIMEOUT, delete).await
    }

    /// Creates a compacted topic. If a topic with this name was just deleted, retries until it is gone.
    ///
    /// # Errors
    /// The brokers refuse the request.
    pub async fn create(&self, topic: &str, partitions: i32) -> Result<()> {
        let admin: AdminClient<DefaultClientContext> = self.kafka.client("e2e").create()?;
        let new = NewTopic::new(topic, partitions, TopicReplication::Fixed(1));
        let new = new.set("cleanup.policy", "compact");
        let created = async || {
            let created = admin.create_topics([&new], &AdminOptions::new()).await?;
            Ok(created.into_iter().all(|result| result.is_ok()))
        };
        // Deleting a topic takes some time, during which it cannot be created.
        until("the topic is there", CALL, created, |done| *done).await?;
        Ok(())
    }

    /// Writes a record. If `partition` is `None`, the key selects the partition. Returns the partition and offset of
    /// the record.
    ///
    /// # Errors
    /// The brokers do not accept the record.
    pub async fn produce(
        &self,
        topic: &str,
        partition: Option<i32>,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
    ) -> Result<(i32, i64)> {
        let record = FutureRecord::<'_, [u8], [u8]> {
            topic,
            partition,
            payload: value,
            key,
            timestamp: None,
            headers: None,
        };
        let at = self.writer.write(record).await;
        let at = at.with_context(|| format!("a record for {topic}"))?;
        Ok((at.partition, at.offset))
    }

    /// Writes a report like an agent. Returns the partition and offset of the record.
    ///
    /// # Errors
    /// The brokers or the registry do not accept the report.
    pub async fn report(&self, report: &SiteAttackReport) -> Result<(i32, i64)> {
        let topic = &self.names.reports;
        let encoder = self.registry.encoder(topic, schema::SITE_ATTACK_REPORT);
        let value = encoder.await.encode(report)?;
        let key = report.object_id.as_bytes();
        self.produce(topic, None, Some(key), Some(&value)).await
    }

    /// Writes a report to this partition, with its time of observation as the timestamp of the record.
    ///
    /// # Errors
    /// The brokers or the registry do not accept the report.
    pub async fn report_in_the_past(
        &self,
        report: &SiteAttackReport,
        partition: u32,
    ) -> Result<()> {
        let topic = &self.names.reports;
        let encoder = self.registry.encoder(topic, schema::SITE_ATTACK_REPORT);
        let value = encoder.await.encode(report)?;
        let record = FutureRecord::to(topic)
            .partition(partition.try_into()?)
            .timestamp(report.observed_at_ms)
            .key(&report.object_id)
            .payload(&value);
        self.writer.write(record).await?;
        Ok(())
    }

    /// Returns all committed records of a topic, sorted by partition and offset.
    ///
    /// # Errors
    /// The topic does not exist, or cannot be read within a minute.
    pub async fn read(&self, topic: &str) -> Result<Vec<Record>> {
        let (kafka, topic) = (self.kafka.clone(), topic.to_owned());
        let mut records = tokio::task::spawn_blocking(move || read(&kafka, &topic)).await??;
        // How many ticks there are depends on how long the test takes.
        records.retain(|record| !record.is_tick());
        Ok(records)
    }

    /// Returns the ticks of the reports topic.
    ///
    /// # Errors
    /// Fails like [`Self::read`].
    pub async fn ticks(&self) -> Result<Vec<Record>> {
        let (kafka, topic) = (self.kafka.clone(), self.names.reports.clone());
        let records = tokio::task::spawn_blocking(move || read(&kafka, &topic)).await??;
        Ok(records.into_iter().filter(Record::is_tick).collect())
    }

    /// Returns all records of the states topic, sorted by partition and offset. The state of a tombstone is `None`.
    ///
    /// # Errors
    /// The topic cannot be read, or a record cannot be decoded.
    pub async fn states(&self) -> Result<Vec<(Record, Option<ObjectState>)>> {
        self.decoded(&self.names.states, schema::STATE).await
    }

    /// Returns all states that were published for one object, oldest first. A deletion is `None`.
    ///
    /// # Errors
    /// Fails like [`Self::states`].
    pub async fn states_of(&self, id: &str) -> Result<Vec<Option<ObjectState>>> {
        let all = self.states().await?.into_iter();
        let own = all.filter(|(record, _)| record.key.as_deref() == Some(id.as_bytes()));
        Ok(own.map(|(_, state)| state).collect())
    }

    /// Returns all dead letters, sorted by partition and offset.
    ///
    /// # Errors
    /// The topic cannot be read, or a record cannot be decoded.
    pub async fn dead_letters(&self) -> Result<Vec<DeadLetter>> {
        let all = self.decoded(&self.names.dead_letters, schema::DEAD_LETTER);
        Ok(all
            .await?
            .into_iter()
            .filter_map(|(_, dead)| dead)
            .collect())
    }

    /// Returns all records of a topic with their decoded values. `schema` is the Avro schema of the type `T`.
    ///
    /// # Errors
    /// The topic cannot be read, or a record cannot be decoded.
    pub async fn decoded<T: DeserializeOwned>(
        &self,
        topic: &str,
        schema: &str,
    ) -> Result<Vec<(Record, Option<T>)>> {
        let decoder = Decoder::new(schema)?;
        let mut all = Vec::new();
        for record in self.read(topic).await? {
            let value = match &record.value {
                None => None,
                Some(value) => {
                    let (id, datum) = wire::split(value)?;
                    let writer = self.registry.resolve(id).await?;
                    Some(decoder.decode(&writer, datum)?)
                }
            };
            all.push((record, value));
        }
        Ok(all)
    }

    /// The end offset of each partition. Transaction markers take offsets too, so it can be higher than the number of
    /// records.
    ///
    /// # Errors
    /// The topic does not exist, or the brokers do not answer.
    pub async fn ends(&self, topic: &str) -> Result<BTreeMap<i32, i64>> {
        let (kafka, topic) = (self.kafka.clone(), topic.to_owned());
        let look = move || {
            let consumer: Consumer = kafka::create(&kafka.consumer("e2e", "e2e"))?;
            let ends = partitions(&consumer, &topic)?.into_iter().map(|partition| {
                let (_, end) = consumer.fetch_watermarks(&topic, partition, CALL)?;
                Ok((partition, end))
            });
            ends.collect()
        };
        tokio::task::spawn_blocking(look).await?
    }

    /// The offsets that a consumer group has committed for a topic. Partitions without a committed offset are missing.
    /// The group of the state services is named like the application id, and that of the notifiers
    /// `<application id>.notifier`.
    ///
    /// # Errors
    /// The topic does not exist, or the brokers do not answer.
    pub async fn committed(&self, group: &str, topic: &str) -> Result<BTreeMap<i32, i64>> {
        let config = self.kafka.consumer("e2e", group);
        let topic = topic.to_owned();
        let look = move || {
            let consumer: Consumer = kafka::create(&config)?;
            let mut wanted = TopicPartitionList::new();
            for partition in partitions(&consumer, &topic)? {
                wanted.add_partition(&topic, partition);
            }
            let found = consumer.committed_offsets(wanted, CALL)?;
            let mut offsets = BTreeMap::new();
            for element in found.elements() {
                if let Offset::Offset(offset) = element.offset() {
                    offsets.insert(element.partition(), offset);
                }
            }
            anyhow::Ok(offsets)
        };
        tokio::task::spawn_blocking(look).await?
    }

    /// Commits the same offset for each partition of a topic, like a member of the consumer group.
    ///
    /// # Errors
    /// The topic does not exist, or the brokers refuse the commit.
    pub async fn commit(&self, group: &str, topic: &str, offset: i64) -> Result<()> {
        let config = self.kafka.consumer("e2e", group);
        let topic = topic.to_owned();
        let commit = move || {
            let consumer: Consumer = kafka::create(&config)?;
            let mut list = TopicPartitionList::new();
            for partition in partitions(&consumer, &topic)? {
                list.add_partition_offset(&topic, partition, Offset::Offset(offset))?;
            }
            anyhow::Ok(consumer.commit(&list, CommitMode::Sync)?)
        };
        tokio::task::spawn_blocking(commit).await?
    }
}

/// A state without votes, as a state service publishes it now. `before` is the previous state of the object.
pub fn published(object_id: &str, verdict: &str, before: Option<&ObjectState>) -> ObjectState {
    ObjectState {
        object_id: object_id.to_owned(),
        scenario: "site-attack".to_owned(),
        verdict: verdict.to_owned(),
        previous_verdict: before.map(|state| state.verdict.clone()),
        basis: Basis::Votes,
        cause: Cause::Vote,
        since_ms: now_ms(),
        version: before.map_or(0, |state| state.version) + 1,
        votes: Vec::new(),
        override_: None,
        severity: None,
        evidence: None,
        acknowledgement: None,
        silence: None,
        verdict_since_ms: None,
        why: None,
        unit: None,
        kept_until_ms: None,
        field_roles: None,
        reason: None,
        fields: None,
        incident: None,
    }
}

fn writer(kafka: &KafkaArgs) -> Result<RecordWriter> {
    let mut config = kafka.producer("e2e");
    config
        .set("linger.ms", "0")
        .set("message.timeout.ms", "30000");
    Ok(RecordWriter::new(&config)?)
}

/// The partitions of a topic. This lists all topics, because asking for a single topic can create it.
fn partitions(consumer: &Consumer, topic: &str) -> Result<Vec<i32>> {
    let metadata = consumer.fetch_metadata(None, CALL)?;
    let found = metadata.topics().iter().find(|t| t.name() == topic);
    let found = found.with_context(|| format!("there is no topic {topic}"))?;
    Ok(found
        .partitions()
        .iter()
        .map(MetadataPartition::id)
        .collect())
}

fn read(kafka: &KafkaArgs, topic: &str) -> Result<Vec<Record>> {
    let mut config = kafka.consumer("e2e", "e2e");
    config.set("enable.partition.eof", "true");
    // Only an empty answer shows the end of a partition. A long fetch would always return the next heartbeat.
    config.set("fetch.wait.max.ms", "10");
    let consumer: Consumer = kafka::create(&config)?;
    let mut assignment = TopicPartitionList::new();
    let mut open = partitions(&consumer, topic)?;
    ensure!(!open.is_empty(), "topic {topic} has no partitions");
    for partition in &open {
        assignment.add_partition_offset(topic, *partition, Offset::Beginning)?;
    }
    consumer.assign(&assignment)?;
    let deadline = Instant::now() + READ;
    let mut records = Vec::new();
    while !open.is_empty() {
        if Instant::now() > deadline {
            bail!("topic {topic} was not read within {READ:?}; partitions left: {open:?}");
        }
        match consumer.poll(Duration::from_millis(100)) {
            None => {}
            Some(Ok(message)) => records.push(Record {
                partition: message.partition(),
                offset: message.offset(),
                key: message.key().map(<[u8]>::to_vec),
                value: message.payload().map(<[u8]>::to_vec),
                timestamp_ms: message.timestamp().to_millis(),
            }),
            Some(Err(KafkaError::PartitionEOF(partition))) => open.retain(|p| *p != partition),
            Some(Err(error)) => return Err(error).context(format!("reading topic {topic}")),
        }
    }
    records.sort_by_key(|record| (record.partition, record.offset));
    Ok(records)
}
