//! The JSON Schemas of the types that authors write: a scenario's report, and a service's value. They come from the Avro
//! schemas, so authors need no further derive.

use std::{borrow::Cow, collections::HashMap};

use common::schema::CheckFields;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::{Value, json};

use super::schemas::Schemas;

/// The role of the author's type in the API, with its Avro schema.
#[derive(Clone, Copy)]
pub(crate) enum AuthoredType {
    /// Operations refer to it as [`Report`].
    Report(&'static str),
    /// Operations refer to it as [`ServiceValue`].
    Value(&'static str),
}

impl AuthoredType {
    /// Its name and its schema. The author's fields are all optional: the service adds missing ones to a report, and a
    /// value needs to fit its Avro schema only when it is published.
    pub(super) fn component(self, schemas: &mut Schemas) -> (String, Value) {
        match self {
            Self::Report(avro) => {
                let mut report = from_avro(avro);
                let checks = schemas.request(CheckFields::json_schema);
                for (name, field) in checks["properties"].as_object().into_iter().flatten() {
                    if report["properties"].get(name).is_none() {
                        report["properties"][name] = field.clone();
                    }
                }
                (Report::schema_name().into(), report)
            }
            Self::Value(avro) => {
                let mut value = from_avro(avro);
                value["properties"]["object_id"] =
                    json!({"type": "string", "description": "The key of the value."});
                value["required"] = json!(["object_id"]);
                (ServiceValue::schema_name().into(), value)
            }
        }
    }
}

/// Stands for the report of the scenario.
pub(crate) enum Report {}

/// Stands for the value of the service.
pub(crate) enum ServiceValue {}

/// One report, or an array of them.
#[derive(JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
#[expect(dead_code, reason = "only its schema is used")]
pub(crate) enum Reports {
    One(Report),
    Many(Vec<Report>),
}

macro_rules! refers_to {
    ($type:ty, $name:literal) => {
        impl JsonSchema for $type {
            fn inline_schema() -> bool {
                true
            }

            fn schema_name() -> Cow<'static, str> {
                $name.into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                json_schema!({"$ref": (concat!("#/components/schemas/", $name))})
            }
        }
    };
}

refers_to!(Report, "Report");
refers_to!(ServiceValue, "Value");

/// The schemas of the named types so far, by their names without a namespace.
type NamedTypes = HashMap<String, Value>;

fn from_avro(text: &str) -> Value {
    let avro = serde_json::from_str(text).unwrap_or_default();
    convert(&avro, &mut NamedTypes::new())
}

/// Allows any value where the JSON form depends on the Rust type: for bytes, decimals, and unions with several branches
/// besides null. The same goes for a record within itself.
fn convert(avro: &Value, named: &mut NamedTypes) -> Value {
    match avro {
        Value::Array(branches) => convert_union(branches, named),
        Value::Object(_) => convert_complex(avro, named),
        _ => match avro.as_str().unwrap_or_default() {
            name @ ("null" | "boolean" | "string") => json!({"type": name}),
            "int" | "long" => json!({"type": "integer"}),
            "float" | "double" => json!({"type": "number"}),
            name => named.get(short(name)).cloned().unwrap_or_else(|| json!({})),
        },
    }
}

fn convert_union(branches: &[Value], named: &mut NamedTypes) -> Value {
    let null_type = json!({"type": "null"});
    let mut choices = Vec::from_iter(branches.iter().map(|branch| convert(branch, named)));
    choices.retain(|choice| *choice != null_type);
    match &choices[..] {
        [only] if branches.len() == 1 => only.clone(),
        [only] => json!({"anyOf": [only, null_type]}),
        _ => json!({}),
    }
}

fn convert_complex(avro: &Value, named: &mut NamedTypes) -> Value {
    let schema = match avro["type"].as_str() {
        Some("record") => json!({"type": "object", "properties": convert_fields(avro, named)}),
        Some("enum") => json!({"type": "string", "enum": avro["symbols"]}),
        Some("array") => json!({"type": "array", "items": convert(&avro["items"], named)}),
        Some("map") => {
            json!({"type": "object", "additionalProperties": convert(&avro["values"], named)})
        }
        _ => convert(&avro["type"], named),
    };
    if let Some(name) = avro["name"].as_str() {
        named.insert(short(name).to_owned(), schema.clone());
    }
    with_description(schema, avro)
}

fn convert_fields(record: &Value, named: &mut NamedTypes) -> Value {
    let mut properties = json!({});
    for field in record["fields"].as_array().into_iter().flatten() {
        let name = field["name"].as_str().unwrap_or_default();
        properties[name] = with_description(convert(&field["type"], named), field);
    }
    properties
}

fn with_description(mut schema: Value, avro: &Value) -> Value {
    if let Some(text) = avro.get("doc") {
        schema["description"] = text.clone();
    }
    schema
}

fn short(name: &str) -> &str {
    name.rsplit_once('.').map_or(name, |(_, short)| short)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_avro_type_has_its_json_form() {
        let avro = json!({"type": "record", "name": "Order", "namespace": "shop", "fields": [
            {"name": "at", "type": {"type": "long", "logicalType": "timestamp-millis"}, "doc": "When."},
            {"name": "size", "type": {"type": "enum", "name": "Size", "symbols": ["S", "L"]}},
            {"name": "sizes", "type": {"type": "array", "items": "shop.Size"}},
            {"name": "prices", "type": ["null", {"type": "map", "values": "double"}]},
            {"name": "total", "type": {"type": "bytes", "logicalType": "decimal", "precision": 9}},
            {"name": "either", "type": ["long", "string"]},
            {"name": "earlier", "type": {"type": "array", "items": "Order"}},
        ]});
        let size = json!({"type": "string", "enum": ["S", "L"]});
        let expected = json!({"type": "object", "properties": {
            "at": {"type": "integer", "description": "When."},
            "size": size,
            "sizes": {"type": "array", "items": size},
            "prices": {"anyOf": [{"type": "object", "additionalProperties": {"type": "number"}}, {"type": "null"}]},
            "total": {},
            "either": {},
            "earlier": {"type": "array", "items": {}},
        }});
        assert_eq!(from_avro(&avro.to_string()), expected);
    }
}
