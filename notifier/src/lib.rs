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
//!
//! After a crash, another notifier continues from the journal. No incident is lost, and only a message whose outcome is
//! unknown is sent again.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use common::{
    avro::registry::Registry,
    http::access::Access,
    kafka::{
        record::ValueDecoder,
        topics::{self, TopicNames},
    },
    process::shutdown::Shutdown,
};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::{mpsc, watch},
    time::{sleep, timeout},
};

pub mod commands;
mod config;
mod delivery;
mod health;
mod leader;
pub mod metrics;
mod policy;
mod routing;
mod validation;

pub use config::Config;
use delivery::{
    Dispatcher, archive,
    dead_letters::DeadLetters,
    senders::{SendContext, Senders},
};
use health::{Component, Health};
use routing::{
    contact::RecipientKind,
    routes::{Routes, RoutesWatch},
};

/// After the shutdown signal, how long the notifier may take to finish the current mails, commit its offsets and leave
/// the group. Calls of librdkafka can block for longer. Docker kills a container after 10 s.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(8);
/// At shutdown, how long the HTTP server may take to finish its requests, and the archive to write its queue.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum duration of one attempt to send a notice. A problem on `/readyz` is outdated if no attempt has confirmed it
/// within this time plus `--retry-pause-max`.
const MAX_ATTEMPT_DURATION: Duration = Duration::from_mins(15);
/// Time between two test logins at the mail server while it works. They reveal an expired password before an alarm
/// needs it.
const LOGIN_CHECK_INTERVAL: Duration = Duration::from_mins(15);
/// Time between two checks whether the routes file has changed.
const ROUTES_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Runs a notifier until `shutdown`. Then it finishes the current mails within 5 s, commits, and leaves its group. It
/// returns at most 9 s after `shutdown`. A thread may still wait for Kafka then.
///
/// # Errors
/// The notifier cannot start (an address is in use, a file cannot be read, a topic has wrong settings), or an error
/// occurs that a retry cannot repair.
pub async fn run(config: Config, shutdown: Shutdown) -> Result<()> {
    metrics::define(&config.application_id);
    let journal = leader::journal::settings(&config.kafka, &config.journal());
    config.kafka.tell_overwritten(&journal);
    let health = Health::starting();
    let listener = common::http::server::listen(config.listen).await;
    let listener = listener.with_context(|| format!("cannot listen on {}", config.listen))?;
    let address = listener.local_addr()?;
    tracing::info!(%address, "listening");
    let access = Access::read(&config.access)?;
    // The file can change while this notifier waits for Kafka.
    let routes_text = read_file(&config);
    let current = watch::Sender::new(config.routes()?);
    // Health checks are answered until the last mail is finished.
    let closed = Shutdown::new();
    let server = tokio::spawn(health.clone().serve(
        listener,
        current.subscribe(),
        access.clone(),
        closed.clone(),
    ));
    let notified = notify(config, access, routes_text, current, health, shutdown).await;
    closed.cancel();
    match timeout(DRAIN_TIMEOUT, server).await {
        Ok(ended) => ended.context("the HTTP server")?,
        Err(_) => tracing::warn!("some HTTP clients were still connected"),
    }
    notified
}

async fn notify(
    config: Config,
    access: Access,
    routes_text: Option<Vec<u8>>,
    current: watch::Sender<Routes>,
    health: Health,
    shutdown: Shutdown,
) -> Result<()> {
    let parts = tokio::select! {
        parts = start(&config, access, current.subscribe(), &health) => parts?,
        () = shutdown.cancelled() => return Ok(()),
    };
    let (shared, longest) = (Arc::clone(&parts.shared), config.retry_pause_max);
    tokio::spawn(check_servers(current.subscribe(), shared, longest));
    let (records, queue) = mpsc::channel(archive::MAX_QUEUED);
    let archive = tokio::spawn(archive::run(config.clone(), queue));
    let (senders, stop) = (Senders::new(&parts.shared, records), shutdown.clone());
    let working = async {
        let worked = tokio::task::spawn_blocking(move || leader::run(&parts, senders, &stop)).await;
        drop(timeout(DRAIN_TIMEOUT, archive).await);
        worked.context("the thread of the notifier")?
    };
    tokio::select! {
        worked = working => worked,
        failed = reload_routes(&config, routes_text, &current, &health, ROUTES_POLL_INTERVAL) => failed.context("signal handlers"),
        () = async { shutdown.cancelled().await; sleep(SHUTDOWN_TIMEOUT).await } => {
            tracing::warn!("leaving the consumer group takes too long; the last mails may be sent again");
            Ok(())
        }
    }
}

/// Waits for the topics, and creates the parts of the notifier.
async fn start(
    config: &Config,
    access: Access,
    routes: RoutesWatch,
    health: &Health,
) -> Result<leader::LeaderContext> {
    let registry = Registry::new(&config.registry)?;
    let dispatcher = Dispatcher::new(config)?;
    let waiting = |why: &str| health.set_failed(Component::KAFKA, &why);
    let create = || leader::journal::create_topics(config);
    config.kafka.patiently(create, waiting).await?;
    let shared = Arc::new(SendContext {
        dispatcher,
        dead_letters: DeadLetters::new(config, registry.clone())?,
        health: health.clone(),
        timeouts: config::TIMEOUTS,
    });
    // Register the schema in advance, so that dead letters can be written while the registry does not answer.
    let early = Arc::clone(&shared);
    tokio::spawn(async move { _ = early.dead_letters.encoder().await });
    let topic = TopicNames::of(&config.application_id).states;
    waiting(&format!("waiting for topic {topic}"));
    topics::wait_for(&config.kafka.client("notifier"), &topic).await?;
    waiting("not a member of the group yet");
    health.set_failed(Component::SMTP, &"not connected yet");
    Ok(leader::LeaderContext {
        config: config.clone(),
        access,
        topic,
        reader: ValueDecoder::of_states(registry)?,
        routes,
        shared,
    })
}

/// Checks the mail server with test logins, and removes outdated problems from `/readyz`.
///
/// The first login is at the start, and another one follows each change of the routes. A failed login is retried soon.
/// A problem is outdated if no route needs the server any more, or if no notice is sent to it any more. `longest` is
/// the maximum backoff between two attempts to send a notice.
async fn check_servers(mut routes: RoutesWatch, shared: Arc<SendContext>, longest: Duration) {
    let health = &shared.health;
    let pause = longest + MAX_ATTEMPT_DURATION;
    let is_outdated = |part| health.is_outdated(part, pause);
    // A server can accept logins and still refuse mails. Skip the test login then, because its success would remove the
    // problem from `/readyz`.
    let is_due =
        |at: Instant| at.elapsed() > LOGIN_CHECK_INTERVAL && health.is_working(Component::SMTP);
    // When the last check succeeded; `None` if another one is due.
    let mut checked: Option<Instant> = None;
    loop {
        if routes.has_changed().unwrap_or(false) {
            checked = None;
        }
        let current = routes.borrow_and_update().clone();
        health.forget_webhooks(&current, pause);
        if !current
            .contacts()
            .any(|to| to.kind == RecipientKind::Person)
        {
            health.set_ok(Component::SMTP);
        } else if checked.is_none_or(is_due) || is_outdated(Component::SMTP) {
            let connected = shared.dispatcher.mails.check().await;
            checked = connected.is_ok().then(Instant::now);
            match connected {
                Ok(()) => health.set_ok(Component::SMTP),
                Err(answer) => {
                    tracing::warn!("cannot connect or log in to the mail server: {answer}");
                    ::metrics::counter!(metrics::CONNECT_FAILURES).increment(1);
                    health.set_failed(Component::SMTP, &answer);
                }
            }
        }
        if is_outdated(Component::DEAD_LETTERS) {
            health.set_ok(Component::DEAD_LETTERS);
        }
        sleep(longest.min(Duration::from_secs(10))).await;
    }
}

/// The content of the routes file; `None` if it cannot be read.
fn read_file(config: &Config) -> Option<Vec<u8>> {
    std::fs::read(config.routes.as_ref()?).ok()
}

/// Reads the routes file again at each SIGHUP and after each change. `known` is its content when it was last read. Returns
/// only if the signal handler cannot be installed.
async fn reload_routes(
    config: &Config,
    mut known: Option<Vec<u8>>,
    current: &watch::Sender<Routes>,
    health: &Health,
    interval: Duration,
) -> std::io::Result<()> {
    let mut hang_ups = signal(SignalKind::hangup())?;
    let mut is_missing = false;
    loop {
        let is_asked = timeout(interval, hang_ups.recv()).await.is_ok();
        let found = read_file(config);
        // While an editor replaces the file, it may be missing for a moment.
        let was_missing = std::mem::replace(&mut is_missing, found.is_none());
        if !is_asked && (found == known || is_missing && !was_missing) {
            continue;
        }
        known = found;
        match config.routes() {
            Ok(new) => {
                current.send_replace(new);
                health.set_ok(Component::ROUTES);
                tracing::info!("the routes were read again");
            }
            Err(errors) => {
                tracing::error!(mistakes = %errors, "the routes file is invalid, keeping the old routes");
                // With this file, the notifier could not start again.
                health.set_failed(Component::ROUTES, &errors);
            }
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
