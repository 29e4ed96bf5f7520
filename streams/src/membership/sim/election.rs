//! Leader election, and the requests that the controller makes to it.

use super::{
    Sabotage,
    kafka::{Answer, LEADER_ID, Payload, Request},
    process::Process,
    world::{Caller, Event, Step, World},
};
use crate::membership::{
    Plan,
    controller::{ControllerEvent as Message, LeaderRequest, LeadershipChange},
};

/// Timeout of a request, in ms.
const CALL: u64 = 5_000;

const LOST: LeadershipChange = LeadershipChange::Lost(String::new());

#[derive(Default)]
pub(super) struct Election {
    epoch: Option<u32>,
    /// Number of the current request.
    ask: u32,
    plan: Option<Box<Plan>>,
    pub(super) busy: bool,
}

impl World {
    pub(super) fn ask_election(&mut self, p: &mut Process, request: LeaderRequest) {
        let mut plan = match request {
            LeaderRequest::TakeLead => None,
            LeaderRequest::Publish(plan) => Some(plan),
        };
        if self.breaks(Sabotage::LastWriterOnly) {
            for task in plan.iter_mut().flat_map(|plan| &mut plan.tasks) {
                task.writers.drain(..task.writers.len().saturating_sub(2));
            }
        }
        p.election.ask += 1;
        p.election.busy = true;
        p.election.plan = plan;
        let ask = p.election.ask;
        self.schedule(
            CALL,
            Event::Step(p.machine, p.number, Step::ElectionTimeout(ask)),
        );
        self.ask_broker(p);
    }

    fn ask_broker(&mut self, p: &mut Process) {
        let id = LEADER_ID.to_owned();
        let request = match (&p.election.plan, p.election.epoch) {
            (None, _) => Request::Init(id),
            (Some(plan), Some(epoch)) => Request::Write(id, epoch, Payload::Plan(plan.clone())),
            (Some(_), None) => return self.end_election_call(p, LOST),
        };
        self.send(p, Caller::Election(p.election.ask), request);
    }

    pub(super) fn on_election_answer(&mut self, p: &mut Process, ask: u32, answer: Answer) {
        if !p.election.busy || ask != p.election.ask {
            return;
        }
        match answer {
            Answer::Concurrent => self.ask_broker(p),
            Answer::Initialised(epoch) => {
                p.election.epoch = Some(epoch);
                self.end_election_call(p, LeadershipChange::Elected);
            }
            Answer::Written => {
                let epoch = p.election.epoch.unwrap_or_default();
                let request = Request::End(LEADER_ID.to_owned(), epoch, true);
                self.send(p, Caller::Election(ask), request);
            }
            Answer::Forgotten => self.end_election_call(p, LeadershipChange::Forgotten),
            Answer::Committed if self.breaks(Sabotage::LeaderMissesItsPlan) => {
                self.end_election_call(p, LeadershipChange::Published(0));
            }
            Answer::Committed => {
                let number = p.election.plan.as_ref().map_or(0, |plan| plan.number);
                self.end_election_call(p, LeadershipChange::Published(number));
            }
            _ => self.end_election_call(p, LOST),
        }
    }

    pub(super) fn election_timeout(&mut self, p: &mut Process, ask: u32) {
        if p.election.busy && ask == p.election.ask {
            self.end_election_call(p, LOST);
        }
    }

    fn end_election_call(&mut self, p: &mut Process, change: LeadershipChange) {
        p.election.busy = false;
        if matches!(
            change,
            LeadershipChange::Lost(_) | LeadershipChange::Forgotten
        ) {
            p.election.epoch = None;
        }
        self.report(p, Message::Leadership(change));
    }
}
