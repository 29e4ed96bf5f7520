//! Keeps the findings that end or arrive late, so that findings count together by their own times, in any order of arrival.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{
    object::{Object, seriousness},
    scenario::{Scenario, VoteOf, VoteValue},
    update::{Effects, ObjectUpdate, ScenarioProcessor},
    votes::{
        MAX_LATENESS_MS, Validity,
        checks::{AgentChecks, Check},
        past::PastFinding,
    },
};

impl<S: Scenario> ScenarioProcessor<S> {
    /// Is a problem with this vote kept for late findings, even if it has no name?
    #[inline(always)]
    pub(super) fn keeps_problem(&self, vote: VoteOf<S>) -> bool {
        self.keeps_past_problems && vote.number().is_none() && self.threshold.is_reached_by(vote)
    }

    /// Is this finding kept after its end?
    fn keeps(&self, check: &Check) -> bool {
        let is_unnamed_finding = || {
            let vote = check.vote.read::<VoteOf<S>>();
            check.began_at_ms.is_none() && vote.is_some_and(|vote| self.keeps_problem(vote))
        };
        check.is_alert() && (check.is_finding() || self.keeps_past_problems && is_unnamed_finding())
    }

    fn past_finding(&self, agent_id: &str, check: Check) -> PastFinding {
        let mut hash = 0;
        self.codecs
            .measure_report(&self.scenario, &check.report, |measured| {
                let rate = measured.rate.map_or(0, f64::to_bits);
                hash = xxh3_64_with_seed(measured.kind.unwrap_or_default().as_bytes(), rate);
            });
        PastFinding {
            agent_id: agent_id.to_owned(),
            first_ms: check.observed_at_ms,
            content: u32::try_from(hash >> 32).unwrap_or_default(),
            check,
        }
    }
}

impl<S: Scenario> ObjectUpdate<'_, S> {
    /// Does this report count by its own time, even if it has expired or was overtaken?
    pub(super) fn counts_by_own_time(&self, check: &Check) -> bool {
        let age_ms = self.now_ms.saturating_sub(check.observed_at_ms);
        self.processor.keeps(check) && (age_ms <= MAX_LATENESS_MS || !self.has_expired(check))
    }

    pub(crate) fn has_expired(&self, check: &Check) -> bool {
        check.expiry_ms(&self.processor.lifetimes) <= self.now_ms
    }

    /// Call this before expired reports are removed.
    #[inline(always)]
    pub(super) fn keep_expired_findings(&self, object: &mut Object<S>) {
        if object.checks.is_some() || self.processor.keeps_past_problems || object.past.is_some() {
            self.keep_findings(object, |_, check| self.has_expired(check));
            let lifetimes = &self.processor.lifetimes;
            object
                .past
                .take_if(|past| past.forget(lifetimes, self.now_ms));
        }
    }

    /// Call this before the report `new` is stored.
    pub(super) fn keep_replaced_findings(
        &self,
        object: &mut Object<S>,
        agent_id: &str,
        new: &Check,
    ) {
        let own = object
            .checks
            .as_ref()
            .and_then(|all| all.of(agent_id.as_bytes()));
        let is_ending = |old: &Check| new.replaces(old) || self.has_expired(old);
        let has_any = match own {
            Some(own) => own
                .open()
                .any(|old| is_ending(old) && self.processor.keeps(old)),
            None => self.processor.keeps_past_problems,
        };
        if has_any {
            self.keep_findings(object, |owner, old| owner == agent_id && is_ending(old));
        }
        let past = object.past.iter_mut().flat_map(|past| &mut past.findings);
        for old in past.filter(|old| old.agent_id == agent_id) {
            self.end_if_replaced(old, new);
        }
    }

    /// Ends a finding at the time of `later`, if that report of its agent replaces it.
    fn end_if_replaced(&self, old: &mut PastFinding, later: &Check) {
        if later.replaces(&old.check)
            && later.observed_at_ms < old.check.expiry_ms(&self.processor.lifetimes)
            && !self.is_milder_repeat(later, &old.check)
        {
            old.check.validity = Validity::SilentAt(later.observed_at_ms);
        }
    }

    #[inline(never)]
    pub(super) fn keep_findings(
        &self,
        object: &mut Object<S>,
        is_ending: impl Fn(&str, &Check) -> bool,
    ) {
        let processor = self.processor;
        let ending = object
            .problems()
            .filter(|(agent_id, check)| is_ending(agent_id, check) && processor.keeps(check))
            .map(|(agent_id, check)| processor.past_finding(agent_id, check.into_owned()));
        for finding in Vec::from_iter(ending) {
            self.add_past(object, finding);
        }
    }

    fn add_past(&self, object: &mut Object<S>, finding: PastFinding) {
        let past = object.past.get_or_insert_default();
        past.forget(&self.processor.lifetimes, self.now_ms);
        past.add(finding, &self.processor.lifetimes, seriousness::<S>);
        object.past.take_if(|past| past.is_empty());
    }

    /// A finding that has expired or was overtaken, as it is kept. `None` if that would change nothing, as after a replay.
    pub(super) fn late_finding(
        &self,
        object: &Object<S>,
        agent_id: &str,
        check: Check,
    ) -> Option<PastFinding> {
        let lifetimes = &self.processor.lifetimes;
        if object.is_excluded(agent_id, self.processor.partition.mutes(), self.now_ms)
            || object.is_withdrawn_since(agent_id, check.order())
        {
            return None;
        }
        let mut finding = self.processor.past_finding(agent_id, check);
        for later in object.reports_replacing(agent_id, &finding.check) {
            self.end_if_replaced(&mut finding, &later);
        }
        let past = object.past.as_ref();
        let is_known = past.is_some_and(|past| past.covers(&finding, lifetimes));
        (!is_known).then_some(finding)
    }

    /// Keeps a finding from [`Self::late_finding`], and decides about its time.
    pub(super) fn count_by_own_time(
        &mut self,
        object: &mut Object<S>,
        late: PastFinding,
    ) -> Effects {
        self.add_past(object, late.clone());
        self.decide_past(object, &late.agent_id, &late.check);
        self.add_unstored_finding(object, &late.agent_id, &late.check)
    }
}

impl<S: Scenario> Object<S> {
    /// The stored reports of an agent that may replace `old`. If none counts, that is its last all-clear.
    fn reports_replacing(&self, agent_id: &str, old: &Check) -> Vec<Check> {
        let own = self
            .checks
            .as_ref()
            .and_then(|all| all.of(agent_id.as_bytes()));
        if let Some(own) = own.map(AgentChecks::checks) {
            return own
                .iter()
                .filter(|one| one.replaces(old))
                .cloned()
                .collect();
        }
        let vote = self.votes.find(agent_id).map(|at| self.votes.get(at));
        let vote = vote
            .ok()
            .filter(|vote| vote.counted || !self.is_trouble(vote.verdict));
        Vec::from_iter(vote.map(|vote| self.plain_check(&vote)))
    }

    /// Has an operator withdrawn the agent's reports up to this [order](Check::order), or a later one?
    fn is_withdrawn_since(&self, agent_id: &str, order: (i64, i64)) -> bool {
        let all = self.exclusions.as_ref();
        let withdrawn = all.and_then(|all| all.withdrawals.get(agent_id));
        withdrawn.is_some_and(|(_, last)| *last >= order)
    }
}
