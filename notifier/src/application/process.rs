//! Starts and stops what the applications of one process share: the HTTP server, the watchdog, and the routes file.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, Result};
use common::{
    http::access::Access,
    process::{shutdown::Shutdown, watched_file::WatchedFile},
};
use futures_util::future::join_all;
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::watch,
    time::timeout,
};
use tracing::{Instrument as _, Span};

use super::{DRAIN_TIMEOUT, ProcessContext};
use crate::{
    config::{Config, settings::NotifierSettings},
    delivery::Dispatcher,
    field_check::warn_of_mistakes,
    health::{self, Component, Health},
    leader::{self, rate_limits::SharedRateLimits},
    metrics,
    routing::routes::Routes,
    watchdog::Watchdog,
};

/// Time between two checks whether the routes file has changed.
const ROUTES_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Runs all applications in `settings` until `shutdown`.
pub(crate) async fn run_all(settings: NotifierSettings, shutdown: Shutdown) -> Result<()> {
    let applications = with_health(settings.configs());
    let (config, _) = &applications[0];
    for note in settings.notes() {
        tracing::warn!("{note}");
    }
    let journal = leader::journal::settings(&config.kafka, &config.journal());
    config.kafka.tell_overwritten(&journal);
    let access = Access::for_listener(&config.access, config.listen)?;
    let listener = common::http::server::listen(config.listen).await;
    let listener = listener.with_context(|| format!("cannot listen on {}", config.listen))?;
    let address = listener.local_addr()?;
    tracing::info!(%address, "listening");
    // The file can change while this notifier waits for Kafka.
    let routes_file = config.routes.as_deref().map(WatchedFile::new);
    let (current, routes) = watch::channel(settings.routes()?);
    let dispatcher = Arc::new(Dispatcher::new(config)?);
    let watchdog = Watchdog::new(
        &settings,
        &applications,
        &access,
        routes.clone(),
        Arc::clone(&dispatcher),
    )?;
    let checking = warn_of_mistakes(settings.configs(), access.clone(), routes.clone());
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(checking));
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
        routes_file,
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
    let mut applications = Vec::new();
    for config in configs {
        let mut labels = metrics::ApplicationLabels::default();
        if has_several {
            labels = labels.with("application", config.application_id.clone());
        }
        metrics::start(&config.application_id, &labels);
        applications.push((config, Health::starting().with_labels(labels)));
    }
    applications
}

/// Runs all applications until `shutdown`. If one fails, the others stop too, so that the failure cannot go unnoticed.
async fn notify(
    applications: &[(Config, Health)],
    process: &ProcessContext,
    shutdown: &Shutdown,
) -> Result<()> {
    let stop = &shutdown.child_token();
    let mut running = Vec::new();
    for (config, health) in applications {
        let span = match applications.len() {
            1 => Span::none(),
            // With this level, the span is enabled for every line that is logged.
            _ => tracing::error_span!("notify", application = config.application_id),
        };
        running.push(async move {
            let _stop_all = stop.clone().drop_guard();
            super::run(config, health, process, stop)
                .instrument(span)
                .await
        });
    }
    join_all(running).await.into_iter().collect()
}

/// Reads the routes again at each SIGHUP, and after each change of their `file`. Returns only if the signal handler cannot be installed.
pub(crate) async fn reload_routes(
    settings: &NotifierSettings,
    mut file: Option<WatchedFile>,
    current: &watch::Sender<Routes>,
    healths: &[Health],
    interval: Duration,
) -> std::io::Result<()> {
    let mut hang_ups = signal(SignalKind::hangup())?;
    loop {
        let is_asked = timeout(interval, hang_ups.recv()).await.is_ok();
        let change = file.as_mut().and_then(WatchedFile::settled_change);
        if !is_asked && change.is_none() {
            continue;
        }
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
