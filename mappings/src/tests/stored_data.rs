//! Uses the first mappings, which users have copied and edited.

use super::*;

/// A report with all fields that these mappings fill. The service rejects a user's mapping that fills any other field.
const REPORT: &str = r#"{"fields": [
    {"name": "latency_ms", "type": ["null", "double"]}, {"name": "requests_per_second", "type": ["null", "double"]},
    {"name": "reason", "type": ["null", "string"]}, {"name": "attack_kind", "type": ["null", "string"]},
    {"name": "detail", "type": ["null", "string"]}]}"#;

fn votes_with(mapping: &str, query: Value, body: &Value) -> Vec<String> {
    let all = Hooks::read::<Site>(&[], REPORT).unwrap();
    told(&all, &all.parse(mapping).unwrap(), query, body)
}

#[test]
fn a_mapping_for_one_item_keeps_its_meaning() {
    let mapping = include_str!("../../../tests/data/0.3/uptime-kuma.toml");
    for (changes, expected) in [
        (json!({}), "https://shop berlin DOWN timeout timeout"),
        (
            json!({"heartbeat": {"status": 1, "ping": 83, "msg": "OK"}}),
            "https://shop berlin UP OK 83.0 OK",
        ),
        (json!({"heartbeat": {"status": 2}}), "skipped"),
        (json!({"heartbeat": null}), "skipped"),
    ] {
        let found = votes_with(mapping, json!({"agent": "berlin"}), &kuma(&changes));
        assert_eq!(found, [expected], "{changes}");
    }
}

#[test]
fn a_mapping_for_a_list_keeps_its_meaning() {
    let mapping = include_str!("../../../tests/data/0.3/alertmanager.toml");
    let resolved = json!({"status": "resolved", "labels": {"instance": "b"}});
    let body = json!({"alerts": [alert(&json!({})), alert(&resolved)]});
    assert_eq!(
        votes_with(mapping, json!({}), &body),
        ["a paris DOWN Failed Failed", "b paris UP Failed Failed"]
    );
}
