//! Writes records that are not states, and notices that were refused, to the dead-letter topic.

use std::time::Duration;

use anyhow::{Context as _, Result};
use common::{
    avro::{Encoder, registry::Registry},
    kafka::{RecordWriter, record::TopicRecord},
    now_ms,
    schema::{DEAD_LETTER, DeadLetter},
};
use rdkafka::{error::KafkaError, producer::FutureRecord};
use tokio::{sync::OnceCell, time::timeout};

use crate::{
    config::{Config, Timeouts},
    policy::notice::Notice,
};

/// The reason of a dead letter that contains a refused message.
pub(crate) const MAIL_REFUSED: &str = "mail-refused";

/// The writer of the notifier's dead-letter topic.
pub(crate) struct DeadLetters {
    topic: String,
    writer: RecordWriter,
    registry: Registry,
    /// Created in the background, so that a notifier can start without the registry.
    encoder: OnceCell<Encoder<DeadLetter>>,
}

impl DeadLetters {
    /// Creates the writer. The topic must exist.
    pub(crate) fn new(config: &Config, registry: Registry) -> Result<Self> {
        let settings = config.kafka.producer("notifier");
        let writer = RecordWriter::new(&settings)
            .context("cannot create a producer with these Kafka settings")?;
        Ok(Self {
            topic: config.dead_letters(),
            writer,
            registry,
            encoder: OnceCell::new(),
        })
    }

    /// Registers the schema of dead letters, if that was not done yet.
    pub(crate) async fn encoder(&self) -> &Encoder<DeadLetter> {
        self.encoder
            .get_or_init(|| self.registry.encoder(&self.topic, DEAD_LETTER))
            .await
    }

    /// Writes `record` with its reason. Retries until the brokers have stored the dead letter, or the future is
    /// dropped.
    pub(crate) async fn write(
        &self,
        record: &TopicRecord,
        reason: &str,
        detail: &str,
    ) -> Result<()> {
        let letter = letter(record.clone(), reason, detail);
        let value = self.encoder().await.encode(&letter)?;
        while let Err(error) = self.store(&letter, &value).await {
            tracing::warn!(%error, topic = self.topic, "dead letter not written yet, trying again");
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Ok(())
    }

    /// Writes a message that a server has refused for good. The key is the recipient's address. The value is the notice as
    /// JSON, because a request can contain secrets, and `resend` must know the objects. A message has no input record. So
    /// the dead letter names its own topic as the origin, and partition and offset are -1.
    pub(crate) async fn write_message(
        &self,
        to: &str,
        notice: &Notice,
        detail: &str,
        timeouts: Timeouts,
    ) -> Result<()> {
        let record = TopicRecord {
            topic: self.topic.clone(),
            partition: -1,
            offset: -1,
            timestamp_ms: None,
            key: Some(to.as_bytes().to_vec()),
            value: Some(serde_json::to_vec(notice)?),
        };
        let letter = letter(record, MAIL_REFUSED, detail);
        let encoder = timeout(timeouts.registry, self.encoder()).await;
        let encoder = encoder.context("the schema registry does not answer")?;
        self.store(&letter, &encoder.encode(&letter)?).await?;
        Ok(())
    }

    async fn store(&self, letter: &DeadLetter, value: &[u8]) -> Result<(), KafkaError> {
        let mut record = FutureRecord::to(&self.topic).payload(value);
        record.key = letter.key.as_ref();
        self.writer.write(record).await.map(drop)
    }
}

fn letter(record: TopicRecord, reason: &str, detail: &str) -> DeadLetter {
    DeadLetter {
        topic: record.topic,
        partition: record.partition,
        offset: record.offset,
        timestamp_ms: record.timestamp_ms,
        reason: reason.to_owned(),
        detail: detail.to_owned(),
        key: record.key,
        value: record.value,
        failed_at_ms: now_ms(),
    }
}
