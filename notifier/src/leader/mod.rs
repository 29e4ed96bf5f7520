//! The main loop of the active notifier: read states, ask what is due, write the journal, and only then send.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::Context as _;
use common::{
    http::access::Access,
    kafka::{self, errors, record::ValueDecoder},
    now_ms,
    process::shutdown::Shutdown,
    schema::State,
};
use rdkafka::producer::Producer as _;

mod agents;
pub(crate) mod checkpoints;
mod election;
mod feed;
pub(crate) mod journal;
pub(crate) mod rate_limits;
mod rates;
mod related;
pub(crate) mod service;
mod stalls;

use checkpoints::SharedCheckpoints;
use election::LeaderElection;
use feed::StatesFeed;
use journal::{Journal, TopicChange};
use rate_limits::{RateEvent, SharedRateLimits};
use rates::LiveRates;
use related::OtherApplications;

use crate::{
    config::Config,
    delivery::senders::{SendContext, SendOutcome, Senders},
    health::{Component, LeaderLoad},
    policy::NotificationPolicy,
    routing::routes::RoutesWatch,
};

/// How long one pass of the loop waits for the next record or outcome.
const POLL_TIMEOUT: Duration = Duration::from_millis(50);
/// Time between two transactions that only store positions, and between two updates of the gauges.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// Time between two commits of the group's offsets, which are only for lag monitoring.
const COMMIT_INTERVAL: Duration = Duration::from_secs(5);
/// After the shutdown signal, how long to wait for the outcomes of the current notices.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// What the loop of the active notifier needs.
pub(crate) struct LeaderContext {
    pub config: Config,
    /// The settings of the other applications of this process.
    pub others: Vec<Config>,
    /// The access file, with the token for requests to the state service.
    pub access: Access,
    /// The states topic.
    pub topic: String,
    pub reader: ValueDecoder<State>,
    /// The routes of all applications.
    pub routes: RoutesWatch,
    pub rate_limits: SharedRateLimits,
    pub checkpoints: SharedCheckpoints,
    pub shared: Arc<SendContext>,
}

/// Stays in the consumer group until `shutdown`. Reads states and sends notices while this notifier is the active one.
/// Blocks, and must be called on a thread for blocking work of a tokio runtime.
pub(crate) fn run(
    parts: &LeaderContext,
    mut senders: Senders,
    shutdown: &Shutdown,
) -> anyhow::Result<()> {
    let health = &parts.shared.health;
    let election = LeaderElection::join(&parts.config, &parts.topic, health)?;
    // True from the replacement of an expired journal producer until the new one has committed. A second expiry in that
    // time counts as an error.
    let mut is_renewed = false;
    while !shutdown.is_cancelled() {
        if !is_renewed {
            health.set_load(None);
        }
        if !election.check(Duration::from_millis(100))? {
            is_renewed = false;
            senders.abort();
            continue;
        }
        let ended = work(parts, &election, &mut senders, &mut is_renewed, shutdown);
        for part in [
            Component::STATES,
            Component::DEAD_LETTERS,
            Component::REGISTRY,
        ] {
            health.set_ok(part);
        }
        // After an error, the next pass opens the journal again, and continues from what was committed. A new producer
        // alone would not be safe, because another notifier may have written meanwhile.
        let cause = ended.as_ref().err().and_then(errors::cause);
        is_renewed = !is_renewed && cause.is_some_and(errors::is_forgotten);
        if is_renewed {
            tracing::info!("the journal's transactional id expired; starting a new producer");
        } else if let Err(error) = ended {
            let why = kafka::explain(&error);
            tracing::warn!(why, "the active notifier is interrupted, trying again");
            health.set_failed(Component::KAFKA, &why);
            std::thread::sleep(Duration::from_millis(200));
        }
    }
    Ok(())
}

/// Works until another notifier becomes active, the states topic is replaced, or `shutdown`.
fn work(
    parts: &LeaderContext,
    election: &LeaderElection,
    senders: &mut Senders,
    is_renewed: &mut bool,
    shutdown: &Shutdown,
) -> anyhow::Result<()> {
    let (config, health, topic) = (&parts.config, &parts.shared.health, &parts.topic);
    let timeouts = parts.shared.timeouts;
    let (mut journal, mut stored) = Journal::open(&config.kafka, &config.journal())?;
    match journal.topic_change(topic, timeouts.topic_check) {
        Some(TopicChange::Recreated) => {
            tracing::warn!(
                topic,
                "the topic was deleted and created again, reading it from its beginning"
            );
            (stored.positions, stored.bookmarks) = (Some(Default::default()), Default::default());
        }
        Some(TopicChange::Copied) => {
            feed::find_in_copy(parts, &mut stored)
                .context("cannot find the positions in the copied topic")?;
            tracing::warn!(
                topic,
                "the topic was copied from another cluster; continuing after the last processed states"
            );
        }
        None => {}
    }
    if let Some(checkpoint) = journal.checkpoint() {
        parts.checkpoints.load(&config.application_id, checkpoint);
    }
    let mut feed = StatesFeed::open(parts, election, stored.positions)?;
    feed.bookmarks = stored.bookmarks;
    let mut routes = parts.routes.clone();
    let latest = routes
        .borrow_and_update()
        .of_applications(&[&config.application_id]);
    let mut policy = NotificationPolicy::new(config.timing(), latest, stored.rows);
    for outcome in &senders.unstored {
        apply(outcome, &mut policy);
    }
    let (partitions, incidents_open) = (feed.states.partitions().len(), policy.objects());
    tracing::info!(partitions, incidents_open, "partitions assigned");
    let load = |policy: &NotificationPolicy| LeaderLoad {
        partitions,
        incidents: policy.objects(),
        waiting: policy.backlog(now_ms()).collect(),
    };
    health.set_load(Some(load(&policy)));
    health.set_ok(Component::KAFKA);
    let [mut checkpointed, mut committed, mut checked] = [Instant::now(); 3];
    let mut rates = LiveRates::new(config, &parts.access);
    let mut others = OtherApplications::new(&parts.others, &parts.access);
    let mut agents = agents::poll(config, &parts.access);
    let mut rate_limits = parts.rate_limits.join(&config.application_id);
    let mut stopping: Option<Instant> = None;
    while election.check(Duration::ZERO)? {
        if routes.has_changed().unwrap_or(false) {
            policy.set_routes(
                routes
                    .borrow_and_update()
                    .of_applications(&[&config.application_id]),
            );
        }
        // At the end, wait for the outcomes of the current notices, so that the next notifier does not repeat them.
        stopping = stopping.or(shutdown.is_cancelled().then(Instant::now));
        let is_last =
            stopping.is_some_and(|since| !senders.is_busy() || since.elapsed() > GRACE_PERIOD);
        let is_up_to_date = stopping.is_none() && feed.read(&mut policy)?;
        if stopping.is_some() {
            std::thread::sleep(POLL_TIMEOUT);
        }
        if is_up_to_date && !feed.is_blocked() {
            health.set_up_to_date(Instant::now());
        }
        if is_up_to_date && agents.has_changed().unwrap_or(false) {
            let list = agents.borrow_and_update().clone();
            for agent_id in policy.agents(list, now_ms()) {
                tracing::warn!(
                    agent_id,
                    "an agent is silent or disagrees, but no route has `agents = true`"
                );
            }
        }
        while let Some(outcome) = senders.outcome() {
            apply(&outcome, &mut policy);
            if let Some(until_ms) = outcome.retry_ms {
                rate_limits.announce(&outcome.to, RateEvent::Paused { until_ms });
            }
        }
        rate_limits.update(&mut policy);
        let notices = is_up_to_date.then(|| {
            policy.due(now_ms(), |to, notice| {
                rates.complete(notice);
                let all_routes = routes.borrow().clone();
                others.complete(notice, to, &all_routes);
            })
        });
        for (to, _) in notices.iter().flatten() {
            rate_limits.announce(&to.address, RateEvent::Sent { at_ms: now_ms() });
        }
        let is_time = has_passed(&mut checkpointed, CHECKPOINT_INTERVAL) || is_last;
        if feed.past.is_none() {
            let has_checkpoint =
                journal.set_checkpoint(parts.checkpoints.current(&config.application_id));
            if policy.has_changed() || has_checkpoint || is_time && feed.has_moved {
                journal.write(policy.changes(), &feed.positions, &feed.bookmarks)?;
                (feed.has_moved, *is_renewed) = (false, false);
            }
            senders.unstored.clear();
            if has_passed(&mut committed, COMMIT_INTERVAL) || is_last {
                election.commit(&feed.group_offsets());
            }
        }
        for (to, notice) in notices.into_iter().flatten() {
            senders.send(to, notice);
        }
        if is_last {
            break;
        } else if is_time {
            health.set_load(Some(load(&policy)));
        }
        if stopping.is_none() && has_passed(&mut checked, timeouts.topic_check_interval) {
            // Return, so that the journal is opened again. Its positions have the id of the old topic, so they are
            // discarded then.
            if journal.topic_change(topic, timeouts.topic_check).is_some() {
                return Ok(());
            }
            feed.states.check_partitions(journal.producer.client())?;
            feed.report_stalls(election);
        }
    }
    senders.abort();
    Ok(())
}

fn apply(outcome: &SendOutcome, policy: &mut NotificationPolicy) {
    policy.answered(&outcome.to, outcome.at_ms, outcome.delivery, now_ms());
    if let Some(until_ms) = outcome.retry_ms {
        policy.pause(&outcome.to, until_ms);
    }
}

/// Returns `true` if `time` has passed since the instant `since`, and then resets that instant.
fn has_passed(since: &mut Instant, time: Duration) -> bool {
    let has_passed = since.elapsed() >= time;
    if has_passed {
        *since = Instant::now();
    }
    has_passed
}

#[cfg(test)]
mod tests;
