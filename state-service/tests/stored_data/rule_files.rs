//! Runs the first rule files, which users have copied and edited.

use std::{fs, process::Command};

use serde_json::{Value, json};

use crate::{Release, assert_contains};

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
    let output = Command::new(env!("CARGO_BIN_EXE_state-service"))
        .args(["backtest", "--json", "--recording=reports", "--scenario"])
        .arg(Release(3).path(rule_file))
        .env_clear()
        .current_dir(&folder)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let result: Value = serde_json::from_slice(&output.stdout).unwrap();
    result["troubles"][0]["new"].clone()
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
