//! Asks the brokers about topics. All functions block.

use std::{collections::BTreeMap, fmt};

use anyhow::ensure;
use common::kafka::{
    self, KafkaContext,
    access::{self, Access, Operation},
    topics::topic_id_text,
};
use itertools::Itertools as _;
use rdkafka::{
    ClientConfig, Offset, TopicPartitionList,
    admin::{AdminClient, AdminOptions, ResourceSpecifier},
    consumer::Consumer as _,
    metadata::MetadataPartition,
};
use tokio::runtime::Handle;

use super::REQUEST_TIMEOUT;

/// Kafka's default of `max.message.bytes`.
const USUAL_MESSAGE_BYTES: usize = 1_048_588;

/// The next offset of each partition.
pub(super) type Offsets = BTreeMap<i32, i64>;

/// Why each of some partitions has stalled. The copier commits that with their offsets, so that all instances learn it.
pub(super) type Stalls = BTreeMap<i32, String>;

/// The metadata of a stalled partition's offset begins with this.
const STALLED: &str = "stalled: ";

/// As the context of an error, names the topic that has caused it.
#[derive(Debug)]
pub(super) struct TopicContext(pub(super) String);

impl fmt::Display for TopicContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "topic {}", self.0)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SourceTopic {
    /// Its index among the source topics of the application.
    pub(super) source: usize,
    pub(super) name: String,
    pub(super) partitions: i32,
    /// The partitions that have a leader. Only these can be read, or asked for their offsets.
    pub(super) led: Vec<i32>,
    /// It changes if the topic is created again.
    pub(super) id: Option<String>,
}

impl SourceTopic {
    pub(super) fn describe(
        consumer: &kafka::Consumer,
        source: usize,
        name: &str,
    ) -> anyhow::Result<Self> {
        let metadata = consumer.fetch_metadata(Some(name), REQUEST_TIMEOUT)?;
        let partitions = metadata
            .topics()
            .first()
            .map_or(&[][..], |topic| topic.partitions());
        let found = access::topics(consumer.client(), &[name], REQUEST_TIMEOUT)?.pop();
        let is_refused = found.as_ref().is_some_and(
            |topic| matches!(&topic.access, Access::Allowed(all) if !all.contains(&Operation::Read)),
        );
        ensure!(
            !partitions.is_empty() && !is_refused,
            "the topic does not exist, or this user may not read it"
        );
        let led = partitions
            .iter()
            .filter(|partition| partition.leader() >= 0);
        Ok(Self {
            source,
            name: name.to_owned(),
            partitions: partitions.len().try_into()?,
            led: led.map(MetadataPartition::id).sorted().collect(),
            id: found.and_then(|topic| topic.id).map(topic_id_text),
        })
    }

    /// The partitions without a leader.
    pub(super) fn offline(&self) -> impl Iterator<Item = i32> {
        (0..self.partitions).filter(|partition| self.led.binary_search(partition).is_err())
    }

    pub(super) fn about(&self) -> TopicContext {
        TopicContext(self.name.clone())
    }

    /// Was the topic created again since it was described?
    pub(super) fn is_replaced(&self, consumer: &kafka::Consumer) -> anyhow::Result<bool> {
        Ok(Self::describe(consumer, self.source, &self.name)?.id != self.id)
    }

    /// What the group of `consumer` has committed.
    pub(super) fn committed(
        &self,
        consumer: &kafka::Consumer,
    ) -> anyhow::Result<(Offsets, Stalls)> {
        let mut all = TopicPartitionList::new();
        all.add_partition_range(&self.name, 0, self.partitions - 1);
        let found = consumer.committed_offsets(all, REQUEST_TIMEOUT)?;
        let stalls = found.elements().into_iter().filter_map(|one| {
            Some((
                one.partition(),
                one.metadata().strip_prefix(STALLED)?.to_owned(),
            ))
        });
        Ok((self.offsets_in(&found), stalls.collect()))
    }

    /// The offset of the oldest record of each partition.
    pub(super) fn beginnings(&self, consumer: &kafka::Consumer) -> anyhow::Result<Offsets> {
        self.look_up_all(consumer, Offset::Beginning)
    }

    /// The end of each partition. The isolation level of `consumer` decides whether it includes open transactions.
    pub(super) fn ends(&self, consumer: &kafka::Consumer) -> anyhow::Result<Offsets> {
        self.look_up_all(consumer, Offset::End)
    }

    fn look_up_all(&self, consumer: &kafka::Consumer, time: Offset) -> anyhow::Result<Offsets> {
        let offsets = self.look_up(consumer, time)?;
        ensure!(
            offsets.len() == self.led.len(),
            "a partition of the topic has no leader"
        );
        Ok(offsets)
    }

    /// The offset of the first record from `since_ms` on, for each partition that has one.
    pub(super) fn offsets_since(
        &self,
        consumer: &kafka::Consumer,
        since_ms: i64,
    ) -> anyhow::Result<Offsets> {
        self.look_up(consumer, Offset::Offset(since_ms.max(0)))
    }

    /// Kafka's client takes a time in place of an offset.
    fn look_up(&self, consumer: &kafka::Consumer, time: Offset) -> anyhow::Result<Offsets> {
        if self.led.is_empty() {
            return Ok(Offsets::new());
        }
        let mut asked = TopicPartitionList::new();
        for partition in &self.led {
            asked.add_partition_offset(&self.name, *partition, time)?;
        }
        let found = consumer.offsets_for_times(asked, REQUEST_TIMEOUT)?;
        for partition in found.elements() {
            partition.error()?;
        }
        Ok(self.offsets_in(&found))
    }

    /// Adds the `next` offset of a partition to a `list` for a commit, and why the partition has stalled, if it has.
    pub(super) fn add_to(
        &self,
        list: &mut TopicPartitionList,
        (partition, next): (i32, i64),
        stall: Option<&String>,
    ) -> anyhow::Result<()> {
        let mut entry = list.add_partition(&self.name, partition);
        entry.set_offset(Offset::Offset(next))?;
        if let Some(why) = stall {
            entry.set_metadata(format!("{STALLED}{why}"));
        }
        Ok(())
    }

    /// The known offsets that `list` has for the topic.
    pub(super) fn offsets_in(&self, list: &TopicPartitionList) -> Offsets {
        let mut offsets = Offsets::new();
        for one in list.elements_for_topic(&self.name) {
            if let Offset::Offset(offset) = one.offset() {
                offsets.insert(one.partition(), offset);
            }
        }
        offsets
    }
}

/// The size of the largest batch of records that `topic` accepts; Kafka's default if the brokers do not return the setting.
pub(super) fn max_message_bytes(client: &ClientConfig, topic: &str) -> anyhow::Result<usize> {
    let admin: AdminClient<KafkaContext> = kafka::create(client)?;
    let options = AdminOptions::new().request_timeout(Some(REQUEST_TIMEOUT));
    let resources = [ResourceSpecifier::Topic(topic)];
    let described = Handle::current().block_on(admin.describe_configs(&resources, &options))?;
    let limit = described.iter().flatten().find_map(|settings| {
        let text = settings.get("max.message.bytes")?.value.as_ref()?;
        text.parse().ok()
    });
    let limit = limit.unwrap_or(USUAL_MESSAGE_BYTES);
    Ok(limit.min(kafka::LARGEST_RECORD_BYTES))
}

/// Have `offsets` come to the `ends` in all partitions?
pub(super) fn has_reached(offsets: &Offsets, ends: &Offsets) -> bool {
    let mut all = ends.iter();
    all.all(|(partition, end)| offsets.get(partition).unwrap_or(&0) >= end)
}
