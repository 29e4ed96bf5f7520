//! The `notifier` program.

use std::process::ExitCode;

use anyhow::Context as _;
use common::{config, shutdown, telemetry};

fn main() -> anyhow::Result<ExitCode> {
    common::panics::end_the_process();
    if let Some(ended) = notifier::commands::run(std::env::args_os().collect()) {
        return ended;
    }
    let config: notifier::Config = config::parse();
    telemetry::init(&config.telemetry);
    shutdown::run(async |shutdown| {
        telemetry::reload_on_hang_up(|config: &notifier::Config| &config.telemetry)
            .context("signal handlers")?;
        shutdown::restart_for_certificates(shutdown, async |stop| notifier::run(config, stop).await)
            .await
    })
}
