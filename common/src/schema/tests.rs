//! The schemas are a contract with other programs. These tests fail if a schema changes or has a field without
//! documentation.

use expect_test::expect_file;
use serde_json::Value;

use super::*;

const ALL: &[(&str, &str)] = &[
    ("state", STATE),
    ("incident-event", INCIDENT_EVENT),
    ("incident-message", INCIDENT_MESSAGE),
    ("rules-in-force", RULES_IN_FORCE),
    ("rule-file", RULE_FILE),
    ("set-state", SET_STATE),
    ("clear-override", CLEAR_OVERRIDE),
    ("set-acknowledgement", SET_ACKNOWLEDGEMENT),
    ("clear-acknowledgement", CLEAR_ACKNOWLEDGEMENT),
    ("set-silence", SET_SILENCE),
    ("clear-silence", CLEAR_SILENCE),
    ("delete-object", DELETE_OBJECT),
    ("withdraw-vote", WITHDRAW_VOTE),
    ("mute-agent", MUTE_AGENT),
    ("unmute-agent", UNMUTE_AGENT),
    ("mutes-in-force", MUTES_IN_FORCE),
    ("set-pattern-silence", SET_PATTERN_SILENCE),
    ("tick", TICK),
    ("set-value", SET_VALUE),
    ("source-position", SOURCE_POSITION),
    ("dead-letter", DEAD_LETTER),
    ("site-attack-report", SITE_ATTACK_REPORT),
];

/// Other programs depend on the canonical form. To accept an intended change: `UPDATE_EXPECT=1 cargo test -p common`
#[test]
fn canonical_forms_are_as_agreed() {
    for &(name, text) in ALL {
        let canonical = apache_avro::Schema::parse_str(text)
            .unwrap()
            .canonical_form();
        let golden = expect_file![format!("../../golden/{name}.canonical.json")];
        golden.assert_eq(&format!("{canonical}\n"));
    }
}

#[test]
fn every_record_enum_and_field_has_a_doc() {
    fn check(at: &str, value: &Value) {
        match value {
            Value::Array(items) => items.iter().for_each(|item| check(at, item)),
            Value::Object(object) => {
                let name = object.get("name").and_then(Value::as_str).unwrap_or("?");
                let at = format!("{at}.{name}");
                if object.contains_key("name") {
                    let doc = object.get("doc").and_then(Value::as_str).unwrap_or("");
                    assert!(doc.len() > 3, "{at} has no doc");
                }
                for part in ["fields", "type", "items"] {
                    object
                        .get(part)
                        .into_iter()
                        .for_each(|inner| check(&at, inner));
                }
            }
            _ => {}
        }
    }
    for &(name, text) in ALL {
        check(name, &serde_json::from_str(text).unwrap());
    }
}

/// In Java, a class with such a name hides the class of `java.lang` in its whole package, and generated code does not compile.
#[test]
fn the_recipe_for_java_renames_all_types_that_hide_its_own() {
    let guide = include_str!("../../../docs/guides/agents.md");
    for name in [
        "Override",
        "Deprecated",
        "SuppressWarnings",
        "Object",
        "String",
        "Class",
        "Exception",
    ] {
        let definition = format!(r#""name": "{name}""#);
        let is_used = ALL.iter().any(|(_, text)| text.contains(&definition));
        assert_eq!(
            is_used,
            guide.contains(&format!("s/{definition}/")),
            "{name}"
        );
    }
}

#[test]
fn only_the_first_verdict_is_normal_by_default() {
    let severities = SiteAttackVerdict::ALL.iter().map(|v| v.severity());
    let expected = [Severity::Normal, Severity::Critical];
    assert_eq!(severities.collect::<Vec<_>>(), expected);
}
