//! The messages between an instance and its workers.

use std::sync::Arc;

use crate::store::{Store, origin::Origin};

/// An order for a worker.
pub enum WorkerCommand {
    /// Start a task. Its store must be complete.
    Open {
        /// The input partition of the task.
        partition: u32,
        /// The store of the partition.
        store: Arc<Store>,
        /// The input offset to start from.
        offset: i64,
    },
    /// Commit the current epoch and close the task of this partition.
    Close(u32),
    /// Abort transactions that this worker's producer, or an earlier one with its transactional id, left open on this
    /// partition.
    AbortHanging(u32),
    /// What the brokers say about the input topic at the moment.
    Input {
        /// Number of partitions. It grows if an operator adds some.
        partitions: u32,
        /// Id of the topic, if known.
        id: Option<u128>,
    },
}

/// A message from a worker to the instance.
pub enum WorkerEvent {
    /// The producer is initialised; the worker accepts orders. Includes the ids of the topics, if the brokers tell them.
    Ready(Option<Origin>),
    /// The task of this partition is processing.
    Running(u32),
    /// The task of this partition is closed. All its changes are committed and on disk.
    Closed(u32),
    /// The worker has ended and closed its tasks; uncommitted changes are discarded. Includes the reason, or `None` if
    /// the worker was asked to end.
    Ended(Option<String>),
    /// Why the worker cannot process input records at the moment; `None` when it is ready again.
    Obstacle(Option<String>),
    /// The worker has ended, and a new worker would fail too, for example because the disk is full. The instance must
    /// end. Includes the reason.
    Failed(String),
}
