//! Runs the mappings and rule files in `tests/releases`, and compares the results with those of their release.

use std::{fs, path::PathBuf};

use serde_json::Value;

use crate::{assert_contains, backtest, data_folder};

fn folder() -> PathBuf {
    data_folder().join("../releases/0.10")
}

fn backtests() -> Vec<Value> {
    let text = fs::read_to_string(folder().join("backtests.json")).unwrap();
    serde_json::from_str(&text).unwrap()
}

/// `printed` has only the results: no advice, and no times that depend on the wall clock.
#[test]
fn each_mapping_and_rule_file_gives_the_result_that_its_release_printed() {
    for case in backtests() {
        let args = case["args"].as_str().unwrap();
        let mut printed = backtest(&folder(), args.split(' ')).into();
        sort_findings_by_agent(&mut printed);
        assert_contains(&printed, &case["printed"], args);
    }
}

/// Release 0.10 did not list the worst finding first.
fn sort_findings_by_agent(value: &mut Value) {
    match value {
        Value::Object(details) if details.contains_key("is_about_findings") => {
            let findings = details["findings"].as_array_mut().unwrap();
            findings.sort_by_key(|one| one["agent_id"].to_string());
        }
        Value::Object(fields) => fields.values_mut().for_each(sort_findings_by_agent),
        Value::Array(items) => items.iter_mut().for_each(sort_findings_by_agent),
        _ => {}
    }
}

#[test]
fn each_mapping_and_rule_file_has_a_backtest() {
    let all = Value::from(backtests()).to_string();
    for subfolder in ["mappings", "rules"] {
        for file in fs::read_dir(folder().join(subfolder)).unwrap() {
            let name = file.unwrap().file_name();
            let flag_value = format!("={subfolder}/{}", name.display());
            assert!(all.contains(&flag_value), "{flag_value}");
        }
    }
}
