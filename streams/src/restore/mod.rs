//! The restorer: brings stores to the end of their changelog before tasks start, and keeps standbys there.
//!
//! One thread works on all stores of the instance that no task uses, so that restores do not delay tasks. It reads only
//! the rows after a store's position. A restore is complete when no transaction is open on the changelog (last stable
//! offset = high watermark) and the store has reached that end. The thread also flushes the stores that it has handed
//! over to tasks.

use std::{
    path::PathBuf,
    sync::{Arc, mpsc},
    time::Duration,
};

use common::kafka::{KafkaArgs, topics::TopicNames};

use crate::{
    store::{Store, StoreError, StoreResources, memory::MemoryPool},
    task::timers::TimerOf,
    threads::spawn_thread,
    worker::watchdog::Pulse,
};

mod batch;
mod bulk_load;
mod changelog;
mod digest_check;
mod maintenance;
mod opening;
mod partitions;
mod progress;
mod reader;
mod reading;
mod restorer;
#[cfg(test)]
mod tests;

pub use progress::{RestorePhase, RestoreProgress, StoresProgress};

use restorer::Restorer;

/// A job for the restorer.
#[derive(Debug, PartialEq, Eq)]
pub enum RestoreJob {
    /// Sets the generation of the application. Stores of another generation are set aside. This must be the first job.
    Generation(String),
    /// Opens the store as a standby, which follows the changelog.
    Follow(u32),
    /// Completes the store and hands it over to a task. If the store is a standby, continues from its position.
    Restore(u32),
    /// Stops the work on a partition and closes its store. The answer is [`RestoreResult::Cancelled`].
    Cancel(u32),
}

/// A result of the restorer.
pub enum RestoreResult {
    /// The store is complete, and belongs to the task from now on.
    Restored {
        /// Partition of the store.
        partition: u32,
        /// The complete store.
        store: Arc<Store>,
        /// The offset from which the task must read the input topic.
        offset: i64,
    },
    /// A transaction on the changelog of this partition has been open for too long, and must be aborted.
    LeftOpen(u32),
    /// The restorer has stopped working on the partition, and does not use its store any more.
    Cancelled(u32),
    /// The store cannot be used, a retry would not help, and the instance must stop. Damaged stores are not reported,
    /// but set aside and restored.
    Failed(u32, StoreError),
}

/// Settings of the restorer.
pub struct RestorerSettings {
    /// Connection settings for Kafka.
    pub kafka: KafkaArgs,
    /// Id of the application.
    pub application_id: String,
    /// Names of the application's topics.
    pub names: Arc<TopicNames>,
    /// Folder of this instance's stores.
    pub stores: PathBuf,
    /// Caches and memory limits that all stores share.
    pub shared: StoreResources,
    /// Reads the due time of the timer from a stored value.
    pub timer_of: TimerOf,
    /// Rows that wait for a bulk load may use the free memory of these pools.
    pub pools: Vec<MemoryPool>,
    /// Maximum size of the consumer's queue, in bytes.
    pub queue_bytes: usize,
    /// The Kafka clients are closed after this idle time, to free their memory and threads.
    pub rests_after: Duration,
    /// Shows the watchdog that the restorer's thread is running.
    pub pulse: Pulse,
}

/// Starts the restorer's thread, which ends when the returned sender is dropped. It opens all stores in the folder
/// before its first job (see [`StoresProgress::surveyed`]).
///
/// # Errors
/// If librdkafka rejects the configuration.
pub fn start(
    settings: RestorerSettings,
    done: impl Fn(RestoreResult) + Send + 'static,
) -> anyhow::Result<(mpsc::Sender<RestoreJob>, Arc<StoresProgress>)> {
    let stores = Arc::<StoresProgress>::default();
    let restorer = Restorer::new(settings, Arc::clone(&stores), Box::new(done))?;
    let (sender, jobs) = mpsc::channel();
    spawn_thread("restore", move || restorer.run(&jobs))?;
    Ok((sender, stores))
}
