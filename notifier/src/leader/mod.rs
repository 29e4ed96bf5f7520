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
use tokio::runtime::Handle;

mod agents;
pub(crate) mod checkpoints;
mod comparison;
mod cuts;
mod election;
mod feed;
mod group_offsets;
pub(crate) mod journal;
pub(crate) mod rate_limits;
mod rates;
mod related;
pub(crate) mod service;
mod stalls;

use checkpoints::SharedCheckpoints;
use comparison::Comparison;
use cuts::JournalIntegrity;
use election::LeaderElection;
use feed::StatesFeed;
use group_offsets::OffsetCommits;
use journal::{Journal, JournalContent, JournalWriter, TopicChange};
use rate_limits::{RateEvent, SharedRateLimits};
use rates::LiveRates;
use related::OtherApplications;

use crate::{
    config::Config,
    delivery::senders::{SendContext, Senders},
    health::{Component, LeaderLoad, UnroutedAlarms},
    policy::NotificationPolicy,
    routing::routes::RoutesWatch,
};

/// How long one pass of the loop waits for the next record or outcome.
const POLL_TIMEOUT: Duration = Duration::from_millis(50);
/// Time between two transactions that only store positions, and between two updates of the gauges.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// After the shutdown signal, how long to wait for the outcomes of the current notices.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// After a crash, an older checkpoint suggests that more than the notifier was down.
const MAX_TAKEOVER_MS: i64 = 30_000;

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

impl LeaderContext {
    fn report_loss(&self, since_ms: i64, why: &str) {
        self.checkpoints
            .report_loss(&self.config.application_id, since_ms, why);
    }
}

/// What a process remembers between two openings of the journal.
struct LeaderMemory {
    /// When the process started, in ms since 1970.
    started_ms: i64,
    /// The topic id that the journal had then.
    journal_id: Option<u128>,
    /// Its last committed transaction.
    written: Option<JournalWriter>,
    /// True from the replacement of an expired journal producer until the new one has committed. A second expiry in that
    /// time counts as an error.
    is_renewed: bool,
}

impl LeaderMemory {
    /// For an empty journal: does it replace one that this process has written or seen?
    fn knew_other_journal(&self, election: &LeaderElection, within: Duration) -> bool {
        let is_replaced = |first| election.journal_id(within).is_some_and(|id| id != first);
        self.written.is_some() || self.journal_id.is_some_and(is_replaced)
    }
}

/// Stays in the consumer group until `shutdown`. Reads states and sends notices while this notifier is the active one.
/// Blocks, and must be called on a thread for blocking work of a tokio runtime.
pub(crate) fn run(
    parts: &LeaderContext,
    mut senders: Senders,
    shutdown: &Shutdown,
) -> anyhow::Result<()> {
    let health = &parts.shared.health;
    let join = || LeaderElection::join(&parts.config, &parts.topic, health);
    let (mut election, timeouts) = (join()?, parts.shared.timeouts);
    let mut memory = LeaderMemory {
        started_ms: now_ms(),
        journal_id: election.journal_id(timeouts.topic_check),
        written: None,
        is_renewed: false,
    };
    let mut checked = Instant::now();
    while !shutdown.is_cancelled() {
        if !memory.is_renewed {
            health.set_load(None);
        }
        let is_in_doubt = election.is_passed_over()
            || !health.is_working(Component::KAFKA)
                && has_passed(&mut checked, timeouts.topic_check_interval);
        if is_in_doubt && election.is_journal_lost(timeouts.topic_check) {
            drop(election);
            recreate_journal(&parts.config, shutdown);
            election = join()?;
        }
        if !election.check(Duration::from_millis(100))? {
            memory.is_renewed = false;
            senders.abort();
            continue;
        }
        let ended = work(parts, &election, &mut senders, &mut memory, shutdown);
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
        memory.is_renewed = !memory.is_renewed && cause.is_some_and(errors::is_forgotten);
        if memory.is_renewed {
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

/// Creates the journal again, as a restart of the notifier would.
fn recreate_journal(config: &Config, shutdown: &Shutdown) {
    tracing::error!(
        topic = config.journal(),
        "the journal is lost, creating it again"
    );
    let creating = shutdown.run_until_cancelled(journal::create_topics(config));
    if let Some(Err(error)) = Handle::current().block_on(creating) {
        tracing::warn!("cannot create the journal, trying again: {error:#}");
    }
}

/// Corrects the stored positions if the states topic was replaced, copied or cut. Returns `true` if it was cut.
fn find_positions(
    parts: &LeaderContext,
    election: &LeaderElection,
    journal: &mut Journal,
    stored: &mut JournalContent,
) -> anyhow::Result<bool> {
    let topic = &parts.topic;
    match journal.topic_change(topic, parts.shared.timeouts.topic_check) {
        Some(TopicChange::Recreated) => {
            tracing::warn!(
                topic,
                "the topic was deleted and created again, reading it from its beginning"
            );
            (stored.positions, stored.bookmarks) = (Some(Default::default()), Default::default());
        }
        Some(TopicChange::Copied) => {
            feed::find_in_copy(parts, stored)
                .context("cannot find the positions in the copied topic")?;
            tracing::warn!(
                topic,
                "the topic was copied from another cluster; continuing after the last processed states"
            );
        }
        None => {
            if let Some(since_ms) = cuts::rewind_states(parts, election, stored)? {
                parts.report_loss(since_ms, "the states topic has become shorter");
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Works until another notifier becomes active, the states topic is replaced, or `shutdown`.
fn work(
    parts: &LeaderContext,
    election: &LeaderElection,
    senders: &mut Senders,
    memory: &mut LeaderMemory,
    shutdown: &Shutdown,
) -> anyhow::Result<()> {
    let (config, health, topic) = (&parts.config, &parts.shared.health, &parts.topic);
    let timeouts = parts.shared.timeouts;
    let (mut journal, mut stored) = Journal::open(&config.kafka, &config.journal())?;
    let is_emptied =
        stored.positions.is_none() && memory.knew_other_journal(election, timeouts.topic_check);
    let mut integrity = JournalIntegrity::of(journal.writer(), is_emptied, memory.written);
    if integrity == JournalIntegrity::Cut {
        let since_ms = journal.last_read.map_or_else(now_ms, |(_, at_ms)| at_ms);
        parts.report_loss(since_ms, "the journal has become shorter");
    }
    let is_cut = find_positions(parts, election, &mut journal, &mut stored)?;
    let written_ms = journal.checkpoint().map(|checkpoint| checkpoint.at_ms);
    let has_gap = is_cut
        || integrity == JournalIntegrity::Cut
        || integrity == JournalIntegrity::InDoubt
            && written_ms.is_some_and(|ms| now_ms() - ms > MAX_TAKEOVER_MS);
    let mut comparison = Comparison::new(config, &parts.access, has_gap);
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
        outcome.apply(&mut policy);
    }
    let (partitions, incidents_open) = (feed.states.partitions().len(), policy.objects());
    tracing::info!(partitions, incidents_open, "partitions assigned");
    let load = |policy: &NotificationPolicy| LeaderLoad {
        partitions,
        incidents: policy.objects(),
        waiting: policy.backlog(now_ms()).collect(),
        unrouted: UnroutedAlarms::of(policy.unrouted()),
    };
    health.set_load(Some(load(&policy)));
    health.set_ok(Component::KAFKA);
    let [mut checkpointed, mut checked] = [Instant::now(); 2];
    let mut commits = OffsetCommits::new(Instant::now());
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
        if is_up_to_date {
            comparison.advance(&mut policy);
        }
        if let Some(since_ms) = policy.take_regression() {
            parts.report_loss(
                since_ms,
                "the state service has gone back to an earlier state",
            );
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
            outcome.apply(&mut policy);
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
            if policy.has_changed() || has_checkpoint || is_last || is_time && feed.has_moved {
                journal.sign(memory.started_ms, is_last);
                journal.write(policy.changes(), &feed.positions, &feed.bookmarks)?;
                (feed.has_moved, memory.is_renewed) = (false, false);
                memory.written = journal.writer();
                if std::mem::replace(&mut integrity, JournalIntegrity::Whole)
                    == JournalIntegrity::InDoubt
                {
                    cuts::check_broker(parts, &journal, memory.started_ms);
                }
            }
            senders.unstored.clear();
            if commits.is_due(Instant::now(), || feed.group_offsets()) || is_last {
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
            feed.check_ends(election)?;
        }
    }
    senders.abort();
    Ok(())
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
