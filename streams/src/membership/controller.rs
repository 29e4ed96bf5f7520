//! The decisions of an instance: when it leads, which tasks and workers it starts, and how long it may answer reads.
//!
//! [`Controller::step`] has no clock and does no I/O. In production, the thread in `instance/controller.rs` passes events
//! in and carries the effects out. In tests, the simulated world of `sim` does so.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::Duration,
};

use super::{
    Cluster, InstanceId, MembershipUpdate, Plan, PlanNumber, TaskRow,
    catch_up::{CatchUpReason, CatchUps, MembershipTopic},
    lease::HeartbeatEchoes,
    local::{LocalPartitions, PartitionAction, PartitionPhase},
};

/// Delay before a worker is restarted, because the cause of its end may persist for a moment.
pub(super) const RESTART_AFTER: Duration = Duration::from_millis(200);
/// Delay before a worker is restarted if it has ended for the same reason as the worker before it.
const RESTART_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// After losing leadership, an instance does not apply for it again for this time, so that the new leader can write its
/// plan.
const YIELD_LEADERSHIP_FOR: Duration = Duration::from_secs(2);
/// If a leader has not read its own plan from the topic after this time, it writes another one.
const PLAN_ECHO_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of a graceful stop. After it, the process ends without closing its tasks; no data is lost.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of transactional ids with spare producers. Each producer has some threads and a connection.
const MAX_SPARES: usize = 8;

/// What does not change while an instance runs.
#[derive(Debug)]
pub(crate) struct ControllerSettings {
    /// Number of partitions of the application's state.
    pub(crate) partitions: u32,
    /// Transactional ids of this instance, one for each worker.
    pub(crate) transactional_ids: Vec<String>,
    /// The transactional id with which plans are written.
    pub(crate) leader_id: String,
    /// Missed heartbeats after which the row of an instance is removed, if the plan does not mention the instance.
    pub(crate) forgotten_after: u32,
}

/// Something that has happened to an instance.
#[derive(Debug)]
pub(crate) enum ControllerEvent {
    /// A row of a membership topic was read.
    Read(MembershipUpdate),
    /// The answer to [`Effect::CatchUp`].
    CaughtUp,
    /// The answer to [`Effect::Lead`].
    Leadership(LeadershipChange),
    /// The answer to [`PartitionAction::Fence`].
    Fenced(String, PlanNumber),
    /// The answer to [`PartitionAction::Restore`].
    Restored(u32),
    /// The answer to [`PartitionAction::Cancel`].
    Cancelled(u32),
    /// The answer to [`Effect::Open`].
    Running(u32),
    /// The answer to [`PartitionAction::Close`].
    Closed(u32),
    /// The worker with this number has initialised its producer, and accepts orders.
    Ready(u32),
    /// The worker with this number has replaced a producer that Kafka had forgotten. It waits for [`Effect::Resume`].
    Renewed(u32),
    /// A worker has ended, and with it all its tasks. `again`: the worker before it has ended for the same reason.
    Ended { worker: u32, again: bool },
    /// The instance must leave the application.
    Stop,
    /// Time has passed. Most decisions are made at this event, so it should follow each batch of other events.
    Tick,
}

/// Something that the instance must do. The order of effects matters: a task is closed before the lease is extended.
#[derive(Debug)]
pub(crate) enum Effect {
    /// Read a topic up to the end that it has now.
    CatchUp(MembershipTopic, Vec<CatchUpReason>),
    /// Apply for leadership, or write a plan.
    Lead(LeaderRequest),
    /// Remove the row of an instance that will not return.
    Forget(InstanceId),
    /// Keep producers connected for these transactional ids, without initialising them.
    KeepSpares(BTreeSet<String>),
    /// Take a step with a partition.
    Partition(PartitionAction),
    /// Start the task of the partition that was just restored.
    Open(u32),
    /// Start the worker with this number.
    StartWorker(u32),
    /// Tell a worker whether it may commit with its new producer. If not, the worker must end.
    Resume { worker: u32, allowed: bool },
    /// Put these values into the instance's row, and write the row if it has changed. `None` keeps the old value.
    Announce {
        tasks: BTreeMap<u32, TaskRow>,
        closed_for: Option<PlanNumber>,
    },
    /// A heartbeat has returned. The next ones should have this [`super::InstanceRow::suspected_after`].
    Heard {
        suspected_after: u32,
        is_alone: bool,
    },
    /// Answer reads until this time.
    Lease(Duration),
    /// Stop answering reads, and let all workers commit and end. `at_once`: they have nothing to commit.
    StopWorkers { at_once: bool },
    /// Write the last row, and end.
    Leave,
    /// End without a last row, because a worker has not ended in time.
    GiveUp,
}

/// What an instance does with the leader's transactional id.
#[derive(Debug)]
pub enum LeaderRequest {
    /// Become the leader. From then on, a previous leader cannot commit a plan.
    TakeLead,
    /// Write a plan.
    Publish(Box<Plan>),
}

/// The result of a [`LeaderRequest`].
#[derive(Debug)]
pub enum LeadershipChange {
    /// This instance is the leader.
    Elected,
    /// The plan with this number is committed.
    Published(PlanNumber),
    /// Kafka has forgotten the leader's producer, because it wrote no plan for a long time.
    Forgotten,
    /// This instance is not, or no longer, the leader.
    Lost(String),
}

#[derive(Debug, PartialEq, Eq)]
enum Stage {
    /// The first row of this process was not read from the topic yet.
    Announcing,
    /// These transactional ids of the instance's previous process are being fenced.
    Fencing(BTreeSet<String>),
    Running,
    /// The workers must end before this time.
    Leaving(Duration),
    Ended,
}

/// Is this instance the leader?
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Leadership {
    /// The instance does not lead, and does not apply before this time.
    No(Duration),
    /// A request is pending, or the instance reads the plans of the previous leader.
    Asked,
    /// This plan was committed at this time, but was not read from the topic yet.
    Published(PlanNumber, Duration),
    Yes,
}

/// Everything that an instance knows about the group and its own part in it.
#[derive(Debug)]
pub(crate) struct Controller {
    settings: ControllerSettings,
    stage: Stage,
    cluster: Cluster,
    local: LocalPartitions,
    leadership: Leadership,
    returns: HeartbeatEchoes,
    catch_ups: CatchUps,
    /// The workers that do not run, and when to start them.
    stopped: BTreeMap<u32, Duration>,
    /// The effects of the current step.
    effects: Vec<Effect>,
}

impl Controller {
    /// `cluster` must have all rows that were written before the first row of this process.
    pub(crate) fn new(settings: ControllerSettings, cluster: Cluster, now: Duration) -> Self {
        let workers = u32::try_from(settings.transactional_ids.len()).unwrap_or(u32::MAX);
        Self {
            settings,
            stage: Stage::Announcing,
            cluster,
            local: LocalPartitions::new(workers),
            leadership: Leadership::No(now),
            returns: HeartbeatEchoes::new(now),
            catch_ups: CatchUps::default(),
            stopped: (0..workers).map(|worker| (worker, now)).collect(),
            effects: Vec::new(),
        }
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    pub(crate) fn local(&self) -> &LocalPartitions {
        &self.local
    }

    pub(crate) fn returns(&self) -> &HeartbeatEchoes {
        &self.returns
    }

    /// Has the instance joined the application, and not begun to leave?
    pub(crate) fn is_running(&self) -> bool {
        self.stage == Stage::Running
    }

    pub(crate) fn is_leaving(&self) -> bool {
        matches!(self.stage, Stage::Leaving(_) | Stage::Ended)
    }

    /// Handles an event. `now` must be read after the event has happened, from the clock of the heartbeats.
    #[must_use]
    pub(crate) fn step(&mut self, event: ControllerEvent, now: Duration) -> Vec<Effect> {
        match event {
            ControllerEvent::Read(update) => self.cluster.on_update(update),
            ControllerEvent::CaughtUp => self.on_caught_up(),
            ControllerEvent::Leadership(change) => self.on_leadership(&change, now),
            ControllerEvent::Fenced(id, plan) => match &mut self.stage {
                Stage::Fencing(left) => drop(left.remove(&id)),
                _ => self.local.on_fenced(id, plan),
            },
            ControllerEvent::Restored(partition) => {
                if self.is_running() && self.local.on_restored(partition) {
                    self.effects.push(Effect::Open(partition));
                }
            }
            ControllerEvent::Cancelled(partition) => self.local.on_cancelled(partition),
            ControllerEvent::Running(partition) => self.local.on_running(partition),
            ControllerEvent::Closed(partition) => self.local.on_closed(partition),
            ControllerEvent::Ready(worker) => self.catch_ups.request(CatchUpReason::Ready(worker)),
            ControllerEvent::Renewed(worker) => {
                self.catch_ups.request(CatchUpReason::Renewed(worker));
            }
            ControllerEvent::Ended { worker, again } => self.on_worker_ended(worker, again, now),
            ControllerEvent::Stop if self.is_leaving() => {}
            ControllerEvent::Stop => {
                self.stage = Stage::Leaving(now + STOP_TIMEOUT);
                let at_once = self.local.none_ready();
                self.effects.push(Effect::StopWorkers { at_once });
            }
            ControllerEvent::Tick => self.tick(now),
        }
        mem::take(&mut self.effects)
    }

    fn tick(&mut self, now: Duration) {
        self.hear(now);
        self.join();
        match self.stage {
            Stage::Running => {
                let due = self.stopped.extract_if(.., |_, at| *at <= now);
                let starts = due.map(|(worker, _)| Effect::StartWorker(worker));
                self.effects.extend(starts);
                self.lead(now);
                self.reconcile();
                if self.cluster.is_member()
                    && !self.catch_ups.is_pending(CatchUpReason::LeaseExpired)
                {
                    self.effects.push(Effect::Lease(self.returns.lease_ends()));
                }
            }
            Stage::Leaving(_) if self.stopped.len() == self.settings.transactional_ids.len() => {
                return self.end(Effect::Leave);
            }
            Stage::Leaving(deadline) if now >= deadline => return self.end(Effect::GiveUp),
            _ => {}
        }
        if let Some((topic, reasons)) = self.catch_ups.begin() {
            self.effects.push(Effect::CatchUp(topic, reasons));
        }
    }

    fn end(&mut self, how: Effect) {
        self.stage = Stage::Ended;
        self.effects.push(how);
    }

    /// Handles the newest heartbeat of this process that has returned since the last tick.
    fn hear(&mut self, now: Duration) {
        let Some(beat) = self.cluster.take_returned() else {
            return;
        };
        if now >= self.returns.lease_ends() {
            self.catch_ups.request(CatchUpReason::LeaseExpired);
        }
        self.returns.add(beat, now);
        let is_alone = self.cluster.is_alone();
        if is_alone {
            self.returns.forget_delays();
        }
        let suspected_after = self.returns.suspected_after();
        self.effects.push(Effect::Heard {
            suspected_after,
            is_alone,
        });
        self.effects.push(Effect::KeepSpares(self.spares()));
    }

    /// The transactional ids that this instance would initialise in a takeover. Connecting a producer takes six round
    /// trips or more, so an instance far from Kafka does that in advance.
    fn spares(&self) -> BTreeSet<String> {
        let plan = self.cluster.plan();
        let Some(plan) = plan.filter(|_| self.returns.is_distant()) else {
            return BTreeSet::new();
        };
        let mut ids = BTreeSet::from([self.settings.leader_id.clone()]);
        for (partition, here) in self.local.partitions() {
            if matches!(
                here.phase,
                PartitionPhase::Following | PartitionPhase::Waiting
            ) {
                let writers = plan.tasks[*partition as usize].writers.iter();
                let others = writers
                    .map(|writer| &writer.transactional_id)
                    .filter(|id| !self.settings.transactional_ids.contains(id));
                ids.extend(others.take(MAX_SPARES - ids.len()).cloned());
            }
        }
        ids
    }

    /// When the instance is announced, fences the producers of its previous process.
    fn join(&mut self) {
        if self.stage == Stage::Announcing && self.cluster.is_announced() {
            // Ids that this process uses as well are fenced when its workers initialise their producers.
            let own = &self.settings.transactional_ids;
            let former = self.cluster.former_ids().iter();
            let former: BTreeSet<_> = former.filter(|id| !own.contains(id)).cloned().collect();
            let fences = former
                .iter()
                .map(|id| PartitionAction::Fence(id.clone(), 0));
            self.effects.extend(fences.map(Effect::Partition));
            self.stage = Stage::Fencing(former);
        }
        if matches!(&self.stage, Stage::Fencing(left) if left.is_empty()) {
            self.stage = Stage::Running;
        }
    }

    /// Aligns the local partitions with the current plan, and announces the result to the other instances.
    fn reconcile(&mut self) {
        let mut actions = self.local.reconcile(&self.cluster);
        if !self.catch_ups.is_pending(CatchUpReason::Fence) {
            actions.extend(self.local.begin(&self.cluster));
        }
        for action in actions {
            if matches!(action, PartitionAction::Fence(..)) {
                self.catch_ups.request(CatchUpReason::Fence);
            }
            self.effects.push(Effect::Partition(action));
        }
        self.effects.push(Effect::Announce {
            tasks: self.local.tasks(),
            closed_for: self.local.closed_for(&self.cluster),
        });
    }

    fn on_caught_up(&mut self) {
        for reason in self.catch_ups.finish() {
            match reason {
                CatchUpReason::Ready(worker) => self.local.on_ready(worker),
                CatchUpReason::Renewed(worker) => {
                    let allowed = self.local.owns_tasks_of(worker, &self.cluster);
                    self.effects.push(Effect::Resume { worker, allowed });
                }
                CatchUpReason::Elected => self.leadership = Leadership::Yes,
                // The next tick goes on, because these reasons are not pending any more.
                CatchUpReason::LeaseExpired | CatchUpReason::Fence => {}
            }
        }
    }

    fn on_worker_ended(&mut self, worker: u32, again: bool, now: Duration) {
        self.catch_ups.cancel(CatchUpReason::Ready(worker));
        self.catch_ups.cancel(CatchUpReason::Renewed(worker));
        let actions = self.local.on_worker_ended(worker).into_iter();
        self.effects.extend(actions.map(Effect::Partition));
        let pause = if again {
            RESTART_AGAIN_AFTER
        } else {
            RESTART_AFTER
        };
        self.stopped.insert(worker, now + pause);
    }

    fn on_leadership(&mut self, change: &LeadershipChange, now: Duration) {
        self.leadership = match change {
            LeadershipChange::Elected => return self.catch_ups.request(CatchUpReason::Elected),
            LeadershipChange::Published(number) => Leadership::Published(*number, now),
            LeadershipChange::Forgotten => Leadership::No(now),
            LeadershipChange::Lost(_) => Leadership::No(now + YIELD_LEADERSHIP_FOR),
        };
    }

    /// Applies for leadership if there is no leader. As the leader, writes a plan if a new one is needed.
    fn lead(&mut self, now: Duration) {
        if let Leadership::Published(number, at) = self.leadership {
            if self.cluster.plan_number() >= number {
                self.leadership = Leadership::Yes;
            } else if now > at + PLAN_ECHO_TIMEOUT {
                // Kafka may have left the transaction open. The next plan ends it.
                self.leadership = Leadership::No(now);
            }
        }
        let request = match self.leadership {
            Leadership::No(before) if now >= before && self.cluster.should_take_lead() => {
                LeaderRequest::TakeLead
            }
            // A plan that still includes a dead leader would only delay the plan that replaces it.
            Leadership::Yes if !self.cluster.is_leader_in_doubt() => {
                let departed = self.cluster.forget(self.settings.forgotten_after);
                self.effects.extend(departed.map(Effect::Forget));
                match self.cluster.next_plan(self.settings.partitions) {
                    Some(plan) => LeaderRequest::Publish(Box::new(plan)),
                    None => return,
                }
            }
            _ => return,
        };
        self.leadership = Leadership::Asked;
        self.effects.push(Effect::Lead(request));
    }
}
