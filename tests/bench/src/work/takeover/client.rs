//! A client that asks all instances for the same object every 20 ms, and sends a report about this object every 100 ms.
//! Further reports are about the other objects, to give the system some work.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use common::avro::Encoder;
use common::schema::{SITE_ATTACK_REPORT, SiteAttackReport, SiteAttackVerdict};
use e2e::Application;
use parking_lot::Mutex;
use rand::RngExt as _;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{MissedTickBehavior, interval};

use super::timeline::{Read, Timeline, Write};
use crate::input::{Sender, Shape};
use crate::systems;

const READ_EVERY: Duration = Duration::from_millis(20);
const WRITE_EVERY: Duration = Duration::from_millis(100);
/// The agent id in the client's own reports. By this id, the client finds its vote in the answers.
const PROBE: &str = "probe";
/// Timeout of a single read.
const TIMEOUT: Duration = Duration::from_secs(2);

/// What the threads and tasks of the client share.
#[derive(Debug)]
struct Shared {
    /// The URL of the object at each instance; `None` while the instance is stopped.
    urls: Mutex<Vec<Option<String>>>,
    seen: Mutex<Timeline>,
    /// The time to which all others are relative. At first it is the start of the client, and later the time of the
    /// fault.
    zero: Mutex<Instant>,
}

/// A running client. Dropping it ends the reads and the reports.
#[derive(Debug)]
pub(super) struct Client {
    shared: Arc<Shared>,
    tasks: Vec<JoinHandle<Result<()>>>,
}

impl Client {
    /// Begins to read the object and to send reports about it.
    pub(super) async fn start(
        app: &Application,
        object: &str,
        urls: Vec<Option<String>>,
    ) -> Result<Self> {
        let shared = Arc::new(Shared {
            urls: Mutex::new(urls),
            seen: Mutex::default(),
            zero: Mutex::new(Instant::now()),
        });
        let topics = app.topics()?;
        let topic = topics.names().reports.clone();
        let encoder = topics.registry().encoder(&topic, SITE_ATTACK_REPORT).await;
        let writing = write(Arc::clone(&shared), topics, encoder, object.to_owned());
        let reading = read(Arc::clone(&shared));
        Ok(Self {
            shared,
            tasks: vec![tokio::spawn(writing), tokio::spawn(reading)],
        })
    }

    /// Sets the URL of the object at one instance. With `None`, that instance is no longer asked.
    pub(super) fn set_url(&self, instance: usize, url: Option<String>) {
        self.shared.urls.lock()[instance] = url;
    }

    /// Notes that the fault happens now. From now on, all times are relative to it, and earlier ones are negative.
    pub(super) fn fault(&self) {
        let (mut zero, mut seen) = (self.shared.zero.lock(), self.shared.seen.lock());
        let now = Instant::now();
        let before = ms(*zero, now);
        *zero = now;
        for read in &mut seen.reads {
            read.asked_ms -= before;
            read.answered_ms -= before;
        }
        for write in &mut seen.writes {
            write.sent_ms -= before;
        }
    }

    /// Time since the fault, in ms.
    pub(super) fn now_ms(&self) -> f64 {
        ms(*self.shared.zero.lock(), Instant::now())
    }

    /// All reads and reports so far.
    pub(super) fn seen(&self) -> Timeline {
        self.shared.seen.lock().clone()
    }

    /// Returns the error if the reads or the reports have failed.
    pub(super) async fn check(&mut self) -> Result<()> {
        for task in &mut self.tasks {
            if task.is_finished() {
                task.await??;
            }
        }
        Ok(())
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

async fn write(
    shared: Arc<Shared>,
    topics: e2e::Topics,
    encoder: Encoder<SiteAttackReport>,
    object: String,
) -> Result<()> {
    let topic = topics.names().reports.clone();
    let mut tick = interval(WRITE_EVERY);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for sequence in 1.. {
        tick.tick().await;
        let report = report(&object, PROBE, sequence);
        let value = encoder.encode(&report)?;
        {
            let (zero, mut seen) = (shared.zero.lock(), shared.seen.lock());
            let sent_ms = ms(*zero, Instant::now());
            seen.writes.push(Write { sent_ms, sequence });
        }
        let key = object.as_bytes();
        topics
            .produce(&topic, None, Some(key), Some(&value))
            .await?;
    }
    Ok(())
}

async fn read(shared: Arc<Shared>) -> Result<()> {
    let client = systems::client(TIMEOUT)?;
    let mut tick = interval(READ_EVERY);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut asking = JoinSet::new();
    loop {
        tick.tick().await;
        while asking.try_join_next().is_some() {}
        let urls = shared.urls.lock().clone();
        for (instance, url) in urls.into_iter().enumerate() {
            let Some(url) = url else { continue };
            let (client, shared) = (client.clone(), Arc::clone(&shared));
            asking.spawn(async move {
                let asked = Instant::now();
                // Ignore a failed read. It is visible as a gap in the timeline.
                let Ok(Some(state)) = systems::read(&client, &url).await else {
                    return;
                };
                let answered = Instant::now();
                let own = state.votes.iter().find(|vote| vote.agent_id == PROBE);
                let (zero, mut seen) = (shared.zero.lock(), shared.seen.lock());
                seen.reads.push(Read {
                    instance,
                    asked_ms: ms(*zero, asked),
                    answered_ms: ms(*zero, answered),
                    sequence: own.map_or(0, |vote| vote.sequence),
                });
            });
        }
    }
}

/// Sends reports about all objects but the first, to give the system some work. Dropping this value ends it.
#[derive(Debug)]
pub(super) struct Load {
    _alive: Arc<()>,
}

impl Load {
    /// Begins to send `per_second` reports per second, each about a random object.
    pub(super) fn start(sender: Sender, objects: usize, per_second: u32) -> Self {
        let alive = Arc::new(());
        let ended = Arc::downgrade(&alive);
        std::thread::spawn(move || {
            let pause = Duration::from_secs(1) / per_second.max(1);
            let mut sequence = 1_000;
            while ended.strong_count() > 0 {
                let object = Shape::object(rand::rng().random_range(1..objects.max(2)));
                sequence += 1;
                if let Err(error) = sender.send(&report(&object, "agent-01", sequence)) {
                    tracing::warn!(%error, "the load ends");
                    return;
                }
                sender.poll();
                std::thread::sleep(pause);
            }
        });
        Self { _alive: alive }
    }
}

fn report(object: &str, agent: &str, sequence: i64) -> SiteAttackReport {
    SiteAttackReport {
        object_id: object.to_owned(),
        agent_id: agent.to_owned(),
        verdict: SiteAttackVerdict::Clear,
        observed_at_ms: jiff::Timestamp::now().as_millisecond(),
        sequence,
        attack_kind: None,
        requests_per_second: Some(100.0),
        detail: None,
    }
}

/// Time from `zero` to `at` in ms. It is negative if `at` is earlier.
fn ms(zero: Instant, at: Instant) -> f64 {
    let after = at.saturating_duration_since(zero).as_secs_f64();
    let before = zero.saturating_duration_since(at).as_secs_f64();
    (after - before) * 1e3
}
