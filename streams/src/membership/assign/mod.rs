//! Assigns partitions to instances. A pure function.
//!
//! The rules are those of Kafka Streams (KIP-441). A partition stays where it is, as far as the balance allows. If its
//! owner is gone, it moves to a caught-up instance. If it has to move for the balance and the new owner has not caught
//! up, the old owner keeps it while the new one warms up. Standbys are placed on other instances, and on other racks if
//! possible.

use std::collections::BTreeMap;

use super::InstanceId;

#[cfg(test)]
mod tests;

/// Rules that the operator configures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AssignmentRules {
    /// Number of standbys for each partition (`num.standby.replicas`), as far as there are enough instances.
    pub standbys: usize,
    /// A store that is at most this many changelog records behind counts as caught up (`acceptable.recovery.lag`).
    pub acceptable_lag: i64,
}

/// An instance that can own partitions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Candidate {
    /// Label of the instance's location. Standbys are placed on other racks if possible.
    pub rack: Option<String>,
    /// Changelog positions of the instance's stores, by partition.
    pub positions: BTreeMap<u32, i64>,
}

/// The assignment of one partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Placement {
    /// The instance that processes the partition; `None` if no instance can.
    pub owner: Option<InstanceId>,
    /// Instances that keep a copy of the store.
    pub standbys: Vec<InstanceId>,
    /// The instance that becomes the owner after it has caught up.
    pub warming_up: Option<InstanceId>,
}

/// The current state of a partition.
#[derive(Debug, Clone, Default)]
pub struct CurrentPlacement {
    /// The assignment of the partition in the current plan.
    pub share: Placement,
    /// The known end of the partition's changelog.
    pub end: i64,
    /// Whether the owner is absent but may return soon.
    pub expected_back: bool,
}

/// The present instances, by id.
pub type Members = BTreeMap<InstanceId, Candidate>;

/// Assigns all partitions to `members`. `before` is the current state of the partitions.
#[must_use]
pub fn assign(
    members: &Members,
    before: &[CurrentPlacement],
    rules: AssignmentRules,
) -> Vec<Placement> {
    let mut assignor = Assignor {
        members,
        before,
        rules,
        owners: vec![None; before.len()],
        loads: members.keys().map(|m| (m, 0)).collect(),
    };
    assignor.keep_and_place();
    assignor.go_on_warming_up();
    assignor.balance();
    let mut shares = assignor.shares();
    Standbys::new(members, before, rules, &shares).fill(&mut shares);
    shares
}

struct Assignor<'a> {
    members: &'a Members,
    before: &'a [CurrentPlacement],
    rules: AssignmentRules,
    /// The planned owner of each partition, after warming up.
    owners: Vec<Option<&'a InstanceId>>,
    /// The number of partitions that each instance will own after warming up.
    loads: BTreeMap<&'a InstanceId, usize>,
}

impl<'a> Assignor<'a> {
    fn lag(&self, partition: usize, member: &InstanceId) -> i64 {
        lag(self.members, self.before, partition, member)
    }

    fn has_caught_up(&self, partition: usize, member: &InstanceId) -> bool {
        self.lag(partition, member) <= self.rules.acceptable_lag
    }

    fn give(&mut self, partition: usize, member: &'a InstanceId) {
        *self.loads.entry(member).or_default() += 1;
        self.owners[partition] = Some(member);
    }

    /// Present owners keep their partitions. The other partitions get a new owner.
    fn keep_and_place(&mut self) {
        let mut orphans = Vec::new();
        for (partition, before) in self.before.iter().enumerate() {
            let owner = before.share.owner.as_ref();
            match owner.and_then(|owner| self.members.get_key_value(owner)) {
                Some((member, _)) => self.give(partition, member),
                None => orphans.push(partition),
            }
        }
        for partition in orphans {
            let share = &self.before[partition].share;
            let choice = self.members.keys().min_by_key(|member| {
                let caught_up = self.has_caught_up(partition, member);
                // Among caught-up instances, standbys of the partition are preferred, then the instance with the fewest
                // partitions. Among the others, the one with the smallest lag is chosen.
                let missing = if caught_up {
                    0
                } else {
                    self.lag(partition, member)
                };
                let follows = share.standbys.contains(member);
                (
                    !caught_up,
                    missing,
                    !follows,
                    self.loads.get(member),
                    *member,
                )
            });
            let Some(choice) = choice else { continue };
            if self.before[partition].expected_back && !self.has_caught_up(partition, choice) {
                continue;
            }
            self.give(partition, choice);
        }
    }

    /// Continues warm-ups of the last plan, as long as they improve the balance.
    fn go_on_warming_up(&mut self) {
        for (partition, before) in self.before.iter().enumerate() {
            let to = before.share.warming_up.as_ref();
            let to = to.and_then(|to| self.members.get_key_value(to));
            let (Some(from), Some((to, _))) = (self.owners[partition], to) else {
                continue;
            };
            if self.loads.get(from) > self.loads.get(to).map(|load| load + 1).as_ref() {
                self.move_to(partition, from, to);
            }
        }
    }

    fn move_to(&mut self, partition: usize, from: &'a InstanceId, to: &'a InstanceId) {
        self.owners[partition] = Some(to);
        *self.loads.entry(from).or_default() -= 1;
        *self.loads.entry(to).or_default() += 1;
    }

    /// Moves partitions from the instance with the most to the one with the fewest, until these numbers differ by at
    /// most one.
    fn balance(&mut self) {
        loop {
            let most = self.loads.iter().max_by_key(|(_, load)| **load);
            let least = self.loads.iter().min_by_key(|(_, load)| **load);
            let (Some((&from, &most)), Some((&to, &least))) = (most, least) else {
                return;
            };
            if most - least <= 1 {
                return;
            }
            let movable = (0..self.owners.len()).filter(|p| self.owners[*p] == Some(from));
            let choice = movable.min_by_key(|partition| {
                let share = &self.before[*partition].share;
                (
                    !self.has_caught_up(*partition, to),
                    !share.standbys.contains(to),
                    *partition,
                )
            });
            let Some(partition) = choice else { return };
            self.move_to(partition, from, to);
        }
    }

    /// The resulting assignments. A partition whose planned owner has not caught up stays with its present owner.
    fn shares(&self) -> Vec<Placement> {
        let shares = self.owners.iter().zip(self.before).enumerate();
        shares
            .map(|(partition, (wanted, before))| {
                let present = before.share.owner.as_ref();
                let present = present.filter(|owner| self.members.contains_key(*owner));
                let (owner, warming_up) = match (present, wanted) {
                    (Some(present), Some(wanted))
                        if present != *wanted && !self.has_caught_up(partition, wanted) =>
                    {
                        (Some(present), Some((*wanted).clone()))
                    }
                    (_, Some(wanted)) => (Some(*wanted), None),
                    (_, None) if before.expected_back => (before.share.owner.as_ref(), None),
                    (_, None) => (None, None),
                };
                Placement {
                    owner: owner.cloned(),
                    standbys: Vec::new(),
                    warming_up,
                }
            })
            .collect()
    }
}

/// The number of changelog records that `member` is behind; all of them if it has no store of the partition.
fn lag(
    members: &Members,
    before: &[CurrentPlacement],
    partition: usize,
    member: &InstanceId,
) -> i64 {
    let number = u32::try_from(partition).unwrap_or(u32::MAX);
    let position = members
        .get(member)
        .and_then(|m| m.positions.get(&number))
        .copied()
        .unwrap_or(0);
    (before[partition].end - position).max(0)
}

struct Standbys<'a> {
    members: &'a Members,
    before: &'a [CurrentPlacement],
    rules: AssignmentRules,
    /// Number of partitions of each instance, as owner or standby.
    loads: BTreeMap<&'a InstanceId, usize>,
    /// Number of partitions that each instance follows as a standby.
    follows: BTreeMap<&'a InstanceId, usize>,
}

impl<'a> Standbys<'a> {
    fn new(
        members: &'a Members,
        before: &'a [CurrentPlacement],
        rules: AssignmentRules,
        shares: &[Placement],
    ) -> Self {
        let mut loads: BTreeMap<&InstanceId, usize> = members.keys().map(|m| (m, 0)).collect();
        for owner in shares.iter().filter_map(|share| share.owner.as_ref()) {
            if let Some(load) = loads.get_mut(owner) {
                *load += 1;
            }
        }
        let follows = members.keys().map(|m| (m, 0)).collect();
        Self {
            members,
            before,
            rules,
            loads,
            follows,
        }
    }

    fn fill(mut self, shares: &mut [Placement]) {
        // Keep existing standbys first, so that the choice of new ones considers the final loads.
        for kept in [true, false] {
            for (partition, share) in shares.iter_mut().enumerate() {
                while share.standbys.len() < self.rules.standbys {
                    let Some(choice) = self.choose(partition, share, kept) else {
                        break;
                    };
                    *self.loads.entry(choice).or_default() += 1;
                    *self.follows.entry(choice).or_default() += 1;
                    share.standbys.push(choice.clone());
                }
            }
        }
        while self.balance(shares) {}
        for share in shares {
            share.standbys.sort_unstable();
        }
    }

    fn choose(&self, partition: usize, share: &Placement, kept: bool) -> Option<&'a InstanceId> {
        let before = &self.before[partition].share;
        let free = |member: &&InstanceId| {
            share.owner.as_ref() != Some(member) && !share.standbys.contains(member)
        };
        let least_conflict = self
            .members
            .keys()
            .filter(free)
            .map(|member| self.conflicts(share, member, None))
            .min()?;
        let fit = |member: &&InstanceId| self.conflicts(share, member, None) == least_conflict;
        // The previous owner counts as well, because it has a complete store, like a standby.
        let has_it = |member: &&InstanceId| {
            before.standbys.contains(member) || before.owner.as_ref() == Some(member)
        };
        let candidates = self.members.keys().filter(free).filter(fit);
        if kept {
            return candidates.filter(has_it).min();
        }
        candidates.min_by_key(|member| {
            let caught_up =
                lag(self.members, self.before, partition, member) <= self.rules.acceptable_lag;
            (self.loads.get(member), !caught_up, *member)
        })
    }

    /// The number of owners and standbys of the partition on the rack of `member`, without `except`.
    fn conflicts(
        &self,
        share: &Placement,
        member: &InstanceId,
        except: Option<&InstanceId>,
    ) -> usize {
        let rack_of = |id: &InstanceId| self.members.get(id).and_then(|m| m.rack.as_ref());
        let Some(rack) = rack_of(member) else {
            return 0;
        };
        let others = share.owner.iter().chain(&share.standbys);
        others
            .filter(|other| Some(*other) != except && rack_of(other) == Some(rack))
            .count()
    }

    /// Moves one standby from an instance with more standbys to one with fewer. Returns `false` if no move helps.
    fn balance(&mut self, shares: &mut [Placement]) -> bool {
        let mut by_load: Vec<(&'a InstanceId, usize)> =
            self.follows.iter().map(|(m, n)| (*m, *n)).collect();
        by_load.sort_by_key(|(member, follows)| (*follows, *member));
        for (from, most) in by_load.iter().rev() {
            for (to, least) in &by_load {
                if most.saturating_sub(*least) <= 1 {
                    break;
                }
                let movable = shares.iter_mut().find(|share| {
                    share.standbys.contains(from)
                        && !share.standbys.contains(to)
                        && share.owner.as_ref() != Some(to)
                        && self.conflicts(share, to, Some(from))
                            <= self.conflicts(share, from, Some(from))
                });
                let Some(share) = movable else { continue };
                share.standbys.retain(|standby| standby != *from);
                share.standbys.push((*to).clone());
                *self.follows.entry(from).or_default() -= 1;
                *self.follows.entry(to).or_default() += 1;
                return true;
            }
        }
        false
    }
}
