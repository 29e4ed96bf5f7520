//! The optional fields that a report of any scenario can have: its check, when its trouble began, how long it holds, and
//! whether it is an event.
//!
//! They are not part of a scenario's Rust type or schema. They are found by name in the schema with which a report was
//! written, so scenarios get them without a change.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::events::EventSummary;
use crate::{
    avro::{AvroError, Schema, put::Put as _, wire},
    process::time::other_unit,
};

/// Maximum length of [`CheckFields::check_id`] and [`CheckFields::event_key`], in bytes.
const MAX_NAME_BYTES: usize = 200;
/// The name and the Avro type of each field.
const FIELDS: [(&str, &str); 7] = [
    ("check_id", "string"),
    ("began_at_ms", "long"),
    ("valid_until_ms", "long"),
    ("events_needed", "long"),
    ("event_key", "string"),
    ("event_window_ms", "long"),
    ("event_summary", "string"),
];
/// The number of [`FIELDS`] in [`CheckCodec::schema`].
const USUAL_FIELDS: usize = 5;

/// What a report says about the check that it comes from. By default, nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct CheckFields {
    /// Which of the agent's checks the report is about. The agent's vote is the most serious of its open checks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check_id: Option<String>,
    /// When the trouble began, in ms since 1970. A later time for the same check means that the earlier trouble has ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub began_at_ms: Option<i64>,
    /// Until when the report counts, in ms since 1970. It replaces the freshness of votes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub valid_until_ms: Option<i64>,
    /// Makes the report an event: its check reports trouble only while this many events are valid.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub events_needed: Option<i64>,
    /// Events with the same key, such as the address of an attacker, count as one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub event_key: Option<String>,
    /// The needed events must have been observed within this time of each other, in ms. A late event can then be valid from its
    /// arrival on, and scattered events that arrive together do not reach the threshold.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub event_window_ms: Option<i64>,
    /// With this, a hook describes the events of the same second that it does not report one by one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub event_summary: Option<String>,
}

/// Why the [`CheckFields`] of a report are refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidCheck(String);

fn refuse(why: String) -> Result<(), InvalidCheck> {
    Err(InvalidCheck(why))
}

impl CheckFields {
    /// The largest value of [`Self::events_needed`].
    pub const MAX_EVENTS: u8 = 100;
    /// The [`Self::valid_until_ms`] of an agent that reports only changes: the beginning of the year 2100.
    pub const UNTIL_NEXT_CHANGE_MS: i64 = 4_102_444_800_000;

    /// The fields of a report about the check `check_id`.
    #[must_use]
    pub fn named(check_id: &str) -> Self {
        Self {
            check_id: Some(check_id.to_owned()),
            ..Self::default()
        }
    }

    /// Sets when the trouble began, in ms since 1970.
    #[must_use]
    pub fn began_at(mut self, at_ms: i64) -> Self {
        self.began_at_ms = Some(at_ms);
        self
    }

    /// Sets until when the report holds, in ms since 1970.
    #[must_use]
    pub fn valid_until(mut self, at_ms: i64) -> Self {
        self.valid_until_ms = Some(at_ms);
        self
    }

    /// Makes the report one of the `needed` events of its check. It also needs [`Self::valid_until`].
    ///
    /// ```
    /// # use common::schema::CheckFields;
    /// # let now_ms = 1_800_000_000_000;
    /// // Ten attackers within two minutes are trouble.
    /// let event = CheckFields::named("waf").event(10, Some("192.0.2.1")).valid_until(now_ms + 120_000);
    /// assert!(event.validate(now_ms).is_ok());
    /// ```
    #[must_use]
    pub fn event(mut self, needed: u8, key: Option<&str>) -> Self {
        self.events_needed = Some(needed.into());
        self.event_key = key.map(str::to_owned);
        self
    }

    /// Is no field set?
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Validates the fields of a report that was observed at `observed_at_ms`.
    ///
    /// # Errors
    /// Names the field and the rule that it breaks.
    pub fn validate(&self, observed_at_ms: i64) -> Result<(), InvalidCheck> {
        for (name, text) in [("check_id", &self.check_id), ("event_key", &self.event_key)] {
            let bytes = text.as_ref().map_or(0, String::len);
            if bytes > MAX_NAME_BYTES {
                return refuse(format!(
                    "{name} has {bytes} bytes, more than the {MAX_NAME_BYTES} allowed"
                ));
            }
        }
        match self.events_needed {
            None if self.event_key.is_some() => {
                return refuse("event_key needs events_needed".into());
            }
            Some(_) if self.valid_until_ms.is_none() => {
                return refuse("events_needed needs valid_until_ms".into());
            }
            Some(needed) if !(1..=Self::MAX_EVENTS.into()).contains(&needed) => {
                return refuse(format!(
                    "events_needed must be from 1 to {}",
                    Self::MAX_EVENTS
                ));
            }
            _ => {}
        }
        match (self.event_window_ms, &self.event_summary) {
            (Some(..=0), _) => return refuse("event_window_ms must be more than 0".into()),
            (Some(_), _) if self.events_needed.is_none() => {
                return refuse("event_window_ms needs events_needed".into());
            }
            (None, Some(_)) => return refuse("event_summary needs event_window_ms".into()),
            (_, Some(text)) if EventSummary::decode(text).is_none() => {
                return refuse("event_summary was not written by a hook: leave it out".into());
            }
            _ => {}
        }
        let began = ("began_at_ms", self.began_at_ms);
        for (name, time) in [began, ("valid_until_ms", self.valid_until_ms)] {
            if let Some(unit) = time.and_then(other_unit) {
                return refuse(format!(
                    "{name} seems to be in {unit}: it must be in milliseconds since 1970"
                ));
            }
        }
        for (name, time) in [began, ("observed_at_ms", Some(observed_at_ms))] {
            if let Some((until_ms, at_ms)) = self.valid_until_ms.zip(time)
                && until_ms < at_ms
            {
                return refuse(format!(
                    "valid_until_ms ({until_ms}) is before {name} ({at_ms})"
                ));
            }
        }
        Ok(())
    }
}

/// Reads and writes the [`CheckFields`] of one scenario's reports. If the scenario's own schema has a field with one of
/// their names, that field belongs to the scenario and is left alone.
#[derive(Debug, Clone)]
pub struct CheckCodec {
    /// For each of [`FIELDS`]: does the scenario's schema leave this name free?
    is_free: [bool; FIELDS.len()],
    schema: String,
    window_schema: String,
}

impl CheckCodec {
    /// Creates the codec for the reports with the Avro schema `report_schema`.
    ///
    /// # Errors
    /// The text is not the schema of a record.
    pub fn new(report_schema: &str) -> Result<Self, AvroError> {
        let mut schema: Value = serde_json::from_str(report_schema)
            .map_err(|error| AvroError::Schema(error.to_string()))?;
        let fields = schema.get_mut("fields").and_then(Value::as_array_mut);
        let fields = fields.ok_or_else(|| AvroError::Schema("it is not a record".into()))?;
        let is_free = FIELDS.map(|(name, _)| fields.iter().all(|field| field["name"] != name));
        let own = std::mem::take(fields);
        let [schema, window_schema] = [USUAL_FIELDS, FIELDS.len()].map(|count| {
            let free = FIELDS
                .into_iter()
                .zip(is_free)
                .take(count)
                .filter(|(_, free)| *free);
            let added = free.map(
                |((name, kind), _)| json!({"name": name, "type": ["null", kind], "default": null}),
            );
            schema["fields"] = own.iter().cloned().chain(added).collect();
            schema.to_string()
        });
        Ok(Self {
            is_free,
            schema,
            window_schema,
        })
    }

    /// The scenario's schema, with the check fields appended.
    #[must_use]
    pub fn schema(&self) -> &str {
        &self.schema
    }

    /// Like [`Self::schema`], for reports with [`CheckFields::event_window_ms`]. Other reports do not depend on this schema,
    /// because a read-only registry may lack it.
    #[must_use]
    pub fn window_schema(&self) -> &str {
        &self.window_schema
    }

    /// What stands for the topic in the subject of [`Self::schema`]. The schema has its own subject, because producers
    /// that use the latest version of the reports' subject must still get the scenario's fields only.
    #[must_use]
    pub fn subject_topic(reports_topic: &str) -> String {
        format!("{reports_topic}.checks")
    }

    /// The names of check fields that the scenario uses for its own fields.
    pub fn shadowed(&self) -> impl Iterator<Item = &'static str> {
        let fields = FIELDS.into_iter().zip(self.is_free);
        fields.filter_map(|((name, _), is_free)| (!is_free).then_some(name))
    }

    /// Removes the check fields from a report in JSON, and returns them.
    ///
    /// # Errors
    /// A field has the wrong type.
    pub fn take(&self, report: &mut Map<String, Value>) -> Result<CheckFields, InvalidCheck> {
        let mut fields = Map::new();
        for ((name, _), is_free) in FIELDS.into_iter().zip(self.is_free) {
            // A report has few fields, so comparing their names is faster than hashing.
            let is_there = is_free && report.keys().any(|given| given == name);
            if is_there && let Some((name, value)) = report.shift_remove_entry(name) {
                // Some languages write all numbers with a point.
                let whole = value
                    .as_f64()
                    .filter(|number| value.is_f64() && number.fract() == 0.0);
                let whole = whole.and_then(|number| format!("{number:.0}").parse::<i64>().ok());
                fields.insert(name, whole.map_or(value, Value::from));
            }
        }
        let fields = serde_path_to_error::deserialize(Value::from(fields));
        fields.map_err(|error| InvalidCheck(error.to_string()))
    }

    /// Reads the check fields of a datum that was written with the schema `writer`.
    ///
    /// # Errors
    /// The datum is malformed, or a field has the wrong type.
    pub fn read(&self, writer: &Schema, datum: &[u8]) -> Result<CheckFields, AvroError> {
        let (writer, datum) = writer.branch(datum);
        let mut names = FIELDS.into_iter().zip(self.is_free);
        if !names.any(|((name, _), is_free)| is_free && writer.has_field(name)) {
            return Ok(CheckFields::default());
        }
        if self.is_free == [true; FIELDS.len()] {
            return writer.read(datum);
        }
        let fields = self.take(&mut writer.flat_fields(datum)?);
        fields.map_err(|error| AvroError::Unresolvable(error.0))
    }

    /// Adds `fields` to `report`, a framed value of the scenario's schema. `schema_id` is the id of [`Self::schema`], or of
    /// [`Self::window_schema`] if the fields have a window.
    #[must_use]
    pub fn append(&self, report: &[u8], fields: &CheckFields, schema_id: u32) -> Vec<u8> {
        let mut value = wire::header(schema_id);
        value.extend_from_slice(report.get(wire::HEADER_LEN..).unwrap_or_default());
        let [
            has_id,
            has_began,
            has_until,
            has_needed,
            has_key,
            has_window,
            has_summary,
        ] = self.is_free;
        if has_id {
            fields.check_id.put(&mut value);
        }
        if has_began {
            fields.began_at_ms.put(&mut value);
        }
        if has_until {
            fields.valid_until_ms.put(&mut value);
        }
        if has_needed {
            fields.events_needed.put(&mut value);
        }
        if has_key {
            fields.event_key.put(&mut value);
        }
        if has_window && fields.event_window_ms.is_some() {
            fields.event_window_ms.put(&mut value);
            if has_summary {
                fields.event_summary.put(&mut value);
            }
        }
        value
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::avro::{Decoder, Encoder};

    const NOW: i64 = 1_700_000_000_000;

    #[test]
    fn impossible_values_are_refused() {
        let fields = || CheckFields::named("probe");
        let windowed = |event_window_ms, summary: Option<&str>| CheckFields {
            event_window_ms,
            event_summary: summary.map(str::to_owned),
            ..fields().valid_until(NOW).event(2, None)
        };
        let cases = [
            (fields().began_at(NOW - 1).valid_until(NOW), ""),
            // The clock of a monitor can be ahead of the time that its hook has given to the report.
            (fields().began_at(NOW + 1), ""),
            (CheckFields::named(&"x".repeat(200)), ""),
            (CheckFields::named(&"x".repeat(201)), "check_id has 201"),
            (fields().valid_until(NOW - 1), "is before observed_at_ms"),
            (
                fields().began_at(NOW + 2).valid_until(NOW + 1),
                "is before began_at_ms",
            ),
            (fields().began_at(NOW / 1_000), "in seconds"),
            (fields().valid_until(NOW * 1_000), "in microseconds"),
            (fields().valid_until(NOW).event(100, Some("a")), ""),
            (fields().valid_until(NOW).event(101, None), "from 1 to 100"),
            (fields().valid_until(NOW).event(0, None), "from 1 to 100"),
            (fields().event(2, None), "needs valid_until_ms"),
            (windowed(Some(1), None), ""),
            (windowed(Some(0), None), "more than 0"),
            (windowed(None, Some("{}")), "needs event_window_ms"),
            (windowed(Some(1), Some("many")), "not written by a hook"),
            (
                fields().valid_until(NOW).event(2, Some(&"x".repeat(201))),
                "event_key has 201",
            ),
            (
                CheckFields {
                    event_key: Some("a".into()),
                    ..fields()
                },
                "needs events_needed",
            ),
        ];
        for (fields, expected) in cases {
            let why = fields.validate(NOW).err().map(|why| why.to_string());
            assert_eq!(why.is_none(), expected.is_empty(), "{fields:?}");
            assert!(why.unwrap_or_default().contains(expected), "{fields:?}");
        }
    }

    #[test]
    fn fields_are_read_as_written_and_a_scenario_keeps_its_own() {
        let all = json!({"id": "a", "check_id": "probe", "valid_until_ms": NOW as f64, "events_needed": 2, "event_key": "k"});
        for (own_fields, check_id) in [
            (json!([{"name": "id", "type": "string"}]), Some("probe")),
            (
                json!([{"name": "id", "type": "string"}, {"name": "check_id", "type": "string"}]),
                None,
            ),
        ] {
            let own = json!({"type": "record", "name": "R", "fields": own_fields}).to_string();
            let codec = CheckCodec::new(&own).unwrap();
            assert_eq!(codec.shadowed().count(), usize::from(check_id.is_none()));
            let mut report = all.as_object().unwrap().clone();
            let fields = codec.take(&mut report).unwrap();
            assert_eq!(fields.check_id.as_deref(), check_id);
            assert_eq!(fields.valid_until_ms, Some(NOW));

            let plain = Encoder::new(Arc::new(Schema::parse(1, &own).unwrap()));
            let value = codec.append(&plain.encode(&report).unwrap(), &fields, 2);
            let (id, datum) = wire::split(&value).unwrap();
            let writer = Schema::parse(id, codec.schema()).unwrap();
            assert_eq!((id, codec.read(&writer, datum)), (2, Ok(fields)));
            let decoder = Decoder::<Map<String, Value>>::new(&own).unwrap();
            assert_eq!(decoder.decode(&writer, datum), Ok(report));
            assert!(decoder.decode(&writer, &datum[..datum.len() - 1]).is_err());
        }
    }

    #[test]
    fn a_field_with_the_wrong_type_is_named() {
        let codec = CheckCodec::new(r#"{"type": "record", "name": "R", "fields": []}"#).unwrap();
        let mut report = json!({"began_at_ms": "today"}).as_object().unwrap().clone();
        let why = codec.take(&mut report).unwrap_err().to_string();
        assert!(why.starts_with("began_at_ms: invalid type"), "{why}");
    }
}
