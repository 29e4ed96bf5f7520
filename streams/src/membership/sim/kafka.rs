//! A model of Kafka, as far as the protocol depends on it: two topics, transactional ids with their epochs, and the
//! committed history of each partition.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Sabotage,
    world::{Event, Sender, World},
};
use crate::membership::{InstanceRow, Plan, PlanNumber};

/// The transactional id of the leader.
pub(super) const LEADER_ID: &str = "leader";

/// A request to the broker.
pub(super) enum Request {
    Row(Box<InstanceRow>),
    /// Removes the row of this machine.
    Remove(usize),
    Init(String),
    /// Starts a transaction with this transactional id, producer epoch and content.
    Write(String, u32, Payload),
    /// Commits (`true`) or aborts the transaction of this transactional id and producer epoch.
    End(String, u32, bool),
}

/// A response of the broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Answer {
    RowDone,
    Initialised(u32),
    /// The last transaction of this id is not complete yet; retry.
    Concurrent,
    Written,
    Committed,
    Aborted,
    Fenced,
    /// Kafka has forgotten the producer.
    Forgotten,
    /// Not from the broker: the controller lets a worker go on with its new producer.
    Resumed,
    /// The client does not learn the outcome of its commit.
    Unknown,
}

/// The content of a transaction.
#[derive(Debug, Clone)]
pub(super) enum Payload {
    Tasks(Vec<Piece>),
    Plan(Box<Plan>),
}

/// One commit to a partition. It continues at the changelog position `changelog`, and adds one. The input position is
/// a row of the changelog (`docs/adr/0006-the-source-position-is-a-row.md`), so one number stands for both.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Piece {
    pub(super) partition: u32,
    pub(super) changelog: i64,
}

#[derive(Default)]
struct Producer {
    epoch: u32,
    /// Kafka has forgotten this epoch and all earlier ones, and also that they were fenced.
    forgotten: u32,
    state: State,
}

#[derive(Default)]
enum State {
    #[default]
    Empty,
    Open(Payload),
    /// The outcome is decided, but markers are missing on some partitions.
    Resolving {
        payload: Payload,
        commit: bool,
        left: u32,
    },
}

/// The changelog of a partition, counted in commits.
#[derive(Default)]
pub(super) struct Partition {
    /// Number of commits whose outcome is decided. Consumers may not be able to read the last ones yet.
    pub(super) decided: i64,
    /// Number of commits that consumers can read.
    pub(super) changelog: i64,
    /// Number of transactions whose marker is missing on this partition.
    pub(super) open: u32,
    pub(super) last: Option<(Sender, u32)>,
    /// The value of `decided` when the group became healthy. It must grow after that.
    pub(super) before: i64,
}

#[derive(Default)]
pub(super) struct Kafka {
    pub(super) rows: Vec<(usize, Option<InstanceRow>)>,
    /// Plans that consumers can read.
    pub(super) plans: Vec<Plan>,
    /// The newest committed plan, readable or not.
    pub(super) newest: Option<Plan>,
    pub(super) numbers: BTreeSet<PlanNumber>,
    ids: BTreeMap<String, Producer>,
    /// The offsets before which the two topics are compacted.
    compacted: (usize, usize),
    /// Offsets of the rows that compaction has kept.
    kept: BTreeSet<usize>,
    pub(super) partitions: Vec<Partition>,
}

impl Kafka {
    pub(super) fn new(partitions: u32) -> Self {
        Self {
            partitions: (0..partitions).map(|_| Partition::default()).collect(),
            ..Self::default()
        }
    }

    pub(super) fn ends(&self) -> (usize, usize) {
        (self.rows.len(), self.plans.len())
    }

    /// Compacts both topics, except for the last `newest` records of each, because Kafka does not compact the active
    /// segment. Of the older records, the last one of each key remains.
    pub(super) fn compact(&mut self, newest: usize) {
        let (rows, plans) = self.ends();
        self.compacted = (rows.saturating_sub(newest), plans.saturating_sub(newest));
        let rows = self.rows[..self.compacted.0].iter().enumerate();
        let last: BTreeMap<usize, usize> = rows.map(|(i, (machine, _))| (*machine, i)).collect();
        self.kept = last.into_values().collect();
    }

    /// The row at an offset, unless it was compacted away.
    pub(super) fn row(&self, offset: usize) -> Option<&(usize, Option<InstanceRow>)> {
        let is_there = offset >= self.compacted.0 || self.kept.contains(&offset);
        is_there.then(|| &self.rows[offset])
    }

    /// The plan at an offset, unless it was compacted away.
    pub(super) fn plan(&self, offset: usize) -> Option<&Plan> {
        (offset + 1 >= self.compacted.1).then(|| &self.plans[offset])
    }

    pub(super) fn partition(&mut self, number: u32) -> &mut Partition {
        &mut self.partitions[number as usize]
    }

    /// Forgets all transactional ids without a transaction.
    pub(super) fn forget_ids(&mut self) {
        for producer in self.ids.values_mut() {
            if matches!(producer.state, State::Empty) {
                producer.forgotten = producer.epoch;
            }
        }
    }

    /// Transactional ids with an open transaction.
    pub(super) fn open_ids(&self) -> Vec<String> {
        let open = self.ids.iter();
        open.filter(|(_, producer)| matches!(producer.state, State::Open(_)))
            .map(|(id, _)| id.clone())
            .collect()
    }
}

impl World {
    pub(super) fn serve(&mut self, from: Sender, request: Request) {
        let answer = match request {
            Request::Row(row) => self.append(&from, *row),
            Request::Remove(machine) => {
                self.tally.removed += 1;
                self.kafka.rows.push((machine, None));
                Answer::RowDone
            }
            Request::Init(id) => self.init(&from, &id),
            Request::Write(id, epoch, payload) => self.write(&id, epoch, payload),
            Request::End(id, epoch, commit) => self.end(&from, &id, epoch, commit),
        };
        self.answer(from, answer);
    }

    fn append(&mut self, from: &Sender, row: InstanceRow) -> Answer {
        if self.random.one_in(self.swarm.lose_rows) {
            self.note(|| format!("the row of {from} is lost"));
            return Answer::RowDone;
        }
        if self.random.one_in(self.swarm.repeat_rows) {
            self.kafka.rows.push((from.machine, Some(row.clone())));
        }
        self.note_row(from, &row);
        self.kafka.rows.push((from.machine, Some(row)));
        self.wake_all();
        Answer::RowDone
    }

    fn init(&mut self, from: &Sender, id: &str) -> Answer {
        let producer = self.kafka.ids.entry(id.to_owned()).or_default();
        match producer.state {
            State::Empty => {
                producer.epoch += 1;
                let epoch = producer.epoch;
                self.note(|| format!("{from} initialises {id}: epoch {epoch}"));
                Answer::Initialised(epoch)
            }
            State::Open(_) => {
                self.abort(id, "initialised by another");
                Answer::Concurrent
            }
            State::Resolving { .. } => Answer::Concurrent,
        }
    }

    /// Aborts the open transaction of a transactional id, and fences its producer.
    pub(super) fn abort(&mut self, id: &str, reason: &str) {
        let Some(producer) = self.kafka.ids.get_mut(id) else {
            return;
        };
        producer.epoch += 1;
        if let State::Open(payload) = std::mem::take(&mut producer.state) {
            self.note(|| format!("the transaction of {id} is aborted: {reason}"));
            self.resolve(id, payload, false);
        }
    }

    fn write(&mut self, id: &str, epoch: u32, payload: Payload) -> Answer {
        let producer = self.kafka.ids.entry(id.to_owned()).or_default();
        if epoch <= producer.forgotten {
            self.tally.forgotten += 1;
            return Answer::Forgotten;
        }
        let old_leader_may_write = self.sabotage == Some(Sabotage::OldLeaderMayWrite);
        if producer.epoch != epoch && !(old_leader_may_write && id == LEADER_ID) {
            return Answer::Fenced;
        }
        if !matches!(producer.state, State::Empty) {
            return Answer::Concurrent;
        }
        producer.state = State::Open(payload.clone());
        if let Payload::Tasks(pieces) = payload {
            for piece in pieces {
                let partition = self.kafka.partition(piece.partition);
                partition.open += 1;
            }
        }
        Answer::Written
    }

    fn end(&mut self, from: &Sender, id: &str, epoch: u32, commit: bool) -> Answer {
        let producer = self.kafka.ids.entry(id.to_owned()).or_default();
        let old_leader_may_write = self.sabotage == Some(Sabotage::OldLeaderMayWrite);
        if producer.epoch != epoch && !(old_leader_may_write && id == LEADER_ID) {
            self.tally.fenced += 1;
            self.note(|| format!("{from} is fenced: its epoch of {id} is {epoch}"));
            if self.was_gentle && id != LEADER_ID {
                self.violation = Some("a producer was fenced without need".into());
            }
            return Answer::Fenced;
        }
        match std::mem::take(&mut producer.state) {
            State::Open(payload) => {
                if commit {
                    match &payload {
                        Payload::Tasks(pieces) => self.decide(from, id, epoch, pieces),
                        Payload::Plan(plan) => self.decide_plan(from, plan),
                    }
                }
                self.resolve(id, payload, commit);
                if commit {
                    Answer::Committed
                } else {
                    Answer::Aborted
                }
            }
            state => {
                producer.state = state;
                Answer::Fenced
            }
        }
    }

    /// Schedules the markers of a transaction. Consumers wait for the markers, but the client does not. The marker for
    /// the consumer group's offsets delays only the next transaction.
    fn resolve(&mut self, id: &str, payload: Payload, commit: bool) {
        let is_plan = matches!(payload, Payload::Plan(_));
        let left = if is_plan { 1 } else { 2 };
        let state = State::Resolving {
            payload,
            commit,
            left,
        };
        self.kafka.ids.entry(id.to_owned()).or_default().state = state;
        for offsets in [false, true] {
            if offsets && is_plan {
                continue;
            }
            let delay = self.random.within(0..=self.swarm.markers);
            let id = id.to_owned();
            self.schedule(delay, Event::Markers { id, offsets });
        }
    }

    pub(super) fn on_markers(&mut self, id: &str, offsets: bool) {
        let producer = self.kafka.ids.entry(id.to_owned()).or_default();
        let State::Resolving {
            payload,
            commit,
            left,
        } = &mut producer.state
        else {
            return;
        };
        let commit = *commit;
        *left -= 1;
        let payload = if *left > 0 {
            payload.clone()
        } else {
            match std::mem::take(&mut producer.state) {
                State::Resolving { payload, .. } => payload,
                _ => return,
            }
        };
        match payload {
            Payload::Tasks(_) if offsets => {}
            Payload::Tasks(pieces) => {
                for piece in pieces {
                    let partition = self.kafka.partition(piece.partition);
                    partition.open -= 1;
                    partition.changelog += i64::from(commit);
                }
            }
            Payload::Plan(plan) if commit => {
                self.note(|| format!("plan {} can be read", plan.number));
                self.kafka.plans.push(*plan);
                self.wake_all();
            }
            Payload::Plan(_) => {}
        }
    }
}
