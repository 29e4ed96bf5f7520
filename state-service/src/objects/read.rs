//! Reads an object's state, and turns its row into reports and history.

use std::time::Duration;

use axum::http::StatusCode;
use common::{
    avro::wire,
    process::time::now_ms,
    schema::{CheckFields, ObjectState, urls},
};
use mappings::fields;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;
use streams::task::intake::check_key;
use voting::{
    object::{Event, ExcludedVote, StoredCheck, StoredObject, Withdrawal},
    processor::view,
};

use super::{ObjectError, ObjectResult, ObjectService, scenario::AnyScenario};
use crate::cluster::{
    ClusterError,
    read::{ObjectRead, ReadResult},
};

/// An agent's latest report.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct ReportView {
    agent_id: String,
    /// Does the report count in the current vote? It does not if it is too old, muted or withdrawn.
    counted: bool,
    /// Would the report count if its agent were not muted?
    muted: bool,
    /// The command with which an operator has discarded the vote.
    withdrawal: Option<Withdrawal>,
    weight: u32,
    /// The fields of the report, as the agent sent them. For an agent with checks, it is that of the most serious one.
    /// Null if the vote was recovered from the states topic.
    report: Value,
    /// The agent's checks, sorted by id.
    checks: Vec<CheckView>,
}

/// The latest report about one check of an agent.
#[derive(Debug, Serialize, JsonSchema)]
struct CheckView {
    /// Null if the report names no check.
    check_id: Option<String>,
    /// Does the check report trouble that has not ended?
    open: bool,
    began_at_ms: Option<i64>,
    valid_until_ms: Option<i64>,
    /// If the reports are events: how many of them must be valid for the check to report trouble.
    events_needed: Option<i64>,
    /// The newest valid events, at most `events_needed`.
    events: Vec<Event>,
    /// The other fields of the report.
    report: Value,
}

/// The last transitions of an object.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct History {
    object_id: String,
    /// The newest first.
    transitions: Vec<view::Transition>,
}

/// The row of an object that has a state.
pub(crate) struct KnownObject {
    id: String,
    row: Vec<u8>,
    stored: StoredObject,
}

impl KnownObject {
    /// Fails for an object without a state. An object that was silenced before its first report has a row, but no state.
    pub(crate) fn new(id: String, row: Option<Vec<u8>>) -> ObjectResult<Self> {
        let stored = row.as_deref().map(StoredObject::decode).transpose();
        match (row, stored.map_err(ObjectError::internal)?) {
            (Some(row), Some(stored)) if stored.current.is_some() => Ok(Self { id, row, stored }),
            _ => Err(ObjectError::UnknownObject(id)),
        }
    }

    pub(crate) fn history(self, scenario: &dyn AnyScenario) -> ObjectResult<History> {
        Ok(History {
            transitions: self.read(|row| scenario.transitions(row))?,
            object_id: self.id,
        })
    }

    /// Returns what `read` finds in the row.
    pub(crate) fn read<T>(&self, read: impl Fn(&[u8]) -> Result<T, String>) -> ObjectResult<T> {
        read(&self.row).map_err(ObjectError::internal)
    }
}

/// Checks an object id that a client has sent.
pub(crate) fn check_id(id: &str, max_bytes: usize) -> ObjectResult<()> {
    check_key(Some(id.as_bytes()), max_bytes).map_err(ObjectError::Malformed)?;
    Ok(())
}

impl ObjectService {
    /// Reads an object under the id that it is stored with. Returns the read with that id, and its result.
    pub(crate) async fn read(
        &self,
        mut read: ObjectRead,
    ) -> ObjectResult<(ObjectRead, ReadResult)> {
        // An instance that forwards a request has already replaced the id.
        if !read.is_forwarded {
            read.id = self.stored_id(read.id, read.stale).await?;
        }
        let found = read.run(&self.cluster).await?;
        Ok((read, found))
    }

    /// Returns the id under which an object is stored: `id` itself if such an object exists, otherwise its
    /// [new id](AnyScenario::new_id). `stale` is as in [`ObjectRead`].
    pub(crate) async fn stored_id(&self, id: String, stale: Duration) -> ObjectResult<String> {
        let canonical = self.scenario.new_id(&id);
        if canonical == id {
            return Ok(id);
        }
        let canonical = canonical.into_owned();
        let read = ObjectRead {
            stale,
            ..ObjectRead::new(id)
        };
        Ok(match read.run(&self.cluster).await? {
            ReadResult::Local(_, Some(_)) | ReadResult::Batched(Some(_)) => read.id,
            // An instance that takes requests over while this one stops may have found the canonical spelling itself.
            ReadResult::Remote(answer) if answer.status.is_success() => {
                serde_json::from_slice(&answer.body)
                    .map_or(canonical, |state: ObjectState| state.object_id)
            }
            _ => canonical,
        })
    }

    /// The current state of the object that is stored under `id`; `None` if the object is not known.
    pub(crate) async fn current_state(&self, id: &str) -> ObjectResult<Option<ObjectState>> {
        let json = match ObjectRead::new(id.to_owned()).run(&self.cluster).await? {
            ReadResult::Local(_, None) | ReadResult::Batched(None) => return Ok(None),
            ReadResult::Local(_, Some(row)) => {
                return self.state(id, &row).map_err(ObjectError::internal);
            }
            ReadResult::Batched(Some(json)) => json,
            ReadResult::Remote(answer) if answer.status == StatusCode::NOT_FOUND => {
                return Ok(None);
            }
            ReadResult::Remote(answer) => answer.body,
        };
        let why = "the instance that owns the object has not sent its state";
        serde_json::from_slice(&json).map_err(|_| ClusterError::unavailable(why).into())
    }

    /// The state in an object's row; `None` if the object has no state yet.
    pub(crate) fn state(&self, id: &str, row: &[u8]) -> Result<Option<ObjectState>, String> {
        self.scenario.object_state(id, row)
    }

    /// The latest report of each agent.
    pub(crate) async fn reports(&self, object: KnownObject) -> ObjectResult<Vec<ReportView>> {
        let checks = StoredCheck::decode_all(&object.row).map_err(ObjectError::internal)?;
        let mut checks = checks.into_iter().peekable();
        let mut excluded = ExcludedVote::decode_all(&object.row).map_err(ObjectError::internal)?;
        let mut reports = Vec::new();
        for slot in object.stored.slots {
            let excluded = excluded.remove(&slot.agent_id).unwrap_or_default();
            let mut view = ReportView {
                report: self.decode_report(&slot.report).await?.0,
                agent_id: slot.agent_id,
                counted: slot.counted,
                muted: excluded.is_muted,
                withdrawal: excluded.withdrawal,
                weight: slot.weight,
                checks: Vec::new(),
            };
            while let Some(check) = checks.next_if(|check| check.agent_id == view.agent_id) {
                let (report, fields) = self.decode_report(&check.report).await?;
                let mut events = check.events;
                events.retain(|event| check.is_open || event.valid_until_ms > now_ms());
                view.checks.push(CheckView {
                    check_id: (!check.id.is_empty())
                        .then(|| urls::without_secrets(&check.id).into_owned()),
                    open: check.is_open,
                    began_at_ms: fields.began_at_ms,
                    valid_until_ms: check
                        .events_end_ms
                        .or(fields.valid_until_ms)
                        .filter(|at_ms| *at_ms < CheckFields::UNTIL_NEXT_CHANGE_MS),
                    events_needed: fields.events_needed,
                    events,
                    report,
                });
            }
            reports.push(view);
        }
        Ok(reports)
    }

    /// The scenario's fields of a stored report, and what it says about its check.
    async fn decode_report(&self, value: &[u8]) -> ObjectResult<(Value, CheckFields)> {
        // A vote that was recovered from the states topic has no report.
        if value.is_empty() {
            return Ok(Default::default());
        }
        let (schema_id, datum) = wire::split(value).map_err(ObjectError::internal)?;
        let writer = self.registry.resolve(schema_id).await;
        let writer = writer.map_err(|error| ClusterError::unavailable(error.to_string()))?;
        let mut report = match self.scenario.decode_report(&writer, datum) {
            Some(report) => report,
            // The rules have changed a verdict or the type of a field since the report was stored.
            None => writer.read(datum).map_err(ObjectError::internal)?,
        };
        // An agent that writes to Kafka can send whole URLs.
        for (name, value) in report.as_object_mut().into_iter().flatten() {
            if !self.scenario.is_kept_field(name) {
                fields::change_texts(value, urls::without_secrets);
            }
        }
        // Releases without checks have stored reports without validating these fields.
        let check = self
            .scenario
            .check_codec()
            .read(&writer, datum)
            .unwrap_or_default();
        Ok((report, check))
    }
}
