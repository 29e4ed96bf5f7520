//! Which instance leads, and how the leader makes plans.

use std::collections::BTreeMap;

use super::{
    Assignment, Cluster, InstanceId, InstanceRow, LEADER_REPLACED_AFTER, Plan, PlanNumber,
    PossibleWriter, VERSION,
    assign::{self, Candidate, CurrentPlacement, Placement},
};

impl Cluster {
    /// Should this instance apply for leadership? If the leader is absent, one instance applies: the first present one
    /// that has the layout of the current plan.
    #[must_use]
    pub fn should_take_lead(&self) -> bool {
        if !self.is_announced() || self.newer.is_some() || self.reset {
            return false;
        }
        if let Some(plan) = &self.plan
            && plan.leader != self.me
            && self.is_heard_within(&plan.leader, leader_replaced_after)
        {
            return false;
        }
        // If this instance was the leader before it restarted, it applies again.
        let mine = self.plan.as_ref().is_some_and(|p| p.leader == self.me);
        let layout = self.next_layout();
        let mut able = self.members.iter().filter(|(id, member)| {
            member.row.object_layout >= layout && self.is_heard_within(id, leader_replaced_after)
        });
        mine || able.next().is_some_and(|(first, _)| *first == self.me)
    }

    /// Has the leader of the current plan missed enough heartbeats to be replaced, but too few to count as absent?
    pub(super) fn is_leader_in_doubt(&self) -> bool {
        self.plan.as_ref().is_some_and(|plan| {
            self.is_present(&plan.leader)
                && !self.is_heard_within(&plan.leader, leader_replaced_after)
        })
    }

    /// Does the current plan name another process as the leader?
    #[must_use]
    pub fn is_led_by_another(&self) -> bool {
        self.plan
            .as_ref()
            .is_some_and(|p| p.leader_incarnation != self.incarnation)
    }

    /// The next plan, to be written by the leader; `None` if the current plan still fits the present instances.
    #[must_use]
    pub fn next_plan(&self, partitions: u32) -> Option<Plan> {
        if self.newer.is_some() || self.reset {
            return None;
        }
        let (present, layout) = (self.present(), self.next_layout());
        let able: BTreeMap<&InstanceId, &InstanceRow> = present
            .iter()
            .filter(|(_, row)| row.version <= VERSION && !row.transactional_ids.is_empty())
            .filter(|(_, row)| row.object_layout >= layout)
            .map(|(id, row)| (id, *row))
            .collect();
        let members: BTreeMap<InstanceId, String> = able
            .iter()
            .map(|(id, row)| ((*id).clone(), row.incarnation.clone()))
            .collect();
        let candidates = able.iter().map(|(id, row)| ((*id).clone(), candidate(row)));
        let tasks = self.plan.as_ref().map_or(&[][..], |p| &p.tasks[..]);
        let before: Vec<CurrentPlacement> = (0..partitions)
            .map(|partition| self.before(partition, tasks.get(partition as usize)))
            .collect();
        let shares = assign::assign(&candidates.collect(), &before, self.rules);
        let is_unchanged = before.iter().map(|b| &b.share).eq(&shares);
        if let Some(plan) = &self.plan
            && plan.members == members
            && plan.layout() == layout
            && plan.tasks.len() == partitions as usize
            && is_unchanged
            && !self.is_led_by_another()
        {
            return None;
        }
        let number = self.plan_number() + 1;
        let tasks = (0..partitions)
            .zip(shares)
            .map(|(partition, share)| {
                let before = tasks.get(partition as usize);
                self.assignment(partition, share, before, number, &able)
            })
            .collect();
        Some(Plan {
            version: Plan::version_for(layout),
            number,
            generation: self
                .plan
                .as_ref()
                .map_or_else(|| self.incarnation.clone(), |plan| plan.generation.clone()),
            leader: self.me.clone(),
            leader_incarnation: self.incarnation.clone(),
            members,
            tasks,
        })
    }

    fn before(&self, partition: u32, task: Option<&Assignment>) -> CurrentPlacement {
        let end = self.end(partition);
        let Some(task) = task else {
            return CurrentPlacement {
                end,
                ..CurrentPlacement::default()
            };
        };
        let owner = task
            .owner
            .as_ref()
            .and_then(|owner| self.members.get(owner));
        CurrentPlacement {
            share: Placement {
                owner: task.owner.clone(),
                standbys: task.standbys.clone(),
                warming_up: task.warming_up.clone(),
            },
            end,
            expected_back: owner.is_some_and(|owner| owner.silent_for < self.grace_beats),
        }
    }

    pub(super) fn assignment(
        &self,
        partition: u32,
        share: Placement,
        before: Option<&Assignment>,
        number: PlanNumber,
        able: &BTreeMap<&InstanceId, &InstanceRow>,
    ) -> Assignment {
        let owner = share.owner;
        let mut writers = before.map_or_else(Vec::new, |b| b.writers.clone());
        if let Some(before) = before
            && let Some(confirmed) = self.confirmed_writer(partition, before)
        {
            // The owner has started the partition, so all earlier writers are closed or fenced.
            writers = vec![confirmed];
        }
        let unchanged = before.filter(|b| b.owner == owner);
        if let Some(owner) = &owner
            && let Some(row) = able.get(owner)
        {
            let writer = PossibleWriter {
                instance: owner.clone(),
                transactional_id: row.writer_of(partition),
            };
            if !writers.contains(&writer) {
                writers.push(writer);
            }
        }
        Assignment {
            since: unchanged.map_or(number, |b| b.since),
            owner,
            standbys: share.standbys,
            warming_up: share.warming_up,
            writers,
        }
    }

    /// The owner's transactional id, if the owner has announced that it runs the partition for this assignment.
    fn confirmed_writer(&self, partition: u32, assignment: &Assignment) -> Option<PossibleWriter> {
        let owner = assignment.owner.as_ref()?;
        let row = &self.members.get(owner)?.row;
        let task = row.tasks.get(&partition)?;
        (task.running && task.since == assignment.since).then(|| PossibleWriter {
            instance: owner.clone(),
            transactional_id: row.writer_of(partition),
        })
    }

    /// Removes an instance that was absent for `after` heartbeats and is not mentioned by the current plan.
    /// Containers that get a new name at each start would otherwise leave rows forever.
    pub fn forget(&mut self, after: u32) -> Option<InstanceId> {
        let plan = self.plan.as_ref()?;
        let named = |id: &InstanceId| {
            plan.members.contains_key(id)
                || plan.tasks.iter().any(|task| {
                    task.owner.as_ref() == Some(id)
                        || task.standbys.contains(id)
                        || task.warming_up.as_ref() == Some(id)
                        || task.writers.iter().any(|writer| writer.instance == *id)
                })
        };
        let mut members = self.members.iter();
        let gone = members.find(|(id, member)| member.silent_for >= after && !named(id));
        let gone = gone?.0.clone();
        self.members.remove(&gone);
        Some(gone)
    }
}

/// Missed heartbeats after which the instance with this row is replaced as the leader. Far from Kafka, an election takes
/// several heartbeats, so it begins well before the leader counts as absent.
fn leader_replaced_after(row: &InstanceRow) -> u32 {
    LEADER_REPLACED_AFTER.max(row.suspected_after().div_ceil(2))
}

fn candidate(row: &InstanceRow) -> Candidate {
    Candidate {
        rack: row.rack.clone(),
        positions: row.stores.clone(),
    }
}
