//! Tests missing permissions, and topics that an operator changes or deletes while the service is running. The service
//! must say what is wrong and what to do, and continue when it is repaired.

mod archive;
mod logins;
pub(crate) mod settings;

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use common::schema::SiteAttackVerdict::{Clear, UnderAttack};
use e2e::{Api, Application, TIMEOUT, eventually, run_test, run_test_with, until};
use rdkafka::{
    ClientConfig, Offset, TopicPartitionList,
    admin::{AdminClient, AdminOptions},
    client::DefaultClientContext,
    producer::Producer as _,
};
use reqwest::{Method, StatusCode};
use test_servers::{Kafka, KafkaOptions};

use crate::{
    failover::changelog::transaction, failover::stores::CALL, kafka::misconfiguration::reset,
    report,
};

mod distance;
mod input;
pub(crate) mod position;
mod quiet;
mod replicas;
mod timestamps;

const SITE: &str = "shop.example.com";
/// Names of two metrics: the number of reports that were deleted before they were read, and of those not read yet.
const DELETED: &str = "shared_state_deleted_records_total";
const WAITING: &str = "shared_state_source_lag_records";

const ROUTES: &str = "[[routes]]\nname = \"all\"\nrecipients = [\"ops@example.com\"]";

/// Starts brokers with these settings, and creates an application that uses them.
pub(crate) async fn own_kafka(
    name: &str,
    brokers: usize,
    settings: &[(&str, &str)],
) -> Result<(Kafka, Application)> {
    let properties = settings
        .iter()
        .map(|&(key, value)| (key.into(), value.into()));
    let kafka = Kafka::start(KafkaOptions {
        brokers,
        properties: properties.collect(),
        ..KafkaOptions::default()
    })
    .await?;
    let servers = e2e::shared_servers().await?;
    let app = Application::at(name, kafka.bootstrap(), servers.registry_url())?;
    Ok((kafka, app))
}

/// A client for administrative requests.
pub(crate) fn admin(app: &Application) -> Result<AdminClient<DefaultClientContext>> {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", app.bootstrap());
    Ok(config.create()?)
}

/// Waits until `/readyz` says that the service is not ready, with a reason that contains all of `words`. Returns the
/// reason.
pub(crate) async fn not_ready(api: &Api, words: &[&str]) -> Result<String> {
    not_ready_within(TIMEOUT, api, words).await
}

async fn not_ready_within(patience: Duration, api: &Api, words: &[&str]) -> Result<String> {
    let look = async || {
        let answer = api.request(Method::GET, "/readyz", None).await?;
        let detail = answer.body["detail"].as_str().unwrap_or_default();
        Ok((answer.status, detail.to_owned()))
    };
    let named = until("not ready, and why", patience, look, |(status, detail)| {
        *status == StatusCode::SERVICE_UNAVAILABLE && words.iter().all(|word| detail.contains(word))
    });
    Ok(named.await?.1)
}

/// Gives a user a permission, with `kafka-acls --add` and these options.
pub(crate) async fn allow(kafka: &Kafka, user: &str, options: &str) -> Result<()> {
    let mut command = kafka.tool("org.apache.kafka.tools.AclCommand");
    command
        .args(["--bootstrap-server", kafka.bootstrap(), "--add", "--force"])
        .args(["--allow-principal", user])
        .args(options.split(' '));
    let output = tokio::process::Command::from(command).output().await?;
    if !output.status.success() {
        bail!("kafka-acls {options}: {output:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_permissions_are_named_together_and_granted_while_it_waits() -> Result<()> {
    // With these settings, all users may use a resource until a first ACL exists for it. Then only the users in its
    // ACLs may use it.
    let properties = [
        (
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        ),
        ("allow.everyone.if.no.acl.found", "true"),
    ];
    let (kafka, app) = own_kafka("acls", 1, &properties).await?;
    run_test_with(app, async |app| {
        let id = app.id();
        let others = [
            format!(
                "--operation Read --topic {id}.dead-letters --topic {id}.incidents --group {id}"
            ),
            format!("--operation Write --transactional-id {id}- --resource-pattern-type prefixed"),
        ];
        for options in &others {
            allow(&kafka, "User:somebody-else", options).await?;
        }
        let mut service = app.state_service("a", &[("quorum", "1")])?;
        let api = service.api().await?;
        let advice = not_ready(
            &api,
            &[
                &format!("--operation Create --operation Write --topic {id}.dead-letters"),
                &format!("--operation Read --group {id}"),
                &format!(
                    "--operation Write --transactional-id {id}- --resource-pattern-type prefixed"
                ),
            ],
        )
        .await?;

        // Follow the advice of the service literally. The service must then start.
        let (_, options) = advice.split_once("--add with ").context("no advice")?;
        let (options, _) = options.split_once(" (").unwrap_or((options, ""));
        for options in options.split(", and with ") {
            allow(&kafka, "User:ANONYMOUS", options).await?;
        }
        service.ready().await?;
        app.topics()?
            .report(&report(SITE, "waf-1", UnderAttack, 1))
            .await?;
        site_is(&api, "UNDER_ATTACK").await?;

        // Installations of earlier releases lack the permission for the archive. They run without it.
        let refused = api.request(Method::GET, "/v1/incidents", None).await?;
        let advice = refused.body["detail"].as_str().unwrap_or_default();
        let options = advice.split('`').nth(1);
        allow(
            &kafka,
            "User:ANONYMOUS",
            options.with_context(|| format!("{refused:?}"))?,
        )
        .await?;
        service.restart().await?;
        service.ready().await?;
        let listed = service
            .api()
            .await?
            .request(Method::GET, "/v1/incidents", None)
            .await?;
        ensure!(
            listed.body["incidents"][0]["object_id"] == SITE,
            "{listed:?}"
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_topic_is_named_until_it_is_there_again() -> Result<()> {
    run_test("deleted", async |app| {
        let mut service = app.state_service("a", &[("quorum", "1")])?;
        service.ready().await?;
        let (topics, api) = (app.topics()?, service.api().await?);
        topics.report(&report(SITE, "waf-1", Clear, 1)).await?;
        site_is(&api, "CLEAR").await?;

        let states = &topics.names().states;
        let admin = admin(app)?;
        let deleted = admin.delete_topics(&[states], &AdminOptions::new()).await?;
        ensure!(deleted.iter().all(Result::is_ok), "{deleted:?}");
        topics
            .report(&report(SITE, "waf-1", UnderAttack, 2))
            .await?;
        not_ready(&api, &[&format!("deleted topics: {states}")]).await?;
        // The report was read, but cannot be committed.
        let look = async || Ok(service.metrics().await?.sum(WAITING, &[]));
        until("the report waits", TIMEOUT, look, |waiting| *waiting > 0.5).await?;

        service.restart().await?;
        service.ready().await?;
        let api = service.api().await?;
        site_is(&api, "UNDER_ATTACK").await?;

        // A new changelog would be empty. So the service must not create it until an operator runs `reset`.
        let changelog = &topics.names().changelog;
        let deleted = admin.delete_topics(&[changelog], &AdminOptions::new());
        let deleted = deleted.await?;
        ensure!(deleted.iter().all(Result::is_ok), "{deleted:?}");
        let advice = "reset --application-id";
        not_ready(&api, &[changelog, advice]).await?;
        service.restart().await?;
        let ended = async || service.ended()?.context("it runs");
        let code = eventually("it has ended", TIMEOUT, ended).await?;
        ensure!(code == 1, "exit code {code}");
        ensure!(
            service.log().text().contains(advice),
            "{}",
            service.end_of_log()
        );
        // If the instance was committing a tick, its transaction must time out first.
        let look = async || reset(app, "a", &["--execute"]).await;
        until("the reset works", 4 * TIMEOUT, look, |(code, _)| {
            *code == Some(0)
        })
        .await?;
        service.restart().await?;
        service.ready().await?;
        let api = service.api().await?;
        site_is(&api, "UNDER_ATTACK").await?;
        Ok(())
    })
    .await
}

/// Waits until the site has this verdict.
async fn site_is(api: &Api, verdict: &str) -> Result<()> {
    let look = async || Ok(api.get(SITE).await?.map(|state| state.verdict));
    let what = format!("{SITE} is {verdict}");
    until(&what, TIMEOUT, look, |found| {
        found.as_deref() == Some(verdict)
    })
    .await?;
    Ok(())
}

/// If an operator adds partitions to the reports topic, agents write to them too. The application keeps its number of
/// partitions until a repartition.
#[tokio::test(flavor = "multi_thread")]
async fn reports_on_added_partitions_count_once() -> Result<()> {
    run_test("grown", async |app| {
        let mut service = app.state_service("a", &[("quorum", "1"), ("partitions", "2")])?;
        service.ready().await?;
        let topics = app.topics()?;
        let reports = topics.names().reports.clone();
        topics.grow(&reports, 4).await?;
        let encoder = topics
            .registry()
            .encoder(&reports, common::schema::SITE_ATTACK_REPORT);
        let encoder = encoder.await;
        let send = async |partition, site: &str, sequence| {
            let value = encoder.encode(&report(site, "waf-1", Clear, sequence))?;
            let key = Some(site.as_bytes());
            topics
                .produce(&reports, Some(partition), key, Some(&value))
                .await
        };
        send(2, "a.example.com", 1).await?;
        send(3, "b.example.com", 1).await?;
        let look =
            async |service: &e2e::Service| Ok(service.api().await?.list("").await?.objects.len());
        until("both count", TIMEOUT, || look(&service), |n| *n == 2).await?;

        // After a restart, the service continues where it was, and operators can still write to each object.
        ensure!(service.terminate().await? == 0, "{}", service.end_of_log());
        send(2, "c.example.com", 1).await?;
        service.restart().await?;
        service.ready().await?;
        until("all count", TIMEOUT, || look(&service), |n| *n == 3).await?;
        let forwarded = service.metrics().await?;
        let forwarded = forwarded.sum("shared_state_misrouted_records_total", &[]);
        ensure!(
            (forwarded - 1.0).abs() < 0.5,
            "{forwarded} were forwarded again"
        );
        let api = service.api().await?;
        for site in ["a.example.com", "b.example.com", "c.example.com"] {
            let set = e2e::api::Set {
                verdict: "UNDER_ATTACK",
                ..Default::default()
            };
            api.set(site, &set).await?;
            ensure!(api.state(site).await?.verdict == "UNDER_ATTACK", "{site}");
        }

        // These steps of release 0.4 leave the state on its partitions, and fill the new states topic.
        ensure!(service.terminate().await? == 0, "{}", service.end_of_log());
        let (code, said) = reset(app, "a", &["--execute"]).await?;
        ensure!(
            code == Some(0) && said.contains("repartition --to 4"),
            "{said}"
        );
        let admin = admin(app)?;
        let states = &topics.names().states;
        let deleted = admin.delete_topics(&[states], &AdminOptions::new()).await?;
        ensure!(deleted.iter().all(Result::is_ok), "{deleted:?}");
        service.restart().await?;
        service.ready().await?;
        ensure!(service.api().await?.cluster().await?.partitions == 2);
        until("all count", TIMEOUT, || look(&service), |n| *n == 3).await?;
        let published = async || Ok(app.topics()?.states().await?.len());
        until("all are published", TIMEOUT, published, |n| *n == 3).await?;
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_that_retention_deleted_unread_are_counted() -> Result<()> {
    run_test("expired", async |app| {
        let mut service = app.state_service("a", &[("quorum", "1"), ("partitions", "1")])?;
        service.ready().await?;
        let topics = app.topics()?;
        // The service has read this partition to its end, although it has no records yet.
        ensure!(service.terminate().await? == 0, "{}", service.end_of_log());

        for sequence in 1..5 {
            topics
                .report(&report(SITE, "waf-1", UnderAttack, sequence))
                .await?;
        }
        // Delete these four reports, which the service has not read, as the retention of the topic would do.
        let reports = &topics.names().reports;
        let mut before = TopicPartitionList::new();
        before.add_partition_offset(reports, 0, Offset::Offset(4))?;
        admin(app)?
            .delete_records(&before, &AdminOptions::new())
            .await?;
        service.restart().await?;
        service.ready().await?;
        let look = async || {
            let metrics = service.metrics().await?;
            Ok([DELETED, WAITING].map(|name| metrics.sum(name, &[])))
        };
        until(
            "four were deleted, and none waits",
            TIMEOUT,
            look,
            |[deleted, waiting]| (deleted - 4.0).abs() < 0.5 && *waiting < 0.5,
        )
        .await?;
        ensure!(service.terminate().await? == 0, "{}", service.end_of_log());

        service.restart().await?;
        topics
            .report(&report(SITE, "waf-1", UnderAttack, 5))
            .await?;
        service.ready().await?;
        site_is(&service.api().await?, "UNDER_ATTACK").await?;
        let deleted = service.metrics().await?.sum(DELETED, &[]);
        ensure!(deleted < 0.5, "counted again: {deleted}");
        ensure!(service.terminate().await? == 0, "{}", service.end_of_log());

        // An open transaction holds the next report back.
        let _open = transaction(app, reports, 1)?;
        service.restart().await?;
        service.ready().await?;
        let look = async || Ok(service.metrics().await?.sum(WAITING, &[]));
        until("a report waits", TIMEOUT, look, |waiting| *waiting > 0.5).await?;
        Ok(())
    })
    .await
}

/// Kafka holds back all reports after the first one of an open transaction.
#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_that_holds_reports_back_is_named_until_it_ends() -> Result<()> {
    run_test("held-back", async |app| {
        let flags = [
            ("quorum", "1"),
            ("partitions", "1"),
            ("open-transaction-limit", "1s"),
        ];
        let service = app.state_service("a", &flags)?;
        service.ready().await?;
        let (topics, api) = (app.topics()?, service.api().await?);
        let open = transaction(app, &topics.names().reports, 1)?;
        topics.report(&report(SITE, "waf-1", Clear, 1)).await?;
        not_ready(&api, &["partition 0", "open transaction"]).await?;
        ensure!(api.get(SITE).await?.is_none(), "the report was read");

        open.abort_transaction(CALL)?;
        site_is(&api, "CLEAR").await?;
        service.ready().await
    })
    .await
}
