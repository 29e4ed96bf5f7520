//! Tests mutes in a cluster.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use common::{
    now_ms,
    schema::SiteAttackVerdict::{Clear, UnderAttack},
};
use e2e::{Application, Service, TIMEOUT, api::client_builder, run_test, until};
use reqwest::Method;
use serde_json::{Value, json};

use crate::report;

async fn call(service: &Service, method: Method, path: &str, body: Value) -> Result<Value> {
    let request = client_builder()
        .build()?
        .request(method, service.url().await? + path);
    let request = if body.is_null() {
        request
    } else {
        request.json(&body)
    };
    Ok(request.send().await?.error_for_status()?.json().await?)
}

async fn wait_for_alarms(service: &Service, expected: u64, limit: Duration) -> Result<()> {
    let look = async || call(service, Method::GET, "/v1/summary", Value::Null).await;
    let has = |summary: &Value| summary["verdicts"][1]["objects"] == expected;
    until(&format!("{expected} alarms"), limit, look, has)
        .await
        .map(drop)
}

async fn audit(app: &Application, arguments: &[&str]) -> Result<String> {
    let (code, said) = app.command("state-service", arguments).await?;
    ensure!(code == Some(0), "{said}");
    Ok(said)
}

/// `MUTED_OBJECTS=100000` with optimised programs measures how long a mute takes.
#[tokio::test(flavor = "multi_thread")]
async fn a_mute_ends_alarms_everywhere_and_survives_a_kill_and_a_restore() -> Result<()> {
    run_test("mutes", async |app| {
        let objects: u64 = std::env::var("MUTED_OBJECTS").map_or(Ok(2_000), |text| text.parse())?;
        let flags = [("partitions", "4"), ("freshness", "1h"), ("votes-for", "UNDER_ATTACK=2"), ("restart-grace", "1s")];
        let (mut a, mut b) = (app.state_service("a", &flags)?, app.state_service("b", &flags)?);
        tokio::try_join!(a.ready(), b.ready())?;
        let votes = [("noisy", "UNDER_ATTACK"), ("edge-1", "UNDER_ATTACK"), ("edge-2", "CLEAR")];
        for (agent, verdict) in votes {
            for first in (0..objects).step_by(2_000) {
                let of = |number| json!({"object_id": format!("site-{number}.example"), "agent_id": agent, "verdict": verdict});
                call(&a, Method::POST, "/v1/reports", (first..first + 2_000).map(of).collect()).await?;
            }
        }
        wait_for_alarms(&b, objects, 5 * TIMEOUT).await?;

        let began = Instant::now();
        let muted = call(&a, Method::PUT, "/v1/agents/noisy/mute?wait=30s", json!({"note": "broken"})).await?;
        ensure!(muted["applied"] == true, "{muted}");
        wait_for_alarms(&b, 0, TIMEOUT).await?;
        println!("the mute has ended {objects} alarms in {:?}", began.elapsed());

        // The third instance has only the changelog.
        tokio::try_join!(a.kill(), b.kill())?;
        let c = app.state_service("c", &flags)?;
        c.ready().await?;
        let topics = app.topics()?;
        for agent in ["noisy", "edge-1"] {
            topics.report(&report("new.example", agent, UnderAttack, 1)).await?;
        }
        let look = async || call(&c, Method::GET, "/v1/agents", Value::Null).await;
        let has_all = |all: &Value| all["agents"][0]["fresh_votes"] == objects + 1;
        let all = until("the votes are counted", 5 * TIMEOUT, look, has_all).await?;
        let noisy = &all["agents"][2];
        ensure!(noisy["muted_votes"] == objects + 1 && noisy["mute"]["note"] == "broken", "{all}");
        wait_for_alarms(&c, 0, TIMEOUT).await?;

        call(&c, Method::DELETE, "/v1/agents/noisy/mute?wait=30s", Value::Null).await?;
        // The end of a mute raises no ended alarm again: only the site that never had one is in alarm.
        wait_for_alarms(&c, 1, TIMEOUT).await?;
        let said = audit(app, &["verify"]).await?;
        ensure!(!said.contains("not checked"), "{said}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn audits_know_a_mute_whose_command_is_gone() -> Result<()> {
    run_test("old-mute", async |app| {
        let service = app.state_service("a", &[("partitions", "2"), ("quorum", "1")])?;
        service.ready().await?;
        let (topics, api) = (app.topics()?, service.api().await?);
        let topic = &topics.names().reports;
        // The audits go by the time in the command, which this one claims to be long ago.
        let encoder = topics.registry().encoder(topic, common::schema::MUTE_AGENT).await;
        let keys = (0..8).map(|number| format!("key-{number}"));
        for key in keys {
            let mute = json!({"key": key, "agent_id": "noisy", "operator": null, "note": null, "expires_at_ms": null, "issued_at_ms": now_ms() - 30 * 86_400_000});
            let value = encoder.encode(&serde_json::from_value::<common::schema::MuteAgent>(mute)?)?;
            topics.produce(topic, None, Some(key.as_bytes()), Some(&value)).await?;
        }
        let look = async || Ok(service.metrics().await?.sum("shared_state_records_processed_total", &[]));
        until("the mutes are applied", TIMEOUT, look, |records| *records >= 8.0).await?;
        topics.empty(topic).await?;

        for (agent, verdict) in [("noisy", UnderAttack), ("edge", Clear)] {
            topics.report(&report("shop.example", agent, verdict, 1)).await?;
        }
        let look = async || api.state("shop.example").await;
        until("the vote", TIMEOUT, look, |state| state.verdict == "CLEAR").await?;
        let compared: Value = serde_json::from_str(&audit(app, &["backtest", "--json"]).await?)?;
        ensure!(compared["troubles"] == json!([]), "{compared}");
        Ok(())
    })
    .await
}
