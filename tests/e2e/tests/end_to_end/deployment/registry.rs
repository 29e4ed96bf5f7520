//! Tests the real schema registry with the settings of `deploy/compose/servers.yaml`.

use anyhow::{Context as _, Result, ensure};
use e2e::{Application, TIMEOUT, api::client_builder, eventually, run_test, until};
use rdkafka::{
    ClientConfig, Offset, TopicPartitionList,
    consumer::{BaseConsumer, Consumer as _},
};
use serde_json::{Value, json};
use test_servers::Registry;

const SERVERS: &str = include_str!("../../../../../deploy/compose/servers.yaml");

/// The registry's variables in the installation.
fn installed_settings() -> Vec<(&'static str, &'static str)> {
    let lines = SERVERS.lines().map(str::trim);
    lines
        .filter(|line| line.starts_with("APICURIO_"))
        .filter_map(|line| line.split_once(": "))
        .map(|(name, value)| (name, value.trim_matches('"')))
        .collect()
}

fn journal(app: &Application) -> String {
    format!("{}.journal", app.id())
}

/// Only the broker, the names and the timeouts differ from the installation.
async fn start_registry(app: &Application) -> Result<Registry> {
    let journal = journal(app);
    let own = [
        ("APICURIO_KAFKASQL_BOOTSTRAP_SERVERS", app.bootstrap()),
        ("APICURIO_KAFKASQL_TOPIC", &journal),
        // Brokers allow no shorter session.
        ("APICURIO_KAFKASQL_CONSUMER_SESSION_TIMEOUT_MS", "6000"),
        ("APICURIO_KAFKASQL_CONSUMER_HEARTBEAT_INTERVAL_MS", "500"),
        ("APICURIO_KAFKASQL_CONSUMER_AUTO_COMMIT_INTERVAL_MS", "100"),
        ("APICURIO_KAFKASQL_CONSUMER_POLL_TIMEOUT", "200"),
    ];
    let all = installed_settings().into_iter().chain(own);
    Registry::start_with(
        all.map(|(name, value)| (name.into(), value.into()))
            .collect(),
    )
    .await
}

/// Registers an empty record with this name, and returns its id.
async fn register(registry: &Registry, name: &str) -> Result<u64> {
    let schema = json!({"type": "record", "name": name, "fields": []});
    let url = format!("{}/subjects/{name}/versions", registry.url());
    let request = client_builder().build()?.post(url);
    let request = request.json(&json!({"schema": schema.to_string()}));
    let response: Value = request.send().await?.error_for_status()?.json().await?;
    response["id"].as_u64().context("no id")
}

fn consumer(app: &Application, group: &str) -> Result<BaseConsumer> {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", app.bootstrap());
    Ok(config.set("group.id", group).create()?)
}

/// The id of the consumer group that reads the journal, while it has a member. The registry has further groups.
fn active_group(app: &Application) -> Result<Option<String>> {
    let all = consumer(app, "observer")?.fetch_group_list(None, TIMEOUT)?;
    for group in all.groups().iter().filter(|one| one.state() == "Stable") {
        let subscription = group.members().first().and_then(|one| one.metadata());
        if String::from_utf8_lossy(subscription.unwrap_or_default()).contains(&journal(app)) {
            return Ok(Some(group.name().to_owned()));
        }
    }
    Ok(None)
}

fn has_committed_its_journal(app: &Application) -> Result<bool> {
    let consumer = consumer(app, &active_group(app)?.context("no group")?)?;
    let (_, end) = consumer.fetch_watermarks(&journal(app), 0, TIMEOUT)?;
    let mut partitions = TopicPartitionList::new();
    partitions.add_partition(&journal(app), 0);
    let committed = consumer.committed_offsets(partitions, TIMEOUT)?;
    Ok(committed.elements()[0].offset() == Offset::Offset(end))
}

/// Suspends the registry until Kafka has removed it from its consumer group, and waits until it has joined again.
async fn pause_beyond_its_session(app: &Application, registry: &Registry) -> Result<()> {
    let group = async || active_group(app);
    registry.pause().await?;
    until("the session expires", TIMEOUT, group, Option::is_none).await?;
    registry.resume().await?;
    until("the registry rejoins", TIMEOUT, group, Option::is_some).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schema_that_is_registered_after_a_pause_keeps_its_id() -> Result<()> {
    run_test("registry-pause", async |app| {
        let registry = start_registry(app).await?;
        let first = async || register(&registry, "First").await;
        let first = eventually("the first schema is registered", TIMEOUT, first).await?;
        // If the registry never commits, the test continues, and shows the consequence.
        let is_committed = async || has_committed_its_journal(app);
        let committed = until("the offset is committed", TIMEOUT, is_committed, |is| *is).await;

        pause_beyond_its_session(app, &registry).await?;

        // At a start, the registry applies its journal once, and so numbers the schemas without gaps.
        let later = register(&registry, "Later").await?;
        ensure!(
            later == first + 1,
            "a restart would change the id {later} to {}",
            first + 1
        );
        committed.map(drop)
    })
    .await
}
