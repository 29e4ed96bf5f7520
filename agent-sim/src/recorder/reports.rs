//! Turns the records of a reports topic into JSON, with the values that the application reads in them.
//!
//! A recording has no schemas. So a time that an agent wrote in microseconds must already have the application's unit.

use std::collections::HashMap;

use common::{
    avro::{
        Decoder, Schema,
        registry::{self, Registry},
        wire,
    },
    kafka::record::TopicRecord,
    schema::CheckCodec,
};
use serde::de::IgnoredAny;
use serde_json::Value;
use tokio::runtime::Handle;

use crate::checks;

pub(super) struct ReportReader {
    registry: Registry,
    /// Only the application registers schemas for this topic, whereas agents add versions to the subject of reports.
    checks_topic: String,
    /// The application's schema for each name of a record, if it has one.
    decoders: HashMap<String, Option<Decoder<IgnoredAny>>>,
}

impl ReportReader {
    pub(super) fn new(registry: Registry, reports_topic: &str) -> Self {
        Self {
            registry,
            checks_topic: CheckCodec::subject_topic(reports_topic),
            decoders: HashMap::new(),
        }
    }

    /// The fields of a report; `None` if the record is not one.
    pub(super) fn read(&mut self, record: &TopicRecord) -> anyhow::Result<Option<Value>> {
        let Ok((id, datum)) = wire::split(record.value.as_deref().unwrap_or_default()) else {
            return Ok(None);
        };
        let Ok(schema) = registry::resolve_blocking(&self.registry, &Handle::current(), id)? else {
            return Ok(None);
        };
        let (schema, datum) = schema.branch(datum);
        if schema.name.starts_with("sharedstate.command.") {
            return Ok(None);
        }
        Ok(as_json(schema, datum, self.decoder_for(&schema.name)))
    }

    fn decoder_for(&mut self, name: &str) -> Option<&Decoder<IgnoredAny>> {
        if !self.decoders.contains_key(name) {
            let found = self.look_up(name).inspect_err(|error| {
                tracing::info!(name, %error, "these reports are recorded with the units of their writers");
            });
            self.decoders.insert(name.to_owned(), found.ok());
        }
        self.decoders[name].as_ref()
    }

    fn look_up(&self, name: &str) -> anyhow::Result<Decoder<IgnoredAny>> {
        let latest = self.registry.latest(&self.checks_topic, name);
        let (_, text, _) = Handle::current().block_on(latest)?;
        Ok(Decoder::new(&text)?)
    }
}

/// The fields that the application reads, and the writer's other fields. A report that the application cannot read stays as it
/// was written, because other rules may accept it.
fn as_json(
    writer: &Schema,
    datum: &[u8],
    application: Option<&Decoder<IgnoredAny>>,
) -> Option<Value> {
    let mut fields = match writer.read_json(datum) {
        Ok(Value::Object(fields)) => fields,
        // A field that JSON cannot hold, such as bytes, must not keep a report out of the recording.
        _ => writer.flat_fields(datum).ok()?,
    };
    let resolved = application.and_then(|decoder| decoder.decode_json(writer, datum).ok());
    if let Some(Value::Object(mut resolved)) = resolved {
        resolved.retain(|name, value| !(value.is_null() && checks::is_field(name)));
        fields.extend(resolved);
    }
    Some(fields.into())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn schema(unit: &str, more: &[Value]) -> String {
        let answer = |name: &str| json!({"type": "record", "name": name, "fields": []});
        let own = [
            json!({"name": "at", "type": {"type": "long", "logicalType": unit}}),
            json!({"name": "result", "type": [answer("Accepted"), answer("Refused")]}),
        ];
        json!({"type": "record", "name": "Probe", "fields": ([&own, more].concat())}).to_string()
    }

    #[test]
    fn a_line_has_the_units_of_the_application_and_the_branches_of_unions() {
        let region = json!({"name": "region", "type": "string"});
        let writer = Schema::parse(1, &schema("timestamp-micros", &[region])).unwrap();
        let datum = b"\xa0\x1f\x02\x04eu";
        for (unit, at) in [("timestamp-millis", 2), ("local-timestamp-millis", 2_000)] {
            let codec = CheckCodec::new(&schema(unit, &[])).unwrap();
            let application = Decoder::new(codec.schema()).unwrap();
            let expected = json!({"at": at, "result": {"Refused": {}}, "region": "eu"});
            assert_eq!(as_json(&writer, datum, Some(&application)), Some(expected));
        }
    }
}
