//! The part of a backtest's result that all releases must agree on.

use std::collections::BTreeSet;
use std::fmt::Debug;

use anyhow::{Context as _, Result, bail, ensure};
use serde::{Deserialize, Deserializer};

#[derive(Deserialize)]
pub(super) struct Findings {
    peaks: BTreeSet<Peak>,
    trials: [Trial; 1],
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
struct Peak {
    object_id: String,
    attackers: u64,
    at_ms: i64,
    events: u64,
}

#[derive(Deserialize)]
struct Trial {
    incidents: BTreeSet<FoundIncident>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
struct FoundIncident {
    object_id: String,
    incident: Incident,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
struct Incident {
    /// A backtest keeps only the newest events of each second. Release 0.6 does that for each file, so its milliseconds depend on the
    /// number of edges.
    #[serde(rename = "began_ms", deserialize_with = "whole_seconds")]
    began_s: i64,
    ended_ms: Option<i64>,
}

fn whole_seconds<'de, D: Deserializer<'de>>(milliseconds: D) -> Result<i64, D::Error> {
    Ok(i64::deserialize(milliseconds)? / 1_000)
}

impl Findings {
    /// Reads the output of `backtest --json`. Fails unless it has an incident.
    pub(super) fn read(output: &str) -> Result<Self> {
        let findings: Self = serde_json::from_str(output)
            .with_context(|| format!("the result is not understood: {output:.1000}"))?;
        ensure!(!findings.incidents().is_empty(), "no incident was found");
        Ok(findings)
    }

    pub(super) fn ensure_same(&self, other: &Self) -> Result<()> {
        ensure_same_items(&self.peaks, &other.peaks)?;
        ensure_same_items(self.incidents(), other.incidents())
    }

    fn incidents(&self) -> &BTreeSet<FoundIncident> {
        &self.trials[0].incidents
    }
}

fn ensure_same_items<T: Ord + Debug>(first: &BTreeSet<T>, second: &BTreeSet<T>) -> Result<()> {
    if first == second {
        return Ok(());
    }
    let lost = first.difference(second).next();
    let added = second.difference(first).next();
    bail!("the results differ: only the first has {lost:?}, and only the second {added:?}")
}

#[test]
fn results_may_differ_only_in_the_milliseconds_of_a_beginning() {
    let findings = |attackers: u64, began_ms: i64, ended_ms: i64| {
        let output = serde_json::json!({
            "peaks": [{"object_id": "shop", "attackers": attackers, "at_ms": 9_000, "events": 50}],
            "trials": [{"incidents": [{"object_id": "shop", "incident": {"began_ms": began_ms, "ended_ms": ended_ms}}]}],
        });
        Findings::read(&output.to_string()).unwrap()
    };
    let first = findings(20, 1_450, 70_000);
    first.ensure_same(&findings(20, 1_950, 70_000)).unwrap();
    for (other, difference) in [
        (findings(21, 1_450, 70_000), "attackers: 21"),
        (findings(20, 2_000, 70_000), "began_s: 2"),
        (findings(20, 1_450, 70_001), "70001"),
    ] {
        let error = first.ensure_same(&other).unwrap_err().to_string();
        assert!(error.contains(difference), "{error}");
    }
}
