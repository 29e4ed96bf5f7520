//! A simulated worker and its committer. All its tasks commit with one transactional id.

use std::collections::{BTreeMap, VecDeque};

use super::{
    Sabotage,
    kafka::{Answer, Payload, Piece, Request},
    process::Process,
    world::{Caller, Event, Sender, Step, World, name_of},
};
use crate::membership::controller::ControllerEvent as Message;

/// A task. Its next commit continues from the changelog position `changelog`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Task {
    pub(super) changelog: i64,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Order {
    Open(u32, Task),
    Close(u32),
}

pub(super) struct Worker {
    /// Number of this start, among all starts of workers in the process.
    pub(super) start: u32,
    pub(super) orders: VecDeque<Order>,
    /// Whether the worker was asked to commit, close all tasks and end.
    dismissed: bool,
    pub(super) tasks: BTreeMap<u32, Task>,
    epoch: Option<u32>,
    in_flight: Option<Vec<Piece>>,
    /// Whether the last commit before closing was started.
    flushed: bool,
    ended: bool,
    step_at: Option<u64>,
    /// When the next commit is due.
    commit_at: u64,
}

impl World {
    pub(super) fn start_worker(&mut self, p: &mut Process, number: u32) {
        p.starts += 1;
        let worker = Worker {
            start: p.starts,
            orders: VecDeque::new(),
            dismissed: false,
            tasks: BTreeMap::new(),
            epoch: None,
            in_flight: None,
            flushed: false,
            ended: false,
            step_at: None,
            commit_at: 0,
        };
        p.workers.insert(number, worker);
        let delay = self.random.within(1..=self.swarm.start);
        let caller = Caller::Worker(number, p.starts);
        self.send_after(delay, p, caller, Request::Init(id_of(p, number)));
    }

    /// Asks all workers to commit, close their tasks and end.
    pub(super) fn dismiss_workers(&mut self, p: &mut Process) {
        for number in p.workers.keys().copied().collect::<Vec<_>>() {
            let worker = p.workers.get_mut(&number).unwrap();
            worker.dismissed = true;
            let start = worker.start;
            self.worker_soon(p, number, start);
        }
    }

    /// Schedules the worker's next step in at most 10 ms.
    pub(super) fn worker_soon(&mut self, p: &mut Process, number: u32, start: u32) {
        let delay = self.random.within(0..=10);
        self.worker_in(delay, p, number, start);
    }

    fn worker_in(&mut self, delay: u64, p: &mut Process, number: u32, start: u32) {
        let at = self.now + delay;
        if let Some(worker) = p.workers.get_mut(&number)
            && worker.step_at.is_none_or(|step| step > at)
        {
            worker.step_at = Some(at);
            let step = Step::Worker(number, start);
            self.schedule(delay, Event::Step(p.machine, p.number, step));
        }
    }

    pub(super) fn on_worker_step(&mut self, p: &mut Process, number: u32, start: u32) {
        let Some(mut worker) = p.workers.remove(&number) else {
            return;
        };
        let due = worker.step_at.is_some_and(|at| at <= self.now);
        if worker.start == start && due {
            worker.step_at = None;
            if !worker.ended && worker.epoch.is_some() {
                self.work(p, number, &mut worker);
            }
        }
        p.workers.insert(number, worker);
        if due {
            self.next_step(p, number);
        }
    }

    /// Schedules the next step: soon if there are orders, otherwise when a commit is due. If a commit is in flight, its
    /// response triggers the next step.
    fn next_step(&mut self, p: &mut Process, number: u32) {
        let worker = &p.workers[&number];
        if worker.ended || worker.epoch.is_none() || worker.in_flight.is_some() {
            return;
        }
        let delay = if worker.orders.is_empty() && !worker.dismissed {
            worker.commit_at.saturating_sub(self.now).max(1)
        } else {
            self.random.within(0..=10)
        };
        self.worker_in(delay, p, number, worker.start);
    }

    fn work(&mut self, p: &mut Process, number: u32, worker: &mut Worker) {
        while let Some(order) = worker.orders.front().copied() {
            match order {
                Order::Open(partition, task) => {
                    worker.tasks.insert(partition, task);
                    self.report(p, Message::Running(partition));
                }
                Order::Close(partition) => {
                    let skips_waiting = self.sabotage == Some(Sabotage::ClosesBeforeItsCommit);
                    if !skips_waiting && !self.flush(p, number, worker) {
                        return;
                    }
                    worker.tasks.remove(&partition);
                    self.report(p, Message::Closed(partition));
                }
            }
            worker.orders.pop_front();
        }
        if worker.dismissed {
            if self.flush(p, number, worker) {
                self.end_worker(p, number, worker, "stopped");
            }
        } else if worker.in_flight.is_none() && self.now >= worker.commit_at {
            self.begin_commit(p, number, worker);
        }
    }

    /// Commits all remaining changes. Returns `true` when no commit is in flight any more.
    fn flush(&mut self, p: &mut Process, number: u32, worker: &mut Worker) -> bool {
        if worker.in_flight.is_none() && !worker.flushed {
            worker.flushed = true;
            self.begin_commit(p, number, worker);
        }
        let flushed = worker.in_flight.is_none();
        if flushed {
            worker.flushed = false;
        }
        flushed
    }

    /// Starts a transaction with the changes of some tasks.
    fn begin_commit(&mut self, p: &mut Process, number: u32, worker: &mut Worker) {
        let every = self.swarm.commit_every;
        worker.commit_at = self.now + self.random.within(every / 2..=every);
        let mut pieces = Vec::new();
        for (partition, task) in &worker.tasks {
            if !self.random.one_in(self.swarm.idle) {
                pieces.push(Piece {
                    partition: *partition,
                    changelog: task.changelog,
                });
            }
        }
        if let (Some(epoch), false) = (worker.epoch, pieces.is_empty()) {
            worker.in_flight = Some(pieces.clone());
            let request = Request::Write(id_of(p, number), epoch, Payload::Tasks(pieces));
            self.send(p, Caller::Worker(number, worker.start), request);
        }
    }

    pub(super) fn on_worker_answer(
        &mut self,
        p: &mut Process,
        number: u32,
        start: u32,
        answer: Answer,
    ) {
        let Some(mut worker) = p.workers.remove(&number) else {
            return;
        };
        if worker.start == start && !worker.ended {
            self.handle_worker_answer(p, number, &mut worker, answer);
        }
        p.workers.insert(number, worker);
        self.next_step(p, number);
    }

    fn handle_worker_answer(
        &mut self,
        p: &mut Process,
        number: u32,
        worker: &mut Worker,
        answer: Answer,
    ) {
        let caller = Caller::Worker(number, worker.start);
        let id = id_of(p, number);
        match (answer, worker.epoch) {
            (Answer::Initialised(epoch), _) => {
                worker.epoch = Some(epoch);
                match worker.in_flight {
                    None => self.report(p, Message::Ready(number)),
                    Some(_) => self.report(p, Message::Renewed(number)),
                }
            }
            (Answer::Forgotten, _) if self.breaks(Sabotage::KeepsForgottenProducer) => {
                worker.in_flight = None;
            }
            (Answer::Forgotten, _) => {
                worker.epoch = None;
                self.send(p, caller, Request::Init(id));
            }
            (Answer::Concurrent, None) => self.send(p, caller, Request::Init(id)),
            (Answer::Concurrent | Answer::Resumed, Some(epoch)) => {
                let pieces = worker.in_flight.clone().unwrap_or_default();
                let request = Request::Write(id, epoch, Payload::Tasks(pieces));
                self.send(p, caller, request);
            }
            (Answer::Written, Some(epoch)) => {
                let commit = !self.random.one_in(self.swarm.abort);
                let request = Request::End(id, epoch, commit);
                if self.random.one_in(self.swarm.give_up) {
                    self.send(p, Caller::Nobody, request);
                    let sender = Sender {
                        machine: p.machine,
                        process: p.number,
                        caller,
                    };
                    self.answer(sender, Answer::Unknown);
                } else {
                    self.send(p, caller, request);
                }
            }
            (Answer::Committed, _) => {
                for piece in worker.in_flight.take().into_iter().flatten() {
                    if let Some(task) = worker.tasks.get_mut(&piece.partition) {
                        task.changelog += 1;
                        let stores = &mut self.machines[p.machine].stores;
                        stores.insert(piece.partition, task.changelog);
                    }
                }
            }
            (Answer::Aborted, _) => worker.in_flight = None,
            (Answer::Fenced, _) => self.end_worker(p, number, worker, "fenced"),
            _ => self.end_worker(p, number, worker, "its commit may have happened"),
        }
    }

    fn end_worker(&mut self, p: &mut Process, number: u32, worker: &mut Worker, reason: &str) {
        self.note(|| format!("{} has ended: {reason}", id_of(p, number)));
        worker.ended = true;
        worker.tasks.clear();
        let again = self.random.one_in(4);
        self.report(
            p,
            Message::Ended {
                worker: number,
                again,
            },
        );
    }
}

fn id_of(p: &Process, number: u32) -> String {
    format!("{}-{number}", name_of(p.machine))
}
