//! Measures `state-service backtest` on the log file of a firewall, beside jq, which only selects the same fields.

use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::path::Path;

use anyhow::{Result, ensure};

use super::{command, events};
use crate::run::Run;
use crate::systems::{System, Variant};

/// The bytes of each log, with the case's name.
pub const SIZES: [(u64, &str); 2] = [(100_000_000, "100 MB"), (1_000_000_000, "1 GB")];
/// Each line is an attack, and each second has 20 lines. For one minute of each hour, all have their own attacker.
const PAUSE_MS: i64 = 50;
const LINES_IN_MINUTE: u32 = 1_200;
const LINES_IN_HOUR: u32 = 60 * LINES_IN_MINUTE;
const JQ_FILTER: &str = r#".transaction | select(any(.messages[]; .details.ruleId == "949110")) | [.unique_id, .client_ip, .request.uri, .messages[0].message]"#;

/// Expected duration of a round in seconds.
pub(crate) const SECONDS: f64 = 120.0;

/// Measures each size in each round. The values of a report are those of a line here.
///
/// # Errors
/// The logs or the results cannot be written.
pub async fn run(run: &mut Run<'_>) -> Result<()> {
    for (bytes, case) in SIZES {
        let (lab, app) = (run.lab, run.lab.application("logs")?);
        let log = app.folder().join("audit.json");
        let lines = write(&log, run.scaled(bytes))?;
        let programs = [
            (
                "backtest",
                e2e::binary("state-service")?,
                ["backtest", "--count-together", "audit.json"],
            ),
            (
                "jq",
                "jq".into(),
                ["--compact-output", JQ_FILTER, "audit.json"],
            ),
        ];
        for (round, (name, program, arguments)) in
            (1..=run.rounds).flat_map(|round| programs.iter().map(move |one| (round, one)))
        {
            let measuring = async {
                let values =
                    command::measure_any(lab, &app, program.clone(), arguments, lines.into())
                        .await?;
                let said = fs::read_to_string(command::log(&app))?;
                fs::remove_file(command::log(&app))?;
                let has_incidents = said.contains(&format!(
                    "threshold of 10: {}\n",
                    lines.div_ceil(LINES_IN_HOUR)
                ));
                ensure!(
                    has_incidents || said.lines().count() >= lines as usize,
                    "the result is wrong: {said:.1000}"
                );
                Ok(values)
            };
            run.step(
                ("logs", case, round),
                &Variant::new(name, System::Ours, &[]),
                SECONDS / 4.0,
                measuring,
            )
            .await?;
        }
        fs::remove_file(log)?;
    }
    Ok(())
}

/// Returns the number of lines.
fn write(path: &Path, bytes: u64) -> Result<u32> {
    let (mut file, mut written, mut number) = (BufWriter::new(File::create(path)?), 0, 0);
    let start_ms = common::now_ms() - 86_400_000;
    while written < bytes {
        let (site, attacker) = match number % LINES_IN_HOUR {
            ..LINES_IN_MINUTE => (0, number),
            _ => (number % 5, number / LINES_IN_MINUTE),
        };
        let line = events::line(
            &format!("site-{site}.example.com"),
            attacker,
            start_ms + i64::from(number) * PAUSE_MS,
        );
        file.write_all(line.as_bytes())?;
        (written, number) = (written + line.len() as u64, number + 1);
    }
    file.flush()?;
    Ok(number)
}
