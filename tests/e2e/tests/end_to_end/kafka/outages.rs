//! Tests outages of Kafka and of the schema registry. The service must wait, say why, and continue afterwards.

use std::time::Duration;

use anyhow::{Result, ensure};
use common::schema::SiteAttackVerdict::{Clear, UnderAttack};
use e2e::{Application, Browser, TIMEOUT, run_test, run_test_with, until};
use faults::{KafkaProxy, proxy::ApiKey};
use reqwest::{Method, StatusCode};
use test_servers::{Kafka, KafkaOptions, Registry};
use tokio::time::Instant;

use crate::{page::shows, report};

const SITE: &str = "shop.example.com";

#[tokio::test(flavor = "multi_thread")]
async fn without_a_registry_reports_wait_and_none_is_a_dead_letter() -> Result<()> {
    let servers = e2e::shared_servers().await?;
    let registry = Registry::start().await?;
    let app = Application::at("registry-away", servers.bootstrap(), registry.url())?;
    run_test_with(app, async |app| {
        let mut service = app.state_service("a", &[("quorum", "1")])?;
        service.ready().await?;
        // Register a second version of the report schema, which the service must look up when the first such report
        // comes.
        let topics = app.topics()?;
        let reports = topics.names().reports.clone();
        let other = common::schema::SITE_ATTACK_REPORT.replace(
            "\"fields\": [",
            "\"fields\": [{\"name\": \"region\", \"type\": \"string\", \"default\": \"\"},",
        );
        let schema = topics.registry().register(&reports, &other).await?;
        let same = topics
            .registry()
            .encoder(&reports, common::schema::SITE_ATTACK_REPORT)
            .await;
        let mut value = common::avro::wire::header(schema.id);
        value.push(0); // an empty region
        value.extend_from_slice(
            &same.encode(&report(SITE, "waf-1", Clear, 1))?[common::avro::wire::HEADER_LEN..],
        );

        registry.pause().await?;
        topics
            .produce(&reports, None, Some(SITE.as_bytes()), Some(&value))
            .await?;
        let look = async || Ok(service.log().lines_with("looking up a schema").len());
        until("it has been read and waits", TIMEOUT, look, |n| *n > 0).await?;
        let api = service.api().await?;
        ensure!(api.get(SITE).await?.is_none(), "nobody can know it yet");
        registry.resume().await?;
        let look = async || Ok(api.get(SITE).await?.map(|s| s.verdict));
        until("the report counts", TIMEOUT * 2, look, |v| {
            v.as_deref() == Some("CLEAR")
        })
        .await?;
        ensure!(topics.dead_letters().await?.is_empty());
        ensure!(service.terminate().await? == 0, "{}", service.end_of_log());
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn without_kafka_it_says_so_and_goes_on_when_it_is_back() -> Result<()> {
    let kafka = Kafka::start(KafkaOptions::default()).await?;
    let servers = e2e::shared_servers().await?;
    let app = Application::at("kafka-away", kafka.bootstrap(), servers.registry_url())?;
    run_test_with(app, async |app| {
        kafka.stop_broker(0).await?;
        let mut service = app.state_service("a", &[("quorum", "1")])?;
        let api = service.api().await?;
        says_why(&api).await?;
        kafka.start_broker(0).await?;
        service.ready().await?;
        let topics = app.topics()?;
        topics.report(&report(SITE, "waf-1", Clear, 1)).await?;
        let look = async || Ok(api.get(SITE).await?.map(|s| s.verdict));
        until("the report counts", TIMEOUT, look, |v| {
            v.as_deref() == Some("CLEAR")
        })
        .await?;

        let bank = "bank.example.com";
        topics
            .report(&report(bank, "waf-1", UnderAttack, 1))
            .await?;
        let look = async || Ok(api.get(bank).await?.map(|s| s.verdict));
        until("another site is attacked", TIMEOUT, look, |v| {
            v.as_deref() == Some("UNDER_ATTACK")
        })
        .await?;

        // This starts the consumer that follows the archive.
        api.request(Method::GET, "/v1/incidents", None).await?;

        // Stop the broker again, now while the service is running. Clients can still read the last known state with
        // `?stale`.
        kafka.stop_broker(0).await?;
        for spelling in [SITE.to_owned(), SITE.to_uppercase()] {
            let stale = format!("/v1/objects/{spelling}?stale=10m");
            let stale = api.request(Method::GET, &stale, None).await?;
            ensure!(stale.body["verdict"] == "CLEAR", "{stale:?}");
        }
        let counts = api.request(Method::GET, "/v1/summary?stale=10m", None);
        let counts = counts.await?;
        ensure!(counts.body["objects"] == 2, "{counts:?}");
        says_why(&api).await?;
        let look = async || api.request(Method::GET, "/v1/summary", None).await;
        until("current counts are refused", TIMEOUT, look, |answer| {
            let why = answer.body["detail"].as_str().unwrap_or_default();
            why.contains("Kafka does not confirm")
        })
        .await?;
        let browser = Browser::open(app, (1_200, 600), &[]).await?;
        browser.go(&service.url().await?).await?;
        shows(&browser, "#rows", bank).await?;
        shows(&browser, "#live", "NOT LIVE").await?;
        browser.close().await?;
        let warnings = service.log().lines_with("cannot read the topic").len();
        ensure!(warnings < 100, "{warnings} warnings flood the log");

        kafka.start_broker(0).await?;
        service.ready().await?;
        topics
            .report(&report("news.example.com", "waf-1", Clear, 1))
            .await?;
        let look = async || Ok(api.get("news.example.com").await?.map(|s| s.verdict));
        until("it goes on", TIMEOUT * 2, look, |v| {
            v.as_deref() == Some("CLEAR")
        })
        .await?;
        ensure!(service.terminate().await? == 0, "{}", service.end_of_log());
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_reads_last_if_kafka_dies_while_a_commit_sends_its_offsets() -> Result<()> {
    /// Longer than the timeout of a hung call, and than `--stuck-after` below.
    const OUTAGE: Duration = Duration::from_secs(25);
    run_test("dies-in-commit", async |app| {
        let proxy = KafkaProxy::start(app.bootstrap()).await?;
        let flags = [
            ("quorum", "1"),
            ("freshness", "1h"),
            ("partitions", "1"),
            ("stuck-after", "15s"),
            ("bootstrap-servers", proxy.bootstrap()),
        ];
        let mut service = app.state_service("a", &flags)?;
        service.ready().await?;
        let topics = app.topics()?;
        let api = service.api().await?;
        let verdict = async || Ok(api.get(SITE).await?.map(|state| state.verdict));
        topics.report(&report(SITE, "waf-1", Clear, 1)).await?;
        until("the report counts", TIMEOUT, verdict, Option::is_some).await?;

        proxy.drop_answer(ApiKey::TxnOffsetCommit, u64::MAX);
        topics.report(&report(SITE, "waf-2", Clear, 1)).await?;
        let dropped = async || Ok(proxy.dropped());
        until("offsets are sent", TIMEOUT, dropped, |count| *count > 0).await?;
        proxy.cut().await;
        let began = Instant::now();
        let mut pace = tokio::time::interval(Duration::from_millis(500));
        while pace.tick().await - began < OUTAGE {
            let path = format!("/v1/objects/{SITE}?stale=10m");
            let stale = api.request(Method::GET, &path, None).await?;
            ensure!(stale.body["verdict"] == "CLEAR", "{stale:?}");
        }

        proxy.drop_answer(ApiKey::TxnOffsetCommit, 0);
        proxy.restore().await;
        for agent in ["waf-1", "waf-2"] {
            topics.report(&report(SITE, agent, UnderAttack, 2)).await?;
        }
        service.ready().await?;
        until("it goes on", 2 * TIMEOUT, verdict, |found| {
            found.as_deref() == Some("UNDER_ATTACK")
        })
        .await?;
        ensure!(service.terminate().await? == 0, "{}", service.end_of_log());
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_loss_of_a_leading_broker_of_three_loses_nothing() -> Result<()> {
    let kafka = Kafka::start(KafkaOptions {
        brokers: 3,
        ..KafkaOptions::default()
    })
    .await?;
    let servers = e2e::shared_servers().await?;
    let app = Application::at("broker-lost", kafka.bootstrap(), servers.registry_url())?;
    run_test_with(app, async |app| {
        let flags = [
            ("quorum", "1"),
            ("freshness", "1h"),
            ("partitions", "4"),
            ("replication-factor", "3"),
        ];
        let a = app.state_service("a", &flags)?;
        let b = app.state_service("b", &flags)?;
        a.ready().await?;
        b.ready().await?;
        let topics = app.topics()?;
        let api = a.api().await?;
        let sites: Vec<String> = (0..12)
            .map(|i| format!("site-{i:02}.example.com"))
            .collect();
        let mut lost = None;
        for round in 1..=6 {
            match round {
                // Kill the leader of the changelog's partition, because each commit needs it.
                2 | 4 => {
                    let leader = topics.leader(&topics.names().changelog, 0)?;
                    kafka.kill_broker(leader).await?;
                    lost = Some(leader);
                }
                3 | 5 => {
                    if let Some(lost) = lost.take() {
                        kafka.start_broker(lost).await?;
                    }
                }
                _ => {}
            }
            let verdict = if round % 2 == 0 { Clear } else { UnderAttack };
            for site in &sites {
                topics
                    .report(&report(site, "waf-1", verdict, round))
                    .await?;
            }
            let applied = async || {
                let objects = api.list("").await?.objects;
                Ok(objects.iter().filter(|o| o.version == round).count())
            };
            let what = format!("round {round} has been applied");
            until(&what, TIMEOUT * 3, applied, |n| *n == sites.len()).await?;
        }
        for site in &sites {
            let states = topics.states_of(site).await?;
            let versions: Vec<i64> = states.into_iter().flatten().map(|s| s.version).collect();
            ensure!(versions == [1, 2, 3, 4, 5, 6], "{site}: {versions:?}");
        }
        Ok(())
    })
    .await
}

/// Waits until `/readyz` says that the service is not ready because of Kafka.
async fn says_why(api: &e2e::Api) -> Result<()> {
    let look = async || api.request(Method::GET, "/readyz", None).await;
    until("not ready, and why", TIMEOUT, look, |answer| {
        let detail = answer.body["detail"].as_str().unwrap_or_default();
        answer.status == StatusCode::SERVICE_UNAVAILABLE && detail.contains("Kafka")
    })
    .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_is_not_as_it_must_be_is_a_clear_error() -> Result<()> {
    run_test("wrong-topic", async |app| {
        let mut first = app.state_service("a", &[("partitions", "4")])?;
        first.ready().await?;
        ensure!(first.terminate().await? == 0);
        // The reports topic exists already, so the application keeps its number of partitions, and the flag has no
        // effect.
        let mut second = app.state_service("b", &[("partitions", "6")])?;
        second.ready().await?;
        ensure!(second.api().await?.cluster().await?.partitions == 4);
        ensure!(second.terminate().await? == 0);

        // With one broker, Kafka refuses a second replica. The error must say so, and must not suggest missing
        // permissions.
        let topics = app.topics()?;
        let flags = [
            ("application-id", "two-replicas"),
            ("replication-factor", "2"),
        ];
        let waiting = app.state_service("c", &flags)?;
        let look = async || {
            Ok(waiting
                .log()
                .lines_with("fewer than 2 brokers are running")
                .len())
        };
        until("the log says why", TIMEOUT, look, |lines| *lines > 0).await?;
        ensure!(waiting.log().lines_with("kafka-acls").is_empty());

        // Nothing listens at the address of the registry. Health checks say so.
        let registry = "http://127.0.0.1:1";
        let flags = [
            ("application-id", "no-registry"),
            ("schema-registry-url", registry),
        ];
        let waiting = app.state_service("d", &flags)?;
        let api = waiting.api().await?;
        let look = async || api.request(Method::GET, "/readyz", None).await;
        until("/readyz says why", TIMEOUT, look, |answer| {
            let why = answer.body.to_string();
            why.contains("waiting for the schema registry: ") && why.contains(registry)
        })
        .await?;

        // An operator has added partitions to all topics.
        let names = topics.names();
        for topic in [&names.reports, &names.changelog, &names.states] {
            topics.grow(topic, 6).await?;
        }
        second.restart().await?;
        let ended = until("it ends", TIMEOUT, async || second.ended(), Option::is_some).await?;
        ensure!(ended == Some(1), "{ended:?}");
        let why = "changelog has 6 partitions, and the state of this application is on 4";
        ensure!(second.end_of_log().contains(why), "{}", second.end_of_log());
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_is_heard_while_it_joins_and_kafka_is_away() -> Result<()> {
    // With this setting, a topic accepts no records. An instance must write to some topics before it is ready, so its
    // start does not finish.
    const NOTHING: (&str, &str) = ("max.message.bytes", "1");
    const COMPACT: (&str, &str) = ("cleanup.policy", "compact");
    let kafka = Kafka::start(KafkaOptions::default()).await?;
    let servers = e2e::shared_servers().await?;
    let app = Application::at("stop-heard", kafka.bootstrap(), servers.registry_url())?;
    run_test_with(app, async |app| {
        let mut service = app.state_service("a", &[("workers", "2")])?;
        service.ready().await?;
        service.kill().await?;

        // After a start with fewer workers, the service must fence the transactional ids that it no longer uses.
        let topics = app.topics()?;
        let transactions = "__transaction_state";
        topics.configure(transactions, &[COMPACT, NOTHING]).await?;
        let mut service = app.state_service("a", &[("workers", "1")])?;
        let look = async || Ok(service.log().lines_with("not fenced yet").len());
        until("it fences in vain", TIMEOUT, look, |lines| *lines > 0).await?;
        kafka.pause_broker(0).await?;
        ensure!(service.terminate().await? == 0, "{}", service.end_of_log());
        kafka.resume_broker(0).await?;
        topics.configure(transactions, &[COMPACT]).await?;

        // A new instance writes its row to the instances topic, and waits until it has read that row.
        let instances = &topics.names().instances;
        topics.configure(instances, &[COMPACT, NOTHING]).await?;
        let mut service = app.state_service("a", &[("workers", "1")])?;
        let api = service.api().await?;
        let look = async || api.request(Method::GET, "/readyz", None).await;
        until("it joins", TIMEOUT, look, |answer| {
            let detail = answer.body["detail"].as_str().unwrap_or_default();
            detail.contains("joining the application")
        })
        .await?;
        kafka.pause_broker(0).await?;
        ensure!(service.terminate().await? == 0, "{}", service.end_of_log());
        kafka.resume_broker(0).await?;
        Ok(())
    })
    .await
}
