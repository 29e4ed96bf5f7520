//! Chooses how long the brokers hold a fetch of the input topic.
//!
//! librdkafka sends the next fetch as soon as one is answered. A fetch that ends with the first record costs a request for
//! each batch of an agent. A fetch that collects records must be short, and so costs 20 requests a second even if there are
//! none. A consumer's settings are fixed, so the worker replaces its consumer when the load changes.

use std::{
    collections::BTreeSet,
    sync::mpsc,
    time::{Duration, Instant},
};

use rdkafka::{ClientConfig, Offset, consumer::Consumer as _};

use super::reading::BATCH;
use crate::{
    kafka::{
        fetch::{Fetcher, find_leaders},
        offsets::{self, kafka_partition},
    },
    threads::spawn_thread,
};

/// A batched fetch ends after this time, or when it has [`FETCH_BYTES`].
pub(super) const FETCH_WAIT: Duration = Duration::from_millis(50);
const FETCH_BYTES: usize = 256 << 10;
/// The load is the share of such periods in which records arrive.
const PERIOD: Duration = Duration::from_millis(100);
/// How long a new consumer may take to reach the leaders.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FetchMode {
    /// The brokers answer as soon as they have a record.
    Immediate,
    /// The brokers collect records for [`FETCH_WAIT`].
    Batched,
}

/// Finds the mode that needs fewer requests.
#[derive(Default)]
struct LoadMeter {
    periods: u32,
    busy: u32,
}

impl LoadMeter {
    /// Counts a period. Returns the other mode if that is better than `mode`.
    fn add(&mut self, mode: FetchMode, is_busy: bool) -> Option<FetchMode> {
        self.periods += 1;
        self.busy += u32::from(is_busy);
        let percent = 100 * self.busy / self.periods;
        let better = match (mode, self.periods) {
            (FetchMode::Immediate, 30..) => (percent >= 90).then_some(FetchMode::Batched),
            (FetchMode::Batched, 300..) => (percent < 50).then_some(FetchMode::Immediate),
            _ => return None,
        };
        *self = Self::default();
        better
    }
}

/// Provides a new consumer when the load asks for the other mode.
pub(super) struct FetchTuner {
    mode: FetchMode,
    /// The settings for [`FetchMode::Immediate`].
    config: ClientConfig,
    meter: LoadMeter,
    period_started: Instant,
    has_records: bool,
    /// The consumer that a thread is connecting.
    next: Option<mpsc::Receiver<(FetchMode, Fetcher)>>,
}

impl FetchTuner {
    /// `None` if the user has configured how fetches wait.
    pub(super) fn new(config: ClientConfig) -> Option<Self> {
        let chosen = config
            .get("fetch.min.bytes")
            .or(config.get("fetch.wait.max.ms"));
        chosen.is_none().then(|| Self {
            mode: FetchMode::Immediate,
            config,
            meter: LoadMeter::default(),
            period_started: Instant::now(),
            has_records: false,
            next: None,
        })
    }

    pub(super) fn mode(&self) -> FetchMode {
        self.mode
    }

    /// Call this after each read of these partitions. Returns a consumer that the caller must use from now on.
    pub(super) fn on_read(
        &mut self,
        has_records: bool,
        topic: &str,
        partitions: &BTreeSet<u32>,
    ) -> Option<Fetcher> {
        if let Some(next) = &self.next {
            let connected = next.try_recv();
            if !matches!(connected, Err(mpsc::TryRecvError::Empty)) {
                self.next = None;
            }
            let (mode, fetcher) = connected.ok()?;
            tracing::info!(?mode, "the load has changed; fetching in another mode");
            self.mode = mode;
            return Some(fetcher);
        }
        self.has_records |= has_records;
        if self.period_started.elapsed() >= PERIOD {
            self.period_started = Instant::now();
            let is_busy = std::mem::take(&mut self.has_records);
            let mode = self.meter.add(self.mode, is_busy)?;
            self.next = self.connect(mode, topic, partitions).ok();
        }
        None
    }

    /// Starts a thread that connects a consumer to the leaders, so that the change delays no record.
    fn connect(
        &self,
        mode: FetchMode,
        topic: &str,
        partitions: &BTreeSet<u32>,
    ) -> anyhow::Result<mpsc::Receiver<(FetchMode, Fetcher)>> {
        let config = with_mode(self.config.clone(), mode);
        let topic = topic.to_owned();
        let partitions = Vec::from_iter(partitions.iter().copied().map(kafka_partition));
        let (sender, receiver) = mpsc::channel();
        spawn_thread("connect", move || {
            match connected_fetcher(&config, &topic, &partitions) {
                Ok(fetcher) => drop(sender.send((mode, fetcher))),
                Err(error) => tracing::debug!(?mode, "cannot change the fetch mode: {error:#}"),
            }
        })?;
        Ok(receiver)
    }
}

/// A consumer that has connected to the leaders of `partitions`. Blocks.
fn connected_fetcher(
    config: &ClientConfig,
    topic: &str,
    partitions: &[i32],
) -> anyhow::Result<Fetcher> {
    let fetcher = Fetcher::new(config, BATCH)?;
    let client = fetcher.consumer();
    common::kafka::await_connection(client.client());
    find_leaders(client, topic);
    if !partitions.is_empty() {
        offsets::ask(client, topic, partitions, Offset::End, CONNECT_TIMEOUT)?;
    }
    Ok(fetcher)
}

fn with_mode(mut config: ClientConfig, mode: FetchMode) -> ClientConfig {
    if mode == FetchMode::Batched {
        // If one partition could not fill a fetch, each fetch of its backlog would wait.
        let limits = [
            "fetch.message.max.bytes",
            "max.partition.fetch.bytes",
            "fetch.max.bytes",
        ];
        let limits = limits
            .iter()
            .filter_map(|key| config.get(key)?.parse().ok());
        let bytes = limits.fold(FETCH_BYTES, usize::min);
        config
            .set("fetch.min.bytes", bytes.to_string())
            .set("fetch.wait.max.ms", FETCH_WAIT.as_millis().to_string());
    }
    config
}

#[cfg(test)]
mod tests {
    use super::{FetchMode::*, *};

    #[test]
    fn only_a_lasting_change_of_the_load_changes_the_mode() {
        for (mode, busy, of, expected) in [
            (Immediate, 1, 1, Some((30, Batched))),
            (Immediate, 7, 10, None),
            (Immediate, 20, 150, None),
            (Batched, 7, 10, None),
            (Batched, 200, 300, None),
            (Batched, 0, 1, Some((300, Immediate))),
        ] {
            let mut meter = LoadMeter::default();
            let change = (0..3_000).find_map(|n| Some((n + 1, meter.add(mode, n % of < busy)?)));
            assert_eq!(change, expected, "{mode:?}, {busy} of {of} periods");
        }
    }

    #[test]
    fn the_mode_stays_if_the_new_consumer_fails() {
        let mut config = ClientConfig::new();
        config.set("no.such.setting", "1");
        let mut tuner = FetchTuner::new(config).unwrap();
        let partitions = BTreeSet::from([0]);
        let next = tuner.connect(Batched, "reports", &partitions).unwrap();
        assert!(next.recv().is_err());
        tuner.next = Some(next);
        assert!(tuner.on_read(true, "reports", &partitions).is_none());
        assert_eq!(tuner.mode(), Immediate);
        assert!(tuner.next.is_none(), "it can try again");
    }

    #[test]
    fn the_limits_and_waits_of_the_user_are_kept() {
        let mut config = ClientConfig::new();
        config.set("fetch.message.max.bytes", "1000");
        let batched = with_mode(config, Batched);
        assert_eq!(batched.get("fetch.min.bytes"), Some("1000"));
        assert!(FetchTuner::new(batched).is_none());
    }
}
