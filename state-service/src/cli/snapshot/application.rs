//! Looks at the topics of an application, and replaces those with its state. All methods block.

use std::{
    ops::Range,
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, anyhow, ensure};
use common::kafka::{
    self, KafkaArgs, KafkaContext,
    permissions::{Need, Operation},
    topics::TopicAdmin,
};
use engine::runtime::instance::{
    kafka_monitor,
    reset::{self, ResetPlan, ResetTarget},
};
use rdkafka::admin::{AdminClient, AdminOptions, NewPartitions};
use tokio::runtime::Handle;

use crate::{
    cli::offline::OfflineApp,
    server::{
        last_copy,
        manifest::{Manifest, ManifestStore, UnfinishedImport},
        topics::{RequiredTopics, TopicLayout},
    },
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn block_on<T>(work: impl Future<Output = T>) -> T {
    Handle::current().block_on(work)
}

/// The settings of the commands that replace the state.
#[derive(Debug, clap::Args)]
#[group(skip)]
pub(super) struct TargetArgs {
    /// Directory with the stores
    #[arg(
        long,
        env = "STATE_DIR",
        value_name = "DIR",
        default_value = "shared-state-data"
    )]
    pub(super) state_dir: PathBuf,
    /// Replication factor of new topics; -1 is the brokers' default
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

fn list_topics(kafka: &KafkaArgs) -> Result<TopicAdmin> {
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
}

/// Replaces the state of an application. From [`Self::begin`] to [`Self::finish`], the manifest keeps instances from starting.
pub(super) struct Replacement<'a> {
    pub(super) application: &'a FoundApp<'a>,
    pub(super) settings: &'a TargetArgs,
    /// The number of partitions of the new state.
    pub(super) partitions: u32,
    pub(super) has_incidents: bool,
}

impl Replacement<'_> {
    pub(super) fn target(&self) -> ResetTarget {
        ResetTarget {
            kafka: self.application.kafka.clone(),
            application_id: self.application.offline.id.clone(),
            state_dir: self.settings.state_dir.clone(),
        }
    }

    /// Does this topic exist with fewer partitions than the new state has?
    pub(super) fn is_too_small(&self, topic: &str) -> bool {
        (self.application.topics.partitions(topic)).is_some_and(|found| found < self.partitions)
    }

    /// Fails if an instance is running, or a permission is missing. Fences instances that are only suspended.
    pub(super) fn ensure_stopped(&self) -> Result<ResetPlan> {
        let FoundApp {
            offline,
            kafka,
            topics,
            ..
        } = self.application;
        let mut needs = kafka_monitor::needs(&offline.id, &offline.names);
        if self.is_too_small(&offline.names.states) {
            needs.push(Need::topic(&offline.names.states, &[Operation::Delete]));
        }
        if topics.partitions(&offline.names.changelog).is_some() {
            block_on(topics.check_permissions(kafka, &needs))?;
        }
        let plan = reset::survey_without_offsets(&self.target())?;
        block_on(reset::fence_stopped(&self.target(), &plan))?;
        Ok(plan)
    }

    /// The offsets that each partition of the reports topic has now.
    pub(super) fn report_offsets(&self) -> Result<Vec<Range<i64>>> {
        let FoundApp { offline, kafka, .. } = self.application;
        let mut offsets = match list_topics(kafka)?.partitions(&offline.names.reports) {
            Some(_) => offline.open(&offline.names.reports)?.offsets(0)?,
            None => Vec::new(),
        };
        offsets.resize(offsets.len().max(self.partitions as usize), 0..0);
        Ok(offsets)
    }

    /// Deletes the old state, and creates the topics for the new one. Also returns what [`Self::finish`] needs.
    pub(super) fn begin(&self, import: UnfinishedImport) -> Result<(TopicLayout, ResetPlan)> {
        let (found, names) = (self.application, &self.application.offline.names);
        block_on(self.required().ensure_plans(&found.topics))?;
        let is_lost = import.previous.is_lost || found.partitions().is_err();
        let unfinished = Manifest {
            unfinished: Some(import),
            ..found.manifest.clone()
        };
        block_on(found.manifests().write(&unfinished))?;
        // An instance may have started since the last check, but none can from now on.
        let mut plan = match self
            .ensure_stopped()
            .and_then(|plan| self.grow_reports().map(|()| plan))
        {
            Ok(plan) => plan,
            Err(error) => {
                return block_on(found.manifests().write(&found.manifest)).and(Err(error));
            }
        };
        for slot in plan.slots.iter().filter(|_| is_lost) {
            last_copy::keep_aside(&slot.stores())?;
        }
        let mut old = vec![&names.changelog];
        old.extend(Some(&names.states).filter(|states| self.is_too_small(states)));
        Ok((self.recreate(&old, &mut plan)?, plan))
    }

    /// Lets instances start. They begin a new generation of plans, and so discard the stores that they have.
    pub(super) fn finish(&self, mut plan: ResetPlan, manifest: &Manifest) -> Result<()> {
        let names = &self.application.offline.names;
        self.recreate(&[&names.instances, &names.plans], &mut plan)?;
        block_on(self.application.manifests().write(manifest))
    }

    fn required(&self) -> RequiredTopics<'_> {
        RequiredTopics {
            kafka: self.application.kafka,
            application_id: &self.application.offline.id,
            names: &self.application.offline.names,
            partitions: self.partitions,
            replication: self.settings.replication_factor,
            has_incidents: self.has_incidents,
        }
    }

    fn recreate(&self, topics: &[&String], plan: &mut ResetPlan) -> Result<TopicLayout> {
        plan.internal = topics.iter().map(|name| ((*name).clone(), 0)).collect();
        block_on(reset::execute(&self.target(), plan))?;
        let found =
            self.await_topics(|found| topics.iter().all(|name| found.partitions(name).is_none()))?;
        block_on(
            self.required()
                .find_or_create(&found, Some(self.partitions)),
        )
    }

    fn grow_reports(&self) -> Result<()> {
        let topic = &self.application.offline.names.reports;
        if !self.is_too_small(topic) {
            return Ok(());
        }
        let admin: AdminClient<KafkaContext> =
            kafka::create(&self.application.kafka.client("snapshot"))?;
        let options = AdminOptions::new().request_timeout(Some(REQUEST_TIMEOUT));
        let wanted = NewPartitions::new(topic, self.partitions as usize);
        for result in block_on(admin.create_partitions([&wanted], &options))? {
            result
                .map_err(|(_, code)| anyhow!("cannot add partitions to topic {topic}: {code}"))?;
        }
        self.await_topics(|found| found.partitions(topic) >= Some(self.partitions))
            .map(drop)
    }

    /// Waits until the brokers list a change of the topics.
    fn await_topics(&self, is_listed: impl Fn(&TopicAdmin) -> bool) -> Result<TopicAdmin> {
        let began = Instant::now();
        loop {
            let found = list_topics(self.application.kafka)?;
            if is_listed(&found) {
                return Ok(found);
            }
            ensure!(
                began.elapsed() < 3 * REQUEST_TIMEOUT,
                "the brokers still list the old topics; a consumer may have created one again"
            );
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}
