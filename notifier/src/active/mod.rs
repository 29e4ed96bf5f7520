//! The main loop of the active notifier: read states, ask what is due, write the journal, and only then send.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use common::{
    http::access::Access,
    kafka::{self, errors, record::ValueDecoder},
    now_ms,
    process::shutdown::Shutdown,
    schema::State,
};
use rdkafka::producer::Producer as _;

mod feed;
pub(crate) mod journal;
mod rates;
mod seat;
mod stalls;

use feed::Feed;
use journal::Journal;
use rates::Rates;
use seat::Seat;

use crate::{
    audience::routes::Latest,
    config::Config,
    delivery::senders::{Senders, Shared},
    health::{Load, Part},
    knowledge::Knowledge,
};

/// How long one pass of the loop waits for the next record or outcome.
const STEP: Duration = Duration::from_millis(50);
/// Time between two transactions that only store positions, and between two updates of the gauges.
const TELL_EVERY: Duration = Duration::from_secs(1);
/// Time between two commits of the group's offsets, which are only for lag monitoring.
const COMMIT_EVERY: Duration = Duration::from_secs(5);
/// Time between two checks of the states topic: its id, its partitions, and their ends.
const CHECK_EVERY: Duration = Duration::from_secs(if cfg!(test) { 2 } else { 10 });
/// Timeout of these checks. Without an answer, the work goes on, and the next check asks again.
const ANSWER_WITHIN: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 2 });
/// After the shutdown signal, how long to wait for the outcomes of the current notices.
const GRACE: Duration = Duration::from_secs(5);

/// The parts that the active notifier uses.
pub(crate) struct Parts {
    pub config: Config,
    /// Has the login at the state service.
    pub access: Access,
    /// The states topic.
    pub topic: String,
    pub reader: ValueDecoder<State>,
    pub routes: Latest,
    pub shared: Arc<Shared>,
}

/// Stays in the consumer group until `shutdown`. Reads states and sends notices while this notifier is the active one.
/// Blocks, and must be called on a thread for blocking work of a tokio runtime.
pub(crate) fn run(parts: &Parts, mut senders: Senders, shutdown: &Shutdown) -> anyhow::Result<()> {
    let health = &parts.shared.health;
    let seat = Seat::join(&parts.config, &parts.topic, health)?;
    // Has the producer of the journal been replaced, and the new one not written yet?
    let mut is_renewed = false;
    while !shutdown.is_cancelled() {
        if !is_renewed {
            health.set_load(None);
        }
        if !seat.check(Duration::from_millis(100))? {
            is_renewed = false;
            senders.abort();
            continue;
        }
        let ended = work(parts, &seat, &mut senders, &mut is_renewed, shutdown);
        for part in [Part::STATES, Part::DEAD_LETTERS, Part::REGISTRY] {
            health.works(part);
        }
        // After an error, the next pass opens the journal again, and continues from what was committed. A new producer
        // alone would not be safe, because another notifier may have written meanwhile.
        let cause = ended.as_ref().err().and_then(errors::cause);
        is_renewed = !is_renewed && cause.is_some_and(errors::is_forgotten);
        if is_renewed {
            tracing::info!(
                "Kafka has forgotten the producer of the journal, going on with a new one"
            );
        } else if let Err(error) = ended {
            let why = kafka::explain(&error);
            tracing::warn!(why, "the active notifier is interrupted, trying again");
            health.fails(Part::KAFKA, &why);
            std::thread::sleep(Duration::from_millis(200));
        }
    }
    Ok(())
}

/// Works until another notifier becomes active, the states topic is replaced, or `shutdown`.
fn work(
    parts: &Parts,
    seat: &Seat,
    senders: &mut Senders,
    is_renewed: &mut bool,
    shutdown: &Shutdown,
) -> anyhow::Result<()> {
    let (config, health, topic) = (&parts.config, &parts.shared.health, &parts.topic);
    let (mut journal, mut stored) = Journal::open(&config.kafka, &config.journal())?;
    if journal.is_another_topic(topic, ANSWER_WITHIN) {
        tracing::warn!(
            topic,
            "the topic was deleted and created again, reading it from its beginning"
        );
        stored.positions = Some(Default::default());
    }
    let mut feed = Feed::open(parts, seat, stored.positions)?;
    let mut routes = parts.routes.clone();
    let latest = routes.borrow_and_update().clone();
    let mut knowledge = Knowledge::new(config.timing(), latest, stored.rows);
    for (to, at_ms, delivery) in &senders.unstored {
        knowledge.answered(to, *at_ms, *delivery, now_ms());
    }
    let (partitions, incidents_open) = (feed.states.partitions().len(), knowledge.objects());
    tracing::info!(partitions, incidents_open, "partitions assigned");
    let load = |knowledge: &Knowledge| Load {
        partitions,
        incidents: knowledge.objects(),
        waiting: knowledge.backlog(now_ms()).collect(),
    };
    health.set_load(Some(load(&knowledge)));
    health.works(Part::KAFKA);
    let [mut told, mut committed, mut checked] = [Instant::now(); 3];
    let mut rates = Rates::new(config, &parts.access);
    let mut stopping: Option<Instant> = None;
    while seat.check(Duration::ZERO)? {
        if routes.has_changed().unwrap_or(false) {
            knowledge.set_routes(routes.borrow_and_update().clone());
        }
        // At the end, wait for the outcomes of the current notices, so that the next notifier does not repeat them.
        stopping = stopping.or(shutdown.is_cancelled().then(Instant::now));
        let is_last = stopping.is_some_and(|since| !senders.is_busy() || since.elapsed() > GRACE);
        let is_up_to_date = stopping.is_none() && feed.read(&mut knowledge)?;
        if stopping.is_some() {
            std::thread::sleep(STEP);
        }
        while let Some((to, at_ms, delivery)) = senders.outcome() {
            knowledge.answered(&to, at_ms, delivery, now_ms());
        }
        let notices =
            is_up_to_date.then(|| knowledge.due(now_ms(), |notice| rates.complete(notice)));
        let is_time = has_passed(&mut told, TELL_EVERY) || is_last;
        if feed.past.is_none() {
            if knowledge.has_changed() || is_time && feed.has_moved {
                journal.write(knowledge.changes(), &feed.positions)?;
                (feed.has_moved, *is_renewed) = (false, false);
            }
            senders.unstored.clear();
            if has_passed(&mut committed, COMMIT_EVERY) || is_last {
                seat.commit(&feed.positions);
            }
        }
        for (to, notice) in notices.into_iter().flatten() {
            senders.send(to, notice);
        }
        if is_last {
            break;
        } else if is_time {
            health.set_load(Some(load(&knowledge)));
        }
        if stopping.is_none() && has_passed(&mut checked, CHECK_EVERY) {
            // The stored positions still have the old id, so the next call discards them.
            if journal.is_another_topic(topic, ANSWER_WITHIN) {
                return Ok(());
            }
            feed.states.check_partitions(journal.producer.client())?;
            feed.tell_stalls(seat);
        }
    }
    senders.abort();
    Ok(())
}

/// Has `time` passed `since` then? If so, the time begins again.
fn has_passed(since: &mut Instant, time: Duration) -> bool {
    let has_passed = since.elapsed() >= time;
    if has_passed {
        *since = Instant::now();
    }
    has_passed
}

#[cfg(test)]
mod tests;
