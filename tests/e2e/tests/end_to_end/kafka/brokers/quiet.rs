//! Tests an application that was quiet for so long that Kafka has forgotten its transactional ids.

use anyhow::{Result, ensure};
use e2e::{Api, Application, TIMEOUT, run_test_with, until};
use test_servers::{Kafka, KafkaOptions};

use crate::{
    failover::cluster::{shared, two},
    failover::rounds::{applied, exactly, flip},
};

/// Waits until the broker knows no transactional id of the application.
async fn forgotten(kafka: &Kafka, app: &Application) -> Result<()> {
    let list = async || {
        let mut command = kafka.tool("org.apache.kafka.tools.TransactionsCommand");
        command.args(["--bootstrap-server", kafka.bootstrap(), "list"]);
        let output = tokio::process::Command::from(command).output().await?;
        ensure!(output.status.success(), "{output:?}");
        Ok(String::from_utf8(output.stdout)?)
    };
    until("all ids are forgotten", 2 * TIMEOUT, list, |ids| {
        !ids.contains(app.id())
    })
    .await?;
    Ok(())
}

/// Fails as soon as the instance is not ready.
async fn stays_ready(api: &Api) -> Result<()> {
    let look = async || Ok(api.cluster().await?.not_ready);
    let why = until("not ready", 3 * TIMEOUT, look, Option::is_some).await?;
    anyhow::bail!("not ready: {why:?}")
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_and_leader_go_on_when_kafka_has_forgotten_them() -> Result<()> {
    let properties = [
        ("transactional.id.expiration.ms", "3000"),
        (
            "transaction.remove.expired.transaction.cleanup.interval.ms",
            "500",
        ),
    ];
    let kafka = Kafka::start(KafkaOptions {
        properties: properties
            .map(|(name, value)| (name.into(), value.into()))
            .into(),
        ..KafkaOptions::default()
    })
    .await?;
    let registry = e2e::shared_servers().await?.registry_url();
    run_test_with(
        Application::at("quiet", kafka.bootstrap(), registry)?,
        async |app| {
            let (a, mut b) = two(app).await?;
            let (topics, api) = (app.topics()?, a.api().await?);
            forgotten(&kafka, app).await?;
            let before = a.log().text().len();
            let round = async |number| {
                flip(&topics, number).await?;
                applied(&api, number).await
            };
            tokio::select! {
                applied = round(1) => applied?,
                failed = stays_ready(&api) => failed?,
            }
            // Only checked between the join and the kill: a worker does end if its id expires while partitions move.
            for words in ["transaction aborted", "worker ended"] {
                ensure!(!a.log().text()[before..].contains(words), "{words}");
            }
            b.kill().await?;
            shared(&api, &[("a", 8)]).await?;
            round(2).await?;
            for whose in ["a worker's", "the leader's"] {
                let words = format!("{whose} transactional id expired");
                ensure!(a.log().text().contains(&words), "{words}");
            }
            exactly(app, 2).await
        },
    )
    .await
}
