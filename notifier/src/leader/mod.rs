//! The main loop of a notifier. Of all notifiers of an application, one is elected, and the others stand by.
//!
//! [`work`] is the loop of the active one: read states, decide what is due, store that in the journal, and only then
//! send. Its steps are in `active.rs`.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use common::{
    http::access::Access,
    kafka::{self, errors, record::ValueDecoder},
    now_ms,
    process::shutdown::Shutdown,
    schema::ObjectState,
};

use tokio::runtime::Handle;

mod active;
mod agents;
pub(crate) mod checkpoints;
pub(crate) mod comparison;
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
mod takeover;
mod votes;

use active::{ActiveNotifier, Pass};
use checkpoints::SharedCheckpoints;
use election::LeaderElection;
use journal::JournalWriter;
use rate_limits::SharedRateLimits;

use crate::{
    config::Config,
    delivery::senders::{SendContext, Senders},
    health::{Component, Health},
    policy::outage::gap::Gap,
    routing::routes::RoutesWatch,
};

/// How long one pass of the loop waits for the next record or outcome.
const POLL_TIMEOUT: Duration = Duration::from_millis(50);

/// What the loop of the active notifier needs.
pub(crate) struct LeaderContext {
    pub config: Config,
    /// The settings of the other applications of this process.
    pub others: Vec<Config>,
    /// The access file, with the token for requests to the state service.
    pub access: Access,
    /// The states topic.
    pub topic: String,
    pub reader: ValueDecoder<ObjectState>,
    /// The routes of all applications.
    pub routes: RoutesWatch,
    pub rate_limits: SharedRateLimits,
    pub checkpoints: SharedCheckpoints,
    pub shared: Arc<SendContext>,
}

impl LeaderContext {
    fn join_election(&self) -> anyhow::Result<LeaderElection> {
        LeaderElection::join(&self.config, &self.topic, &self.shared.health)
    }

    /// Call this only for a loss that was found: records from about `since_ms` on are gone.
    fn report_loss(&self, since_ms: i64, why: &str) {
        tracing::warn!(why, "Kafka has lost records");
        self.checkpoints
            .report_gap(&self.config.application_id, Gap::lost_records(since_ms));
    }
}

/// What a process remembers between two openings of the journal.
struct LeaderMemory {
    /// When the process started, in ms since 1970.
    started_ms: i64,
    /// The topic id that the journal had when the process started.
    journal_id: Option<u128>,
    /// The last transaction that this process has committed.
    written: Option<JournalWriter>,
    /// True from the replacement of an expired journal producer until the new one has committed. A second expiry in that
    /// time counts as an error.
    is_renewed: bool,
}

impl LeaderMemory {
    fn new(election: &LeaderElection, within: Duration) -> Self {
        Self {
            started_ms: now_ms(),
            journal_id: election.journal_id(within),
            written: None,
            is_renewed: false,
        }
    }

    /// For an empty journal: does it replace one that this process has written or seen?
    fn knew_other_journal(&self, election: &LeaderElection, within: Duration) -> bool {
        self.written.is_some()
            || self
                .journal_id
                .is_some_and(|first| election.journal_id(within).is_some_and(|id| id != first))
    }
}

/// Stays in the consumer group until `shutdown`. Reads states and sends notices while this notifier is the active one.
/// Blocks, and must be called on a thread for blocking work of a tokio runtime.
pub(crate) fn run(
    parts: &LeaderContext,
    mut senders: Senders,
    shutdown: &Shutdown,
) -> anyhow::Result<()> {
    let mut election = parts.join_election()?;
    let mut memory = LeaderMemory::new(&election, parts.shared.timeouts.topic_check);
    let mut journal_checked = Instant::now();
    while !shutdown.is_cancelled() {
        if !memory.is_renewed {
            parts.shared.health.set_load(None);
        }
        if is_journal_lost(parts, &election, &mut journal_checked) {
            drop(election);
            recreate_journal(&parts.config, shutdown);
            election = parts.join_election()?;
        }
        if election.check(Duration::from_millis(100))? {
            let ended = work(parts, &election, &mut senders, &mut memory, shutdown);
            note_end_of_work(&parts.shared.health, ended, &mut memory);
        } else {
            memory.is_renewed = false;
            senders.abort();
        }
    }
    Ok(())
}

/// The loop of the active notifier. Works until another notifier becomes active, the states topic is replaced, or
/// `shutdown`.
fn work(
    parts: &LeaderContext,
    election: &LeaderElection,
    senders: &mut Senders,
    memory: &mut LeaderMemory,
    shutdown: &Shutdown,
) -> anyhow::Result<()> {
    let mut notifier = ActiveNotifier::take_over(parts, election, senders, memory)?;
    while election.check(Duration::ZERO)? {
        let pass = notifier.next_pass(shutdown);
        let is_up_to_date = notifier.read(pass)?;
        let notices = notifier.decide(is_up_to_date);
        let is_checkpoint = notifier.is_checkpoint_due();
        // A notice is stored before it is sent, so that the next notifier knows what may have gone out.
        notifier.store(pass, is_checkpoint)?;
        notifier.send(notices);
        if pass == Pass::Last {
            break;
        }
        if is_checkpoint {
            notifier.report_load();
        }
        if pass == Pass::Normal && notifier.check_topics()?.is_some() {
            return Ok(());
        }
    }
    notifier.abort_sending();
    Ok(())
}

/// Reports why [`work`] has ended. After an error, the next pass opens the journal again, and continues from what was
/// committed. A new producer alone would not be safe, because another notifier may have written meanwhile.
fn note_end_of_work(health: &Health, ended: anyhow::Result<()>, memory: &mut LeaderMemory) {
    for part in [
        Component::STATES,
        Component::DEAD_LETTERS,
        Component::REGISTRY,
    ] {
        health.set_ok(part);
    }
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

/// Was the journal deleted? Asks the brokers only if the election or an error suggests that. After errors, it asks at
/// intervals; `checked` is the time of the last such request.
fn is_journal_lost(
    parts: &LeaderContext,
    election: &LeaderElection,
    checked: &mut Instant,
) -> bool {
    let timeouts = parts.shared.timeouts;
    let is_in_doubt = election.is_passed_over()
        || !parts.shared.health.is_working(Component::KAFKA)
            && has_passed(checked, timeouts.topic_check_interval);
    is_in_doubt && election.is_journal_lost(timeouts.topic_check)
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
