//! Tests the notifier's messages about outages, its warnings, and its heartbeat.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use axum::{
    Router,
    http::{Method, StatusCode},
    routing::get,
};
use common::schema::SiteAttackVerdict::UnderAttack;
use e2e::{Application, Service, TIMEOUT, run_test, run_test_with, until};
use faults::KafkaProxy;
use serde_json::json;
use test_servers::{Kafka, MailCatcher, MailOptions};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::watch,
    time::timeout,
};

mod levels;
mod planned_work;

use crate::{kafka::brokers::own_kafka, notifications::notifiers::publish_attack, report};

/// Votes that expire during a test would cause further mails.
const LASTING_VOTES: (&str, &str) = ("freshness", "1h");
const ROUTES: &str = r#"
[[routes]]
name = "operators"
recipients = ["ops@example.com"]

[[routes]]
name = "a customer"
recipients = ["customer@example.com"]
objects = ["*.customer.example"]
"#;
/// Kafka's error code for a disk that fails.
const STORAGE_ERROR: i16 = 56;

/// A mail server and a dead man's switch.
struct Operators {
    catcher: MailCatcher,
    mails_read: usize,
    heartbeat_url: String,
    heartbeats: watch::Receiver<()>,
}

impl Operators {
    async fn start() -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let heartbeat_url = format!("http://{}/s3cret", listener.local_addr()?);
        let (called, heartbeats) = watch::channel(());
        // The error makes the notifier log each heartbeat.
        let answer = get(async move || {
            called.send_replace(());
            StatusCode::BAD_GATEWAY
        });
        tokio::spawn(axum::serve(listener, Router::new().route("/s3cret", answer)).into_future());
        let catcher = MailCatcher::start(MailOptions::default()).await?;
        Ok(Self {
            catcher,
            mails_read: 0,
            heartbeat_url,
            heartbeats,
        })
    }

    fn notifier(&self, app: &Application, name: &str, flags: &[(&str, &str)]) -> Result<Service> {
        self.notifier_with(ROUTES, app, name, flags)
    }

    fn notifier_with(
        &self,
        routes: &str,
        app: &Application,
        name: &str,
        flags: &[(&str, &str)],
    ) -> Result<Service> {
        let mut own = vec![
            ("outage-after", "15s"),
            ("heartbeat-url", &self.heartbeat_url),
            ("heartbeat-interval", "100ms"),
            ("retry-pause-max", "1s"),
        ];
        own.retain(|(name, _)| flags.iter().all(|(other, _)| other != name));
        let smtp = format!("smtp://{}", self.catcher.address());
        app.notifier(name, &smtp, routes, &[own.as_slice(), flags].concat())
    }

    async fn next_heartbeat(&mut self) -> Result<()> {
        self.heartbeats.mark_unchanged();
        Ok(timeout(TIMEOUT, self.heartbeats.changed())
            .await
            .context("no heartbeat")??)
    }

    /// Checks the very next mail, so that a surplus one fails the test.
    async fn next_mail(&mut self, subject: &str, text: &str) -> Result<()> {
        let mails = self
            .catcher
            .wait_for_count(self.mails_read + 1, 2 * TIMEOUT)
            .await?;
        let mail = &mails[self.mails_read];
        self.mails_read += 1;
        ensure!(mail.to == ["ops@example.com"], "{:?}", mail.to);
        let found = (mail.subject(), mail.text());
        ensure!(
            found.0.starts_with(subject) && found.1.contains(text),
            "{found:?}"
        );
        Ok(())
    }
}

async fn attack(app: &Application) -> Result<()> {
    let topics = app.topics()?;
    for agent in ["waf-1", "waf-2"] {
        topics
            .report(&report("shop.example", agent, UnderAttack, 1))
            .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outage_of_kafka_is_one_mail_for_all_applications_even_at_the_start() -> Result<()> {
    run_test("no-kafka", async |app| {
        let other = Application::at("no-kafka", app.bootstrap(), app.registry_url())?;
        run_test_with(other, async |other| {
            let (a, b) = (
                app.state_service("a", &[LASTING_VOTES])?,
                other.state_service("b", &[])?,
            );
            tokio::try_join!(a.ready(), b.ready())?;
            let list = format!(
                "{}={},{}={}",
                app.id(),
                a.url().await?,
                other.id(),
                b.url().await?
            );
            let (proxy, mut ops) = (
                KafkaProxy::start(app.bootstrap()).await?,
                Operators::start().await?,
            );
            proxy.cut().await;
            ops.catcher.close();
            let flags = [
                ("bootstrap-servers", proxy.bootstrap()),
                ("applications", &list),
            ];
            let notifier = ops.notifier(app, "notifier", &flags)?;
            let retries = async || Ok(notifier.log().lines_with("outage message not accepted"));
            until("a failed attempt", 2 * TIMEOUT, retries, |lines| {
                !lines.is_empty()
            })
            .await?;
            ops.catcher.open().await?;
            ops.next_mail("ALERTING INTERRUPTED Kafka", "cannot reach Kafka")
                .await?;
            ensure!(!ops.heartbeats.has_changed()?, "a heartbeat without Kafka");
            proxy.restore().await;
            ops.next_mail(
                "ALERTING RESTORED Kafka after",
                "could not reach Kafka from",
            )
            .await?;
            ops.next_heartbeat().await?;

            proxy.freeze();
            ops.next_mail("ALERTING INTERRUPTED Kafka", "").await?;
            let log = notifier.log().text();
            ensure!(log.contains("the heartbeat has failed") && !log.contains("s3cret"));
            Ok(())
        })
        .await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_takeover_is_not_mailed_and_a_dead_service_only_by_the_active_notifier() -> Result<()> {
    run_test("no-service", async |app| {
        let flags = [LASTING_VOTES, ("restart-grace", "1s")];
        let (mut a, mut b) = (
            app.state_service("a", &flags)?,
            app.state_service("b", &flags)?,
        );
        tokio::try_join!(a.ready(), b.ready())?;
        let (url, mut ops) = (a.url().await?, Operators::start().await?);
        let flags = [("service-url", &*url)];
        let mut first = ops.notifier(app, "first", &flags)?;
        ops.next_heartbeat().await?;
        let second = ops.notifier(app, "second", &flags)?;
        second.ready().await?;
        b.kill().await?;
        first.terminate().await?;
        first.restart().await?;
        first.ready().await?;
        attack(app).await?;
        ops.next_mail("UNDER ATTACK", "").await?;
        ops.next_heartbeat().await?;

        a.pause()?;
        ops.next_mail(
            &format!("ALERTING INTERRUPTED {}", app.id()),
            "is unavailable",
        )
        .await?;
        for notifier in [&first, &second] {
            let gauge = async || Ok(notifier.metrics().await?.sum("notifier_outage", &[]));
            until("the gauge", TIMEOUT, gauge, |value| *value > 0.5).await?;
        }
        a.resume()?;
        ops.next_mail("ALERTING RESTORED", "may be missing").await?;
        ops.next_heartbeat().await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_end_of_an_outage_is_mailed_although_the_notifier_was_replaced() -> Result<()> {
    run_test("replaced", async |app| {
        let mut service = app.state_service("a", &[])?;
        service.ready().await?;
        let (proxy, mut ops) = (
            KafkaProxy::start(app.bootstrap()).await?,
            Operators::start().await?,
        );
        let url = service.url().await?;
        let flags = [
            ("service-url", &*url),
            ("bootstrap-servers", proxy.bootstrap()),
        ];
        let (topics, journal) = (app.topics()?, format!("{}.notifier", app.id()));
        let checkpoint = async || {
            let last = topics.read(&journal).await?.pop().and_then(|row| row.value);
            Ok(String::from_utf8(last.unwrap_or_default())?)
        };
        let mut first = ops.notifier(app, "first", &flags)?;
        ops.next_heartbeat().await?;
        let mut second = ops.notifier(app, "second", &flags)?;
        second.ready().await?;

        service.pause()?;
        ops.next_mail("ALERTING INTERRUPTED", "is unavailable")
            .await?;
        until("the receipt", TIMEOUT, checkpoint, |row| {
            row.contains("ops@")
        })
        .await?;
        first.kill().await?;
        service.resume()?;
        ops.next_mail("ALERTING RESTORED", "was unavailable from")
            .await?;
        until("the end", TIMEOUT, checkpoint, |row| {
            !row.contains("outages")
        })
        .await?;

        // This outage cannot be stored.
        proxy.cut().await;
        ops.next_mail("ALERTING INTERRUPTED Kafka", "").await?;
        second.kill().await?;
        proxy.restore().await;
        second.restart().await?;
        ops.next_mail("ALERTING RESTORED", "could not write to Kafka from")
            .await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stuck_partition_is_mailed() -> Result<()> {
    run_test("stuck", async |app| {
        let (proxy, mut ops) = (
            KafkaProxy::start(app.bootstrap()).await?,
            Operators::start().await?,
        );
        let service = app.state_service("a", &[("bootstrap-servers", proxy.bootstrap())])?;
        service.ready().await?;
        let _notifier = ops.notifier(app, "notifier", &[("service-url", &service.url().await?)])?;
        ops.next_heartbeat().await?;
        let partition = service
            .api()
            .await?
            .cluster()
            .await?
            .partition_of("shop.example")
            .try_into()?;
        proxy.fail_fetches(partition, Some(STORAGE_ERROR));
        attack(app).await?;
        ops.next_mail("ALERTING INTERRUPTED", "is stuck").await
    })
    .await
}

/// Notes how long `topic` is now. The returned function restarts the broker without the later records.
fn power_cut(kafka: &Kafka, topic: &str) -> Result<impl AsyncFnOnce() -> Result<()>> {
    let path = format!("broker-1/data/{topic}-0/00000000000000000000.log");
    let file = fs::File::options()
        .write(true)
        .open(kafka.folder().join(path))?;
    let bytes = file.metadata()?.len();
    Ok(async move || {
        kafka.kill_broker(0).await?;
        file.set_len(bytes)?;
        kafka.start_broker(0).await
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn records_that_kafka_has_lost_are_reported_and_hide_no_later_alarm() -> Result<()> {
    let (kafka, app) = own_kafka("power-cut", 1, &[]).await?;
    run_test_with(app, async |app| {
        let (states, journal) = (app.names().states, format!("{}.notifier", app.id()));
        app.topics()?.create(&states, 1).await?;
        let mut ops = Operators::start().await?;
        let mut notifier = ops.notifier(app, "notifier", &[("outage-after", "1m")])?;
        ops.next_heartbeat().await?;

        // The topic grows to the stored position again before the notifier looks.
        let cut = power_cut(&kafka, &states)?;
        publish_attack(app, "lost.example").await?;
        ops.next_mail("UNDER ATTACK lost", "").await?;
        notifier.terminate().await?;
        cut().await?;
        publish_attack(app, "new.example").await?;
        notifier.restart().await?;
        ops.next_mail("UNDER ATTACK new", "").await?;
        ops.next_mail("ALERTING GAP", "has lost records").await?;
        let topics = app.topics()?;
        let checkpoint = async || {
            let last = topics.read(&journal).await?.pop().and_then(|row| row.value);
            Ok(String::from_utf8(last.unwrap_or_default())?)
        };
        until("the receipt", TIMEOUT, checkpoint, |row| {
            row.contains(r#""told":["ops@"#)
        })
        .await?;

        // Only the restart of the broker shows that the journal may have been longer.
        let cut = power_cut(&kafka, &journal)?;
        publish_attack(app, "twice.example").await?;
        ops.next_mail("UNDER ATTACK twice", "").await?;
        notifier.kill().await?;
        cut().await?;
        notifier.restart().await?;
        ops.next_mail("UNDER ATTACK twice", "").await?;
        ops.next_mail("ALERTING GAP", "have both restarted").await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_by_http_survive_a_cut_log_and_refused_ones_are_shown() -> Result<()> {
    let (kafka, app) = own_kafka("failed-producer", 1, &[]).await?;
    run_test_with(app, async |app| {
        let service = app.state_service("a", &[("partitions", "1")])?;
        service.ready().await?;
        let (api, reports) = (service.api().await?, app.names().reports);
        let one = json!({"object_id": "shop.example", "agent_id": "waf", "verdict": "CLEAR"});
        let post = async || api.request(Method::POST, "/v1/reports", Some(&one)).await;
        ensure!(post().await?.status == 202);
        let cut = power_cut(&kafka, &reports)?;
        ensure!(post().await?.status == 202);
        cut().await?;
        service.ready().await?;
        until("an accepted report", TIMEOUT, post, |answer| {
            answer.status == 202
        })
        .await?;
        ensure!(
            service
                .log()
                .lines_with("not written")
                .iter()
                .all(|line| line.contains("TimedOut"))
        );

        let topics = app.topics()?;
        topics
            .configure(&reports, &[("max.message.bytes", "80")])
            .await?;
        let problems = async || {
            post().await?;
            let mut list = api.request(Method::GET, "/v1/agents", None).await?.body;
            Ok(list["alerting"]["problems"].take())
        };
        until("a problem", TIMEOUT, problems, |all| {
            all.as_array().into_iter().flatten().any(|one| {
                one["reason"] == "reports_lost"
                    && one["detail"].to_string().contains("set max.message.bytes")
            })
        })
        .await?;
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_alarm_that_the_topic_lacks_is_mailed() -> Result<()> {
    run_test("missed", async |app| {
        let service = app.state_service("a", &[LASTING_VOTES])?;
        service.ready().await?;
        attack(app).await?;
        let (topics, mut ops) = (app.topics()?, Operators::start().await?);
        let last = async || Ok(topics.states_of("shop.example").await?.pop().flatten());
        until("the alarm", TIMEOUT, last, |state| {
            state.iter().any(|s| s.verdict == "UNDER_ATTACK")
        })
        .await?;
        topics
            .configure(&app.names().states, &[("cleanup.policy", "delete")])
            .await?;
        topics.empty(&app.names().states).await?;
        let notifier = ops.notifier(app, "notifier", &[("service-url", &service.url().await?)])?;
        ops.next_mail("UNDER ATTACK shop", "").await?;
        ensure!(
            notifier
                .log()
                .text()
                .contains("the states topic lacks changes")
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_topics_are_an_outage_until_they_are_back() -> Result<()> {
    run_test("lost-topics", async |app| {
        let (topics, states) = (app.topics()?, app.names().states);
        topics.create(&states, 1).await?;
        let mut ops = Operators::start().await?;
        let notifier = ops.notifier(app, "notifier", &[])?;
        publish_attack(app, "before.example").await?;
        ops.next_mail("UNDER ATTACK before", "").await?;
        topics.delete(&states).await?;
        topics.delete(&format!("{}.notifier", app.id())).await?;
        ops.next_mail("ALERTING INTERRUPTED", "cannot read the states")
            .await?;
        topics.create(&states, 1).await?;
        ops.next_mail("ALERTING GAP", "has lost records").await?;
        ops.next_mail("ALERTING RESTORED", "").await?;
        ensure!(notifier.log().lines_with("stands by").is_empty());
        publish_attack(app, "after.example").await?;
        ops.next_mail("UNDER ATTACK after", "").await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_notifier_reports_a_lost_journal_that_it_has_never_written() -> Result<()> {
    run_test("lost-journal", async |app| {
        let topics = app.topics()?;
        topics.create(&app.names().states, 1).await?;
        let mut ops = Operators::start().await?;
        let mut active = ops.notifier(app, "active", &[])?;
        ops.next_heartbeat().await?;
        let mut standby = ops.notifier(app, "standby", &[("outage-after", "2m")])?;
        standby.ready().await?;
        standby.pause()?;
        active.kill().await?;
        topics.delete(&format!("{}.notifier", app.id())).await?;
        standby.resume()?;
        ops.next_mail("ALERTING GAP", "has lost records").await
    })
    .await
}

/// A proxy for the registry, with its URL. It closes all connections while the switch is `false`.
async fn registry_proxy(app: &Application) -> Result<(String, watch::Sender<bool>)> {
    let address = app
        .registry_url()
        .split('/')
        .nth(2)
        .context("the registry's URL")?
        .to_owned();
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = app
        .registry_url()
        .replace(&address, &listener.local_addr()?.to_string());
    let (switch, is_up) = watch::channel(true);
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let (mut server, mut is_up) = (TcpStream::connect(&address).await?, is_up.clone());
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    _ = is_up.wait_for(|is_up| !is_up) => {}
                    _ = copy_bidirectional(&mut client, &mut server) => {}
                }
            });
        }
        anyhow::Ok(())
    });
    Ok((url, switch))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_registry_is_mailed_when_the_notifier_needs_a_schema() -> Result<()> {
    run_test("no-registry", async |app| {
        let service = app.state_service("a", &[LASTING_VOTES])?;
        service.ready().await?;
        let ((url, switch), mut ops) = (registry_proxy(app).await?, Operators::start().await?);
        switch.send(false)?;
        let _notifier = ops.notifier(app, "notifier", &[("schema-registry-url", &url)])?;
        ops.next_heartbeat().await?;
        attack(app).await?;
        ops.next_mail("ALERTING INTERRUPTED", "schema registry")
            .await?;
        switch.send(true)?;
        ops.next_mail("UNDER ATTACK", "").await?;
        ops.next_mail("ALERTING RESTORED", "could not read the states")
            .await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_registry_is_mailed_when_the_service_needs_a_schema() -> Result<()> {
    run_test("no-schema", async |app| {
        let ((url, switch), mut ops) = (registry_proxy(app).await?, Operators::start().await?);
        let service = app.state_service("a", &[("schema-registry-url", &url)])?;
        service.ready().await?;
        let _notifier = ops.notifier(app, "notifier", &[("service-url", &service.url().await?)])?;
        ops.next_heartbeat().await?;
        switch.send(false)?;
        // The service does not know the schema with this id.
        let value = [0, 0, 1, 2, 3, 0];
        app.topics()?
            .produce(
                &app.names().reports,
                None,
                Some(b"shop.example"),
                Some(&value),
            )
            .await?;
        ops.next_mail("ALERTING INTERRUPTED", "is stuck").await?;
        switch.send(true)?;
        ops.next_mail("ALERTING RESTORED", "was stuck").await
    })
    .await
}
