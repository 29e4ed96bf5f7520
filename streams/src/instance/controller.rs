//! The thread that drives the [`Controller`] of an instance. It turns the rows of the membership topics and the messages
//! of other threads into events, and carries the effects out. Other threads do the slow work.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    time::{Duration, Instant},
};

use anyhow::anyhow;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{
    ControllerMessage, InstanceOptions, InstanceSettings,
    health::InstanceHealth,
    kafka_monitor::{self, Findings, MonitorSettings, grown_changelog, too_few_partitions},
    query::{ClusterView, Query},
    tasks::LocalStores,
    tick::TickPace,
    view,
    workers::Workers,
};
use crate::{
    membership::{
        Cluster, FORGOTTEN_AFTER, InstanceRow, PlanNumber,
        controller::{Controller, ControllerEvent, ControllerSettings, Effect, STOP_TIMEOUT},
        heartbeat::LONE_INTERVALS,
        lease,
        link::{self, Heartbeats, LeaderElection, LeaderRequest, LeadershipChange, Link, Spares},
        local::{PartitionAction, worker_of},
    },
    restore::{RestoreJob, RestoreResult},
    store::Store,
    task::hooks::TaskProcessor,
    threads::spawn_thread,
    worker::{WorkerCommand, WorkerEvent, watchdog::Pulse},
};

/// Timeout for reading the membership topics at the start; then a warning is logged and reading continues.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct ControllerThread<P> {
    settings: Arc<InstanceSettings<P>>,
    controller: Controller,
    report: mpsc::Sender<ControllerMessage>,
    query: Query,
    view: watch::Sender<ClusterView>,
    link: Link,
    heartbeats: Heartbeats,
    election: LeaderElection,
    spares: Spares,
    tasks: LocalStores,
    workers: Workers<P>,
    health: InstanceHealth,
    pace: TickPace,
    /// The store that was just restored, with its input offset, while the controller decides whether to open it.
    restored: Option<(Arc<Store>, i64)>,
    /// Locked while hanging transactions are aborted with transactional ids of other instances. Otherwise, two threads
    /// would fence each other.
    abort_lock: Arc<Mutex<()>>,
    /// Set when the instance begins to leave. Threads that fence other producers then give up.
    is_leaving: Arc<AtomicBool>,
    /// The error because of which the instance leaves.
    failed: Option<anyhow::Error>,
    /// Set when the thread must end: `true` if all workers have ended in time.
    ended: Option<bool>,
    _monitor: mpsc::Sender<()>,
}

impl<P: TaskProcessor> ControllerThread<P> {
    /// Starts the other threads except the workers, reads the membership topics, and sends the first heartbeat.
    pub(super) fn new(
        settings: InstanceSettings<P>,
        options: InstanceOptions,
        report: mpsc::Sender<ControllerMessage>,
        view: watch::Sender<ClusterView>,
        query: Query,
    ) -> anyhow::Result<Self> {
        let settings = Arc::new(settings);
        let (kafka, names) = (&settings.kafka, &settings.names);
        let (application, instance) = (&settings.application_id, &settings.identity.instance_id);
        let mut link = Link::new(
            kafka,
            names,
            application,
            &format!("{application}-{instance}"),
        )?;
        let spares = Spares::new(kafka, names);
        let sender = report.clone();
        let election = LeaderElection::start(spares.clone(), application, names, move |change| {
            drop(sender.send(ControllerMessage::Leadership(change)));
        })?;
        let mut health = InstanceHealth::default();
        let workers = Workers::new(&settings, options, link.client(), &query, report.clone());
        let (readable, epochs) = (Arc::clone(&query.tasks), workers.epochs.clone());
        let pulse = health.watch("restorer".into());
        let tasks = LocalStores::start(&settings, readable, epochs, pulse, report.clone())?;
        let sender = report.clone();
        let states_id = query.states_id.clone();
        let mut needs = kafka_monitor::needs(application, names);
        needs.extend(options.archives.then(|| kafka_monitor::archive_need(names)));
        let monitor = kafka_monitor::start(
            MonitorSettings {
                client: link.client(),
                application_id: application.clone(),
                names: names.clone(),
                needs,
                kafka: kafka.clone(),
            },
            move |findings| {
                states_id.set(findings.states_id);
                drop(sender.send(ControllerMessage::Kafka(findings)));
            },
        )?;
        let incarnation = uuid::Uuid::new_v4().simple().to_string();
        let cluster = read_cluster(&settings, &incarnation, &mut link)?;
        let ids = (0..settings.workers).map(|worker| settings.transactional_id(worker));
        let row = InstanceRow {
            endpoint: settings.endpoint.clone(),
            rack: settings.rack.clone(),
            ..InstanceRow::first(&incarnation, ids.collect())
        };
        let fixed = ControllerSettings {
            partitions: settings.partitions,
            transactional_ids: row.transactional_ids.clone(),
            leader_id: link::leader_id(application),
            forgotten_after: FORGOTTEN_AFTER,
        };
        Ok(Self {
            controller: Controller::new(fixed, cluster, lease::now()),
            heartbeats: Heartbeats::start(kafka, names, instance, row)?,
            settings,
            report,
            query,
            view,
            link,
            election,
            spares,
            tasks,
            workers,
            health,
            pace: TickPace::new(Instant::now()),
            restored: None,
            abort_lock: Arc::default(),
            is_leaving: Arc::default(),
            failed: None,
            ended: None,
            _monitor: monitor,
        })
    }

    /// Runs until the instance has left. `pulse` shows the watchdog that this thread is running.
    pub(super) fn run(
        mut self,
        messages: &mpsc::Receiver<ControllerMessage>,
        pulse: &Pulse,
    ) -> anyhow::Result<()> {
        let mut deadline = Instant::now() + STOP_TIMEOUT;
        while self.ended.is_none() {
            pulse.beat();
            self.read();
            for message in messages.try_iter() {
                self.on_message(message);
            }
            if !self.controller.is_leaving() {
                deadline = Instant::now() + STOP_TIMEOUT;
                self.check();
            }
            self.step(ControllerEvent::Tick);
            self.publish_view();
        }
        if self.ended == Some(true) {
            self.heartbeats.leave();
            self.tasks.close(deadline);
            tracing::info!("left the application");
        } else {
            self.workers.stop(true);
            // Do not drop the heartbeats: that would write the row once more, and wait for the brokers for up to 3 s,
            // although the time for the stop is over.
            std::mem::forget(self.heartbeats);
            let late = "the last commit did not end in time; the next owner resolves it";
            self.failed.get_or_insert(anyhow!(late));
        }
        self.failed.map_or(Ok(()), Err)
    }

    fn step(&mut self, event: ControllerEvent) {
        for effect in self.controller.step(event, lease::now()) {
            self.pace.note_effect(&effect, Instant::now());
            if let Err(error) = self.carry_out(effect) {
                self.fail(error);
            }
        }
    }

    /// Leaves the application because of an error, so that other instances take over without a timeout.
    fn fail(&mut self, error: anyhow::Error) {
        if self.controller.is_leaving() {
            tracing::warn!(
                error = format!("{error:#}"),
                "an error occurred while leaving"
            );
        } else if self.failed.is_none() {
            self.failed = Some(error);
            // Sending cannot fail: this thread has the receiver.
            drop(self.report.send(ControllerMessage::Stop));
        }
    }

    /// Passes the new rows of the membership topics to the controller.
    fn read(&mut self) {
        let mut updates = Vec::new();
        let mut collect = |update| updates.push(update);
        let wait = self.pace.wait(self.controller.is_running(), Instant::now());
        self.link.poll(wait, &mut collect);
        let caught_up = self.link.continue_catch_up(&mut collect);
        for update in updates {
            self.step(ControllerEvent::Read(update));
        }
        match caught_up {
            Ok(Some(_)) => self.step(ControllerEvent::CaughtUp),
            Ok(None) => {}
            Err(error) => self.fail(error),
        }
        let cluster = self.controller.cluster();
        self.query
            .layout
            .store(cluster.object_layout(), Ordering::Relaxed);
        if let Some(plan) = cluster.plan() {
            self.tasks.set_generation(&plan.generation);
        }
    }

    /// Ends the instance if a thread is stuck, because a thread cannot be stopped, or if its stores belong to a deleted
    /// changelog.
    fn check(&mut self) {
        if let Some(reason) = self.health.check_threads(self.settings.stuck_after) {
            self.fail(anyhow!(reason));
        }
        if self.controller.cluster().is_reset() {
            let id = &self.settings.application_id;
            self.fail(anyhow!(
                "application {id} was reset while this instance was suspended; restart it to begin with empty stores"
            ));
        }
    }

    fn publish_view(&mut self) {
        self.health
            .on_group(&self.controller, &self.query.lease, lease::now());
        let view = view::of(&self.settings, &self.controller, &self.health, &self.tasks);
        self.view.send_if_modified(|current| {
            let changed = *current != view;
            *current = view;
            changed
        });
    }

    fn on_message(&mut self, message: ControllerMessage) {
        match message {
            ControllerMessage::Leadership(change) => {
                log_leadership(&change);
                self.step(ControllerEvent::Leadership(change));
            }
            ControllerMessage::Fenced(id, plan) => {
                tracing::info!(transactional_id = id, "fenced");
                self.step(ControllerEvent::Fenced(id, plan));
            }
            ControllerMessage::Restore(done) => self.on_restore(done),
            ControllerMessage::Worker(number, report) => self.on_worker(number, report),
            ControllerMessage::Renewed(number, answer) => {
                self.workers.on_renewed(number, answer);
                self.step(ControllerEvent::Renewed(number));
            }
            ControllerMessage::Kafka(findings) => self.on_findings(findings),
            ControllerMessage::Stop => self.step(ControllerEvent::Stop),
        }
    }

    fn on_restore(&mut self, done: RestoreResult) {
        match done {
            RestoreResult::Restored {
                partition,
                store,
                offset,
            } => {
                self.restored = Some((store, offset));
                self.step(ControllerEvent::Restored(partition));
                self.restored = None;
            }
            RestoreResult::LeftOpen(partition) => {
                if let Err(error) = self.abort_hanging(partition) {
                    self.fail(error);
                }
            }
            RestoreResult::Cancelled(partition) => self.step(ControllerEvent::Cancelled(partition)),
            RestoreResult::Failed(partition, error) => {
                self.fail(anyhow::Error::new(error).context(format!("partition {partition}")));
            }
        }
    }

    fn on_worker(&mut self, worker: u32, report: WorkerEvent) {
        match report {
            WorkerEvent::Ready(origin) => {
                tracing::debug!(worker, "ready");
                self.workers.on_ready(worker, origin);
                self.step(ControllerEvent::Ready(worker));
            }
            WorkerEvent::Running(partition) => self.step(ControllerEvent::Running(partition)),
            WorkerEvent::Closed(partition) => self.step(ControllerEvent::Closed(partition)),
            WorkerEvent::Obstacle(not_ready) => drop(self.health.on_worker(worker, not_ready)),
            WorkerEvent::Failed(reason) => {
                self.fail(anyhow!(reason));
                self.on_worker_ended(worker, false);
            }
            WorkerEvent::Ended(reason) => {
                if let Some(reason) = &reason {
                    if self.controller.is_leaving() {
                        tracing::warn!(worker, reason, "a worker ended with an error");
                    } else {
                        tracing::warn!(worker, reason, "worker ended, restarting its tasks");
                    }
                }
                let is_new = self.health.on_worker(worker, reason);
                self.on_worker_ended(worker, !is_new);
            }
        }
    }

    fn on_worker_ended(&mut self, worker: u32, again: bool) {
        self.workers.on_ended(worker);
        self.health.forget_worker(worker);
        let count = self.settings.workers;
        self.tasks
            .hide(|partition| worker_of(partition, count) == worker);
        self.step(ControllerEvent::Ended { worker, again });
    }

    fn on_findings(&mut self, findings: Findings) {
        self.health.on_brokers(findings.obstacle);
        self.health
            .on_strangers(findings.strangers, &self.settings.application_id);
        let (topic, state) = (&self.settings.names.reports, self.settings.partitions);
        match findings.partitions {
            Some(found) if found < state => {
                self.fail(anyhow!(too_few_partitions(topic, found, state)));
            }
            Some(found) => self.workers.on_input(found, findings.input_id),
            None => {}
        }
    }

    fn carry_out(&mut self, effect: Effect) -> anyhow::Result<()> {
        match effect {
            Effect::CatchUp(topic, reasons) => {
                tracing::debug!(?topic, ?reasons, "reading to the end");
                self.link.begin_catch_up(topic)?;
            }
            Effect::Lead(request) => {
                match &request {
                    LeaderRequest::TakeLead => tracing::debug!("applying for leadership"),
                    LeaderRequest::Publish(plan) => {
                        tracing::info!(number = plan.number, members = ?plan.members.keys(), "writing a plan");
                    }
                }
                self.election.ask(request);
            }
            Effect::Forget(instance) => {
                tracing::info!(
                    instance,
                    "removed an instance that was absent for a day and has no tasks"
                );
                self.heartbeats.forget(instance);
            }
            Effect::KeepSpares(ids) => self.spares.keep(ids),
            Effect::Partition(action) => self.act(action)?,
            Effect::Open(partition) => {
                if let Some((store, offset)) = self.restored.take() {
                    self.workers.open(partition, store, offset, &self.tasks);
                }
            }
            Effect::StartWorker(number) => {
                if let Err(error) = self.workers.start(number, &self.tasks, &mut self.health) {
                    self.on_worker(number, WorkerEvent::Failed(format!("{error:#}")));
                }
            }
            Effect::Resume { worker, allowed } => self.workers.resume(worker, allowed),
            Effect::Announce { tasks, closed_for } => {
                self.tasks.set_owned(tasks.keys().copied().collect());
                self.heartbeats.announce(tasks, closed_for);
            }
            Effect::Heard {
                suspected_after,
                is_alone,
            } => {
                // The committers measure time in these answers.
                for _ in 0..if is_alone { LONE_INTERVALS } else { 1 } {
                    self.workers.answers.beat();
                }
                let positions = self.tasks.positions();
                self.heartbeats.tell(|own| {
                    (own.row.stores, own.row.restores) = positions;
                    own.is_alone = is_alone;
                    if std::mem::replace(&mut own.suspected_after, suspected_after)
                        != suspected_after
                    {
                        tracing::debug!(
                            suspected_after,
                            "adapting the lease to the delay of heartbeats"
                        );
                    }
                });
            }
            Effect::Lease(ends) => self.query.lease.set_end(ends),
            Effect::StopWorkers { at_once } => {
                self.is_leaving.store(true, Ordering::Release);
                self.publish_view();
                self.tasks.hide_all();
                self.workers.stop(at_once);
            }
            Effect::Leave => self.ended = Some(true),
            Effect::GiveUp => self.ended = Some(false),
        }
        Ok(())
    }

    fn act(&mut self, action: PartitionAction) -> anyhow::Result<()> {
        let plan = self.controller.cluster().plan_number();
        tracing::debug!(?action, plan, "partition action");
        match action {
            PartitionAction::Follow(partition) => self.tasks.restore(RestoreJob::Follow(partition)),
            PartitionAction::Restore(partition) => {
                self.tasks.restore(RestoreJob::Restore(partition));
            }
            PartitionAction::Cancel(partition) => self.tasks.restore(RestoreJob::Cancel(partition)),
            PartitionAction::Close(partition) => {
                self.tasks.hide(|other| other == partition);
                self.workers
                    .order(partition, WorkerCommand::Close(partition));
            }
            PartitionAction::Fence(id, plan) => self.fence(id, plan)?,
        }
        Ok(())
    }

    fn fence(&self, id: String, plan: PlanNumber) -> anyhow::Result<()> {
        let (kafka, spares) = (self.settings.kafka.clone(), self.spares.clone());
        let (report, is_leaving) = (self.report.clone(), Arc::clone(&self.is_leaving));
        spawn_thread("fence", move || {
            let goes_on = || !is_leaving.load(Ordering::Acquire);
            // The producers are closed after the report, because closing takes a moment.
            let producers = spares.fence(&id);
            if producers.is_err() {
                link::fence(&kafka, &id, goes_on);
            }
            if goes_on() {
                drop(report.send(ControllerMessage::Fenced(id, plan)));
            }
        })?;
        Ok(())
    }

    /// Aborts hanging transactions on a partition. The producer that left one open used a transactional id of this
    /// instance, or one that this instance has fenced, or that of an earlier owner.
    fn abort_hanging(&self, partition: u32) -> anyhow::Result<()> {
        self.workers
            .order(partition, WorkerCommand::AbortHanging(partition));
        let mut ids: BTreeSet<String> = self.controller.local().fenced().cloned().collect();
        ids.extend(self.controller.cluster().earlier_writers(partition));
        let kafka = self.settings.kafka.clone();
        let names = self.settings.names.clone();
        let group = self.settings.application_id.clone();
        let abort_lock = Arc::clone(&self.abort_lock);
        spawn_thread("abort-hanging", move || {
            let _alone = abort_lock.lock();
            for id in ids {
                link::abort_hanging(&kafka, &id, &names, &group, partition);
            }
        })?;
        Ok(())
    }
}

/// Reads the membership topics, including the row of this instance's previous process. Retries until it succeeds.
fn read_cluster<P>(
    settings: &InstanceSettings<P>,
    incarnation: &str,
    link: &mut Link,
) -> anyhow::Result<Cluster> {
    let grace_beats = settings.restart_grace.as_millis() / link::HEARTBEAT_INTERVAL.as_millis();
    let grace_beats = u32::try_from(grace_beats).unwrap_or(u32::MAX);
    let instance = &settings.identity.instance_id;
    let mut cluster = Cluster::new(instance, incarnation, settings.rules, grace_beats);
    read_to_end(&mut cluster, link);
    refuse_older_releases(&mut cluster, link)?;
    let planned = cluster.plan().map(|plan| plan.tasks.len());
    let planned = planned.map(u32::try_from).transpose()?;
    if let Some(planned) = planned.filter(|planned| *planned != settings.partitions) {
        let changelog = &settings.names.changelog;
        anyhow::bail!(grown_changelog(changelog, settings.partitions, planned));
    }
    Ok(cluster)
}

fn read_to_end(cluster: &mut Cluster, link: &mut Link) {
    let mut apply = |update| cluster.on_update(update);
    while let Err(error) = link.read_to_end(READ_TIMEOUT, &|| true, &mut apply) {
        let error = format!("{error:#}");
        tracing::warn!(error, "cannot read the membership topics yet, retrying");
    }
    tracing::debug!("read the membership topics");
}

/// Fails if an instance runs that is older than the previous release. A crashed instance has left the same row, so this waits for
/// the next heartbeat.
fn refuse_older_releases(cluster: &mut Cluster, link: &mut Link) -> anyhow::Result<()> {
    let before = cluster.too_old();
    let Some(beats) = before.values().map(InstanceRow::suspected_after).max() else {
        return Ok(());
    };
    std::thread::sleep(link::HEARTBEAT_INTERVAL * beats);
    read_to_end(cluster, link);
    for (instance, row) in cluster.too_old() {
        anyhow::ensure!(
            before.get(&instance) == Some(&row),
            "instance {instance} runs a release before 0.10, and a rolling upgrade works only from 0.10: stop all instances first, \
             and then start this release"
        );
    }
    Ok(())
}

fn log_leadership(change: &LeadershipChange) {
    match change {
        LeadershipChange::Elected => tracing::info!("this instance leads"),
        LeadershipChange::Published(number) => tracing::debug!(number, "the plan is committed"),
        LeadershipChange::Forgotten => {
            tracing::info!("the leader's transactional id expired; starting a new producer");
        }
        LeadershipChange::Lost(reason) => tracing::info!(reason, "this instance does not lead"),
    }
}
