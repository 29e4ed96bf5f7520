//! Decides whether a report may enter the reports topic. Requests, source topics and `backtest` all call [`Admission::admit`].

use std::sync::{Arc, OnceLock};

use common::{avro::Schema, process::time::now_ms, schema::CheckFields};
use engine::service::{Reason, Rejected};
use mappings::{EventTiming, fields::Fields};
use streams::task::intake::{RecordLimits, check_key};
use voting::{processor::check_time, votes::MAX_LATENESS_MS};

use super::origin::ReportOrigin;
use crate::objects::{
    ObjectError, encoder::EncodedReport, scenario::AnyScenario, writer::check_size,
};

/// These fields identify what an object has stored, or have a format of their own, so their texts never change.
const STORED_NAMES: [&str; 3] = ["agent_id", "check_id", "event_summary"];

/// The rules and limits that a report must meet.
#[derive(Clone)]
pub(crate) struct Admission {
    pub(crate) scenario: Arc<dyn AnyScenario>,
    /// The schema of reports with checks, once it is registered.
    pub(crate) checks_schema: Arc<OnceLock<Arc<Schema>>>,
    /// The same for events with a window.
    pub(crate) window_schema: Arc<OnceLock<Arc<Schema>>>,
    pub(crate) limits: RecordLimits,
    /// How far in the future a report may be dated, in ms; `None` for any time.
    pub(crate) max_ahead_ms: Option<i64>,
}

/// A report as it has arrived.
#[derive(Clone)]
pub(crate) enum IncomingReport<'r> {
    Fields(Fields<'r>),
    /// The whole value of a record. It keeps its bytes, so that a signature stays valid.
    Avro {
        value: &'r [u8],
        writer: &'r Schema,
        /// The value without its prefix.
        datum: &'r [u8],
    },
}

/// A report that can be written to the reports topic.
pub(crate) struct AdmittedReport {
    /// The id that the object gets if it is new.
    pub(crate) object: String,
    /// The report's own spelling of that id, if it differs.
    pub(super) other_spelling: Option<String>,
    pub(crate) agent: String,
    pub(crate) observed_at_ms: i64,
    pub(super) check: CheckFields,
    /// See [`EncodedReport::finding`].
    pub(super) finding: Option<String>,
    /// See [`EncodedReport::is_kept_finding`].
    pub(super) is_kept_finding: bool,
    /// The value of the record.
    pub(crate) value: Vec<u8>,
}

impl AdmittedReport {
    /// The id as the report spells it. An existing object may be stored under this id.
    pub(crate) fn object_as_sent(&self) -> &str {
        self.other_spelling.as_ref().unwrap_or(&self.object)
    }

    /// Does it count by its own time if it arrives at `now_ms`, even if it has expired or was replaced?
    pub(super) fn counts_by_own_time(&self, now_ms: i64) -> bool {
        self.is_kept_finding && now_ms.saturating_sub(self.observed_at_ms) <= MAX_LATENESS_MS
    }
}

/// Why a report is not admitted.
#[derive(Debug)]
pub(crate) enum NotAdmitted {
    /// The report is at fault. If it is from a source topic, it becomes a dead letter with this reason.
    Rejected(Rejected),
    /// The login may not report as this agent.
    OtherAgent { login: String, agent: String },
    /// The registry has not yet accepted the schema that the report needs. A later attempt can succeed.
    ChecksNotRegistered,
}

impl From<Rejected> for NotAdmitted {
    fn from(rejected: Rejected) -> Self {
        Self::Rejected(rejected)
    }
}

impl From<NotAdmitted> for ObjectError {
    fn from(why: NotAdmitted) -> Self {
        match why {
            NotAdmitted::Rejected(why) if why.reason == Reason::TooLarge => {
                Self::TooLarge(why.detail)
            }
            NotAdmitted::Rejected(why) => Self::Invalid(why.detail),
            NotAdmitted::OtherAgent { login, agent } => Self::OtherAgent { login, agent },
            NotAdmitted::ChecksNotRegistered => Self::ChecksNotRegistered,
        }
    }
}

fn malformed(why: impl Into<String>) -> NotAdmitted {
    Rejected::new(Reason::Malformed, why).into()
}

impl Admission {
    /// Completes, encodes and checks a report. Rejects what would become a dead letter, as far as that is known without the
    /// object's state.
    pub(crate) fn admit(
        &self,
        report: IncomingReport<'_>,
        origin: &ReportOrigin<'_>,
    ) -> Result<AdmittedReport, NotAdmitted> {
        let report = match report {
            IncomingReport::Fields(fields) => self.encode(fields, origin)?,
            IncomingReport::Avro {
                value,
                writer,
                datum,
            } => {
                // Do not decode what is too large anyway.
                self.check_size(value)?;
                self.scenario.identify_report(value, writer, datum)?
            }
        };
        check_login(&report.agent, origin)?;
        let report = self.with_new_id(report)?;
        self.check_object(&report, origin)?;
        self.scenario
            .check_not_trusted(&report.object)
            .map_err(|why| Rejected::new(Reason::Refused, why))?;
        let max_ahead_ms = self.max_ahead_ms.unwrap_or(i64::MAX);
        check_time(&report.agent, report.observed_at_ms, now_ms(), max_ahead_ms)?;
        self.check_size(&report.value)?;
        Ok(report)
    }

    /// How the events of mappings can count at present.
    pub(crate) fn event_timing(&self) -> EventTiming {
        if self.window_schema.get().is_some() {
            EventTiming::Live
        } else {
            EventTiming::Plain
        }
    }

    fn encode(
        &self,
        mut fields: Fields<'_>,
        origin: &ReportOrigin<'_>,
    ) -> Result<EncodedReport, NotAdmitted> {
        let added = origin.complete(&mut fields).map_err(malformed)?;
        fields.remove_secrets(|name| {
            STORED_NAMES.contains(&name) || self.scenario.is_kept_field(name)
        });
        let must_be_known = |name: &str| origin.is_strict && !added.contains(&name);
        let schema_ids = [&self.checks_schema, &self.window_schema]
            .map(|slot| slot.get().map(|schema| schema.written_id()));
        let report = match self
            .scenario
            .encode_report(fields, &must_be_known, schema_ids)
        {
            Ok(report) => report,
            Err(ObjectError::ChecksNotRegistered) => return Err(NotAdmitted::ChecksNotRegistered),
            Err(why) => return Err(malformed(why.to_string())),
        };
        if report.agent.trim().is_empty() {
            return Err(malformed("agent_id must not be empty"));
        }
        let is_damaged =
            |id: &str| origin.has_bad_bytes && id.contains(char::REPLACEMENT_CHARACTER);
        if is_damaged(&report.object) || is_damaged(&report.agent) {
            return Err(malformed(
                "the id of the object or of the agent is not UTF-8",
            ));
        }
        Ok(report)
    }

    /// Finds the id that the object gets if it is new. Both spellings must be valid keys.
    fn with_new_id(&self, report: EncodedReport) -> Result<AdmittedReport, Rejected> {
        // Check the length first, because the canonical spelling of a long international name is expensive.
        self.check_id(&report.object)?;
        let new_id = self.scenario.new_id(&report.object);
        let (object, other_spelling) = if new_id == report.object {
            (report.object, None)
        } else {
            self.check_id(&new_id)?;
            (new_id.into_owned(), Some(report.object))
        };
        Ok(AdmittedReport {
            object,
            other_spelling,
            agent: report.agent,
            observed_at_ms: report.observed_at_ms,
            check: report.check,
            finding: report.finding,
            is_kept_finding: report.is_kept_finding,
            value: report.value,
        })
    }

    fn check_id(&self, id: &str) -> Result<(), Rejected> {
        match check_key(Some(id.as_bytes()), self.limits.object_id_bytes) {
            Ok(_) => Ok(()),
            Err(why) => Err(Rejected::new(Reason::InvalidObjectId, why)),
        }
    }

    fn check_size(&self, value: &[u8]) -> Result<(), Rejected> {
        check_size(value, self.limits.record_bytes)
            .map_err(|why| Rejected::new(Reason::TooLarge, why))
    }

    /// If the request names an object, the report must be about that one.
    fn check_object(
        &self,
        report: &AdmittedReport,
        origin: &ReportOrigin<'_>,
    ) -> Result<(), Rejected> {
        match origin.object {
            Some(id) if self.scenario.new_id(id) != report.object => {
                let why = format!(
                    "the report is about {:?}, not {id:?}",
                    report.object_as_sent()
                );
                Err(Rejected::new(Reason::KeyMismatch, why))
            }
            _ => Ok(()),
        }
    }
}

fn check_login(agent: &str, origin: &ReportOrigin<'_>) -> Result<(), NotAdmitted> {
    match origin.login {
        Some(login) if !login.may_report_as(agent) => Err(NotAdmitted::OtherAgent {
            login: login.name.clone(),
            agent: agent.to_owned(),
        }),
        _ => Ok(()),
    }
}
