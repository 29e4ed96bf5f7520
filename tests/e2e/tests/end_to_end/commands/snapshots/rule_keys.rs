//! Changes each key of a rule file while objects are stored.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use e2e::{Application, TIMEOUT, eventually, run_test, until};
use reqwest::Method;
use serde_json::{Value, json};

use super::{call, get, states};
use crate::kafka::misconfiguration::ends_saying;

const VOTES: &str = "name = 'votes'\nobjects = 'addresses'\nnever = ['10.0.0.0/8']\nwidest_ipv4 = 16\nwidest_ipv6 = 32\nipv6_prefix = 128
    freshness = '2h'\nwithout_votes = 'undetermined'\nforget_after = '30d'\nkind = 'reason'
    verdicts = [{ name = 'UP', severity = 'normal' }, { name = 'DOWN', severity = 'critical', votes = 2 }]\nquorum = 1
    [fields]\nreason = 'text'\nother = 'text'";
const NUMBERS: &str = "name = 'numbers'\nrule = 'sum'\ncap = 500\nstep = 10\nmargin = 0\nmeasurement = 'rate'\nunit = 'ms'\nfreshness = '2h'
    verdicts = [{ name = 'LOW', severity = 'normal' }, { name = 'HIGH', severity = 'warning', from = 500 }]
    [fields]\nrate = 'number'\nother = 'number'";

/// The key, the text before and after the change, and then the verdict with the votes, or why the service does not start.
type Change<'a> = (&'a str, &'a str, &'a str, Result<&'a str, &'a str>);

const OF_VOTES: &[Change<'_>] = &[
    (
        "votes",
        "votes = 2",
        "votes = 3",
        Ok("UNDETERMINED DOWN DOWN"),
    ),
    ("severity", "'critical'", "'warning'", Ok("DOWN DOWN DOWN")),
    (
        "question",
        "name = 'votes'",
        "name = 'votes'\nquestion = 'Is it down?'",
        Ok("DOWN DOWN DOWN"),
    ),
    // A verdict with `votes` needs no quorum.
    (
        "quorum",
        ", votes = 2 }]\nquorum = 1",
        " }]\nquorum = 3",
        Ok("UNDETERMINED DOWN DOWN"),
    ),
    (
        "objects",
        "'addresses'\nnever = ['10.0.0.0/8']\nwidest_ipv4 = 16\nwidest_ipv6 = 32\nipv6_prefix = 128",
        "'sites'",
        Ok("DOWN DOWN DOWN"),
    ),
    (
        "ipv6_prefix",
        "ipv6_prefix = 128",
        "ipv6_prefix = 48",
        Ok("DOWN DOWN DOWN"),
    ),
    ("never", "10.0.0.0/8", "192.0.2.0/24", Ok("DOWN DOWN DOWN")),
    (
        "widest_ipv4 widest_ipv6",
        "16\nwidest_ipv6 = 32",
        "32\nwidest_ipv6 = 128",
        Ok("DOWN DOWN DOWN"),
    ),
    (
        "kind fields",
        "'reason'\n",
        "'other'\n",
        Ok("DOWN DOWN DOWN"),
    ),
    // The next row has no `hold`, so it shows that the votes decide again.
    (
        "hold",
        "votes = 2",
        "votes = 2, hold = true",
        Ok("DOWN DOWN DOWN"),
    ),
    ("freshness", "'2h'", "'30m'", Ok("UNDETERMINED")),
    // An expired vote does not come back, so these rows come after that one.
    (
        "without_votes",
        "'undetermined'",
        "'normal'",
        Ok("UNDETERMINED"),
    ),
    ("forget_after", "'30d'", "'1s'", Ok("UNDETERMINED")),
    // Refused starts can add up to an outage, after which an object would keep its verdict although its votes expire.
    (
        "verdicts",
        "{ name = 'DOWN'",
        "{ name = 'SLOW', severity = 'warning' }, { name = 'DOWN'",
        Err("DOWN would be read as SLOW"),
    ),
    (
        "name",
        "'DOWN'",
        "'DEAD'",
        Err("DOWN would be read as DEAD"),
    ),
];
const FINDINGS: &str = "name = 'findings'\nfreshness = '2h'\nfinding = 'reason'\nfields = { reason = 'text', other = 'text' }
    verdicts = [{ name = 'UP', severity = 'normal' }, { name = 'DOWN', severity = 'critical', when = [{ distinct = { reason = 2 } }] }]";
const OF_FINDINGS: &[Change<'_>] = &[
    ("when", "reason = 2", "reason = 3", Ok("UP DOWN")),
    (
        "finding",
        "finding = 'reason'",
        "finding = 'other'",
        Ok("DOWN DOWN"),
    ),
];
const OF_NUMBERS: &[Change<'_>] = &[
    ("from", "from = 500", "from = 700", Ok("LOW 200 400")),
    ("cap", "cap = 500", "cap = 250", Ok("LOW 200 400")),
    ("rule", "'sum'\ncap = 500", "'mean'", Ok("LOW 200 400")),
    ("unit", "'ms'", "'s'", Ok("HIGH 200 400")),
    ("margin", "margin = 0", "margin = 200", Ok("HIGH 200 400")),
    (
        "step",
        "step = 10",
        "step = 5",
        Err("200 would be read as 100"),
    ),
    (
        "measurement",
        "measurement = 'rate'",
        "measurement = 'other'",
        Err("rate would be read as values of other"),
    ),
];

async fn try_changes(
    app: &Application,
    rules: &str,
    reports: Value,
    changes: &[Change<'_>],
) -> Result<()> {
    let path = app.folder().join("rules.toml");
    fs::write(&path, rules)?;
    let mut service = app.state_service("a", &[("scenario", "rules.toml"), ("partitions", "1")])?;
    service.ready().await?;
    call(&service, Method::POST, "reports", reports).await?;
    states(app, &service).await?;
    for (key, old, new, expected) in changes {
        ensure!(rules.contains(old), "{key}");
        if service.ended()?.is_none() {
            service.terminate().await?;
        }
        fs::write(&path, rules.replacen(old, new, 1))?;
        service.restart().await?;
        let expected = match expected {
            Ok(expected) => expected,
            Err(why) => {
                ends_saying(&mut service, why)
                    .await
                    .context(key.to_string())?;
                continue;
            }
        };
        let look = async || {
            let state = states(app, &service).await?.pop().context("no object")?;
            let votes = state.votes.iter().map(|vote| &*vote.verdict);
            Ok(Vec::from_iter([&*state.verdict].into_iter().chain(votes)).join(" "))
        };
        until(key, TIMEOUT, look, |found| found == expected).await?;
    }
    Ok(())
}

#[test]
fn the_tables_have_every_key_of_the_manual() {
    let manual = include_str!("../../../../../../docs/guides/rules.md");
    let tables = manual
        .split_once("## Addresses")
        .unwrap()
        .1
        .split_once("## Changing")
        .unwrap()
        .0;
    let cells = tables
        .split("\n\n")
        .filter(|table| !table.starts_with("| type |"))
        .flat_map(str::lines)
        .filter_map(|line| line.strip_prefix("| `")?.split_once(" | "));
    for key in cells.flat_map(|(cell, _)| cell.split('`').step_by(2)) {
        let mut tried = OF_VOTES
            .iter()
            .chain(OF_NUMBERS)
            .chain(OF_FINDINGS)
            .flat_map(|change| change.0.split(' '));
        assert!(
            key.is_empty() || tried.any(|one| one == key.trim_matches(['[', ']'])),
            "{key}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_key_for_votes_is_applied_or_refused() -> Result<()> {
    run_test("keys-of-votes", async |app| {
        let at_ms = common::now_ms() - 3_600_000;
        let report = |agent| json!({"object_id": "192.0.2.1", "agent_id": agent, "verdict": "DOWN", "observed_at_ms": at_ms});
        try_changes(app, VOTES, json!([report("a"), report("b")]), OF_VOTES).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn each_key_for_findings_is_applied() -> Result<()> {
    run_test("keys-of-findings", async |app| {
        let finding = |reason| json!({"object_id": "web-1", "agent_id": "edr", "reason": reason});
        try_changes(
            app,
            FINDINGS,
            json!([finding("scan"), finding("shell")]),
            OF_FINDINGS,
        )
        .await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn each_key_for_numbers_is_applied_or_refused() -> Result<()> {
    run_test("keys-of-numbers", async |app| {
        let report =
            |agent, rate| json!({"object_id": "shop", "agent_id": agent, "rate": rate, "other": 1});
        try_changes(
            app,
            NUMBERS,
            json!([report("a", 200), report("b", 400)]),
            OF_NUMBERS,
        )
        .await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollout_names_the_other_rules_and_loses_no_accepted_report() -> Result<()> {
    run_test("rollout", async |app| {
        fs::write(app.folder().join("old.toml"), VOTES)?;
        let appended = VOTES.replace(
            "votes = 2 }",
            "votes = 2 }, { name = 'SLOW', severity = 'warning' }",
        );
        fs::write(app.folder().join("new.toml"), &appended)?;
        let mut old = app.state_service("old", &[("scenario", "old.toml"), ("partitions", "2")])?;
        old.ready().await?;
        let new = app.state_service("new", &[("scenario", "new.toml")])?;
        eventually(
            "each has a partition, and names the other",
            TIMEOUT,
            async || {
                ensure!(new.api().await?.cluster().await?.running_at("new") == 1);
                ensure!(get(&new, "cluster").await?["other_rules"] == json!(["old"]));
                ensure!(
                    old.metrics()
                        .await?
                        .sum("shared_state_instances_with_other_rules", &[])
                        > 0.5
                );
                Ok(())
            },
        )
        .await?;
        let reports = (0..20).map(
            |at| json!({"object_id": format!("192.0.2.{at}"), "agent_id": "a", "verdict": "SLOW"}),
        );
        let (reports, api) = (reports.collect(), new.api().await?);
        let answer = api
            .request(Method::POST, "/v1/reports", Some(&reports))
            .await?;
        let accepted = states(app, &new).await?.len();
        ensure!(
            answer.status == 503 && answer.body["accepted"] == accepted && accepted > 0,
            "{answer:?}"
        );

        old.terminate().await?;
        fs::write(
            app.folder().join("old.toml"),
            format!("# The same rules.\n{appended}"),
        )?;
        old.restart().await?;
        old.ready().await?;
        until(
            "equal rules",
            TIMEOUT,
            async || get(&new, "cluster").await,
            |all| all["other_rules"] == json!([]),
        )
        .await?;
        call(&new, Method::POST, "reports", reports).await?;
        ensure!(states(app, &new).await?.len() == 20);
        Ok(())
    })
    .await
}
