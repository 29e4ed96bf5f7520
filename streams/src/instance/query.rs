//! What the rest of the process can ask the engine for: committed rows, the owners of partitions, and the progress of
//! restores.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    time::Duration,
};

use common::{kafka::partitioner::partition_of, schema::Capability};
use parking_lot::RwLock;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::sync::watch;

use super::outcomes::RecentOutcomes;
pub use super::outcomes::{PartitionFates, RecordOutcome};
use crate::{
    membership::{
        InstanceId, PlanNumber, RestoreRow,
        lease::{self, Lease},
    },
    restore::RestoreProgress,
    store::Store,
    worker::{
        SourceProgress, commit::CommitBarrier, copy_progress::CopyProgress, losses::LossLog,
        schedule::CommitWaiters, time::CompleteTimes,
    },
};

/// A running task of this instance.
#[derive(Clone)]
pub struct LocalTask {
    /// Input partition of the task.
    pub partition: u32,
    /// The store with the committed rows.
    pub store: Arc<Store>,
    /// The input offset after the last record whose changes are committed and can be read.
    pub applied: watch::Receiver<i64>,
    pub(crate) outcomes: Arc<RecentOutcomes>,
    pub(crate) commits: CommitBarrier,
}

impl LocalTask {
    /// Waits until the stores of these tasks have everything that was committed before this call. Otherwise, a store
    /// may lack a state that a consumer of the output topic has just read.
    pub async fn settle(tasks: &[Self]) {
        // Read the number of begun commits of all tasks before waiting for the first task. Otherwise, this would also
        // wait for commits that begin in the meantime.
        let begun: Vec<_> = tasks.iter().map(|task| task.commits.begun()).collect();
        for (task, begun) in tasks.iter().zip(begun) {
            task.commits.clone().wait_for(begun).await;
        }
    }

    /// What has become of the last input records.
    #[must_use]
    pub fn fates(&self) -> PartitionFates {
        self.outcomes.fates().clone()
    }

    /// The outcome of the input record at `offset`, which must be before [`Self::applied`].
    #[must_use]
    pub fn outcome(&self, offset: i64) -> RecordOutcome {
        self.outcomes.of(offset)
    }
}

/// The cluster, that is, all instances of the application, as this instance sees them. Serialised as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct ClusterView {
    /// Id of this instance.
    pub instance: InstanceId,
    /// Application id.
    pub application_id: String,
    /// Number of the current plan; 0 before the first plan.
    pub plan: PlanNumber,
    /// The leader that wrote the plan.
    pub leader: Option<InstanceId>,
    /// Number of partitions of the application's state. The source topic can have more.
    pub partitions: u32,
    /// All instances that have not left.
    pub instances: Vec<InstanceView>,
    /// The assignment of each partition.
    pub tasks: Vec<TaskView>,
    /// Progress of the stores of this instance without a running task: standbys, and stores being restored.
    #[schemars(with = "BTreeMap<String, RestoreProgress>")]
    pub stores: BTreeMap<u32, RestoreProgress>,
    /// Consumers that have joined the application's consumer group by mistake.
    pub strangers: Vec<String>,
    /// The thread of this instance that is stuck, if any; the instance then ends.
    pub stuck: Option<String>,
    /// Why this instance does not process all its partitions yet; `None` if it does.
    pub not_ready: Option<String>,
    /// Is this instance leaving the application, because it was stopped or because of an error?
    #[serde(skip)]
    pub is_leaving: bool,
}

/// An instance, as another instance sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct InstanceView {
    /// Id of the instance.
    pub id: InstanceId,
    /// Address at which the instance answers HTTP requests.
    pub endpoint: String,
    /// Label of the instance's location.
    pub rack: Option<String>,
    /// Does the instance send heartbeats?
    pub present: bool,
    /// Progress of the instance's incomplete stores, by partition, as of its last heartbeat.
    #[schemars(with = "BTreeMap<String, RestoreRow>")]
    pub restores: BTreeMap<u32, RestoreRow>,
}

/// The assignment of a partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct TaskView {
    /// Number of the partition.
    pub partition: u32,
    /// The instance that should process the partition.
    pub owner: Option<InstanceId>,
    /// Is the owner processing the partition already?
    pub running: bool,
    /// Instances that keep a copy of the store.
    pub standbys: Vec<StandbyView>,
    /// The instance that takes the partition over after it has caught up.
    pub warming_up: Option<StandbyView>,
}

/// An instance that keeps a copy of a partition's store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct StandbyView {
    /// Id of the instance.
    pub instance: InstanceId,
    /// Number of changelog records that the instance's store is behind, as of the last heartbeats; `None` if unknown.
    pub lag: Option<i64>,
}

/// Where to read an object.
pub enum ReadRoute {
    /// The object can be read on this instance.
    Local(LocalTask),
    /// The object can be read on another instance.
    Remote {
        /// Id of the other instance.
        instance: InstanceId,
        /// Address of the other instance for HTTP requests.
        endpoint: String,
    },
    /// No instance can read the object at the moment. Includes the reason.
    Nowhere(String),
}

/// Gives access to a running engine. Cheap to clone.
#[derive(Clone)]
pub struct Query {
    pub(crate) view: watch::Receiver<ClusterView>,
    pub(crate) tasks: Arc<RwLock<BTreeMap<u32, LocalTask>>>,
    pub(crate) lease: Lease,
    pub(crate) layout: Arc<AtomicU8>,
    pub(crate) complete: CompleteTimes,
    pub(crate) copied: CopyProgress,
    pub(crate) losses: LossLog,
    pub(crate) waiters: CommitWaiters,
    pub(crate) states_id: TopicId,
}

/// The latest id of a topic. It changes when the topic is deleted and created again.
#[derive(Debug, Clone, Default)]
pub struct TopicId(Arc<RwLock<Option<u128>>>);

impl TopicId {
    /// `None` until the brokers have told it.
    #[must_use]
    pub fn get(&self) -> Option<u128> {
        *self.0.read()
    }

    /// Keeps the last id while the topic is missing.
    pub(crate) fn set(&self, id: Option<u128>) {
        if id.is_some() {
            *self.0.write() = id;
        }
    }
}

impl Query {
    /// This instance's view of the cluster, which can be watched for changes.
    #[must_use]
    pub fn view(&self) -> watch::Receiver<ClusterView> {
        self.view.clone()
    }

    /// The id of the states topic. It is checked every 10 s.
    #[must_use]
    pub fn states_id(&self) -> TopicId {
        self.states_id.clone()
    }

    /// Do all running instances have this capability?
    #[must_use]
    pub fn all_have(&self, capability: Capability) -> bool {
        capability.is_in(self.layout.load(Ordering::Relaxed))
    }

    /// The running tasks of this instance.
    #[must_use]
    pub fn local_tasks(&self) -> Vec<LocalTask> {
        let tasks = self.tasks.read();
        tasks.values().cloned().collect()
    }

    /// The time up to which the committed state of a partition includes all records and timers, in ms since 1970. It is in
    /// the past while the partition catches up or is held back. `None` if this instance does not run the partition, or has
    /// not read from it yet.
    #[must_use]
    pub fn complete_until_ms(&self, partition: u32) -> Option<i64> {
        let at_ms = self.complete.lock().get(&partition).copied();
        let at_ms = at_ms.min(self.copied.sources().copied_ms);
        at_ms.filter(|_| self.tasks.read().contains_key(&partition))
    }

    /// The time up to which a state must be complete to count as current, in ms since 1970. That is `now_ms`, unless the copier
    /// waits for an ordinary transaction.
    #[must_use]
    pub fn expected_until_ms(&self, now_ms: i64) -> i64 {
        self.copied.sources().expected_until_ms(now_ms)
    }

    /// Says how far the source topics were copied. No partition is complete beyond that time. Only for an instance that
    /// [awaits copies](super::InstanceOptions::awaits_copies).
    pub fn set_source_progress(&self, progress: SourceProgress) {
        self.copied.set_sources(progress);
    }

    /// The records that Kafka has lost, as far as this instance has noticed.
    #[must_use]
    pub fn losses(&self) -> &LossLog {
        &self.losses
    }

    /// The time up to which the misplaced records of a partition have reached their own partitions, in ms since 1970.
    #[must_use]
    pub fn forwarded_until_ms(&self, partition: u32) -> Option<i64> {
        self.copied.forwarded_ms(partition)
    }

    /// Sets [`Self::forwarded_until_ms`] for a partition of another instance.
    pub fn set_forwarded_until(&self, partition: u32, at_ms: i64) {
        self.copied.set_forwarded([(partition, at_ms)]);
    }

    /// When timers of this instance last waited for copies, in ms since 1970. They then depend on all partitions.
    #[must_use]
    pub fn awaited_copies_ms(&self) -> i64 {
        self.copied.awaited_ms()
    }

    /// Waits until `task` has committed the input record at `offset`. During the wait, the task commits at every
    /// commit interval. Returns `false` if the task is closed first.
    pub async fn wait_until_applied(&self, task: &LocalTask, offset: i64) -> bool {
        let _waiter = self.waiters.add(task.partition);
        let mut applied = task.applied.clone();
        applied.wait_for(|next| *next > offset).await.is_ok()
    }

    /// Checks, after `task` was read, that the result is current: this instance still runs the task, its store is not
    /// damaged, and no other instance can have taken it over. An answer may be older by `tolerated`, for readers that
    /// prefer an old answer to none.
    #[must_use]
    pub fn is_current(&self, task: &LocalTask, tolerated: Duration) -> bool {
        let tasks = self.tasks.read();
        let running = tasks.get(&task.partition);
        running.is_some_and(|running| Arc::ptr_eq(&running.store, &task.store))
            && task.store.damage().is_none()
            && self
                .lease
                .expired_for(lease::now())
                .is_none_or(|ago| ago < tolerated)
    }

    /// Has Kafka recently confirmed that this instance belongs to the application? If not, this instance's view of the
    /// cluster may be outdated.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.lease.expired_for(lease::now()).is_none()
    }

    /// The partition of `key`; `None` while the number of partitions is unknown.
    #[must_use]
    pub fn partition(&self, key: &[u8]) -> Option<u32> {
        let partitions = self.view.borrow().partitions;
        (partitions > 0).then(|| partition_of(key, partitions))
    }

    /// Where to read the object `key`.
    #[must_use]
    pub fn route(&self, key: &[u8]) -> ReadRoute {
        match self.partition(key) {
            Some(partition) => self.route_partition(partition),
            None => ReadRoute::Nowhere("this instance is still starting".into()),
        }
    }

    /// Estimated seconds until the owner of `partition` has restored it; `None` if there is no estimate.
    #[must_use]
    pub fn seconds_left(&self, partition: u32) -> Option<u64> {
        let view = self.view.borrow();
        let owner = view.tasks.get(partition as usize)?.owner.as_ref()?;
        if *owner == view.instance {
            return view.stores.get(&partition)?.seconds_left;
        }
        let instance = view.instances.iter().find(|i| i.id == *owner)?;
        instance.restores.get(&partition)?.seconds_left
    }

    /// Where to read the objects of `partition`.
    #[must_use]
    pub fn route_partition(&self, partition: u32) -> ReadRoute {
        let local = self.tasks.read().get(&partition).cloned();
        if let Some(task) = local {
            return ReadRoute::Local(task);
        }
        let view = self.view.borrow();
        let owner = view
            .tasks
            .get(partition as usize)
            .and_then(|t| t.owner.clone());
        let Some(owner) = owner else {
            return ReadRoute::Nowhere("no instance owns the object yet".into());
        };
        if owner == view.instance {
            return ReadRoute::Nowhere("this instance is taking the object over".into());
        }
        match view.instances.iter().find(|i| i.id == owner) {
            Some(instance) if instance.present => ReadRoute::Remote {
                instance: owner,
                endpoint: instance.endpoint.clone(),
            },
            _ => ReadRoute::Nowhere(format!(
                "instance {owner}, which owns the object, does not send heartbeats"
            )),
        }
    }
}
