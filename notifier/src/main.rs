//! The `notifier` program.

use std::process::ExitCode;

use anyhow::Context as _;
use common::process::{config, logging, shutdown};

fn main() -> anyhow::Result<ExitCode> {
    common::process::panics::end_the_process();
    if let Some(ended) = notifier::commands::run(std::env::args_os().collect()) {
        return ended;
    }
    shutdown::survive_hang_ups();
    let config: notifier::Config = config::parse();
    logging::init(&config.telemetry);
    shutdown::run(async |shutdown| {
        logging::reload_on_hang_up(|config: &notifier::Config| &config.telemetry)
            .context("signal handlers")?;
        common::kafka::certificates::restart_on_renewal(shutdown, async |stop| {
            notifier::run(config, stop).await
        })
        .await
    })
}
