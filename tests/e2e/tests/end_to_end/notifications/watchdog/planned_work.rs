//! Tests that no message is sent during a silence for all objects, that a stop in it is reported afterwards, and that what is
//! still wrong at its end is an outage.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use axum::http::Method;
use common::http::alerting::StoredWork;
use e2e::{Application, Service, TIMEOUT, run_test, until};
use serde_json::json;
use test_servers::port::Port;

use super::{LASTING_VOTES, Operators};

const OUTAGE_AFTER: Duration = Duration::from_secs(12);
const SILENCE: &str = "/v1/silences/repair?wait=10s";

async fn run(app: &Application, line: &str) -> Result<()> {
    let arguments: Vec<&str> = line.split(' ').collect();
    let (code, said) = app.command("state-service", &arguments).await?;
    ensure!(code == Some(0), "{said}");
    Ok(())
}

/// Returns when the notifier has stored the end of the work in its journal.
async fn plan_work(app: &Application, service: &Service, length: Duration) -> Result<()> {
    let body = json!({"objects": ["*"], "expires_in": format!("{}s", length.as_secs())});
    let api = service.api().await?;
    let answer = api.request(Method::PUT, SILENCE, Some(&body)).await?;
    ensure!(answer.status.is_success(), "{answer:?}");
    let agents = api.request(Method::GET, "/v1/agents", None).await?.body;
    let until_ms = &agents["alerting"]["planned_work"]["until_ms"];
    ensure!(until_ms.is_i64(), "{agents}");

    let topics = app.topics()?;
    let journal = format!("{}.notifier", app.id());
    let is_stored = async || {
        let records = topics.read(&journal).await?;
        let mut values = records.iter().filter_map(|record| record.value.as_deref());
        Ok(values.any(|row| String::from_utf8_lossy(row).contains(&until_ms.to_string())))
    };
    until("the plan is stored", TIMEOUT, is_stored, |is| *is).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_planned_repair_is_no_outage_unless_the_service_stays_away() -> Result<()> {
    run_test("planned", async |app| {
        let port = Port::reserve()?;
        let listen = format!("127.0.0.1:{}", port.number());
        let flags = [LASTING_VOTES, ("partitions", "1"), ("listen", &listen)];
        let mut service = app.state_service("a", &flags)?;
        service.ready().await?;
        let mut ops = Operators::start().await?;
        let url = service.url().await?;
        let after = format!("{}s", OUTAGE_AFTER.as_secs());
        let flags = [("outage-after", &*after), ("service-url", &url)];
        let mut notifier = ops.notifier(app, "n", &flags)?;
        ops.next_heartbeat().await?;

        plan_work(app, &service, Duration::from_hours(1)).await?;
        service.terminate().await?;
        let stopped = Instant::now();
        run(app, "repartition --to 2 --execute").await?;
        // Only Kafka can tell the new process of the plan.
        notifier.terminate().await?;
        notifier.restart().await?;
        while stopped.elapsed() < 2 * OUTAGE_AFTER {
            ops.next_heartbeat().await?;
        }
        service.restart().await?;
        service.ready().await?;

        ensure!(ops.catcher.messages().is_empty());
        let api = service.api().await?;
        let answer = api.request(Method::DELETE, SILENCE, None).await?;
        ensure!(answer.status.is_success(), "{answer:?}");
        ops.next_mail("ALERTING GAP", "did not respond from")
            .await?;

        plan_work(app, &service, TIMEOUT).await?;
        service.terminate().await?;
        ops.next_mail("ALERTING INTERRUPTED", "is unavailable")
            .await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_notifier_learns_from_kafka_that_the_work_has_ended() -> Result<()> {
    run_test("work-ended", async |app| {
        let mut service = app.state_service("a", &[LASTING_VOTES, ("partitions", "1")])?;
        service.ready().await?;
        let mut ops = Operators::start().await?;
        let url = service.url().await?;
        let after = format!("{}s", OUTAGE_AFTER.as_secs());
        let flags = [("outage-after", &*after), ("service-url", &url)];
        let mut notifier = ops.notifier(app, "n", &flags)?;
        plan_work(app, &service, Duration::from_hours(1)).await?;
        notifier.terminate().await?;

        let answer = service
            .api()
            .await?
            .request(Method::DELETE, SILENCE, None)
            .await?;
        ensure!(answer.status.is_success(), "{answer:?}");
        let topics = app.topics()?;
        let has_ended = async || {
            let records = topics.read(&app.names().instances).await?;
            let mut rows = records
                .iter()
                .filter(|record| record.key_text() == StoredWork::KEY);
            let row = rows.next_back().and_then(|row| row.value.as_deref());
            let work: Option<StoredWork> = row.map(serde_json::from_slice).transpose()?;
            Ok(work.is_some_and(|work| work.planned_work.is_none()))
        };
        until("the end is stored", TIMEOUT, has_ended, |has| *has).await?;
        service.kill().await?;

        notifier.restart().await?;
        ops.next_mail("ALERTING INTERRUPTED", "is unavailable")
            .await
    })
    .await
}
