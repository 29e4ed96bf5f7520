//! Processes the reports of agents.

use common::{
    process::time::other_unit,
    schema::{Capability, Cause, CheckFields, events::EventSummary},
};

use super::{
    ScenarioProcessor, evidence, late::LateReport, other_spelling, same_key, update::ObjectUpdate,
};
use crate::{
    runtime::task::{
        objects::Entry,
        processor::{Context, EARLIER_RELEASE, Failure, Reason, Record, Rejected},
    },
    voting::{
        agents::signatures::count_signature_failure,
        object::{CheckRefusal, MAX_AGENT_BYTES, Object, VoteOutcome, VotePosition, is_routine},
        scenario::general::{Scenario, VoteValue as _},
        votes::{
            MAX_VOTES_BYTES, Opinion,
            checks::{Check, Event, Events, MAX_CHECKS, SUSPICIOUS_AGE_MS, Validity, Window},
        },
    },
};

impl<S: Scenario> ScenarioProcessor<S> {
    #[inline]
    pub(crate) fn report(
        &self,
        record: &Record<'_>,
        context: &mut Context<'_, Object<S>>,
    ) -> Result<(), Failure> {
        let mut scratch = Vec::new();
        let decoder = &self.codecs.report;
        let report = decoder.read::<S::Read<'_>>(record.schema, record.datum, &mut scratch);
        // The report is borrowed, because moving it out of the result would copy it.
        let report = report.as_ref().map_err(|e| Rejected::from(e.clone()))?;
        let opinion = self.scenario.opinion(report);
        let mut opinion = opinion.map_err(|why| Rejected::new(Reason::Refused, why))?;
        if opinion.observed_at_ms > context.now_ms {
            opinion.observed_at_ms = self.corrected_time_ms(&opinion, context.now_ms);
        }
        let result = self.vote(record, report, &opinion, context);
        if let Err(Failure::Rejected(why)) = &result {
            count_signature_failure(why, context.outputs);
            if let Some(activity) = &self.activity {
                activity.rejected(opinion.agent_id, why, context.now_ms);
            }
        }
        result
    }

    /// If the API has dated a report by a clock that is ahead, the agent is not to blame: the report counts from its arrival.
    /// That does not hold for a signed report, because its copies would count, too.
    #[inline(always)]
    fn corrected_time_ms(&self, opinion: &Opinion<'_, S::Vote>, now_ms: i64) -> i64 {
        let is_ahead = opinion.observed_at_ms > self.latest_ms(now_ms);
        if is_ahead && self.keys.is_none() && is_dated_by_the_api(opinion) {
            now_ms
        } else {
            opinion.observed_at_ms
        }
    }

    /// The latest time that a report may have at `now_ms`.
    fn latest_ms(&self, now_ms: i64) -> i64 {
        now_ms.saturating_add(self.max_skew_ms)
    }

    #[inline(always)]
    fn vote(
        &self,
        record: &Record<'_>,
        report: &S::Read<'_>,
        opinion: &Opinion<'_, S::Vote>,
        context: &mut Context<'_, Object<S>>,
    ) -> Result<(), Failure> {
        if let Some(keys) = &self.keys {
            let signature = context.signature();
            (keys.read()).check_report(opinion.agent_id, record.value, signature.as_ref())?;
            (self.partition.replays()).admit_report(record.key, opinion.observed_at_ms)?;
        }
        same_key::<S>(record.key, opinion.object_id)?;
        check_time(
            opinion.agent_id,
            opinion.observed_at_ms,
            context.now_ms,
            self.max_skew_ms,
        )?;
        let freshness_ms = self.scenario.freshness_ms();
        let layout = context.layout;
        let is_copy = context.is_copy() && context.all_have(Capability::GracePeriods);
        let (mut update, objects) = ObjectUpdate::begin(self, record.key, context);
        update.is_copy = is_copy;
        let entry = objects.entry(record.key)?;
        let new;
        let object = match entry.get() {
            Some(object) => object,
            None => {
                if let Some(key) = other_spelling::<S>(record.key, opinion.object_id) {
                    context.process_under(key);
                    return Ok(());
                }
                new = Object::new(self.threshold);
                &new
            }
        };
        if self.keys.is_some() {
            self.check_not_forgotten(object, opinion, update.now_ms)?;
        }
        if (!self.codecs.report.is_same(record.schema) || object.checks.is_some())
            && let Some(fields) = self.check_fields(record, object, opinion, layout)?
        {
            let check = self.check_of(report, opinion, fields, record.value, &update);
            return self.report_about_check(&mut update, entry, report, opinion, check);
        }
        let position = match object.check(opinion) {
            VoteOutcome::Newer(position) => position,
            VoteOutcome::Repeated => {
                update.outputs.counts.repeated_reports += 1;
                return Ok(());
            }
            VoteOutcome::Outdated => {
                let latest_ms = self.latest_ms(update.now_ms);
                let Some(position) = object.vote_from_the_future(opinion.agent_id, latest_ms)
                else {
                    update.outputs.counts.outdated_reports += 1;
                    return Ok(());
                };
                position
            }
        };
        let (agent_id, now_ms) = (opinion.agent_id, update.now_ms);
        let has_room = object.has_room(position, agent_id, record.value);
        if !has_room
            && !object.has_room_without_expired(agent_id, record.value, freshness_ms, now_ms)
        {
            return Err(full(agent_id).into());
        }
        let object = entry.get_mut_or(|| Object::new(self.threshold));
        object.apply(position, opinion, freshness_ms, now_ms, record.value);
        let expires_at_ms = opinion.observed_at_ms.saturating_add(freshness_ms);
        let expires_at_ms = Some(expires_at_ms).filter(|at| *at > now_ms);
        let is_excluded = self.note_stored(
            &mut update,
            object,
            opinion,
            Some(""),
            expires_at_ms.is_some(),
        );
        if expires_at_ms.is_none() {
            self.count_late(&mut update, opinion);
            object.prune();
        } else if self.threshold.is_reached_by(opinion.verdict) && !is_excluded {
            self.note_trouble(&update, object, position, report, opinion);
        }
        if !has_room {
            object.prune();
        }
        update.finish(object, Cause::Vote, expires_at_ms);
        Ok(())
    }

    /// Call this when a report was stored. Returns `true` if the votes of its agent do not count. `check_id` is `None` if
    /// the report does not replace an awaited vote.
    #[inline(always)]
    fn note_stored(
        &self,
        update: &mut ObjectUpdate<'_, S>,
        object: &mut Object<S>,
        opinion: &Opinion<'_, S::Vote>,
        check_id: Option<&str>,
        is_fresh: bool,
    ) -> bool {
        let now_ms = update.now_ms;
        if object.grace.is_some()
            && let Some(check_id) = check_id
        {
            object.note_awaited(opinion, check_id);
        }
        if let Some(activity) = &self.activity {
            activity.heard(opinion.agent_id, opinion.observed_at_ms, is_fresh, now_ms);
        }
        let mutes = self.partition.mutes();
        update.is_excluded_report =
            object.may_exclude(mutes) && object.hold_if_excluded(opinion.agent_id, mutes, now_ms);
        update.is_excluded_report
    }

    /// What a report says about its check; `None` if it replaces the vote of its agent instead.
    #[inline(never)]
    fn check_fields(
        &self,
        record: &Record<'_>,
        object: &Object<S>,
        opinion: &Opinion<'_, S::Vote>,
        layout: u8,
    ) -> Result<Option<CheckFields>, Rejected> {
        let fields = self.codecs.checks.read(record.schema, record.datum)?;
        let invalid = |why| {
            Rejected::new(
                Reason::Malformed,
                format!("agent {}: {why}", opinion.agent_id),
            )
        };
        fields.validate(opinion.observed_at_ms).map_err(invalid)?;
        // Counted as a plain check, a single event would be a whole vote.
        if fields.events_needed.is_some() && !Capability::Events.is_in(layout)
            || fields.event_window_ms.is_some() && !Capability::EventWindows.is_in(layout)
        {
            return Err(Rejected::new(Reason::EarlierRelease, EARLIER_RELEASE));
        }
        // An earlier release cannot read a row with checks. While one is running, reports count as they do there.
        let can_store = Capability::Checks.is_in(layout) || object.checks.is_some();
        let is_check = !fields.is_empty() || object.has_checks_of(opinion.agent_id.as_bytes());
        Ok((can_store && is_check).then_some(fields))
    }

    #[inline(never)]
    fn check_of(
        &self,
        report: &S::Read<'_>,
        opinion: &Opinion<'_, S::Vote>,
        fields: CheckFields,
        value: &[u8],
        update: &ObjectUpdate<'_, S>,
    ) -> Check {
        let (is_trouble, at_ms) = (
            self.threshold.is_reached_by(opinion.verdict),
            opinion.observed_at_ms,
        );
        let now_ms = update.now_ms;
        let has_waited = (update.clock.outages_at(now_ms))
            .any(|outage| now_ms - outage.end < SUSPICIOUS_AGE_MS.start);
        // A normal report ends a check with events, like any other.
        let needed = fields
            .events_needed
            .and_then(|needed| needed.try_into().ok())
            .filter(|_| is_trouble || is_routine::<S>(opinion.verdict.to_index()));
        let events = needed.zip(fields.valid_until_ms).map(|(needed, until_ms)| {
            let event = Event {
                key: fields.event_key,
                kind: self.scenario.measurement(report).kind.map(str::to_owned),
                observed_at_ms: at_ms,
                sequence: opinion.sequence,
                valid_until_ms: until_ms.min(at_ms.saturating_add(self.max_validity_ms)),
            };
            let summary = fields
                .event_summary
                .as_deref()
                .and_then(EventSummary::decode);
            let window = (fields.event_window_ms)
                .map(|length_ms| Window::new(length_ms, summary, at_ms, now_ms));
            Box::new(Events::one(needed, event, window))
        });
        Check {
            id: fields.check_id.unwrap_or_default(),
            observed_at_ms: at_ms,
            sequence: opinion.sequence,
            vote: opinion.verdict.to_index(),
            is_trouble,
            weight: opinion.weight,
            began_at_ms: fields.began_at_ms.filter(|_| events.is_none()),
            validity: Validity::of(
                fields.valid_until_ms,
                is_trouble,
                at_ms,
                now_ms,
                has_waited,
                self.max_validity_ms,
            ),
            recurrence: None,
            report: value.to_vec(),
            events,
        }
    }

    #[inline(never)]
    fn report_about_check(
        &self,
        update: &mut ObjectUpdate<'_, S>,
        entry: &mut Entry<Object<S>>,
        report: &S::Read<'_>,
        opinion: &Opinion<'_, S::Vote>,
        check: Check,
    ) -> Result<(), Failure> {
        let (agent_id, now_ms) = (opinion.agent_id, update.now_ms);
        if check
            .events
            .as_ref()
            .is_some_and(|one| one.last_end_ms() <= now_ms)
        {
            self.count_late(update, opinion);
            return Ok(());
        }
        let admit = |object: &Object<S>| {
            object.admit_check(
                agent_id,
                check,
                self.scenario.freshness_ms(),
                now_ms,
                self.latest_ms(now_ms),
            )
        };
        let admitted = match entry.get() {
            Some(object) => admit(object),
            None => admit(&Object::new(self.threshold)),
        };
        let check = match admitted {
            Ok(check) => check,
            Err(CheckRefusal::Repeated) => {
                update.outputs.counts.repeated_reports += 1;
                return Ok(());
            }
            Err(CheckRefusal::Outdated) => {
                update.outputs.counts.outdated_reports += 1;
                return Ok(());
            }
            Err(CheckRefusal::TooManyChecks) => return Err(too_many_checks(agent_id).into()),
            Err(CheckRefusal::ShareUsed) => return Err(share_used(agent_id).into()),
            Err(CheckRefusal::ObjectFull) => return Err(full(agent_id).into()),
            Err(CheckRefusal::NoNormalVote) => {
                return Err(Rejected::new(
                    Reason::Refused,
                    "events need a scenario in which agents can vote for normal",
                )
                .into());
            }
        };
        let object = entry.get_mut_or(|| Object::new(self.threshold));
        let is_excluded = object.is_excluded(agent_id, self.partition.mutes(), now_ms);
        // After an outage, the first few events do not say that an attack is over.
        let awaited_id =
            (object.grace.is_some() && !check.overrules_report()).then(|| check.id.clone());
        if check.window().is_some() && !is_excluded {
            object.plan_update();
        }
        let applied = object.apply_check(&self.scenario, agent_id, check, is_excluded, now_ms);
        self.note_stored(
            update,
            object,
            opinion,
            awaited_id.as_deref(),
            applied.is_trouble.is_some(),
        );
        update.has_trouble_ended = applied.has_trouble_ended;
        match applied.is_trouble {
            None => self.count_late(update, opinion),
            Some(_) if is_excluded => {}
            Some(true) if applied.is_new_outage => update.begin_new_outage(object),
            Some(true) => self.note_trouble(update, object, applied.position, report, opinion),
            // The trouble has begun and ended while its report was delayed by an outage.
            Some(false)
                if applied.has_trouble_ended
                    && update.clock.outages_at(now_ms).next().is_some() =>
            {
                self.count_late(update, opinion);
            }
            Some(false) => {}
        }
        if applied.expires_at_ms.is_none() || object.is_overfull() {
            object.prune();
        }
        update.finish(object, Cause::Vote, applied.expires_at_ms);
        Ok(())
    }

    /// Adds a fresh report of trouble to the evidence and to the incident.
    #[inline(always)]
    fn note_trouble(
        &self,
        update: &ObjectUpdate<'_, S>,
        object: &mut Object<S>,
        position: VotePosition,
        report: &S::Read<'_>,
        opinion: &Opinion<'_, S::Vote>,
    ) {
        let measure = || self.scenario.measurement(report);
        if update.upgraded && !object.is_normal() {
            evidence::raise(&mut object.evidence, measure());
        }
        update.note_trouble(object, position, opinion, measure);
    }

    /// Counts a report that is too old for a vote. Logs one such report a minute.
    #[cold]
    fn count_late(&self, update: &mut ObjectUpdate<'_, S>, opinion: &Opinion<'_, S::Vote>) {
        let (now_ms, is_copy) = (update.now_ms, update.is_copy);
        let why = if is_copy {
            "the report was older than --freshness when it was forwarded: check the agent's partitioner and clock"
        } else {
            "the report is older than --freshness: check the agent's clock"
        };
        update.outputs.counts.late_reports += 1;
        // After an outage of Kafka, very many reports are late. So note at most one in each ms.
        if self.late_added_ms.replace(now_ms) != now_ms {
            if let Some(activity) = &self.activity {
                activity.lost(opinion.agent_id, why);
            }
            self.late.add(LateReport {
                agent_id: opinion.agent_id.to_owned(),
                object_id: opinion.object_id.to_owned(),
                age_ms: now_ms.saturating_sub(opinion.observed_at_ms),
                at_ms: now_ms,
            });
        }
        // Late reports that say "normal" must not hide the warning about late trouble.
        let is_trouble = self.threshold.is_reached_by(opinion.verdict);
        let warns_again_ms = &self.warns_again_ms[usize::from(is_trouble)];
        if now_ms >= warns_again_ms.get() {
            warns_again_ms.set(now_ms.saturating_add(60_000));
            tracing::warn!(
                agent_id = opinion.agent_id,
                object_id = opinion.object_id,
                is_trouble,
                was_forwarded = is_copy,
                age_s = now_ms.saturating_sub(opinion.observed_at_ms) / 1_000,
                "a report is older than --freshness and does not count: the agent's clock is behind, the report \
                 has reached Kafka late, or it has waited in a topic without LogAppendTime"
            );
        }
    }
}

/// The API gives a report without a time and a sequence number its time of arrival as both. The sequence number is in
/// microseconds, plus the report's index in its request.
pub(super) fn is_dated_by_the_api<V>(opinion: &Opinion<'_, V>) -> bool {
    (0..1_000).contains(&(opinion.sequence / 1_000).saturating_sub(opinion.observed_at_ms))
}

/// Rejects an observation from the future, and a time that is not in milliseconds.
///
/// # Errors
/// Says what is wrong with the time.
#[inline]
pub fn check_time(
    agent_id: &str,
    observed_at_ms: i64,
    now_ms: i64,
    max_skew_ms: i64,
) -> Result<(), Rejected> {
    if let Some(unit) = other_unit(observed_at_ms) {
        return Err(Rejected::new(
            Reason::Malformed,
            format!(
                "agent {agent_id} reported the time {observed_at_ms}, which seems to be in {unit}: \
                     it must be in milliseconds since 1970"
            ),
        ));
    }
    let ahead_ms = observed_at_ms.saturating_sub(now_ms);
    if ahead_ms <= max_skew_ms {
        return Ok(());
    }
    Err(Rejected::new(
        Reason::FromTheFuture,
        format!(
            "agent {agent_id} reported an observation {ahead_ms} ms in the future, more than the {max_skew_ms} ms allowed: check its clock"
        ),
    ))
}

fn full(agent_id: &str) -> Rejected {
    Rejected::new(
        Reason::ObjectTooLarge,
        format!(
            "with this report of agent {agent_id}, the reports of all agents would exceed the \
             {MAX_VOTES_BYTES} bytes that an object may hold: send smaller reports, or delete the object"
        ),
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
