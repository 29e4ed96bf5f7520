//! Measures a program that ends by itself.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use e2e::Application;
use test_servers::process::{Process, Program, tail};

use crate::lab::Lab;
use crate::machine::Usage;
use crate::results::{Values, throughput};

const TIMEOUT: Duration = Duration::from_mins(5);
/// Pause between two looks at the process. Its CPU time can only be read while it is running.
const LOOK: Duration = Duration::from_millis(10);

/// The file with all that the program has printed.
pub(super) fn log(app: &Application) -> PathBuf {
    app.folder().join("command.log")
}

/// Is this program in `PATH`?
pub(super) fn is_installed(program: &str) -> bool {
    Command::new(program).arg("--version").output().is_ok()
}

/// Runs a program that handles this number of reports of `app`.
pub(super) async fn measure(
    lab: &Lab,
    app: &Application,
    program: &str,
    arguments: &[&str],
    reports: u64,
) -> Result<Values> {
    let connection = [
        "--application-id",
        app.id(),
        "--bootstrap-servers",
        app.bootstrap(),
        "--schema-registry-url",
        app.registry_url(),
    ];
    measure_any(
        lab,
        app,
        e2e::binary(program)?,
        &[arguments, &connection].concat(),
        reports,
    )
    .await
}

/// Like [`measure`], for a program that need not be ours.
pub(super) async fn measure_any(
    lab: &Lab,
    app: &Application,
    executable: PathBuf,
    arguments: &[&str],
    reports: u64,
) -> Result<Values> {
    let log = log(app);
    let (began, broker) = (Instant::now(), lab.broker().await?);
    let mut process = Process::start(Program {
        name: executable.display().to_string(),
        executable,
        arguments: arguments.iter().map(|word| (*word).to_owned()).collect(),
        environment: Vec::new(),
        folder: app.folder().to_owned(),
        log: log.clone(),
        leftover: Some(app.folder().to_owned()),
    })?;
    let mut usage = Usage::default();
    let status = loop {
        // If the process has just ended, its CPU time and memory cannot be read. Keep the last values.
        if let Ok(now) = Usage::of(process.pid())
            && now.cpu_s >= usage.cpu_s
            && now.peak_rss_mib > 0
        {
            usage = now;
        }
        if let Some(status) = process.ended()? {
            break status;
        }
        ensure!(began.elapsed() < TIMEOUT, "it still runs:\n{}", tail(&log));
        tokio::time::sleep(LOOK).await;
    };
    let seconds = began.elapsed().as_secs_f64();
    let broker = broker.zip(lab.broker().await?);
    if !status.success() {
        bail!("it ended with {status}:\n{}", tail(&log));
    }
    Ok(throughput(
        reports,
        seconds,
        (usage.cpu_s, usage.peak_rss_mib),
        broker,
    ))
}
