//! The partitions of one instance: compares them with the plan and decides the next steps. Pure code.
//!
//! The caller executes the returned [`PartitionAction`]s and reports their results. The simulation in `sim` runs the same code
//! with delayed messages and suspended processes.

use std::collections::{BTreeMap, BTreeSet};

use super::{Cluster, PartitionRole, PlanNumber, StartCondition, TaskRow};

/// The state of a local partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PartitionPhase {
    /// The restorer follows the partition's changelog, as a standby or to warm up.
    Following,
    /// This instance is the new owner, but previous owners must close the partition or be fenced first. Until then, the
    /// restorer follows the changelog.
    Waiting,
    /// The restorer reads the last records of the changelog.
    Restoring,
    /// The store is complete, and the worker was asked to start the task.
    Opening,
    /// The task is running.
    Running,
    /// The restorer was asked to stop.
    Cancelling,
    /// The worker was asked to close the task.
    Closing,
}

/// A partition of which this instance has a store or a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalPartition {
    /// Number of the plan that made this instance the owner; 0 for a standby.
    pub since: PlanNumber,
    /// The state of the partition on this instance.
    pub phase: PartitionPhase,
}

/// A step for the caller to execute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PartitionAction {
    /// Open the store of a partition and follow its changelog.
    Follow(u32),
    /// Read the changelog to its end, then call [`LocalPartitions::on_restored`].
    Restore(u32),
    /// Stop following or restoring the partition, then call [`LocalPartitions::on_cancelled`].
    Cancel(u32),
    /// Commit and close the task, then call [`LocalPartitions::on_closed`].
    Close(u32),
    /// Fence a transactional id, then call [`LocalPartitions::on_fenced`] with this plan number.
    Fence(String, PlanNumber),
}

/// The state of all local partitions, workers and fences.
#[derive(Debug)]
pub struct LocalPartitions {
    workers: u32,
    partitions: BTreeMap<u32, LocalPartition>,
    /// Workers that accept orders.
    ready: BTreeSet<u32>,
    /// Fenced transactional ids, with the number of the plan that was current when fencing began.
    fenced: BTreeMap<String, PlanNumber>,
    fencing: BTreeSet<String>,
}

impl LocalPartitions {
    /// The initial state: no partitions, and `workers` workers that are starting.
    #[must_use]
    pub fn new(workers: u32) -> Self {
        Self {
            workers,
            partitions: BTreeMap::new(),
            ready: BTreeSet::new(),
            fenced: BTreeMap::new(),
            fencing: BTreeSet::new(),
        }
    }

    /// The partitions of which this instance has a store or a task.
    #[must_use]
    pub fn partitions(&self) -> &BTreeMap<u32, LocalPartition> {
        &self.partitions
    }

    /// Do all workers accept orders?
    #[must_use]
    pub fn all_ready(&self) -> bool {
        self.ready.len() == self.workers as usize
    }

    /// Is no worker ready? Then there is nothing to commit.
    #[must_use]
    pub fn none_ready(&self) -> bool {
        self.ready.is_empty()
    }

    /// Compares the local partitions with the current plan and returns the next steps.
    #[must_use]
    pub fn reconcile(&mut self, cluster: &Cluster) -> Vec<PartitionAction> {
        let roles = cluster.roles();
        let mut actions = Vec::new();
        for (partition, here) in &mut self.partitions {
            change(*partition, here, roles.get(partition), &mut actions);
        }
        for (partition, role) in roles {
            self.partitions.entry(partition).or_insert_with(|| {
                actions.push(PartitionAction::Follow(partition));
                new_partition(role)
            });
        }
        actions
    }

    /// Starts to restore the partitions in [`PartitionPhase::Waiting`] whose previous owners have closed them or are fenced.
    /// Requests fences where they are needed.
    #[must_use]
    pub fn begin(&mut self, cluster: &Cluster) -> Vec<PartitionAction> {
        let mut actions = Vec::new();
        for (partition, here) in &mut self.partitions {
            let is_ready = self.ready.contains(&worker_of(*partition, self.workers));
            if here.phase != PartitionPhase::Waiting || !is_ready {
                continue;
            }
            match cluster.start(*partition, &self.fenced) {
                StartCondition::Now => {
                    here.phase = PartitionPhase::Restoring;
                    actions.push(PartitionAction::Restore(*partition));
                }
                StartCondition::Wait => {}
                StartCondition::Fence(ids) => {
                    for id in ids {
                        if self.fencing.insert(id.clone()) {
                            actions.push(PartitionAction::Fence(id, cluster.plan_number()));
                        }
                    }
                }
            }
        }
        actions
    }

    /// Call this when a store is restored. Returns `true` if its task should be started, `false` if the restore was
    /// cancelled in the meantime.
    #[must_use]
    pub fn on_restored(&mut self, partition: u32) -> bool {
        match self.partitions.get_mut(&partition) {
            Some(here) if here.phase == PartitionPhase::Restoring => {
                here.phase = PartitionPhase::Opening;
                true
            }
            _ => false,
        }
    }

    /// Call this when the restorer has stopped working on a partition.
    pub fn on_cancelled(&mut self, partition: u32) {
        self.partitions.remove(&partition);
    }

    /// Call this when a task is running.
    pub fn on_running(&mut self, partition: u32) {
        if let Some(here) = self.partitions.get_mut(&partition)
            && here.phase == PartitionPhase::Opening
        {
            here.phase = PartitionPhase::Running;
        }
    }

    /// Call this when a task is closed.
    pub fn on_closed(&mut self, partition: u32) {
        self.partitions.remove(&partition);
    }

    /// Call this when a transactional id is fenced. `plan` is the number in [`PartitionAction::Fence`].
    pub fn on_fenced(&mut self, id: String, plan: PlanNumber) {
        self.fencing.remove(&id);
        self.fenced.insert(id, plan);
    }

    /// All transactional ids that this process has fenced.
    pub fn fenced(&self) -> impl Iterator<Item = &String> {
        self.fenced.keys()
    }

    /// Call this when a worker accepts orders, and the plans were read to their end since it initialised its producer.
    pub fn on_ready(&mut self, worker: u32) {
        self.ready.insert(worker);
    }

    /// Call this when a worker has ended, and with it all its tasks. Returns the next steps.
    #[must_use]
    pub fn on_worker_ended(&mut self, worker: u32) -> Vec<PartitionAction> {
        self.ready.remove(&worker);
        let workers = self.workers;
        let mut actions = Vec::new();
        self.partitions.retain(|partition, here| {
            if worker_of(*partition, workers) != worker {
                return true;
            }
            if here.phase == PartitionPhase::Restoring {
                here.phase = PartitionPhase::Cancelling;
                actions.push(PartitionAction::Cancel(*partition));
            }
            !here.writes()
        });
        actions
    }

    /// Number of the current plan, if this instance has closed all partitions that the plan gives to others; otherwise
    /// `None`. Also `None` until all workers have initialised their producers, because the previous process of this
    /// instance may still be writing.
    #[must_use]
    pub fn closed_for(&self, cluster: &Cluster) -> Option<PlanNumber> {
        let closed = self.lost(cluster).next().is_none();
        (closed && self.all_ready()).then(|| cluster.plan_number())
    }

    /// Does the current plan give this instance all partitions that a worker can write to?
    pub(super) fn owns_tasks_of(&self, worker: u32, cluster: &Cluster) -> bool {
        let mut lost = self.lost(cluster);
        lost.all(|partition| worker_of(partition, self.workers) != worker)
    }

    /// The partitions that a worker can still write to, although a plan has taken them away.
    fn lost(&self, cluster: &Cluster) -> impl Iterator<Item = u32> {
        let roles = cluster.roles();
        let lost = self.partitions.iter().filter(move |(partition, here)| {
            here.writes() && roles.get(partition) != Some(&PartitionRole::Owner(here.since))
        });
        lost.map(|(partition, _)| *partition)
    }

    /// The partitions that this instance owns, as announced in its row.
    #[must_use]
    pub fn tasks(&self) -> BTreeMap<u32, TaskRow> {
        let owned = self.partitions.iter().filter(|(_, here)| here.since > 0);
        owned
            .map(|(partition, here)| {
                let running = here.phase == PartitionPhase::Running;
                let since = here.since;
                (*partition, TaskRow { since, running })
            })
            .collect()
    }
}

impl LocalPartition {
    /// Can the worker still write to the partition?
    #[must_use]
    pub fn writes(&self) -> bool {
        matches!(
            self.phase,
            PartitionPhase::Opening | PartitionPhase::Running | PartitionPhase::Closing
        )
    }
}

fn new_partition(role: PartitionRole) -> LocalPartition {
    match role {
        PartitionRole::Owner(since) => LocalPartition {
            since,
            phase: PartitionPhase::Waiting,
        },
        PartitionRole::Follower => LocalPartition {
            since: 0,
            phase: PartitionPhase::Following,
        },
    }
}

/// Moves one partition one step towards its role in the plan. The next step follows when this one is reported as done.
fn change(
    partition: u32,
    here: &mut LocalPartition,
    role: Option<&PartitionRole>,
    actions: &mut Vec<PartitionAction>,
) {
    let fits = role == Some(&PartitionRole::Owner(here.since));
    match here.phase {
        PartitionPhase::Following | PartitionPhase::Waiting => match role {
            Some(role) if *here != new_partition(*role) => *here = new_partition(*role),
            Some(_) => {}
            None => {
                here.phase = PartitionPhase::Cancelling;
                actions.push(PartitionAction::Cancel(partition));
            }
        },
        PartitionPhase::Restoring if !fits => {
            here.phase = PartitionPhase::Cancelling;
            actions.push(PartitionAction::Cancel(partition));
        }
        PartitionPhase::Opening | PartitionPhase::Running if !fits => {
            here.phase = PartitionPhase::Closing;
            actions.push(PartitionAction::Close(partition));
        }
        _ => {}
    }
}

/// The worker that processes a partition.
#[must_use]
pub fn worker_of(partition: u32, workers: u32) -> u32 {
    partition % workers.max(1)
}
