//! Tests reports topics that have the timestamps of their producers when the service starts.

use anyhow::{Context as _, Result, ensure};
use e2e::{Application, TIMEOUT, eventually, run_test, run_test_with, until};
use rdkafka::admin::{AdminOptions, ResourceSpecifier};
use reqwest::Method;
use serde_json::Value;
use test_servers::Kafka;

use super::{admin, allow, not_ready, own_kafka, settings::kafka_with_policy};

const TIMESTAMP_TYPE: &str = "message.timestamp.type";
const RETENTION: (&str, &str) = ("retention.ms", "123456789");

/// The value of a setting of the reports topic.
async fn setting(app: &Application, key: &str) -> Result<String> {
    let reports = app.names().reports;
    let (admin, topic) = (admin(app)?, ResourceSpecifier::Topic(&reports));
    let mut found = admin
        .describe_configs([&topic], &AdminOptions::new())
        .await?;
    let settings = found.pop().context("no response")??;
    let value = settings.get(key).and_then(|entry| entry.value.clone());
    value.context("no such setting")
}

async fn has_setting(app: &Application, (key, expected): (&str, &str)) -> Result<()> {
    let look = async || setting(app, key).await;
    until(key, TIMEOUT, look, |value| value == expected).await?;
    Ok(())
}

async fn create_reports_as_an_operator(app: &Application) -> Result<()> {
    let (topics, reports) = (app.topics()?, app.names().reports);
    topics.create(&reports, 1).await?;
    topics.configure(&reports, &[RETENTION]).await?;
    has_setting(app, RETENTION).await
}

/// Runs the `kafka-configs` command in `advice`.
async fn follow(kafka: &Kafka, advice: &str) -> Result<()> {
    let line = advice.split('`').nth(1).context("no command")?;
    let mut command = kafka.tool("org.apache.kafka.tools.ConfigCommand");
    command.args(["--bootstrap-server", kafka.bootstrap()]);
    command.args(line.split(' ').skip(1));
    let output = tokio::process::Command::from(command).output().await?;
    ensure!(output.status.success(), "{line}: {output:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_existing_topic_gets_the_brokers_timestamps_and_keeps_its_settings() -> Result<()> {
    run_test("timestamps", async |app| {
        create_reports_as_an_operator(app).await?;
        let service = app.state_service("a", &[])?;
        service.ready().await?;
        has_setting(app, (TIMESTAMP_TYPE, "LogAppendTime")).await?;
        has_setting(app, RETENTION).await?;
        // The shared Kafka has one broker, so one replica is no reason for a warning.
        ensure!(service.log().lines_with("add replicas").is_empty());

        let removed = [(TIMESTAMP_TYPE, "CreateTime")];
        app.topics()?
            .configure(&app.names().reports, &removed)
            .await?;
        let look = async || Ok(service.log().lines_with("and now has it").len());
        until("it is restored", 2 * TIMEOUT, look, |count| *count == 2).await?;
        has_setting(app, (TIMESTAMP_TYPE, "LogAppendTime")).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn without_the_permission_the_service_runs_and_warns_with_the_command() -> Result<()> {
    let authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    let settings = [
        ("authorizer.class.name", authorizer),
        ("allow.everyone.if.no.acl.found", "true"),
    ];
    let (kafka, app) = own_kafka("timestamps-acl", 1, &settings).await?;
    run_test_with(app, async |app| {
        create_reports_as_an_operator(app).await?;
        let reports = app.names().reports;
        // With its first ACL, a topic allows nothing else.
        let grant = async |operations: &str| {
            let options = format!("--operation {operations} --topic {reports}");
            allow(&kafka, "User:ANONYMOUS", &options).await
        };
        grant("Read --operation Write").await?;
        let mut service = app.state_service("a", &[])?;
        let api = service.api().await?;
        not_ready(&api, &["--operation DescribeConfigs", &reports]).await?;
        grant("DescribeConfigs").await?;
        service.ready().await?;
        let advice = eventually("the watchdog has the command", TIMEOUT, async || {
            let agents: Value = api.request(Method::GET, "/v1/agents", None).await?.json()?;
            let mut all = agents["alerting"]["problems"]
                .as_array()
                .into_iter()
                .flatten();
            let problem = all.find(|one| one["reason"] == "topic_setting");
            Ok(problem.context("no problem")?["detail"].to_string())
        })
        .await?;
        ensure!(!service.log().lines_with("kafka-configs").is_empty());

        // The test has the same user as the service, so the service must not run while that user may change the topic.
        service.kill().await?;
        grant("AlterConfigs").await?;
        follow(&kafka, &advice).await?;
        has_setting(app, (TIMESTAMP_TYPE, "LogAppendTime")).await?;
        service.restart().await?;
        service.ready().await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_lacks_the_setting_is_used_with_a_warning() -> Result<()> {
    let (_kafka, app) = kafka_with_policy("managed").await?;
    run_test_with(app, async |app| {
        let service = app.state_service("a", &[("partitions", "1")])?;
        service.ready().await?;
        has_setting(app, (TIMESTAMP_TYPE, "CreateTime")).await?;
        let warnings = service.log().lines_with("an outage can change the states");
        ensure!(warnings.len() == 1, "{warnings:?}");
        Ok(())
    })
    .await
}
