//! Measures how many reports `agent-sim` sends per second of CPU time.

use anyhow::{Result, ensure};

use super::command;
use crate::lab::Lab;
use crate::results::Values;
use crate::run::Run;
use crate::systems::{System, Variant};
use crate::topic;

const REPORTS: u64 = 3_000_000;

/// Name of the case in results.
pub const CASE: &str = "as fast as it can";
/// Name of the program in results.
pub const NAME: &str = "agent-sim";

/// Expected duration of a round in seconds.
pub(crate) const SECONDS: f64 = 10.0;

/// Measures `agent-sim` in each round.
///
/// # Errors
/// The results cannot be written.
pub async fn run(run: &mut Run<'_>) -> Result<()> {
    let reports = run.scaled(REPORTS);
    for round in 1..=run.rounds {
        let variant = Variant::new(NAME, System::Ours, &[]);
        let measuring = measure(run.lab, reports);
        run.step(("agents", CASE, round), &variant, SECONDS, measuring)
            .await?;
    }
    Ok(())
}

async fn measure(lab: &Lab, reports: u64) -> Result<Values> {
    let app = lab.application("agents")?;
    lab.source_topic(&app).await?;
    let count = reports.to_string();
    let arguments = [
        "simulate",
        "--rate",
        "max",
        "--agents",
        "10",
        "--objects",
        "100000",
        "--count",
        &count,
    ];
    let values = command::measure(lab, &app, "agent-sim", &arguments, reports).await?;
    let sent: i64 = app
        .topics()?
        .ends(&app.names().reports)
        .await?
        .values()
        .sum();
    ensure!(
        sent >= i64::try_from(reports)?,
        "only {sent} reports are there"
    );
    topic::delete_all(&app).await?;
    Ok(values)
}
