//! Turns a report in JSON into a record of the reports topic. All routes check reports here, in
//! [`ObjectService::check_report`].

use std::{sync::Arc, time::Duration};

use common::{
    avro::{Encoder, wire},
    process::time::now_ms,
    schema::{Capability, CheckFields},
};
use engine::scenario::{ForeignRecord, Scenario};
use mappings::{EventTiming, fields::Fields, login::Login, times};
use streams::task::intake::check_key;
use voting::processor::{Codecs, check_time};

use super::{ObjectError, ObjectResult, ObjectService};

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
/// These fields identify what an object has stored, or have a format of their own, so their texts never change.
pub(crate) const STORED_NAMES: [&str; 3] = ["agent_id", "check_id", "event_summary"];
/// The field in which Fluent Bit adds the time to each record.
const SHIPPER_TIME: &str = "date";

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
    check: CheckFields,
    /// The value of the record.
    pub(crate) value: Vec<u8>,
    /// Why the report will not count as its agent expects.
    pub(crate) warning: Option<String>,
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
        let report: S::Report = fields
            .read(is_given)
            .map_err(|why| ObjectError::Invalid(format!("not a report of {}: {why}", S::name())))?;
        let mut value = self.reports.encode(&report).map_err(ObjectError::invalid)?;
        let datum = &value[wire::HEADER_LEN..];
        let checked = self
            .codecs
            .check(&self.scenario, self.reports.schema(), datum);
        let (object, agent, observed_at_ms) = checked.map_err(ObjectError::Invalid)?;
        check
            .validate(observed_at_ms)
            .map_err(ObjectError::invalid)?;
        if !check.is_empty() {
            let id = schema_ids[usize::from(check.event_window_ms.is_some())]
                .ok_or(ObjectError::ChecksNotRegistered)?;
            value = self.codecs.checks().append(&value, &check, id);
        }
        Ok(EncodedReport {
            object,
            agent,
            observed_at_ms,
            check,
            value,
            warning: None,
        })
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

/// What a request says about a report, besides the report's own fields.
pub(crate) struct ReportOrigin<'r> {
    /// The object that the request names.
    pub(crate) object: Option<&'r str>,
    pub(crate) login: Option<&'r Login>,
    /// Are unknown fields refused?
    pub(crate) is_strict: bool,
    /// Does a report without a time take it from the field that Fluent Bit adds?
    pub(crate) reads_shipper_time: bool,
    /// Were bytes of the request replaced, because they are not UTF-8?
    pub(crate) has_bad_bytes: bool,
    /// When the request arrived, in ms since 1970.
    pub(crate) arrived_ms: i64,
    /// The number of earlier items in the request.
    pub(crate) index: usize,
}

impl ReportOrigin<'_> {
    /// The origin of report number `index` in a `record` of a source topic, which has this `offset`.
    pub(crate) fn of_record(
        record: &ForeignRecord<'_>,
        offset: i64,
        index: usize,
        has_bad_bytes: bool,
    ) -> Self {
        // A whole backlog can get the same time if its timestamps are wrong. The later report then still wins.
        let earlier_records = usize::try_from(offset % 1_000_000).unwrap_or_default();
        Self {
            object: None,
            login: None,
            is_strict: false,
            reads_shipper_time: false,
            has_bad_bytes,
            arrived_ms: record.written_ms,
            index: earlier_records + index,
        }
    }

    /// The sequence number of a report that has none, so that the later of two reports with the same time wins. It
    /// counts microseconds. Handling a report takes more than a microsecond, so all numbers of one request are below
    /// those of the client's next request. By this number, the processor recognises a report that the API has dated.
    fn sequence(&self) -> i64 {
        self.arrived_ms * 1_000 + self.index.cast_signed() as i64
    }
}

impl ObjectService {
    /// How the events of hooks can count at present.
    pub(crate) fn event_timing(&self) -> EventTiming {
        if self.window_schema.get().is_some() {
            EventTiming::Live
        } else {
            EventTiming::Plain
        }
    }

    /// How far in the future a report may be dated, in ms, before its partition rejects it. The object must remember a signed one
    /// until that time.
    pub(crate) fn max_ahead_ms(&self) -> i64 {
        if !self.cluster.query.all_have(Capability::SenderTimes) {
            self.max_skew_ms
        } else if self.checks_signatures {
            self.max_validity_ms.max(self.max_skew_ms)
        } else {
            i64::MAX
        }
    }

    /// Completes, encodes and checks a report. Refuses what would become a dead letter, as far as that is known without
    /// the object's state.
    pub(crate) fn check_report(
        &self,
        mut fields: Fields<'_>,
        origin: &ReportOrigin<'_>,
    ) -> ObjectResult<EncodedReport> {
        let mut added = Vec::new();
        if let Some(time) = fields
            .get(SHIPPER_TIME)
            .filter(|_| origin.reads_shipper_time && !self.hooks.has_field(SHIPPER_TIME))
        {
            let text = time
                .as_str()
                .map_or_else(|| time.to_string(), str::to_owned);
            let at_ms = times::parse(&text, origin.arrived_ms);
            let at_ms = at_ms.ok_or_else(|| {
                ObjectError::Invalid(format!("{SHIPPER_TIME}: {text:?} is not a time"))
            })?;
            added.push(SHIPPER_TIME);
            if fields.add_missing("observed_at_ms", at_ms) {
                added.push("observed_at_ms");
            }
        }
        added.extend(complete(&mut fields, origin));
        if self.hides_queries() {
            fields.hide_queries(&STORED_NAMES);
        }
        let mut report = self.scenario.encode_report(
            fields,
            &|name: &str| origin.is_strict && !added.contains(&name),
            [&self.checks_schema, &self.window_schema]
                .map(|slot| slot.get().map(|schema| schema.written_id())),
        )?;
        let object = &report.object;
        let agent = &report.agent;
        let observed_at_ms = report.observed_at_ms;
        if agent.trim().is_empty() {
            return Err(ObjectError::invalid("agent_id must not be empty"));
        }
        if origin.has_bad_bytes
            && [object, agent]
                .iter()
                .any(|id| id.contains(char::REPLACEMENT_CHARACTER))
        {
            return Err(ObjectError::invalid(
                "the id of the object or of the agent is not UTF-8",
            ));
        }
        if report.check.event_window_ms.is_some() && self.event_timing() == EventTiming::Plain {
            return Err(ObjectError::ChecksNotRegistered);
        }
        if let Some(login) = origin.login.filter(|login| !login.may_report_as(agent)) {
            return Err(ObjectError::OtherAgent {
                login: login.name.clone(),
                agent: report.agent,
            });
        }
        // Check the length first, because the canonical spelling of a long international name is expensive.
        check_key(Some(object.as_bytes()), self.max_object_id_bytes)
            .map_err(ObjectError::Invalid)?;
        if let Some(id) = origin
            .object
            .filter(|id| self.new_id(id) != self.new_id(object))
        {
            return Err(ObjectError::Invalid(format!(
                "the report is about {object:?}, not {id:?}"
            )));
        }
        check_time(agent, observed_at_ms, now_ms(), self.max_ahead_ms())
            .map_err(|rejected| ObjectError::Invalid(rejected.detail))?;
        self.writer.check_size(&report.value)?;
        let age_ms = now_ms().saturating_sub(observed_at_ms);
        report.warning = match report.check.valid_until_ms {
            _ if age_ms < -self.max_skew_ms => Some(format!(
                "the report is dated {} in the future, and counts from its arrival: check the agent's clock and time zone",
                shown(age_ms)
            )),
            None => too_old(age_ms, self.scenario.freshness_ms()),
            Some(CheckFields::UNTIL_NEXT_CHANGE_MS..) => None,
            Some(until_ms) => doubtful_validity(
                age_ms,
                until_ms.saturating_sub(observed_at_ms),
                self.max_validity_ms,
            ),
        };
        Ok(report)
    }
}

/// Says that a report of this age does not count; `None` if it does.
fn too_old(age_ms: i64, freshness_ms: i64) -> Option<String> {
    (age_ms >= freshness_ms).then(|| {
        format!(
            "the report does not count: it was observed {} ago, and votes count for {} (--freshness). Check the agent's \
             clock and time zone, or leave the time out",
            shown(age_ms),
            shown(freshness_ms)
        )
    })
}

/// Says that a report of this age and validity does not count for as long as it says; `None` if it does.
fn doubtful_validity(age_ms: i64, validity_ms: i64, max_validity_ms: i64) -> Option<String> {
    if validity_ms > max_validity_ms {
        let limit = shown(max_validity_ms);
        return Some(format!(
            "the report counts for only {limit} (--max-validity), and its trouble does not end then"
        ));
    }
    (age_ms > validity_ms).then(|| {
        let ago = shown(age_ms - validity_ms);
        format!("valid_until_ms passed {ago} ago: check the agent's clock and time zone")
    })
}

fn shown(ms: i64) -> humantime::FormattedDuration {
    humantime::format_duration(Duration::from_secs(ms.unsigned_abs() / 1_000))
}

/// Adds what a report lacks: the object, the agent who has logged in, the time, and a sequence number that grows.
/// Returns the names of the added fields.
pub(crate) fn complete(fields: &mut Fields<'_>, origin: &ReportOrigin<'_>) -> Vec<&'static str> {
    let agent = origin.login.map(|login| login.name.as_str());
    let mut added = Vec::new();
    for (name, text) in [("object_id", origin.object), ("agent_id", agent)] {
        if let Some(text) = text
            && fields.add_missing(name, text)
        {
            added.push(name);
        }
    }
    for (name, number) in [
        ("observed_at_ms", origin.arrived_ms),
        ("sequence", origin.sequence()),
    ] {
        if fields.add_missing(name, number) {
            added.push(name);
        }
    }
    added
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;
    use serde_json::{Value, json};

    use super::*;

    fn origin(login: Option<&Login>) -> ReportOrigin<'_> {
        ReportOrigin {
            object: Some("shop"),
            login,
            is_strict: true,
            reads_shipper_time: true,
            has_bad_bytes: false,
            arrived_ms: 7,
            index: 2,
        }
    }

    #[test]
    fn a_report_gets_only_what_it_lacks() {
        let completed = |fields: Value, login: Option<&str>| {
            let mut fields = fields.as_object().unwrap().clone().into();
            let login = login.map(|name| Login {
                name: name.to_owned(),
                agents: Vec::new(),
            });
            complete(&mut fields, &origin(login.as_ref()));
            Value::Object(fields.into())
        };
        let all = json!({"object_id": "shop", "agent_id": "waf-1", "observed_at_ms": 7, "sequence": 7_002});
        assert_eq!(completed(json!({}), Some("waf-1")), all);
        assert_eq!(completed(json!({"agent_id": "waf-1"}), None), all);
        let own =
            json!({"object_id": "other", "agent_id": "a", "observed_at_ms": 1, "sequence": 2});
        assert_eq!(completed(own.clone(), Some("b")), own);
    }

    #[test]
    fn a_validity_that_is_too_long_or_over_gets_a_warning() {
        let warning = |age_ms, validity_ms| doubtful_validity(age_ms, validity_ms, 60_000);
        assert_eq!(warning(1_000, 60_000), None);
        assert!(
            warning(0, 60_001)
                .unwrap()
                .contains("only 1m (--max-validity)")
        );
        assert!(warning(9_000, 4_000).unwrap().contains("passed 5s ago"));
    }

    #[test]
    fn misspelt_fields_are_named() {
        #[derive(Debug, PartialEq, Deserialize)]
        struct Report {
            agent_id: String,
        }
        let given = |fields: Value| -> Result<Report, String> {
            let mut fields = fields.as_object().unwrap().clone().into();
            // This kind of report has no field for the time.
            let added = complete(&mut fields, &origin(None));
            fields.read(|name| !added.contains(&name))
        };
        let report = Report {
            agent_id: "a".into(),
        };
        assert_eq!(given(json!({"agent_id": "a"})), Ok(report));
        let misspelt = given(json!({"agent_id": "a", "observed_at": 1}));
        assert_eq!(misspelt, Err("unknown field `observed_at`".into()));
        assert!(
            given(json!({"agent": "a"}))
                .unwrap_err()
                .contains("agent_id")
        );
    }

    #[test]
    fn a_check_is_refused_until_its_schema_is_registered() {
        use site_attack::SiteAttackScenario;

        let schema = |text| Arc::new(common::avro::Schema::parse(1, text).unwrap());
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
