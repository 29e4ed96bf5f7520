//! Shows international host names as people write them.

use axum::body::Bytes;
use common::schema::ObjectState;
use schemars::JsonSchema;

/// The state of an object, with the readable form of its id.
#[derive(JsonSchema)]
#[expect(dead_code, reason = "describes the result of `with_name` for OpenAPI")]
pub(crate) struct NamedState {
    #[serde(flatten)]
    state: ObjectState,
    /// The name that an international id stands for, such as `münchen.example`. Missing for other ids.
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
}

/// The name that an id such as `xn--mnchen-3ya.example` stands for: `münchen.example`. `None` for all other ids.
pub(super) fn unicode_name(object_id: &str) -> Option<String> {
    if !object_id.contains("xn--") {
        return None;
    }
    let (name, outcome) = idna::domain_to_unicode(object_id);
    (outcome.is_ok() && !name.is_ascii() && object_id.is_ascii()).then_some(name)
}

/// Adds the field `name` to a state in JSON, if its id stands for a name.
pub(crate) fn with_name(object_id: &str, state: Bytes) -> Bytes {
    match (unicode_name(object_id), state.strip_suffix(b"}")) {
        (Some(name), Some(fields)) => {
            let name = format!(",\"name\":{}}}", serde_json::Value::from(name));
            [fields, name.as_bytes()].concat().into()
        }
        _ => state,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_international_names_are_added() {
        for (id, expected) in [
            (
                "www.xn--mnchen-3ya.example",
                r#"{"a":1,"name":"www.münchen.example"}"#,
            ),
            (
                "xn--mnchen-3ya.example:8443",
                r#"{"a":1,"name":"münchen.example:8443"}"#,
            ),
            ("Shop.example", r#"{"a":1}"#),
            ("xn--0.example", r#"{"a":1}"#),
            ("Boxn--x", r#"{"a":1}"#),
        ] {
            assert_eq!(with_name(id, r#"{"a":1}"#.into()), expected);
        }
    }
}
