//! What a worker gets when it starts.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU8},
    },
    time::Duration,
};

use common::kafka::{self, KafkaArgs, topics::TopicNames};

use super::{
    commit::{self, CommitSignal, LastOutputs},
    schedule::CommitWaiters,
    time,
    watchdog::Pulse,
};
use crate::{
    store::memory::MemoryPool,
    task::{TaskSettings, epoch::TaskEpoch, lookup::SchemaLookup},
};

/// Creates the processor of a partition.
pub type ProcessorFactory<P> = Arc<dyn Fn(u32) -> P + Send + Sync>;

/// Settings of a worker.
pub struct WorkerSettings<P> {
    /// Connection settings for Kafka.
    pub kafka: KafkaArgs,
    /// A Kafka client for occasional requests. Another thread polls and reconnects it.
    pub client: Arc<kafka::Consumer>,
    /// Application id; also the consumer group.
    pub application_id: String,
    /// Names of the application's topics.
    pub names: Arc<TopicNames>,
    /// Transactional id of the worker's producer.
    pub transactional_id: String,
    /// Settings of the worker's tasks.
    pub task: TaskSettings,
    /// Time between commits.
    pub commit_interval: Duration,
    /// If an open transaction blocks reports for this long, the worker is not ready.
    pub open_transaction_limit: Duration,
    /// Maximum size of an epoch in bytes. A full epoch is closed early. If the previous epoch is still being committed
    /// at that moment, the worker stops reading until the commit has ended.
    pub epoch_bytes: usize,
    /// Memory pool for the epochs of all workers.
    pub epochs: MemoryPool,
    /// Maximum size of the consumer's queue, in bytes.
    pub queue_bytes: usize,
    /// Creates the processor of a task.
    pub factory: ProcessorFactory<P>,
    /// Finds the schemas of records.
    pub lookup: SchemaLookup,
    /// The outputs of each partition's last commit, in case they must be published again.
    pub last_outputs: Arc<LastOutputs>,
    /// Takes the records that the input topic has lost.
    pub losses: super::losses::LossLog,
    /// Called with each committed epoch of a task.
    pub committed: Arc<dyn Fn(&TaskEpoch) + Send + Sync>,
    /// Asks the instance whether the worker may go on with a new producer.
    pub renewed: commit::Renewed,
    /// Tells readers when a commit begins and when it can be read.
    pub signal: Arc<CommitSignal>,
    /// The newest layout of objects that all running instances can read.
    pub layout: Arc<AtomicU8>,
    /// Do the processors write to the archive topic?
    pub archives: bool,
    /// Set when the instance must end immediately.
    pub stop: Arc<AtomicBool>,
    /// Shows the watchdog that the worker thread is running.
    pub pulse: Pulse,
    /// Shows the watchdog that the committer thread is running.
    pub commit_pulse: Pulse,
    /// Counts the heartbeats of this instance that were read back from the topic `instances`.
    pub answers: Pulse,
    /// Current number of partitions of the input topic. It is larger than [`TaskSettings::partitions`], the number
    /// of partitions of the state, if an operator has added some.
    pub input_partitions: u32,
    /// Why the previous worker with this transactional id has ended; `None` if it was asked to end.
    pub failure: Option<String>,
}

/// What an instance gives its workers in addition to the [`WorkerSettings`].
#[derive(Clone, Default)]
pub(crate) struct WorkerOptions {
    pub(crate) time: time::TimeSettings,
    /// See [`InstanceOptions::adapts_to_load`](crate::instance::InstanceOptions::adapts_to_load).
    pub(crate) adapts_to_load: bool,
    pub(crate) has_no_standbys: bool,
    pub(crate) abort_hanging: Option<super::output_check::AbortHanging>,
    pub(crate) waiters: CommitWaiters,
    /// Memory of the committed rows of all stores.
    pub(crate) rows: Option<MemoryPool>,
}
