//! Turns a report into the value of a record in the reports topic, if the scenario accepts it.

use std::sync::Arc;

use common::{
    avro::{Encoder, Schema, wire},
    schema::CheckFields,
};
use engine::{
    scenario::{Scenario, Verdict as _},
    service::Rejected,
};
use mappings::fields::Fields;
use voting::processor::{Codecs, ReportIds};

use super::{ObjectError, ObjectResult};

/// The names of the fields of [`CheckFields`].
const CHECK_FIELDS: [&str; 7] = [
    "check_id",
    "began_at_ms",
    "valid_until_ms",
    "events_needed",
    "event_key",
    "event_window_ms",
    "event_summary",
];

/// Encodes the reports of a scenario.
pub(crate) struct ReportEncoder<S: Scenario> {
    pub(crate) scenario: Arc<S>,
    pub(crate) codecs: Arc<Codecs<S>>,
    pub(crate) reports: Encoder<S::Report>,
}

/// A report that the scenario accepts.
pub(crate) struct EncodedReport {
    pub(crate) object: String,
    pub(crate) agent: String,
    pub(crate) observed_at_ms: i64,
    pub(crate) check: CheckFields,
    /// See [`Scenario::finding`].
    pub(crate) finding: Option<String>,
    /// Does it count by its own time, even if it is late?
    pub(crate) is_kept_finding: bool,
    /// The value of the record.
    pub(crate) value: Vec<u8>,
}

impl EncodedReport {
    fn new(ids: ReportIds, check: CheckFields, value: Vec<u8>) -> Self {
        Self {
            object: ids.object,
            agent: ids.agent,
            observed_at_ms: ids.observed_at_ms,
            finding: ids.finding,
            is_kept_finding: ids.is_kept_finding
                && check.events_needed.is_none()
                && check.began_at_ms.is_none(),
            check,
            value,
        }
    }
}

impl<S: Scenario> ReportEncoder<S> {
    /// Encodes a report, and checks what depends on neither the sender nor the clock. `is_given` is as in [`Fields::read`].
    /// `schema_ids` are those of reports with checks and with a window, if they are registered.
    pub(crate) fn encode(
        &self,
        mut fields: Fields<'_>,
        is_given: &dyn Fn(&str) -> bool,
        schema_ids: [Option<u32>; 2],
    ) -> ObjectResult<EncodedReport> {
        let check = self.take_check(&mut fields)?;
        if self.scenario.counts_findings()
            && let Some(verdict) = S::Verdict::all().iter().max_by_key(|one| one.severity())
        {
            fields.add_missing("verdict", verdict.name());
        }
        let report: S::Report = fields
            .read(is_given)
            .map_err(|why| ObjectError::Invalid(format!("not a report of {}: {why}", S::name())))?;
        let mut value = self.reports.encode(&report).map_err(ObjectError::invalid)?;
        let datum = &value[wire::HEADER_LEN..];
        let checked = self
            .codecs
            .check(&self.scenario, self.reports.schema(), datum);
        let ids = checked.map_err(ObjectError::Invalid)?;
        check
            .validate(ids.observed_at_ms)
            .map_err(ObjectError::invalid)?;
        if !check.is_empty() {
            let id = schema_ids[usize::from(check.event_window_ms.is_some())]
                .ok_or(ObjectError::ChecksNotRegistered)?;
            value = self.codecs.checks().append(&value, &check, id);
        }
        Ok(EncodedReport::new(ids, check, value))
    }

    /// Checks a report that is already in Avro. `value` is the `datum` with its prefix, and is not changed.
    pub(crate) fn identify(
        &self,
        value: &[u8],
        writer: &Schema,
        datum: &[u8],
    ) -> Result<EncodedReport, Rejected> {
        let (writer, datum) = writer.branch(datum);
        let ids = self.codecs.identify(&self.scenario, writer, datum)?;
        // The processor rejects invalid fields.
        let check = self.codecs.checks().read(writer, datum).unwrap_or_default();
        Ok(EncodedReport::new(ids, check, value.to_vec()))
    }

    fn take_check(&self, fields: &mut Fields<'_>) -> ObjectResult<CheckFields> {
        let codec = self.codecs.checks();
        if codec.shadowed().next().is_none()
            && let Some(check) = fields.take_plain(&CHECK_FIELDS)
        {
            return Ok(check);
        }
        let check = fields.take_any(&CHECK_FIELDS, |all| codec.take(all));
        Ok(check
            .transpose()
            .map_err(ObjectError::invalid)?
            .unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_check_is_refused_until_its_schema_is_registered() {
        use site_attack::SiteAttackScenario;

        let schema = |text| Arc::new(Schema::parse(1, text).unwrap());
        let encoder = ReportEncoder::<SiteAttackScenario> {
            scenario: Arc::new(SiteAttackScenario::new(Default::default())),
            codecs: Arc::new(Codecs::new(Encoder::new(schema(common::schema::STATE))).unwrap()),
            reports: Encoder::new(schema(SiteAttackScenario::report_schema())),
        };
        let error = |name: &str, value: &Value, schema_id| {
            let report = json!({"object_id": "shop", "agent_id": "a", "verdict": "UNDER_ATTACK", "observed_at_ms": 7, "sequence": 1, name: value});
            let fields = report.as_object().unwrap().clone().into();
            encoder.encode(fields, &|_| true, [schema_id; 2]).err()
        };
        assert_eq!(error("detail", &json!("no check"), None), None);
        for (name, value) in CHECK_FIELDS
            .into_iter()
            .zip([json!("ping"), json!(5), json!(9)])
        {
            assert_eq!(
                error(name, &value, None),
                Some(ObjectError::ChecksNotRegistered)
            );
            assert_eq!(error(name, &value, Some(2)), None);
        }
    }
}
