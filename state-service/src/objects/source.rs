//! Reads a record of a scenario's source topic: a report in Avro, or in JSON as an agent would send it by HTTP.

use std::sync::Arc;

use common::{
    avro::{Schema, recording, wire},
    kafka::{record::TopicRecord, tick},
    process::{panics, time::now_ms},
    schema::CheckFields,
};
use engine::{
    runtime::task::intake::check_key,
    service::{Reason, Rejected},
    voting::processor::check_time,
};

use super::{ObjectError, ObjectService, fields::Fields, report::ReportOrigin};

/// The names of the schemas of operators' commands start with this.
pub(crate) const COMMAND_PREFIX: &str = "sharedstate.command.";

pub(crate) enum SourceContent {
    Report(SourceReport),
    /// A tombstone, or a command or a tick of the application to which the topic belongs.
    Nothing,
    Invalid(Rejected),
}

/// A report that the scenario accepts.
pub(crate) struct SourceReport {
    /// In its canonical spelling.
    pub(crate) object: String,
    pub(crate) agent: String,
    pub(crate) observed_at_ms: i64,
    /// The value for the reports topic. Avro keeps its bytes, so that a signature stays valid.
    pub(crate) value: Vec<u8>,
}

impl ObjectService {
    /// `schema` is the registry's answer for the frame of the value, if that has one. A report in JSON counts as having arrived at
    /// `written_ms`. Fails if another attempt can have a different result.
    pub(crate) fn read_source_record(
        &self,
        record: &TopicRecord,
        schema: Option<&Result<Arc<Schema>, String>>,
        written_ms: i64,
    ) -> anyhow::Result<SourceContent> {
        let read = panics::catch(|| {
            Ok(match self.content_of(record, schema, written_ms)? {
                SourceContent::Report(report) => {
                    let admitted = self.admit(report);
                    admitted.map_or_else(SourceContent::Invalid, SourceContent::Report)
                }
                other => other,
            })
        });
        read.unwrap_or_else(|_| {
            Ok(invalid(
                Reason::Panicked,
                "the scenario has panicked; the log has the message",
            ))
        })
    }

    /// What a report says about its check. Invalid fields count as missing here; the processor rejects them.
    pub(crate) fn check_of(&self, report: &SourceReport) -> CheckFields {
        let read = || {
            let (id, datum) = wire::split(&report.value).ok()?;
            let writer = self.registry.known(id)?;
            self.scenario.check_codec().read(&writer, datum).ok()
        };
        read().unwrap_or_default()
    }

    fn content_of(
        &self,
        record: &TopicRecord,
        schema: Option<&Result<Arc<Schema>, String>>,
        written_ms: i64,
    ) -> anyhow::Result<SourceContent> {
        let Some(value) = &record.value else {
            return Ok(SourceContent::Nothing);
        };
        if let Err(why) = self.writer.check_size(value) {
            return Ok(invalid(Reason::TooLarge, why));
        }
        Ok(match (wire::split(value), schema) {
            (Ok((_, datum)), Some(Ok(writer))) => self.read_avro(value, writer, datum),
            (_, Some(Err(why))) => invalid(Reason::UnknownSchema, why),
            (Err(why), _) if value.first() == Some(&wire::MAGIC) => invalid(Reason::Truncated, why),
            _ if record.key.as_deref() == Some(tick::KEY) => SourceContent::Nothing,
            _ => self.read_json(value, record.offset, written_ms)?,
        })
    }

    fn read_avro(&self, value: &[u8], writer: &Schema, datum: &[u8]) -> SourceContent {
        if writer.name.starts_with(COMMAND_PREFIX) {
            return SourceContent::Nothing;
        }
        let (writer, datum) = writer.branch(datum);
        match self.scenario.identify_report(writer, datum) {
            Ok((object, agent, observed_at_ms)) => SourceContent::Report(SourceReport {
                object,
                agent,
                observed_at_ms,
                value: value.to_vec(),
            }),
            Err(why) => SourceContent::Invalid(why),
        }
    }

    /// Fields that the scenario does not have are ignored, as they are in Avro.
    fn read_json(
        &self,
        value: &[u8],
        offset: i64,
        written_ms: i64,
    ) -> anyhow::Result<SourceContent> {
        let Some(fields) = json_fields(value) else {
            let why = "the value is neither Avro in the Confluent wire format nor a JSON object";
            return Ok(invalid(Reason::WrongMagicByte, why));
        };
        let origin = ReportOrigin {
            object: None,
            login: None,
            is_strict: false,
            has_bad_bytes: str::from_utf8(value).is_err(),
            arrived_ms: written_ms,
            // A whole backlog can get the same time if its timestamps are wrong. The later report then still wins.
            index: usize::try_from(offset % 1_000_000)?,
        };
        match self.check_report(fields, &origin) {
            Ok(report) => Ok(SourceContent::Report(SourceReport {
                object: report.object,
                agent: report.agent,
                observed_at_ms: report.observed_at_ms,
                value: report.value,
            })),
            Err(error @ ObjectError::ChecksNotRegistered) => Err(error.into()),
            Err(ObjectError::TooLarge(why)) => Ok(invalid(Reason::TooLarge, why)),
            Err(why) => Ok(invalid(Reason::Malformed, why)),
        }
    }

    /// Makes the checks of the processor that need no state, so that a dead letter names the original record.
    fn admit(&self, mut report: SourceReport) -> Result<SourceReport, Rejected> {
        let check_id = |id: &str| {
            let checked = check_key(Some(id.as_bytes()), self.max_object_id_bytes);
            checked
                .map(drop)
                .map_err(|why| Rejected::new(Reason::InvalidObjectId, why))
        };
        check_id(&report.object)?;
        let canonical = self.new_id(&report.object);
        if canonical != report.object {
            check_id(&canonical)?;
            report.object = canonical.into_owned();
        }
        check_time(
            &report.agent,
            report.observed_at_ms,
            now_ms(),
            self.max_ahead_ms(),
        )?;
        Ok(report)
    }
}

fn invalid(reason: Reason, why: impl ToString) -> SourceContent {
    SourceContent::Invalid(Rejected::new(reason, why.to_string()))
}

fn json_fields(value: &[u8]) -> Option<Fields<'_>> {
    let plain = str::from_utf8(value).ok().and_then(Fields::of_plain);
    plain.or_else(|| Some(recording::parse_line(value).ok()??.into()))
}
