//! Measures what an instance uses while there are no reports.

use std::time::{Duration, Instant};

use anyhow::Result;

use crate::lab::Lab;
use crate::machine;
use crate::results::Values;
use crate::run::Run;
use crate::systems::Variant;
use crate::topic;

/// Pause before the measurement, after the instance has become ready.
const SETTLE: Duration = Duration::from_secs(5);
const MEASURED: Duration = Duration::from_secs(10);

/// Name of the case in results.
pub const CASE: &str = "8 partitions";

/// Expected duration of a round in seconds.
pub(crate) const SECONDS: f64 = 70.0;

/// Measures both systems.
///
/// # Errors
/// The results cannot be written.
pub async fn run(run: &mut Run<'_>) -> Result<()> {
    for round in 1..=run.rounds {
        let ours = run.in_turns(&Variant::ours(), round);
        for variant in ours.into_iter().chain([Variant::streams()]) {
            let measuring = measure(run.lab, &variant);
            run.step(("idle", CASE, round), &variant, SECONDS / 2.0, measuring)
                .await?;
        }
    }
    Ok(())
}

async fn measure(lab: &Lab, variant: &Variant) -> Result<Values> {
    let app = lab.application("idle")?;
    lab.reports_topic(&app).await?;
    let mut instance = variant.start(lab, &app, "a")?;
    instance.ready().await?;
    tokio::time::sleep(SETTLE).await;
    let (began, usage, broker) = (Instant::now(), instance.usage()?, lab.broker().await?);
    tokio::time::sleep(MEASURED).await;
    let (took, after) = (began.elapsed(), instance.usage()?);
    let broker = broker.zip(lab.broker().await?);
    let own_mib = machine::own_mib(instance.process_id()?)?;
    instance.terminate().await?;
    let (ended, alone) = (Instant::now(), lab.broker().await?);
    tokio::time::sleep(MEASURED).await;
    let alone = alone.zip(lab.broker().await?);
    let alone = alone.map(|(before, after)| after.cores_since(&before, ended.elapsed()));
    topic::delete_all(&app).await?;
    let mut values = vec![
        ("core_percent", after.cores_since(&usage, took)),
        ("steady_rss_mib", after.rss_mib as f64),
        ("own_rss_mib", own_mib),
        ("peak_rss_mib", after.peak_rss_mib as f64),
    ];
    if let Some(((before, after), alone)) = broker.zip(alone) {
        let cores = after.cores_since(&before, took);
        values.push(("broker_core_percent", cores));
        values.push(("broker_extra_percent", cores - alone));
    }
    Ok(values
        .into_iter()
        .map(|(id, v)| (id.to_owned(), v))
        .collect())
}
