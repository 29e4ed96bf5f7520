//! Tests brokers whose settings matter: a policy for new topics, one replica in sync, and a short memory for producers.

use std::process::Command;

use anyhow::{Result, ensure};
use common::schema::STATE;
use e2e::{Application, TIMEOUT, published, require, run_test_with, until};
use test_servers::{Files, Kafka, KafkaOptions, MailCatcher, MailOptions};

use super::{ROUTES, not_ready, own_kafka};

/// Starts a broker with the rules in `Policy.java`.
pub(crate) async fn kafka_with_policy(name: &str) -> Result<(Kafka, Application)> {
    let (jars, classes) = (Files::fetch().await?.class_path, tempfile::tempdir()?);
    let source = classes.path().join("Policy.java");
    std::fs::write(&source, include_str!("Policy.java"))?;
    require(&["javac", "-version"], "default-jdk-headless")?;
    let compiled = Command::new("javac")
        .args(["-proc:none", "-cp", &jars])
        .arg(source)
        .output()?;
    ensure!(compiled.status.success(), "{compiled:?}");
    let path = format!("{jars}:{}", classes.path().display());
    let jvm = [
        "-Xmx512m",
        "-XX:TieredStopAtLevel=1",
        "-cp",
        &path,
        "Policy",
    ];
    let kafka = Kafka::start(KafkaOptions {
        jvm: Some(jvm.map(Into::into).into()),
        ..KafkaOptions::default()
    })
    .await?;
    let registry = e2e::shared_servers().await?.registry_url();
    let app = Application::at(name, kafka.bootstrap(), registry)?;
    Ok((kafka, app))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_does_without_the_settings_that_a_policy_refuses() -> Result<()> {
    let (_kafka, app) = kafka_with_policy("policy").await?;
    run_test_with(app, async |app| {
        let optional = ["segment.bytes", "delete.retention.ms", "max.message.bytes"];
        for (id, expected) in [("policy", [true, false, false]), ("strict", [true; 3])] {
            let service = app.state_service(id, &[("application-id", id), ("partitions", "1")])?;
            service.ready().await?;
            let warnings = service.log().lines_with("ask the platform team").concat();
            ensure!(
                optional.map(|key| warnings.contains(key)) == expected,
                "{warnings}"
            );
        }
        let service = app.state_service("a", &[("application-id", "forbidden")])?;
        let why = not_ready(&service.api().await?, &["cannot create topic"]).await?;
        ensure!(why.ends_with("ask the platform team"), "{why}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn three_replicas_need_two_in_sync() -> Result<()> {
    let (_kafka, app) = own_kafka("in-sync", 3, &[("min.insync.replicas", "1")]).await?;
    run_test_with(app, async |app| {
        let mut service = app.state_service("a", &[("partitions", "1")])?;
        service.ready().await?;
        // Only the topic that an operator has changed gets a warning, because all others were created with 2.
        let states = app.names().states;
        let settings = [("cleanup.policy", "compact"), ("min.insync.replicas", "1")];
        app.topics()?.configure(&states, &settings).await?;
        ensure!(service.terminate().await? == 0);
        service.restart().await?;
        service.ready().await?;
        let warnings = service.log().lines_with("min.insync.replicas=1");
        ensure!(
            warnings.len() == 1 && warnings[0].contains(&states),
            "{warnings:?}"
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_notifier_goes_on_when_kafka_has_forgotten_its_producer() -> Result<()> {
    let settings = [
        ("transactional.id.expiration.ms", "2000"),
        (
            "transaction.remove.expired.transaction.cleanup.interval.ms",
            "200",
        ),
    ];
    let (_kafka, app) = own_kafka("forgotten", 1, &settings).await?;
    run_test_with(app, async |app| {
        let (topics, states) = (app.topics()?, app.names().states);
        topics.create(&states, 1).await?;
        let encoder = topics.registry().encoder(&states, STATE).await;
        let catcher = MailCatcher::start(MailOptions::default()).await?;
        let notifier = app.notifier("n", &format!("smtp://{}", catcher.address()), ROUTES, &[])?;
        notifier.ready().await?;
        let url = format!("{}/readyz", notifier.url().await?);
        for (earlier, id) in ["a.example.com", "b.example.com"].into_iter().enumerate() {
            // The broker writes a tombstone when it forgets a transactional id.
            let forgotten = async || {
                let records = topics.read("__transaction_state").await?;
                Ok(records.last().is_some_and(|record| record.value.is_none()))
            };
            until("the id is forgotten", TIMEOUT, forgotten, |is| *is).await?;
            let value = encoder.encode(&published(id, "UNDER_ATTACK", None))?;
            topics
                .produce(&states, None, Some(id.as_bytes()), Some(&value))
                .await?;
            let mails = catcher.wait_for_count(earlier + 1, TIMEOUT).await?;
            ensure!(mails[earlier].subject().contains(id), "a mail was repeated");
            reqwest::get(&url).await?.error_for_status()?;
        }
        let log = notifier.log();
        ensure!(log.lines_with("transactional id expired").len() >= 2);
        ensure!(log.lines_with("is interrupted").is_empty());
        Ok(())
    })
    .await
}
