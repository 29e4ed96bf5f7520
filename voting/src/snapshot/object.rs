//! An object in an export file. Times are in ms since 1970.

use std::{collections::BTreeSet, num::NonZeroI64};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use common::{
    avro::wire,
    schema::{Acknowledgement, Basis, Cause, Evidence, Incident, Silence},
};
use serde::{Deserialize, Serialize};

use super::Vocabulary;
use crate::{
    object::{
        early::EarlyReports,
        history::HistoryCommand,
        parts::{CopyWays, Dismissal, EventAlarm, Exclusions},
    },
    silences::SilenceSchedule,
    votes::{
        Pace, Validity,
        checks::{Events, ExpiredStatuses, Recurrence, Window},
        past::LeftOut,
    },
};

/// All that is stored about an object, with names instead of indexes.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExportedObject {
    /// The id of the object.
    pub id: String,
    pub(super) state: Option<ExportedState>,
    pub(super) timer_ms: Option<i64>,
    #[serde(rename = "override", skip_serializing_if = "Option::is_none")]
    pub(super) override_: Option<ExportedOverride>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) acknowledgement: Option<Box<Acknowledgement>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) silence: Option<Box<Silence>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) silence_schedule: Option<Box<SilenceSchedule>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) evidence: Option<Box<Evidence>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) incident: Option<Box<Incident>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) history: Option<ExportedHistory>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) exclusions: Option<Box<Exclusions>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) grace: Option<ExportedGrace>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) trouble_lasted_ms: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) copy_expiry_ms: Option<NonZeroI64>,
    #[serde(default, skip_serializing_if = "CopyWays::is_default")]
    pub(super) copy_ways: CopyWays,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) event_alarm: Option<Box<EventAlarm>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) early_reports: Option<Box<EarlyReports>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) held_verdict: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) release: Option<Dismissal>,
    #[serde(default, skip_serializing_if = "ExpiredStatuses::is_empty")]
    pub(super) expired_statuses: ExpiredStatuses,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) from_before_mute: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) past_findings: Vec<ExportedPastFinding>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) findings_left_out: Option<LeftOut>,
    pub(super) votes: Vec<ExportedVote>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ExportedPastFinding {
    pub(super) agent_id: String,
    pub(super) first_ms: i64,
    pub(super) content: u32,
    pub(super) check: ExportedCheck,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ExportedOverride {
    pub(super) verdict: String,
    pub(super) operator: Option<String>,
    pub(super) note: Option<String>,
    pub(super) set_at_ms: i64,
    pub(super) expires_at_ms: Option<i64>,
    /// A file's checksum covers the lines as they are written again, so a new field must be left out by default.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) ends_with_incident: bool,
}

impl ExportedObject {
    /// `None` before the first decision.
    #[must_use]
    pub fn verdict(&self) -> Option<&str> {
        Some(&self.state.as_ref()?.verdict)
    }

    /// Does it have an open incident?
    #[must_use]
    pub fn has_incident(&self) -> bool {
        self.incident.is_some()
    }

    /// Is there a vote or a check that still counts, and was observed before `at_ms`?
    #[must_use]
    pub fn counts_votes_before(&self, at_ms: i64) -> bool {
        let is_old = |check: &ExportedCheck| check.observed_at_ms < at_ms;
        let mut counted = self.votes.iter().filter(|vote| vote.counted);
        counted.any(|vote| vote.observed_at_ms < at_ms || vote.checks.iter().any(is_old))
    }

    /// Does the state follow only from votes that were observed before `at_ms`?
    #[must_use]
    pub fn has_only_votes_before(&self, at_ms: i64) -> bool {
        self.state.is_some()
            && self.override_.is_none()
            && self.held_verdict.is_none()
            && self.votes.iter().all(|vote| vote.observed_at_ms < at_ms)
    }

    /// The part of a vocabulary that its row uses.
    #[must_use]
    pub fn used_part(&self, all: &Vocabulary) -> Vocabulary {
        all.restricted_to(
            &Vec::from_iter(self.verdict_names()),
            &Vec::from_iter(self.vote_names()),
        )
    }

    /// The names of all verdicts that it has stored, with repetitions.
    fn verdict_names(&self) -> impl Iterator<Item = &str> {
        let previous = self
            .state
            .iter()
            .filter_map(|state| state.previous_verdict.as_deref());
        let past = self.history.iter().flat_map(|all| &all.transitions);
        (self.verdict().into_iter().chain(previous))
            .chain(self.override_.iter().map(|set| &*set.verdict))
            .chain(self.held_verdict.as_deref())
            .chain(past.map(|one| &*one.verdict))
    }

    /// The names of all votes that it has stored, with repetitions.
    fn vote_names(&self) -> impl Iterator<Item = &str> {
        (self.votes.iter().map(|one| &*one.vote)).chain(self.checks().map(|one| &*one.vote))
    }

    /// The checks that count, are awaited, or are kept for late findings.
    fn checks(&self) -> impl Iterator<Item = &ExportedCheck> {
        let awaited = self.grace.iter().flat_map(|grace| &grace.awaited);
        (self.votes.iter().flat_map(|vote| &vote.checks))
            .chain(awaited.map(|one| &one.check))
            .chain(self.past_findings.iter().map(|one| &one.check))
    }

    /// The ids of the schemas of its reports, with repetitions.
    pub fn schema_ids(&self) -> impl Iterator<Item = u32> {
        let of_checks = self.checks().filter_map(|check| check.report.as_ref());
        let of_votes = self.votes.iter().filter_map(|vote| vote.report.as_ref());
        of_votes.chain(of_checks).map(|report| report.schema)
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ExportedState {
    pub(super) verdict: String,
    pub(super) previous_verdict: Option<String>,
    pub(super) basis: Basis,
    pub(super) cause: Cause,
    pub(super) since_ms: i64,
    pub(super) version: i64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ExportedHistory {
    pub(super) verdict_since_ms: i64,
    /// The newest first.
    pub(super) transitions: Vec<ExportedTransition>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ExportedTransition {
    pub(super) version: i64,
    pub(super) at_ms: i64,
    pub(super) verdict: String,
    pub(super) basis: Basis,
    pub(super) cause: Cause,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) command: Option<HistoryCommand>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ExportedVote {
    pub(super) agent_id: String,
    pub(super) vote: String,
    pub(super) weight: u32,
    pub(super) observed_at_ms: i64,
    pub(super) sequence: i64,
    pub(super) counted: bool,
    #[serde(default, skip_serializing_if = "Pace::is_none")]
    pub(super) pace: Pace,
    /// `None` if the vote was recovered from the states topic.
    pub(super) report: Option<ExportedRecord>,
    /// Set for the agent that has reported the present trouble first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) first_trouble_ms: Option<i64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) checks: Vec<ExportedCheck>,
    /// The time and the sequence number of the newest check that was removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) removed_check: Option<(i64, i64)>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ExportedCheck {
    pub(super) id: String,
    pub(super) vote: String,
    pub(super) weight: u32,
    pub(super) observed_at_ms: i64,
    pub(super) sequence: i64,
    pub(super) began_at_ms: Option<i64>,
    pub(super) validity: Validity,
    pub(super) recurrence: Option<Recurrence>,
    /// An awaited vote has its report only if the scenario reads reports.
    pub(super) report: Option<ExportedRecord>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) events: Option<Box<Events>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) window: Option<Window>,
    #[serde(default, skip_serializing_if = "Pace::is_none")]
    pub(super) pace: Pace,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ExportedGrace {
    pub(super) awaited: Vec<ExportedAwaited>,
    pub(super) has_trouble_ended: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ExportedAwaited {
    pub(super) agent_id: String,
    pub(super) check: ExportedCheck,
    pub(super) resumed_ms: i64,
    pub(super) until_ms: i64,
}

/// The value of a Kafka record, such as a report.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportedRecord {
    /// The id of its schema in the file.
    pub schema: u32,
    /// The Avro datum, in Base64.
    avro: String,
}

impl ExportedRecord {
    /// Fails if the value has no frame.
    pub fn of(value: &[u8]) -> anyhow::Result<Self> {
        let (schema, datum) = wire::split(value)?;
        let avro = BASE64_STANDARD.encode(datum);
        Ok(Self { schema, avro })
    }

    /// The value, for a registry in which its schema has this id.
    pub(super) fn value(&self, schema_id: u32) -> anyhow::Result<Vec<u8>> {
        let mut value = wire::header(schema_id);
        BASE64_STANDARD.decode_vec(&self.avro, &mut value)?;
        Ok(value)
    }
}
