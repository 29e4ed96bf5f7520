//! The forms in which states and incident events can be in Kafka, for reading them without a registry.

use serde_json::Value;

use super::{ObjectState, VerdictReason};
use crate::avro::{AvroError, Schema};

/// Optional fields that may be missing from a stored record, in groups, the newest first. A record without one group is also
/// without all newer ones.
const LATER_FIELDS: [&[&str]; 4] = [
    &[
        "reason",
        "field_roles",
        "first_rate",
        "peak_ms",
        "kind_number",
        "is_about_findings",
        "findings_left_out",
        "kind_count",
        "change_count",
        "changes",
    ],
    &[
        "exact_peak_rate",
        "exact_rate",
        "ends_with_incident",
        "details",
    ],
    &["fields"],
    &["kept_until_ms"],
];

/// The schema itself, then the schema without its newest group of optional fields, and so on.
///
/// # Errors
/// The schema is invalid.
pub fn stored_forms(schema: &str) -> Result<Vec<Schema>, AvroError> {
    let mut forms = vec![Schema::parse(0, schema)?];
    let mut json: Value = serde_json::from_str(schema).unwrap_or_default();
    for names in LATER_FIELDS {
        let before = json.clone();
        remove_fields(&mut json, names);
        if json != before {
            forms.push(Schema::parse(0, &json.to_string())?);
        }
    }
    Ok(forms)
}

/// The reason of a stored state that has it only in words.
pub(super) fn reason_of(state: &ObjectState) -> Option<VerdictReason> {
    let first_clause = state.why.as_deref()?.split("; ").next()?;
    if first_clause.ends_with("is held until an operator releases it") {
        return Some(VerdictReason::Held);
    }
    first_clause
        .starts_with("released by ")
        .then_some(VerdictReason::Dismissed)
}

fn remove_fields(schema: &mut Value, names: &[&str]) {
    match schema {
        Value::Array(items) => {
            items.retain(|item| !names.iter().any(|name| item["name"] == *name));
            items.iter_mut().for_each(|item| remove_fields(item, names));
        }
        Value::Object(keys) => keys.values_mut().for_each(|one| remove_fields(one, names)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn without_docs(schema: &mut Value) {
        match schema {
            Value::Array(items) => items.iter_mut().for_each(without_docs),
            Value::Object(keys) => {
                keys.remove("doc");
                keys.values_mut().for_each(without_docs);
            }
            _ => {}
        }
    }

    #[test]
    fn without_the_newest_fields_each_schema_is_that_of_the_previous_release() {
        for name in ["state", "incident-event"] {
            let [mut today, previous] = ["schemas", "tests/data/0.10"].map(|folder| {
                let path = format!("{}/../{folder}/{name}.avsc", env!("CARGO_MANIFEST_DIR"));
                let mut schema = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
                without_docs(&mut schema);
                schema
            });
            remove_fields(&mut today, LATER_FIELDS[0]);
            assert!(
                today == previous,
                "add the new fields of {name}.avsc to LATER_FIELDS"
            );
        }
    }
}
