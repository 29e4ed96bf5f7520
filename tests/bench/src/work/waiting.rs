//! Waits until a system has processed everything, until the disk is idle, or until the broker has compiled its code.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use e2e::Application;

use crate::lab::Lab;
use crate::results::Values;
use crate::systems::Instance;

/// The broker counts as warm when its JVM uses less than this share of a processor for compiling code.
const COMPILING: f64 = 0.05;
/// The broker gets at most this number of warm-ups. It gets all of them if its CPU time cannot be read.
const WARM_UPS: u32 = 4;

/// Waits until an application has committed all records of its reports topic. This works for both systems, because
/// their consumer group is named like the application id. The group's offsets of shared-state can follow its commits by a
/// second, so a timed wait uses [`backlog_committed`].
pub(crate) async fn all_committed(app: &Application, patience: Duration) -> Result<()> {
    let topics = app.topics()?;
    let reports = topics.names().reports.clone();
    let ends = topics.ends(&reports).await?;
    let what = format!("{} has committed all of {reports}", app.id());
    e2e::eventually(&what, patience, async || {
        let committed = topics.committed(app.id(), &reports).await?;
        let behind: i64 = ends
            .iter()
            .map(|(partition, end)| (end - committed.get(partition).copied().unwrap_or(0)).max(0))
            .sum();
        ensure!(behind == 0, "{behind} records are not committed");
        Ok(())
    })
    .await
}

/// Waits until the only instance of an application has committed the whole reports topic, which has this many reports.
pub(crate) async fn backlog_committed(
    app: &Application,
    instance: &Instance,
    reports: u64,
    timeout: Duration,
) -> Result<()> {
    let Instance::Ours(service) = instance else {
        // Kafka Streams commits the group's offsets in the transaction that has the results.
        return all_committed(app, timeout).await;
    };
    e2e::eventually("the backlog is committed", timeout, async || {
        let committed = service
            .metrics()
            .await?
            .sum("shared_state_records_processed_total", &[]);
        ensure!(committed >= reports as f64, "{committed} of {reports}");
        Ok(())
    })
    .await
}

/// Writes everything that Linux still has in memory to the disk, so that this does not happen during the next
/// measurement.
pub(crate) fn disk_is_quiet() {
    tokio::task::block_in_place(rustix::fs::sync);
}

/// Repeats a load until the broker's JVM has compiled its code. Otherwise, that CPU time would be part of the first
/// measurement.
pub(crate) async fn broker_is_warm(lab: &Lab, mut load: impl AsyncFnMut() -> Result<Values>) {
    until_warm(async || {
        let (began, before) = (Instant::now(), lab.broker_compiled_s().await?);
        load().await?;
        let taken = lab.broker_compiled_s().await?.zip(before);
        Ok(taken.map_or(1.0, |(now, then)| {
            (now - then) / began.elapsed().as_secs_f64()
        }))
    })
    .await;
}

/// Repeats a load until the broker is warm. `compiling` runs the load, and returns the share of a processor that the
/// JVM used for compiling code.
async fn until_warm(mut compiling: impl AsyncFnMut() -> Result<f64>) {
    for _ in 0..WARM_UPS {
        match compiling().await {
            Ok(part) if part < COMPILING => break,
            Ok(_) => {}
            // A failed warm-up does no harm: the broker is only less warm. A real problem will also show in the
            // measurements.
            Err(error) => tracing::warn!("a warm-up failed: {error:#}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use anyhow::Context as _;

    use super::*;

    #[tokio::test]
    async fn the_broker_is_warm_when_its_compilers_rest_and_a_failure_does_not_count() {
        for (parts, runs) in [
            (&[Some(0.01)][..], 1),
            (&[None, Some(0.06), Some(0.04)], 3),
            (&[None], WARM_UPS),
            (&[Some(1.0)], WARM_UPS),
        ] {
            let mut ran = 0;
            let mut parts = parts.iter().cycle();
            until_warm(async || {
                ran += 1;
                parts.next().copied().flatten().context("no load")
            })
            .await;
            assert_eq!(ran, runs);
        }
    }
}
