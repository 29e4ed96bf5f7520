//! Sends notifications about the objects of a state service by mail, to webhooks and to Alertmanager.
//!
//! | module | purpose |
//! |---|---|
//! | `audience` | who is to be told of what |
//! | `knowledge` | what is true, what each recipient knows, and the difference |
//! | `delivery` | how a notice becomes a message, and what the answers mean |
//! | `active` | the loop of the one active notifier, and its journal |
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

mod active;
mod audience;
pub mod commands;
mod config;
mod delivery;
mod health;
mod knowledge;
pub mod metrics;

use audience::{
    Kind,
    routes::{Latest, Routes},
};
pub use config::Config;
use delivery::{
    Courier, archive,
    dead_letters::DeadLetters,
    senders::{Senders, Shared},
};
use health::{Health, Part};

/// After the shutdown signal, how long the notifier may take to finish the current mails, commit its offsets and leave
/// the group. Calls of librdkafka can block for longer. Docker kills a container after 10 s.
const LAST_CALLS: Duration = Duration::from_secs(8);
/// How long the HTTP server may take for its last answers, and the archive for its last records.
const LAST_ANSWERS: Duration = Duration::from_secs(1);
/// While a notice waits for a server that does not work, the time between two failed attempts is at most the longest
/// pause plus this time. An older complaint is outdated.
const TRIED_WITHIN: Duration = Duration::from_mins(15);
/// Time between two test logins at the mail server while it works. A password can expire in a quiet time.
const CHECKED_EVERY: Duration = Duration::from_mins(15);
/// Time between two checks whether the routes file has changed.
const LOOK_EVERY: Duration = Duration::from_millis(if cfg!(test) { 20 } else { 5_000 });

/// Runs a notifier until `shutdown`. Then it finishes the current mails within 5 s, commits, and leaves its group. It
/// returns at most 9 s after `shutdown`. A thread may still wait for Kafka then.
///
/// # Errors
/// The notifier cannot start (an address is in use, a file cannot be read, a topic has wrong settings), or an error
/// occurs that a retry cannot repair.
pub async fn run(config: Config, shutdown: Shutdown) -> Result<()> {
    metrics::define(&config.application_id);
    let journal = active::journal::settings(&config.kafka, &config.journal());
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
    match timeout(LAST_ANSWERS, server).await {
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
    let (records, queue) = mpsc::channel(archive::QUEUE);
    let archive = tokio::spawn(archive::run(config.clone(), queue));
    let (senders, stop) = (Senders::new(&parts.shared, records), shutdown.clone());
    let working = async {
        let worked = tokio::task::spawn_blocking(move || active::run(&parts, senders, &stop)).await;
        drop(timeout(LAST_ANSWERS, archive).await);
        worked.context("the thread of the notifier")?
    };
    tokio::select! {
        worked = working => worked,
        failed = reload_routes(&config, routes_text, &current, &health) => failed.context("signal handlers"),
        () = async { shutdown.cancelled().await; sleep(LAST_CALLS).await } => {
            tracing::warn!("leaving the consumer group takes too long; the last mails may be sent again");
            Ok(())
        }
    }
}

/// Waits for the topics, and creates the parts of the notifier.
async fn start(
    config: &Config,
    access: Access,
    routes: Latest,
    health: &Health,
) -> Result<active::Parts> {
    let registry = Registry::new(&config.registry)?;
    let courier = Courier::new(config)?;
    let waiting = |why: &str| health.fails(Part::KAFKA, &why);
    let create = || active::journal::create_topics(config);
    config.kafka.patiently(create, waiting).await?;
    let shared = Arc::new(Shared {
        courier,
        dead_letters: DeadLetters::new(config, registry.clone())?,
        health: health.clone(),
    });
    // Register the schema in advance, so that dead letters can be written while the registry does not answer.
    let early = Arc::clone(&shared);
    tokio::spawn(async move { _ = early.dead_letters.encoder().await });
    let topic = TopicNames::of(&config.application_id).states;
    waiting(&format!("waiting for topic {topic}"));
    topics::wait_for(&config.kafka.client("notifier"), &topic).await?;
    waiting("not a member of the group yet");
    health.fails(Part::SMTP, &"not connected yet");
    Ok(active::Parts {
        config: config.clone(),
        access,
        topic,
        reader: ValueDecoder::of_states(registry)?,
        routes,
        shared,
    })
}

/// Checks the mail server with test logins, and removes outdated complaints from `/readyz`.
///
/// The first login is at the start, and another one follows each change of the routes. A failed login is repeated soon.
/// A complaint is outdated if no route needs the server any more, or if no notice is sent to it any more. `longest` is
/// the longest pause between two attempts to send a notice.
async fn check_servers(mut routes: Latest, shared: Arc<Shared>, longest: Duration) {
    let health = &shared.health;
    let is_outdated = |part| health.is_outdated(part, longest + TRIED_WITHIN);
    // While the mail server accepts no mails, do not repeat a successful login: it would remove that complaint.
    let is_due = |at: Instant| at.elapsed() > CHECKED_EVERY && health.is_working(Part::SMTP);
    // When the last check succeeded; `None` if another one is due.
    let mut checked: Option<Instant> = None;
    loop {
        if routes.has_changed().unwrap_or(false) {
            checked = None;
            // The complaint can be about a recipient that was removed. If not, the next attempt repeats it.
            health.works(Part::WEBHOOKS);
        }
        let everyone = routes.borrow_and_update().everyone();
        if !everyone.keys().any(|to| Kind::of(to) == Kind::Person) {
            health.works(Part::SMTP);
        } else if checked.is_none_or(is_due) || is_outdated(Part::SMTP) {
            let connected = shared.courier.mails.check().await;
            checked = connected.is_ok().then(Instant::now);
            match connected {
                Ok(()) => health.works(Part::SMTP),
                Err(answer) => {
                    tracing::warn!("cannot connect or log in to the mail server: {answer}");
                    ::metrics::counter!(metrics::CONNECT_FAILURES).increment(1);
                    health.fails(Part::SMTP, &answer);
                }
            }
        }
        for part in [Part::WEBHOOKS, Part::DEAD_LETTERS] {
            if is_outdated(part) {
                health.works(part);
            }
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
) -> std::io::Result<()> {
    let mut hang_ups = signal(SignalKind::hangup())?;
    let mut is_missing = false;
    loop {
        let is_asked = timeout(LOOK_EVERY, hang_ups.recv()).await.is_ok();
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
                health.works(Part::ROUTES);
                tracing::info!("the routes were read again");
            }
            Err(mistakes) => {
                tracing::error!(%mistakes, "the routes file has mistakes, the old routes stay");
                // With this file, the notifier could not start again.
                health.fails(Part::ROUTES, &mistakes);
            }
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
