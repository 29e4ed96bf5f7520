//! Tests disks that are full, slow, or do not answer.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use e2e::{Api, Application, Service, TIMEOUT, api::Cluster, eventually, run_test, until};
use faults::Disk;
use reqwest::{Method, StatusCode};

use crate::failover::rounds::{applied, exactly, flip};

const FLAGS: [(&str, &str); 3] = [("quorum", "1"), ("freshness", "1h"), ("stuck-after", "10s")];

/// Starts instance `a` on a disk that the test can break, and instance `b` on the normal disk.
async fn two(app: &Application) -> Result<(Disk, Service, Service)> {
    let disk = Disk::under(&app.folder().join("disk"))?;
    let state = app.folder().join("disk/a.state").display().to_string();
    let flags = [FLAGS[0], FLAGS[1], FLAGS[2], ("state-dir", &*state)];
    let a = app.state_service_in("a", &flags, &disk.environment())?;
    let b = app.state_service("b", &FLAGS)?;
    a.ready().await?;
    b.ready().await?;
    let api = b.api().await?;
    let look = async || api.cluster().await;
    until("the partitions are shared", TIMEOUT, look, |c: &Cluster| {
        (c.running_at("a"), c.running_at("b")) == (4, 4)
    })
    .await?;
    Ok((disk, a, b))
}

/// Changes the state of each site, and waits until the service has applied the changes.
async fn round(app: &Application, api: &Api, round: i64) -> Result<()> {
    flip(&app.topics()?, round).await?;
    applied(api, round).await
}

/// Waits until the service has ended by itself, and returns its exit code. The service notices the broken disk only
/// when it writes, which is every 30 s.
async fn ends(service: &mut Service) -> Result<i32> {
    let what = format!("{} ends", service.name());
    eventually(&what, TIMEOUT * 3, async || {
        service.ended()?.context("it runs")
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn on_a_full_disk_it_says_so_and_leaves_its_tasks_to_others() -> Result<()> {
    run_test("full-disk", async |app| {
        let (disk, mut a, b) = two(app).await?;
        let api = b.api().await?;
        round(app, &api, 1).await?;
        disk.full()?;
        round(app, &api, 2).await?;
        let code = ends(&mut a).await?;
        ensure!(code == 1, "exit code {code}");
        let log = a.log().text();
        ensure!(log.contains("No space left"), "{log}");
        round(app, &api, 3).await?;
        disk.heal()?;
        a.restart().await?;
        a.ready().await?;
        round(app, &api, 4).await?;
        exactly(app, 4).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn on_a_disk_that_does_not_answer_it_ends_and_others_go_on() -> Result<()> {
    run_test("stuck-disk", async |app| {
        let (disk, mut a, b) = two(app).await?;
        let api = b.api().await?;
        round(app, &api, 1).await?;
        disk.slow(Duration::from_mins(10))?;
        round(app, &api, 2).await?;
        // The health check `/livez` must fail before the process ends.
        let stuck = a.api().await?;
        let look = async || stuck.request(Method::GET, "/livez", None).await;
        until("a is not alive", TIMEOUT * 3, look, |answer| {
            let detail = answer.body["detail"].as_str().unwrap_or_default();
            answer.status == StatusCode::SERVICE_UNAVAILABLE && detail.contains("no sign of life")
        })
        .await?;
        let look = async || stuck.request(Method::GET, "/readyz", None).await;
        until("a is stopping", TIMEOUT, look, |answer| {
            let detail = answer.body["detail"].as_str().unwrap_or_default();
            answer.status == StatusCode::SERVICE_UNAVAILABLE && detail.contains("stopping")
        })
        .await?;
        let code = ends(&mut a).await?;
        ensure!(code == 1, "exit code {code}");
        let log = a.log().text();
        ensure!(log.contains("no sign of life"), "{log}");
        round(app, &api, 3).await?;
        exactly(app, 3).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_disk_only_takes_longer() -> Result<()> {
    run_test("slow-disk", async |app| {
        let (disk, mut a, b) = two(app).await?;
        let api = b.api().await?;
        let before = disk.hits()?;
        disk.slow(Duration::from_millis(20))?;
        round(app, &api, 1).await?;
        // An instance writes most when it is stopped, because it flushes its stores.
        ensure!(a.terminate().await? == 0, "{}", a.end_of_log());
        ensure!(disk.hits()? > before, "the disk was not used");
        round(app, &api, 2).await?;
        exactly(app, 2).await
    })
    .await
}
