//! Keeps the vote of each agent that has checks equal to its most serious check.

use std::{cmp::Ordering, collections::BTreeSet};

use common::schema::Phase;

use super::tally::VotePosition;
use crate::{
    object::{Object, report_for, seriousness},
    scenario::{Scenario, judge::Judge},
    votes::{
        Lifetimes, MAX_VOTES_BYTES, Opinion, StoredVote, Validity,
        checks::{AgentChecks, Check, Checks, ChecksExpired},
    },
};

/// Maximum size of the checks of one agent, in bytes. Otherwise, one agent could fill an object and shut the others out.
pub(crate) const MAX_AGENT_BYTES: usize = MAX_VOTES_BYTES / 8;

/// Why a report about a check is not stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CheckRefusal {
    Repeated,
    Outdated,
    TooManyChecks,
    ShareUsed,
    ObjectFull,
    /// Too few events would have to count as normal.
    NoNormalVote,
}

/// What [`Object::apply_check`] has done.
#[derive(Debug)]
pub(crate) struct CheckApplied {
    /// The position of the agent's vote, and what it was before.
    pub(crate) position: VotePosition,
    /// The first expiry among the agent's checks, in ms since 1970.
    pub(crate) expires_at_ms: Option<i64>,
    /// Does the report count as trouble (`true`), or as normal? `None` if it does not count.
    pub(crate) is_trouble: Option<bool>,
    /// Has the check just begun to report a problem, or another one than before?
    pub(crate) is_new_problem: bool,
    /// Would the checks whose trouble has come back be enough for the alarm? Then the outage of the open incident has
    /// ended without a report, and this is a new outage.
    pub(crate) is_new_outage: bool,
    /// Had the trouble in the report already reached its announced end?
    pub(crate) has_trouble_ended: bool,
    /// Does the report say that an alert is over?
    pub(crate) resolves_alert: bool,
}

impl<S: Scenario> Object<S> {
    /// Does this agent have checks? Then they say when its vote expires.
    #[inline(always)]
    pub(crate) fn has_checks_of(&self, agent: &[u8]) -> bool {
        let checks = self.checks.as_ref();
        checks.is_some_and(|checks| checks.of(agent).is_some())
    }

    /// Does the object keep an expired status or a past finding of this agent? Its next report must then be compared with them.
    pub(super) fn remembers_checks_of(&self, agent_id: &str) -> bool {
        let has_status = self
            .checks
            .as_ref()
            .is_some_and(|all| all.expired.has_agent(agent_id));
        has_status
            || self
                .past
                .as_ref()
                .is_some_and(|past| past.has_agent(agent_id))
    }

    /// Returns what [`Self::apply_check`] must store for this report. A stored time after `latest_ms` comes from a
    /// clock that was ahead.
    pub(crate) fn admit_check(
        &self,
        agent_id: &str,
        mut new: Check,
        lifetimes: &Lifetimes,
        now_ms: i64,
        latest_ms: i64,
    ) -> Result<Check, CheckRefusal> {
        let first;
        let agent = match self.checks.as_ref().and_then(|c| c.of(agent_id.as_bytes())) {
            Some(agent) => agent,
            None => {
                first = self.first_checks(agent_id);
                &first
            }
        };
        let expired = self
            .checks
            .as_ref()
            .and_then(|all| all.expired.order_of(agent_id, &new.id));
        let expired = expired.filter(|(at_ms, _)| *at_ms <= latest_ms);
        let order = expired.map_or(Ordering::Greater, |old| new.order().cmp(&old));
        match order.min(agent.compare(&new, latest_ms)) {
            Ordering::Less => return Err(CheckRefusal::Outdated),
            Ordering::Equal => return Err(CheckRefusal::Repeated),
            Ordering::Greater if self.is_told(&new, now_ms) => return Err(CheckRefusal::Outdated),
            Ordering::Greater => {}
        }
        if new.events.is_some() {
            let old = agent.get(&new.id);
            let normal = self.normal_vote().ok_or(CheckRefusal::NoNormalVote)?;
            new = new
                .count_event(old, normal, now_ms)
                .ok_or(CheckRefusal::Repeated)?;
        }
        if agent.is_full_for(&new, lifetimes, now_ms) {
            return Err(CheckRefusal::TooManyChecks);
        }
        let freed = agent.get(&new.id).map_or(0, Check::bytes);
        let more = new.bytes().saturating_sub(freed);
        if more > 0 && agent.bytes(agent_id) + more > MAX_AGENT_BYTES {
            Err(CheckRefusal::ShareUsed)
        } else if more == 0 || self.has_room_for_checks(more, lifetimes, now_ms) {
            Ok(new)
        } else {
            Err(CheckRefusal::ObjectFull)
        }
    }

    /// The checks of an agent that has had none: its vote, if it has one, is the check without a name.
    fn first_checks(&self, agent_id: &str) -> AgentChecks {
        let mut agent = AgentChecks::default();
        let Ok(at) = self.votes.find(agent_id) else {
            return agent;
        };
        let vote = self.votes.get(at);
        if !vote.counted && !self.is_suspended(vote.agent) {
            return AgentChecks::after_expired_vote((vote.observed_at_ms, vote.sequence));
        }
        // A recovered vote has no report, and may have been about any check. So the next report replaces it.
        if vote.report.iter().all(|part| part.is_empty()) {
            return AgentChecks::after_expired_vote((vote.observed_at_ms, vote.sequence));
        }
        agent.insert(Check {
            report: vote.report.concat(),
            ..self.plain_check(&vote)
        });
        agent
    }

    /// A vote as the check without a name, and without the bytes of its report.
    pub(crate) fn plain_check(&self, vote: &StoredVote<'_>) -> Check {
        Check {
            id: String::new(),
            observed_at_ms: vote.observed_at_ms,
            sequence: vote.sequence,
            vote: vote.verdict,
            is_trouble: self.is_trouble(vote.verdict),
            weight: vote.weight,
            began_at_ms: None,
            validity: Validity::Freshness,
            recurrence: None,
            report: Vec::new(),
            events: None,
            pace: vote.pace,
        }
    }

    /// Stores a report that [`Self::admit_check`] has accepted, and updates the vote of its agent. The report of an agent
    /// that `is_excluded` says nothing about the incident.
    pub(crate) fn apply_check(
        &mut self,
        scenario: Judge<'_, S>,
        lifetimes: &Lifetimes,
        agent_id: &str,
        mut new: Check,
        is_excluded: bool,
        now_ms: i64,
    ) -> CheckApplied {
        let mut checks = self.checks.take().unwrap_or_default();
        let agent = checks.take(agent_id);
        let mut agent = agent.unwrap_or_else(|| self.first_checks(agent_id));
        // Trouble that has expired in an outage is not known to have ended.
        let awaited = self
            .grace
            .as_ref()
            .and_then(|all| all.get(agent_id, &new.id));
        let old = agent.get(&new.id);
        let old = old.filter(|old| !old.has_ended()).or(awaited).or(old);
        // Some monitors say when trouble began only in their first report of it.
        let open = old.filter(|old| old.is_trouble);
        let resolves_alert = open.is_some_and(Check::is_alert) && !new.is_trouble && !is_excluded;
        let was_open = open.is_some();
        let inherited_ms = open
            .filter(|_| new.is_trouble)
            .and_then(|old| old.began_at_ms);
        new.began_at_ms = new.began_at_ms.or(inherited_ms);
        let incident = self.incident.as_deref();
        let has_recurred = incident
            .filter(|open| !is_excluded && !matches!(open.phase, Phase::Calm | Phase::Fading))
            .is_some_and(|open| {
                checks.note_recurrence(&agent, old, &mut new, open, lifetimes.freshness_ms)
            });
        let id = new.id.clone();
        checks.expired.forget(agent_id, &new);
        agent.end_findings_before(&new);
        agent.insert(new);
        let expired = agent.remove_expired(self.normal_vote(), lifetimes, now_ms);
        checks.expired.add(agent_id, &expired.silent);
        let position = self.position_of(agent_id);
        self.vote_by_checks(agent_id, &agent, &expired);
        let expiries = agent.checks().iter().map(|one| one.expiry_ms(lifetimes));
        let expires_at_ms = expiries.min();
        let is_trouble = agent.get(&id).map(|c| c.is_trouble);
        checks.put(agent_id, agent);
        let is_new_outage =
            has_recurred && self.is_carried_by_recurrences(scenario, &checks, now_ms);
        self.checks = Some(checks).filter(|checks| !checks.is_empty());
        CheckApplied {
            position,
            expires_at_ms,
            is_trouble,
            is_new_problem: is_trouble == Some(true) && !is_excluded && (!was_open || has_recurred),
            is_new_outage,
            has_trouble_ended: expired.has_trouble_ended && !is_excluded,
            resolves_alert,
        }
    }

    /// Ends and removes the checks whose time has come. Returns the number of agents that have lost their vote, and
    /// whether trouble that counted has reached its announced end.
    #[cold]
    pub(crate) fn expire_checks(&mut self, lifetimes: &Lifetimes, now_ms: i64) -> (u64, bool) {
        let mut checks = self.checks.take().unwrap_or_default();
        let due = checks.iter();
        let due = due.filter(|(_, check)| check.expiry_ms(lifetimes) <= now_ms);
        let due: BTreeSet<String> = due.map(|(agent_id, _)| agent_id.to_owned()).collect();
        let mut votes = 0;
        let mut has_trouble_ended = false;
        for agent_id in due {
            let mut agent = checks.take(&agent_id).unwrap_or_default();
            let expired = agent.expire(self.normal_vote(), lifetimes, now_ms);
            has_trouble_ended |=
                expired.has_trouble_ended && !self.is_suspended(agent_id.as_bytes());
            self.vote_by_checks(&agent_id, &agent, &expired);
            checks.expired.add(&agent_id, &expired.silent);
            votes += u64::from(agent.checks().is_empty());
            checks.put(&agent_id, agent);
        }
        self.checks = Some(checks).filter(|checks| !checks.is_empty());
        (votes, has_trouble_ended)
    }

    /// Sets the vote of an agent to its most serious check. If it has none left, its last report stays as an expired vote.
    pub(crate) fn vote_by_checks(
        &mut self,
        agent_id: &str,
        agent: &AgentChecks,
        expired: &ChecksExpired,
    ) {
        let checks = agent.checks().iter();
        let leading = checks.max_by_key(|c| (seriousness::<S>(c), c.voted_at_ms(), c.sequence));
        let Some(check) = leading.or(expired.silent.last()) else {
            return;
        };
        let (at_ms, sequence) = match leading {
            Some(check) => (check.voted_at_ms(), check.sequence),
            None => agent.removed().unwrap_or(check.order()),
        };
        let vote = Opinion::new("", agent_id, check.vote, at_ms).with_weight(check.weight);
        let at = VotePosition {
            pace: check.pace,
            ..self.position_of(agent_id)
        };
        self.put_vote(
            at,
            &vote.with_sequence(sequence),
            leading.is_some(),
            &check.report,
        );
        if leading.is_none() {
            self.end_suspension(agent_id);
        }
    }

    /// Keeps the reports of an agent that `is_discarded` selects from ever counting again.
    pub(crate) fn discard_checks(&mut self, agent_id: &str, is_discarded: impl Fn(&Check) -> bool) {
        let Some(agent) = self
            .checks
            .as_ref()
            .and_then(|all| all.of(agent_id.as_bytes()))
        else {
            let vote = self.votes.find(agent_id).map(|at| self.votes.get(at));
            if vote.is_ok_and(|vote| is_discarded(&self.plain_check(&vote))) {
                self.discard_vote(agent_id);
            }
            return;
        };
        if agent.checks().iter().all(&is_discarded) {
            return self.discard_vote(agent_id);
        }
        let mut checks = self.checks.take().unwrap_or_default();
        let mut agent = checks.take(agent_id).unwrap_or_default();
        agent.retain(|check| !is_discarded(check));
        // A suspended vote is removed from the tally again before the next decision.
        self.vote_by_checks(agent_id, &agent, &ChecksExpired::default());
        checks.put(agent_id, agent);
        self.checks = Some(checks);
    }

    /// Removes the checks of an agent whose vote does not count.
    pub(crate) fn remove_checks_of(&mut self, agent_id: &str) {
        let agent = self.checks.as_mut().and_then(|all| {
            let agent = all.take(agent_id)?;
            all.expired.add(agent_id, agent.checks());
            Some(agent)
        });
        self.checks.take_if(|checks| checks.is_empty());
        let Some(agent) = agent else {
            return;
        };
        let at = self.position_of(agent_id);
        let orders = agent
            .checks()
            .iter()
            .map(Check::order)
            .chain(agent.removed());
        let (at_ms, sequence) = orders.max().unwrap_or_default();
        let old = self.votes.get(at.index());
        // The stored vote must be newer than all these checks, so that a repeated report does not open one again.
        let vote = Opinion::new("", agent_id, old.verdict, at_ms).with_weight(old.weight);
        let vote = vote.with_sequence(sequence.saturating_add(1));
        self.put_vote(at, &vote, false, &old.report.concat());
    }

    /// Would the votes decide for an alarm if all trouble were over, except that which has come back?
    fn is_carried_by_recurrences(
        &self,
        scenario: Judge<'_, S>,
        checks: &Checks,
        now_ms: i64,
    ) -> bool {
        let Some((recurred, normal)) = checks.recurred().zip(self.normal_vote()) else {
            return false;
        };
        let mut imagined = Self::default();
        for vote in self.votes.iter().filter(|vote| vote.counted) {
            let agent_id = vote.agent_id();
            let own = recurred.iter().filter(|(id, _)| *id == agent_id);
            let (value, report) = match own.max_by_key(|(_, check)| seriousness::<S>(check)) {
                Some((_, check)) => (check.vote, report_for(&*scenario, &[&check.report])),
                None if self.is_trouble(vote.verdict) => (normal, Vec::new()),
                None => (vote.verdict, report_for(&*scenario, &vote.report)),
            };
            let vote = Opinion::new("", agent_id, value, now_ms).with_weight(vote.weight);
            imagined.put_vote(imagined.position_of(agent_id), &vote, true, &report);
        }
        self.override_
            .as_ref()
            .is_none_or(|set| set.ends_with_incident)
            && imagined.votes_for_alarm(scenario, now_ms)
            && self.votes_for_alarm(scenario, now_ms)
    }
}
