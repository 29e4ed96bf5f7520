//! The journal: a topic that stores the state of the active notifier.
//!
//! The topic is compacted and has one partition. Each row is JSON. Changed rows and the positions in the states topic
//! are written in one transaction. A notifier that opens the journal fences the previous writer, so only one notifier
//! can write.

use std::{
    collections::{BTreeMap, HashMap},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use common::kafka::{
    self, KafkaArgs,
    bookmark::Bookmark,
    errors,
    permissions::{MissingAcls, Need},
    reader::{Positions, ReadEvent, TopicReader},
    record::TopicRecord,
    topics::{ExistingTopic, LARGE_RECORDS, SMALL_SEGMENTS, TopicAdmin, TopicSpec, topic_id_text},
};
use rdkafka::{
    ClientConfig,
    error::{KafkaError, RDKafkaErrorCode},
    metadata::Metadata,
    producer::{BaseRecord, Producer as _},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    config::Config,
    policy::{JournalRow, TrackedObject, outage::checkpoint::OutageCheckpoint},
};

mod legacy;

/// Version of the rows that this program writes, and the newest one that it reads. Unknown fields are ignored,
/// so a new field needs no new version.
const VERSION: u32 = 1;
/// Timeout of a request to Kafka.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

const INCIDENT: &str = "incident/";
const RECIPIENT: &str = "recipient/";
const POSITIONS: &str = "positions";

/// The content of the journal.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct JournalContent {
    /// All objects and recipients.
    pub rows: Vec<JournalRow>,
    /// Where to continue in the states topic; `None` before the first start.
    pub positions: Option<Positions>,
    /// The last processed record of each partition, if it is known.
    pub bookmarks: BTreeMap<i32, Bookmark>,
}

/// The value of a record: a row, with the version of its format.
#[derive(Debug, Serialize, Deserialize)]
struct Versioned<T> {
    version: u32,
    row: T,
    /// Only beside the positions.
    #[serde(flatten)]
    metadata: PositionsMetadata,
}

/// What is stored beside the positions. It has no row of its own, because a reader refuses an unknown key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PositionsMetadata {
    /// The id of the states topic, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    topic_id: Option<String>,
    /// The id of the journal, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    journal_id: Option<String>,
    /// The last processed record of each partition.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    bookmarks: Vec<(i32, Bookmark)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    watchdog: Option<OutageCheckpoint>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    writer: Option<JournalWriter>,
}

/// Who has written a transaction. This shows the next reader whether later ones can be missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct JournalWriter {
    /// When the process started, in ms since 1970.
    pub started_ms: i64,
    /// Grows with each transaction.
    pub sequence: i64,
    /// Is this the last transaction before a shutdown?
    pub has_stopped: bool,
}

/// What has happened to the states topic since the positions were stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TopicChange {
    /// It was deleted and created again.
    Recreated,
    /// It was copied to another cluster, together with the journal.
    Copied,
}

/// The writer of the journal. Only one notifier can write at a time.
pub(super) struct Journal {
    topic: String,
    pub(super) producer: kafka::Producer,
    /// The offset and the timestamp of the last record at the opening.
    pub(super) last_read: Option<(i64, i64)>,
    metadata: PositionsMetadata,
}

/// Creates the journal and the dead letters if they do not exist, and checks all permissions of the notifier.
pub(crate) async fn create_topics(config: &Config) -> Result<()> {
    let specs = [
        topic_spec(config.dead_letters(), false, vec![LARGE_RECORDS]),
        topic_spec(config.journal(), true, vec![LARGE_RECORDS, SMALL_SEGMENTS]),
    ];
    let look = TopicAdmin::look(&config.kafka.client("notifier-admin"), REQUEST_TIMEOUT).await?;
    let found = look.find_or_create(&specs, config.replication_factor).await;
    // A missing permission can be the reason for an error here. If both fail, return the error that explains more.
    let permissions = config.permissions();
    let checked = look.check_permissions(&config.kafka, &permissions).await;
    let found = match (found, checked) {
        (found, Ok(())) => found?,
        (Ok(_), Err(missing)) => return Err(missing.into()),
        (Err(error), Err(missing)) => return Err(missing.or(error)),
    };
    look.close();
    found
        .last()
        .map_or(Ok(()), |journal| check(&config.journal(), journal))
}

fn topic_spec(
    name: String,
    is_journal: bool,
    config: Vec<(&'static str, &'static str)>,
) -> TopicSpec {
    TopicSpec {
        name,
        partitions: 1,
        exact: is_journal,
        compact: is_journal,
        config,
    }
}

/// Refuses a journal from which Kafka would also delete rows by their age.
fn check(name: &str, found: &ExistingTopic) -> Result<()> {
    let settings = found.settings.as_ref();
    ensure!(
        !settings.is_some_and(|settings| settings.has_policy("delete")),
        "topic {name} must have cleanup.policy=compact alone, or long incidents are forgotten: set it with \
         `kafka-configs --alter --entity-type topics --entity-name {name} --add-config cleanup.policy=compact`"
    );
    Ok(())
}

/// The settings of the producer of the journal `topic`.
pub(crate) fn settings(kafka: &KafkaArgs, topic: &str) -> ClientConfig {
    let mut settings = kafka.producer("notifier-journal");
    settings
        .set("transactional.id", topic)
        .set("transaction.timeout.ms", "60000")
        // librdkafka refuses a time longer than `transaction.timeout.ms`. Users may have set a longer one for other
        // producers.
        .set("message.timeout.ms", "60000")
        .set("retry.backoff.ms", "10")
        .set("linger.ms", "0");
    settings
}

impl Journal {
    /// Fences the previous writer, and reads the journal. Blocks.
    pub(super) fn open(kafka: &KafkaArgs, topic: &str) -> Result<(Self, JournalContent)> {
        let producer: kafka::Producer = kafka::create(&settings(kafka, topic))?;
        kafka::await_connection(producer.client());
        let fenced = producer.init_transactions(REQUEST_TIMEOUT);
        fenced.map_err(|error| explain(topic, error))?;
        let settings = kafka.consumer("notifier-journal", topic);
        let mut rows = HashMap::new();
        let mut last_read = None;
        read_to_end(settings, topic, |record| {
            last_read = Some((record.offset, record.timestamp_ms.unwrap_or(0)));
            let key = String::from_utf8_lossy(&record.key.unwrap_or_default()).into_owned();
            match record.value {
                Some(value) => rows.insert(key, value),
                None => rows.remove(&key),
            };
        })?;
        let moved = legacy::remove_urls(&mut rows)?;
        let (stored, metadata) = decode_all(rows)?;
        let journal = Self {
            topic: topic.to_owned(),
            producer,
            last_read,
            metadata,
        };
        if !moved.is_empty() {
            journal.producer.begin_transaction()?;
            moved
                .into_iter()
                .try_for_each(|(key, value)| journal.send(&key, value))?;
            journal.commit()?;
        }
        Ok((journal, stored))
    }

    /// Is `states` another topic than the one that the positions refer to? If so, the caller must replace its positions,
    /// because the next write stores the new ids. Waits for the brokers up to `within`.
    pub(super) fn topic_change(&mut self, states: &str, within: Duration) -> Option<TopicChange> {
        let found =
            kafka::access::topics(self.producer.client(), &[states, &self.topic], within).ok()?;
        let is_copy = update_id(&found, &self.topic, &mut self.metadata.journal_id);
        let change = if is_copy {
            TopicChange::Copied
        } else {
            TopicChange::Recreated
        };
        update_id(&found, states, &mut self.metadata.topic_id).then_some(change)
    }

    /// Does more than one broker store the journal? Without an answer, that is assumed.
    pub(super) fn is_replicated(&self, within: Duration) -> bool {
        let found = self
            .producer
            .client()
            .fetch_metadata(Some(&self.topic), within);
        let mut topics = found.iter().flat_map(Metadata::topics);
        topics.all(|topic| {
            topic
                .partitions()
                .iter()
                .all(|one| one.replicas().len() > 1)
        })
    }

    pub(super) fn writer(&self) -> Option<JournalWriter> {
        self.metadata.writer
    }

    /// Names the writer of the next transaction.
    pub(super) fn sign(&mut self, started_ms: i64, has_stopped: bool) {
        // A journal can lack the sequence number. It then starts again at the time in ms, which is
        // higher than any earlier number.
        let sequence = self
            .writer()
            .map_or_else(common::now_ms, |last| last.sequence + 1);
        self.metadata.writer = Some(JournalWriter {
            started_ms,
            sequence,
            has_stopped,
        });
    }

    pub(super) fn checkpoint(&self) -> Option<OutageCheckpoint> {
        self.metadata.watchdog.clone()
    }

    /// Sets the watchdog's checkpoint for the next write. Returns `true` if it has changed.
    pub(super) fn set_checkpoint(&mut self, checkpoint: Option<OutageCheckpoint>) -> bool {
        std::mem::replace(&mut self.metadata.watchdog, checkpoint) != self.metadata.watchdog
    }

    /// Writes `rows` and `positions` in one transaction. Blocks. After an error, the journal must be opened again, because
    /// another notifier has opened it, or the outcome is unknown.
    pub(super) fn write(
        &self,
        rows: impl IntoIterator<Item = JournalRow>,
        positions: &Positions,
        bookmarks: &BTreeMap<i32, Bookmark>,
    ) -> Result<()> {
        self.producer.begin_transaction()?;
        for row in rows {
            let (key, value) = match row {
                JournalRow::Object(id, row) => (
                    INCIDENT.to_owned() + &id,
                    row.map(|r| encode(&r, PositionsMetadata::default())),
                ),
                JournalRow::Recipient(to, row) => (
                    RECIPIENT.to_owned() + &to,
                    Some(encode(&row, PositionsMetadata::default())),
                ),
            };
            self.send(&key, value.transpose()?)?;
        }
        let metadata = PositionsMetadata {
            bookmarks: bookmarks.clone().into_iter().collect(),
            ..self.metadata.clone()
        };
        self.send(POSITIONS, Some(encode(positions, metadata)?))?;
        self.commit()
    }

    fn commit(&self) -> Result<()> {
        let deadline = Instant::now() + 3 * REQUEST_TIMEOUT;
        loop {
            match self.producer.commit_transaction(REQUEST_TIMEOUT) {
                Err(KafkaError::Transaction(e))
                    if e.is_retriable() && Instant::now() < deadline => {}
                ended => return Ok(ended?),
            }
        }
    }

    fn send(&self, key: &str, value: Option<Vec<u8>>) -> Result<()> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        loop {
            let mut record = BaseRecord::to(&self.topic).partition(0).key(key);
            record.payload = value.as_ref();
            let Err((error, _)) = self.producer.send(record) else {
                return Ok(());
            };
            match error.rdkafka_error_code() {
                Some(RDKafkaErrorCode::QueueFull) if Instant::now() < deadline => {
                    self.producer.poll(Duration::from_millis(100));
                }
                // If the transaction has failed, `send` does not say why. The calls of the transactional API do.
                Some(RDKafkaErrorCode::State) => {
                    bail!(self.producer.begin_transaction().err().unwrap_or(error))
                }
                _ => bail!(error),
            }
        }
    }
}

/// Stores the present id of the topic `name`, if it was found. Returns `true` if it replaces another id.
fn update_id(
    found: &[kafka::access::TopicAccess],
    name: &str,
    stored: &mut Option<String>,
) -> bool {
    let id = found
        .iter()
        .find(|topic| topic.name == name)
        .and_then(|topic| topic.id);
    let earlier = id.and_then(|id| stored.replace(topic_id_text(id)));
    earlier.is_some() && earlier != *stored
}

/// If the brokers refuse the transactional id `id`, names the missing permission.
fn explain(id: &str, error: KafkaError) -> anyhow::Error {
    if errors::code(&error) == Some(RDKafkaErrorCode::TransactionalIdAuthorizationFailed) {
        return MissingAcls(vec![Need::transactional_ids(id)]).into();
    }
    anyhow::Error::new(error).context("cannot take over the journal")
}

fn encode<T: Serialize>(row: &T, metadata: PositionsMetadata) -> serde_json::Result<Vec<u8>> {
    serde_json::to_vec(&Versioned {
        version: VERSION,
        row,
        metadata,
    })
}

fn decode<T: DeserializeOwned>(key: &str, value: &[u8]) -> Result<Versioned<T>> {
    // Check the version first, because rows of a later version may have other fields.
    let found: serde_json::Value = serde_json::from_slice(value).context(key.to_owned())?;
    if found["version"].as_u64() > Some(VERSION.into()) {
        bail!("{key} was written by a later version of the notifier");
    }
    serde_json::from_value(found).context(key.to_owned())
}

/// Passes all records of `topic` to `take`. `settings` are those of a consumer. Blocks.
pub(crate) fn read_to_end(
    mut settings: ClientConfig,
    topic: &str,
    mut take: impl FnMut(TopicRecord),
) -> Result<()> {
    // The broker reports the end of the topic only after this wait.
    settings.set("fetch.wait.max.ms", "10");
    let mut reader = TopicReader::open(&settings, topic, &Positions::new())?;
    let mut heard = Instant::now();
    while !reader.has_caught_up() {
        if let ReadEvent::Record(record) = reader.next(Duration::from_millis(100)) {
            take(record);
            heard = Instant::now();
        }
        ensure!(
            heard.elapsed() < 3 * REQUEST_TIMEOUT,
            "topic {topic} cannot be read"
        );
    }
    Ok(())
}

/// The content of the journal, and what is stored beside its positions.
fn decode_all(rows: HashMap<String, Vec<u8>>) -> Result<(JournalContent, PositionsMetadata)> {
    let mut stored = JournalContent::default();
    let mut metadata = PositionsMetadata::default();
    for (key, value) in rows {
        if key == POSITIONS {
            let positions = decode(&key, &value)?;
            stored.positions = Some(positions.row);
            metadata = positions.metadata;
            stored.bookmarks = std::mem::take(&mut metadata.bookmarks)
                .into_iter()
                .collect();
        } else if let Some(id) = key.strip_prefix(INCIDENT) {
            let mut row: Box<TrackedObject> = decode(&key, &value)?.row;
            legacy::remove_urls_from(&mut row);
            stored
                .rows
                .push(JournalRow::Object(id.to_owned(), Some(row)));
        } else if let Some(to) = key.strip_prefix(RECIPIENT) {
            let row = decode(&key, &value)?.row;
            stored.rows.push(JournalRow::Recipient(to.into(), row));
        } else {
            bail!("the journal has the unknown key {key}");
        }
    }
    Ok((stored, metadata))
}

#[cfg(test)]
mod stored_data;
#[cfg(test)]
mod tests;
