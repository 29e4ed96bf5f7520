//! Tests reports about checks by HTTP and by Kafka, and the removal of idle objects.

use anyhow::{Result, ensure};
use common::{
    now_ms,
    schema::{CheckCodec, SITE_ATTACK_REPORT},
};
use e2e::{Api, TIMEOUT, run_test, until};
use reqwest::Method;
use serde_json::{Value, json};

const SITE: &str = "shop.example.com";

async fn get(api: &Api, path: &str) -> Result<Value> {
    api.request(Method::GET, path, None).await?.json()
}

#[tokio::test(flavor = "multi_thread")]
async fn checks_count_by_http_and_by_kafka_and_verify_agrees() -> Result<()> {
    run_test("checks", async |app| {
        let service = app.state_service("a", &[("freshness", "1s"), ("incident-ends-after", "1s"), ("forget-after", "1s")])?;
        service.ready().await?;
        let (api, topics) = (service.api().await?, app.topics()?);
        let path = format!("/v1/objects/{SITE}/reports");
        let post = async |report: Value| api.request(Method::POST, &format!("{path}?wait=30s"), Some(&report)).await;
        let flood = |verdict| json!({"agent_id": "a", "verdict": verdict, "check_id": "flood", "valid_until_ms": now_ms() + 3_600_000});
        ensure!(post(flood("UNDER_ATTACK")).await?.status.is_success());
        let logins = json!({"agent_id": "a", "verdict": "CLEAR", "check_id": "logins"});
        ensure!(post(logins).await?.status.is_success());
        let backwards = post(json!({"agent_id": "a", "verdict": "CLEAR", "valid_until_ms": now_ms() - 60_000})).await?;
        ensure!(backwards.status == 422, "{backwards:?}");

        // An agent that writes to Kafka adds the fields to its own version of the schema.
        let topic = &topics.names().reports;
        let encoder = topics.registry().encoder(topic, CheckCodec::new(SITE_ATTACK_REPORT)?.schema()).await;
        let ban = json!({
            "object_id": SITE, "agent_id": "b", "verdict": "UNDER_ATTACK", "observed_at_ms": now_ms(), "sequence": 1,
            "attack_kind": null, "requests_per_second": null, "detail": null,
            "check_id": null, "began_at_ms": null, "valid_until_ms": now_ms() + 3_600_000,
        });
        topics.produce(topic, None, Some(SITE.as_bytes()), Some(&encoder.encode(&ban)?)).await?;
        let open = |reports: &Value| reports[0]["checks"].as_array().map(Vec::len) == Some(1) && reports[1]["checks"][0]["open"] == true;
        let reports = until("only the open checks are left", TIMEOUT, async || get(&api, &path).await, open).await?;
        ensure!(reports[0]["checks"][0]["check_id"] == "flood", "{reports}");
        ensure!(api.state(SITE).await?.verdict == "UNDER_ATTACK");

        // `verify` needs the reports from before its beginning, which are older than the freshness by then.
        let other = json!({"agent_id": "a", "verdict": "CLEAR"});
        api.request(Method::POST, "/v1/objects/other/reports?wait=30s", Some(&other)).await?;
        until("the idle object is forgotten", TIMEOUT, async || api.get("other").await, Option::is_none).await?;
        let since = now_ms().to_string();
        for end in [flood("CLEAR"), json!({"agent_id": "b", "verdict": "CLEAR"})] {
            let mut end = end;
            end["valid_until_ms"] = (now_ms() + 2_000).into();
            ensure!(post(end).await?.status.is_success());
        }
        until("the site is forgotten", TIMEOUT, async || api.get(SITE).await, Option::is_none).await?;
        for since in ["1h", &since] {
            let flags = ["verify", "--since", since, "--tolerance=1s", "--max-skew=100ms"];
            let (code, output) = app.command("state-service", &flags).await?;
            ensure!(code == Some(0) && output.contains("Differences: 0") && !output.contains("Not checked"), "{output}");
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_objects_are_named_and_then_forgotten() -> Result<()> {
    const OBJECTS: usize = 10_000;
    run_test("idle", async |app| {
        let mut before = app.state_service("a", &[("freshness", "1s")])?;
        before.ready().await?;
        let api = before.api().await?;
        let report = |number| json!({"object_id": format!("pr-{number}"), "agent_id": "a", "verdict": "CLEAR"});
        let reports = Value::from_iter((0..OBJECTS).map(report));
        let answer = api.request(Method::POST, "/v1/reports", Some(&reports)).await?;
        ensure!(answer.status.is_success(), "{answer:?}");
        let summary = async || get(&api, "/v1/summary").await;
        until("all objects are idle", TIMEOUT, summary, |summary| summary["idle"] == OBJECTS).await?;
        let log = async || Ok(before.log().text());
        until("the log advises the setting", TIMEOUT, log, |log| log.contains("set --forget-after")).await?;
        before.terminate().await?;

        let after = app.state_service("a", &[("freshness", "1s"), ("forget-after", "1s")])?;
        after.ready().await?;
        let api = after.api().await?;
        let summary = async || get(&api, "/v1/summary").await;
        until("all objects are forgotten", TIMEOUT, summary, |summary| summary["objects"] == 0).await?;
        let states = app.topics()?.states().await?;
        ensure!(states.iter().filter(|(_, state)| state.is_none()).count() == OBJECTS);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn only_checks_are_refused_if_the_registry_refuses_their_schema() -> Result<()> {
    run_test("refused", async |app| {
        let topics = app.topics()?;
        let (topic, name) = (
            CheckCodec::subject_topic(&topics.names().reports),
            "sharedstate.siteattack.SiteAttackReport",
        );
        let other =
            json!({"type": "record", "name": name, "fields": [{"name": "other", "type": "int"}]});
        topics
            .registry()
            .register(&topic, &other.to_string())
            .await?;
        let setting =
            reqwest::Client::new().put(format!("{}/config/{topic}-{name}", app.registry_url()));
        setting
            .json(&json!({"compatibility": "BACKWARD"}))
            .send()
            .await?
            .error_for_status()?;

        let service = app.state_service("a", &[("quorum", "1")])?;
        service.ready().await?;
        let api = service.api().await?;
        let report = json!({"agent_id": "a", "verdict": "UNDER_ATTACK", "check_id": "flood"});
        let path = format!("/v1/objects/{SITE}/reports?wait=30s");
        let answer = api.request(Method::POST, &path, Some(&report)).await?;
        ensure!(
            answer.status == 503 && answer.body["detail"].to_string().contains("check_id"),
            "{answer:?}"
        );
        let report = json!({"agent_id": "a", "verdict": "UNDER_ATTACK"});
        api.request(Method::POST, &path, Some(&report)).await?;
        ensure!(api.state(SITE).await?.verdict == "UNDER_ATTACK");
        ensure!(
            service
                .log()
                .text()
                .contains("until this schema is registered")
        );
        Ok(())
    })
    .await
}
