//! Records in an object's incident what its agents have found, and what operators have done.

use std::borrow::Cow;

use common::schema::{
    ActionKind, Incident, IncidentAction, IncidentDetails, Phase, Silence, Verdict as _,
    incident::{FindingNews, MAX_STATUSES, ReportedFinding},
};
use itertools::Itertools as _;

use crate::{
    counting::reports::ReportedProblem,
    object::{Object, seriousness},
    scenario::{Scenario, VoteOf, VoteValue},
    update::{Effects, ObjectUpdate},
    votes::{Measurement, checks::Check},
};

/// Each of this many kinds of findings publishes the state at once.
const KINDS_PUBLISHED_AT_ONCE: i64 = 100;
/// Further kinds do so only this long after the last state, in ms, unless they are the worst.
const KINDS_INTERVAL_MS: i64 = 60_000;

/// Adds what an agent has observed at `at_ms` to the details of an incident.
#[inline]
pub(crate) fn add_finding<S: Scenario>(
    details: &mut IncidentDetails,
    (agent_id, vote, at_ms): (&str, VoteOf<S>, i64),
    measured: Measurement<'_>,
    problem: ReportedProblem,
) -> FindingNews {
    let number = vote.number();
    let verdict = number.is_none().then(|| vote.label());
    let reported = ReportedFinding {
        agent_id,
        verdict: verdict.as_deref(),
        kind: measured.kind,
        rate: measured.rate.or(number),
        at_ms,
        is_finding: problem.is_finding,
        is_repeat: problem.is_repeat,
    };
    details.add_finding(reported, |name| Some(S::Verdict::named(name)?.severity()))
}

impl<S: Scenario> ObjectUpdate<'_, S> {
    /// Adds an operator's action to the open incident. Call this before [`Self::finish`], because the action may begin one.
    pub(crate) fn note_action(&mut self, object: &mut Object<S>, action: IncidentAction) {
        match object.incident.as_deref_mut() {
            Some(Incident { details, .. }) => {
                if let Some(details) = details {
                    details.add_action(action);
                }
            }
            None => self.first_action = Some(Box::new(action)),
        }
    }

    /// Must the state be published, so that notifiers learn of a finding that was just added to the incident?
    #[inline]
    pub(crate) fn must_publish(&self, object: &Object<S>, news: FindingNews) -> bool {
        let is_due = || {
            let kinds = object.incident_details().map_or(0, |all| all.kind_count);
            let published_ms = object.current.as_ref().map_or(0, |state| state.since_ms);
            kinds <= KINDS_PUBLISHED_AT_ONCE || self.now_ms - published_ms >= KINDS_INTERVAL_MS
        };
        (news == FindingNews::NewWorst || news == FindingNews::NewKind && is_due())
            && super::is_in_phase(object, Phase::Alarm)
    }

    /// Adds a finding that is late or left out to the open incident.
    pub(crate) fn add_unstored_finding(
        &self,
        object: &mut Object<S>,
        agent_id: &str,
        finding: &Check,
    ) -> Effects {
        let is_excluded =
            object.is_excluded(agent_id, self.processor.partition.mutes(), self.now_ms);
        let Some(incident) = object.incident.as_deref_mut().filter(|_| !is_excluded) else {
            return Effects::default();
        };
        let news = self.add_stored(incident, agent_id, finding, false);
        Effects {
            must_publish: self.must_publish(object, news),
            ..Effects::default()
        }
    }

    /// Adds the findings that have just raised a late alarm.
    #[inline(always)]
    pub(crate) fn add_late_alarm(&self, incident: &mut Incident) {
        for (agent_id, finding) in self.late_alarm.iter().flat_map(|late| &late.findings) {
            self.add_stored(incident, agent_id, finding, false);
        }
    }

    /// Adds the problems that were reported during a mute, when they begin to count.
    #[cold]
    pub(crate) fn add_unmuted_problems(&self, object: &mut Object<S>) -> Effects {
        let Some(mut incident) = object.incident.take() else {
            return Effects::default();
        };
        let problems = object.problems();
        let news =
            problems.map(|(agent_id, one)| self.add_stored(&mut incident, agent_id, &one, true));
        let news = news.max().unwrap_or(FindingNews::Nothing);
        object.incident = Some(incident);
        Effects {
            must_publish: self.must_publish(object, news),
            ..Effects::default()
        }
    }

    /// Gives an incident that begins now its details. If the scenario `adds_up` the measurements of all agents, each fresh
    /// vote is a part of the problem.
    pub(crate) fn add_first_details(
        &mut self,
        incident: &mut Incident,
        object: &Object<S>,
        adds_up: bool,
    ) {
        let silence = object.silence_in_force();
        let silence = silence.map(|one| silence_action(one, one.set_at_ms));
        let action = self.first_action.take().map(|action| *action);
        let details = incident.details.insert(IncidentDetails::default());
        for action in silence.into_iter().chain(action) {
            details.add_action(action);
        }
        let (problems, left_out) = self.first_problems(object, adds_up);
        details.findings_left_out = left_out.try_into().unwrap_or(i64::MAX);
        for (agent_id, check) in &problems {
            self.add_stored(incident, agent_id, check, false);
        }
        self.add_late_alarm(incident);
    }

    /// The problems behind an alarm that begins now, by agent and time, and the number of those that are left out.
    fn first_problems<'o>(
        &self,
        object: &'o Object<S>,
        adds_up: bool,
    ) -> (Vec<(&'o str, Cow<'o, Check>)>, usize) {
        let mut problems = object.problems().collect_vec();
        let shares = object
            .votes
            .iter()
            .filter(|vote| adds_up && vote.counted && !object.is_trouble(vote.verdict));
        problems.extend(shares.map(|vote| {
            let share = Check {
                report: vote.report.concat(),
                ..object.plain_check(&vote)
            };
            (vote.agent_id(), Cow::Owned(share))
        }));
        let past = object.past.as_deref();
        let replaced = self.replaced_findings(object, &problems);
        problems.extend(replaced);
        let mut left_out = past
            .and_then(|past| past.left_out)
            .map_or(0, |all| all.count as usize);
        // Only the report of a finding can make it more serious than its vote.
        if problems.len() > MAX_STATUSES
            && !problems.iter().any(|(_, one)| self.is_problem_finding(one))
        {
            problems.sort_by_cached_key(|(_, one)| std::cmp::Reverse(seriousness::<S>(one)));
            left_out += problems.drain(MAX_STATUSES..).count();
        }
        problems.sort_by_key(|(agent_id, one)| (*agent_id, one.observed_at_ms));
        (problems, left_out)
    }

    /// The findings within the freshness that one of these `problems` has replaced, each with the time of its first report.
    fn replaced_findings<'o>(
        &self,
        object: &'o Object<S>,
        problems: &[(&str, Cow<'_, Check>)],
    ) -> Vec<(&'o str, Cow<'o, Check>)> {
        let past = object.past.iter().flat_map(|past| &past.findings);
        let replaced = past.filter(|old| {
            self.processor.lifetimes.stale_ms(old.check.observed_at_ms) > self.now_ms
                && (problems.iter())
                    .any(|(agent_id, new)| *agent_id == old.agent_id && new.id == old.check.id)
        });
        let first = replaced.map(|old| {
            let first = Check {
                observed_at_ms: old.first_ms,
                ..old.check.clone()
            };
            (&*old.agent_id, Cow::Owned(first))
        });
        first.collect()
    }

    /// Adds a stored report to an incident.
    fn add_stored(
        &self,
        incident: &mut Incident,
        agent_id: &str,
        check: &Check,
        is_repeat: bool,
    ) -> FindingNews {
        let mut news = FindingNews::Nothing;
        let Some(vote) = check.vote.read::<VoteOf<S>>() else {
            return news;
        };
        let is_finding = self.is_problem_finding(check);
        let problem = ReportedProblem {
            is_finding,
            is_repeat,
        };
        let at_ms = check.observed_at_ms;
        let processor = self.processor;
        processor
            .codecs
            .measure_report(&processor.scenario, &check.report, |measured| {
                if is_finding {
                    incident.agree(agent_id);
                    incident.measure(measured.kind, measured.rate, at_ms);
                }
                if let Some(details) = &mut incident.details {
                    news = add_finding::<S>(details, (agent_id, vote, at_ms), measured, problem);
                }
            });
        news
    }
}

/// The action by which this silence takes effect at `at_ms`.
pub(crate) fn silence_action(silence: &Silence, at_ms: i64) -> IncidentAction {
    IncidentAction::new(ActionKind::Silence, silence.operator.as_deref(), at_ms)
        .with_terms(silence.note.as_deref(), Some(silence.expires_at_ms))
}
