//! The Kafka producers that write to the reports topic for HTTP clients.

use std::{sync::Arc, time::Duration};

use common::kafka::{self, KafkaArgs, RecordWriter, signature};
use rdkafka::{
    ClientConfig,
    error::{KafkaError, RDKafkaErrorCode},
    message::{Header, OwnedHeaders},
    producer::{FutureRecord, future_producer::Delivery},
};
use tokio::sync::OnceCell;
use voting::agents::signatures::Keyring;

use super::batcher::{LINGER, Pace};

/// An encoded report or command.
pub(super) struct Record {
    object_id: String,
    value: Vec<u8>,
}

impl Record {
    pub(super) fn new((object_id, value): (&str, &[u8])) -> Self {
        Self {
            object_id: object_id.to_owned(),
            value: value.to_owned(),
        }
    }
}

pub(super) type Written = Result<Delivery, KafkaError>;

/// Has a producer for each [`Pace`], because librdkafka's `linger.ms` is fixed.
pub(super) struct Producers {
    at_once: LazyWriter,
    lingering: LazyWriter,
    topic: String,
    keys: Arc<Keyring>,
}

impl Producers {
    pub(super) fn new(kafka: &KafkaArgs, topic: String, keys: Arc<Keyring>) -> Self {
        let config = kafka.producer(&format!("{topic}-commands"));
        Self {
            at_once: LazyWriter::new(config.clone(), Duration::ZERO),
            lingering: LazyWriter::new(config, LINGER),
            topic,
            keys,
        }
    }

    /// Writes records in this order, and returns the result for each one.
    pub(super) async fn store(
        &self,
        partition: u32,
        records: &[Record],
        pace: Pace,
    ) -> Vec<Written> {
        let writer = match pace {
            Pace::AtOnce => &self.at_once,
            Pace::Lingering => &self.lingering,
        };
        let message = |record| self.message(partition, record);
        let mut results = writer
            .write_all(records.iter().map(message).collect())
            .await;
        if results.iter().any(needs_new_producer) {
            let (again, failed): (Vec<_>, Vec<_>) = records
                .iter()
                .zip(&mut results)
                .filter(|(_, result)| needs_new_producer(result))
                .map(|(record, result)| (message(record), result))
                .unzip();
            for (result, new) in failed.into_iter().zip(writer.write_all(again).await) {
                *result = new;
            }
        }
        results
    }

    fn message<'r>(&'r self, partition: u32, record: &'r Record) -> FutureRecord<'r, str, [u8]> {
        let message = FutureRecord::to(&self.topic)
            .partition(partition.cast_signed())
            .key(&*record.object_id)
            .payload(&*record.value);
        // Sign even if this instance requires no signatures, because another one may already do so.
        match self.keys.read().instances.first() {
            Some(key) => message.headers(OwnedHeaders::new().insert(Header {
                key: signature::HEADER,
                value: Some(&key.sign(&record.value)[..]),
            })),
            None => message,
        }
    }
}

/// Connects for its first record, because most instances never write one.
struct LazyWriter {
    config: ClientConfig,
    writer: OnceCell<RecordWriter>,
}

impl LazyWriter {
    /// The user's settings take precedence.
    fn new(mut config: ClientConfig, linger: Duration) -> Self {
        let linger_ms = &*linger.as_millis().to_string();
        for (key, value) in [("linger.ms", linger_ms), ("message.timeout.ms", "10000")] {
            if config.get(key).is_none() {
                config.set(key, value);
            }
        }
        Self {
            config,
            writer: OnceCell::new(),
        }
    }

    async fn write_all(&self, messages: Vec<FutureRecord<'_, str, [u8]>>) -> Vec<Written> {
        match self.writer.get_or_try_init(|| self.connect()).await {
            Ok(writer) => writer.write_all(messages.into_iter()).await,
            Err(error) => messages.iter().map(|_| Err(error.clone())).collect(),
        }
    }

    async fn connect(&self) -> Result<RecordWriter, KafkaError> {
        let writer = RecordWriter::new(&self.config)?;
        // Without a connection, librdkafka would ask for a producer id only after half a second.
        let connected = tokio::task::spawn_blocking(move || {
            kafka::await_connection(writer.client());
            writer
        });
        connected.await.map_err(|_| KafkaError::Canceled)
    }
}

/// Was the record refused only because its producer has failed? Many monitors would not send it again.
fn needs_new_producer(result: &Written) -> bool {
    use RDKafkaErrorCode::{Fatal, OutOfOrderSequenceNumber, PurgeQueue, UnknownProducerId};
    let code = result
        .as_ref()
        .err()
        .and_then(KafkaError::rdkafka_error_code);
    matches!(
        code,
        Some(Fatal | OutOfOrderSequenceNumber | PurgeQueue | UnknownProducerId)
    )
}
