//! Looks at the topics and the manifest of an application. All methods block.

use std::{ops::Range, path::PathBuf, time::Duration};

use anyhow::{Context as _, Result, ensure};
use common::kafka::{self, KafkaArgs, topics::TopicAdmin};
use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{CommitMode, Consumer as _},
};
use tokio::runtime::Handle;

use crate::{
    server::manifest::{Manifest, ManifestStore},
    tools::offline::OfflineApp,
};

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn block_on<T>(work: impl Future<Output = T>) -> T {
    Handle::current().block_on(work)
}

/// The settings of the commands that replace the state.
#[derive(Debug, clap::Args)]
#[group(skip)]
pub(super) struct TargetArgs {
    /// Directory of the stores; the state that is replaced is exported to it first
    #[arg(
        long,
        env = "STATE_DIR",
        value_name = "DIR",
        default_value = "shared-state-data"
    )]
    pub(super) state_dir: PathBuf,
    /// Replication factor of new topics; -1 is three, or as many as there are brokers, or more if the other topics have more
    #[arg(long, env = "REPLICATION_FACTOR", value_name = "N", default_value_t = -1, allow_negative_numbers = true)]
    pub(super) replication_factor: i32,
}

/// An application as the command has found it.
pub(super) struct FoundApp<'a> {
    pub(super) offline: &'a OfflineApp,
    pub(super) kafka: &'a KafkaArgs,
    pub(super) topics: TopicAdmin,
    pub(super) manifest: Manifest,
}

pub(super) fn list_topics(kafka: &KafkaArgs) -> Result<TopicAdmin> {
    block_on(TopicAdmin::look(&kafka.client("snapshot"), REQUEST_TIMEOUT))
}

impl<'a> FoundApp<'a> {
    pub(super) fn look(offline: &'a OfflineApp, kafka: &'a KafkaArgs) -> Result<Self> {
        let topics = list_topics(kafka)?;
        let application_id = &offline.id;
        let manifest = block_on(
            ManifestStore {
                kafka,
                application_id,
            }
            .read(&topics),
        )?;
        Ok(Self {
            offline,
            kafka,
            topics,
            manifest,
        })
    }

    pub(super) fn manifests(&self) -> ManifestStore<'a> {
        ManifestStore {
            kafka: self.kafka,
            application_id: &self.offline.id,
        }
    }

    /// The number of partitions of the state. Fails if there is none.
    pub(super) fn partitions(&self) -> Result<u32> {
        let topic = &self.offline.names.changelog;
        self.topics.partitions(topic).with_context(|| {
            format!("the brokers have no topic {topic}: give the --application-id or --scenario, and the Kafka settings of the service")
        })
    }

    /// Kafka's id of the reports topic, if the brokers tell it.
    pub(super) fn reports_id(&self) -> Result<Option<u128>> {
        block_on(self.manifests().topic_id(&self.offline.names.reports))
    }

    /// Fails if the instances have run another scenario or service than `name`.
    pub(super) fn check_scenario(&self, name: &str) -> Result<()> {
        let stored = self.manifest.scenario.as_deref().unwrap_or(name);
        ensure!(
            stored == name,
            "the application {} belongs to {stored:?}, and this is {name:?}: give the settings of the service",
            self.offline.id
        );
        Ok(())
    }

    /// The present offsets of each partition of a topic. Empty if the topic was not found.
    pub(super) fn offsets(&self, topic: &str) -> Result<Vec<Range<i64>>> {
        match self.topics.partitions(topic) {
            Some(_) => self.offline.open(topic)?.offsets(0),
            None => Ok(Vec::new()),
        }
    }

    /// Does Kafka have a whole state? During a replacement, that is the old one, until its first row is overwritten.
    pub(super) fn has_whole_state(&self, manifest: &Manifest) -> Result<bool> {
        let Some(unfinished) = &manifest.unfinished else {
            return Ok(true);
        };
        let Some(old) = &unfinished.old_topics else {
            return Ok(false);
        };
        let names = &self.offline.names;
        let changelog = self.offsets(&names.changelog)?;
        Ok(old.are_in(&changelog, &self.offsets(&names.states)?))
    }

    /// Fails unless Kafka [has a whole state](Self::has_whole_state).
    pub(super) fn check_whole(&self, manifest: &Manifest) -> Result<()> {
        if self.has_whole_state(manifest)? {
            return Ok(());
        }
        manifest.check_complete()
    }

    /// Sets the offsets of the application's group in the reports topic, from which Kafka's tools compute the lag.
    pub(super) fn commit_offsets(&self, offsets: &[i64]) -> Result<()> {
        let (group, mut list) = (&self.offline.id, TopicPartitionList::new());
        for (partition, offset) in (0..).zip(offsets) {
            list.add_partition_offset(
                &self.offline.names.reports,
                partition,
                Offset::Offset(*offset),
            )?;
        }
        let client: kafka::Consumer = kafka::create(&self.kafka.consumer("snapshot", group))?;
        client
            .commit(&list, CommitMode::Sync)
            .with_context(|| format!("cannot set the offsets of group {group}"))
    }
}
