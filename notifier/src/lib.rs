//! Sends notifications about the objects of a state service by mail, to webhooks and to Alertmanager.
//!
//! One notifier of an application is active. Its loop, `work` in `leader/mod.rs`, repeats four steps:
//!
//! 1. **Read** the next states from the states topic, and the answers to earlier messages.
//! 2. **Decide** who must be notified now. The rules in `policy` are pure: they have no clock and do no I/O.
//! 3. **Store** the decisions and the position in the states topic in the journal, a Kafka topic, in one transaction.
//! 4. **Send** each message in a task of its own, so that a slow server delays no other recipient.
//!
//! Storing comes before sending. So after a crash, another notifier continues from the journal: no incident is lost, and
//! only a message whose outcome is unknown is sent again.
//!
//! Each folder imports only from those above it in this table:
//!
//! | | |
//! |---|---|
//! | `routing` | The recipients, and the routes that select their objects and changes. |
//! | `policy` | Decides which recipient is notified of what, and when. Pure. |
//! | `config` | The flags. |
//! | `delivery` | Turns a notice into a mail or an HTTP request, sends it, and classifies the reply. |
//! | `leader` | Leader election, the loop of the active notifier, and its journal. |
//! | `watchdog` | Reports outages and warnings, and calls the heartbeat URL. |
//! | `field_check` | Finds routes that select by a field that the states do not have. |
//! | `application` | Starts and stops the loops, the HTTP server, and the reloading of the routes. |

use std::process::ExitCode;

use anyhow::{Context as _, Result};
use common::process::{logging, shutdown};

mod application;
pub mod commands;
mod config;
mod delivery;
mod field_check;
mod health;
mod leader;
pub mod metrics;
mod policy;
mod routing;
mod validation;
mod watchdog;

use application::process::run_all;
pub use config::Config;
use config::settings::NotifierSettings;

/// The `notifier` program.
pub fn main() -> Result<ExitCode> {
    common::process::panics::end_the_process();
    if let Some(ended) = commands::run(std::env::args_os().collect()) {
        return ended;
    }
    shutdown::survive_hang_ups();
    let settings: NotifierSettings = common::process::config::parse();
    logging::init(&settings.config.telemetry);
    shutdown::run(async |shutdown| {
        logging::reload_on_hang_up(|settings: &NotifierSettings| &settings.config.telemetry)
            .context("signal handlers")?;
        common::kafka::certificates::restart_on_renewal(shutdown, async |stop| {
            run_all(settings, stop).await
        })
        .await
    })
}

#[cfg(test)]
pub(crate) mod tests;
