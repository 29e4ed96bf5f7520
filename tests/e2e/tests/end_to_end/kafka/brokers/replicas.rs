//! Tests the number of replicas on three brokers that have Kafka's default of one.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use e2e::{Application, Service, TIMEOUT, run_test_with, until};
use rdkafka::metadata::MetadataTopic;
use reqwest::Method;
use serde_json::Value;
use test_servers::{MailCatcher, MailOptions};

use super::{ROUTES, admin, own_kafka};

const KAFKA_DEFAULTS: [(&str, &str); 2] = [
    ("default.replication.factor", "1"),
    ("min.insync.replicas", "1"),
];

/// The numbers of replicas that occur in the topics of the application `id`.
fn replicas(app: &Application, id: &str) -> Result<BTreeSet<usize>> {
    let metadata = admin(app)?.inner().fetch_metadata(None, TIMEOUT)?;
    let topics = metadata.topics().iter();
    let own = topics.filter(|topic| topic.name().starts_with(&format!("{id}.")));
    let partitions = own.flat_map(MetadataTopic::partitions);
    Ok(partitions.map(|one| one.replicas().len()).collect())
}

async fn start(app: &Application, id: &str, replication: &str) -> Result<Service> {
    let flags = [
        ("application-id", id),
        ("partitions", "1"),
        ("replication-factor", replication),
    ];
    let service = app.state_service(id, &flags)?;
    service.ready().await?;
    Ok(service)
}

async fn has_few_replicas(service: &Service) -> Result<bool> {
    let api = service.api().await?;
    let agents: Value = api.request(Method::GET, "/v1/agents", None).await?.json()?;
    Ok(agents["alerting"].to_string().contains("few_replicas"))
}

// This is a single test, because three brokers take long to start.
#[tokio::test(flavor = "multi_thread")]
async fn new_topics_get_three_replicas_and_old_ones_a_warning() -> Result<()> {
    let (kafka, app) = own_kafka("replicas", 3, &KAFKA_DEFAULTS).await?;
    run_test_with(app, async |app| {
        let mut explicit = start(app, "old", "1").await?;
        ensure!(replicas(app, "old")? == [1].into());
        ensure!(!has_few_replicas(&explicit).await?);
        explicit.terminate().await?;
        the_watchdog_warns(app).await?;

        kafka.stop_broker(2).await?;
        let brokers = async || {
            let metadata = admin(app)?.inner().fetch_metadata(None, TIMEOUT)?;
            Ok(metadata.brokers().len())
        };
        until("a broker is down", TIMEOUT, brokers, |count| *count == 2).await?;
        let service = start(app, "new", "-1").await?;
        ensure!(replicas(app, "new")? == [3].into());
        ensure!(!has_few_replicas(&service).await?);
        ensure!(service.log().lines_with("min.insync.replicas").is_empty());
        Ok(())
    })
    .await
}

/// Runs the application `old`, whose topics have one replica, with the default settings.
async fn the_watchdog_warns(app: &Application) -> Result<()> {
    let mut service = start(app, "old", "-1").await?;
    let catcher = MailCatcher::start(MailOptions::default()).await?;
    let smtp = format!("smtp://{}", catcher.address());
    let url = service.url().await?;
    let flags = [
        ("application-id", "old"),
        ("service-url", url.as_str()),
        ("outage-after", "15s"),
    ];
    let mut notifier = app.notifier("n", &smtp, ROUTES, &flags)?;
    let warning = catcher.wait_for(|mail| mail.subject() == "TOO FEW REPLICAS old", TIMEOUT);
    let text = warning.await?.text();
    ensure!(text.contains("changelog"), "{text}");
    ensure!(replicas(app, "old.notifier")? == [3].into());
    notifier.terminate().await?;
    service.terminate().await.map(drop)
}
