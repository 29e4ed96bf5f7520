//! Processes reports about checks. An agent can run several checks of one object, such as `disk` and `http`, and its vote
//! is the most serious of them. A check can also count events, and vote for trouble when there are enough.

use common::schema::{Cause, CheckFields, events::EventSummary, urls::without_secrets};
use streams::task::{
    objects::Entry,
    processor::{Reason, Rejected},
};

use super::{
    leading_check::{CheckApplied, CheckRefusal, MAX_AGENT_BYTES},
    reports::{AgentReport, ReportedProblem, full},
};
use crate::{
    object::{Object, is_routine},
    scenario::Scenario,
    update::{Effects, ObjectUpdate, ScenarioProcessor},
    votes::{
        Pace, StoredValue,
        checks::{Check, Event, Events, MAX_CHECKS, Window, finding_id},
        validity::SUSPICIOUS_AGE_MS,
    },
};

impl<S: Scenario> ScenarioProcessor<S> {
    /// What a report says about its check; `None` if it replaces the vote of its agent instead.
    #[inline(never)]
    pub(crate) fn check_fields(
        &self,
        report: &AgentReport<'_, '_, S>,
        object: &Object<S>,
    ) -> Result<Option<CheckFields>, Rejected> {
        let record = report.record;
        let agent_id = report.opinion.agent_id;
        let mut fields = self.codecs.checks.read(record.schema, record.datum)?;
        if let Err(why) = fields.validate(report.dated_ms) {
            return Err(Rejected::new(
                Reason::Malformed,
                format!("agent {agent_id}: {why}"),
            ));
        }
        // The end comes from the same clock as the observation.
        let ahead_ms = report
            .dated_ms
            .saturating_sub(report.opinion.observed_at_ms);
        fields.valid_until_ms = fields
            .valid_until_ms
            .map(|at_ms| at_ms.saturating_sub(ahead_ms));
        if fields.check_id.is_none() {
            fields.check_id = self.scenario.finding(report.decoded).map(finding_id);
        }
        let is_check = !fields.is_empty()
            || self.keeps_problem(report.opinion.verdict)
            || object.has_checks_of(agent_id.as_bytes())
            || object.remembers_checks_of(agent_id);
        Ok(is_check.then_some(fields))
    }

    /// Applies a report about a check to its object.
    #[inline(never)]
    pub(crate) fn vote_on_check(
        &self,
        update: &mut ObjectUpdate<'_, S>,
        entry: &mut Entry<Object<S>>,
        report: &AgentReport<'_, '_, S>,
        fields: CheckFields,
    ) -> Result<(), Rejected> {
        let agent_id = report.opinion.agent_id;
        let now_ms = update.now_ms;
        let mut check = self.check_of(report, fields, update);
        if let Some(object) = entry.get() {
            if object.was_dismissed_since(check.observed_at_ms) && update.discards_check(&check) {
                update.outputs.counts.outdated_reports += 1;
                return Ok(());
            }
            check.pace = update.pace_of_check(object, agent_id, &check);
        }
        let events = check.events.as_ref();
        if events.is_some_and(|events| events.last_end_ms() <= now_ms) {
            self.count_late(update, entry.get(), report.opinion);
            return Ok(());
        }
        let finding = update.is_problem_finding(&check).then(|| check.clone());
        let admitted = match entry.get() {
            Some(object) => update.admit_check(object, agent_id, check),
            None => update.admit_check(&Object::new(self.threshold), agent_id, check),
        };
        let refusal = match admitted {
            Ok(check) => {
                let object = entry.get_mut_or(|| Object::new(self.threshold));
                let mut found = self.store_check(update, object, check, finding, report);
                update.finish(object, Cause::Vote, &mut found);
                return Ok(());
            }
            Err(refusal) => refusal,
        };
        if finding.is_some_and(|one| self.place_finding(update, entry, one, refusal, report)) {
            return Ok(());
        }
        match refusal {
            CheckRefusal::Repeated => update.outputs.counts.repeated_reports += 1,
            CheckRefusal::Outdated => update.outputs.counts.outdated_reports += 1,
            CheckRefusal::TooManyChecks => return Err(too_many_checks(agent_id)),
            CheckRefusal::ShareUsed => return Err(share_used(agent_id)),
            CheckRefusal::ObjectFull => return Err(full(agent_id)),
            CheckRefusal::NoNormalVote => return Err(no_normal_vote()),
        }
        Ok(())
    }

    /// Finds a place for a finding that a newer report has overtaken, or that does not fit. Returns `false` if it has none.
    #[cold]
    fn place_finding(
        &self,
        update: &mut ObjectUpdate<'_, S>,
        entry: &mut Entry<Object<S>>,
        finding: Check,
        refusal: CheckRefusal,
        report: &AgentReport<'_, '_, S>,
    ) -> bool {
        let agent_id = report.opinion.agent_id;
        let Some(object) = entry.get() else {
            return false;
        };
        let is_overtaken = refusal == CheckRefusal::Outdated && update.counts_by_own_time(&finding);
        let late = is_overtaken.then(|| update.late_finding(object, agent_id, finding.clone()));
        let late = late.flatten();
        if late.is_none() && !update.can_make_room(object, agent_id, &finding, refusal) {
            return false;
        }
        let object = entry.get_mut_or(|| Object::new(self.threshold));
        let mut found = match late {
            Some(late) => update.count_by_own_time(object, late),
            None if update.make_room(object, agent_id, &finding, refusal) => {
                self.store_check(update, object, finding.clone(), Some(finding), report)
            }
            None => update.add_unstored_finding(object, agent_id, &finding),
        };
        update.finish(object, Cause::Vote, &mut found);
        true
    }

    /// The check as this report alone describes it.
    fn check_of(
        &self,
        report: &AgentReport<'_, '_, S>,
        mut fields: CheckFields,
        update: &ObjectUpdate<'_, S>,
    ) -> Check {
        let opinion = report.opinion;
        let now_ms = update.now_ms;
        let is_trouble = self.threshold.is_reached_by(opinion.verdict);
        let vote = StoredValue::of(opinion.verdict);
        let has_waited = update
            .clock
            .outages_at(now_ms)
            .any(|outage| now_ms - outage.end < SUSPICIOUS_AGE_MS.start);
        // A normal report is no event. It ends a check with events, as it ends any other check.
        let events = if is_trouble || is_routine::<S>(vote) {
            self.event_of(report, &mut fields, now_ms)
        } else {
            None
        };
        Check {
            id: fields.check_id.unwrap_or_default(),
            observed_at_ms: opinion.observed_at_ms,
            sequence: opinion.sequence,
            vote,
            is_trouble,
            weight: opinion.weight,
            began_at_ms: fields.began_at_ms.filter(|_| events.is_none()),
            validity: self.lifetimes.validity(
                fields.valid_until_ms,
                is_trouble,
                opinion.observed_at_ms,
                now_ms,
                has_waited,
            ),
            recurrence: None,
            report: report.record.value.to_vec(),
            events,
            pace: Pace::NONE,
        }
    }

    /// The event in a report, if its check counts events. Takes the event's key out of `fields`.
    fn event_of(
        &self,
        report: &AgentReport<'_, '_, S>,
        fields: &mut CheckFields,
        now_ms: i64,
    ) -> Option<Box<Events>> {
        let needed = fields.events_needed?.try_into().ok()?;
        let until_ms = fields.valid_until_ms?;
        let at_ms = report.opinion.observed_at_ms;
        let event = Event {
            key: fields.event_key.take(),
            kind: self
                .scenario
                .measurement(report.decoded)
                .kind
                .map(|kind| without_secrets(kind).into_owned()),
            observed_at_ms: at_ms,
            sequence: report.opinion.sequence,
            valid_until_ms: until_ms.min(at_ms.saturating_add(self.lifetimes.max_validity_ms)),
        };
        let summary = fields
            .event_summary
            .as_deref()
            .and_then(EventSummary::decode);
        let window = fields
            .event_window_ms
            .map(|length_ms| Window::new(length_ms, summary, at_ms, now_ms));
        Some(Box::new(Events::one(needed, event, window)))
    }

    /// Stores a check, and lets the agent vote by its most serious one. `finding` is a copy of it, if it is a finding.
    fn store_check(
        &self,
        update: &mut ObjectUpdate<'_, S>,
        object: &mut Object<S>,
        check: Check,
        finding: Option<Check>,
        report: &AgentReport<'_, '_, S>,
    ) -> Effects {
        let opinion = report.opinion;
        let agent_id = opinion.agent_id;
        let now_ms = update.now_ms;
        let is_excluded = object.is_excluded(agent_id, self.partition.mutes(), now_ms);
        // After an outage, the first few events do not show that an attack is over, so they do not end the grace period.
        let ends_wait = object.grace.is_some() && !check.overrules_report();
        let awaited_id = ends_wait.then(|| check.id.clone());
        if check.window().is_some() && !is_excluded {
            object.plan_update();
        }
        let pace = check.pace;
        object.discard_reports_before_mute(agent_id);
        update.keep_replaced_findings(object, agent_id, &check);
        let is_finding = finding.is_some();
        let by_own_time = finding.filter(|one| !is_excluded && update.counts_by_own_time(one));
        // Without a name, a repeat of a finding looks like a new one.
        let may_be_repeat = !is_finding || !check.id.is_empty();
        let applied = object.apply_check(
            self.judge(),
            &self.lifetimes,
            agent_id,
            check,
            is_excluded,
            now_ms,
        );
        if let Some(check_id) = &awaited_id {
            object.note_awaited(&self.scenario, opinion, check_id, report.record.value);
        }
        self.note_heard(report, applied.is_trouble.is_some(), now_ms, pace);
        let mut found = Effects::expiry_at(applied.expires_at_ms);
        found.is_excluded_report = update.suspend_if_muted(object, agent_id);
        found.is_new_problem = applied.is_new_problem;
        found.has_trouble_ended = applied.has_trouble_ended || applied.resolves_alert;
        let problem = ReportedProblem {
            is_finding,
            is_repeat: may_be_repeat && !applied.is_new_problem,
        };
        match by_own_time {
            Some(finding) if applied.is_trouble.is_none() => {
                self.count_late_finding(update, agent_id);
                if let Some(late) = update.late_finding(object, agent_id, finding) {
                    found.add(update.count_by_own_time(object, late));
                }
            }
            finding => {
                found.add(self.note_check(update, object, &applied, problem, is_excluded, report));
                if let Some(finding) = finding {
                    update.decide_past(object, agent_id, &finding);
                }
            }
        }
        if applied.expires_at_ms.is_none() || object.is_overfull() {
            object.prune();
        }
        found
    }

    /// Adds a stored check to the evidence and to the incident, or counts its report as late.
    fn note_check(
        &self,
        update: &mut ObjectUpdate<'_, S>,
        object: &mut Object<S>,
        applied: &CheckApplied,
        problem: ReportedProblem,
        is_excluded: bool,
        report: &AgentReport<'_, '_, S>,
    ) -> Effects {
        let opinion = report.opinion;
        // Trouble can have begun and ended while an outage delayed its report.
        let is_missed =
            applied.has_trouble_ended && update.clock.outages_at(update.now_ms).next().is_some();
        match applied.is_trouble {
            None if applied.has_trouble_ended && !is_missed => {}
            None => self.count_late(update, Some(object), opinion),
            Some(_) if is_excluded => {}
            Some(true) if applied.is_new_outage => return update.begin_new_outage(object),
            Some(true) => {
                return self.note_trouble(update, object, applied.position, problem, report);
            }
            Some(false) if is_missed => self.count_late(update, Some(object), opinion),
            Some(false) => {}
        }
        Effects::default()
    }
}

impl<S: Scenario> ObjectUpdate<'_, S> {
    /// See [`Object::admit_check`].
    pub(super) fn admit_check(
        &self,
        object: &Object<S>,
        agent_id: &str,
        check: Check,
    ) -> Result<Check, CheckRefusal> {
        let latest_ms = self.processor.latest_stored_ms(self);
        object.admit_check(
            agent_id,
            check,
            &self.processor.lifetimes,
            self.now_ms,
            latest_ms,
        )
    }

    /// Counts the events of all agents together if the scenario asks for that, and finds out whether an ongoing alarm
    /// must be published again with its new events.
    #[inline(always)]
    pub(crate) fn count_events(&self, object: &mut Object<S>) -> Effects {
        if object.checks.is_none() {
            return Effects::default();
        }
        let mutes = &self.suppressions.mutes;
        let followed = object.follow_events(
            &self.processor.scenario,
            mutes,
            &self.processor.lifetimes,
            self.now_ms,
        );
        Effects {
            has_new_events: followed.is_update,
            is_new_problem: followed.has_trouble_begun,
            has_trouble_ended: followed.has_trouble_ended,
            next_ms: followed.next_ms,
            ..Effects::default()
        }
    }
}

fn no_normal_vote() -> Rejected {
    Rejected::new(
        Reason::Refused,
        "events need a scenario in which agents can vote for normal",
    )
}

fn share_used(agent_id: &str) -> Rejected {
    Rejected::new(
        Reason::ObjectTooLarge,
        format!(
            "with this report, the checks of agent {agent_id} would exceed the {MAX_AGENT_BYTES} bytes that one agent may \
             have in an object: send smaller reports"
        ),
    )
}

fn too_many_checks(agent_id: &str) -> Rejected {
    Rejected::new(
        Reason::ObjectTooLarge,
        format!(
            "agent {agent_id} already has {MAX_CHECKS} open checks for this object, which is the limit: use the same \
             check_id for all reports of a check"
        ),
    )
}
