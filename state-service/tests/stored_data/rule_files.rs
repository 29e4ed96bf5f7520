//! Runs the first rule files and lookup tables, which users have copied and edited.

use std::fs;

use serde_json::{Value, json};

use crate::{Release, assert_contains, backtest};

const NOON_MS: i64 = 1_769_860_800_000;

/// The incidents from reports that the agents `a`, `b` and `c` send in turn, one each second from noon.
fn incidents(rule_file: &str, field: &str, values: &[Value]) -> Value {
    let mut recording = String::new();
    for ((value, agent), second) in values.iter().zip(["a", "b", "c"].iter().cycle()).zip(0..) {
        let at_ms = NOON_MS + second * 1_000;
        let report = json!({"object_id": "shop.example", "agent_id": agent, field: value, "observed_at_ms": at_ms});
        recording += &format!("{report}\n");
    }
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("reports"), recording).unwrap();
    let rule_file = Release(3).path(rule_file);
    let args = [
        "--recording=reports",
        "--scenario",
        rule_file.to_str().unwrap(),
    ];
    backtest(folder.path(), args)[0]["troubles"][0]["new"].clone()
}

#[test]
fn a_rule_file_that_counts_votes_keeps_its_meaning() {
    let verdicts = ["UP", "DOWN", "DOWN", "UP", "UP"].map(Value::from);
    let found = incidents("site-down.toml", "verdict", &verdicts);
    let expected =
        json!([{"verdict": "DOWN", "began_ms": NOON_MS + 2_000, "ended_ms": NOON_MS + 4_000}]);
    assert_contains(&found, &expected, "incidents");
}

#[test]
fn a_rule_file_with_a_median_keeps_its_meaning() {
    let latencies = [90, 90, 90, 1_500, 1_500, 90, 90].map(Value::from);
    let found = incidents("site-slow.toml", "latency_ms", &latencies);
    let expected =
        json!([{"verdict": "VERY_SLOW", "began_ms": NOON_MS + 4_000, "ended_ms": NOON_MS + 6_000}]);
    assert_contains(&found, &expected, "incidents");
}

#[test]
fn a_mapping_with_lookup_tables_keeps_its_meaning() {
    let alert = json!({
        "timestamp": "2026-01-31T12:00:00Z", "event_type": "alert", "src_ip": "10.0.0.11", "dest_ip": "10.0.0.21",
        "alert": {"signature": "Beacon", "severity": 1},
    });
    let samples = tempfile::NamedTempFile::new().unwrap();
    fs::write(&samples, alert.to_string()).unwrap();
    let samples = samples.path().to_str().unwrap();
    let args = ["--scenario=hosts.toml", "--mapping=suricata.toml", samples];
    let found = backtest(&Release(10).path(""), args);
    let expected = json!([
        {"object_id": "web-1", "verdict": "COMPROMISED", "team": "shop"},
        {"object_id": "db-1", "verdict": "COMPROMISED", "team": "data"},
    ]);
    assert_contains(&found[0]["reports"], &expected, "reports");
}
