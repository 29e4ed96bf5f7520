//! Virtual time, the queue of events, and the network between the machines and Kafka.

use std::{
    cmp::{Ordering, Reverse},
    collections::{BTreeMap, BinaryHeap, VecDeque},
    fmt,
    ops::RangeInclusive,
    time::Duration,
};

use super::{
    Sabotage,
    checks::Healthy,
    faults::Swarm,
    kafka::{Answer, Kafka, Request},
    process::Process,
};
use crate::membership::PlanNumber;

/// Maximum number of lines in the trace.
const TRACE: usize = 250;

/// A machine, with everything that survives the death of its process.
#[derive(Default)]
pub(super) struct Machine {
    pub(super) process: Option<Box<Process>>,
    /// Number of processes started so far.
    pub(super) processes: u32,
    /// Changelog positions of the stores on the machine's disk.
    pub(super) stores: BTreeMap<u32, i64>,
    pub(super) frozen: bool,
    pub(super) disconnected: bool,
    /// The machine's consumers of the membership topics receive nothing; everything else works.
    pub(super) reads_stalled: bool,
    /// No further process will be started on this machine.
    pub(super) gone: bool,
    parked: Vec<Event>,
}

/// Statistics of a run, which show that the faults have an effect.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Tally {
    pub(super) events: usize,
    pub(super) commits: usize,
    pub(super) fenced: usize,
    pub(super) plans: usize,
    pub(super) moves: usize,
    /// Transactions of producers that Kafka had forgotten.
    pub(super) forgotten: usize,
    /// Rows of departed instances that a leader has removed.
    pub(super) removed: usize,
    /// Time from the end of the faults until the group was healthy, in ms.
    pub(super) recovery_ms: u64,
    pub(super) plans_after: usize,
}

impl Tally {
    /// Adds up the counts and keeps the longest recovery.
    pub(super) fn add(&mut self, other: Self) {
        self.events += other.events;
        self.commits += other.commits;
        self.fenced += other.fenced;
        self.plans += other.plans;
        self.forgotten += other.forgotten;
        self.removed += other.removed;
        self.moves += other.moves;
        self.recovery_ms = self.recovery_ms.max(other.recovery_ms);
        self.plans_after = self.plans_after.max(other.plans_after);
    }
}

pub(super) struct World {
    pub(super) now: u64,
    /// Time in ms in which nothing happened. It is on the clocks of the processes, but not in `now`.
    pub(super) skipped: u64,
    pub(super) random: Random,
    pub(super) swarm: Swarm,
    pub(super) sabotage: Option<Sabotage>,
    pub(super) kafka: Kafka,
    pub(super) machines: Vec<Machine>,
    pub(super) violation: Option<String>,
    pub(super) tally: Tally,
    pub(super) healthy: Option<Healthy>,
    pub(super) done: bool,
    pub(super) was_gentle: bool,
    /// The machine with the last fault.
    pub(super) victim: usize,
    queue: BinaryHeap<Reverse<Queued>>,
    queued: u64,
    trace: Option<VecDeque<String>>,
}

impl World {
    pub(super) fn new(seed: u64, sabotage: Option<Sabotage>, traced: bool) -> Self {
        let mut random = Random::new(seed);
        let swarm = Swarm::draw(&mut random);
        let mut world = Self {
            now: 0,
            skipped: 0,
            kafka: Kafka::new(swarm.partitions),
            was_gentle: swarm.is_gentle(),
            machines: (0..swarm.machines).map(|_| Machine::default()).collect(),
            random,
            swarm,
            sabotage,
            violation: None,
            tally: Tally::default(),
            healthy: None,
            done: false,
            victim: 0,
            queue: BinaryHeap::new(),
            queued: 0,
            trace: traced.then(VecDeque::new),
        };
        world.schedule_first_events();
        world
    }

    /// Handles all events until the end or the first violation.
    pub(super) fn run(&mut self) {
        while let Some(Reverse(queued)) = self.queue.pop() {
            self.now = queued.at;
            self.tally.events += 1;
            self.handle(queued.event);
            if self.violation.is_some() || self.done {
                return;
            }
        }
    }

    /// The virtual time, as every process reads it from its clock. It goes on while a process is suspended.
    pub(super) fn clock(&self) -> Duration {
        Duration::from_millis(self.now + self.skipped)
    }

    /// Is this rule broken on purpose?
    pub(super) fn breaks(&self, rule: Sabotage) -> bool {
        self.sabotage == Some(rule)
    }

    pub(super) fn trace(&self) -> String {
        let lines = self.trace.iter().flatten();
        lines.fold(String::new(), |all, line| all + line + "\n")
    }

    pub(super) fn is_traced(&self) -> bool {
        self.trace.is_some()
    }

    /// Adds a line to the trace, if tracing is on.
    pub(super) fn note(&mut self, line: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            if trace.len() == TRACE {
                trace.pop_front();
            }
            trace.push_back(format!("{:>9} ms {}", self.now, line()));
        }
    }

    pub(super) fn schedule(&mut self, delay: u64, event: Event) {
        self.queued += 1;
        let queued = Queued {
            at: self.now + delay,
            number: self.queued,
            event,
        };
        self.queue.push(Reverse(queued));
    }

    /// The time of one message between a machine and Kafka, in ms.
    pub(super) fn latency(&mut self, machine: usize) -> u64 {
        let slow = self.random.one_in(self.swarm.slow_net);
        let most = if slow { 40 } else { 1 } * self.swarm.latency;
        let one_way = self.swarm.round_trips[machine] / 2;
        one_way + self.random.within(1..=most + one_way / 5)
    }

    pub(super) fn send(&mut self, p: &Process, caller: Caller, request: Request) {
        let delay = self.latency(p.machine);
        self.send_after(delay, p, caller, request);
    }

    pub(super) fn send_after(&mut self, delay: u64, p: &Process, caller: Caller, request: Request) {
        let sender = Sender {
            machine: p.machine,
            process: p.number,
            caller,
        };
        self.schedule(delay, Event::Request(sender, request));
    }

    pub(super) fn answer(&mut self, to: Sender, answer: Answer) {
        let mut delay = self.latency(to.machine);
        if to.machine == 0 && matches!(to.caller, Caller::Heartbeats) {
            delay += self.swarm.quota;
        }
        self.schedule(delay, Event::Answer(to, answer));
    }

    /// Wakes all controllers, because a membership topic has new records.
    pub(super) fn wake_all(&mut self) {
        for machine in 0..self.machines.len() {
            // The records wait at the broker until the machine's next fetch arrives.
            let delay =
                self.random.within(0..=self.swarm.round_trips[machine]) + self.latency(machine);
            let (rows, plans) = self.kafka.ends();
            let process = self.machines[machine].processes;
            self.schedule(
                delay,
                Event::Step(machine, process, Step::Fetched(rows, plans)),
            );
        }
    }

    /// Schedules the controller's next pass in `delay` ms, unless an earlier one is scheduled.
    pub(super) fn wake(&mut self, p: &mut Process, delay: u64) {
        let at = self.now + delay;
        if p.turn_at.is_none_or(|turn| turn > at) {
            p.turn_at = Some(at);
            self.schedule(delay, Event::Step(p.machine, p.number, Step::Turn));
        }
    }

    fn handle(&mut self, event: Event) {
        let (machine, process, is_net) = match &event {
            Event::Request(from, _) => (from.machine, None, true),
            Event::Answer(to, _) => (to.machine, Some(to.process), true),
            Event::Step(machine, process, _) => (*machine, Some(*process), false),
            _ => return self.handle_here(event),
        };
        let at = &mut self.machines[machine];
        let lives = |number| at.process.as_ref().is_some_and(|p| p.number == number);
        if process.is_some_and(|number| !lives(number)) {
            return;
        }
        // For a request, `process` is `None`: once sent, it arrives even if its process is frozen or has ended.
        if (process.is_some() && at.frozen) || (is_net && at.disconnected) {
            at.parked.push(event);
            return;
        }
        match event {
            Event::Request(from, request) => self.serve(from, request),
            Event::Answer(to, answer) => {
                self.with_process(machine, |world, p| world.on_answer(p, to.caller, answer));
            }
            Event::Step(_, _, step) => {
                self.with_process(machine, |world, p| world.step(p, step));
            }
            _ => {}
        }
    }

    fn handle_here(&mut self, event: Event) {
        match event {
            Event::Markers { id, offsets } => self.on_markers(&id, offsets),
            Event::Boot(machine) => self.boot(machine),
            Event::Thaw(machine) => {
                self.machines[machine].frozen = false;
                self.note(|| format!("{} thaws", name_of(machine)));
                self.unpark(machine);
            }
            Event::Heal(machine) => {
                self.machines[machine].disconnected = false;
                self.machines[machine].reads_stalled = false;
                self.note(|| format!("{} reaches Kafka again", name_of(machine)));
                self.unpark(machine);
                self.wake_all();
            }
            Event::Fault => self.on_fault(),
            Event::Look => self.look(),
            Event::Request(..) | Event::Answer(..) | Event::Step(..) => {}
        }
    }

    fn unpark(&mut self, machine: usize) {
        for event in std::mem::take(&mut self.machines[machine].parked) {
            let delay = self.latency(machine);
            self.schedule(delay, event);
        }
    }

    fn with_process(&mut self, machine: usize, act: impl FnOnce(&mut Self, &mut Process)) {
        let Some(mut process) = self.machines[machine].process.take() else {
            return;
        };
        act(self, &mut process);
        if process.ended {
            self.note(|| format!("{}#{} has ended", name_of(machine), process.number));
            self.boot_later(machine);
        } else {
            self.machines[machine].process = Some(process);
        }
    }
}

/// An event at a point in time.
pub(super) enum Event {
    /// A request arrives at the broker.
    Request(Sender, Request),
    /// A response arrives at the process.
    Answer(Sender, Answer),
    /// The markers of a transaction are written to the changelogs, or to the topic of the group's offsets.
    Markers {
        id: String,
        offsets: bool,
    },
    /// A thread of a process continues.
    Step(usize, u32, Step),
    Boot(usize),
    Thaw(usize),
    Heal(usize),
    Fault,
    /// Check whether the group is healthy.
    Look,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    /// The controller reads the topics and acts.
    Turn,
    /// The rows and plans before these offsets arrive.
    Fetched(usize, usize),
    /// A catch-up has read the rows and plans before these offsets.
    CaughtUp(usize, usize),
    Beat,
    Worker(u32, u32),
    Restorer,
    /// A request to the election thread times out.
    ElectionTimeout(u32),
    /// Writing the last row times out.
    Deadline,
}

/// The sender of a request.
#[derive(Debug, Clone)]
pub(super) struct Sender {
    pub(super) machine: usize,
    pub(super) process: u32,
    pub(super) caller: Caller,
}

/// The thread of a process that has sent a request.
#[derive(Debug, Clone)]
pub(super) enum Caller {
    Heartbeats,
    Election(u32),
    /// The number of the worker, and a number that changes with each start of that worker.
    Worker(u32, u32),
    Fence(String, PlanNumber),
    /// The response is ignored.
    Nobody,
}

impl fmt::Display for Sender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = name_of(self.machine);
        write!(f, "{name}#{} ({:?})", self.process, self.caller)
    }
}

/// An event with its time. Events at the same time are handled in the order in which they were queued.
pub(super) struct Queued {
    pub(super) at: u64,
    pub(super) number: u64,
    pub(super) event: Event,
}

impl PartialEq for Queued {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

impl Eq for Queued {}

impl PartialOrd for Queued {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Queued {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.at, self.number).cmp(&(other.at, other.number))
    }
}

pub(super) fn name_of(machine: usize) -> &'static str {
    ["a", "b", "c", "d"][machine]
}

/// The random number generator `SplitMix64` (Steele, Lea and Flood: Fast splittable pseudorandom number generators,
/// 2014).
pub(super) struct Random(u64);

impl Random {
    pub(super) fn new(seed: u64) -> Self {
        Self(seed)
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub(super) fn within(&mut self, range: RangeInclusive<u64>) -> u64 {
        let (low, high) = range.into_inner();
        low + self.next() % (high - low + 1)
    }

    pub(super) fn index(&mut self, count: usize) -> usize {
        let last = u64::try_from(count - 1).unwrap();
        usize::try_from(self.within(0..=last)).unwrap()
    }

    /// Returns `true` once in `count` calls on average; never if `count` is 0.
    pub(super) fn one_in(&mut self, count: u64) -> bool {
        count > 0 && self.next().is_multiple_of(count)
    }
}
