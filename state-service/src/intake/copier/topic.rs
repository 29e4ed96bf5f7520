//! Asks the brokers about topics. All functions block.

use std::{collections::BTreeMap, fmt};

use anyhow::ensure;
use common::kafka::{self, KafkaContext, access, topics::topic_id_text};
use rdkafka::{
    ClientConfig, Offset, TopicPartitionList,
    admin::{AdminClient, AdminOptions, ResourceSpecifier},
    consumer::Consumer as _,
};
use tokio::runtime::Handle;

use super::REQUEST_TIMEOUT;

/// Kafka's default of `max.message.bytes`.
const USUAL_MESSAGE_BYTES: usize = 1_048_588;

/// The next offset of each partition.
pub(super) type Offsets = BTreeMap<i32, i64>;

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
            .map_or(0, |topic| topic.partitions().len());
        ensure!(
            partitions > 0,
            "the topic does not exist, or this user may not read it"
        );
        let found = access::topics(consumer.client(), &[name], REQUEST_TIMEOUT)?;
        Ok(Self {
            source,
            name: name.to_owned(),
            partitions: partitions.try_into()?,
            id: found.first().and_then(|topic| topic.id).map(topic_id_text),
        })
    }

    pub(super) fn about(&self) -> TopicContext {
        TopicContext(self.name.clone())
    }

    /// Was the topic recreated, or has it more partitions now?
    pub(super) fn has_changed(&self, consumer: &kafka::Consumer) -> anyhow::Result<bool> {
        // This takes the logs of the client, which would pile up otherwise.
        kafka::native::serve_logs(consumer.client());
        Ok(Self::describe(consumer, self.source, &self.name)? != *self)
    }

    /// The offsets that the group of `consumer` has committed.
    pub(super) fn committed(&self, consumer: &kafka::Consumer) -> anyhow::Result<Offsets> {
        let all = self.all_at(Offset::Invalid)?;
        Ok(self.offsets_in(&consumer.committed_offsets(all, REQUEST_TIMEOUT)?))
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
            offsets.len() == usize::try_from(self.partitions)?,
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
        let found = consumer.offsets_for_times(self.all_at(time)?, REQUEST_TIMEOUT)?;
        for partition in found.elements() {
            partition.error()?;
        }
        Ok(self.offsets_in(&found))
    }

    fn all_at(&self, offset: Offset) -> anyhow::Result<TopicPartitionList> {
        let mut list = TopicPartitionList::new();
        list.add_partition_range(&self.name, 0, self.partitions - 1);
        list.set_all_offsets(offset)?;
        Ok(list)
    }

    /// Adds these offsets of the topic to `list`.
    pub(super) fn add_to(
        &self,
        list: &mut TopicPartitionList,
        offsets: &Offsets,
    ) -> anyhow::Result<()> {
        for (partition, next) in offsets {
            list.add_partition_offset(&self.name, *partition, Offset::Offset(*next))?;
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
