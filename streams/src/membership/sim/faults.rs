//! Fault injection. Each seed uses its own subset of the kinds of faults (swarm testing: Groce et al., 2012), so that
//! rare sequences of one kind are not hidden by the others.

use super::world::{Event, Random, World, name_of};
use crate::membership::controller::ControllerEvent as Message;

const WEEK: u64 = 7 * 24 * 60 * 60 * 1_000;

/// A kind of fault that occurs at a point in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Crash,
    Leave,
    Freeze,
    Disconnect,
    /// A machine cannot read the membership topics, but can write to them.
    StallReads,
    /// All machines lose their connection to Kafka.
    Outage,
    /// Kafka aborts a transaction that was open for too long.
    Timeout,
    /// Kafka forgets idle transactional ids. Half of the time, the clocks of all machines also move on by weeks.
    Quiet,
}

const KINDS: [Kind; 8] = [
    Kind::Crash,
    Kind::Leave,
    Kind::Freeze,
    Kind::Disconnect,
    Kind::StallReads,
    Kind::Outage,
    Kind::Timeout,
    Kind::Quiet,
];

/// The configuration of a run: the group, its timing and its faults. Times are in ms. Probabilities are "once in N",
/// and 0 means never.
#[derive(Debug)]
pub(super) struct Swarm {
    pub(super) machines: usize,
    pub(super) partitions: u32,
    pub(super) workers: u32,
    pub(super) other_workers: bool,
    /// Once in this number of process starts, on average, both membership topics are compacted first; 0 means never.
    pub(super) compact: u64,
    pub(super) standbys: usize,
    pub(super) acceptable_lag: i64,
    pub(super) grace_beats: u32,
    /// When the faults end, in ms.
    pub(super) quiet_at: u64,
    faults_every: u64,
    kinds: Vec<Kind>,
    /// The round trip between each machine and Kafka, without jitter.
    pub(super) round_trips: [u64; 4],
    /// For how long a quota holds up the answer to each row of the first machine.
    pub(super) quota: u64,
    pub(super) latency: u64,
    pub(super) markers: u64,
    pub(super) turn: u64,
    pub(super) fence: u64,
    pub(super) restore: u64,
    pub(super) start: u64,
    pub(super) commit_every: u64,
    /// One in this number of times, a task has nothing to commit; 0 means never.
    pub(super) idle: u64,
    pub(super) lose_rows: u64,
    pub(super) repeat_rows: u64,
    pub(super) repeat_fences: u64,
    pub(super) slow_net: u64,
    pub(super) partial_reads: u64,
    /// Maximum delay of plans after a partial read, in ms.
    pub(super) lag: u64,
    pub(super) abort: u64,
    pub(super) give_up: u64,
}

impl Swarm {
    pub(super) fn draw(random: &mut Random) -> Self {
        let kinds = KINDS.into_iter().filter(|_| random.one_in(2)).collect();
        let mut sometimes = |count: u64| if random.one_in(3) { count } else { 0 };
        let (lose_rows, repeat_rows, repeat_fences) = (sometimes(5), sometimes(5), sometimes(3));
        let (slow_net, partial_reads) = (sometimes(30), sometimes(3));
        let (abort, give_up) = (sometimes(10), sometimes(20));
        let (other_workers, compact) = (sometimes(1) == 1, sometimes(2));
        let round_trips = match random.index(4) {
            0 => [random.within(0..=500); 4],
            1 => [(); 4].map(|()| random.within(0..=500) * random.within(0..=1)),
            _ => [0; 4],
        };
        // Far from Kafka, the group needs longer to get into interesting states.
        let slowness = 1 + round_trips.iter().max().unwrap() / 200;
        let mut pick = |values: &[u64]| values[random.index(values.len())];
        Self {
            machines: usize::try_from(pick(&[1, 2, 2, 2, 3, 3, 3, 4])).unwrap(),
            partitions: u32::try_from(pick(&[1, 2, 3, 4, 6])).unwrap(),
            workers: u32::try_from(pick(&[1, 1, 2])).unwrap(),
            other_workers,
            compact,
            standbys: usize::try_from(pick(&[0, 0, 1, 2])).unwrap(),
            // Must be more than what is committed between two heartbeats; otherwise no standby ever counts as caught
            // up.
            acceptable_lag: i64::try_from(pick(&[15, 100])).unwrap(),
            grace_beats: u32::try_from(pick(&[0, 0, 5, 10])).unwrap(),
            round_trips,
            quota: pick(&[0, 0, 0, 0, 0, 0, 700, 2_000]),
            quiet_at: slowness * pick(&[2_000, 4_000, 6_000, 8_000]),
            faults_every: slowness * pick(&[300, 1_000, 2_000]),
            kinds,
            latency: pick(&[3, 8, 20]),
            markers: pick(&[3, 20, 150]),
            turn: pick(&[2, 20, 20, 300]),
            fence: pick(&[5, 50, 500, 2_000]),
            restore: pick(&[5, 50, 400]),
            start: pick(&[5, 200, 800]),
            commit_every: pick(&[150, 400, 800]),
            idle: 3,
            lose_rows,
            repeat_rows,
            repeat_fences,
            slow_net,
            partial_reads,
            lag: pick(&[30, 500, 1_500]),
            abort,
            give_up,
        }
    }

    /// Whether the run has no losses, delays and crashes. Then no producer needs to be fenced.
    pub(super) fn is_gentle(&self) -> bool {
        let gentle = self.kinds.iter().all(|kind| *kind == Kind::Leave);
        gentle
            && self.quota + self.lose_rows + self.slow_net + self.partial_reads + self.give_up == 0
    }

    /// Disables the random failures and shortens the longest delays, so that the group can recover.
    fn calm(&mut self) {
        self.idle = 0;
        self.lose_rows = 0;
        self.repeat_rows = 0;
        self.repeat_fences = 0;
        self.slow_net = 0;
        self.partial_reads = 0;
        self.abort = 0;
        self.give_up = 0;
        self.turn = self.turn.min(50);
        self.fence = self.fence.min(500);
        self.restore = self.restore.min(50);
    }
}

impl World {
    /// Schedules the start of each machine, the first fault and the first health check.
    pub(super) fn schedule_first_events(&mut self) {
        if self.is_traced() {
            let swarm = format!("{:?}", self.swarm);
            self.note(|| swarm);
        }
        for machine in 0..self.machines.len() {
            let delay = if self.random.one_in(3) {
                self.random.within(0..=self.swarm.quiet_at - 1)
            } else {
                self.random.within(0..=50)
            };
            self.schedule(delay, Event::Boot(machine));
        }
        let delay = self.random.within(1..=self.swarm.faults_every);
        self.schedule(delay, Event::Fault);
        self.schedule(self.swarm.quiet_at, Event::Look);
    }

    /// Schedules the start of the machine's next process, unless the machine is gone.
    pub(super) fn boot_later(&mut self, machine: usize) {
        if !self.machines[machine].gone {
            let longest = [50, 500, 4_000][self.random.index(3)];
            let delay = self.random.within(1..=longest);
            self.schedule(delay, Event::Boot(machine));
        }
    }

    pub(super) fn on_fault(&mut self) {
        if self.now >= self.swarm.quiet_at {
            return;
        }
        let delay = self.random.within(1..=self.swarm.faults_every);
        self.schedule(delay, Event::Fault);
        if self.swarm.kinds.is_empty() {
            return;
        }
        let kind = self.swarm.kinds[self.random.index(self.swarm.kinds.len())];
        // Choose a new machine only half of the time, so that faults often strike the same machine again.
        if self.random.one_in(2) {
            self.victim = self.random.index(self.machines.len());
        }
        let machine = self.victim;
        let left = self.swarm.quiet_at - self.now;
        let longest = [200, 3_000, 6_000][self.random.index(3)];
        let time = self.random.within(1..=longest).min(left);
        self.note(|| format!("FAULT: {kind:?} of {} for {time} ms", name_of(machine)));
        match kind {
            Kind::Crash => self.crash(machine),
            Kind::Leave => {
                let for_good = !self.is_last(machine) && self.random.one_in(6);
                let at = &mut self.machines[machine];
                if let Some(mut p) = at.process.take() {
                    if p.controller.is_running() {
                        at.gone |= for_good;
                        self.report(&mut p, Message::Stop);
                    }
                    self.machines[machine].process = Some(p);
                }
            }
            Kind::Freeze if !self.machines[machine].frozen => {
                self.machines[machine].frozen = true;
                self.schedule(time, Event::Thaw(machine));
            }
            Kind::Disconnect => self.disconnect(machine, time),
            Kind::StallReads if !self.machines[machine].reads_stalled => {
                self.machines[machine].reads_stalled = true;
                self.schedule(time, Event::Heal(machine));
            }
            Kind::Outage => {
                for machine in 0..self.machines.len() {
                    self.disconnect(machine, time);
                }
            }
            Kind::Timeout => {
                let open = self.kafka.open_ids();
                if !open.is_empty() {
                    let id = &open[self.random.index(open.len())];
                    self.abort(id, "it was open for too long");
                }
            }
            Kind::Quiet => {
                self.kafka.forget_ids();
                self.skipped += 3 * WEEK * self.random.within(0..=1);
            }
            Kind::StallReads | Kind::Freeze => {}
        }
    }

    fn crash(&mut self, machine: usize) {
        if self.machines[machine].process.take().is_none() {
            return;
        }
        if !self.is_last(machine) && self.random.one_in(6) {
            self.machines[machine].gone = true;
            self.note(|| format!("{} is gone and will not return", name_of(machine)));
        }
        self.boot_later(machine);
    }

    fn is_last(&self, machine: usize) -> bool {
        let mut others = (0..self.machines.len()).filter(|m| *m != machine);
        others.all(|m| self.machines[m].gone)
    }

    fn disconnect(&mut self, machine: usize, time: u64) {
        if !self.machines[machine].disconnected {
            self.machines[machine].disconnected = true;
            self.schedule(time, Event::Heal(machine));
        }
    }

    pub(super) fn faults_end(&mut self) {
        self.note(|| "the faults end".to_owned());
        self.swarm.calm();
    }
}
