//! What does the incident record? Applies the rules of [`common::schema::incident`] to an object, and writes the records of the incidents topic.

use common::{
    avro::put::Put as _,
    schema::{
        Acknowledgement, Basis, Cause, Event, FirstReport, Incident, Phase, Severity, Taken,
        Verdict,
        incident::{IncidentInput, MAX_LISTED, shortened},
    },
};
use streams::{store::hash_index::to_u32, task::epoch::Destination};

use crate::{
    counting::{reports::ReportedProblem, tally::VotePosition},
    incidents::findings::add_finding,
    object::{Object, verdict_at},
    scenario::{Scenario, VoteOf},
    update::{Effects, ObjectUpdate},
    votes::{Measurement, Opinion, first_report::FirstAlarmReport},
};

mod changes;
pub(crate) mod evidence;
mod fields;
pub(crate) mod findings;

impl<S: Scenario> ObjectUpdate<'_, S> {
    /// Notes a fresh report of trouble, after it was stored at `position`. Returns `true` if the state must be published with it.
    #[inline]
    pub(crate) fn note_trouble<'r>(
        &self,
        object: &mut Object<S>,
        position: VotePosition,
        problem: ReportedProblem,
        opinion: &Opinion<'_, VoteOf<S>>,
        measure: impl Fn() -> Measurement<'r>,
    ) -> bool {
        if !object.is_normal() {
            evidence::raise(&mut object.evidence, measure());
        }
        let at_ms = opinion.observed_at_ms;
        match &mut object.incident {
            Some(incident) if !incident.is_over(self.now_ms) => {
                if !position.was_trouble::<VoteOf<S>>(object.trouble.threshold) {
                    incident.agree(opinion.agent_id);
                }
                let measured = measure();
                incident.measure(measured.kind, measured.rate, at_ms);
                if let Some(details) = &mut incident.details {
                    let vote = (opinion.agent_id, opinion.verdict, at_ms);
                    let news = add_finding::<S>(details, vote, measured, problem);
                    return self.must_publish(object, news);
                }
            }
            _ => object.trouble.begin(FirstAlarmReport {
                at_ms,
                vote: to_u32(position.index()),
            }),
        }
        false
    }

    /// Adds the latest measurements to the open incident, if there is one.
    #[inline(always)]
    pub(crate) fn measure_incident(
        &self,
        object: &mut Object<S>,
        found: &Effects,
        is_published: bool,
    ) {
        if object.incident.is_none() {
            return;
        }
        if is_published || self.is_sampled(object) {
            self.note_total(object);
            if found.may_change_fields && !is_published {
                self.update_fields(object);
            }
        }
        if object.checks.is_some() {
            object.note_event_alarm();
        }
    }

    /// The total and the fields can need all votes, so an object with very many agents gets them only with some of its reports.
    #[inline(always)]
    fn is_sampled(&self, object: &Object<S>) -> bool {
        /// The average number of stored votes that one new report may cause to be read.
        const READS: u64 = 32;
        let agents = object.votes.len() as u64;
        agents <= READS || self.now_ms.unsigned_abs() % agents < READS
    }

    /// Adds the [total](Scenario::total) of an object in trouble to its evidence and its incident.
    #[inline(always)]
    fn note_total(&self, object: &mut Object<S>) {
        let total = self.total(object);
        if total.is_some() && !object.is_normal() {
            evidence::raise(&mut object.evidence, Measurement::new(None, total));
            if let Some(incident) = &mut object.incident {
                incident.measure(None, total, self.now_ms);
            }
        }
    }

    #[inline(always)]
    fn total(&self, object: &Object<S>) -> Option<f64> {
        object.total(self.processor.judge(), self.now_ms)
    }

    /// Begins an incident, or moves the open one to its next phase. Finds the time at which it will be over.
    /// `may_have_changed` is `false` if the state is the same as before and no timer was due.
    #[inline(always)]
    pub(crate) fn follow_incident(
        &mut self,
        object: &mut Object<S>,
        cause: Cause,
        found: &Effects,
        may_have_changed: bool,
    ) -> Effects {
        // Most reports only confirm that an object is normal, or that its alarm goes on. Neither changes an incident.
        let incident = object.incident.as_ref();
        if !may_have_changed && incident.is_none_or(|open| open.phase == Phase::Alarm)
            || found.has_closed_incident
        {
            return Effects::default();
        }
        self.follow_decision(object, cause, found);
        Effects::expiry_at(object.incident.as_ref().and_then(|open| open.over_ms))
    }

    /// Lets the incident follow the latest decision. If the verdict is an alarm and there is no incident, one begins.
    fn follow_decision(&mut self, object: &mut Object<S>, cause: Cause, found: &Effects) {
        let Some(input) = self.incident_input(object, cause, found) else {
            return;
        };
        let calm_for_ms = self.processor.calm_for_ms;
        match (&mut object.incident, input) {
            (Some(incident), _) => {
                self.add_late_alarm(incident);
                let has_escalated = incident.see(input, self.now_ms, calm_for_ms);
                // The operator has acknowledged a less serious alarm than this one.
                if has_escalated {
                    object.acknowledgement = None;
                }
            }
            (None, IncidentInput::Alarm(verdict, severity)) => {
                self.begin_incident(object, verdict, severity);
            }
            (None, _) => {}
        }
    }

    /// What the latest decision means for the incident. `None` before the first decision.
    fn incident_input(
        &self,
        object: &Object<S>,
        cause: Cause,
        found: &Effects,
    ) -> Option<IncidentInput<'static>> {
        let current = object.current.as_ref()?;
        let verdict = current.verdict.and_then(verdict_at::<S::Verdict>);
        let is_counted_report = cause == Cause::Vote && !found.is_excluded_report;
        Some(match (verdict, current.basis) {
            (Some(verdict), _) if verdict.severity() != Severity::Normal => {
                IncidentInput::Alarm(verdict.name(), verdict.severity())
            }
            (Some(_), Basis::Override)
                if object
                    .override_
                    .as_ref()
                    .is_some_and(|set| set.ends_with_incident)
                    || object.votes_for_alarm(self.processor.judge(), self.now_ms) =>
            {
                IncidentInput::SetToNormal
            }
            (Some(_), Basis::Override) => IncidentInput::Normal,
            (Some(_), _) if is_counted_report || found.has_trouble_ended => IncidentInput::Normal,
            (Some(_), _) => IncidentInput::NormalByExpiry,
            // The operator has ended the alarm, so the missing votes are no sign of an attack.
            (None, _) if found.has_excluded_trouble && is_in_phase(object, Phase::Alarm) => {
                IncidentInput::Normal
            }
            (None, Basis::Tie) => IncidentInput::Tied,
            (None, _) if has_last_trouble_ended(object, found) => IncidentInput::Normal,
            (None, _) => IncidentInput::Silent,
        })
    }

    #[cold]
    fn begin_incident(&mut self, object: &mut Object<S>, verdict: &str, severity: Severity) {
        // A stored row can have an alarm without an incident.
        let began_ms = object.verdict_since_ms().unwrap_or(self.now_ms);
        let mut incident = Box::new(Incident::begin(self.key, verdict, severity, began_ms));

        let total = self.total(object).filter(|_| object.override_.is_none());
        incident.measure(None, total, self.now_ms);
        list_agents(&mut incident, object, total.is_some(), began_ms);
        self.add_first_details(&mut incident, object, total.is_some());
        date_by_first_finding(&mut incident);
        object.trouble.forget();
        object.expire_dismissal();
        if let Some(checks) = &mut object.checks {
            checks.clear_recurrences();
        }
        let mut evidence = None;
        self.processor
            .measure_votes(&object.votes, |measured, at_ms| {
                incident.measure(measured.kind, measured.rate, at_ms);
                evidence::raise(&mut evidence, measured);
            });
        if let Some(known) = object.evidence.as_ref().filter(|_| began_ms < self.now_ms) {
            incident.measure(known.kind.as_deref(), known.measured(), began_ms);
        }
        // This saves the published state from decoding the reports again.
        object.evidence = object.evidence.take().or(evidence);
        incident.taken = object
            .acknowledgement
            .as_deref()
            .map(|a| taken(a, a.set_at_ms));
        self.archive(&incident, Event::Began, began_ms, None);
        object.incident = Some(incident);
    }

    /// Archives the beginning of an incident that began in a replay.
    pub(crate) fn archive_beginning(&mut self, object: &Object<S>) {
        if let Some(incident) = &object.incident {
            self.archive(incident, Event::Began, incident.began_ms, None);
        }
    }

    /// Notes in the incident who has it, after an operator has set or ended the object's acknowledgement.
    pub(crate) fn take_incident(&mut self, object: &mut Object<S>) {
        let Some(incident) = &mut object.incident else {
            return;
        };
        let Some(by) = &object.acknowledgement else {
            incident.taken = None;
            return;
        };
        let mut new = taken(by, self.now_ms);
        if let Some(same) = incident
            .taken
            .as_ref()
            .filter(|old| old.operator == new.operator)
        {
            new.at_ms = same.at_ms;
        }
        incident.taken = Some(new);
        self.archive(incident, Event::Taken, self.now_ms, by.operator.as_deref());
    }

    /// Ends the incident if the object has been normal for long enough. Returns `true` if an acknowledgement has ended with
    /// it.
    pub(crate) fn end_incident_if_over(&mut self, object: &mut Object<S>) -> bool {
        let Some(incident) = object.incident.take_if(|i| i.is_over(self.now_ms)) else {
            return false;
        };
        self.end_incident(*incident, Event::Over, None);
        object.end_dismissal();
        object.acknowledgement.take().is_some()
    }

    /// Ends the incident of a dismissed alarm, or of an outage whose end was not reported, so that the present alarm gets its own.
    #[cold]
    pub(crate) fn begin_new_outage(&mut self, object: &mut Object<S>) -> Effects {
        // The time at which an incident begins is part of its id, so two incidents must not begin in the same ms.
        let Some(incident) = object.incident.take_if(|old| old.began_ms < self.now_ms) else {
            return Effects::default();
        };
        self.end_incident(*incident, Event::Over, None);
        object.end_dismissal();
        object.acknowledgement = None;
        object.evidence = None;
        if let Some(checks) = &mut object.checks {
            checks.forget_earlier_beginnings();
        }
        Effects {
            is_new_outage: true,
            must_publish: true,
            ..Effects::default()
        }
    }

    /// Writes the last record of an incident.
    #[cold]
    pub(crate) fn end_incident(
        &mut self,
        mut incident: Incident,
        event: Event,
        operator: Option<&str>,
    ) {
        incident.close(self.now_ms);
        self.archive(&incident, event, incident.phase_since_ms, operator);
    }

    /// Writes an [`IncidentEvent`](common::schema::IncidentEvent), if the application has an archive.
    fn archive(&mut self, incident: &Incident, event: Event, at_ms: i64, operator: Option<&str>) {
        let Some(encoder) = &self.processor.codecs.events else {
            return;
        };
        let object_id = self.object_id();
        self.outputs
            .push_with(Destination::Archive, incident.id.as_bytes(), |out| {
                encoder.put_header(out);
                object_id.put(out);
                event.put(out);
                at_ms.put(out);
                operator.map(shortened).put(out);
                incident.put(out);
            });
    }
}

/// Does an incident end whose agents had gone silent? The verdict may stay undetermined then, but the state must be
/// published, so that notifiers learn of the end.
#[inline(always)]
pub(crate) fn ends_silent_incident<S: Scenario>(object: &Object<S>, found: &Effects) -> bool {
    has_last_trouble_ended(object, found) && is_in_phase(object, Phase::AgentsSilent)
}

/// Has the last alert just been resolved, or reached its announced end? That ends the incident even without a quorum, which is
/// missing if the alerts of the other agents have expired before.
#[inline]
fn has_last_trouble_ended<S: Scenario>(object: &Object<S>, found: &Effects) -> bool {
    found.has_trouble_ended && object.trouble.is_empty() && !object.awaits_problem()
}

/// Lists in a new incident the agents that report trouble, and the one that was first. If the scenario `adds_up` the
/// measurements of all agents, each fresh vote is a part of the trouble.
fn list_agents<S: Scenario>(
    incident: &mut Incident,
    object: &Object<S>,
    adds_up: bool,
    began_ms: i64,
) {
    let noted = object.trouble.first();
    let mut first = None;
    incident.agents.reserve(object.votes.len().min(MAX_LISTED));
    for (vote, position) in object.votes.iter().zip(0..) {
        let is_trouble = vote.counted && (adds_up || object.is_trouble(vote.verdict));
        let noted = noted.filter(|noted| noted.vote == position);
        let seen_ms = noted.map(|noted| noted.at_ms);
        let Some(at_ms) = seen_ms.or(is_trouble.then_some(vote.observed_at_ms)) else {
            continue;
        };
        let agent_id = vote.agent_id();
        incident.agree(agent_id);
        if first.is_none_or(|(first_ms, _)| at_ms < first_ms) {
            first = Some((at_ms, agent_id));
        }
    }
    incident.first_report = first.map(|(at_ms, agent_id)| FirstReport {
        agent_id: shortened(agent_id).to_owned(),
        // The clock of an agent can be ahead.
        at_ms: at_ms.min(began_ms),
    });
}

/// The votes have only the latest finding of each agent, and none of a late alarm.
fn date_by_first_finding(incident: &mut Incident) {
    let details = incident.details.iter().filter(|all| all.is_about_findings);
    let findings = details.flat_map(|all| &all.findings);
    if let Some(first) = findings.min_by_key(|finding| finding.at_ms) {
        incident.first_report = Some(FirstReport {
            agent_id: first.agent_id.clone(),
            at_ms: first.at_ms.min(incident.began_ms),
        });
    }
}

fn is_in_phase<S: Scenario>(object: &Object<S>, phase: Phase) -> bool {
    let incident = object.incident.as_ref();
    incident.is_some_and(|open| open.phase == phase)
}

fn taken(by: &Acknowledgement, at_ms: i64) -> Taken {
    Taken {
        operator: by.operator.as_deref().map(shortened).map(str::to_owned),
        note: by.note.as_deref().map(shortened).map(str::to_owned),
        at_ms,
    }
}
