//! The stores of an instance: those that the restorer works on, and those of running tasks, which queries can read.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, mpsc},
    thread,
    time::{Duration, Instant},
};

use parking_lot::RwLock;
use tokio::sync::watch;

use super::{ControllerMessage, InstanceSettings, outcomes::RecentOutcomes, query::LocalTask};
use crate::{
    membership::RestoreRow,
    metrics::{RECORDS_PROCESSED, TASKS_RUNNING},
    restore::{self, RestoreJob, RestorePhase, RestoreProgress, StoresProgress},
    store::{Store, memory::MemoryPool},
    task::{epoch::TaskEpoch, hooks::TaskProcessor, processor::Value},
    worker::{Lag, commit::CommitBarrier, watchdog::Pulse},
};

/// The restorer closes its Kafka clients after this idle time. They should stay open while another instance restarts,
/// because the partitions of that instance move here and soon back.
const RESTORER_RESTS_AFTER: Duration = Duration::from_secs(3);

/// For readers of a partition: the input offset up to which it is committed, and the outcomes of its last records.
type Committed = (watch::Sender<i64>, Arc<RecentOutcomes>);

pub(super) struct LocalStores {
    readable: Arc<RwLock<BTreeMap<u32, LocalTask>>>,
    applied: Arc<RwLock<BTreeMap<u32, Committed>>>,
    restorer: mpsc::Sender<RestoreJob>,
    /// The stores that have no running task: standbys and stores being restored.
    stores: Arc<StoresProgress>,
    /// Does the restorer know the generation of the application?
    has_generation: bool,
    /// The partitions that this instance owns, whether their tasks run or not.
    owned: BTreeSet<u32>,
}

impl LocalStores {
    /// Starts the restorer, and waits until it has opened the stores on disk. The leader assigns partitions by their
    /// positions.
    pub(super) fn start<P: TaskProcessor>(
        settings: &InstanceSettings<P>,
        readable: Arc<RwLock<BTreeMap<u32, LocalTask>>>,
        epochs: MemoryPool,
        pulse: Pulse,
        report: mpsc::Sender<ControllerMessage>,
    ) -> anyhow::Result<Self> {
        let rows = settings.shared.rows().clone();
        rows.borrow_from(&settings.task.objects);
        let (restorer, stores) = restore::start(
            restore::RestorerSettings {
                kafka: settings.kafka.clone(),
                application_id: settings.application_id.clone(),
                names: Arc::new(settings.names.clone()),
                stores: settings.identity.stores.clone(),
                shared: settings.shared.clone(),
                timer_of: <P::Value as Value>::timer_ms,
                pools: vec![rows, epochs],
                queue_bytes: settings.shares.restore_queue,
                rests_after: RESTORER_RESTS_AFTER,
                pulse,
            },
            move |done| drop(report.send(ControllerMessage::Restore(done))),
        )?;
        while !stores.surveyed() {
            thread::park_timeout(Duration::from_millis(2));
        }
        Ok(Self {
            readable,
            applied: Arc::default(),
            restorer,
            stores,
            has_generation: false,
            owned: BTreeSet::new(),
        })
    }

    /// Must be called before the first job. Later calls have no effect.
    pub(super) fn set_generation(&mut self, generation: &str) {
        if !std::mem::replace(&mut self.has_generation, true) {
            self.restore(RestoreJob::Generation(generation.to_owned()));
        }
    }

    pub(super) fn restore(&self, job: RestoreJob) {
        // Sending cannot fail: the restorer runs until this sender is dropped.
        drop(self.restorer.send(job));
    }

    /// The progress of the stores that have no running task.
    pub(super) fn restores(&self) -> BTreeMap<u32, RestoreProgress> {
        self.stores.all()
    }

    /// Lets queries read a store, whose task starts at the input offset `offset`.
    pub(super) fn show(
        &self,
        partition: u32,
        store: Arc<Store>,
        offset: i64,
        commits: CommitBarrier,
    ) {
        let (sender, applied) = watch::channel(offset);
        let outcomes = Arc::new(RecentOutcomes::new(offset));
        let committed = (sender, Arc::clone(&outcomes));
        self.applied.write().insert(partition, committed);
        let task = LocalTask {
            partition,
            store,
            applied,
            outcomes,
            commits,
        };
        self.readable.write().insert(partition, task);
        self.count();
    }

    /// Makes queries skip some partitions.
    pub(super) fn hide(&self, is_hidden: impl Fn(u32) -> bool) {
        self.readable.write().retain(|p, _| !is_hidden(*p));
        self.applied.write().retain(|p, _| !is_hidden(*p));
        self.count();
    }

    /// Makes new queries skip all partitions. Queries that wait for a commit still learn of it.
    pub(super) fn hide_all(&self) {
        self.readable.write().clear();
        self.count();
    }

    /// Sets the lag of all partitions to 0 that the instance does not own any more.
    pub(super) fn set_owned(&mut self, owned: BTreeSet<u32>) {
        for partition in self.owned.difference(&owned) {
            Lag::of(*partition).set(0);
        }
        self.owned = owned;
    }

    fn count(&self) {
        let running = u32::try_from(self.readable.read().len()).unwrap_or(u32::MAX);
        metrics::gauge!(TASKS_RUNNING).set(f64::from(running));
    }

    /// The function that tells readers of a committed epoch.
    pub(super) fn on_commit(&self) -> Arc<dyn Fn(&TaskEpoch) + Send + Sync> {
        let applied = Arc::clone(&self.applied);
        Arc::new(move |epoch| {
            metrics::counter!(RECORDS_PROCESSED).increment(epoch.records);
            if let Some(offset) = epoch.next_offset
                && let Some((sender, outcomes)) = applied.read().get(&epoch.partition)
            {
                if offset < *sender.borrow() {
                    outcomes.restart(offset);
                }
                outcomes.add(epoch.outputs.rejected());
                outcomes
                    .fates()
                    .add(epoch.records, epoch.outputs.rejected(), common::now_ms());
                sender.send_replace(offset);
            }
        })
    }

    /// For the next heartbeat: the changelog positions of all stores, and the progress of the incomplete ones.
    pub(super) fn positions(&self) -> (BTreeMap<u32, i64>, BTreeMap<u32, RestoreRow>) {
        let (mut positions, mut restores) = (BTreeMap::new(), BTreeMap::new());
        for (partition, progress) in self.stores.all() {
            positions.insert(partition, progress.position);
            restores.extend(restore(&progress).map(|row| (partition, row)));
        }
        for task in self.readable.read().values() {
            // If a store cannot be read, its task reports the error.
            if let Ok(position) = task.store.position() {
                positions.insert(task.partition, position);
            }
        }
        (positions, restores)
    }

    /// Ends the restorer, and waits until it has written its stores to disk, or until `deadline`.
    pub(super) fn close(self, deadline: Instant) {
        drop(self.restorer);
        // The restorer drops its reference last.
        while Arc::strong_count(&self.stores) > 1 && Instant::now() < deadline {
            thread::park_timeout(Duration::from_millis(5));
        }
    }
}

/// The restore progress to announce; `None` if the store is complete. A store with nothing left to read may still be
/// incomplete, while it waits for the end of a transaction.
fn restore(progress: &RestoreProgress) -> Option<RestoreRow> {
    let remaining = progress.lag();
    let complete = match progress.phase {
        RestorePhase::Idle => true,
        RestorePhase::Following => remaining == Some(0),
        RestorePhase::Restoring => false,
    };
    (!complete).then_some(RestoreRow {
        remaining,
        records_per_second: progress.rate,
        seconds_left: progress.seconds_left,
    })
}
