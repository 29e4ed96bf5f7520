//! An instance of an application: it joins the other instances, processes its share of the partitions, and leaves.

use std::{
    sync::{Arc, mpsc},
    time::Duration,
};

use anyhow::Context as _;
use common::{
    kafka::{KafkaArgs, topics::TopicNames},
    process::metrics::recorder,
};
use tokio::sync::watch;

use crate::{
    instance::{
        identity::Identity,
        kafka_monitor::Findings,
        query::{ClusterView, Query},
    },
    membership::{AssignmentRules, PlanNumber, lease::Lease, link::LeadershipChange},
    metrics::{
        COMMITS, DEAD_LETTERS, DELETED_RECORDS, DIGEST_MISMATCHES, GROUP_MEMBERS, METRICS,
        OUTPUTS_REPAIRED, RECORDS_CONSUMED, RECORDS_PROCESSED, RESTORE_TABLES, RESTORED_RECORDS,
        ResultCounts, STANDBY_RECORDS, STORES_DISCARDED, TASKS_RUNNING, TIMERS_FIRED,
        TRUNCATED_RECORDS,
    },
    restore::RestoreResult,
    store::{DiscardReason, StoreResources, memory::MemoryShares},
    task::{TaskSettings, hooks::TaskProcessor, lookup::SchemaLookup, processor::Reason},
    threads::spawn_thread,
    worker::{
        ProcessorFactory, WorkerEvent,
        copy_progress::CopyProgress,
        losses::LossLog,
        schedule::CommitWaiters,
        watchdog::{self, Pulse},
    },
};

pub mod config;
mod controller;
mod health;
pub mod identity;
pub mod kafka_monitor;
mod outcomes;
pub mod query;
pub mod reset;
mod tasks;
#[cfg(feature = "test-instance")]
pub mod tests;
mod tick;
mod view;
mod workers;

use controller::ControllerThread;

/// Maximum time for which the controller thread blocks, even while it leaves the application. The thread counts as
/// stuck after this time plus [`InstanceSettings::stuck_after`].
const MAX_WAIT: Duration = Duration::from_secs(30);

/// Settings of an instance.
pub struct InstanceSettings<P> {
    /// Connection settings for Kafka.
    pub kafka: KafkaArgs,
    /// Application id; also the consumer group.
    pub application_id: String,
    /// Names of the application's topics, which must exist.
    pub names: TopicNames,
    /// Number of partitions of the application's state. The input topic can have more.
    pub partitions: u32,
    /// The instance's id and folder, locked until the instance ends.
    pub identity: Identity,
    /// Address at which the instance answers HTTP requests of other instances.
    pub endpoint: String,
    /// Label of the instance's location. Standbys are placed on other racks if possible.
    pub rack: Option<String>,
    /// Rules for assigning partitions, for when this instance leads.
    pub rules: AssignmentRules,
    /// How long an absent instance keeps partitions of which no other instance has a caught-up copy.
    pub restart_grace: Duration,
    /// Caches and memory limits that all stores share.
    pub shared: StoreResources,
    /// Maximum memory of each part of the instance.
    pub shares: MemoryShares,
    /// Number of worker threads.
    pub workers: u32,
    /// A thread without a sign of life for this long counts as stuck, and the instance ends.
    pub stuck_after: Duration,
    /// Time between commits.
    pub commit_interval: Duration,
    /// Settings of the instance's tasks.
    pub task: TaskSettings,
    /// Creates the processor of a task.
    pub factory: ProcessorFactory<P>,
    /// Finds the schemas of records.
    pub lookup: SchemaLookup,
}

impl<P> InstanceSettings<P> {
    fn transactional_id(&self, worker: u32) -> String {
        format!(
            "{}-{}-{worker}",
            self.application_id, self.identity.instance_id
        )
    }
}

/// Settings of an instance that have defaults.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct InstanceOptions {
    /// The instance is not ready if an open transaction on the input topic blocks reports for this long.
    pub open_transaction_limit: Duration,
    /// Do the processors write to the archive topic? Then it must exist.
    pub archives: bool,
    /// Send fewer requests under a lasting load: fetches wait for more records, and a task commits once a second unless it has
    /// outputs or a request [waits for it](Query::wait_until_applied).
    pub adapts_to_load: bool,
    /// Do records come from another topic? Then time passes only as far as [`Query::set_source_progress`] says.
    pub awaits_copies: bool,
}

impl Default for InstanceOptions {
    fn default() -> Self {
        Self {
            // Stream processors that write exactly once keep a transaction open from one checkpoint to the next, which
            // is often a minute.
            open_transaction_limit: Duration::from_mins(2),
            archives: false,
            adapts_to_load: false,
            awaits_copies: false,
        }
    }
}

/// A running instance.
pub struct Instance {
    query: Query,
    messages: mpsc::Sender<ControllerMessage>,
    ended: watch::Receiver<Option<String>>,
}

impl Instance {
    /// Starts an instance, which joins the application and takes its share of the partitions.
    ///
    /// # Errors
    /// Fails if a thread or a Kafka client cannot be started.
    pub fn start<P: TaskProcessor>(
        settings: InstanceSettings<P>,
        options: InstanceOptions,
    ) -> anyhow::Result<Self> {
        define_metrics();
        let (sender, messages) = mpsc::channel();
        let (view, viewed) = watch::channel(ClusterView {
            instance: settings.identity.instance_id.clone(),
            application_id: settings.application_id.clone(),
            partitions: settings.partitions,
            not_ready: Some("joining the application".into()),
            ..ClusterView::default()
        });
        let (end, ended) = watch::channel(None);
        let query = Query {
            view: viewed,
            tasks: Arc::default(),
            lease: Lease::default(),
            layout: Arc::default(),
            complete: Arc::default(),
            copied: CopyProgress::new(options.awaits_copies),
            losses: LossLog::default(),
            waiters: CommitWaiters::default(),
            states_id: query::TopicId::default(),
        };
        let limit = settings.stuck_after + MAX_WAIT;
        let controller =
            ControllerThread::new(settings, options, sender.clone(), view, query.clone())?;
        let pulse = Pulse::default();
        let (alive, thread_ended) = mpsc::channel();
        let stuck = end.clone();
        watchdog::spawn(
            "the controller thread",
            pulse.clone(),
            limit,
            thread_ended,
            move |reason| {
                // `Instance::ended` returns this reason. The service then ends the process, and with it the instance's
                // heartbeats.
                stuck.send_replace(Some(reason));
            },
        )
        .context("cannot start the watchdog thread")?;
        spawn_thread("instance", move || {
            let reason = match controller.run(&messages, &pulse) {
                Ok(()) => String::new(),
                Err(error) => format!("{error:#}"),
            };
            end.send_replace(Some(reason));
            drop(alive);
        })?;
        Ok(Self {
            query,
            messages: sender,
            ended,
        })
    }

    /// Access to the state of this instance and to its view of the cluster.
    #[must_use]
    pub fn query(&self) -> Query {
        self.query.clone()
    }

    /// Waits until the instance has ended.
    ///
    /// # Errors
    /// Returns the reason if the instance ended because of an error.
    pub async fn ended(&self) -> anyhow::Result<()> {
        let mut ended = self.ended.clone();
        match ended.wait_for(Option::is_some).await.as_deref() {
            Ok(Some(reason)) if !reason.is_empty() => anyhow::bail!("{reason}"),
            Ok(_) => Ok(()),
            Err(_) => anyhow::bail!("the controller thread ended unexpectedly"),
        }
    }

    /// Commits, closes all tasks, leaves the application and ends.
    ///
    /// # Errors
    /// Returns the reason if the instance ended because of an error, or could not close its tasks in time.
    pub async fn stop(self) -> anyhow::Result<()> {
        // If the thread has already ended, `ended` has the reason.
        drop(self.messages.send(ControllerMessage::Stop));
        self.ended().await
    }
}

/// A message to the controller thread.
enum ControllerMessage {
    Leadership(LeadershipChange),
    Fenced(String, PlanNumber),
    Restore(RestoreResult),
    Worker(u32, WorkerEvent),
    /// A worker has replaced its producer, and asks whether it may go on.
    Renewed(u32, mpsc::Sender<bool>),
    Kafka(Findings),
    Stop,
}

/// Makes the metrics known to the recorder of this process. Counters start at 0.
fn define_metrics() {
    let recorder = recorder();
    recorder.define(METRICS);
    for counter in [
        RECORDS_CONSUMED,
        RECORDS_PROCESSED,
        DELETED_RECORDS,
        TRUNCATED_RECORDS,
        OUTPUTS_REPAIRED,
        TIMERS_FIRED,
        DIGEST_MISMATCHES,
        RESTORED_RECORDS,
        STANDBY_RECORDS,
        RESTORE_TABLES,
    ] {
        metrics::counter!(counter).increment(0);
    }
    for gauge in [GROUP_MEMBERS, TASKS_RUNNING] {
        metrics::gauge!(gauge).set(0.0);
    }
    let reasons = Reason::ALL.map(Reason::name);
    recorder.start_at_zero(DEAD_LETTERS, "reason", reasons);
    ResultCounts::default().add_to_metrics();
    recorder.start_at_zero(
        COMMITS,
        "outcome",
        ["committed", "aborted", "lost", "failed"],
    );
    let reasons = DiscardReason::ALL.map(DiscardReason::name);
    recorder.start_at_zero(STORES_DISCARDED, "reason", reasons);
}
