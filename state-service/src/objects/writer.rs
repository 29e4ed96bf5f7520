//! Writes commands of operators, and reports that came by HTTP, to the reports topic. The service processes them there
//! like the records of agents.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use common::{
    avro::{Encoder, Schema},
    kafka::{self, partitioner::partition_of, signature},
    now_ms,
    schema::{Command, urls::hide_queries},
};
use engine::{runtime::task::fates::Fates, voting::agents::signatures::Keyring};
use parking_lot::Mutex;
use rdkafka::{
    ClientConfig,
    error::{KafkaError, RDKafkaErrorCode},
    message::{Header, OwnedHeaders},
    producer::{FutureRecord, future_producer::Delivery},
};
use tokio::sync::OnceCell;

use super::{ObjectError, ObjectResult};
use crate::cluster::position::RecordPosition;

/// If a client leaves sooner than this, Kafka works, and stores its reports nevertheless.
const SLOW_WRITE: Duration = Duration::from_secs(1);

pub(crate) struct ReportsWriter {
    config: ClientConfig,
    /// Created for the first record, because most instances never write one.
    writer: OnceCell<kafka::RecordWriter>,
    topic: String,
    max_record_bytes: usize,
    /// Number of partitions of the application's state. The reports topic can have more, but those are not used.
    partitions: u32,
    /// The registered form of each schema in [`COMMAND_SCHEMAS`](common::schema::COMMAND_SCHEMAS).
    command_schemas: Vec<Arc<Schema>>,
    keys: Arc<Keyring>,
    /// The writes of reports whose clients have stopped waiting, and so got no 503.
    pub(crate) abandoned: Mutex<Fates>,
}

/// Notes a loss if it is dropped before Kafka has answered.
struct PendingWrite<'w> {
    abandoned: &'w Mutex<Fates>,
    /// `None` once Kafka has answered.
    began: Option<Instant>,
}

impl Drop for PendingWrite<'_> {
    fn drop(&mut self) {
        if self.began.is_some_and(|at| at.elapsed() > SLOW_WRITE) {
            let reason = "the client has stopped waiting for Kafka";
            self.abandoned.lock().lost(reason, now_ms());
        }
    }
}

impl ReportsWriter {
    pub(crate) fn new(
        kafka: &kafka::KafkaArgs,
        topic: String,
        partitions: u32,
        command_schemas: Vec<Arc<Schema>>,
        max_record_bytes: usize,
        keys: Arc<Keyring>,
    ) -> Self {
        let mut config = kafka.producer(&format!("{topic}-commands"));
        // An HTTP client waits for the answer, so records wait only until their batch is queued. If a batch is split, librdkafka
        // polls in a busy loop until the first part is stored. The user's settings take precedence.
        for (key, value) in [("linger.ms", "1"), ("message.timeout.ms", "10000")] {
            if config.get(key).is_none() {
                config.set(key, value);
            }
        }
        Self {
            config,
            writer: OnceCell::new(),
            topic,
            max_record_bytes,
            partitions,
            command_schemas,
            keys,
            abandoned: Mutex::default(),
        }
    }

    pub(crate) fn encode<T: Command>(&self, command: &T) -> ObjectResult<Vec<u8>> {
        let encoder = Encoder::new(Arc::clone(&self.command_schemas[T::INDEX]));
        encoder.encode(command).map_err(ObjectError::internal)
    }

    /// Refuses a record that the service would write to the dead letters because of its size.
    pub(crate) fn check_size(&self, value: &[u8]) -> ObjectResult<()> {
        if value.len() > self.max_record_bytes {
            return Err(ObjectError::TooLarge(format!(
                "this makes a record of {} bytes, more than the {} allowed: write a shorter text",
                value.len(),
                self.max_record_bytes
            )));
        }
        Ok(())
    }

    /// Writes an encoded command or report about an object.
    pub(super) async fn send(&self, object_id: &str, value: &[u8]) -> ObjectResult<RecordPosition> {
        let mut delivery = self.send_once(object_id, value).await;
        if needs_new_producer(&delivery) {
            delivery = self.send_once(object_id, value).await;
        }
        position(delivery.inspect_err(|error| {
            let object_id = &*hide_queries(object_id);
            tracing::warn!(%error, object_id, "a record was not written");
        }))
    }

    async fn send_once(&self, object_id: &str, value: &[u8]) -> Result<Delivery, KafkaError> {
        self.writer()
            .await?
            .write(self.record(object_id, value))
            .await
    }

    /// Writes encoded reports in this order, each with the id of its object. Returns the result for each one.
    pub(super) async fn send_all(
        &self,
        records: &[(&str, &[u8])],
    ) -> Vec<ObjectResult<RecordPosition>> {
        let mut pending = PendingWrite {
            abandoned: &self.abandoned,
            began: Some(Instant::now()),
        };
        let mut deliveries = self.write_all(records).await;
        if deliveries.iter().any(needs_new_producer) {
            let (records, failed): (Vec<_>, Vec<_>) = records
                .iter()
                .copied()
                .zip(&mut deliveries)
                .filter(|(_, delivery)| needs_new_producer(delivery))
                .unzip();
            let repeated = self.write_all(&records).await;
            for (delivery, new) in failed.into_iter().zip(repeated) {
                *delivery = new;
            }
        }
        pending.began = None;
        let mut errors = deliveries.iter().filter_map(|one| one.as_ref().err());
        if let Some(error) = errors.next() {
            let reports = 1 + errors.count();
            tracing::warn!(%error, reports, "reports were not written");
        }
        deliveries.into_iter().map(position).collect()
    }

    async fn write_all(&self, records: &[(&str, &[u8])]) -> Vec<Result<Delivery, KafkaError>> {
        let records = Vec::from_iter(records.iter().map(|(id, value)| self.record(id, value)));
        match self.writer().await {
            Ok(writer) => writer.write_all(records.into_iter()).await,
            Err(error) => records.iter().map(|_| Err(error.clone())).collect(),
        }
    }

    async fn writer(&self) -> Result<&kafka::RecordWriter, KafkaError> {
        self.writer.get_or_try_init(|| self.connect()).await
    }

    async fn connect(&self) -> Result<kafka::RecordWriter, KafkaError> {
        let writer = kafka::RecordWriter::new(&self.config)?;
        // Without a connection, librdkafka would ask for a producer id only after half a second.
        let connected = tokio::task::spawn_blocking(move || {
            kafka::await_connection(writer.client());
            writer
        });
        connected.await.map_err(|_| KafkaError::Canceled)
    }

    fn record<'r>(&'r self, object_id: &'r str, value: &'r [u8]) -> FutureRecord<'r, str, [u8]> {
        let mut record = FutureRecord::to(&self.topic).key(object_id).payload(value);
        // Choose the partition here. The producer would also use partitions that were added to the topic later.
        record.partition = i32::try_from(partition_of(object_id.as_bytes(), self.partitions)).ok();
        // Sign even if this instance requires no signatures, because another one may already do so.
        if let Some(key) = self.keys.read().instances.first() {
            record = record.headers(OwnedHeaders::new().insert(Header {
                key: signature::HEADER,
                value: Some(&key.sign(value)[..]),
            }));
        }
        record
    }
}

/// Was the record refused only because its producer has failed? Many monitors would not send it again.
fn needs_new_producer(delivery: &Result<Delivery, KafkaError>) -> bool {
    use RDKafkaErrorCode::{Fatal, OutOfOrderSequenceNumber, PurgeQueue, UnknownProducerId};
    let code = delivery
        .as_ref()
        .err()
        .and_then(KafkaError::rdkafka_error_code);
    matches!(
        code,
        Some(Fatal | OutOfOrderSequenceNumber | PurgeQueue | UnknownProducerId)
    )
}

fn position(delivery: Result<Delivery, KafkaError>) -> ObjectResult<RecordPosition> {
    let delivery = delivery.map_err(|error| match error.rdkafka_error_code() {
        Some(RDKafkaErrorCode::MessageSizeTooLarge) => ObjectError::TooLargeForTopic,
        _ => ObjectError::NotConfirmed,
    })?;
    Ok(RecordPosition {
        partition: delivery.partition.unsigned_abs(),
        offset: delivery.offset,
    })
}
