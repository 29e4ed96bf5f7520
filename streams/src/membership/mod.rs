//! Group membership: which instances are alive, which one leads, and which owns which partition. All of it is computed
//! from the rows of two membership topics by pure code; only [`link`] talks to Kafka.
//!
//! Kafka itself guarantees that one owner writes a partition: each owner writes with a transactional id, and a fenced
//! producer cannot commit. The plan only says which instance should own a partition. Before a new owner starts, each
//! transactional id that may still write to the partition must be reported as closed by its instance, or be fenced. See
//! `docs/adr/0003-membership.md`.

use std::{collections::BTreeMap, time::Duration};

use common::schema::Capability;

use crate::store::OBJECT_LAYOUT;

pub mod assign;
pub(crate) mod catch_up;
pub(crate) mod controller;
pub(super) mod heartbeat;
pub mod lease;
pub mod link;
pub mod local;
mod planning;
mod rows;
#[cfg(test)]
mod sim;
#[cfg(test)]
mod tests;

pub use assign::AssignmentRules;
use lease::HeartbeatEcho;
pub use rows::{
    Assignment, InstanceId, InstanceRow, InstanceStatus, MembershipUpdate, Plan, PlanNumber,
    PlanRow, PossibleWriter, RestoreRow, TaskRow, VERSION,
};

/// Instance A counts instance B as absent when A has read this number of its own heartbeats from the topic, and no row
/// of B in between. So no instance becomes absent while the brokers are unavailable.
/// If B is far from Kafka, it asks for a higher number in `InstanceRow::suspected_after`.
pub const SUSPECTED_AFTER: u32 = 4;
/// The highest `InstanceRow::suspected_after`. It limits how long a takeover can be delayed.
pub const MAX_SUSPECTED_AFTER: u32 = 16;
/// Missed heartbeats after which another instance takes over leadership, unless the leader is very far from Kafka. A false
/// alarm costs one extra plan; a higher value delays the failover of the dead leader's partitions.
pub const LEADER_REPLACED_AFTER: u32 = SUSPECTED_AFTER - 1;
/// Missed heartbeats (one day) after which the row of an instance is removed, if the plan does not mention it.
pub const FORGOTTEN_AFTER: u32 = 216_000;

/// If a process that counts as replaced writes this number of further rows, it is the running process after all. A dead
/// process cannot write that many: at most two of its rows are in flight, a heartbeat and its last row.
const ALIVE_AFTER: u32 = 4;

/// The role that the current plan gives an instance for a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PartitionRole {
    /// The instance owns the partition since the plan with this number.
    Owner(PlanNumber),
    /// The instance follows the changelog, as a standby or to warm up.
    Follower,
}

/// What a new owner must do before it starts a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StartCondition {
    /// The new owner may start the partition.
    Now,
    /// Wait for a previous owner that is alive to close the partition, or for the next plan.
    Wait,
    /// Fence these transactional ids first.
    Fence(Vec<String>),
}

/// What this process knows about an instance of the group.
#[derive(Debug, Clone)]
pub struct Member {
    /// The instance's last row in the topic `instances`.
    pub row: InstanceRow,
    /// Changelog positions of the instance's running tasks, as of the heartbeat before the last one.
    earlier: BTreeMap<u32, i64>,
    /// Number of its own heartbeats that this process has read since the last row of the instance.
    silent_for: u32,
    /// The processes of the instance that were replaced, by incarnation. Each has the number of rows read from it since
    /// then.
    former: BTreeMap<String, u32>,
}

/// The state of the group, as read from the two membership topics.
#[derive(Debug)]
pub struct Cluster {
    me: InstanceId,
    incarnation: String,
    rules: AssignmentRules,
    grace_beats: u32,
    members: BTreeMap<InstanceId, Member>,
    plan: Option<Plan>,
    /// Version and number of the current plan, if this program cannot read it.
    newer: Option<(u32, PlanNumber)>,
    /// Was a plan of another generation read? Then the application was reset.
    reset: bool,
    /// Transactional ids of the previous process of this instance.
    former_ids: Vec<String>,
    announced: bool,
    /// Address of another running process with the id of this instance.
    rival: Option<String>,
    /// Number of the last heartbeat of this process that was read from the topic.
    beat: u64,
    /// That heartbeat, until the controller has taken it.
    returned: Option<HeartbeatEcho>,
}

impl Cluster {
    /// An empty state. `me` is the id of this instance, and `incarnation` identifies this process. If no other instance
    /// has a caught-up copy of a partition, an absent owner keeps the partition for `grace_beats` missed heartbeats.
    #[must_use]
    pub fn new(me: &str, incarnation: &str, rules: AssignmentRules, grace_beats: u32) -> Self {
        Self {
            me: me.to_owned(),
            incarnation: incarnation.to_owned(),
            rules,
            grace_beats,
            members: BTreeMap::new(),
            plan: None,
            newer: None,
            reset: false,
            former_ids: Vec::new(),
            announced: false,
            rival: None,
            beat: 0,
            returned: None,
        }
    }

    /// Handles a row of either topic.
    pub fn on_update(&mut self, update: MembershipUpdate) {
        match update {
            MembershipUpdate::Row(id, row) => self.on_row(&id, row),
            MembershipUpdate::Plan(plan) => self.on_plan(plan),
        }
    }

    /// Handles a row of the topic `instances`; `None` removes the instance.
    pub fn on_row(&mut self, instance: &str, row: Option<InstanceRow>) {
        let Some(row) = row else {
            self.members.remove(instance);
            return;
        };
        let member = self.members.get(instance);
        let is_former = member.is_some_and(|m| m.former.contains_key(&row.incarnation));
        if self.is_late(instance, &row) {
            return;
        }
        if instance == self.me {
            if row.incarnation == self.incarnation {
                self.announced = true;
                self.on_own_beat(&row);
            } else if !self.announced {
                self.former_ids.clone_from(&row.transactional_ids);
            } else if is_former {
                self.rival = Some(row.endpoint.clone());
            }
        }
        let mut former = BTreeMap::new();
        let mut earlier = BTreeMap::new();
        if let Some(before) = self.members.remove(instance) {
            former = before.former;
            if before.row.incarnation != row.incarnation {
                former.insert(before.row.incarnation, 0);
                former.remove(&row.incarnation);
            } else if before.row.beat == row.beat {
                earlier = before.earlier;
            } else {
                earlier = before.row.running_positions();
            }
        }
        let member = Member {
            row,
            earlier,
            silent_for: 0,
            former,
        };
        self.members.insert(instance.to_owned(), member);
    }

    /// Was this row written by a process that has been replaced? Such rows are ignored. If the first row of a dead
    /// process arrives after a row of the running one, the running process counts as replaced until it has written
    /// [`ALIVE_AFTER`] rows.
    fn is_late(&mut self, instance: &str, row: &InstanceRow) -> bool {
        if row.incarnation == self.incarnation {
            return false;
        }
        let member = self.members.get_mut(instance);
        let heard = member.and_then(|member| member.former.get_mut(&row.incarnation));
        heard.is_some_and(|heard| {
            *heard += 1;
            *heard < ALIVE_AFTER
        })
    }

    /// Handles a heartbeat of this instance. These heartbeats are the clock that decides when other instances are
    /// absent.
    fn on_own_beat(&mut self, row: &InstanceRow) {
        if row.beat <= self.beat {
            return;
        }
        self.beat = row.beat;
        self.returned = Some(HeartbeatEcho {
            sent: Duration::from_millis(row.sent_ms),
            suspected_after: row.suspected_after(),
        });
        for (id, member) in &mut self.members {
            if *id != self.me {
                member.silent_for = member.silent_for.saturating_add(1);
            }
        }
    }

    /// The address of another running process that has the id of this instance by mistake.
    #[must_use]
    pub fn rival(&self) -> Option<&str> {
        self.rival.as_deref()
    }

    /// The newest heartbeat of this process that was read since the last call.
    fn take_returned(&mut self) -> Option<HeartbeatEcho> {
        self.returned.take()
    }

    /// Is this the only instance of an application that wants no standbys?
    fn is_alone(&self) -> bool {
        self.rules.standbys == 0 && self.is_member() && self.running().count() == 1
    }

    /// Handles a row of the topic `plans`.
    pub fn on_plan(&mut self, row: PlanRow) {
        if let (Some(generation), Some(known)) = (row.generation(), &self.plan)
            && known.generation != generation
        {
            // Plan numbers restart with each generation, so they cannot be compared.
            self.reset = true;
            return;
        }
        if row.number() <= self.plan_number() {
            return;
        }
        match row {
            PlanRow::Known(plan) => {
                self.plan = Some(*plan);
                self.newer = None;
            }
            // The plan cannot be read, so this instance must not own any partition.
            PlanRow::Newer {
                version, number, ..
            } => self.newer = Some((version, number)),
        }
    }

    /// Was the application reset after this process read its first plan? Then its stores are obsolete, and it must end.
    #[must_use]
    pub fn is_reset(&self) -> bool {
        self.reset
    }

    /// Number of the current plan; 0 before the first plan.
    #[must_use]
    pub fn plan_number(&self) -> PlanNumber {
        let known = self.plan.as_ref().map_or(0, |plan| plan.number);
        self.newer.map_or(known, |(_, number)| number)
    }

    /// Version of the current plan, if this program is too old to read it.
    #[must_use]
    pub fn outdated_by(&self) -> Option<u32> {
        self.newer.map(|(version, _)| version)
    }

    /// The current plan.
    #[must_use]
    pub fn plan(&self) -> Option<&Plan> {
        self.plan.as_ref()
    }

    /// All instances with their last row, and whether they are alive.
    pub fn members(&self) -> impl Iterator<Item = (&InstanceId, &InstanceRow, bool)> {
        let known = self.members.iter();
        known.map(|(id, member)| (id, &member.row, self.is_present(id)))
    }

    /// Was a row of this process read from the topic?
    #[must_use]
    pub fn is_announced(&self) -> bool {
        self.announced
    }

    /// Transactional ids of the previous process of this instance.
    #[must_use]
    pub fn former_ids(&self) -> &[String] {
        &self.former_ids
    }

    /// Does `instance` count as alive, according to its heartbeats?
    #[must_use]
    pub fn is_present(&self, instance: &str) -> bool {
        self.is_heard_within(instance, InstanceRow::suspected_after)
    }

    fn is_heard_within(&self, instance: &str, within: impl Fn(&InstanceRow) -> u32) -> bool {
        self.members.get(instance).is_some_and(|member| {
            member.row.status == InstanceStatus::Present
                && (instance == self.me || member.silent_for < within(&member.row))
        })
    }

    /// The layout that this instance may write: that of the current plan.
    #[must_use]
    pub fn object_layout(&self) -> u8 {
        let planned = self.plan.as_ref().map(Plan::layout);
        planned.unwrap_or_else(|| self.next_layout())
    }

    /// The layout for the next plan: the lowest of all running instances, unless the current plan has a higher one.
    fn next_layout(&self) -> u8 {
        let layouts = self.running().map(|row| row.object_layout);
        let planned = self.plan.as_ref().map(Plan::layout);
        let least = planned.unwrap_or(0).max(Capability::PREVIOUS_LAYOUT);
        layouts.fold(OBJECT_LAYOUT, u8::min).max(least)
    }

    /// The rows of the instances that are [too old](InstanceRow::is_too_old), and have not left. They may have crashed.
    pub(crate) fn too_old(&self) -> BTreeMap<InstanceId, InstanceRow> {
        let rows = self.members().map(|(id, row, _)| (id, row));
        rows.filter(|(_, row)| row.status == InstanceStatus::Present && row.is_too_old())
            .map(|(id, row)| (id.clone(), row.clone()))
            .collect()
    }

    /// The rows of the instances that are present, or may come back after a crash.
    fn running(&self) -> impl Iterator<Item = &InstanceRow> {
        let back_within = |row: &InstanceRow| self.grace_beats.max(row.suspected_after());
        let members = self.members.iter();
        let running = members.filter(move |(id, _)| self.is_heard_within(id, back_within));
        running.map(|(_, member)| &member.row)
    }

    fn present(&self) -> BTreeMap<InstanceId, &InstanceRow> {
        let present = self.members.iter().filter(|(id, _)| self.is_present(id));
        present
            .map(|(id, member)| (id.clone(), &member.row))
            .collect()
    }

    /// The number of changelog records that an instance's store of `partition` is behind; `None` if it has no store.
    #[must_use]
    pub fn lag(&self, partition: u32, instance: &str) -> Option<i64> {
        let position = *self.members.get(instance)?.row.stores.get(&partition)?;
        Some((self.end(partition) - position).max(0))
    }

    /// Estimates the end of a changelog from the positions of all stores. For a running task, uses the position of the
    /// heartbeat before the last one, because the positions of standbys are up to one heartbeat old. Otherwise, a
    /// standby of a busy partition would never count as caught up.
    fn end(&self, partition: u32) -> i64 {
        let positions = self.members.values().map(|member| {
            let earlier = member.earlier.get(&partition);
            earlier.or_else(|| member.row.stores.get(&partition))
        });
        positions.flatten().max().copied().unwrap_or(0)
    }

    /// Does the current plan include this process?
    #[must_use]
    pub fn is_member(&self) -> bool {
        let plan = self.plan.as_ref();
        plan.and_then(|p| p.members.get(&self.me)) == Some(&self.incarnation)
    }

    /// The roles that the current plan gives this instance, by partition.
    #[must_use]
    pub fn roles(&self) -> BTreeMap<u32, PartitionRole> {
        if self.newer.is_some() || self.reset {
            return BTreeMap::new();
        }
        let tasks = self.plan.iter().flat_map(|p| (0u32..).zip(&p.tasks));
        tasks
            .filter_map(|(partition, task)| {
                let follows =
                    task.standbys.contains(&self.me) || task.warming_up.as_ref() == Some(&self.me);
                if task.owner.as_ref() == Some(&self.me) {
                    Some((partition, PartitionRole::Owner(task.since)))
                } else {
                    follows.then_some((partition, PartitionRole::Follower))
                }
            })
            .collect()
    }

    /// The transactional ids with which earlier owners may have written `partition`.
    #[must_use]
    pub fn earlier_writers(&self, partition: u32) -> Vec<String> {
        let plan = self.plan.as_ref();
        let Some(task) = plan.and_then(|plan| plan.tasks.get(partition as usize)) else {
            return Vec::new();
        };
        let is_current = |id: &InstanceId| *id == self.me || task.owner.as_ref() == Some(id);
        let earlier = task.writers.iter().filter(|w| !is_current(&w.instance));
        earlier.map(|w| w.transactional_id.clone()).collect()
    }

    /// What must happen before this instance may start `partition`. `fenced` has the transactional ids that this
    /// process has fenced, each with the number of the plan that was current then.
    #[must_use]
    pub fn start(&self, partition: u32, fenced: &BTreeMap<String, PlanNumber>) -> StartCondition {
        let Some(plan) = &self.plan else {
            return StartCondition::Wait;
        };
        let Some(task) = plan.tasks.get(partition as usize) else {
            return StartCondition::Wait;
        };
        // If the previous process of this instance had another number of workers, it wrote the partition with another
        // transactional id. Then wait for a plan that lists the id of this process.
        if !self.is_listed(partition, task) {
            return StartCondition::Wait;
        }
        let mut to_fence = Vec::new();
        let mut wait = false;
        for writer in &task.writers {
            let row = self.members.get(&writer.instance).map(|m| &m.row);
            // If the instance no longer has this id, its previous process had more workers, and one of them used the
            // id. The row of the running process says nothing about that id.
            let row = row.filter(|row| row.transactional_ids.contains(&writer.transactional_id));
            let is_own = writer.instance == self.me && row.is_some();
            let closed = row.is_some_and(|row| row.closed_for >= task.since);
            let was_fenced = fenced
                .get(&writer.transactional_id)
                .is_some_and(|at| *at >= task.since);
            // Own ids need no fence: this process fenced its previous process when it initialised its producers.
            if is_own || closed {
                continue;
            }
            // The leader may have moved the partition because this writer was absent. If the writer has returned since,
            // wait for it, even if it is fenced: it answers reads until it has read the plan and closed the partition.
            if row.is_some() && self.is_present(&writer.instance) {
                wait = true;
            } else if !was_fenced {
                to_fence.push(writer.transactional_id.clone());
            }
        }
        match (to_fence.is_empty(), wait) {
            (false, _) => StartCondition::Fence(to_fence),
            (true, true) => StartCondition::Wait,
            (true, false) => StartCondition::Now,
        }
    }

    /// Does the plan list the transactional id with which this process would write `partition`? If not, the next owner
    /// would not fence that id. The leader will soon write a plan that lists it, because this process is new.
    fn is_listed(&self, partition: u32, task: &Assignment) -> bool {
        let me = self.members.get(&self.me);
        me.filter(|me| me.row.incarnation == self.incarnation)
            .is_some_and(|me| {
                let own = me.row.writer_of(partition);
                task.writers.iter().any(|w| w.transactional_id == own)
            })
    }
}
