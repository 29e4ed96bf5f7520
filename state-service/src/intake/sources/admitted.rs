//! Admits the reports that were found in one record.

use anyhow::Result;
use common::process::panics;
use engine::{
    scenario::ForeignRecord,
    service::{Reason, Rejected},
};
use mappings::MonitorWarning;

use super::reader::RecordContent;
use crate::{
    intake::{
        admission::{AdmittedReport, IncomingReport, NotAdmitted},
        origin::ReportOrigin,
    },
    objects::ObjectError,
};

/// What becomes of a record. Without reports and without a rejection, it is skipped.
#[derive(Default)]
pub(crate) struct AdmittedRecord {
    pub(crate) reports: Vec<AdmittedReport>,
    /// The reason for a dead letter: the first thing that is wrong with the record. Its other reports still count.
    pub(crate) rejected: Option<Rejected>,
    pub(crate) warnings: Vec<MonitorWarning>,
}

impl RecordContent<'_> {
    /// Passes each report of the `record` at this `offset` to `admit`. Fails if another attempt can have a different result.
    pub(crate) fn admit_each(
        self,
        record: &ForeignRecord<'_>,
        offset: i64,
        admit: impl Fn(IncomingReport<'_>, &ReportOrigin<'_>) -> Result<AdmittedReport, NotAdmitted>,
    ) -> Result<AdmittedRecord> {
        let mut admitted = AdmittedRecord {
            reports: Vec::new(),
            rejected: self.rejected,
            warnings: self.warnings,
        };
        for (index, report) in self.reports.into_iter().enumerate() {
            let origin = ReportOrigin::of_record(record, offset, index, self.has_bad_bytes);
            match panics::catch(|| admit(report, &origin)).unwrap_or_else(|_| Err(panicked())) {
                Ok(report) => admitted.reports.push(report),
                Err(NotAdmitted::Rejected(why)) => _ = admitted.rejected.get_or_insert(why),
                Err(other) => return Err(ObjectError::from(other).into()),
            }
        }
        Ok(admitted)
    }
}

fn panicked() -> NotAdmitted {
    let why = "the scenario has panicked; the log has the message";
    Rejected::new(Reason::Panicked, why).into()
}
