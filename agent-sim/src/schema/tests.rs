use serde_json::json;

use super::*;

/// A record with these fields, each as JSON.
fn record(fields: &[&str]) -> Schema {
    let fields = fields.join(",");
    let text = format!(r#"{{"type": "record", "name": "n.R", "fields": [{fields}]}}"#);
    Schema::parse(&text, &[]).unwrap()
}

#[test]
fn fields_accept_what_their_types_say() {
    let level = r#"{"type": "enum", "name": "Level", "symbols": ["LOW", "HIGH"]}"#;
    let defined = format!(r#"{{"name": "before", "type": {level}}}"#);
    // The type, values that fit, values that do not, and what the message says would be right.
    let cases = [
        (r#""string""#, json!(["a"]), json!([1, null]), "a text"),
        (
            r#""boolean""#,
            json!([true]),
            json!(["true", 1]),
            "true or false",
        ),
        (
            r#""long""#,
            json!([1, -5_000_000_000_i64]),
            json!([1.5, "1", 1e30]),
            "a whole number",
        ),
        (
            r#""int""#,
            json!([1]),
            json!([5_000_000_000_i64]),
            "a whole number of 32 bits",
        ),
        (r#""double""#, json!([1.5]), json!(["1"]), "a number"),
        (
            r#"["null", "double"]"#,
            json!([1.5, null]),
            json!([true]),
            "a number or null",
        ),
        (
            r#"["float", "null"]"#,
            json!([1.5, null]),
            json!([true]),
            "a number or null",
        ),
        (level, json!(["LOW"]), json!(["low", 0]), "one of LOW, HIGH"),
        (
            r#"["null", "n.Level"]"#,
            json!(["HIGH", null]),
            json!(["MID"]),
            "one of LOW, HIGH or null",
        ),
        (
            r#"{"type": "long", "logicalType": "timestamp-millis"}"#,
            json!([1]),
            json!(["now"]),
            "a whole number",
        ),
        (
            r#"{"type": "array", "items": "long"}"#,
            json!([[1]]),
            json!([null]),
            "of the type array",
        ),
        (
            r#"["null", "long", "string"]"#,
            json!([1, "a", null]),
            json!([]),
            "",
        ),
    ];
    for (kind, good, bad, expected) in cases {
        let field = format!(r#"{{"name": "f", "type": {kind}}}"#);
        let schema = if kind.contains("n.Level") {
            record(&[&defined, &field])
        } else {
            record(&[&field])
        };
        let field = schema.fields.last().unwrap();
        for value in good.as_array().unwrap() {
            assert_eq!(field.accept(value.clone()).as_ref(), Ok(value), "{kind}");
        }
        for value in bad.as_array().unwrap() {
            let why = field.accept(value.clone()).unwrap_err();
            assert_eq!(why, format!("{value} is not {expected}"), "{kind}");
        }
    }
}

#[test]
fn types_of_other_schemas_are_found() {
    let text = r#"{"type": "record", "name": "n.R", "fields": [{"name": "f", "type": "m.Level"}]}"#;
    let level = r#"{"type": "enum", "name": "m.Level", "symbols": ["LOW"]}"#;
    let schema = Schema::parse(text, &[level.to_owned()]).unwrap();
    assert_eq!(schema.fields[0].to_string(), "one of LOW");
    assert!(Schema::parse(text, &[]).is_err());
    assert!(Schema::parse(level, &[]).is_err(), "it is no record");
}

#[test]
fn names_the_fields_that_cannot_be_read() {
    let level = |symbols: &str, more: &str| {
        format!(
            r#"{{"name": "f", "type": {{"type": "enum", "name": "L", "symbols": [{symbols}]{more}}}}}"#
        )
    };
    let field = |kind: &str| format!(r#"{{"name": "f", "type": {kind}}}"#);
    let optional = r#"{"name": "f", "type": ["null", "long"], "default": null}"#.to_owned();
    let renamed = r#"{"name": "f", "type": "long", "aliases": ["old"]}"#.to_owned();
    let old = r#"{"name": "old", "type": "long"}"#.to_owned();
    let other = r#"{"name": "g", "type": "long"}"#.to_owned();
    // A record that contains records of its own type.
    let tree = |value: &str| {
        format!(
            r#"{{"type": "record", "name": "Tree", "fields": [{{"name": "value", "type": {value}}},
                {{"name": "below", "type": {{"type": "array", "items": "Tree"}}}}]}}"#
        )
    };
    // The field of the reader, the field of the writer, and the expected message.
    let cases = [
        (field(r#""long""#), field(r#""long""#), None),
        (field(r#""double""#), field(r#""int""#), None),
        (optional.clone(), other.clone(), None),
        (optional, field(r#""long""#), None),
        (renamed, old, None),
        (level(r#""A", "B""#, ""), level(r#""B""#, ""), None),
        (
            level(r#""A""#, r#", "default": "A""#),
            level(r#""B""#, ""),
            None,
        ),
        (
            field(r#""long""#),
            other,
            Some("f: is missing, but the application needs a whole number"),
        ),
        (
            field(r#""long""#),
            field(r#""string""#),
            Some("f: is a text, but the application reads a whole number"),
        ),
        (
            field(r#""long""#),
            field(r#"["null", "long"]"#),
            Some("f: is a whole number or null, but the application reads a whole number"),
        ),
        (
            level(r#""A""#, ""),
            level(r#""A", "B""#, ""),
            Some("f: is one of A, B, but the application reads one of A"),
        ),
        (
            field(r#"{"type": "array", "items": "long"}"#),
            field(r#"["null", {"type": "array", "items": "string"}]"#),
            Some("f: is of the type array or null, but the application reads of the type array"),
        ),
        (
            field(r#"{"type": "array", "items": "long"}"#),
            field(r#"{"type": "array", "items": "string"}"#),
            Some("f.items: is a text, but the application reads a whole number"),
        ),
        (
            field(r#"{"type": "map", "values": "double"}"#),
            field(r#"{"type": "map", "values": "int"}"#),
            None,
        ),
        (
            field(&tree(r#""long""#)),
            field(&tree(r#"["null", "long"]"#)),
            Some("f.value: is a whole number or null, but the application reads a whole number"),
        ),
    ];
    for (reader, writer, expected) in cases {
        let found = record(&[&reader]).unreadable(&record(&[&writer]));
        let expected: Vec<&str> = expected.into_iter().collect();
        assert_eq!(found, expected, "{reader} from {writer}");
    }
}
