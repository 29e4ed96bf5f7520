//! Opens data that each release has written. `tests/README.md` describes the files in `tests/data`.

#![cfg(test)]

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use serde::Serialize;
use serde_json::Value;

mod holds;
mod objects;
mod previous_release;
mod records;
mod rule_files;
mod service;

/// A release, by its minor version: `Release(4)` is 0.4.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
struct Release(u8);

impl Release {
    /// This release and all later ones. Prints each, so that the output of a failed test ends with its release.
    fn and_later(self) -> impl Iterator<Item = Self> {
        (self.0..=10)
            .map(Self)
            .inspect(|release| println!("release 0.{}", release.0))
    }

    fn path(self, name: &str) -> PathBuf {
        data_folder().join(format!("0.{}/{name}", self.0))
    }

    fn text(self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn json(self, name: &str) -> Value {
        serde_json::from_str(&self.text(name)).unwrap()
    }

    /// The rows of a compacted changelog.
    fn rows(self, name: &str) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let mut rows = BTreeMap::new();
        for line in self.text(name).lines() {
            let (key, value) = line.split_once(' ').unwrap();
            rows.insert(from_hex(key), from_hex(value));
        }
        rows
    }
}

fn data_folder() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../tests/data")
}

/// The Avro schemas of all releases, with their ids in the registry.
fn schemas() -> Vec<(u32, Value)> {
    let text = fs::read_to_string(data_folder().join("schemas.json")).unwrap();
    let mut schemas = Vec::new();
    for entry in serde_json::from_str::<Vec<Value>>(&text).unwrap() {
        let ids: Vec<u32> = serde_json::from_value(entry["ids"].clone()).unwrap();
        schemas.extend(ids.into_iter().map(|id| (id, entry["schema"].clone())));
    }
    schemas
}

/// Runs `backtest --json` in `folder`, and returns a value for each line that it prints.
fn backtest(folder: &Path, args: impl IntoIterator<Item: AsRef<OsStr>>) -> Vec<Value> {
    let output = Command::new(env!("CARGO_BIN_EXE_state-service"))
        .args(["backtest", "--json"])
        .args(args)
        .env_clear()
        // Some logs have times without a zone.
        .env("TZ", "UTC")
        .current_dir(folder)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let values = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
    values.map(Result::unwrap).collect()
}

fn from_hex(text: &str) -> Vec<u8> {
    (0..text.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap())
        .collect()
}

fn to_json(value: impl Serialize) -> Value {
    serde_json::to_value(value).unwrap()
}

/// Checks that `found` has all values of `written`. It may have more fields, which later releases have added.
fn assert_contains(found: &Value, written: &Value, path: &str) {
    match (found, written) {
        (Value::Object(_), Value::Object(fields)) => {
            for (name, value) in fields {
                assert_contains(&found[name], value, &format!("{path}.{name}"));
            }
        }
        (Value::Array(found), Value::Array(written)) => {
            assert_eq!(found.len(), written.len(), "{path}");
            for (index, (found, written)) in found.iter().zip(written).enumerate() {
                assert_contains(found, written, &format!("{path}[{index}]"));
            }
        }
        _ => assert_eq!(found, written, "{path}"),
    }
}
