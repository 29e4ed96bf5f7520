//! The first step: the scenario's rule decides from the reports that count. Later steps also ask it about imagined reports.

use common::schema::VerdictReason;

use super::Ruling;
use crate::{
    object::{Object, report_for, seriousness},
    scenario::{Case, Scenario, VoteOf, judge::Judge},
    votes::{
        AnyTally as _, Decision, Opinion, StoredValue, StoredVote,
        checks::{AgentChecks, Check, Checks},
    },
};

/// What the vote of an agent means, if events need no vote.
enum VoteRole {
    /// Its events are part of a burst.
    EnoughEvents,
    /// It has only sent events, and they say nothing about what other agents see.
    TooFewEvents,
    /// It has this vote, apart from any events.
    Ordinary(StoredValue),
}

impl<S: Scenario> Object<S> {
    #[inline(always)]
    pub(crate) fn apply_rule(&self, scenario: Judge<'_, S>, now_ms: i64) -> Ruling<S::Verdict> {
        if self.has_had_events()
            && let Some(decision) = self.decide_with_events(&self.case(scenario, now_ms))
        {
            return Ruling::new(decision, VerdictReason::Rule);
        }
        let decision = match scenario.decide_case(&self.case(scenario, now_ms)) {
            Decision::NoQuorum if !scenario.is_normal_without_votes() => Decision::NoQuorum,
            decision @ Decision::Verdict(_) => decision,
            _ if !self.votes.has_counted() => return self.without_votes(&scenario),
            undecided => undecided,
        };
        Ruling::new(decision, VerdictReason::Rule)
    }

    /// The result without any fresh votes, if the scenario has no verdict for that. It is never a tie.
    #[cold]
    fn without_votes(&self, scenario: &S) -> Ruling<S::Verdict> {
        if !scenario.is_normal_without_votes() {
            return Ruling::new(Decision::NoQuorum, VerdictReason::Rule);
        }
        match self.unresolved_incident() {
            // The trouble may be the reason for the agents' absence.
            Some(open) if !open.agents.is_empty() => {
                Ruling::new(Decision::NoQuorum, VerdictReason::AgentsSilent)
            }
            _ => Ruling::new(Decision::normal(), VerdictReason::Rule),
        }
    }

    /// Does the rule take absence for an all-clear, as with `--quorum 0`?
    pub(crate) fn is_absence_normal(scenario: Judge<'_, S>) -> bool {
        let decision = scenario.decide_case(&Self::default().case(scenario, 0));
        matches!(decision, Decision::Verdict(_))
    }

    /// Decides about an object that has had events, if they [need no vote](Scenario::verdict_of_combined_events). Enough events raise
    /// the alarm. Otherwise, the other votes decide as usual, and without a quorum the object is normal: a log is silent while all is well.
    #[cold]
    fn decide_with_events(&self, case: &Case<'_, S>) -> Option<Decision<S::Verdict>> {
        let scenario = case.judge;
        let alarm = scenario.verdict_of_combined_events();
        let alarm = alarm.filter(|_| self.has_had_events())?;
        let mut tally = S::Tally::empty();
        for vote in case.votes.iter().filter(|vote| vote.counted) {
            match self.role_of(&vote, case.checks) {
                VoteRole::EnoughEvents => return Some(Decision::Verdict(alarm)),
                VoteRole::TooFewEvents => {}
                VoteRole::Ordinary(value) => {
                    if let Some(value) = value.read::<VoteOf<S>>() {
                        tally.count(value, vote.weight);
                    }
                }
            }
        }
        let ordinary = Case {
            tally: &tally,
            ..*case
        };
        Some(match scenario.decide_case(&ordinary) {
            Decision::NoQuorum if !self.has_unresolved_vote(case) => Decision::normal(),
            decision => decision,
        })
    }

    fn role_of(&self, vote: &StoredVote<'_>, checks: Option<&Checks>) -> VoteRole {
        let agent = checks.and_then(|checks| checks.of(vote.agent));
        let all = agent.into_iter().flat_map(AgentChecks::checks);
        let mut with_events = all.clone().filter(|check| check.events.is_some());
        if with_events.clone().next().is_none() {
            return VoteRole::Ordinary(vote.verdict);
        }
        let others = all.filter(|check| check.events.is_none());
        let leading = others.max_by_key(|check| seriousness::<S>(check));
        // A vote that is awaited after an outage still reports the trouble of a check that has ended.
        let is_awaited =
            self.is_trouble(vote.verdict) && leading.is_none_or(|check| !check.is_trouble);
        if is_awaited || with_events.any(|check| check.is_trouble) {
            return VoteRole::EnoughEvents;
        }
        leading.map_or(VoteRole::TooFewEvents, |check| {
            VoteRole::Ordinary(check.vote)
        })
    }

    /// Has an agent of the open incident last voted for trouble? Even if that vote has expired, a quiet log does not end the incident.
    fn has_unresolved_vote(&self, case: &Case<'_, S>) -> bool {
        let Some(open) = self.unresolved_incident() else {
            return false;
        };
        case.votes.iter().any(|vote| {
            self.is_trouble(vote.verdict)
                && !self.is_suspended(vote.agent)
                && open.agents.iter().any(|id| id.as_bytes() == vote.agent)
        })
    }

    /// Decides as if these checks, each with its agent, had been repeated now.
    pub(super) fn decide_with<'c>(
        &self,
        scenario: Judge<'_, S>,
        repeated: impl Iterator<Item = (&'c str, &'c Check)>,
        now_ms: i64,
    ) -> Decision<S::Verdict> {
        let counted = self.counted_checks(&scenario);
        let counted = counted
            .iter()
            .map(|(id, check)| (*id, check, check.voted_at_ms()));
        let mut all = Vec::from_iter(counted);
        for (agent_id, check) in repeated {
            all.push((agent_id, check, now_ms));
        }
        let imagined = Self::imagine(&scenario, all);
        let case = Case {
            tally: &imagined.tally,
            votes: &imagined.votes,
            checks: imagined.checks.as_deref().or(self.checks.as_deref()),
            has_trouble: !imagined.trouble.is_empty(),
            ..self.case(scenario, now_ms)
        };
        self.decide_with_events(&case)
            .unwrap_or_else(|| scenario.decide_case(&case))
    }

    /// An object that has only these checks, each with its agent and the time of its vote.
    pub(super) fn imagine(scenario: &S, mut all: Vec<(&str, &Check, i64)>) -> Self {
        // The most serious check of an agent comes last.
        all.sort_by_cached_key(|(agent_id, check, at_ms)| {
            (*agent_id, seriousness::<S>(check), *at_ms)
        });
        let mut imagined = Self::default();
        for (agent_id, check, at_ms) in all {
            let vote = Opinion::new("", agent_id, check.vote, at_ms).with_weight(check.weight);
            imagined.put_vote(imagined.position_of(agent_id), &vote, true, &check.report);
            if scenario.reads_reports() {
                let checks = imagined.checks.get_or_insert_default();
                let mut agent = checks.take(agent_id).unwrap_or_default();
                agent.insert(check.clone());
                checks.put(agent_id, agent);
            }
        }
        imagined
    }

    /// The checks of all agents whose vote counts, as they are awaited. A plain vote is a check without a name.
    pub(super) fn counted_checks(&self, scenario: &S) -> Vec<(&str, Check)> {
        let mut all = Vec::new();
        for vote in self.votes.iter().filter(|vote| vote.counted) {
            let agent_id = vote.agent_id();
            match self.checks.as_ref().and_then(|all| all.of(vote.agent)) {
                None => {
                    let report = report_for(scenario, &vote.report);
                    all.push((
                        agent_id,
                        Check {
                            report,
                            ..self.plain_check(&vote)
                        },
                    ));
                }
                Some(agent) => {
                    for check in agent.checks() {
                        let mut awaited = check.outline();
                        if !check.overrules_report() {
                            awaited.report = report_for(scenario, &[&check.report]);
                        }
                        all.push((agent_id, awaited));
                    }
                }
            }
        }
        all
    }
}
