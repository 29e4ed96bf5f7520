//! Makes room for a finding when its agent or its object has reached a limit: the mildest and oldest finding gives way.

use std::cmp::Ordering;

use itertools::Itertools as _;

use super::leading_check::{CheckRefusal, MAX_AGENT_BYTES};
use crate::{
    object::{Object, seriousness},
    scenario::Scenario,
    update::ObjectUpdate,
    votes::checks::Check,
};

/// With at most this many groups, each keeps a finding. With more, that would leave too few for the highest measurements.
const MAX_KEPT_GROUPS: usize = 32;

/// A stored finding that can give way.
struct Candidate<'c> {
    agent_id: &'c str,
    check: &'c Check,
    rate: Option<f64>,
    /// See [`Scenario::finding_group`].
    group: u64,
}

impl<S: Scenario> ObjectUpdate<'_, S> {
    /// Can the finding `new` replace others, or be left out, instead of being rejected?
    pub(super) fn can_make_room(
        &self,
        object: &Object<S>,
        agent_id: &str,
        new: &Check,
        refusal: CheckRefusal,
    ) -> bool {
        self.is_problem_finding(new)
            && new.bytes() <= MAX_AGENT_BYTES / 2
            && self.candidates(object, agent_id, refusal).next().is_some()
    }

    /// Removes milder and older findings until `new` fits. Returns `false` if `new` has to give way itself. Counts each one.
    #[cold]
    pub(super) fn make_room(
        &self,
        object: &mut Object<S>,
        agent_id: &str,
        new: &Check,
        mut refusal: CheckRefusal,
    ) -> bool {
        let lifetimes = &self.processor.lifetimes;
        loop {
            let mildest = self.milder_than(object, agent_id, new, refusal);
            let until_ms = mildest
                .as_ref()
                .map_or(new, |(_, old)| old)
                .expiry_ms(lifetimes);
            object.past.get_or_insert_default().leave_out(until_ms);
            let Some((owner, old)) = mildest else {
                return false;
            };
            object.discard_checks(&owner, |check| check.id == old.id);
            match self.admit_check(object, agent_id, new.clone()) {
                Ok(_) => return true,
                Err(next) => refusal = next,
            }
        }
    }

    /// The mildest and oldest finding that is in the way of `new`, with its agent; `None` if that is `new` itself.
    fn milder_than(
        &self,
        object: &Object<S>,
        agent_id: &str,
        new: &Check,
        refusal: CheckRefusal,
    ) -> Option<(String, Check)> {
        let others = self.candidates(object, agent_id, refusal);
        let others = others.filter(|(owner, old)| *owner != agent_id || old.id != new.id);
        let all = others.chain([(agent_id, new)]);
        let all = Vec::from_iter(all.map(|(owner, check)| self.candidate(owner, check)));
        let groups = all.iter().counts_by(|one| one.group);
        let is_last_of_group =
            |one: &Candidate<'_>| groups.len() <= MAX_KEPT_GROUPS && groups[&one.group] == 1;
        let position = all.iter().position_min_by(|a, b| {
            compare_votes::<S>(a.check, b.check)
                .then_with(|| is_last_of_group(a).cmp(&is_last_of_group(b)))
                .then(a.rate.partial_cmp(&b.rate).unwrap_or(Ordering::Equal))
                .then(a.check.order().cmp(&b.check.order()))
        })?;
        let mildest = &all[position];
        (position + 1 < all.len()).then(|| (mildest.agent_id.to_owned(), mildest.check.outline()))
    }

    /// The findings whose removal can help against `refusal`.
    fn candidates<'o>(
        &self,
        object: &'o Object<S>,
        agent_id: &str,
        refusal: CheckRefusal,
    ) -> impl Iterator<Item = (&'o str, &'o Check)> {
        let all = object.checks.iter().flat_map(|all| all.iter());
        all.filter(move |(owner, check)| {
            let is_in_the_way = match refusal {
                CheckRefusal::TooManyChecks | CheckRefusal::ShareUsed => *owner == agent_id,
                CheckRefusal::ObjectFull => true,
                _ => false,
            };
            is_in_the_way && self.is_problem_finding(check)
        })
    }

    /// Only a scenario that reads reports is sure to have their schemas, so only there does the measurement count.
    fn candidate<'c>(&self, agent_id: &'c str, check: &'c Check) -> Candidate<'c> {
        let judge = self.processor.judge();
        let read = judge.read(&check.report, |report| {
            (judge.measurement(report).rate, judge.finding_group(report))
        });
        let (rate, group) = read.unwrap_or_default();
        Candidate {
            agent_id,
            check,
            rate,
            group,
        }
    }
}

fn compare_votes<S: Scenario>(a: &Check, b: &Check) -> Ordering {
    match a.vote == b.vote {
        true => Ordering::Equal,
        false => seriousness::<S>(a).cmp(&seriousness::<S>(b)),
    }
}
