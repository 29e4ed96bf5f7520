//! Removes the parts of a schema that do not change how data are decoded: logical types, documentation, custom
//! attributes.
//!
//! Avro requires that a reader ignores logical types that it does not use, but `apache-avro` refuses some, for example
//! a `timestamp-millis` where the reader expects a `long`. It also panics on some custom attributes, such as a `size`
//! of a record.

use serde_json::Value;

use super::{AvroError, types::Types, unusable};

/// Attributes that only the schema of a reader needs.
pub(super) const OF_READERS: &[&str] = &["aliases", "default"];

/// The simplified schema, with the definitions of the types that it takes from the schemas `referenced`.
pub(super) fn standalone(
    schema: &Value,
    referenced: &[String],
    kept: &[&str],
) -> Result<Value, AvroError> {
    let mut schema = schema.clone();
    simplify(&mut schema, kept);
    if referenced.is_empty() {
        return Ok(schema);
    }
    let mut others = Vec::new();
    for text in referenced {
        let mut other = serde_json::from_str(text).map_err(unusable)?;
        simplify(&mut other, kept);
        others.push(other);
    }
    let types = Types::parse(&schema, &others)?;
    types.schema_of(types.root())
}

/// Removes all attributes that do not change how data are decoded, except those in `kept`.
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
