//! Generates the reports of simulated agents. The same settings, seed and times give the same reports.
//!
//! Time is divided into slots. In each slot, one agent reports on one object. The pairs of agent and object take turns
//! in a shuffled order. A report that was delayed or is repeated takes the slot in which it is due.

use std::{collections::BTreeMap, time::Duration};

use rand::{RngExt as _, SeedableRng as _, rngs::Xoshiro256PlusPlus};

use crate::waves::{Attack, Sky, Waves, millis};

/// Maximum delay of a report, as a number of slots.
const MAX_DELAY: u64 = 10_000;
/// Values of `attack_kind` in reports of an attack.
const KINDS: [&str; 3] = ["http-flood", "syn-flood", "credential-stuffing"];

/// How many simulated agents and objects there are, and how they behave.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Number of agents, at least 1.
    pub agents: usize,
    /// Names of the objects, at least one.
    pub objects: Vec<String>,
    /// Random attacks, which come in waves.
    pub waves: Waves,
    /// Attacks that the user has asked for. The number is the index of the object in `objects`.
    pub attacks: Vec<(usize, Attack)>,
    /// Time between the first and the last agent that notices the beginning or the end of an attack.
    pub ramp_up: Duration,
    /// Probability that an honest agent sees an attack where there is none.
    pub false_positives: f64,
    /// Number of agents that stop reporting at `silent_after`. They are the last ones by number.
    pub silent: usize,
    /// Time from the start until the `silent` agents stop reporting.
    pub silent_after: Duration,
    /// Number of agents that report the opposite of what they see. Their numbers are directly before those of the
    /// silent agents.
    pub lying: usize,
    /// Probability that a report is delayed, so that later reports arrive first.
    pub reordered: f64,
    /// Probability that a report is sent again, byte for byte.
    pub repeated: f64,
    /// Maximum number of reports, including repeated ones; `None` for no limit.
    pub count: Option<u64>,
    /// Duration of the run; `None` for no limit.
    pub duration: Option<Duration>,
    /// Sequence number of the first report of each agent.
    pub first_sequence: i64,
}

/// What an agent sees at an object. A [`Profile`](crate::profile::Profile) turns it into a report of the scenario.
#[derive(Debug, Clone, PartialEq)]
pub struct Observation {
    /// Id of the object.
    pub object_id: String,
    /// Id of the agent.
    pub agent_id: String,
    /// Does the agent see trouble, such as an attack?
    pub sees_trouble: bool,
    /// When the agent made the observation, in ms since 1970.
    pub observed_at_ms: i64,
    /// Number that grows with each observation of the agent.
    pub sequence: i64,
    /// Kind of the attack, such as `http-flood`.
    pub attack_kind: Option<String>,
    /// The rate that the agent measures, in requests per second.
    pub rate: f64,
}

/// What happens in a slot. Each slot belongs to one agent and one object.
#[derive(Debug, Clone, PartialEq)]
pub enum Slot {
    /// The program must send this report.
    Report(Observation),
    /// Nothing is sent, because the agent of this slot has fallen silent.
    Silence,
    /// The run is over.
    End,
}

/// Generates reports, slot by slot.
#[derive(Debug)]
pub struct Generator {
    settings: Settings,
    start_ms: i64,
    sky: Sky,
    rng: Xoshiro256PlusPlus,
    agents: Vec<Agent>,
    /// Number of pairs of agent and object. It has no common divisor with `stride`, the step from one pair to the next,
    /// so that all pairs get a turn.
    pairs: u64,
    stride: u64,
    turn: u64,
    slot: u64,
    sent: u64,
    /// Delayed and repeated reports, ordered by the slot in which they are due.
    delayed: BTreeMap<(u64, u64), Observation>,
}

#[derive(Debug)]
struct Agent {
    id: String,
    sequence: i64,
    /// Time from the beginning or end of an attack until this agent notices it.
    lag_ms: i64,
    silent: bool,
    lying: bool,
    alarming: bool,
}

impl Generator {
    /// Creates a generator. `start_ms` is the start of the simulation, in ms since 1970. If the arguments and the times
    /// passed to [`Self::slot`] are the same, the reports are the same.
    #[must_use]
    pub fn new(settings: Settings, seed: u64, start_ms: i64) -> Self {
        let pairs = (settings.agents as u64 * settings.objects.len() as u64).max(1);
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        Self {
            sky: Sky::new(
                settings.waves.clone(),
                settings.objects.len(),
                seed,
                &settings.attacks,
            ),
            agents: agents(&settings),
            pairs,
            stride: coprime(rng.random_range(0..pairs), pairs),
            turn: 0,
            slot: 0,
            sent: 0,
            delayed: BTreeMap::new(),
            start_ms,
            rng,
            settings,
        }
    }

    /// Lets `count` agents always report trouble. They are the last ones by number that are neither silent nor lying.
    #[must_use]
    pub fn with_alarming(mut self, count: usize) -> Self {
        let honest = self.agents.iter_mut().filter(|a| !a.silent && !a.lying);
        for agent in honest.rev().take(count) {
            agent.alarming = true;
        }
        self
    }

    /// Returns what happens in the next slot. `now_ms` is the time of the slot, in ms since 1970. It must never
    /// decrease.
    pub fn slot(&mut self, now_ms: i64) -> Slot {
        let delayed = self.delayed.len() as u64;
        let room = self
            .settings
            .count
            .map_or(u64::MAX, |count| count - self.sent);
        let t_ms = now_ms - self.start_ms;
        let over = self
            .settings
            .duration
            .is_some_and(|end| t_ms >= millis(end));
        let nobody = self.agents.iter().all(|agent| self.is_silent(agent, t_ms));
        if over || nobody || delayed >= room {
            return match self.delayed.pop_first() {
                Some((_, report)) if room > 0 => self.send(report),
                _ => Slot::End,
            };
        }
        self.slot += 1;
        if let Some(entry) = self.delayed.first_entry()
            && entry.key().0 <= self.slot
        {
            let report = entry.remove();
            return self.send(report);
        }
        // In each slot, at most one report is delayed and one repeated, and only if both still fit into `count`.
        let may_delay = room - delayed > 3;
        let mut report = self.take_turn(now_ms);
        if may_delay && report.is_some() && self.rng.random_bool(self.settings.reordered) {
            self.delay(report.take());
            report = self.take_turn(now_ms);
        }
        let Some(report) = report else {
            return Slot::Silence;
        };
        if may_delay && self.rng.random_bool(self.settings.repeated) {
            self.delay(Some(report.clone()));
        }
        self.send(report)
    }

    fn send(&mut self, report: Observation) -> Slot {
        self.sent += 1;
        Slot::Report(report)
    }

    fn delay(&mut self, report: Option<Observation>) {
        let longest = (2 * self.pairs).clamp(2, MAX_DELAY);
        let due = self.slot + self.rng.random_range(1..=longest);
        if let Some(report) = report {
            self.delayed.insert((due, self.turn), report);
        }
    }

    fn is_silent(&self, agent: &Agent, t_ms: i64) -> bool {
        agent.silent && t_ms >= millis(self.settings.silent_after)
    }

    /// Returns the report of the next pair of agent and object; `None` if the agent has fallen silent.
    fn take_turn(&mut self, now_ms: i64) -> Option<Observation> {
        // Multiply with 128 bits, because the product may not fit into 64.
        let pair = u128::from(self.turn) * u128::from(self.stride) % u128::from(self.pairs);
        self.turn += 1;
        let pair = usize::try_from(pair).unwrap_or_default();
        let (object, index) = (pair / self.agents.len(), pair % self.agents.len());
        let t_ms = now_ms - self.start_ms;
        if self.is_silent(&self.agents[index], t_ms) {
            return None;
        }
        let agent = &mut self.agents[index];
        let attacked = self.sky.attacked(object, t_ms - agent.lag_ms);
        let sees = if agent.lying {
            !attacked
        } else {
            agent.alarming || attacked || self.rng.random_bool(self.settings.false_positives)
        };
        let sequence = agent.sequence;
        agent.sequence += 1;
        let (kind, rate) = if sees {
            let kind = KINDS[object % KINDS.len()].to_owned();
            (Some(kind), self.rng.random_range(5_000.0..20_000.0))
        } else {
            (None, self.rng.random_range(20.0..200.0))
        };
        Some(Observation {
            object_id: self.settings.objects[object].clone(),
            agent_id: agent.id.clone(),
            sees_trouble: sees,
            observed_at_ms: now_ms,
            sequence,
            attack_kind: kind,
            rate: f64::round(rate),
        })
    }
}

/// Creates the agents. Agent 1 notices attacks first. The last ones by number fall silent, and those directly before
/// them lie.
fn agents(settings: &Settings) -> Vec<Agent> {
    let all = settings.agents;
    let width = all.to_string().len().max(2);
    let talking = all.saturating_sub(settings.silent);
    let honest = talking.saturating_sub(settings.lying);
    let step = settings.ramp_up.as_secs_f64() / (all.max(2) - 1) as f64;
    (0..all)
        .map(|index| Agent {
            id: format!("agent-{:0width$}", index + 1),
            sequence: settings.first_sequence,
            lag_ms: millis(Duration::from_secs_f64(step * index as f64)),
            silent: index >= talking,
            lying: (honest..talking).contains(&index),
            alarming: false,
        })
        .collect()
}

/// Returns the first number from `from` on that has no common divisor with `n`.
fn coprime(from: u64, n: u64) -> u64 {
    let gcd = |mut a: u64, mut b: u64| {
        while b != 0 {
            (a, b) = (b, a % b);
        }
        a
    };
    (from.max(1)..).find(|c| gcd(*c, n) == 1).unwrap_or(1)
}

/// A report with the time at which it must be sent.
#[derive(Debug, Clone, PartialEq)]
pub struct Timed {
    /// When to send the report, as time since the start.
    pub due: Duration,
    /// The report to send.
    pub report: Observation,
}

/// Iterates over the reports of a generator at a fixed rate.
#[derive(Debug)]
pub struct Paced {
    generator: Generator,
    rate: f64,
    slot: u64,
}

impl Paced {
    /// Iterates over the reports of `generator`. `rate` is the number of slots per second, and must be above 0.
    #[must_use]
    pub fn new(generator: Generator, rate: f64) -> Self {
        Self {
            generator,
            rate,
            slot: 0,
        }
    }
}

impl Iterator for Paced {
    type Item = Timed;

    fn next(&mut self) -> Option<Timed> {
        loop {
            let seconds = self.slot as f64 / self.rate;
            let due = Duration::try_from_secs_f64(seconds).ok()?;
            self.slot += 1;
            match self.generator.slot(self.generator.start_ms + millis(due)) {
                Slot::Report(report) => return Some(Timed { due, report }),
                Slot::Silence => {}
                Slot::End => return None,
            }
        }
    }
}

#[cfg(test)]
mod tests;
