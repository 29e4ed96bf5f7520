//! Reads the incidents topic. Kafka is the archive: each request reads the topic from the time that it asks for.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use common::{
    avro::registry::Registry,
    kafka::{
        reader::{ReadEvent, TopicReader},
        record::{self, TopicRecord, ValueDecoder},
    },
    schema::{INCIDENT_EVENT, INCIDENT_MESSAGE, IncidentEvent, IncidentMessage},
};
use rdkafka::ClientConfig;
use tokio::{runtime::Handle, sync::Semaphore};

/// Maximum number of requests that read the topic at the same time. Each has a consumer of its own.
const MAX_READERS: usize = 4;
/// A request must have read the topic to its end within this time.
const READ_TIMEOUT: Duration = Duration::from_secs(20);
/// The reading begins this much earlier than asked, in ms. The times of records come from the clocks of several machines.
const CLOCK_MARGIN_MS: i64 = 60_000;
/// Maximum size of a consumer's queue, in bytes.
const QUEUE_BYTES: usize = 2 << 20;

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
}

impl IncidentArchive {
    /// `settings` are those of a consumer of `topic`.
    pub(crate) fn new(
        mut settings: ClientConfig,
        topic: String,
        registry: &Registry,
    ) -> anyhow::Result<Self> {
        engine::runtime::kafka::fetch::bound_queue(&mut settings, QUEUE_BYTES);
        // At the end of a topic, the broker waits this long before it answers a fetch. Only that answer reports the end.
        settings.set("fetch.wait.max.ms", "10");
        Ok(Self {
            settings,
            topic,
            events: ValueDecoder::new(INCIDENT_EVENT, registry.clone())?,
            messages: ValueDecoder::new(INCIDENT_MESSAGE, registry.clone())?,
            readers: Semaphore::new(MAX_READERS),
        })
    }

    /// Passes all records from `since_ms` on to `found`, and some earlier ones. With an `id`, passes only the records of
    /// that incident.
    ///
    /// # Errors
    /// Kafka or the schema registry does not answer, or the topic cannot be read in time.
    pub(crate) async fn read(
        &self,
        since_ms: i64,
        id: Option<&str>,
        mut found: impl FnMut(ArchiveEntry),
    ) -> anyhow::Result<()> {
        let turn = tokio::time::timeout(READ_TIMEOUT, self.readers.acquire()).await;
        let _turn = turn.context("too many requests read the archive")?;
        let deadline = Instant::now() + READ_TIMEOUT;
        // Kafka gives negative times other meanings.
        let since_ms = since_ms.saturating_sub(CLOCK_MARGIN_MS).max(0);
        tokio::task::block_in_place(|| {
            let (mut topic, _) = TopicReader::open_since(&self.settings, &self.topic, since_ms)?;
            while !topic.has_caught_up() {
                ensure!(
                    Instant::now() < deadline,
                    "topic {} was not read to its end within {READ_TIMEOUT:?}; ask for a shorter time",
                    self.topic
                );
                if let ReadEvent::Record(record) = topic.next(Duration::from_millis(100))
                    && id.is_none_or(|id| record.key.as_deref() == Some(id.as_bytes()))
                    && let Some(entry) = Handle::current().block_on(self.decode(&record))?
                {
                    found(entry);
                }
            }
            // Closing a consumer takes up to 0.1 s.
            tokio::task::spawn_blocking(move || drop(topic));
            Ok(())
        })
    }

    /// Returns `None` for a record that is neither an event nor a message. Later releases may write other records.
    async fn decode(&self, record: &TopicRecord) -> anyhow::Result<Option<ArchiveEntry>> {
        if record.key.as_deref() == Some(super::rules::KEY.as_bytes()) {
            return Ok(None);
        }
        let value = record.value.as_deref().unwrap_or_default();
        let read = match self.events.read(value).await {
            Err(record::DecodeError::Undecodable("unexpected-type", _)) => {
                self.messages.read(value).await.map(ArchiveEntry::Message)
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
