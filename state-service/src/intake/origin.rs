//! Where a report comes from, and the fields that follow from that.

use engine::scenario::ForeignRecord;
use mappings::{fields::Fields, login::Login, times};

/// The field in which Fluent Bit adds the time to each record.
pub(super) const SHIPPER_TIME: &str = "date";

/// What a request or a record says about a report, besides the report's own fields.
pub(crate) struct ReportOrigin<'r> {
    /// The object that the request names.
    pub(super) object: Option<&'r str>,
    pub(super) login: Option<&'r Login>,
    /// Are unknown fields refused?
    pub(super) is_strict: bool,
    /// Does a report without a time take it from the field that Fluent Bit adds?
    pub(super) reads_shipper_time: bool,
    /// Were bytes of the request replaced, because they are not UTF-8?
    pub(super) has_bad_bytes: bool,
    /// When the request arrived, in ms since 1970.
    pub(super) arrived_ms: i64,
    /// The number of earlier items in the request.
    pub(super) index: usize,
}

impl ReportOrigin<'_> {
    /// The origin of report number `index` in a `record` of a source topic, which has this `offset`.
    pub(super) fn of_record(
        record: &ForeignRecord<'_>,
        offset: i64,
        index: usize,
        has_bad_bytes: bool,
    ) -> Self {
        // A whole backlog can get the same time if its timestamps are wrong. The later report then still wins.
        let earlier_records = usize::try_from(offset % 1_000_000).unwrap_or_default();
        Self {
            has_bad_bytes,
            index: earlier_records + index,
            ..Self::unknown(record.written_ms)
        }
    }

    /// An origin of which only the time of arrival is known, in ms since 1970.
    pub(crate) fn unknown(arrived_ms: i64) -> Self {
        Self {
            object: None,
            login: None,
            is_strict: false,
            reads_shipper_time: false,
            has_bad_bytes: false,
            arrived_ms,
            index: 0,
        }
    }

    /// Adds what a report leaves out: the object, the agent who has logged in, the time, and a sequence number that grows.
    /// Returns the names of the fields that the scenario need not know.
    pub(super) fn complete(&self, fields: &mut Fields<'_>) -> Result<Vec<&'static str>, String> {
        let mut added = Vec::new();
        if let Some(at_ms) = self.shipper_time_ms(fields)? {
            added.push(SHIPPER_TIME);
            if fields.add_missing("observed_at_ms", at_ms) {
                added.push("observed_at_ms");
            }
        }
        let agent = self.login.map(|login| login.name.as_str());
        for (name, text) in [("object_id", self.object), ("agent_id", agent)] {
            if let Some(text) = text
                && fields.add_missing(name, text)
            {
                added.push(name);
            }
        }
        for (name, number) in [
            ("observed_at_ms", self.arrived_ms),
            ("sequence", self.sequence()),
        ] {
            if fields.add_missing(name, number) {
                added.push(name);
            }
        }
        Ok(added)
    }

    fn shipper_time_ms(&self, fields: &Fields<'_>) -> Result<Option<i64>, String> {
        let Some(time) = fields.get(SHIPPER_TIME).filter(|_| self.reads_shipper_time) else {
            return Ok(None);
        };
        let text = time
            .as_str()
            .map_or_else(|| time.to_string(), str::to_owned);
        match times::parse(&text, self.arrived_ms) {
            Some(at_ms) => Ok(Some(at_ms)),
            None => Err(format!("{SHIPPER_TIME}: {text:?} is not a time")),
        }
    }

    /// The sequence number of a report that has none, so that the later of two reports with the same time wins. It
    /// counts microseconds. Handling a report takes more than a microsecond, so all numbers of one request are below
    /// those of the client's next request. By this number, the processor recognises a report that the API has dated.
    fn sequence(&self) -> i64 {
        self.arrived_ms * 1_000 + self.index.cast_signed() as i64
    }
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
            origin(login.as_ref()).complete(&mut fields).unwrap();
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
    fn misspelt_fields_are_named() {
        #[derive(Debug, PartialEq, Deserialize)]
        struct Report {
            agent_id: String,
        }
        let given = |fields: Value| -> Result<Report, String> {
            let mut fields = fields.as_object().unwrap().clone().into();
            // This kind of report has no field for the time.
            let added = origin(None).complete(&mut fields).unwrap();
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
}
