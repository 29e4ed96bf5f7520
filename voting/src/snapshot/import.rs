//! Converts an [`ExportedObject`] to a row for today's rules.

use std::{collections::HashMap, sync::Arc};

use anyhow::{Context as _, Error, Result, bail, ensure};
use common::{
    avro::{Decoder, Schema, wire},
    kafka::LARGEST_RECORD_BYTES,
    schema::{ObjectState, UNDETERMINED},
};
use streams::{store::hash_index::to_u32, task::processor::Value as _};

use super::{
    Vocabulary,
    object::{
        ExportedCheck, ExportedGrace, ExportedHistory, ExportedObject, ExportedPastFinding,
        ExportedRecord, ExportedVote,
    },
};
use crate::{
    object::{
        CurrentState, Object, OverrideRow,
        history::{HistoryEntry, TransitionHistory},
        parts::{AlarmHold, AwaitedVote, CopiedVotes, GracePeriod},
    },
    processor::repair::adopt_state,
    scenario::{Scenario, VoteOf, checked_opinion},
    silences::PatternSilences,
    votes::{
        Opinion, StoredValue,
        checks::{AgentChecks, Check},
        first_report::{FirstAlarmReport, TroubleThreshold},
        past::{PastFinding, PastFindings},
    },
};

/// The schemas of a file, by their ids in it. `None` stands for a schema that the registry had lost.
#[derive(Default)]
pub struct FileSchemas(HashMap<u32, Option<Arc<Schema>>>);

impl FileSchemas {
    /// Sets the schema that has the id `exported_id` in the file. Imported records get the schema's own id.
    pub fn set(&mut self, exported_id: u32, schema: Option<Arc<Schema>>) {
        self.0.insert(exported_id, schema);
    }

    fn get(&self, exported_id: u32) -> Result<Option<&Schema>> {
        let known = self.0.get(&exported_id);
        Ok(known
            .with_context(|| format!("no earlier line has the schema {exported_id}"))?
            .as_deref())
    }

    /// Adds the schemas to the cache of `registry`, under the ids that imported records have.
    pub fn add_to(&self, registry: &common::avro::registry::Registry) -> Result<()> {
        for schema in self.0.values().flatten() {
            let known = registry.known(schema.id);
            if known.is_none_or(|known| known.text() != schema.text()) {
                registry.remember(schema.id, schema.text())?;
            }
        }
        Ok(())
    }

    /// The id that imported records have instead of `exported_id`. A lost schema gets 0, which registries do not assign.
    pub fn id(&self, exported_id: u32) -> Result<u32> {
        Ok(self.get(exported_id)?.map_or(0, |schema| schema.id))
    }

    /// The value of a record, with its frame.
    pub fn value(&self, record: &ExportedRecord) -> Result<Vec<u8>> {
        record.value(self.id(record.schema)?)
    }
}

impl ExportedObject {
    /// Replaces what the file's silences for patterns meant for the object by what `silences` mean at `now_ms`.
    pub fn follow_silences(&mut self, silences: &PatternSilences, now_ms: i64) {
        let schedule = silences.schedule(self.id.as_bytes(), now_ms);
        let change_ms = schedule.as_ref().map(|schedule| schedule.next_ms);
        self.timer_ms = self.timer_ms.into_iter().chain(change_ms).min();
        self.silence_schedule = schedule.map(Box::new);
    }

    /// An object without any data.
    #[must_use]
    pub fn empty(id: String) -> Self {
        Self {
            id,
            ..Self::default()
        }
    }
}

/// Creates the rows of a file's objects.
pub struct ObjectImporter<'s, S: Scenario> {
    scenario: &'s S,
    names: Vocabulary,
    /// The new name of each verdict that was renamed or removed.
    renamed: HashMap<String, String>,
    /// `None` unless votes are computed again from their reports.
    decoder: Option<Decoder<S::Report>>,
    /// The schemas that the file defines.
    pub schemas: FileSchemas,
}

impl<'s, S: Scenario> ObjectImporter<'s, S> {
    /// `exported` is the vocabulary of the file. Fails if a new name in `renamed` is not a verdict.
    pub fn new(
        scenario: &'s S,
        exported: &Vocabulary,
        renamed: &[(String, String)],
    ) -> Result<Self> {
        let names = Vocabulary::of::<S>();
        for (_, new) in renamed {
            ensure!(
                names.verdicts.contains(new),
                "the rules have no verdict {new}"
            );
        }
        let decoder = exported
            .needs_reports_for(&names)
            .then(|| Decoder::new(S::report_schema()));
        Ok(Self {
            scenario,
            decoder: decoder.transpose()?,
            names,
            renamed: renamed.iter().cloned().collect(),
            schemas: FileSchemas::default(),
        })
    }

    /// The row of an object. Fails if it is inconsistent, or if the rules lack one of its verdicts or votes.
    pub fn row(&self, exported: ExportedObject) -> Result<Vec<u8>> {
        let mut object = Object::<S> {
            timer_ms: exported.timer_ms,
            acknowledgement: exported.acknowledgement,
            silence: exported.silence,
            schedule: exported.silence_schedule,
            evidence: exported.evidence,
            exclusions: exported.exclusions,
            incident: exported.incident,
            ..Object::default()
        };
        if let Some(incident) = &mut object.incident {
            incident.verdict = self.new_name(&incident.verdict).to_owned();
        }
        if let Some(state) = exported.state {
            object.current = Some(CurrentState {
                verdict: self.verdict(&state.verdict)?,
                previous: state
                    .previous_verdict
                    .map(|name| self.verdict(&name))
                    .transpose()?,
                basis: state.basis,
                cause: state.cause,
                since_ms: state.since_ms,
                version: state.version,
            });
        }
        if let Some(set) = exported.override_ {
            object.override_ = Some(Box::new(OverrideRow {
                verdict: self.index(&set.verdict, &self.names.verdicts)?,
                operator: set.operator,
                note: set.note,
                set_at_ms: set.set_at_ms,
                expires_at_ms: set.expires_at_ms,
                ends_with_incident: set.ends_with_incident,
            }));
        }
        object.history = exported
            .history
            .map(|all| self.history(all))
            .transpose()?
            .flatten();
        let ways = exported.copy_ways;
        object.copies =
            (exported.copy_expiry_ms).map(|expiry_ms| Box::new(CopiedVotes { expiry_ms, ways }));
        object.event_alarm = exported.event_alarm;
        object.early_reports = exported.early_reports;
        let held = exported.held_verdict.map(|name| self.verdict(&name));
        let hold = AlarmHold {
            verdict: held.transpose()?.flatten(),
            dismissal: exported.release,
        };
        object.hold = (hold != AlarmHold::default()).then(|| Box::new(hold));
        object.grace = exported.grace.map(|grace| Box::new(self.grace(grace)));
        if !exported.past_findings.is_empty() || exported.findings_left_out.is_some() {
            let findings = exported.past_findings.into_iter();
            object.past = Some(Box::new(PastFindings {
                findings: findings.filter_map(|one| self.past_finding(one)).collect(),
                left_out: exported.findings_left_out,
            }));
        }
        for vote in &exported.votes {
            self.add_vote(&mut object, vote)
                .with_context(|| format!("agent {}", vote.agent_id))?;
        }
        if !exported.expired_statuses.is_empty() {
            object.checks.get_or_insert_default().expired = exported.expired_statuses;
        }
        if let Some(all) = &mut object.exclusions {
            all.from_before_mute = exported.from_before_mute;
        }
        if let Some(checks) = &mut object.checks {
            checks.trouble_lasted_ms = exported.trouble_lasted_ms;
        }
        let mut row = Vec::new();
        object.encode(&mut row);
        ensure!(
            row.len() < LARGEST_RECORD_BYTES,
            "it is too large for a Kafka record"
        );
        Ok(row)
    }

    /// The row of an object that has taken over a newer published `state`. `row` is `None` if the file lacks the object.
    pub fn row_with_state(&self, row: Option<&[u8]>, state: &ObjectState) -> Result<Vec<u8>> {
        let object = row
            .map(Object::<S>::decode)
            .transpose()
            .map_err(Error::msg)?;
        let (mut object, mut row) = (object.unwrap_or_default(), Vec::new());
        adopt_state(&mut object, state);
        object.encode(&mut row);
        Ok(row)
    }

    fn new_name<'n>(&'n self, name: &'n str) -> &'n str {
        self.renamed.get(name).map_or(name, String::as_str)
    }

    fn index(&self, name: &str, names: &[String]) -> Result<u8> {
        let new_name = self.new_name(name);
        match names.iter().position(|known| known == new_name) {
            Some(index) => Ok(index.try_into()?),
            None => bail!(
                "the rules have no verdict {name}: say what replaces it, with --rename {name}=VERDICT"
            ),
        }
    }

    fn verdict(&self, name: &str) -> Result<Option<u8>> {
        (name != UNDETERMINED)
            .then(|| self.index(name, &self.names.verdicts))
            .transpose()
    }

    /// An object without votes, which knows which of them report trouble.
    fn empty_object(&self) -> Object<S> {
        Object::new(TroubleThreshold::new(self.scenario.trouble_from()))
    }

    /// The value of a vote. If it `is_normal`, its report does not matter.
    fn vote(
        &self,
        name: &str,
        report: Option<&ExportedRecord>,
        is_normal: bool,
    ) -> Result<StoredValue> {
        let Some((decoder, report)) = self.decoder.as_ref().zip(report) else {
            return match StoredValue::labelled::<VoteOf<S>>(self.new_name(name)) {
                Some(value) => Ok(value),
                None => self.index(name, &self.names.votes).map(StoredValue::from),
            };
        };
        if is_normal {
            return self
                .empty_object()
                .normal_vote()
                .context("the rules have no normal vote");
        }
        let schema = self
            .schemas
            .get(report.schema)?
            .context("the schema of its report is lost")?;
        let (value, mut buffer) = (self.schemas.value(report)?, Vec::new());
        let read = decoder.read::<S::Read<'_>>(schema, &value[wire::HEADER_LEN..], &mut buffer);
        let read = read.context("its report lacks what the new rules vote with; delete the object, or give the rules a new name")?;
        let opinion = checked_opinion(self.scenario, &read).map_err(Error::msg)?;
        Ok(StoredValue::of(opinion.verdict))
    }

    fn add_vote(&self, object: &mut Object<S>, vote: &ExportedVote) -> Result<()> {
        let Err(position) = object.votes.find(&vote.agent_id) else {
            bail!("it has two votes");
        };
        let report = vote
            .report
            .as_ref()
            .map(|report| self.schemas.value(report));
        let report = report.transpose()?.unwrap_or_default();
        let bytes = object.votes.stored_bytes() + vote.agent_id.len() + report.len();
        ensure!(
            bytes < LARGEST_RECORD_BYTES,
            "its report does not fit into the object"
        );
        let (mut agent, mut is_normal) = (AgentChecks::default(), false);
        for exported in &vote.checks {
            let check = self.check(exported)?;
            is_normal |= check.overrules_report() && check.report == report;
            agent.insert(check);
        }
        if !vote.checks.is_empty() {
            agent.removed = vote.removed_check;
            object
                .checks
                .get_or_insert_default()
                .put(&vote.agent_id, agent);
        }
        let value = self.vote(&vote.vote, vote.report.as_ref(), is_normal)?;
        // A row is shorter if the agent's id is a slice of the report.
        let mut slices = report.windows(vote.agent_id.len().max(1));
        let slice = slices.find(|slice| *slice == vote.agent_id.as_bytes());
        let agent_id = slice.map_or(Ok(vote.agent_id.as_str()), str::from_utf8)?;
        let opinion = Opinion::new("", agent_id, value, vote.observed_at_ms)
            .with_weight(vote.weight)
            .with_sequence(vote.sequence);
        object.votes.put(
            Err(position),
            &opinion,
            value,
            vote.counted,
            vote.pace,
            &report,
        );
        object.trouble.make_room(position);
        if let Some(at_ms) = vote.first_trouble_ms {
            let vote = to_u32(position);
            object.trouble.begin(FirstAlarmReport { at_ms, vote });
        }
        Ok(())
    }

    fn check(&self, check: &ExportedCheck) -> Result<Check> {
        let (report, is_normal) = (
            check.report.as_ref(),
            check.validity.overrules_report(check.events.is_some()),
        );
        let vote = self.vote(&check.vote, report, is_normal)?;
        Ok(Check {
            id: check.id.clone(),
            observed_at_ms: check.observed_at_ms,
            sequence: check.sequence,
            vote,
            is_trouble: self.empty_object().is_trouble(vote),
            weight: check.weight,
            began_at_ms: check.began_at_ms,
            validity: check.validity,
            recurrence: check.recurrence,
            pace: check.pace,
            report: report.map_or(Ok(Vec::new()), |report| self.schemas.value(report))?,
            events: check.events.clone().map(|mut events| {
                events.set_window(check.window.clone());
                events
            }),
        })
    }

    fn history(&self, exported: ExportedHistory) -> Result<Option<Box<TransitionHistory>>> {
        let mut stored = None;
        let history = TransitionHistory::begin(&mut stored, exported.verdict_since_ms);
        for one in exported.transitions.into_iter().rev() {
            history.push(&HistoryEntry {
                version: one.version,
                at_ms: one.at_ms,
                verdict: self.verdict(&one.verdict)?,
                basis: one.basis,
                cause: one.cause,
                command: one.command,
            });
        }
        Ok(stored)
    }

    /// A past finding does not count. So it is left out if the rules have no vote with its name.
    fn past_finding(&self, exported: ExportedPastFinding) -> Option<PastFinding> {
        Some(PastFinding {
            check: self.check(&exported.check).ok()?,
            agent_id: exported.agent_id,
            first_ms: exported.first_ms,
            content: exported.content,
        })
    }

    /// An awaited vote has expired. So it is left out if the rules have no vote with its name.
    fn grace(&self, grace: ExportedGrace) -> GracePeriod {
        let awaited = grace.awaited.into_iter().filter_map(|one| {
            let vote = AwaitedVote {
                check: self.check(&one.check).ok()?,
                resumed_ms: one.resumed_ms,
                until_ms: one.until_ms,
            };
            Some(((one.agent_id, one.check.id), vote))
        });
        GracePeriod {
            awaited: awaited.collect(),
            has_trouble_ended: grace.has_trouble_ended,
        }
    }
}
