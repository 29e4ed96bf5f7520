//! A process of the simulation: drives the real [`Controller`], as the thread in `instance/controller.rs` does.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use super::{
    Sabotage,
    election::Election,
    heartbeats::Heartbeats,
    kafka::{Answer, LEADER_ID, Request},
    restorer::{Job, Restorer},
    worker::{Order, Task, Worker},
    world::{Caller, Event, Step, World, name_of},
};
use crate::membership::{
    AssignmentRules, Cluster, InstanceRow, MembershipUpdate, PlanNumber, PlanRow, SUSPECTED_AFTER,
    catch_up::{CatchUpReason, MembershipTopic},
    controller::{
        self, Controller, ControllerEvent as Message, ControllerSettings, Effect, LeadershipChange,
    },
    local::{PartitionAction, worker_of},
};

/// Missed heartbeats after which an instance is removed. A real instance waits for a day.
const FORGOTTEN_AFTER: u32 = 40;

pub(super) struct Process {
    pub(super) machine: usize,
    pub(super) number: u32,
    workers_count: u32,
    pub(super) controller: Controller,
    /// Number of rows and plans that the controller has got.
    read: (usize, usize),
    /// Number of rows and plans that have arrived at the process.
    fetched: (usize, usize),
    /// No plans are read before this time, in ms. The two topics are read independently, so plans may arrive late.
    plans_stall_until: u64,
    inbox: VecDeque<Message>,
    pub(super) turn_at: Option<u64>,
    pub(super) heartbeats: Heartbeats,
    /// Reads are answered until this time.
    pub(super) lease: Duration,
    pub(super) election: Election,
    pub(super) workers: BTreeMap<u32, Worker>,
    pub(super) starts: u32,
    pub(super) restorer: Restorer,
    pub(super) ended: bool,
}

impl World {
    pub(super) fn step(&mut self, p: &mut Process, step: Step) {
        match step {
            Step::Turn if p.turn_at.is_some_and(|at| at <= self.now) => {
                p.turn_at = None;
                self.turn(p);
            }
            // This pass was replaced by an earlier one, which has already run.
            Step::Turn => {}
            Step::Fetched(rows, plans) => {
                p.fetched = p.fetched.max((rows, plans));
                self.turn(p);
            }
            Step::CaughtUp(..) if self.cannot_read(p) => {
                let delay = self.random.within(10..=100);
                self.schedule(delay, Event::Step(p.machine, p.number, step));
            }
            Step::CaughtUp(rows, plans) => {
                self.read(p, rows, plans);
                self.report(p, Message::CaughtUp);
            }
            Step::Beat => self.write_if_due(p),
            Step::Worker(number, start) => self.on_worker_step(p, number, start),
            Step::Restorer => self.restorer_step(p),
            Step::ElectionTimeout(ask) => self.election_timeout(p, ask),
            Step::Deadline => p.ended = true,
        }
    }

    pub(super) fn on_answer(&mut self, p: &mut Process, caller: Caller, answer: Answer) {
        match caller {
            Caller::Heartbeats => self.row_done(p),
            Caller::Election(ask) => self.on_election_answer(p, ask, answer),
            Caller::Worker(number, start) => self.on_worker_answer(p, number, start, answer),
            Caller::Fence(ref id, _) if answer == Answer::Concurrent => {
                let request = Request::Init(id.clone());
                self.send(p, caller, request);
            }
            Caller::Fence(id, _) if self.breaks(Sabotage::OldFenceIsEnough) => {
                self.report(p, Message::Fenced(id, PlanNumber::MAX));
            }
            Caller::Fence(id, plan) => self.report(p, Message::Fenced(id, plan)),
            Caller::Nobody => {}
        }
    }

    /// Sends a message to the controller thread.
    pub(super) fn report(&mut self, p: &mut Process, message: Message) {
        p.inbox.push_back(message);
        let delay = self.random.within(0..=self.swarm.turn);
        self.wake(p, delay);
    }

    fn cannot_read(&self, p: &Process) -> bool {
        let at = &self.machines[p.machine];
        at.disconnected || at.reads_stalled
    }

    /// Passes the records before these offsets to the controller.
    fn read(&mut self, p: &mut Process, rows: usize, plans: usize) {
        for offset in p.read.0..rows {
            let Some((machine, mut row)) = self.kafka.row(offset).cloned() else {
                continue;
            };
            if let Some(row) = &mut row {
                if machine != p.machine && self.breaks(Sabotage::OthersIgnoreTheDistance) {
                    row.suspected_after = Some(SUSPECTED_AFTER);
                }
                if row.beat < p.heartbeats.own.row.beat
                    && self.breaks(Sabotage::NewestHeartbeatOnly)
                {
                    row.sent_ms = 0;
                }
            }
            self.tell(
                p,
                Message::Read(MembershipUpdate::Row(name_of(machine).into(), row)),
            );
        }
        for offset in p.read.1..plans {
            if let Some(plan) = self.kafka.plan(offset) {
                let plan = PlanRow::Known(Box::new(plan.clone()));
                self.tell(p, Message::Read(MembershipUpdate::Plan(plan)));
            }
        }
        p.read = (p.read.0.max(rows), p.read.1.max(plans));
    }

    /// Reads the records that have arrived, possibly not all of them.
    fn listen(&mut self, p: &mut Process) {
        let (mut rows, mut plans) = p.fetched;
        if self.random.one_in(self.swarm.partial_reads) {
            rows -= self.random.index(rows.saturating_sub(p.read.0) + 1);
            let delay = self.random.within(1..=self.swarm.lag);
            p.plans_stall_until = self.now + delay;
            self.wake(p, delay);
        }
        if self.now < p.plans_stall_until {
            plans = 0;
        }
        self.read(p, rows, plans);
    }

    /// One pass of the controller thread.
    fn turn(&mut self, p: &mut Process) {
        if !self.cannot_read(p) {
            self.listen(p);
        }
        let mut was_forgotten = false;
        while let Some(mut message) = p.inbox.pop_front() {
            match &mut message {
                Message::Ended { worker, .. } => {
                    p.workers.remove(worker);
                    self.wake(p, controller::RESTART_AFTER.as_millis().try_into().unwrap());
                }
                Message::Leadership(change @ LeadershipChange::Forgotten) => {
                    was_forgotten = true;
                    if self.breaks(Sabotage::ForgottenLeaderYields) {
                        *change = LeadershipChange::Lost(String::new());
                    }
                }
                _ => {}
            }
            self.tell(p, message);
        }
        self.tell(p, Message::Tick);
        if was_forgotten {
            self.check_applies_again(p);
        }
    }

    fn tell(&mut self, p: &mut Process, message: Message) {
        for effect in p.controller.step(message, self.clock()) {
            self.carry_out(p, effect);
        }
    }

    fn carry_out(&mut self, p: &mut Process, effect: Effect) {
        use Effect::{Announce, Heard, KeepSpares, Lead, Lease};
        if !matches!(
            effect,
            Announce { .. } | Heard { .. } | KeepSpares(_) | Lead(_) | Lease(_)
        ) {
            self.note(|| format!("{}#{} {effect:?}", name_of(p.machine), p.number));
        }
        match effect {
            Effect::CatchUp(topic, reasons) => self.catch_up(p, topic, &reasons),
            Lead(request) => self.ask_election(p, request),
            Effect::Forget(instance) => {
                let machine = (0..self.machines.len()).find(|m| name_of(*m) == instance);
                self.send(p, Caller::Nobody, Request::Remove(machine.unwrap()));
            }
            // Connections are not simulated.
            KeepSpares(_) => {}
            Effect::Partition(action) => self.act(p, action),
            Effect::Open(partition) => {
                let changelog = self.machines[p.machine].stores[&partition];
                self.order(p, partition, Order::Open(partition, Task { changelog }));
            }
            Effect::StartWorker(number) => self.start_worker(p, number),
            Effect::Resume { worker, allowed } => {
                let answer = if allowed {
                    Answer::Resumed
                } else {
                    Answer::Fenced
                };
                self.on_worker_answer(p, worker, p.workers[&worker].start, answer);
            }
            Announce {
                tasks,
                mut closed_for,
            } => {
                if self.breaks(Sabotage::ClosedAtOnce) {
                    closed_for = Some(p.controller.cluster().plan_number());
                }
                p.heartbeats.own.announce(tasks, closed_for);
                self.write_if_due(p);
            }
            Heard {
                suspected_after,
                is_alone,
            } => {
                self.follow(p);
                let own = &mut p.heartbeats.own;
                own.is_alone = is_alone;
                own.row.stores.clone_from(&self.machines[p.machine].stores);
                if !self.breaks(Sabotage::LeaseDoesNotGrow) {
                    own.suspected_after = suspected_after;
                }
            }
            Lease(ends) => p.lease = ends,
            Effect::StopWorkers { .. } => {
                self.dismiss_workers(p);
                if self.breaks(Sabotage::LeftTooEarly) {
                    self.last_row(p);
                }
            }
            Effect::Leave => self.last_row(p),
            Effect::GiveUp => p.ended = true,
        }
    }

    /// Reads a topic up to the end that it has now. Records that are written during the request are read later.
    fn catch_up(&mut self, p: &Process, topic: MembershipTopic, reasons: &[CatchUpReason]) {
        let is_skipped = reasons.iter().all(|reason| {
            self.breaks(match reason {
                CatchUpReason::Ready(_) => Sabotage::NewWorkerReadsNothing,
                CatchUpReason::Renewed(_) => Sabotage::NewProducerReadsNothing,
                CatchUpReason::Elected => Sabotage::NewLeaderReadsNothing,
                CatchUpReason::LeaseExpired => Sabotage::LeaseReturns,
                // This catch-up matters too rarely for random schedules. `tests/controller.rs` shows the case.
                CatchUpReason::Fence => return false,
            })
        });
        let (rows, plans) = self.kafka.ends();
        let round_trip = self.latency(p.machine) + self.latency(p.machine);
        let (delay, step) = match topic {
            _ if is_skipped => (0, Step::CaughtUp(0, 0)),
            MembershipTopic::Instances => (round_trip, Step::CaughtUp(rows, 0)),
            MembershipTopic::Plans => (round_trip, Step::CaughtUp(0, plans)),
        };
        self.schedule(delay, Event::Step(p.machine, p.number, step));
    }

    pub(super) fn boot(&mut self, machine: usize) {
        if self.random.one_in(self.swarm.compact) {
            self.note(|| "both topics are compacted".to_owned());
            let newest = self.random.index(5) + 1;
            self.kafka.compact(newest);
        }
        let at = &mut self.machines[machine];
        at.processes += 1;
        let number = at.processes;
        let name = name_of(machine);
        let workers_count = if self.swarm.other_workers {
            u32::try_from(self.random.within(1..=3)).unwrap()
        } else {
            self.swarm.workers
        };
        let incarnation = format!("{name}#{number}");
        self.note(|| format!("{incarnation} starts with {workers_count} workers"));
        let ids = (0..workers_count).map(|worker| format!("{name}-{worker}"));
        let row = InstanceRow::first(&incarnation, ids.collect());
        let rules = AssignmentRules {
            standbys: self.swarm.standbys,
            acceptable_lag: self.swarm.acceptable_lag,
        };
        let settings = ControllerSettings {
            partitions: self.swarm.partitions,
            transactional_ids: row.transactional_ids.clone(),
            leader_id: LEADER_ID.into(),
            forgotten_after: FORGOTTEN_AFTER,
        };
        let cluster = Cluster::new(name, &incarnation, rules, self.swarm.grace_beats);
        let mut process = Box::new(Process {
            machine,
            number,
            workers_count,
            controller: Controller::new(settings, cluster, self.clock()),
            read: (0, 0),
            fetched: (0, 0),
            plans_stall_until: 0,
            inbox: VecDeque::new(),
            turn_at: None,
            heartbeats: Heartbeats::new(row.clone()),
            lease: Duration::ZERO,
            election: Election::default(),
            workers: BTreeMap::new(),
            starts: 0,
            restorer: Restorer::default(),
            ended: false,
        });
        let (rows, plans) = self.kafka.ends();
        self.read(&mut process, rows, plans);
        if self.breaks(Sabotage::WorksUnannounced) {
            self.report(
                &mut process,
                Message::Read(MembershipUpdate::Row(name.into(), Some(row))),
            );
        }
        let delay = 2 * self.latency(machine);
        self.schedule(delay, Event::Step(machine, number, Step::Beat));
        self.machines[machine].process = Some(process);
    }

    fn act(&mut self, p: &mut Process, action: PartitionAction) {
        match action {
            PartitionAction::Follow(partition) => self.order_restorer(p, Job::Follow(partition)),
            PartitionAction::Restore(partition) => self.order_restorer(p, Job::Restore(partition)),
            PartitionAction::Cancel(partition) => self.order_restorer(p, Job::Cancel(partition)),
            PartitionAction::Close(partition) => self.order(p, partition, Order::Close(partition)),
            PartitionAction::Fence(id, plan) => {
                let delay = self.random.within(1..=self.swarm.fence);
                let request = Request::Init(id.clone());
                self.send_after(delay, p, Caller::Fence(id.clone(), plan), request);
                if self.random.one_in(self.swarm.repeat_fences) {
                    // An earlier attempt to fence this id has timed out, but may still arrive at the broker.
                    let delay = self.random.within(1..=3_000);
                    self.send_after(delay, p, Caller::Nobody, Request::Init(id));
                }
            }
        }
    }

    fn order(&mut self, p: &mut Process, partition: u32, order: Order) {
        let number = worker_of(partition, p.workers_count);
        if let Some(worker) = p.workers.get_mut(&number) {
            worker.orders.push_back(order);
            let start = worker.start;
            self.worker_soon(p, number, start);
        }
    }
}
