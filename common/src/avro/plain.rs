//! Prepares a schema for `apache-avro`, which validates it and computes its canonical form.
//!
//! The library rejects invalid logical types, which Avro tells readers to ignore. It also panics on some custom attributes, such
//! as a `size` of a record. So both are removed.

use serde_json::Value;

/// Attributes that only the schema of a reader needs.
pub(super) const OF_READERS: &[&str] = &["aliases", "default"];

/// The schema with only the attributes that change how data are decoded, and those in `kept`.
pub(super) fn simplified(schema: &Value, kept: &[&str]) -> Value {
    let mut schema = schema.clone();
    simplify(&mut schema, kept);
    schema
}

fn simplify(schema: &mut Value, kept: &[&str]) {
    match schema {
        Value::Array(variants) => {
            for variant in variants {
                simplify(variant, kept);
            }
        }
        // The object is a type, or a field of a record.
        Value::Object(attributes) => {
            let own = match attributes.get("type").and_then(Value::as_str) {
                Some("record") => "fields",
                Some("enum") => "symbols",
                Some("fixed") => "size",
                Some("array") => "items",
                Some("map") => "values",
                _ => "type",
            };
            let needed = ["type", "name", "namespace", own];
            attributes
                .retain(|name, _| needed.contains(&name.as_str()) || kept.contains(&name.as_str()));
            for inner in ["type", "items", "values"] {
                if let Some(inner) = attributes.get_mut(inner) {
                    simplify(inner, kept);
                }
            }
            if let Some(Value::Array(fields)) = attributes.get_mut("fields") {
                for field in fields {
                    simplify(field, kept);
                }
            }
        }
        _ => {}
    }
}
