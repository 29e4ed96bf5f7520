//! Measures `state-service backtest` on a day of reports.

use anyhow::{Result, ensure};
use common::schema::{SiteAttackReport, SiteAttackVerdict};
use e2e::Application;
use test_servers::process::tail;

use super::command;
use crate::input::{Sender, Shape};
use crate::lab::{Lab, PARTITIONS};
use crate::results::Values;
use crate::run::Run;
use crate::systems::{System, Variant};
use crate::topic;

/// A day at 200 reports a second.
const REPORTS: u64 = 17_280_000;
const SITES: usize = 400;
const AGENTS: usize = 5;
/// Time between two reports, in ms.
const PAUSE_MS: i64 = 5;

/// Expected seconds for the preparation, and for a round.
pub(crate) const SECONDS: (f64, f64) = (60.0, 40.0);

/// Writes the reports once, and measures the command in each round.
///
/// # Errors
/// The reports or the results cannot be written.
pub async fn run(run: &mut Run<'_>) -> Result<()> {
    run.now("backtest: writing the reports");
    let (app, count) = (run.lab.application("backtest")?, run.scaled(REPORTS));
    let names = app.names();
    for name in [&names.reports, &names.states, &names.dead_letters] {
        run.lab.topic(name, PARTITIONS).await?;
    }
    let sender = Sender::to(&app).await?.with_times_of_observation();
    let start_ms = common::now_ms() - i64::try_from(count)? * PAUSE_MS;
    let reports = (0..)
        .zip(0..usize::try_from(count)?)
        .map(|(sequence, index)| report(start_ms, sequence, index));
    tokio::task::block_in_place(|| sender.send_all(reports))?;
    run.passed(SECONDS.0);
    for round in 1..=run.rounds {
        let variant = Variant::new("backtest", System::Ours, &[]);
        let measuring = measure(run.lab, &app, count);
        run.step(("backtest", "a day", round), &variant, SECONDS.1, measuring)
            .await?;
    }
    topic::delete_all(&app).await
}

/// Each agent reports on each site every 10 s. Each site is attacked every six hours, for five minutes, and one report in
/// 97 is a false alarm.
fn report(start_ms: i64, sequence: i64, index: usize) -> SiteAttackReport {
    let (site, round) = (index % SITES, index / (SITES * AGENTS));
    let is_attacked = (round + site * 5) % 2_160 < 30 || index.is_multiple_of(97);
    SiteAttackReport {
        object_id: Shape::object(site),
        agent_id: format!("agent-{:04}", index / SITES % AGENTS),
        verdict: if is_attacked {
            SiteAttackVerdict::UnderAttack
        } else {
            SiteAttackVerdict::Clear
        },
        observed_at_ms: start_ms + sequence * PAUSE_MS,
        sequence,
        attack_kind: is_attacked.then(|| "http-flood".to_owned()),
        requests_per_second: Some((index % 5_000) as f64),
        detail: None,
    }
}

async fn measure(lab: &Lab, app: &Application, count: u64) -> Result<Values> {
    let arguments = [
        "backtest",
        "--since",
        "2d",
        "--quorum",
        "3",
        "--max-rate",
        "100000000",
    ];
    let values = command::measure(lab, app, "state-service", &arguments, count).await?;
    let said = std::fs::read_to_string(command::log(app))?;
    ensure!(
        said.contains(&count.to_string()),
        "not all reports were read:\n{}",
        tail(&command::log(app))
    );
    Ok(values)
}
