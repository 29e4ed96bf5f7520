//! Checks the rules: safety at every commit, and progress after the faults have ended.

use super::{
    kafka::Piece,
    process::Process,
    world::{Event, Sender, World, name_of},
};
use crate::membership::{InstanceRow, Plan, local::PartitionPhase};

/// Time between two checks whether the group is healthy, in ms.
const LOOK: u64 = 100;
/// How long the group must stay healthy before the run ends, in ms. Far from Kafka, 8 round trips are added.
const STABLE: u64 = 2_000;
/// Maximum time from the end of the faults until the group is healthy, in ms. It includes waiting for absent owners,
/// restoring stores and repeated elections. Far from Kafka, 40 round trips are added.
const RECOVERED: u64 = 15_000;
/// Maximum number of plans after the end of the faults.
const PLANS: usize = 16;

/// When the group became healthy, and the number of plans from the end of the faults until then.
#[derive(Clone, Copy)]
pub(super) struct Healthy {
    since: u64,
    plans: usize,
}

impl World {
    pub(super) fn look(&mut self) {
        if self.now == self.swarm.quiet_at {
            self.faults_end();
            self.tally.plans_after = self.tally.plans;
        }
        let after = self.now - self.swarm.quiet_at;
        let plans = self.tally.plans - self.tally.plans_after;
        let slowest = self.swarm.round_trips.iter().max().unwrap() + self.swarm.quota;
        let wrong = self.what_is_wrong();
        let was = self.healthy.filter(|healthy| healthy.plans == plans);
        match (wrong, was) {
            (None, Some(healthy)) if self.now >= healthy.since + STABLE + 8 * slowest => {
                self.tally.plans_after = plans;
                return self.finish();
            }
            (None, Some(_)) => {}
            (None, None) => {
                self.note(|| "the group is healthy".to_owned());
                let since = self.now;
                self.healthy = Some(Healthy { since, plans });
                self.tally.recovery_ms = after;
                for partition in &mut self.kafka.partitions {
                    partition.before = partition.decided;
                }
            }
            (Some(reason), _) if after >= RECOVERED + 40 * slowest => {
                self.violation = Some(format!("no progress: {reason}"));
            }
            // The group is not healthy any more, because an effect of the faults has arrived late, for example a slow
            // fence.
            (Some(_), _) => self.healthy = None,
        }
        if plans > PLANS {
            self.violation = Some(format!("the plans do not settle: {plans} of them"));
        }
        self.schedule(LOOK, Event::Look);
    }

    /// Ends the run. Each partition must have made progress since the group became healthy.
    fn finish(&mut self) {
        self.done = true;
        let stuck = (0..).zip(&self.kafka.partitions);
        let mut stuck = stuck.filter(|(_, partition)| partition.decided == partition.before);
        if let Some((number, _)) = stuck.next() {
            self.violation = Some(format!("partition {number} makes no progress"));
        }
    }

    fn what_is_wrong(&self) -> Option<String> {
        let mut running: Vec<&Process> = Vec::new();
        for (machine, at) in self.machines.iter().enumerate() {
            match &at.process {
                Some(p) if p.controller.is_running() => running.push(p),
                None if at.gone => {}
                _ => return Some(format!("{} is not running", name_of(machine))),
            }
        }
        let first = running.first().and_then(|p| p.controller.cluster().plan());
        let Some(plan) = first else {
            return Some("there is no plan".into());
        };
        if running
            .iter()
            .any(|p| p.controller.cluster().plan() != Some(plan))
        {
            return Some("the instances know different plans".into());
        }
        if plan.members.len() != running.len() {
            return Some(format!("the members are {:?}", plan.members));
        }
        let wrong = running
            .iter()
            .find_map(|p| self.what_is_wrong_at(p, plan, &running));
        wrong.or_else(|| self.imbalance(plan, running.len()))
    }

    fn what_is_wrong_at(&self, p: &Process, plan: &Plan, running: &[&Process]) -> Option<String> {
        let name = name_of(p.machine);
        if !p.controller.cluster().is_member() || !p.controller.local().all_ready() {
            return Some(format!(
                "{name} is not in the plan, or a worker is not ready"
            ));
        }
        if self.clock() >= p.lease {
            return Some(format!("{name} answers no reads"));
        }
        for (number, task) in (0..).zip(&plan.tasks) {
            let owns = task.owner.as_deref() == Some(name);
            let follows = task.standbys.iter().any(|standby| standby == name);
            let here = p
                .controller
                .local()
                .partitions()
                .get(&number)
                .map(|here| here.phase);
            let expected = match (owns, follows) {
                (true, _) => Some(PartitionPhase::Running),
                (false, true) => Some(PartitionPhase::Following),
                (false, false) => None,
            };
            let runs = p.workers.values().any(|w| w.tasks.contains_key(&number));
            if here != expected || runs != owns || follows != p.restorer.follows(number) {
                return Some(format!(
                    "{name} has partition {number} as {here:?}, not {expected:?}"
                ));
            }
            if task.standbys.len() != self.swarm.standbys.min(running.len() - 1) {
                return Some(format!("partition {number} lacks standbys"));
            }
            let owner = |p: &&Process| task.owner.as_deref() == Some(name_of(p.machine));
            if !running.iter().any(owner) {
                return Some(format!("partition {number} has no running owner"));
            }
            if task.warming_up.is_some() {
                return Some(format!("partition {number} is warming up"));
            }
        }
        None
    }

    fn imbalance(&self, plan: &Plan, running: usize) -> Option<String> {
        let members = plan.members.keys();
        let loads = members.map(|m| {
            plan.tasks
                .iter()
                .filter(|t| t.owner.as_ref() == Some(m))
                .count()
        });
        let most = plan.tasks.len().div_ceil(running);
        let least = plan.tasks.len() / running;
        let uneven = loads.clone().any(|load| load > most || load < least);
        uneven.then(|| format!("the loads are {:?}", loads.collect::<Vec<_>>()))
    }

    /// Checks the invariants: a commit continues exactly where the partition's last commit ended, and the newest plan
    /// lists its writer.
    pub(super) fn decide(&mut self, from: &Sender, id: &str, epoch: u32, pieces: &[Piece]) {
        let who = || format!("{from} with epoch {epoch} of {id}");
        self.note(|| {
            let pieces = pieces.iter().map(|p| (p.partition, p.changelog));
            let pieces: Vec<_> = pieces.collect();
            format!("{} commits (partition, changelog) {pieces:?}", who())
        });
        for piece in pieces {
            self.tally.commits += 1;
            let partition = &mut self.kafka.partitions[piece.partition as usize];
            if piece.changelog != partition.decided {
                let last = partition.last.as_ref();
                let last = last.map(|(last, epoch)| format!("{last} with epoch {epoch}"));
                let violation = format!(
                    "two histories: {} commits {piece:?}, but {} committed up to {}",
                    who(),
                    last.unwrap_or_default(),
                    partition.decided
                );
                self.violation.get_or_insert(violation);
            }
            partition.decided += 1;
            partition.last = Some((from.clone(), epoch));
            self.check_reads(from, piece.partition);
            let plan = self.kafka.newest.as_ref();
            let task = plan.and_then(|plan| plan.tasks.get(piece.partition as usize));
            let writers = task.map_or(&[][..], |task| &task.writers);
            if !writers.iter().any(|w| w.transactional_id == id) {
                let violation = format!(
                    "{} commits to partition {}, of which the writers are {writers:?}",
                    who(),
                    piece.partition
                );
                self.violation.get_or_insert(violation);
            }
        }
    }

    /// Checks that no other instance would answer a read of this partition from its store, which is outdated from now
    /// on.
    fn check_reads(&mut self, from: &Sender, partition: u32) {
        let clock = self.clock();
        let answers = |p: &&Process| {
            let here = p.controller.local().partitions().get(&partition);
            p.machine != from.machine
                && p.controller.is_running()
                && clock < p.lease
                && here.is_some_and(|here| {
                    matches!(
                        here.phase,
                        PartitionPhase::Opening | PartitionPhase::Running
                    )
                })
        };
        let mut processes = self.machines.iter().filter_map(|m| m.process.as_deref());
        if let Some(other) = processes.find(answers) {
            let (reader, since) = (name_of(other.machine), self.now);
            let violation = format!(
                "old reads: {from} commits to partition {partition} at {since}, and {reader} still answers"
            );
            self.violation.get_or_insert(violation);
        }
    }

    /// Checks that a leader whose producer Kafka has forgotten does not wait: a takeover may need its plan.
    pub(super) fn check_applies_again(&mut self, p: &Process) {
        if p.controller.is_running()
            && p.controller.cluster().should_take_lead()
            && !p.election.busy
        {
            let violation = format!("{} does not apply for leadership again", name_of(p.machine));
            self.violation.get_or_insert(violation);
        }
    }

    pub(super) fn decide_plan(&mut self, from: &Sender, plan: &Plan) {
        let before = self.kafka.newest.as_ref();
        let owner = |p: usize| before.and_then(|b| b.tasks.get(p)).map(|t| &t.owner);
        let moved = (plan.tasks.iter().enumerate()).filter(|(p, t)| owner(*p) != Some(&t.owner));
        self.tally.moves += moved.count();
        self.tally.plans += 1;
        self.note(|| {
            let tasks = plan.tasks.iter().zip(0..).map(|(t, p)| {
                let writers: Vec<_> = t.writers.iter().map(|w| &w.transactional_id[..]).collect();
                let owner = t.owner.as_deref().unwrap_or("no owner");
                let (since, standbys, next) = (t.since, &t.standbys, &t.warming_up);
                format!("{p}: {owner} since {since}, standbys {standbys:?}, next {next:?}, writers {writers:?}")
            });
            let tasks = tasks.collect::<Vec<_>>().join("\n             ");
            format!("{from} commits plan {} for {:?}\n             {tasks}", plan.number, plan.members)
        });
        if !self.kafka.numbers.insert(plan.number) {
            let violation = format!("{from} commits another plan {}", plan.number);
            self.violation.get_or_insert(violation);
        }
        self.kafka.newest = Some(plan.clone());
    }

    /// Adds a row to the trace, unless it is only a heartbeat.
    pub(super) fn note_row(&mut self, from: &Sender, row: &InstanceRow) {
        if !self.is_traced() {
            return;
        }
        let mut rows = self.kafka.rows.iter().rev();
        let last = rows.find(|(machine, _)| *machine == from.machine);
        let what = |row: &InstanceRow| {
            let tasks: Vec<_> = row
                .tasks
                .iter()
                .map(|(p, t)| (*p, t.since, t.running))
                .collect();
            (row.incarnation.clone(), row.status, row.closed_for, tasks)
        };
        let new = what(row);
        if last.and_then(|(_, row)| row.as_ref()).map(what).as_ref() != Some(&new) {
            let (incarnation, status, closed_for, tasks) = new;
            self.note(|| {
                format!(
                    "row of {incarnation}: {status:?}, closed for {closed_for}, tasks {tasks:?}"
                )
            });
        }
    }
}
