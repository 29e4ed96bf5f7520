//! Starts and stops the notifications of one application: its leader loop, its archive, and the checks of its servers.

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
    sync::mpsc,
    time::{sleep, timeout},
};

use crate::{
    config::{self, Config},
    delivery::{
        Dispatcher, archive,
        dead_letters::DeadLetters,
        senders::{SendContext, Senders},
    },
    health::{Component, Health},
    leader::{self, checkpoints::SharedCheckpoints, rate_limits::SharedRateLimits},
    metrics,
    routing::{contact::RecipientKind, routes::RoutesWatch},
};

pub(crate) mod process;

/// After the shutdown signal, how long the notifier may take to finish the current mails, commit its offsets and leave
/// the group. Calls of librdkafka can block for longer. Docker kills a container after 10 s.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(8);
/// At shutdown, how long the HTTP server may take to finish its requests, and the archive to write its queue.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum duration of one attempt to send a notice. A problem on `/readyz` is outdated if no attempt has confirmed it
/// within this time plus `--retry-pause-max`.
const MAX_ATTEMPT_DURATION: Duration = Duration::from_mins(15);
/// Time between two test logins at the mail server while it works. They reveal an expired password before an alarm
/// needs it.
const LOGIN_CHECK_INTERVAL: Duration = Duration::from_mins(15);

/// What the applications of a process share.
pub(crate) struct ProcessContext {
    pub configs: Vec<Config>,
    pub access: Access,
    pub routes: RoutesWatch,
    /// The dispatcher of the first application.
    pub dispatcher: Arc<Dispatcher>,
    pub rate_limits: SharedRateLimits,
    pub checkpoints: SharedCheckpoints,
}

/// Notifies of the application in `config` until `shutdown`.
pub(crate) async fn run(
    config: &Config,
    health: &Health,
    process: &ProcessContext,
    shutdown: &Shutdown,
) -> Result<()> {
    let parts = tokio::select! {
        parts = start(config, health, process) => parts?,
        () = shutdown.cancelled() => return Ok(()),
    };
    let shared = Arc::clone(&parts.shared);
    let longest = config.retry_pause_max;
    tokio::spawn(check_servers(
        config.application_id.clone(),
        process.routes.clone(),
        shared,
        longest,
    ));
    let (records, queue) = mpsc::channel(archive::MAX_QUEUED);
    let archive = tokio::spawn(archive::run(config.clone(), queue));
    let senders = Senders::new(&parts.shared, records);
    let stop = shutdown.clone();
    let span = tracing::Span::current();
    let working = async {
        let worked = tokio::task::spawn_blocking(move || {
            span.in_scope(|| leader::run(&parts, senders, &stop))
        })
        .await;
        drop(timeout(DRAIN_TIMEOUT, archive).await);
        worked.context("the thread of the notifier")?
    };
    tokio::select! {
        worked = working => worked,
        () = async { shutdown.cancelled().await; sleep(SHUTDOWN_TIMEOUT).await } => {
            tracing::warn!("leaving the consumer group takes too long; the last mails may be sent again");
            Ok(())
        }
    }
}

/// Waits for the topics, and creates the parts of the leader loop.
async fn start(
    config: &Config,
    health: &Health,
    process: &ProcessContext,
) -> Result<leader::LeaderContext> {
    let registry = Registry::new(&config.registry)?;
    let dispatcher = process.dispatcher.for_application(config)?;
    config
        .kafka
        .patiently(
            || leader::journal::create_topics(config),
            |why| health.set_failed(Component::KAFKA, &why),
        )
        .await?;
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
    health.set_failed(Component::KAFKA, &format!("waiting for topic {topic}"));
    topics::wait_for(&config.kafka.client("notifier"), &topic).await?;
    health.set_failed(Component::KAFKA, &"not a member of the group yet");
    health.set_failed(Component::SMTP, &"not connected yet");
    let mut others = process.configs.clone();
    others.retain(|other| other.application_id != config.application_id);
    Ok(leader::LeaderContext {
        others,
        config: config.clone(),
        access: process.access.clone(),
        topic,
        reader: ValueDecoder::with_fallback(common::schema::STATE, registry)?,
        routes: process.routes.clone(),
        rate_limits: process.rate_limits.clone(),
        checkpoints: process.checkpoints.clone(),
        shared,
    })
}

/// Checks the mail server with test logins, and removes outdated problems from `/readyz`.
///
/// The first login is at the start, and another one follows each change of the routes. A failed login is retried soon.
/// A problem is outdated if no route needs the server any more, or if no notice is sent to it any more. `longest` is
/// the maximum backoff between two attempts to send a notice.
pub(crate) async fn check_servers(
    application_id: String,
    mut routes: RoutesWatch,
    shared: Arc<SendContext>,
    longest: Duration,
) {
    let health = &shared.health;
    let pause = longest + MAX_ATTEMPT_DURATION;

    // When the last check succeeded; `None` if another one is due.
    let mut checked: Option<Instant> = None;
    loop {
        if routes.has_changed().unwrap_or(false) {
            checked = None;
        }
        let current = routes
            .borrow_and_update()
            .of_applications(&[&application_id]);
        health.forget_webhooks(&current, pause);
        if !current
            .contacts()
            .any(|to| to.kind == RecipientKind::Person)
        {
            health.set_ok(Component::SMTP);
        } else if checked.is_none_or(|at| is_login_due(health, at))
            || health.is_outdated(Component::SMTP, pause)
        {
            let connected = shared.dispatcher.mails.check().await;
            checked = connected.is_ok().then(Instant::now);
            match connected {
                Ok(()) => health.set_ok(Component::SMTP),
                Err(answer) => {
                    tracing::warn!("cannot connect or log in to the mail server: {answer}");
                    ::metrics::counter!(metrics::CONNECT_FAILURES, health.labels()).increment(1);
                    health.set_failed(Component::SMTP, &answer);
                }
            }
        }
        if health.is_outdated(Component::DEAD_LETTERS, pause) {
            health.set_ok(Component::DEAD_LETTERS);
        }
        sleep(longest.min(Duration::from_secs(10))).await;
    }
}

/// Is another test login due after the one at `at`? Not while the server refuses mails: the login could still succeed,
/// and would then remove the problem from `/readyz`.
fn is_login_due(health: &Health, at: Instant) -> bool {
    at.elapsed() > LOGIN_CHECK_INTERVAL && health.is_working(Component::SMTP)
}
