//! The Kafka clients that read the changelog topic.

use std::{
    collections::BTreeMap,
    panic::resume_unwind,
    thread,
    time::{Duration, Instant},
};

use anyhow::Context as _;
use common::kafka;
use rdkafka::{ClientConfig, Offset, TopicPartitionList, consumer::Consumer as _};

use super::RestorerSettings;
use crate::kafka::{
    fetch::{self, Batch, Fetcher},
    offsets::{self, kafka_partition},
};

/// Maximum number of messages per call of librdkafka.
const BATCH: usize = 5_000;
/// The size of the rows that one call of librdkafka should return, in bytes. Its queue does not count them any more.
const BATCH_BYTES: usize = 2 << 20;
/// Number of messages in the first call, while the size of the rows is unknown.
const FIRST_BATCH: usize = 16;
/// Timeout of a request. All stores have to wait during a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Time between two warnings that the changelog cannot be read. librdkafka retries twice a second.
const WARN_INTERVAL: Duration = Duration::from_secs(30);

/// The first offset of a changelog partition, and its end with and without open transactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ChangelogOffsets {
    /// The first available offset.
    pub(super) low: i64,
    /// The last stable offset: the start of the first open transaction, or the end if no transaction is open.
    pub(super) stable: i64,
    /// The high watermark, which includes open transactions.
    pub(super) high: i64,
}

impl ChangelogOffsets {
    /// Whether all transactions before `high` have ended. If no producer can write to the partition any more, `stable`
    /// is then its final end.
    pub(super) fn is_resolved(self) -> bool {
        self.stable >= self.high
    }
}

/// Reads the changelog topic, and looks up its offsets.
pub(super) struct ChangelogClient {
    config: ClientConfig,
    topic: String,
    input: String,
    /// The Kafka clients; `None` while they are closed after a long idle time.
    clients: Option<Clients>,
    /// Maximum number of messages in the next batch.
    batch: usize,
    needed_at: Instant,
    rests_after: Duration,
    warned_at: Option<Instant>,
}

/// Two consumers: one reads committed records, the other only looks up the high watermark.
struct Clients {
    topic: String,
    fetcher: Fetcher,
    uncommitted: kafka::Consumer,
}

impl Clients {
    fn new(config: &ClientConfig, topic: &str) -> anyhow::Result<Self> {
        let mut uncommitted = kafka::without_rebootstrap(config);
        uncommitted
            .set("isolation.level", "read_uncommitted")
            .set("enable.partition.eof", "false");
        Ok(Self {
            topic: topic.to_owned(),
            fetcher: Fetcher::new(config, BATCH)?,
            uncommitted: kafka::create(&uncommitted)?,
        })
    }

    fn await_connections(&self) {
        for client in [&self.uncommitted, self.fetcher.consumer()] {
            kafka::await_connection(client.client());
        }
    }

    fn ends(
        &self,
        partitions: &[u32],
        reached: Option<&[i64]>,
    ) -> anyhow::Result<Vec<ChangelogOffsets>> {
        // This consumer reads no partition, so polling it only handles its errors.
        self.uncommitted.poll(Duration::ZERO);
        for consumer in [&self.uncommitted, self.fetcher.consumer()] {
            consumer.context().reconnect(consumer.client());
        }
        let ends = self.look_up_ends(partitions, reached);
        if ends.is_err() {
            // Refresh the metadata: a client that reads nothing does not notice when the leader of a partition has left
            // the cluster.
            for client in [&self.uncommitted, self.fetcher.consumer()] {
                client.fetch_metadata(Some(&self.topic), REQUEST_TIMEOUT)?;
            }
        }
        ends
    }

    fn look_up_ends(
        &self,
        partitions: &[u32],
        reached: Option<&[i64]>,
    ) -> anyhow::Result<Vec<ChangelogOffsets>> {
        let reader = self.fetcher.consumer();
        let partitions: Vec<i32> = partitions.iter().copied().map(kafka_partition).collect();
        let (topic, uncommitted) = (&self.topic, &self.uncommitted);
        let ask = |client, which| offsets::ask(client, topic, &partitions, which, REQUEST_TIMEOUT);
        // Send the three requests together, so that they take one round trip. Their order does not matter: both ends only
        // grow, so `is_resolved` covers all transactions that were open when this call began.
        let (stable, [low, high]) = thread::scope(|scope| {
            let others = [Offset::Beginning, Offset::End]
                .map(|which| scope.spawn(move || ask(uncommitted, which)));
            let stable = reached.is_none().then(|| ask(reader, Offset::End));
            (
                stable,
                others.map(|other| other.join().unwrap_or_else(|panic| resume_unwind(panic))),
            )
        });
        let (low, high) = (low?, high?);
        let stable = match stable {
            Some(stable) => stable?,
            None if reached == Some(&high) => high.clone(),
            None => ask(reader, Offset::End)?,
        };
        let ends = low.into_iter().zip(high).zip(stable);
        let ends = ends.map(|((low, high), stable)| ChangelogOffsets { low, stable, high });
        Ok(ends.collect())
    }
}

impl ChangelogClient {
    pub(super) fn new(settings: &RestorerSettings) -> anyhow::Result<Self> {
        let (id, names) = (&settings.application_id, &settings.names);
        let mut config = settings.kafka.consumer(&format!("{id}-restore"), id);
        // A fetch may fill half of the queue: it is processed while the next one arrives. Its limits count compressed
        // bytes, which are about half. One partition may take it all, because long changelogs are read one at a time.
        let bytes = (settings.queue_bytes / 4).to_string();
        for key in ["fetch.message.max.bytes", "fetch.max.bytes"] {
            if config.get(key).is_none() {
                config.set(key, &bytes);
            }
        }
        fetch::bound_queue(&mut config, settings.queue_bytes);
        config
            .set("enable.partition.eof", "true")
            // A takeover can wait for the fetch that is under way, so this cannot be much longer.
            .set("fetch.wait.max.ms", "50")
            // A missing offset must be reported: skipping records would leave a gap in the store.
            .set("auto.offset.reset", "error");
        Ok(Self {
            clients: Some(Clients::new(&config, &names.changelog)?),
            config,
            topic: names.changelog.clone(),
            input: names.reports.clone(),
            batch: FIRST_BATCH,
            needed_at: Instant::now(),
            rests_after: settings.rests_after,
            warned_at: None,
        })
    }

    fn clients(&mut self) -> anyhow::Result<&mut Clients> {
        let clients = match self.clients.take() {
            Some(clients) => clients,
            None => {
                let clients = Clients::new(&self.config, &self.topic)?;
                clients.await_connections();
                clients
            }
        };
        Ok(self.clients.insert(clients))
    }

    /// Waits until the new clients are connected, or a timeout has passed (see [`kafka::await_connection`]). Call this
    /// once, before the first request.
    pub(super) fn connect(&self) {
        if let Some(clients) = &self.clients {
            clients.await_connections();
        }
    }

    /// Closes the clients after a long idle time, to free their memory and threads.
    pub(super) fn rest_if(&mut self, idle: bool) {
        let now = Instant::now();
        if !idle {
            self.needed_at = now;
        } else if now.saturating_duration_since(self.needed_at) >= self.rests_after {
            self.clients = None;
        }
    }

    /// Looks up the offsets of partitions, and returns them in the same order.
    ///
    /// # Errors
    /// If the offsets of a partition cannot be looked up. The clients then also refresh their metadata, so that a retry
    /// can succeed.
    pub(super) fn ends(&mut self, partitions: &[u32]) -> anyhow::Result<Vec<ChangelogOffsets>> {
        self.ends_after(partitions, None)
    }

    /// Like [`Self::ends`]. `reached` has the last stable offsets that fetches have reached. If nothing was written after
    /// them, they are not looked up again, because that request would wait for the fetch that is under way.
    pub(super) fn ends_after(
        &mut self,
        partitions: &[u32],
        reached: Option<&[i64]>,
    ) -> anyhow::Result<Vec<ChangelogOffsets>> {
        self.clients()?.ends(partitions, reached)
    }

    /// The id of the changelog; `None` if the brokers do not tell it in time.
    pub(super) fn topic_id(&mut self) -> Option<u128> {
        let Clients {
            topic, uncommitted, ..
        } = self.clients().ok()?;
        let found = kafka::access::topics(uncommitted.client(), &[topic], REQUEST_TIMEOUT);
        found.ok()?.first()?.id
    }

    /// The end of a partition as of the last fetch response. Sends no request.
    pub(super) fn last_known_end(&self, partition: u32) -> Option<i64> {
        let clients = self.clients.as_ref()?;
        clients.fetcher.last_known_end(&self.topic, partition)
    }

    pub(super) fn read_from(&mut self, partition: u32, offset: i64) -> anyhow::Result<()> {
        let Clients { topic, fetcher, .. } = self.clients()?;
        Ok(fetcher.assign(topic, partition, offset)?)
    }

    pub(super) fn stop_reading(&self, partition: u32) {
        let Some(clients) = &self.clients else { return };
        if let Err(error) = clients.fetcher.unassign(&self.topic, partition) {
            // The partition stays assigned, and its records are ignored.
            tracing::warn!(partition, %error, "cannot stop reading the changelog");
        }
    }

    /// Returns the next messages; `None` while the Kafka clients are closed.
    pub(super) fn next(&mut self, timeout: Duration) -> Option<Batch<'_>> {
        let clients = self.clients.as_mut()?;
        Some(clients.fetcher.next_few(timeout, self.batch))
    }

    /// Call this after each batch, with the number of its messages and the size of their values.
    pub(super) fn has_read(&mut self, messages: usize, bytes: usize) {
        self.batch = next_batch(self.batch, messages, bytes);
    }

    /// Logs an error that the brokers have returned instead of records.
    pub(super) fn warn(&mut self, error: &str) {
        if self
            .warned_at
            .is_none_or(|at| at.elapsed() >= WARN_INTERVAL)
        {
            self.warned_at = Some(Instant::now());
            tracing::warn!(
                error,
                topic = self.topic,
                "cannot read the changelog; retrying"
            );
        }
    }

    /// The committed input offsets of the application's consumer group; 0 for a partition without one.
    pub(super) fn group_offsets(
        &mut self,
        partitions: &[u32],
    ) -> anyhow::Result<BTreeMap<u32, i64>> {
        let mut list = TopicPartitionList::new();
        for partition in partitions {
            list.add_partition(&self.input, kafka_partition(*partition));
        }
        let consumer = self.clients()?.fetcher.consumer();
        let committed = consumer.committed_offsets(list, REQUEST_TIMEOUT);
        let committed = committed.context("cannot read the committed offsets")?;
        let offsets = committed.elements().into_iter().map(|element| {
            element.error()?;
            let offset = match element.offset() {
                Offset::Offset(offset) => offset,
                _ => 0,
            };
            Ok((element.partition().unsigned_abs(), offset))
        });
        offsets.collect()
    }
}

/// The maximum number of messages in the next batch. The last one had `messages` of at most `limit`, with `bytes` in all. The
/// limit grows only after a full batch, because a few small rows say little about the next ones.
fn next_batch(limit: usize, messages: usize, bytes: usize) -> usize {
    let most = if messages < limit { limit } else { 2 * limit };
    let fitting = (BATCH_BYTES * messages).checked_div(bytes);
    fitting.unwrap_or(most).min(most).clamp(1, BATCH)
}

#[test]
fn batches_of_large_rows_are_short() {
    for (limit, messages, row_bytes, expected) in [
        (16, 16, 200, 32),
        (16, 3, 200, 16),
        (16, 0, 0, 16),
        (BATCH, BATCH, 200, BATCH),
        (BATCH, 100, 64 << 10, 32),
        (32, 32, 64 << 10, 32),
        (32, 1, 4 << 20, 1),
        // Tombstones have no value.
        (1, 1, 0, 2),
    ] {
        let next = next_batch(limit, messages, messages * row_bytes);
        assert_eq!(next, expected, "{messages} of {limit}, {row_bytes} bytes");
    }
}
