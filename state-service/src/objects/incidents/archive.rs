//! Reads the incidents topic. Kafka is the archive: each request reads the parts of the topic that the [`ArchiveIndex`]
//! names. One thread follows the topic and keeps the index current.

use std::{
    ops::RangeInclusive,
    sync::{Arc, Once},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail, ensure};
use common::{
    avro::registry::Registry,
    kafka::{
        reader::{Positions, ReadEvent, TopicReader},
        record::{self, TopicRecord, ValueDecoder},
    },
    schema::{
        INCIDENT_EVENT, INCIDENT_MESSAGE, IncidentEvent, IncidentMessage, incident::began_ms,
    },
};
use parking_lot::RwLock;
use rdkafka::ClientConfig;
use tokio::{runtime::Handle, sync::Semaphore};

use super::index::ArchiveIndex;

/// Maximum number of requests that read the topic at the same time. Each has a consumer of its own.
const MAX_READERS: usize = 4;
/// A request must have read its records within this time.
const READ_TIMEOUT: Duration = Duration::from_secs(20);
/// The reading begins this much earlier than asked, in ms. The times of records come from the clocks of several machines.
const CLOCK_MARGIN_MS: i64 = 60_000;
/// Maximum size of a consumer's queue, in bytes.
const QUEUE_BYTES: usize = 1 << 20;
/// How long the index's thread waits for a record, and before it connects again.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);

/// A record of the incidents topic.
#[derive(Debug)]
pub(crate) enum ArchiveEntry {
    /// A record of the state service.
    Event(Box<IncidentEvent>),
    /// A record of the notifier.
    Message(IncidentMessage),
}

/// The incidents topic of an application.
pub(crate) struct IncidentArchive {
    settings: ClientConfig,
    topic: String,
    events: ValueDecoder<IncidentEvent>,
    messages: ValueDecoder<IncidentMessage>,
    readers: Semaphore,
    index: Arc<RwLock<ArchiveIndex>>,
    /// The first request starts the thread that builds the index.
    indexing: Once,
}

impl IncidentArchive {
    /// `settings` are those of a consumer of `topic`.
    pub(crate) fn new(
        mut settings: ClientConfig,
        topic: String,
        registry: &Registry,
    ) -> anyhow::Result<Self> {
        streams::kafka::fetch::bound_queue(&mut settings, QUEUE_BYTES);
        Ok(Self {
            settings,
            topic,
            // Neither the notifier's schema ids nor those from before an import are pinned.
            events: ValueDecoder::with_fallback(INCIDENT_EVENT, registry.clone())?,
            messages: ValueDecoder::with_fallback(INCIDENT_MESSAGE, registry.clone())?,
            readers: Semaphore::new(MAX_READERS),
            index: Arc::default(),
            indexing: Once::new(),
        })
    }

    /// Lets `read` read the records from `since_ms` on, and some earlier ones. It runs where it may block.
    ///
    /// # Errors
    /// Kafka does not answer, or `read` fails.
    pub(super) async fn open<T>(
        &self,
        since_ms: i64,
        read: impl FnOnce(&mut ArchiveReader<'_>) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        self.indexing.call_once(|| self.start_indexing());
        self.open_unindexed(since_ms, read).await
    }

    /// Like [`Self::open`], but does not start the thread that builds the index.
    pub(super) async fn open_unindexed<T>(
        &self,
        since_ms: i64,
        read: impl FnOnce(&mut ArchiveReader<'_>) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let turn = tokio::time::timeout(READ_TIMEOUT, self.readers.acquire()).await;
        let _turn = turn.context("too many requests read the archive")?;
        let deadline = Instant::now() + READ_TIMEOUT;
        // Kafka gives negative times other meanings.
        let since_ms = since_ms.saturating_sub(CLOCK_MARGIN_MS).max(0);
        let mut settings = self.settings.clone();
        // At the end of a topic, the broker waits this long before it answers a fetch. Only that answer reports the end.
        settings.set("fetch.wait.max.ms", "10");
        tokio::task::block_in_place(|| {
            let topic = TopicReader::connect(&settings, &self.topic)?;
            let from = topic.positions_since(since_ms)?;
            let mut reader = ArchiveReader {
                archive: self,
                topic,
                from,
                deadline,
            };
            let result = read(&mut reader);
            // Closing a consumer takes up to 0.1 s.
            let topic = reader.topic;
            tokio::task::spawn_blocking(move || drop(topic));
            result
        })
    }

    /// Starts a thread that adds the key of each record to the index, until the archive is dropped.
    fn start_indexing(&self) {
        let (settings, topic) = (self.settings.clone(), self.topic.clone());
        let index = Arc::downgrade(&self.index);
        let follow = move || {
            let mut reader = None;
            while let Some(index) = index.upgrade() {
                let Some(reader) = &mut reader else {
                    // Requests get the same error, and report it.
                    reader = TopicReader::open(&settings, &topic, &Positions::new()).ok();
                    if reader.is_none() {
                        thread::sleep(FOLLOW_INTERVAL);
                    }
                    continue;
                };
                if let ReadEvent::Record(record) = reader.next(FOLLOW_INTERVAL)
                    && let Some(began_ms) = incident_id(&record).and_then(began_ms)
                {
                    index.write().add(record.partition, record.offset, began_ms);
                }
            }
        };
        let thread = thread::Builder::new().name("archive-index".into());
        if let Err(error) = thread.spawn(follow) {
            tracing::error!(%error, "cannot start the thread that indexes incidents");
        }
    }

    /// Returns `None` for a record that is neither an event nor a message. Later releases may write other records.
    async fn decode(&self, record: &TopicRecord) -> anyhow::Result<Option<ArchiveEntry>> {
        let value = record.value.as_deref().unwrap_or_default();
        let read = match self.events.read(value).await {
            Err(error @ record::DecodeError::Undecodable(..)) => {
                let message = self.messages.read(value).await;
                message.map(ArchiveEntry::Message).or(Err(error))
            }
            read => read.map(|event| ArchiveEntry::Event(Box::new(event))),
        };
        match read {
            Ok(entry) => Ok(Some(entry)),
            Err(record::DecodeError::Unavailable(why)) => {
                bail!("the schema registry does not answer: {why}")
            }
            Err(record::DecodeError::Undecodable(reason, detail)) => {
                let offset = record.offset;
                tracing::warn!(
                    offset,
                    reason,
                    detail,
                    "a record of the incidents topic is skipped"
                );
                Ok(None)
            }
        }
    }
}

/// The consumer of one request.
pub(super) struct ArchiveReader<'a> {
    archive: &'a IncidentArchive,
    topic: TopicReader,
    /// Earlier records are too old for the request.
    from: Positions,
    deadline: Instant,
}

impl ArchiveReader<'_> {
    /// Divides the time up to `until_ms` into growing spans, the newest first.
    pub(super) fn spans(&self, until_ms: i64) -> Vec<RangeInclusive<i64>> {
        self.archive.index.read().spans(&self.from, until_ms)
    }

    /// Passes the records of the incidents that began in `span` to `found`, if their id and their undecoded value
    /// are wanted.
    ///
    /// # Errors
    /// The schema registry does not answer, or the records cannot be read in time.
    pub(super) fn read(
        &mut self,
        span: &RangeInclusive<i64>,
        mut is_wanted: impl FnMut(&str, &[u8]) -> bool,
        mut found: impl FnMut(ArchiveEntry),
    ) -> anyhow::Result<()> {
        let mut is_wanted = |record: &TopicRecord| {
            let id = incident_id(record).unwrap_or_default();
            began_ms(id).is_some_and(|ms| span.contains(&ms))
                && is_wanted(id, record.value.as_deref().unwrap_or_default())
        };
        for (&partition, &from) in &self.from {
            let ranges = self.archive.index.read().offsets(partition, from, span);
            for offsets in ranges {
                self.topic.start([(partition, offsets.clone())])?;
                loop {
                    ensure!(
                        Instant::now() < self.deadline,
                        "topic {} was not read within {READ_TIMEOUT:?}; ask for a shorter time",
                        self.archive.topic
                    );
                    let record = match self.topic.next(Duration::from_millis(100)) {
                        ReadEvent::Record(record) if record.offset < offsets.end => record,
                        ReadEvent::Record(_) | ReadEvent::End(_) => break,
                        ReadEvent::Nothing => continue,
                    };
                    if record.offset >= offsets.start
                        && is_wanted(&record)
                        && let Some(entry) =
                            Handle::current().block_on(self.archive.decode(&record))?
                    {
                        found(entry);
                    }
                }
            }
        }
        Ok(())
    }
}

/// The key of a record. It is the id of an incident, unless the record has the rules in force.
fn incident_id(record: &TopicRecord) -> Option<&str> {
    str::from_utf8(record.key.as_deref()?).ok()
}
