//! Tests an instance with a million objects, which need more memory than it may use. After a crash, it must restore
//! only the rows that were written since it last flushed its stores.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use common::schema::SiteAttackVerdict::Clear;
use e2e::{Service, TIMEOUT, run_test, until};

use crate::report;

const OBJECTS: &str = "1000000";
/// Value of the flag `--memory-mb`. The objects need more memory than this.
const MEMORY_MIB: u64 = 160;
/// Memory limit for the whole process, in MiB. A debug build needs more than the value of `--memory-mb`.
const PROCESS_MIB: u64 = 320;
const CHANGED: usize = 200;
/// Time limit for processing a million reports. It is long enough for a debug build on a busy machine.
const LOADING: Duration = Duration::from_mins(10);

async fn processed(service: &Service, at_least: f64, patience: Duration) -> Result<()> {
    let look = async || {
        let metrics = service.metrics().await?;
        Ok(metrics.sum("shared_state_records_processed_total", &[]))
    };
    until("the reports are processed", patience, look, |n| {
        *n >= at_least
    })
    .await?;
    Ok(())
}

/// Checks that the process has never used more than [`PROCESS_MIB`].
fn within_its_memory(service: &Service) -> Result<()> {
    let pid = service.pid().context("it runs")?;
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find(|line| line.starts_with("VmHWM:"));
    let digits = line
        .context("VmHWM")?
        .replace(|c: char| !c.is_ascii_digit(), "");
    let most_mib = digits.parse::<u64>()? / 1024;
    ensure!(most_mib <= PROCESS_MIB, "{most_mib} MiB");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_with_a_million_objects_replays_the_delta_only() -> Result<()> {
    run_test("million", async |app| {
        let memory = MEMORY_MIB.to_string();
        let flags = [
            ("quorum", "1"),
            ("freshness", "24h"),
            ("memory-mb", &memory[..]),
        ];
        let mut service = app.state_service("a", &flags)?;
        service.ready().await?;
        let load = [
            "simulate",
            "--agents",
            "1",
            "--objects",
            OBJECTS,
            "--count",
            OBJECTS,
            "--rate",
            "max",
            "--attacked",
            "0",
            "--false-positives",
            "0",
            "--reordered",
            "0",
            "--repeated",
            "0",
        ];
        app.agents("load", &load)?.finished().await?;
        processed(&service, 1e6, LOADING).await?;
        within_its_memory(&service)?;
        // A normal stop flushes all stores. After the restart, new rows are not flushed within the first 30 s.
        ensure!(service.terminate().await? == 0, "{}", service.end_of_log());
        service.restart().await?;
        service.ready().await?;
        let restored = service.metrics().await?.changelog_records_read();
        ensure!(
            restored < 0.5,
            "{restored} records restored after a stop in order"
        );

        let topics = app.topics()?;
        for number in 1..=CHANGED {
            let id = format!("site-{number:04}.example.com");
            topics.report(&report(&id, "waf-2", Clear, 1)).await?;
        }
        processed(&service, 200.0, TIMEOUT).await?;
        service.kill().await?;
        service.restart().await?;
        service.ready().await?;
        let restored = service.metrics().await?.changelog_records_read();
        // On a slow machine, more than 30 s may have passed. Then some rows were flushed, and fewer are restored.
        ensure!(
            restored < 200.5,
            "{restored} records restored, not the {CHANGED} written since the flush"
        );
        let last = format!("site-{CHANGED:04}.example.com");
        let reports = service.api().await?.reports(&last).await?;
        ensure!(reports.len() == 2, "{reports:?}");

        // An instance without a store must restore all objects.
        ensure!(service.terminate().await? == 0, "{}", service.end_of_log());
        let other = app.state_service("b", &flags)?;
        // The new instance waits for the first one, because only that one has stores. While it waits, it reads the
        // changelog.
        let look = async || Ok(other.metrics().await?.changelog_records_read());
        until("all is restored", LOADING, look, |n| *n >= 1e6).await?;
        within_its_memory(&other)
    })
    .await
}
