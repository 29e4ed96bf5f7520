//! Checks the reports that were found in a record of a source topic.

use common::{
    avro::{Schema, wire},
    process::{panics, time::now_ms},
    schema::CheckFields,
};
use engine::service::{Reason, Rejected};
use mappings::fields::Fields;
use streams::task::intake::check_key;
use voting::processor::check_time;

use crate::objects::{
    ObjectError, ObjectService,
    encoder::{EncodedReport, ReportOrigin},
};

/// A report that the scenario accepts.
pub(crate) struct SourceReport {
    /// In its canonical spelling.
    pub(crate) object: String,
    pub(crate) agent: String,
    pub(crate) observed_at_ms: i64,
    /// The value for the reports topic.
    pub(crate) value: Vec<u8>,
}

impl From<EncodedReport> for SourceReport {
    fn from(report: EncodedReport) -> Self {
        Self {
            object: report.object,
            agent: report.agent,
            observed_at_ms: report.observed_at_ms,
            value: report.value,
        }
    }
}

/// A report, or the reason for a dead letter.
pub(crate) type CheckedReport = Result<SourceReport, Rejected>;

impl ObjectService {
    /// Checks a report in Avro. `value` is the `datum` with its prefix, and becomes the value of the copy.
    pub(crate) fn check_source_avro(
        &self,
        value: &[u8],
        writer: &Schema,
        datum: &[u8],
    ) -> CheckedReport {
        let size = self.writer.check_size(value);
        size.map_err(|why| Rejected::new(Reason::TooLarge, why.to_string()))?;
        let check = || {
            let (writer, datum) = writer.branch(datum);
            let (object, agent, observed_at_ms) = self.scenario.identify_report(writer, datum)?;
            self.admit(SourceReport {
                object,
                agent,
                observed_at_ms,
                value: value.to_vec(),
            })
        };
        panics::catch(check).unwrap_or_else(|_| Err(panicked()))
    }

    /// Checks and encodes a report. Fields that the scenario does not have are ignored, as they are in Avro. Fails if another
    /// attempt can have a different result.
    pub(crate) fn check_source_fields(
        &self,
        fields: Fields<'_>,
        origin: &ReportOrigin<'_>,
    ) -> anyhow::Result<CheckedReport> {
        let check = || match self.check_report(fields, origin) {
            Ok(report) => Ok(self.admit(report.into())),
            Err(error @ ObjectError::ChecksNotRegistered) => Err(error.into()),
            Err(ObjectError::TooLarge(why)) => Ok(Err(Rejected::new(Reason::TooLarge, why))),
            Err(why) => Ok(Err(Rejected::new(Reason::Malformed, why.to_string()))),
        };
        panics::catch(check).unwrap_or_else(|_| Ok(Err(panicked())))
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

    /// Makes the checks of the processor that need no state, so that a dead letter names the original record.
    fn admit(&self, mut report: SourceReport) -> CheckedReport {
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

fn panicked() -> Rejected {
    let why = "the scenario has panicked; the log has the message";
    Rejected::new(Reason::Panicked, why)
}
