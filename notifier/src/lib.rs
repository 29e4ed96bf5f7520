//! Sends notifications about the objects of a state service by mail, to webhooks and to Alertmanager.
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
//! | `watchdog` | Reports outages of Kafka and the state services, and calls the heartbeat URL. |
//!
//! After a crash, another notifier continues from the journal. No incident is lost, and only a message whose outcome is
//! unknown is sent again.

use std::{process::ExitCode, sync::Arc, time::Duration};

use anyhow::{Context as _, Result};
use common::{
    http::access::Access,
    process::{
        logging,
        shutdown::{self, Shutdown},
    },
};
use futures_util::future::join_all;
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::watch,
    time::timeout,
};
use tracing::{Instrument as _, Span};

mod application;
pub mod commands;
mod config;
mod delivery;
mod health;
mod leader;
pub mod metrics;
mod policy;
mod routing;
mod validation;
mod watchdog;

use application::{DRAIN_TIMEOUT, ProcessContext};
pub use config::Config;
use config::settings::NotifierSettings;
use delivery::Dispatcher;
use health::{Component, Health};
use leader::rate_limits::SharedRateLimits;
use routing::routes::Routes;
use watchdog::Watchdog;

/// Time between two checks whether the routes file has changed.
const ROUTES_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The `notifier` program, which has more settings than [`Config`].
#[doc(hidden)]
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

/// Runs a notifier until `shutdown`. Then it finishes the current mails within 5 s, commits, and leaves its group. It
/// returns at most 9 s after `shutdown`. A thread may still wait for Kafka then.
///
/// # Errors
/// The notifier cannot start (an address is in use, a file cannot be read, a topic has wrong settings), or an error
/// occurs that a retry cannot repair.
pub async fn run(config: Config, shutdown: Shutdown) -> Result<()> {
    run_all(NotifierSettings::of(config), shutdown).await
}

async fn run_all(settings: NotifierSettings, shutdown: Shutdown) -> Result<()> {
    let applications = with_health(settings.configs());
    let (config, _) = &applications[0];
    let journal = leader::journal::settings(&config.kafka, &config.journal());
    config.kafka.tell_overwritten(&journal);
    let listener = common::http::server::listen(config.listen).await;
    let listener = listener.with_context(|| format!("cannot listen on {}", config.listen))?;
    let address = listener.local_addr()?;
    tracing::info!(%address, "listening");
    let access = Access::read(&config.access)?;
    // The file can change while this notifier waits for Kafka.
    let routes_text = read_file(config);
    let (current, routes) = watch::channel(settings.routes()?);
    let dispatcher = Arc::new(Dispatcher::new(config)?);
    let watchdog = Watchdog::new(
        &settings,
        &applications,
        &access,
        routes.clone(),
        Arc::clone(&dispatcher),
    )?;
    // Health checks are answered until the last mail is finished.
    let closed = Shutdown::new();
    let server = tokio::spawn(health::serve(
        applications.clone(),
        listener,
        routes.clone(),
        access.clone(),
        closed.clone(),
    ));
    let process = ProcessContext {
        configs: settings.configs(),
        access,
        routes,
        dispatcher,
        rate_limits: SharedRateLimits::new(),
        checkpoints: watchdog.checkpoints.clone(),
    };
    let healths = Vec::from_iter(applications.iter().map(|(_, health)| health.clone()));
    let reloading = reload_routes(
        &settings,
        routes_text,
        &current,
        &healths,
        ROUTES_POLL_INTERVAL,
    );
    let notified = tokio::select! {
        notified = notify(&applications, &process, &shutdown) => notified,
        failed = reloading => failed.context("signal handlers"),
        Some(never) = shutdown.run_until_cancelled(watchdog.run()) => match never {},
    };
    closed.cancel();
    match timeout(DRAIN_TIMEOUT, server).await {
        Ok(ended) => ended.context("the HTTP server")?,
        Err(_) => tracing::warn!("some HTTP clients were still connected"),
    }
    notified
}

/// Creates the health and the metrics of each application.
fn with_health(configs: Vec<Config>) -> Vec<(Config, Health)> {
    metrics::define();
    let has_several = configs.len() > 1;
    let start = |config: Config| {
        let mut labels = metrics::ApplicationLabels::default();
        if has_several {
            labels = labels.with("application", config.application_id.clone());
        }
        metrics::start(&config.application_id, &labels);
        (config, Health::starting().with_labels(labels))
    };
    configs.into_iter().map(start).collect()
}

/// Runs all applications until `shutdown`. If one fails, the others stop too, so that the failure cannot go unnoticed.
async fn notify(
    applications: &[(Config, Health)],
    process: &ProcessContext,
    shutdown: &Shutdown,
) -> Result<()> {
    let (stop, mut running) = (&shutdown.child_token(), Vec::new());
    for (config, health) in applications {
        let span = match applications.len() {
            1 => Span::none(),
            // With this level, the span is enabled for every line that is logged.
            _ => tracing::error_span!("notify", application = config.application_id),
        };
        running.push(async move {
            let _stop_all = stop.clone().drop_guard();
            application::run(config, health, process, stop)
                .instrument(span)
                .await
        });
    }
    join_all(running).await.into_iter().collect()
}

/// The content of the routes file; `None` if it cannot be read.
fn read_file(config: &Config) -> Option<Vec<u8>> {
    std::fs::read(config.routes.as_ref()?).ok()
}

/// Reads the routes file again at each SIGHUP and after each change. `known` is its content when it was last read. Returns
/// only if the signal handler cannot be installed.
async fn reload_routes(
    settings: &NotifierSettings,
    mut known: Option<Vec<u8>>,
    current: &watch::Sender<Routes>,
    healths: &[Health],
    interval: Duration,
) -> std::io::Result<()> {
    let mut hang_ups = signal(SignalKind::hangup())?;
    let mut is_missing = false;
    loop {
        let is_asked = timeout(interval, hang_ups.recv()).await.is_ok();
        let found = read_file(&settings.config);
        // While an editor replaces the file, it may be missing for a moment.
        let was_missing = std::mem::replace(&mut is_missing, found.is_none());
        if !is_asked && (found == known || is_missing && !was_missing) {
            continue;
        }
        known = found;
        match settings.routes() {
            Ok(new) => {
                current.send_replace(new);
                for health in healths {
                    health.set_ok(Component::ROUTES);
                }
                tracing::info!("the routes were read again");
            }
            Err(errors) => {
                tracing::error!(mistakes = %errors, "the routes file is invalid, keeping the old routes");
                // With this file, the notifier could not start again.
                for health in healths {
                    health.set_failed(Component::ROUTES, &errors);
                }
            }
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
