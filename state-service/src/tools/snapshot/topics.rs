//! Changes the topics of an application, so that they keep their replicas and settings. All methods block.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use common::kafka::{self, KafkaArgs, KafkaContext, access};
use rdkafka::{
    Offset, TopicPartitionList,
    admin::{
        AdminClient, AdminOptions, AlterConfig, ConfigResource, ConfigSource, NewPartitions,
        NewTopic, ResourceSpecifier, TopicReplication, TopicResult,
    },
};

use super::application::{REQUEST_TIMEOUT, block_on};
use crate::server::replacement::OwnSettings;

/// Kafka deletes the records of a topic on request only if its policy has `delete`. The other two settings turn retention off.
const DELETABLE: [(&str, &str); 3] = [
    ("cleanup.policy", "compact,delete"),
    ("retention.ms", "-1"),
    ("retention.bytes", "-1"),
];

pub(super) struct TopicEditor(AdminClient<KafkaContext>);

fn options() -> AdminOptions {
    AdminOptions::new()
        .request_timeout(Some(2 * REQUEST_TIMEOUT))
        .operation_timeout(Some(REQUEST_TIMEOUT))
}

fn deletable(settings: &OwnSettings) -> BTreeMap<String, String> {
    let mut values = settings.values.clone();
    values.extend(DELETABLE.map(|(key, value)| (key.to_owned(), value.to_owned())));
    values
}

fn check(action: &str, results: Vec<TopicResult>) -> Result<()> {
    match results.into_iter().find_map(Result::err) {
        Some((topic, code)) => Err(anyhow!(
            "the brokers refuse to {action} topic {topic}: {code}"
        )),
        None => Ok(()),
    }
}

/// Repeats `attempt` for a while, because brokers learn of a change one after another.
fn once_known(mut attempt: impl FnMut() -> Result<()>) -> Result<()> {
    let began = Instant::now();
    loop {
        match attempt() {
            Err(_) if began.elapsed() < REQUEST_TIMEOUT => {
                std::thread::sleep(Duration::from_millis(100));
            }
            result => return result,
        }
    }
}

impl TopicEditor {
    pub(super) fn connect(kafka: &KafkaArgs) -> Result<Self> {
        Ok(Self(kafka::create(
            kafka
                .client("snapshot")
                .set("allow.auto.create.topics", "false"),
        )?))
    }

    /// The numbers of partitions and of replicas; both are 0 for a missing topic.
    pub(super) fn shape(&self, topic: &str) -> Result<(u32, i32)> {
        let found = self
            .0
            .inner()
            .fetch_metadata(Some(topic), REQUEST_TIMEOUT)?;
        let partitions = found
            .topics()
            .first()
            .map_or(&[][..], |one| one.partitions());
        let replicas = partitions.first().map_or(0, |one| one.replicas().len());
        Ok((partitions.len().try_into()?, replicas.try_into()?))
    }

    /// `None` if the topic is missing, or its settings may not be read.
    fn describe(&self, topic: &str) -> Result<Option<ConfigResource>> {
        let mut found = block_on(
            self.0
                .describe_configs(&[ResourceSpecifier::Topic(topic)], &options()),
        )?;
        Ok(found
            .pop()
            .and_then(Result::ok)
            .filter(|all| !all.entries.is_empty()))
    }

    /// How old a timestamp may be for the topic to accept it, in ms.
    pub(super) fn max_age_ms(&self, topic: &str) -> Result<i64> {
        let all = self.describe(topic)?;
        let limits = [
            "message.timestamp.before.max.ms",
            "message.timestamp.difference.max.ms",
        ];
        let limit = |key| all.as_ref()?.get(key)?.value.as_ref()?.parse().ok();
        Ok(limits
            .into_iter()
            .filter_map(limit)
            .min()
            .unwrap_or(i64::MAX))
    }

    /// The size of the largest batch of records that the topic accepts. `None` as for [`Self::describe`].
    pub(super) fn max_message_bytes(&self, topic: &str) -> Result<Option<usize>> {
        let limit =
            |all: ConfigResource| all.get("max.message.bytes")?.value.as_ref()?.parse().ok();
        Ok(self.describe(topic)?.and_then(limit))
    }

    /// `None` as for [`Self::describe`].
    pub(super) fn settings(&self, topic: &str) -> Result<Option<OwnSettings>> {
        let Some(all) = self.describe(topic)? else {
            return Ok(None);
        };
        let own = all
            .entries
            .into_iter()
            .filter(|one| one.source == ConfigSource::DynamicTopic);
        Ok(Some(OwnSettings {
            replicas: self.shape(topic)?.1,
            values: own.filter_map(|one| Some((one.name, one.value?))).collect(),
        }))
    }

    /// Asks whether all these topics may grow to this number of partitions.
    pub(super) fn check_growth(&self, topics: &[&str], partitions: u32) -> Result<()> {
        self.add_partitions(topics, partitions, &options().validate_only(true))
    }

    pub(super) fn grow(&self, topic: &str, partitions: u32) -> Result<()> {
        self.add_partitions(&[topic], partitions, &options())?;
        self.await_partitions(topic, partitions)
    }

    fn add_partitions(
        &self,
        topics: &[&str],
        partitions: u32,
        options: &AdminOptions,
    ) -> Result<()> {
        let wanted = Vec::from_iter(
            topics
                .iter()
                .map(|topic| NewPartitions::new(topic, partitions as usize)),
        );
        check(
            "add partitions to",
            block_on(self.0.create_partitions(&wanted, options))?,
        )
    }

    fn await_partitions(&self, topic: &str, partitions: u32) -> Result<()> {
        once_known(|| {
            let (found, _) = self.shape(topic)?;
            ensure!(
                found == partitions,
                "topic {topic} has {found} partitions instead of {partitions}"
            );
            Ok(())
        })
    }

    /// Asks whether a topic may be created. Brokers do not check a name that exists.
    pub(super) fn check_creation(
        &self,
        topic: &str,
        partitions: u32,
        settings: &OwnSettings,
    ) -> Result<()> {
        self.create(topic, partitions, settings, &options().validate_only(true))
    }

    pub(super) fn recreate(
        &self,
        topic: &str,
        partitions: u32,
        settings: &OwnSettings,
    ) -> Result<()> {
        check(
            "delete",
            block_on(self.0.delete_topics(&[topic], &options()))?,
        )?;
        once_known(|| self.create(topic, partitions, settings, &options()))?;
        self.await_partitions(topic, partitions)
    }

    fn create(
        &self,
        topic: &str,
        partitions: u32,
        settings: &OwnSettings,
        options: &AdminOptions,
    ) -> Result<()> {
        let mut new = NewTopic::new(
            topic,
            partitions.try_into()?,
            TopicReplication::Fixed(settings.replicas),
        );
        new.config.extend(
            settings
                .values
                .iter()
                .map(|(key, value)| (&**key, &**value)),
        );
        check("create", block_on(self.0.create_topics([&new], options))?)
    }

    /// Asks whether a topic may get the settings that [`Self::delete_records`] needs.
    pub(super) fn check_deletable(&self, topic: &str, settings: &OwnSettings) -> Result<()> {
        let wanted = deletable(settings);
        match access::check_settings(self.0.inner(), topic, &wanted, REQUEST_TIMEOUT)? {
            Some(why) => bail!("the brokers refuse cleanup.policy=compact,delete: {why}"),
            None => Ok(()),
        }
    }

    /// Deletes the records of a compacted topic that are `before` these offsets, by partition.
    pub(super) fn delete_records(
        &self,
        topic: &str,
        before: &[i64],
        settings: &OwnSettings,
    ) -> Result<()> {
        let mut list = TopicPartitionList::new();
        for (partition, offset) in (0..).zip(before) {
            list.add_partition_offset(topic, partition, Offset::Offset(*offset))?;
        }
        let delete = || {
            for partition in block_on(self.0.delete_records(&list, &options()))?.elements() {
                partition.error()?;
            }
            Ok(())
        };
        let deleted = self
            .configure(topic, &deletable(settings))
            .and_then(|()| once_known(delete));
        self.configure(topic, &settings.values)?;
        deleted.with_context(|| format!("cannot empty topic {topic}; grant AlterConfigs and Delete on it, or delete it yourself"))
    }

    /// Replaces all settings of a topic.
    fn configure(&self, topic: &str, values: &BTreeMap<String, String>) -> Result<()> {
        let mut change = AlterConfig::new(ResourceSpecifier::Topic(topic));
        change
            .entries
            .extend(values.iter().map(|(key, value)| (&**key, &**value)));
        block_on(self.0.alter_configs([&change], &options()))?;
        // The crate rdkafka does not return the brokers' refusal.
        once_known(|| {
            ensure!(
                self.settings(topic)?
                    .is_some_and(|found| found.values == *values),
                "the brokers refuse the settings {values:?} for topic {topic}"
            );
            Ok(())
        })
    }
}
