//! Tests registries that do not give lost ids out again, as Confluent's do not.

use anyhow::{Context as _, Result, ensure};
use common::{
    avro::wire,
    schema::{SITE_ATTACK_REPORT, SiteAttackVerdict::UnderAttack},
};
use e2e::{Application, MockRegistry, Service, TIMEOUT, eventually, run_test_with, until};
use reqwest::Method;
use serde_json::{Value, json};

use crate::report;

const FLAGS: [(&str, &str); 3] = [("quorum", "1"), ("freshness", "1h"), ("partitions", "2")];
/// The first id in Confluent Cloud.
const CLOUD: u32 = 100_001;
const LOSS: &str = "the registry has lost schemas";

async fn start_registry(name: &str, first_id: u32) -> Result<(MockRegistry, Application)> {
    let registry = MockRegistry::start(first_id).await?;
    let servers = e2e::shared_servers().await?;
    let app = Application::at(name, servers.bootstrap(), registry.url())?;
    Ok((registry, app))
}

/// Returns when the report by HTTP counts.
async fn attack(service: &Service, site: &str) -> Result<()> {
    let path = format!("/v1/objects/{site}/reports?wait=30s");
    let body = json!({"agent_id": "waf", "verdict": "UNDER_ATTACK"});
    let api = service.api().await?;
    let answer: Value = api
        .request(Method::POST, &path, Some(&body))
        .await?
        .json()?;
    ensure!(answer["applied"] == true, "{answer}");
    Ok(())
}

/// Starts an instance with an attack on `old.example`, and waits until the manifest has its schemas.
async fn start_with_attack(app: &Application) -> Result<Service> {
    let service = app.state_service("a", &FLAGS)?;
    service.ready().await?;
    attack(&service, "old.example").await?;
    let id = last_id(app, &app.names().reports, "old.example").await?;
    is_stored(app, id).await?;
    Ok(service)
}

async fn is_stored(app: &Application, id: u32) -> Result<()> {
    let topics = app.topics()?;
    eventually("the schema is stored", TIMEOUT, async || {
        let mut records = topics.read(&app.names().plans).await?.into_iter();
        let last = records.rfind(|record| record.key_text() == "manifest");
        let text = last.and_then(|one| one.value).unwrap_or_default();
        let manifest: Value = serde_json::from_slice(&text)?;
        ensure!(manifest["schemas"][id.to_string()].is_object());
        Ok(())
    })
    .await
}

/// The schema id of the last record about `site`.
async fn last_id(app: &Application, topic: &str, site: &str) -> Result<u32> {
    let mut records = app.topics()?.read(topic).await?.into_iter();
    let last = records.rfind(|record| record.key_text() == site);
    let value = last.and_then(|one| one.value).context("no record")?;
    Ok(wire::split(&value)?.0)
}

/// Can a new consumer read the last record about `site`? `name` is the end of the record's name.
async fn is_readable(app: &Application, topic: &str, site: &str, name: &str) -> Result<()> {
    let id = last_id(app, topic, site).await?;
    let schema = app.topics()?.registry().resolve(id).await?;
    ensure!(schema.name.ends_with(name), "{}", schema.name);
    Ok(())
}

/// Checks that new records have ids of the registry, and that old ones stay readable.
async fn has_moved(app: &Application, service: &Service) -> Result<()> {
    let names = app.names();
    eventually(
        "the old state is published again",
        2 * TIMEOUT,
        async || is_readable(app, &names.states, "old.example", "State").await,
    )
    .await?;
    attack(service, "new.example").await?;
    is_readable(app, &names.states, "new.example", "State").await?;
    is_readable(app, &names.reports, "new.example", "Report").await?;

    let api = service.api().await?;
    let path = "/v1/objects/old.example/reports";
    let stored: Value = api.request(Method::GET, path, None).await?.json()?;
    ensure!(stored[0]["report"]["verdict"] == "UNDER_ATTACK", "{stored}");
    ensure!(api.state("old.example").await?.version == 1);
    let (code, said) = app.command("state-service", &["verify"]).await?;
    ensure!(code != Some(1) && said.contains("Differences: 0"), "{said}");

    let log = service.log();
    ensure!(log.lines_with(LOSS).len() == 1, "{}", log.text());
    ensure!(log.lines_with("Kafka has lost records").is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_with_a_registry_that_counts_from_higher_ids_writes_only_those() -> Result<()> {
    let (registry, app) = start_registry("higher-ids", 1).await?;
    run_test_with(app, async |app| {
        let mut service = start_with_attack(app).await?;
        service.terminate().await?;
        registry.replace(CLOUD, []);
        service.restart().await?;
        service.ready().await?;
        attack(&service, "first.example").await?;
        is_readable(app, &app.names().states, "first.example", "State").await?;
        has_moved(app, &service).await?;
        ensure!(service.log().lines_with("registered again").is_empty());
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_service_follows_a_registry_that_counts_from_lower_ids() -> Result<()> {
    let (registry, app) = start_registry("lower-ids", CLOUD).await?;
    run_test_with(app, async |app| {
        let service = start_with_attack(app).await?;
        registry.replace(1, []);
        has_moved(app, &service).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_registry_with_the_same_high_ids_gets_them_back() -> Result<()> {
    let (registry, app) = start_registry("same-ids", CLOUD).await?;
    run_test_with(app, async |app| {
        let mut service = start_with_attack(app).await?;
        service.terminate().await?;
        registry.replace(CLOUD, []);
        service.restart().await?;
        service.ready().await?;
        has_moved(app, &service).await?;
        ensure!(app.topics()?.states_of("old.example").await?.len() == 1);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schema_that_was_deleted_on_purpose_causes_one_warning() -> Result<()> {
    let (registry, app) = start_registry("deleted", 1).await?;
    run_test_with(app, async |app| {
        let service = start_with_attack(app).await?;
        let topics = app.topics()?;
        let mut text: Value = serde_json::from_str(SITE_ATTACK_REPORT)?;
        text["owner"] = json!("an old agent");
        let own = topics
            .registry()
            .register_as("agent".to_owned(), &text.to_string())
            .await?;
        let id = own.id;
        let value =
            common::avro::Encoder::new(own).encode(&report("a.example", "x", UnderAttack, 1))?;
        let reports = app.names().reports;
        topics
            .produce(&reports, None, Some(b"a.example"), Some(&value))
            .await?;
        is_stored(app, id).await?;

        let client = e2e::api::client_builder().build()?;
        for query in ["", "?permanent=true"] {
            let url = format!("{}/subjects/agent{query}", registry.url());
            client.delete(url).send().await?.error_for_status()?;
        }
        let log = service.log();
        let settled = async || Ok(log.lines_with("does not give out these ids").len());
        until("it gives up the id", TIMEOUT, settled, |count| *count > 0).await?;
        let registrations = registry.registrations();
        // Each comparison looks up two ids, and the last of these three begins after two whole ones.
        let wanted = registry.lookups() + 5;
        let lookups = async || Ok(registry.lookups());
        until("further comparisons", 2 * TIMEOUT, lookups, |count| {
            *count >= wanted
        })
        .await?;
        ensure!(registry.registrations() == registrations);
        ensure!(log.lines_with("WARN").len() == 1, "{}", log.text());
        ensure!(log.lines_with(LOSS).len() == 1);
        Ok(())
    })
    .await
}
