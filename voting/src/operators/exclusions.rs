//! Votes that are stored but do not count, because an operator has muted their agent or withdrawn them.
//!
//! Such a vote is marked like an expired one, so tallies, rules and states need not know about it. The object lists the agents
//! whose votes would count otherwise. Each change of an object ends with [`Object::apply_exclusions`].

use std::collections::BTreeSet;

use itertools::{Either, Itertools as _};

use crate::{
    agents::mutes::Mutes,
    object::{
        MAX_WHY_BYTES, Object,
        parts::{Exclusions, Withdrawal},
    },
    scenario::{Scenario, VoteOf},
    votes::{AnyTally as _, Lifetimes},
};

/// Maximum number of withdrawals in one object.
const MAX_WITHDRAWALS: usize = 100;

/// What [`Object::apply_exclusions`] has done.
#[derive(Debug, Default)]
pub(crate) struct ExclusionsApplied {
    /// Has a vote stopped or begun to count?
    pub(crate) has_changed: bool,
    /// Has a vote for trouble stopped to count?
    pub(crate) has_removed_trouble: bool,
    /// Has a vote for trouble from the time of a mute begun to count?
    pub(crate) has_added_trouble: bool,
    /// When the function must be called again, in ms since 1970.
    pub(crate) next_ms: Option<i64>,
}

impl Exclusions {
    pub(crate) fn is_empty(&self) -> bool {
        self.suspended.is_empty() && self.withdrawals.is_empty() && self.from_before_mute.is_empty()
    }

    /// Will time alone change something?
    pub(crate) fn is_pending(&self) -> bool {
        let mut withdrawals = self.withdrawals.values();
        !self.suspended.is_empty() || withdrawals.any(|(one, _)| one.expires_at_ms.is_some())
    }

    /// Estimated size in memory, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let agents = self.suspended.iter().chain(self.withdrawals.keys());
        300 + agents.map(|id| 32 + id.len()).sum::<usize>() + 500 * self.withdrawals.len()
    }

    /// Names the excluded votes, if there are any.
    #[cold]
    pub(crate) fn describe(&self) -> Option<String> {
        let muted = self
            .suspended
            .iter()
            .filter(|id| !self.withdrawals.contains_key(*id));
        let muted = muted.map(|id| format!("{id} (muted)"));
        let withdrawn = self
            .withdrawals
            .keys()
            .map(|id| format!("{id} (withdrawn)"));
        let list = muted.chain(withdrawn).join(", ");
        let list = &list[..list.floor_char_boundary(MAX_WHY_BYTES)];
        (!list.is_empty()).then(|| format!("not counted: {list}"))
    }
}

impl<S: Scenario> Object<S> {
    /// Can an exclusion concern this object? If not, no other function of this file needs to be called.
    #[inline(always)]
    pub(crate) fn may_exclude(&self, mutes: &Mutes) -> bool {
        mutes.len() > 0 || self.exclusions.is_some()
    }

    /// The agents whose vote is fresh, but excluded.
    pub(crate) fn excluded_agents(&self) -> BTreeSet<String> {
        let all = self.exclusions.as_ref();
        all.map(|all| all.suspended.clone()).unwrap_or_default()
    }

    /// Is the vote of this agent fresh, but excluded?
    pub(crate) fn is_suspended(&self, agent: &[u8]) -> bool {
        let agent_id = str::from_utf8(agent).unwrap_or_default();
        self.exclusions
            .as_ref()
            .is_some_and(|all| all.suspended.contains(agent_id))
    }

    /// Is the vote of this agent suspended, or has an operator withdrawn it?
    pub(crate) fn is_set_aside(&self, agent_id: &str) -> bool {
        let all = self.exclusions.as_ref();
        all.is_some_and(|all| {
            all.suspended.contains(agent_id) || all.withdrawals.contains_key(agent_id)
        })
    }

    /// Call this when a vote has stopped being fresh before its usual time.
    pub(crate) fn end_suspension(&mut self, agent_id: &str) {
        if let Some(all) = &mut self.exclusions {
            all.suspended.remove(agent_id);
            all.from_before_mute.remove(agent_id);
        }
    }

    /// Discards what an agent has reported before its mute, when it reports again or the mute ends. Returns `true` if there was any.
    #[inline(always)]
    pub(crate) fn discard_reports_before_mute(&mut self, agent_id: &str) -> bool {
        let has_any = self.is_from_before_mute(agent_id);
        if has_any {
            self.discard_vote(agent_id);
        }
        has_any
    }

    /// Until when the votes of an agent do not count, in ms since 1970; `None` if they count at `now_ms`.
    fn excluded_until_ms(&self, agent_id: &str, mutes: &Mutes, now_ms: i64) -> Option<i64> {
        let all = self.exclusions.as_ref();
        let withdrawn = all.and_then(|all| all.withdrawals.get(agent_id)?.0.expires_at_ms);
        let withdrawn = withdrawn.filter(|until_ms| *until_ms > now_ms);
        withdrawn.max(mutes.until_ms(agent_id.as_bytes(), now_ms))
    }

    /// Are the votes of this agent muted or withdrawn at `now_ms`?
    pub(crate) fn is_excluded(&self, agent_id: &str, mutes: &Mutes, now_ms: i64) -> bool {
        self.excluded_until_ms(agent_id, mutes, now_ms).is_some()
    }

    /// Call this after a report was stored. Returns `true` if the votes of its agent do not count.
    #[cold]
    pub(crate) fn suspend_if_excluded(
        &mut self,
        agent_id: &str,
        mutes: &Mutes,
        now_ms: i64,
    ) -> bool {
        let is_excluded = self.is_excluded(agent_id, mutes, now_ms);
        if is_excluded && self.position_of(agent_id).ballot.is_some() {
            let all = self.exclusions.get_or_insert_default();
            all.suspended.insert(agent_id.to_owned());
        }
        is_excluded
    }

    /// The positions of the votes of muted agents. Searches from the shorter list.
    fn positions_of(&self, mutes: &Mutes, now_ms: i64) -> impl Iterator<Item = usize> {
        if mutes.len() < self.votes.len() {
            let found = mutes.active(now_ms).map(|m| self.votes.find(&m.agent_id));
            Either::Left(found.flatten())
        } else {
            Either::Right(
                (0..self.votes.len())
                    .filter(move |at| mutes.until_ms(self.votes.get(*at).agent, now_ms).is_some()),
            )
        }
    }

    /// The positions of the votes that count although their agents are muted.
    fn muted_positions(&self, mutes: &Mutes, now_ms: i64) -> impl Iterator<Item = usize> {
        self.positions_of(mutes, now_ms)
            .filter(|at| self.votes.head(*at).counted)
    }

    /// The muted agents whose expired problem could still keep the incident open.
    fn muted_witnesses(&self, mutes: &Mutes, now_ms: i64) -> Vec<String> {
        let positions = self
            .incident
            .iter()
            .flat_map(|_| self.positions_of(mutes, now_ms));
        let expired = positions
            .map(|at| self.votes.get(at))
            .filter(|vote| !vote.counted && self.is_trouble(vote.verdict));
        let agent_ids = expired.map(|vote| vote.agent_id());
        agent_ids
            .filter(|id| !self.is_suspended(id.as_bytes()) && !self.is_from_before_mute(id))
            .map(str::to_owned)
            .collect()
    }

    /// Call this when an incident may have begun. Without one, an object does not remember which expired votes a mute has ended.
    #[cold]
    pub(crate) fn exclude_muted_witnesses(&mut self, mutes: &Mutes, now_ms: i64) {
        for agent_id in self.muted_witnesses(mutes, now_ms) {
            self.exclusions
                .get_or_insert_default()
                .from_before_mute
                .insert(agent_id);
        }
    }

    /// Has a mute ended the vote of this agent for good?
    #[inline(always)]
    pub(crate) fn is_from_before_mute(&self, agent_id: &str) -> bool {
        self.exclusions
            .as_ref()
            .is_some_and(|all| all.from_before_mute.contains(agent_id))
    }

    /// Was the object last changed under other mutes, so that its votes or its timer are wrong?
    pub(crate) fn lags_behind(&self, mutes: &Mutes, now_ms: i64) -> bool {
        let mut suspended = self.exclusions.iter().flat_map(|all| &all.suspended);
        suspended.any(|agent_id| self.excluded_until_ms(agent_id, mutes, now_ms) < self.timer_ms)
            || self.muted_positions(mutes, now_ms).next().is_some()
            || !self.muted_witnesses(mutes, now_ms).is_empty()
            || self
                .grace
                .as_ref()
                .is_some_and(|grace| grace.awaits_muted(mutes, now_ms))
    }

    /// Removes excluded votes from the tally, and adds those that came during an exclusion which has ended.
    #[inline(never)]
    pub(crate) fn apply_exclusions(
        &mut self,
        mutes: &Mutes,
        lifetimes: &Lifetimes,
        now_ms: i64,
    ) -> ExclusionsApplied {
        let mut applied = ExclusionsApplied::default();
        let mut suspended = BTreeSet::new();
        if let Some(grace) = &mut self.grace {
            applied.has_changed = grace.awaits_muted(mutes, now_ms);
            applied.has_removed_trouble =
                grace.exclude(|id| mutes.until_ms(id.as_bytes(), now_ms).is_some());
        }
        let was_suspended = self.exclusions.iter().flat_map(|all| &all.suspended);
        let positions = was_suspended.filter_map(|agent_id| self.votes.find(agent_id).ok());
        let positions: BTreeSet<usize> = positions
            .chain(self.muted_positions(mutes, now_ms))
            .collect();
        let mut newly_muted = self.muted_witnesses(mutes, now_ms);
        applied.has_changed |= !newly_muted.is_empty();
        if positions.is_empty() && newly_muted.is_empty() && self.exclusions.is_none() {
            return applied;
        }
        let mut times = Vec::new();
        for at in positions {
            let vote = self.votes.get(at);
            let agent_id = String::from_utf8_lossy(vote.agent).into_owned();
            // Checks have their own times.
            let expires_ms = Some(vote.expiry_ms(lifetimes));
            let expires_ms = expires_ms.filter(|_| !self.has_checks_of(vote.agent));
            let is_fresh = expires_ms.is_none_or(|at_ms| at_ms > now_ms);
            let until_ms = self.excluded_until_ms(&agent_id, mutes, now_ms);
            let was_suspended = self.is_suspended(vote.agent);
            let is_trouble = self.is_trouble(vote.verdict);
            if until_ms.is_none() && self.discard_reports_before_mute(&agent_id) {
                newly_muted.push(agent_id);
                continue;
            }
            if !was_suspended || !is_fresh {
                newly_muted.push(agent_id.clone());
            }
            applied.has_changed |= is_fresh && was_suspended != until_ms.is_some();
            applied.has_removed_trouble |= !was_suspended && is_trouble;
            applied.has_added_trouble |= is_fresh && until_ms.is_none() && is_trouble;
            self.set_counted(at, is_fresh && until_ms.is_none());
            if is_fresh {
                times.extend([expires_ms, until_ms]);
                suspended.extend(until_ms.map(|_| agent_id));
            }
        }
        let mut all = self.exclusions.take().unwrap_or_default();
        all.from_before_mute.extend(newly_muted);
        all.from_before_mute
            .retain(|agent_id| suspended.contains(agent_id) || self.incident.is_some());
        all.suspended = suspended;
        all.withdrawals.retain(|agent_id, (withdrawal, order)| {
            let vote = self.votes.find(agent_id).map(|at| self.votes.head(at));
            let is_stored = vote.is_ok_and(|vote| (vote.observed_at_ms, vote.sequence) == *order);
            withdrawal
                .expires_at_ms
                .map_or(is_stored, |at_ms| at_ms > now_ms)
        });
        times.extend(all.withdrawals.values().map(|(one, _)| one.expires_at_ms));
        applied.next_ms = times
            .into_iter()
            .flatten()
            .min()
            .filter(|ms| *ms < i64::MAX);
        self.exclusions = Some(all).filter(|all| !all.is_empty());
        applied
    }

    fn set_counted(&mut self, at: usize, counts: bool) {
        let head = self.votes.head(at);
        let value = head.verdict.read::<VoteOf<S>>();
        if counts && !head.counted {
            self.votes.recount(at);
            if let Some(value) = value {
                self.tally.count(value, head.weight);
                self.trouble.add(value);
            }
        } else if head.counted && !counts {
            self.votes.uncount(at);
            if let Some(value) = value {
                self.tally.uncount(value, head.weight);
                self.trouble.subtract(value);
            }
            // The next incident must not say that this agent saw the trouble first.
            if self
                .trouble
                .first()
                .is_some_and(|first| first.vote as usize == at)
            {
                self.trouble.forget();
            }
        }
    }

    /// Says why the vote of an agent cannot be withdrawn.
    pub(crate) fn admit_withdrawal(&self, agent_id: &str) -> Result<(), String> {
        let withdrawals = self.exclusions.as_ref().map(|all| &all.withdrawals);
        if withdrawals.is_some_and(|all| all.contains_key(agent_id)) {
            return Ok(());
        }
        if withdrawals.is_some_and(|all| all.len() >= MAX_WITHDRAWALS) {
            return Err(format!("an object can have {MAX_WITHDRAWALS} withdrawals"));
        }
        let found = self.votes.find(agent_id).map(drop);
        found.map_err(|_| format!("the object has no vote of agent {agent_id:?}"))
    }

    /// Keeps the stored vote of an agent from ever counting again, and removes its checks.
    #[cold]
    pub(crate) fn discard_vote(&mut self, agent_id: &str) {
        if let Ok(at) = self.votes.find(agent_id) {
            self.set_counted(at, false);
            self.remove_checks_of(agent_id);
            self.end_suspension(agent_id);
        }
    }

    /// Discards the vote of an agent, with all its checks. Returns `true` if it was a vote for trouble.
    pub(crate) fn withdraw(&mut self, agent_id: &str, withdrawal: Withdrawal) -> bool {
        self.discard_vote(agent_id);
        if let Some(past) = &mut self.past {
            past.findings.retain(|old| old.agent_id != agent_id);
        }
        self.past.take_if(|past| past.is_empty());
        let vote = self.votes.find(agent_id).ok().map(|at| self.votes.head(at));
        let order = vote.map_or((0, 0), |vote| (vote.observed_at_ms, vote.sequence));
        let all = self.exclusions.get_or_insert_default();
        all.withdrawals
            .insert(agent_id.to_owned(), (withdrawal, order));
        let was_awaited = self
            .grace
            .as_mut()
            .is_some_and(|grace| grace.exclude(|id| id == agent_id));
        was_awaited || vote.is_some_and(|vote| self.is_trouble(vote.verdict))
    }
}
