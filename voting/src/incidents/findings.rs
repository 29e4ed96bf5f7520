//! Records in an object's incident what its agents have found, and what operators have done.

use common::schema::{
    ActionKind, Incident, IncidentAction, IncidentDetails, Silence,
    incident::{MAX_LISTED, ReportedFinding},
};

use crate::{
    object::Object,
    scenario::{Scenario, VoteOf, VoteValue},
    update::ObjectUpdate,
    votes::{Measurement, StoredValue, StoredVote, checks::AgentChecks},
};

/// A vote or a check that reports trouble.
struct StoredFinding {
    vote: StoredValue,
    observed_at_ms: i64,
    report: Vec<u8>,
}

/// Adds what an agent has observed at `at_ms` to the details of an incident.
#[inline]
pub(crate) fn add_finding<V: VoteValue>(
    details: &mut IncidentDetails,
    agent_id: &str,
    vote: V,
    measured: Measurement<'_>,
    at_ms: i64,
) {
    let number = vote.number();
    let verdict = number.is_none().then(|| vote.label());
    details.add_finding(ReportedFinding {
        agent_id,
        verdict: verdict.as_deref(),
        kind: measured.kind,
        rate: measured.rate.or(number),
        at_ms,
    });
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

    /// The details of an incident that begins now. If the scenario `adds_up` the measurements of all agents, each fresh
    /// vote is a finding.
    pub(crate) fn first_details(&mut self, object: &Object<S>, adds_up: bool) -> IncidentDetails {
        let mut details = IncidentDetails::default();
        let is_finding =
            |vote: &StoredVote<'_>| vote.counted && (adds_up || object.is_trouble(vote.verdict));
        for vote in object.votes.iter().filter(is_finding).take(MAX_LISTED) {
            let agent_id = vote.agent_id();
            for finding in stored_findings(object, &vote) {
                self.add_stored_finding(&mut details, agent_id, &finding);
            }
        }
        let silence = object.silence_in_force();
        let silence = silence.map(|one| silence_action(one, one.set_at_ms));
        let action = self.first_action.take().map(|action| *action);
        for action in silence.into_iter().chain(action) {
            details.add_action(action);
        }
        details
    }

    fn add_stored_finding(
        &self,
        details: &mut IncidentDetails,
        agent_id: &str,
        finding: &StoredFinding,
    ) {
        let Some(vote) = finding.vote.read::<VoteOf<S>>() else {
            return;
        };
        let processor = self.processor;
        processor
            .codecs
            .measure_report(&processor.scenario, &finding.report, |measured| {
                add_finding(details, agent_id, vote, measured, finding.observed_at_ms);
            });
    }
}

/// What an agent with this vote reports: its checks with trouble, the oldest first, or else the vote itself.
fn stored_findings<S: Scenario>(object: &Object<S>, vote: &StoredVote<'_>) -> Vec<StoredFinding> {
    let agent = object.checks.as_ref().and_then(|all| all.of(vote.agent));
    let checks = agent.into_iter().flat_map(AgentChecks::checks);
    let open = checks.filter(|check| object.is_trouble(check.vote));
    let mut findings = Vec::from_iter(open.map(|check| StoredFinding {
        vote: check.vote,
        observed_at_ms: check.observed_at_ms,
        report: check.report.clone(),
    }));
    findings.sort_by_key(|finding| finding.observed_at_ms);
    if findings.is_empty() {
        findings.push(StoredFinding {
            vote: vote.verdict,
            observed_at_ms: vote.observed_at_ms,
            report: vote.report.concat(),
        });
    }
    findings
}

/// The action by which this silence takes effect at `at_ms`.
pub(crate) fn silence_action(silence: &Silence, at_ms: i64) -> IncidentAction {
    IncidentAction::new(ActionKind::Silence, silence.operator.as_deref(), at_ms)
        .with_terms(silence.note.as_deref(), Some(silence.expires_at_ms))
}
