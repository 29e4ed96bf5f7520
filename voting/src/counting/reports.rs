//! Processes the reports of agents: decodes a report, finds its place in the object, and stores it as the agent's vote.

use common::schema::{Cause, CheckFields, urls::without_secrets};
use streams::task::processor::{Context, Failure, Reason, Record, Rejected};

use super::{
    clocks::check_time,
    tally::{VoteOutcome, VotePosition},
};
use crate::{
    agents::{
        late::LateReport,
        signatures::{count_signature_failure, refuse},
    },
    object::{
        Object,
        early::{Novelty, SignedReport},
    },
    scenario::{Scenario, VoteOf, checked_opinion, measurement},
    update::{
        Effects, ObjectUpdate, ScenarioProcessor,
        keys::{key_without_secrets, other_spelling, same_key},
    },
    votes::{MAX_VOTES_BYTES, Opinion, Pace, StoredValue, Validity},
};

/// A report in its three forms.
pub(crate) struct AgentReport<'a, 'r, S: Scenario> {
    /// The bytes from Kafka. The object stores them, so that the API can show the report.
    pub(crate) record: &'a Record<'a>,
    /// The fields of the scenario's Avro schema.
    pub(crate) decoded: &'a S::Read<'r>,
    /// What the scenario reads in the fields: who votes for what, about which object.
    pub(crate) opinion: &'a Opinion<'a, VoteOf<S>>,
    /// The time of the observation by the agent's clock, in ms since 1970. If that is fast, the opinion has an earlier time.
    pub(crate) dated_ms: i64,
}

impl<S: Scenario> AgentReport<'_, '_, S> {
    /// Does it come from a fast clock?
    pub(crate) fn is_early(&self) -> bool {
        self.dated_ms != self.opinion.observed_at_ms
    }
}

/// What an incident must know about a problem report, besides its content.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReportedProblem {
    /// Was the problem seen once? Otherwise, the report is a status.
    pub(crate) is_finding: bool,
    /// Did the object have this problem of this agent before?
    pub(crate) is_repeat: bool,
}

/// What a report means for its object.
enum Placement {
    /// It becomes the vote of its agent.
    Vote(VoteSlot),
    /// It is about one of several checks of its agent.
    Check(CheckFields),
    /// The object has this report already.
    Repeated,
    /// The object has a newer report of the agent, or its alarm was dismissed after this finding.
    Outdated,
    /// The object id has another, canonical spelling. The report is processed under this key instead.
    OtherKey(Vec<u8>),
}

/// Where a new vote is stored.
#[derive(Clone, Copy)]
struct VoteSlot {
    position: VotePosition,
    /// `false` if the report fits only after expired reports were removed.
    has_room: bool,
}

impl<S: Scenario> ScenarioProcessor<S> {
    /// Decodes a report, asks the scenario for the vote in it, and applies that to the object.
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
        let opinion = checked_opinion(&*self.scenario, report);
        let mut opinion = opinion.map_err(|why| Rejected::new(Reason::Refused, why))?;
        let dated_ms = opinion.observed_at_ms;
        if dated_ms > context.now_ms && dated_ms > self.latest_ms(context.now_ms) {
            opinion.observed_at_ms = self.corrected_time_ms(record.key, &opinion, context)?;
        }
        if !self.weights.is_empty() && opinion.weight == 1 {
            opinion.weight = self.weights.get(opinion.agent_id).copied().unwrap_or(1);
        }
        let report = AgentReport {
            record,
            decoded: report,
            opinion: &opinion,
            dated_ms,
        };
        let result = self.vote(&report, context);
        if let Err(Failure::Rejected(why)) = &result {
            count_signature_failure(why, context.outputs);
            if let Some(activity) = &self.activity {
                activity.rejected(opinion.agent_id, why, context.now_ms);
            }
        }
        result
    }

    /// Applies a report to its object. A report that is rejected has changed no object.
    #[inline(always)]
    fn vote(
        &self,
        report: &AgentReport<'_, '_, S>,
        context: &mut Context<'_, Object<S>>,
    ) -> Result<(), Failure> {
        self.admit(report, context)?;
        if let Some(key) = key_without_secrets(report.record.key, context) {
            context.process_under(key);
            return Ok(());
        }
        let (mut update, objects) = ObjectUpdate::begin(self, report.record.key, context);
        let entry = objects.entry(report.record.key)?;
        let mut placement = match entry.get() {
            Some(object) => self.place(report, object, &update)?,
            None => self.place_in_new_object(report, &update)?,
        };
        let mut early = None;
        if self.keys.is_some() {
            early = Self::guard_signed(report, entry.get(), &mut placement)?;
        }
        if let Some(original) = update.original {
            update.note_doubtful_trouble(original, entry.get(), report.opinion);
        }
        match placement {
            Placement::Vote(slot) => {
                let object = entry.get_mut_or(|| Object::new(self.threshold));
                let mut found = self.store_vote(&mut update, object, slot, report);
                update.finish(object, Cause::Vote, &mut found);
            }
            Placement::Check(fields) => self.vote_on_check(&mut update, entry, report, fields)?,
            Placement::Repeated => update.outputs.counts.repeated_reports += 1,
            Placement::Outdated => update.outputs.counts.outdated_reports += 1,
            Placement::OtherKey(key) => {
                context.process_under(key);
                return Ok(());
            }
        }
        if let Some(early) = early
            && let Some(object) = entry.get_mut()
        {
            object.early_reports.get_or_insert_default().add(early);
        }
        if context.original.is_some() {
            self.await_copies(report.record.key, context)?;
        }
        Ok(())
    }

    /// Keeps a signed report from counting twice although a fast clock has dated it. Returns the report if the object must
    /// remember it.
    #[inline(never)]
    fn guard_signed(
        report: &AgentReport<'_, '_, S>,
        object: Option<&Object<S>>,
        placement: &mut Placement,
    ) -> Result<Option<SignedReport>, Rejected> {
        let known = object.and_then(|object| object.early_reports.as_deref());
        let check_id = match placement {
            _ if known.is_none() && !report.is_early() => return Ok(None),
            Placement::Vote(_) => "",
            Placement::Check(fields) => fields.check_id.as_deref().unwrap_or_default(),
            Placement::Repeated | Placement::Outdated | Placement::OtherKey(_) => return Ok(None),
        };
        let opinion = report.opinion;
        let order = (report.dated_ms, opinion.sequence);
        let signed = SignedReport::new(opinion.agent_id, check_id, order, report.is_early());
        match known.map_or(Novelty::New, |known| known.judge(signed)) {
            Novelty::New => Ok(signed.is_early.then_some(signed)),
            Novelty::Repeated => {
                *placement = Placement::Repeated;
                Ok(None)
            }
            Novelty::MayBeCopy => Err(refuse(format_args!(
                "the report may be a copy, because the clock of agent {:?} was ahead, and has used this time before",
                opinion.agent_id
            ))),
        }
    }

    /// Checks what can be checked without the object: the report's signature, its key and its time.
    #[inline(always)]
    fn admit(
        &self,
        report: &AgentReport<'_, '_, S>,
        context: &Context<'_, Object<S>>,
    ) -> Result<(), Rejected> {
        let record = report.record;
        let opinion = report.opinion;
        if let Some(keys) = &self.keys {
            let signature = context.signature();
            keys.read()
                .check_report(opinion.agent_id, record.value, signature.as_ref())?;
            self.partition
                .replays()
                .admit_report(record.key, opinion.agent_id, report.dated_ms)?;
        }
        same_key::<S>(record.key, opinion.object_id)?;
        check_time(
            opinion.agent_id,
            opinion.observed_at_ms,
            context.now_ms,
            self.max_skew_ms,
        )
    }

    /// Compares a report with what the object has stored of its agent. Only reads the object, so a report that is
    /// ignored or rejected costs no write.
    #[inline(always)]
    fn place(
        &self,
        report: &AgentReport<'_, '_, S>,
        object: &Object<S>,
        update: &ObjectUpdate<'_, S>,
    ) -> Result<Placement, Rejected> {
        let opinion = report.opinion;
        let agent_id = opinion.agent_id;
        if self.keys.is_some() {
            // The time of a copy is not signed.
            self.check_not_forgotten(object, opinion, update.clock.now_ms)?;
        }
        // The fields of a check are not in the scenario's own schema. A report without them can still be about the
        // agent's unnamed check.
        let may_be_check = !self.codecs.report.is_same(report.record.schema)
            || object.checks.is_some()
            || object.past.is_some()
            || self.keeps_problem(opinion.verdict)
            || self.scenario.finding(report.decoded).is_some();
        if may_be_check && let Some(fields) = self.check_fields(report, object)? {
            return Ok(Placement::Check(fields));
        }
        if object.was_dismissed_since(opinion.observed_at_ms)
            && update.discards_vote(StoredValue::of(opinion.verdict), false)
        {
            return Ok(Placement::Outdated);
        }
        let position = match object.check(opinion, |old| update.pace_of_vote(object, old, opinion))
        {
            VoteOutcome::Newer(position) => position,
            VoteOutcome::Repeated => return Ok(Placement::Repeated),
            VoteOutcome::Outdated => {
                match object.vote_from_the_future(agent_id, self.latest_stored_ms(update)) {
                    Some(position) => position,
                    None => return Ok(Placement::Outdated),
                }
            }
        };
        let value = report.record.value;
        let has_room = object.has_room(position, agent_id, value);
        if has_room
            || object.has_room_without_expired(agent_id, value, &self.lifetimes, update.now_ms)
        {
            return Ok(Placement::Vote(VoteSlot { position, has_room }));
        }
        Err(full(agent_id))
    }

    /// Like [`Self::place`], for the first report under a key.
    #[inline(always)]
    fn place_in_new_object(
        &self,
        report: &AgentReport<'_, '_, S>,
        update: &ObjectUpdate<'_, S>,
    ) -> Result<Placement, Rejected> {
        match other_spelling::<S>(report.record.key, report.opinion.object_id) {
            Some(key) => Ok(Placement::OtherKey(key)),
            None => self.place(report, &Object::new(self.threshold), update),
        }
    }

    /// Replaces the agent's previous vote in the object and in its tally. Finds when the new vote expires.
    #[inline(always)]
    fn store_vote(
        &self,
        update: &mut ObjectUpdate<'_, S>,
        object: &mut Object<S>,
        slot: VoteSlot,
        report: &AgentReport<'_, '_, S>,
    ) -> Effects {
        let opinion = report.opinion;
        let now_ms = update.now_ms;
        let pace = slot.position.pace;
        let expires_at_ms =
            self.lifetimes
                .expiry_ms(Validity::Freshness, pace, opinion.observed_at_ms);
        let is_fresh = expires_at_ms > now_ms;
        self.note_heard(report, is_fresh, now_ms, pace);
        object.discard_reports_before_mute(opinion.agent_id);
        let counted = is_fresh.then_some(opinion.verdict);
        object.set_vote(
            slot.position,
            opinion,
            StoredValue::of(opinion.verdict),
            counted,
            report.record.value,
        );
        // Only a dismissal needs to know.
        let mut is_new_problem = object.override_.is_some()
            && !slot.position.was_trouble::<VoteOf<S>>(self.threshold)
            && !object.awaits_problem_of(opinion.agent_id, "");
        if object.grace.is_some() {
            object.note_awaited(&self.scenario, opinion, "", report.record.value);
        }
        let is_excluded = update.suspend_if_muted(object, opinion.agent_id);
        let is_problem = is_fresh && !is_excluded && self.threshold.is_reached_by(opinion.verdict);
        is_new_problem &= is_problem;
        let mut found = Effects::default();
        if !is_fresh {
            self.count_late(update, Some(object), opinion);
            object.prune();
        } else if is_problem {
            let is_finding = update.is_unnamed_finding(StoredValue::of(opinion.verdict), false);
            let problem = ReportedProblem {
                is_finding,
                // Without a name, a repeat of a finding looks like a new one.
                is_repeat: !is_finding && slot.position.was_trouble::<VoteOf<S>>(self.threshold),
            };
            found = self.note_trouble(update, object, slot.position, problem, report);
        }
        if !slot.has_room {
            object.prune();
        }
        Effects {
            is_excluded_report: is_excluded,
            is_new_problem,
            next_ms: is_fresh.then_some(expires_at_ms),
            ..found
        }
    }

    /// Notes for the list of agents that this one has reported.
    #[inline(always)]
    pub(crate) fn note_heard(
        &self,
        report: &AgentReport<'_, '_, S>,
        is_fresh: bool,
        now_ms: i64,
        pace: Pace,
    ) {
        if let Some(activity) = &self.activity {
            activity.heard(
                report.opinion.agent_id,
                report.dated_ms,
                is_fresh,
                now_ms,
                pace,
            );
        }
    }

    /// Adds a fresh report of trouble to the evidence and to the incident.
    #[inline(always)]
    pub(crate) fn note_trouble(
        &self,
        update: &ObjectUpdate<'_, S>,
        object: &mut Object<S>,
        position: VotePosition,
        problem: ReportedProblem,
        report: &AgentReport<'_, '_, S>,
    ) -> Effects {
        let measure = || measurement(&*self.scenario, report.decoded);
        Effects {
            must_publish: update.note_trouble(object, position, problem, report.opinion, measure),
            may_change_fields: object.may_get_other_fields(&self.scenario, report.decoded),
            ..Effects::default()
        }
    }

    /// Counts a finding that has arrived too late to count now, but counts by its own time.
    #[cold]
    pub(crate) fn count_late_finding(&self, update: &mut ObjectUpdate<'_, S>, agent_id: &str) {
        update.outputs.counts.late_reports += 1;
        if let Some(activity) = &self.activity {
            activity.late_finding(agent_id, update.now_ms);
        }
    }

    /// Counts a report that is too old for a vote, and notes its agent for the API.
    #[cold]
    pub(crate) fn count_late(
        &self,
        update: &mut ObjectUpdate<'_, S>,
        object: Option<&Object<S>>,
        opinion: &Opinion<'_, VoteOf<S>>,
    ) {
        let now_ms = update.now_ms;
        let is_overtaken = update.is_overtaken(opinion);
        update.outputs.counts.late_reports += 1;
        if is_overtaken {
            update.note_late_trouble(object, opinion);
        // After an outage of Kafka, very many reports are late. So note at most one in each ms.
        } else if self.late_added_ms.replace(now_ms) != now_ms {
            if let Some(activity) = &self.activity {
                let why = "the report is older than --freshness: it was delayed on its way, or the agent's clock is behind";
                activity.lost(opinion.agent_id, why, now_ms);
            }
            self.late.add(LateReport {
                agent_id: opinion.agent_id.to_owned(),
                object_id: without_secrets(opinion.object_id).into_owned(),
                age_ms: now_ms.saturating_sub(opinion.observed_at_ms),
                at_ms: now_ms,
            });
        }
        self.warn_of_late(opinion, is_overtaken, now_ms);
    }

    /// Logs at most one late report a minute that reports trouble, and one that does not.
    fn warn_of_late(&self, opinion: &Opinion<'_, VoteOf<S>>, is_overtaken: bool, now_ms: i64) {
        // Late reports that say "normal" must not hide the warning about late trouble.
        let is_trouble = self.threshold.is_reached_by(opinion.verdict);
        let warns_again_ms = &self.warns_again_ms[usize::from(is_trouble)];
        if now_ms >= warns_again_ms.get() {
            warns_again_ms.set(now_ms.saturating_add(60_000));
            tracing::warn!(
                agent_id = opinion.agent_id,
                object_id = &*without_secrets(opinion.object_id),
                is_trouble,
                was_forwarded = is_overtaken,
                age_s = now_ms.saturating_sub(opinion.observed_at_ms) / 1_000,
                "a report is older than --freshness and does not count: the agent's clock is behind, or the report \
                 has reached its partition late"
            );
        }
    }
}

pub(crate) fn full(agent_id: &str) -> Rejected {
    Rejected::new(
        Reason::ObjectTooLarge,
        format!(
            "with this report of agent {agent_id}, the reports of all agents would exceed the \
             {MAX_VOTES_BYTES} bytes that an object may hold: send smaller reports, or delete the object"
        ),
    )
}
