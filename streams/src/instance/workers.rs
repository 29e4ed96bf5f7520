//! The worker threads of an instance.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU8, Ordering},
        mpsc,
    },
};

use common::kafka;

use super::{
    ControllerMessage, InstanceOptions, InstanceSettings, health::InstanceHealth, query::Query,
    tasks::LocalStores,
};
use crate::{
    membership::local::worker_of,
    restore::RestoreResult,
    store::{
        Store,
        memory::MemoryPool,
        origin::{InputChange, Origin},
    },
    task::hooks::TaskProcessor,
    worker::{
        self, WorkerCommand, WorkerSettings,
        commit::{CommitBarrier, CommitSignal, LastOutputs},
        losses::LossLog,
        time::TimeSettings,
        watchdog::Pulse,
    },
};

/// A worker that runs. It commits and ends when this value is dropped.
struct Running {
    orders: mpsc::Sender<WorkerCommand>,
    commits: CommitBarrier,
    /// The topics that the worker has found at its start.
    origin: Option<Origin>,
}

/// The running workers, and what all workers of the instance share.
pub(super) struct Workers<P> {
    settings: Arc<InstanceSettings<P>>,
    options: InstanceOptions,
    client: Arc<kafka::Consumer>,
    report: mpsc::Sender<ControllerMessage>,
    running: BTreeMap<u32, Running>,
    /// For each worker that has replaced its producer: where it waits for the permission to go on.
    renewed: BTreeMap<u32, mpsc::Sender<bool>>,
    last_outputs: Arc<LastOutputs>,
    layout: Arc<AtomicU8>,
    losses: LossLog,
    shared: worker::WorkerOptions,
    stop_now: Arc<AtomicBool>,
    /// Current number of partitions of the input topic. It is larger than [`InstanceSettings::partitions`], the number of
    /// partitions of the state, if an operator has added some.
    input_partitions: u32,
    /// Memory pool for the epochs of all workers.
    pub(super) epochs: MemoryPool,
    /// Counts the heartbeats of this instance that were read from the topic.
    pub(super) answers: Pulse,
}

impl<P: TaskProcessor> Workers<P> {
    pub(super) fn new(
        settings: &Arc<InstanceSettings<P>>,
        options: InstanceOptions,
        client: Arc<kafka::Consumer>,
        query: &Query,
        report: mpsc::Sender<ControllerMessage>,
    ) -> Self {
        Self {
            settings: Arc::clone(settings),
            options,
            client,
            report: report.clone(),
            running: BTreeMap::new(),
            renewed: BTreeMap::new(),
            last_outputs: Arc::default(),
            layout: Arc::clone(&query.layout),
            losses: query.losses.clone(),
            shared: worker::WorkerOptions {
                adapts_to_load: options.adapts_to_load,
                has_no_standbys: settings.rules.standbys == 0,
                abort_hanging: Some(Arc::new(move |partition| {
                    drop(
                        report.send(ControllerMessage::Restore(RestoreResult::LeftOpen(
                            partition,
                        ))),
                    );
                })),
                waiters: query.waiters.clone(),
                rows: Some(settings.shared.rows().clone()),
                time: TimeSettings {
                    complete: Arc::clone(&query.complete),
                    copied: query.copied.clone(),
                },
            },
            stop_now: Arc::default(),
            input_partitions: settings.partitions,
            epochs: MemoryPool::of(settings.shares.epoch * settings.workers as usize),
            answers: Pulse::default(),
        }
    }

    pub(super) fn start(
        &mut self,
        number: u32,
        tasks: &LocalStores,
        health: &mut InstanceHealth,
    ) -> anyhow::Result<()> {
        let signal = Arc::<CommitSignal>::default();
        let commits = signal.barrier();
        let (instance, report) = (&self.settings, self.report.clone());
        let (pulse, commit_pulse) = health.watch_worker(number);
        let settings = WorkerSettings {
            kafka: instance.kafka.clone(),
            client: Arc::clone(&self.client),
            application_id: instance.application_id.clone(),
            names: Arc::new(instance.names.clone()),
            transactional_id: instance.transactional_id(number),
            task: instance.task.clone(),
            commit_interval: instance.commit_interval,
            open_transaction_limit: self.options.open_transaction_limit,
            epoch_bytes: instance.shares.epoch,
            epochs: self.epochs.clone(),
            queue_bytes: instance.shares.queue,
            factory: Arc::clone(&instance.factory),
            lookup: instance.lookup.clone(),
            last_outputs: Arc::clone(&self.last_outputs),
            losses: self.losses.clone(),
            committed: tasks.on_commit(),
            renewed: Arc::new(move |answer| {
                drop(report.send(ControllerMessage::Renewed(number, answer)));
            }),
            signal,
            layout: Arc::clone(&self.layout),
            archives: self.options.archives,
            stop: Arc::clone(&self.stop_now),
            pulse,
            commit_pulse,
            answers: self.answers.clone(),
            input_partitions: self.input_partitions,
            failure: health.of_worker(number).cloned(),
        };
        let report = self.report.clone();
        let orders = worker::start(settings, self.shared.clone(), move |update| {
            drop(report.send(ControllerMessage::Worker(number, update)));
        })?;
        self.running.insert(
            number,
            Running {
                orders,
                commits,
                origin: None,
            },
        );
        Ok(())
    }

    pub(super) fn on_ready(&mut self, number: u32, origin: Option<Origin>) {
        if let Some(worker) = self.running.get_mut(&number) {
            worker.origin = origin;
        }
    }

    pub(super) fn on_renewed(&mut self, number: u32, answer: mpsc::Sender<bool>) {
        self.renewed.insert(number, answer);
    }

    pub(super) fn resume(&mut self, number: u32, allowed: bool) {
        if let Some(answer) = self.renewed.remove(&number) {
            // Sending fails if the worker has ended.
            let _ = answer.send(allowed);
        }
    }

    pub(super) fn on_ended(&mut self, number: u32) {
        self.running.remove(&number);
        self.renewed.remove(&number);
    }

    fn of(&self, partition: u32) -> Option<&Running> {
        self.running
            .get(&worker_of(partition, self.settings.workers))
    }

    /// Starts the task of a restored store, which has processed the input topic up to `offset`.
    pub(super) fn open(&self, partition: u32, store: Arc<Store>, offset: i64, tasks: &LocalStores) {
        let Some(worker) = self.of(partition) else {
            return;
        };
        // If the store cannot be read, the worker gets the same error and handles it.
        let first = match store.input_change(partition, worker.origin) {
            Ok(InputChange::Recreated | InputChange::Copied) => 0,
            _ => offset,
        };
        self.shared.time.complete.lock().remove(&partition);
        tasks.show(partition, Arc::clone(&store), first, worker.commits.clone());
        self.order(
            partition,
            WorkerCommand::Open {
                partition,
                store,
                offset,
            },
        );
    }

    pub(super) fn order(&self, partition: u32, order: WorkerCommand) {
        if let Some(worker) = self.of(partition) {
            // Sending fails if the worker has ended. Its last report will arrive soon, and close its partitions.
            drop(worker.orders.send(order));
        }
    }

    /// Tells all workers the current number of partitions and the id of the input topic.
    pub(super) fn on_input(&mut self, partitions: u32, id: Option<u128>) {
        let state = self.settings.partitions;
        if partitions != self.input_partitions && partitions > state {
            tracing::warn!(
                topic = self.settings.names.reports,
                partitions,
                "the topic has more partitions than the {state} of this application: reports on the others are forwarded"
            );
        }
        self.input_partitions = partitions;
        for worker in self.running.values() {
            // Sending fails if the worker has ended. The next worker is started with the new values.
            drop(worker.orders.send(WorkerCommand::Input { partitions, id }));
        }
    }

    /// Lets all workers commit and end. With `at_once`, they do not wait for the brokers.
    pub(super) fn stop(&mut self, at_once: bool) {
        self.stop_now.fetch_or(at_once, Ordering::Release);
        self.running.clear();
    }
}
