//! Tests which faults at the agents and at the recipients are outages, and which only warnings.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use anyhow::{Result, ensure};
use axum::http::Method;
use common::schema::SiteAttackVerdict::Clear;
use e2e::{Application, Service, TIMEOUT, run_test, until};
use serde_json::Value;
use test_servers::{mail::Message, port::Port};

use super::{LASTING_VOTES, Operators, ROUTES};
use crate::{notifications::notifiers::publish_attack, report};

/// Two agents repeat their normal votes each second. Returns only an error.
async fn steady_agents(app: &Application, writes_json: &AtomicBool) -> Result<()> {
    let topics = app.topics()?;
    let mut pace = tokio::time::interval(Duration::from_secs(1));
    loop {
        pace.tick().await;
        topics
            .report(&report("shop.example", "a", Clear, 1))
            .await?;
        let other = report("shop.example", "b", Clear, 1);
        if writes_json.load(Relaxed) {
            let json = serde_json::to_vec(&other)?;
            topics
                .produce(
                    &app.names().reports,
                    None,
                    Some(b"shop.example"),
                    Some(&json),
                )
                .await?;
        } else {
            topics.report(&other).await?;
        }
    }
}

async fn wait_for_first_reports(service: &Service) -> Result<()> {
    let api = service.api().await?;
    let state = async || api.get("shop.example").await;
    until("both agents count", TIMEOUT, state, |state| {
        state.as_ref().is_some_and(|state| state.verdict == "CLEAR")
    })
    .await
    .map(drop)
}

/// Waits until the checkpoint of the service has a time in `field` of the agent `b`.
async fn wait_for_roster(app: &Application, field: &str) -> Result<()> {
    let topics = app.topics()?;
    let has_field = async || {
        let records = topics.read(&app.names().instances).await?;
        let values = records.iter().filter_map(|record| record.value.as_deref());
        let mut rows = values.flat_map(serde_json::from_slice::<Value>);
        Ok(rows.any(|row| row["roster"]["b"][field].is_i64()))
    };
    until(field, 4 * TIMEOUT, has_field, |has| *has)
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expected_agent_that_stops_counting_is_an_outage_that_no_restart_ends() -> Result<()> {
    run_test("expected", async |app| {
        // The notifier must find the service again after its restart.
        let port = Port::reserve()?;
        let address = format!("127.0.0.1:{}", port.number());
        let flags = [
            LASTING_VOTES,
            ("partitions", "1"),
            ("listen", &address),
            ("expect-agent", "a=1m,b=45s"),
        ];
        let mut service = app.state_service("a", &flags)?;
        service.ready().await?;
        let mut ops = Operators::start().await?;
        let routes = ROUTES.replace(
            "[\"ops@example.com\"]",
            "[\"ops@example.com\"]\nagents = false\noutages = true",
        );
        let url = service.url().await?;
        let _notifier = ops.notifier_with(&routes, app, "notifier", &[("service-url", &url)])?;
        let writes_json = AtomicBool::new(false);
        let story = async {
            wait_for_first_reports(&service).await?;
            writes_json.store(true, Relaxed);
            ops.next_mail("AGENT REPORTS LOST", "become dead letters")
                .await?;
            ops.next_heartbeat().await?;
            wait_for_roster(app, "silent_at_ms").await?;
            ops.next_mail("ALERTING INTERRUPTED", "silent: b").await?;
            ops.heartbeats.mark_unchanged();

            service.kill().await?;
            ops.next_mail("ALERTING INTERRUPTED", "is unavailable")
                .await?;
            ensure!(
                !ops.heartbeats.has_changed()?,
                "a heartbeat during the outage"
            );
            service.restart().await?;
            service.ready().await?;
            let api = service.api().await?;
            let worst = async || {
                let mut list = api.request(Method::GET, "/v1/agents", None).await?.body;
                Ok(list["alerting"]["problems"][0].take())
            };
            // Without the checkpoint, the agent's fresh vote would make it count.
            until("the outage", TIMEOUT, worst, |one| {
                one["reason"] == "too_few_agents" && one["blocks_alarms"] == true
            })
            .await?;

            writes_json.store(false, Relaxed);
            ops.next_mail("ALERTING RESTORED", "").await?;
            ops.next_heartbeat().await
        };
        tokio::select! {
            told = story => told,
            failed = steady_agents(app, &writes_json) => failed,
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_alarm_that_its_only_recipient_refuses_is_an_outage() -> Result<()> {
    run_test("refused", async |app| {
        app.topics()?.create(&app.names().states, 1).await?;
        let mut ops = Operators::start().await?;
        let routes = ROUTES.replace(
            "[\"ops@example.com\"]",
            "[\"ops@example.com\"]\nobjects = []\noutages = true",
        );
        let notifier = ops.notifier_with(&routes, app, "notifier", &[])?;
        ops.next_heartbeat().await?;
        ops.catcher.refuse("customer@example.com");
        publish_attack(app, "shop.customer.example").await?;
        let texts =
            async || Ok(Vec::from_iter(ops.catcher.messages().iter().map(Message::text)).concat());
        until("the outage and the warning", TIMEOUT, texts, |text| {
            text.contains("no recipient has accepted the alarm of shop.customer.example")
                && text.contains("Cause: customer@example.com rejected a message")
        })
        .await?;
        ensure!(notifier.metrics().await?.sum("notifier_outage", &[]) > 0.5);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_with_fewer_recipients_warns_when_it_takes_over() -> Result<()> {
    run_test("old-routes", async |app| {
        app.topics()?.create(&app.names().states, 1).await?;
        let mut ops = Operators::start().await?;
        let mut active = ops.notifier(app, "active", &[])?;
        ops.next_heartbeat().await?;
        let older = "[[routes]]\nname = 'operators'\nrecipients = ['ops@example.com']";
        let standby = ops.notifier_with(older, app, "standby", &[])?;
        standby.ready().await?;
        active.terminate().await?;
        ops.next_mail("ALERTING DEGRADED", "Recipients: customer@example.com")
            .await?;
        ops.next_heartbeat().await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_expected_monitor_is_one_outage_and_no_further_mail() -> Result<()> {
    run_test("dead-monitor", async |app| {
        let flags = [
            LASTING_VOTES,
            ("partitions", "1"),
            ("expect-agent", "a=8s,b=8s"),
        ];
        let service = app.state_service("a", &flags)?;
        service.ready().await?;
        let mut ops = Operators::start().await?;
        let url = service.url().await?;
        let _notifier = ops.notifier(app, "notifier", &[("service-url", &url)])?;
        ops.next_mail("ALERTING INTERRUPTED", "silent: a, b")
            .await?;
        let writes_json = AtomicBool::new(false);
        tokio::select! {
            failed = steady_agents(app, &writes_json) => failed,
            mailed = ops.next_mail("ALERTING RESTORED", "too few agents") => mailed,
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_service_at_the_api_url_is_watched() -> Result<()> {
    run_test("api-url", async |app| {
        let mut service = app.state_service("a", &[])?;
        service.ready().await?;
        let mut ops = Operators::start().await?;
        let _notifier = ops.notifier(app, "notifier", &[("api-url", &service.url().await?)])?;
        ops.next_heartbeat().await?;
        service.kill().await?;
        ops.next_mail("ALERTING INTERRUPTED", "is unavailable")
            .await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_at_the_api_url_is_a_warning_and_stops_the_heartbeat() -> Result<()> {
    run_test("api-login", async |app| {
        app.topics()?.create(&app.names().states, 1).await?;
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://me:s3cret@{}", listener.local_addr()?);
        let login = axum::Router::new().fallback(async || "<html>Sign in");
        tokio::spawn(axum::serve(listener, login).into_future());
        let mut ops = Operators::start().await?;
        let notifier = ops.notifier(app, "notifier", &[("api-url", &url)])?;
        ops.next_mail("ALERTING DEGRADED", "Set --service-url")
            .await?;
        publish_attack(app, "shop.example").await?;
        ops.next_mail("UNDER ATTACK shop", "/#/objects/shop")
            .await?;
        ensure!(
            !ops.heartbeats.has_changed()?,
            "a heartbeat without a check"
        );
        let ready = reqwest::get(format!("{}/readyz", notifier.url().await?)).await?;
        ensure!(ready.text().await?.contains("state service: a login"));
        let mails = Vec::from_iter(ops.catcher.messages().iter().map(Message::text));
        ensure!(!(mails.concat() + &notifier.log().text()).contains("s3cret"));
        Ok(())
    })
    .await
}
