//! Applies the rules of [`common::schema::incident`] to an object, and writes the records of the incidents topic.

use common::{
    avro::put::Put as _,
    schema::{
        Acknowledgement, Basis, Cause, Event, FirstReport, Incident, Phase, Severity, Taken,
        Verdict,
        incident::{IncidentInput, MAX_LISTED, shortened},
    },
};

use super::{
    evidence::{self, whole},
    update::ObjectUpdate,
};
use crate::{
    runtime::{store::hash_index::to_u32, task::epoch::Destination},
    voting::{
        object::{Object, VotePosition, verdict_at},
        scenario::general::Scenario,
        votes::{Decision, Measurement, Opinion, first_report::FirstAlarmReport},
    },
};

impl<S: Scenario> ObjectUpdate<'_, S> {
    /// Notes a fresh report of trouble, after it was stored at `position`.
    #[inline]
    pub(crate) fn note_trouble<'r>(
        &self,
        object: &mut Object<S>,
        position: VotePosition,
        opinion: &Opinion<'_, S::Vote>,
        measure: impl FnOnce() -> Measurement<'r>,
    ) {
        let at_ms = opinion.observed_at_ms;
        match &mut object.incident {
            Some(incident) if !incident.is_over(self.now_ms) => {
                if !position.was_trouble::<S::Vote>(object.trouble.threshold) {
                    incident.agree(opinion.agent_id);
                }
                let measured = measure();
                incident.measure(measured.kind, whole(measured.rate), at_ms);
            }
            _ if self.begins_incidents => object.trouble.begin(FirstAlarmReport {
                at_ms,
                vote: to_u32(position.index()),
            }),
            _ => {}
        }
    }

    /// Adds the [total](Scenario::total) of an object in trouble to its evidence and its incident. This reads all reports, so
    /// an object with very many agents is only sampled, unless it `is_published`.
    #[inline(always)]
    pub(crate) fn note_total(&self, object: &mut Object<S>, is_published: bool) {
        /// The average number of stored reports that one new report may cause to be read.
        const READS: u64 = 32;
        let (agents, processor) = (object.votes.len() as u64, self.processor);
        if agents > READS && !is_published && self.now_ms.unsigned_abs() % agents >= READS {
            return;
        }
        let total = processor
            .codecs
            .total(&processor.scenario, object, self.now_ms);
        if total.is_some() && !object.is_normal() {
            evidence::raise(&mut object.evidence, Measurement::new(None, total));
            if let Some(incident) = &mut object.incident {
                incident.measure(None, whole(total), self.now_ms);
            }
        }
    }

    /// Lets the incident follow the latest decision. If the verdict is an alarm and there is no incident, one begins.
    pub(crate) fn follow_decision(&mut self, object: &mut Object<S>, cause: Cause) {
        let Some(sight) = self.sight(object, cause) else {
            return;
        };
        let calm_for_ms = self.processor.calm_for_ms;
        match (&mut object.incident, sight) {
            (Some(incident), _) => {
                // The operator has taken a less serious alarm than this one.
                if incident.see(sight, self.now_ms, calm_for_ms) {
                    object.acknowledgement = None;
                }
            }
            (None, IncidentInput::Alarm(verdict, severity)) if self.begins_incidents => {
                self.begin_incident(object, verdict, severity);
            }
            (None, _) => {}
        }
    }

    /// `None` before the first decision.
    fn sight(&self, object: &Object<S>, cause: Cause) -> Option<IncidentInput<'static>> {
        let current = object.current.as_ref()?;
        let verdict = current.verdict.and_then(verdict_at::<S::Verdict>);
        let is_alarm = |verdict: S::Verdict| verdict.severity() != Severity::Normal;
        let agents_say_alarm = || {
            let voted = object.vote(&self.processor.scenario, self.now_ms);
            matches!(voted, Decision::Verdict(verdict) if is_alarm(verdict))
        };
        let was_alarm = || (object.incident.as_ref()).is_some_and(|i| i.phase == Phase::Alarm);
        Some(match (verdict, current.basis) {
            (Some(verdict), _) if is_alarm(verdict) => {
                IncidentInput::Alarm(verdict.name(), verdict.severity())
            }
            (Some(_), Basis::Override) if agents_say_alarm() => IncidentInput::SetToNormal,
            (Some(_), Basis::Override) => IncidentInput::Normal,
            (Some(_), _)
                if cause == Cause::Vote && !self.is_excluded_report || self.has_trouble_ended =>
            {
                IncidentInput::Normal
            }
            (Some(_), _) => IncidentInput::NormalByExpiry,
            // The operator has ended the alarm, so the missing votes are no sign of an attack.
            (None, _) if self.has_excluded_trouble && was_alarm() => IncidentInput::Normal,
            (None, Basis::Tie) => IncidentInput::Tied,
            (None, _) if self.has_last_trouble_ended(object) => IncidentInput::Normal,
            (None, _) => IncidentInput::Silent,
        })
    }

    /// Has the last trouble just reached its announced end? That ends the incident even without a quorum, which is missing
    /// if the checks of the other agents have ended long before.
    #[inline]
    pub(crate) fn has_last_trouble_ended(&self, object: &Object<S>) -> bool {
        self.has_trouble_ended
            && object.trouble.is_empty()
            && !object
                .grace
                .as_ref()
                .is_some_and(|grace| grace.awaits_trouble())
    }

    #[cold]
    fn begin_incident(&mut self, object: &mut Object<S>, verdict: &str, severity: Severity) {
        // An alarm can be older than its incident if it began while an earlier release was running.
        let began_ms = object.verdict_since_ms().unwrap_or(self.now_ms);
        let mut incident = Box::new(Incident::begin(self.key, verdict, severity, began_ms));
        let noted = object.trouble.first();
        let mut first = None;
        let total = (self.processor.codecs).total(&self.processor.scenario, object, self.now_ms);
        let total = total.filter(|_| object.override_.is_none());
        incident.measure(None, whole(total), self.now_ms);
        incident.agents.reserve(object.votes.len().min(MAX_LISTED));
        for (vote, position) in object.votes.iter().zip(0..) {
            let is_trouble = vote.counted && (total.is_some() || object.is_trouble(vote.verdict));
            let noted = noted.filter(|noted| noted.vote == position);
            let seen_ms = noted.map(|noted| noted.at_ms);
            let Some(at_ms) = seen_ms.or(is_trouble.then_some(vote.observed_at_ms)) else {
                continue;
            };
            // Rows with other ids than UTF-8 are refused.
            let agent_id = str::from_utf8(vote.agent).unwrap_or_default();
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
        object.trouble.forget();
        if let Some(checks) = &mut object.checks {
            checks.clear_recurrences();
        }
        let mut evidence = None;
        self.processor
            .measure_votes(&object.votes, |measured, at_ms| {
                incident.measure(measured.kind, whole(measured.rate), at_ms);
                evidence::raise(&mut evidence, measured);
            });
        if let Some(known) = object.evidence.as_ref().filter(|_| began_ms < self.now_ms) {
            incident.measure(known.kind.as_deref(), known.peak_rate, began_ms);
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
    pub(super) fn archive_beginning(&mut self, object: &Object<S>) {
        if let Some(incident) = &object.incident {
            self.archive(incident, Event::Began, incident.began_ms, None);
        }
    }

    /// Notes in the incident that an operator has just acknowledged the object.
    pub(crate) fn take_incident(&mut self, object: &mut Object<S>) {
        if let (Some(incident), Some(by)) = (&mut object.incident, &object.acknowledgement) {
            incident.taken.get_or_insert_with(|| taken(by, self.now_ms));
            self.archive(incident, Event::Taken, self.now_ms, by.operator.as_deref());
        }
    }

    /// Ends the incident if the object has been normal for long enough. Returns `true` if an acknowledgement has ended with
    /// it.
    pub(crate) fn end_incident_if_over(&mut self, object: &mut Object<S>) -> bool {
        let Some(incident) = object.incident.take_if(|i| i.is_over(self.now_ms)) else {
            return false;
        };
        self.end_incident(*incident, Event::Over, None);
        object.acknowledgement.take().is_some()
    }

    /// Ends the incident of an outage whose end was not reported, so that the present alarm gets its own.
    #[cold]
    pub(crate) fn begin_new_outage(&mut self, object: &mut Object<S>) {
        // The time at which an incident begins is part of its id.
        if let Some(incident) = object.incident.take_if(|old| old.began_ms < self.now_ms) {
            self.end_incident(*incident, Event::Over, None);
            (object.acknowledgement, object.evidence) = (None, None);
            if let Some(checks) = &mut object.checks {
                checks.forget_earlier_beginnings();
            }
            self.is_new_outage = true;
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
            .push_with(Destination::ARCHIVE, incident.id.as_bytes(), |out| {
                encoder.put_header(out);
                object_id.put(out);
                event.put(out);
                at_ms.put(out);
                operator.map(shortened).put(out);
                incident.put(out);
            });
    }
}

fn taken(by: &Acknowledgement, at_ms: i64) -> Taken {
    let text = |text: &Option<String>| text.as_deref().map(|text| shortened(text).to_owned());
    Taken {
        operator: text(&by.operator),
        note: text(&by.note),
        at_ms,
    }
}
