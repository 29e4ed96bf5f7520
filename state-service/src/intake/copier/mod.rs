//! Copies the records of other topics into the reports topic of this application, exactly once.
//!
//! An application cannot work on another topic directly, because it writes to its reports topic: ticks, commands, and records
//! that move to another key.
//!
//! The owner of partition 0 copies. All instances use the same transactional id, so a new owner fences the old one. A
//! [`session`] repeats these steps:
//!
//! 1. The [`reader`] returns the records of all their partitions [in the order](merge) in which they [were written](write_time).
//! 2. The application's [`meaning`] turns each record into copies, skips it, or rejects it.
//! 3. A [`batch`] writes those in a transaction, which ends with the [`position`] in each topic.
//!
//! The consumer group gets the offsets too, with a note for each partition that has [stalled](stall). From there, all instances
//! learn the [`progress`].

use std::{convert::Infallible, sync::Arc, time::Duration};

use common::{
    avro::{Encoder, registry::Registry},
    kafka::{self, topics::TopicNames},
    process::{shutdown::Shutdown, time::now_ms},
    schema::DeadLetter,
};
use rdkafka::ClientConfig;
use streams::{
    instance::query::{LocalTask, ReadRoute},
    task::source_position::SourcePosition,
};

use crate::cluster::Cluster;
pub(crate) use for_scenario::ForScenario;
pub(crate) use for_service::ForService;
pub(crate) use meaning::NewMeaning;
use session::CopySession;
use topic::TopicContext;

mod batch;
mod copy_state;
mod ends;
mod for_scenario;
mod for_service;
mod history;
mod meaning;
mod merge;
mod original;
mod position;
mod progress;
mod queues;
mod reader;
mod schemas;
mod session;
mod stall;
mod start;
mod topic;
mod write_time;

/// Timeout of a request to the brokers.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before an instance looks again whether it must copy.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The consumer group, and the transactional id.
pub(crate) fn name_of_copier(application_id: &str) -> String {
    format!("{application_id}-source")
}

/// What is copied where.
#[derive(Clone)]
pub(crate) struct TopicCopier {
    pub(crate) kafka: kafka::KafkaArgs,
    pub(crate) registry: Registry,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) new_meaning: NewMeaning,
    /// See [`name_of_copier`].
    pub(crate) name: String,
    /// The names of the source topics.
    pub(crate) from: Vec<String>,
    pub(crate) names: TopicNames,
    pub(crate) positions: Encoder<SourcePosition>,
    pub(crate) dead_letters: Encoder<DeadLetter>,
}

impl TopicCopier {
    /// Copies whenever this instance owns partition 0, and watches the progress of whichever instance copies.
    pub(crate) async fn run(&self) -> Infallible {
        tokio::select! {
            never = self.copy_when_owner() => never,
            never = self.watch_progress() => never,
        }
    }

    async fn copy_when_owner(&self) -> Infallible {
        let ended = Shutdown::new();
        let _ends_the_thread = ended.clone().drop_guard();
        let schemas = schemas::OriginalSchemas::new(self.registry.clone());
        loop {
            let copier = self.clone();
            let ended = ended.clone();
            let schemas = schemas.clone();
            let copy = move || {
                let is_mine = || !ended.is_cancelled() && copier.first_task().is_some();
                CopySession::run(&copier, schemas, &is_mine)
            };
            let copied = tokio::task::spawn_blocking(copy).await;
            match copied.unwrap_or_else(|error| Err(error.into())) {
                Ok(()) => self.cluster.source.copier_works(),
                Err(error) => self.report_failure(&error),
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    fn report_failure(&self, error: &anyhow::Error) {
        let topic = error.downcast_ref::<TopicContext>();
        let explained = kafka::explain(error);
        let prefix = topic.map(|topic| format!("{topic}: ")).unwrap_or_default();
        let why = explained.trim_start_matches(&prefix);
        let topic = topic.map(|topic| topic.0.as_str());
        tracing::warn!(
            error = why,
            topic,
            "cannot copy the source topics, retrying"
        );
        self.cluster.source.copier_fails(topic, why, now_ms());
    }

    fn first_task(&self) -> Option<LocalTask> {
        match self.cluster.query.route_partition(0) {
            ReadRoute::Local(task) => Some(task),
            _ => None,
        }
    }

    /// For this consumer, a partition ends before its first open transaction.
    fn consumer_config(&self) -> ClientConfig {
        self.kafka.consumer(&self.name, &self.name)
    }

    /// A client for which a partition ends at its high watermark, after all open transactions. It must not read records.
    fn uncommitted_client(&self) -> anyhow::Result<kafka::Consumer> {
        let mut config = self.consumer_config();
        config.set("isolation.level", "read_uncommitted");
        Ok(kafka::create(&config)?)
    }
}
