//! Adapts the values of a recording to the Rust type of a scenario's reports.
//!
//! `agent-sim record` knows only Avro schemas. It writes a decimal as text, and names a branch as the schema does. The Rust type
//! may expect a number, or another name.

use std::sync::Arc;

use common::avro::{AvroError, Decoder, Encoder, Schema, wire};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Map, Value};

type Fields = Map<String, Value>;

pub(super) struct RecordedValues<R> {
    /// The names of the fields in the schema.
    names: Vec<String>,
    encoder: Encoder<Fields>,
    decoder: Decoder<R>,
}

impl<R: Serialize + DeserializeOwned> RecordedValues<R> {
    /// `schema` is the Avro schema of `R`.
    pub(super) fn new(schema: &str) -> Result<Self, AvroError> {
        let json: Value = serde_json::from_str(schema).unwrap_or_default();
        let fields = json["fields"].as_array().into_iter().flatten();
        let names = fields.filter_map(|field| field["name"].as_str());
        Ok(Self {
            names: names.map(str::to_owned).collect(),
            encoder: Encoder::new(Arc::new(Schema::parse(0, schema)?)),
            decoder: Decoder::new(schema)?,
        })
    }

    /// The line as `R` would write it, with its other fields, such as `check_id`. A line that does not fit the schema is
    /// returned unchanged.
    pub(super) fn for_rust_type(&self, mut line: Fields) -> Fields {
        if let Some(Value::Object(own)) = self.read_as_avro(&line) {
            line.extend(own);
        }
        line
    }

    fn read_as_avro(&self, line: &Fields) -> Option<Value> {
        let mut own = line.clone();
        own.retain(|name, _| self.names.contains(name));
        let value = self.encoder.encode(&own).ok()?;
        let datum = &value[wire::HEADER_LEN..];
        let report = self.decoder.decode(self.encoder.schema(), datum).ok()?;
        serde_json::to_value(report).ok()
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;
    use serde_json::json;

    use super::*;

    #[test]
    fn decimals_and_branches_get_the_form_of_the_rust_type() {
        #[derive(Serialize, Deserialize)]
        struct Probe {
            amount: f64,
            result: Answer,
        }
        #[derive(Serialize, Deserialize)]
        enum Answer {
            Accepted {},
            #[serde(rename = "pay.Refused")]
            Refused {},
        }
        let answer = |name: &str| json!({"type": "record", "name": name, "fields": []});
        let schema = json!({"type": "record", "name": "pay.Probe", "fields": [
            {"name": "amount", "type": {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}},
            {"name": "result", "type": [answer("Accepted"), answer("Refused")]},
        ]});
        let values = RecordedValues::<Probe>::new(&schema.to_string()).unwrap();
        let adapted =
            |line: &Value| Value::from(values.for_rust_type(line.as_object().unwrap().clone()));
        assert_eq!(
            adapted(&json!({"amount": "12.34", "result": {"Refused": {}}, "check_id": "a"})),
            json!({"amount": 12.34, "result": {"pay.Refused": {}}, "check_id": "a"})
        );
        let without_branch = json!({"amount": "12.34", "result": {}});
        assert_eq!(adapted(&without_branch), without_branch);
    }
}
