//! While one agent still reports the problem of an open incident, the others do not end its alarm by saying less.
//!
//! An agent may fall silent because of the very problem that it has reported, and a monitor also ends its alert when it loses
//! sight of the object. So the rule is asked what it would decide if these agents still reported the problem.

use common::schema::{
    Incident, VerdictReason,
    incident::{MAX_LISTED, shortened},
};
use itertools::Itertools as _;

use super::Ruling;
use crate::{
    object::{Object, report_for, seriousness},
    scenario::{Scenario, VoteOf, VoteValue, judge::Judge},
    votes::{
        Decision, StoredValue, StoredVote,
        checks::{AgentChecks, Check},
    },
};

impl<S: Scenario> Object<S> {
    #[inline(always)]
    pub(super) fn await_missing_voters(
        &self,
        ruling: Ruling<S::Verdict>,
        scenario: Judge<'_, S>,
        now_ms: i64,
    ) -> Ruling<S::Verdict> {
        if self.incident.is_none() || ruling.decision.alarm().is_some() {
            return ruling;
        }
        self.without_alarm(ruling, scenario, now_ms)
    }

    #[inline(never)]
    fn without_alarm(
        &self,
        ruling: Ruling<S::Verdict>,
        scenario: Judge<'_, S>,
        now_ms: i64,
    ) -> Ruling<S::Verdict> {
        let is_normal = ruling.decision.is_normal();
        if self.trouble.is_empty() && !self.awaits_problem() {
            return ruling;
        }
        if self.checks.is_some()
            && self.is_alert_still_open(scenario, now_ms)
            && let Some(present) = self.present_decision()
        {
            return Ruling::new(present, VerdictReason::AlertStillOpen);
        }
        if is_normal && self.are_silent_agents_missed(scenario, now_ms) {
            return Ruling::new(Decision::NoQuorum, VerdictReason::AgentsSilent);
        }
        ruling
    }

    /// Would the alarm continue if its silent agents had repeated their votes?
    fn are_silent_agents_missed(&self, scenario: Judge<'_, S>, now_ms: i64) -> bool {
        let silent = self
            .silent_witnesses()
            .map(|vote| (vote, vote.verdict))
            .collect_vec();
        !silent.is_empty()
            && !Self::is_absence_normal(scenario)
            && self.is_alarm_with(&silent, scenario, now_ms)
    }

    /// Would the alarm continue if no alert had ended, and have fewer agents recovered than it takes to raise it?
    fn is_alert_still_open(&self, scenario: Judge<'_, S>, now_ms: i64) -> bool {
        if self.witnesses_with_ended_alerts().next().is_none() {
            return false;
        }
        let problems = self
            .counted_checks(&scenario)
            .into_iter()
            .map(|(_, check)| check)
            .filter(|check| check.is_trouble)
            .chain(self.awaited_problems().cloned());
        let Some(problem) = problems.max_by_key(seriousness::<S>) else {
            return false;
        };
        let recovered = self.recovered_witnesses().map(|vote| (vote, problem.vote));
        let ended = self
            .witnesses_with_ended_alerts()
            .map(|vote| (vote, problem.vote));
        let silent = self.silent_witnesses().map(|vote| (vote, vote.verdict));
        !Self::default().is_alarm_with(&recovered.collect_vec(), scenario, now_ms)
            && self.is_alarm_with(&ended.chain(silent).collect_vec(), scenario, now_ms)
    }

    /// Would the rule raise an alarm if the agent of each of these votes now reported the problem beside it?
    fn is_alarm_with(
        &self,
        votes: &[(StoredVote<'_>, StoredValue)],
        scenario: Judge<'_, S>,
        now_ms: i64,
    ) -> bool {
        let imagined = Vec::from_iter(votes.iter().map(|(vote, problem)| Check {
            vote: *problem,
            is_trouble: true,
            report: report_for(&*scenario, &vote.report),
            ..self.plain_check(vote)
        }));
        let agent_ids = votes.iter().map(|(vote, _)| vote.agent_id());
        self.decide_with(scenario, agent_ids.zip(&imagined), now_ms)
            .alarm()
            .is_some()
    }

    /// The votes of the agents that have reported the problem of the ongoing incident, and that `is_wanted` selects.
    fn witnesses(
        &self,
        is_wanted: impl Fn(&StoredVote<'_>) -> bool,
    ) -> impl Iterator<Item = StoredVote<'_>> {
        let ongoing = self
            .incident
            .as_deref()
            .filter(|open| open.ended_ms.is_none());
        let votes = ongoing
            .into_iter()
            .flat_map(|open| self.votes.iter().map(move |vote| (open, vote)));
        votes
            .filter(move |(open, vote)| {
                is_wanted(vote)
                    && took_part(open, vote)
                    && !self.is_set_aside(vote.agent_id())
                    && !self.is_from_before_mute(vote.agent_id())
            })
            .map(|(_, vote)| vote)
    }

    /// Numbers are left out. Nearly every number can count as a problem, so the others would seem to report it for ever.
    pub(super) fn silent_witnesses(&self) -> impl Iterator<Item = StoredVote<'_>> {
        self.witnesses(|vote| {
            !vote.counted && self.is_trouble(vote.verdict) && !is_number::<S>(vote)
        })
    }

    fn recovered_witnesses(&self) -> impl Iterator<Item = StoredVote<'_>> {
        self.witnesses(|vote| vote.counted && !self.is_trouble(vote.verdict))
    }

    pub(super) fn witnesses_with_ended_alerts(&self) -> impl Iterator<Item = StoredVote<'_>> {
        self.witnesses(|vote| vote.counted && self.is_end_of_alert(vote))
    }

    /// Are there normal votes, and does none of them report health?
    pub(super) fn has_only_ended_alerts(&self) -> bool {
        let mut counted = self
            .votes
            .iter()
            .filter(|vote| vote.counted && !self.is_trouble(vote.verdict))
            .peekable();
        self.checks.is_some()
            && counted.peek().is_some()
            && counted.all(|vote| self.is_end_of_alert(&vote))
    }

    fn is_end_of_alert(&self, vote: &StoredVote<'_>) -> bool {
        let agent = self.checks.as_ref().and_then(|all| all.of(vote.agent));
        let mut checks = agent.into_iter().flat_map(AgentChecks::checks);
        !self.is_trouble(vote.verdict)
            && checks
                .any(|check| check.is_end_of_alert() && check.observed_at_ms == vote.observed_at_ms)
    }
}

/// If the incident's list of agents is full, any vote from its time may have been a part of it.
fn took_part(open: &Incident, vote: &StoredVote<'_>) -> bool {
    open.agents
        .iter()
        .any(|one| one == shortened(vote.agent_id()))
        || open.agents.len() == MAX_LISTED && vote.observed_at_ms >= open.began_ms
}

fn is_number<S: Scenario>(vote: &StoredVote<'_>) -> bool {
    vote.verdict
        .read::<VoteOf<S>>()
        .and_then(VoteValue::number)
        .is_some()
}
