//! Writes commands of operators, and reports that came by HTTP, to the reports topic. The service processes them there
//! like the records of agents.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use common::{
    avro::{Encoder, Schema},
    kafka::{KafkaArgs, partitioner::partition_of},
    now_ms,
    schema::{Command, urls::hide_queries},
};
use parking_lot::Mutex;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use streams::task::fates::Fates;
use voting::agents::signatures::Keyring;

use super::{
    ObjectError, ObjectResult,
    batcher::Batcher,
    producers::{Producers, Record, Written},
};
use crate::cluster::position::RecordPosition;

/// If a client leaves sooner than this, Kafka works, and stores its reports nevertheless.
const SLOW_WRITE: Duration = Duration::from_secs(1);

pub(crate) struct ReportsWriter {
    producers: Arc<Producers>,
    /// Started for the first record.
    batcher: OnceLock<Batcher<Record, Written>>,
    max_record_bytes: usize,
    /// Number of partitions of the application's state. The reports topic can have more, but those are not used.
    partitions: u32,
    /// The registered form of each schema in [`COMMAND_SCHEMAS`](common::schema::COMMAND_SCHEMAS).
    command_schemas: Vec<Arc<Schema>>,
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

/// Says why the value of a record is too large for the processor.
pub(crate) fn check_size(value: &[u8], max_bytes: usize) -> Result<(), String> {
    if value.len() > max_bytes {
        return Err(format!(
            "this makes a record of {} bytes, more than the {max_bytes} allowed: write a shorter text",
            value.len(),
        ));
    }
    Ok(())
}

impl ReportsWriter {
    pub(crate) fn new(
        kafka: &KafkaArgs,
        topic: String,
        partitions: u32,
        command_schemas: Vec<Arc<Schema>>,
        max_record_bytes: usize,
        keys: Arc<Keyring>,
    ) -> Self {
        Self {
            producers: Arc::new(Producers::new(kafka, topic, keys)),
            batcher: OnceLock::new(),
            max_record_bytes,
            partitions,
            command_schemas,
            abandoned: Mutex::default(),
        }
    }

    pub(crate) fn encode<T: Command>(&self, command: &T) -> ObjectResult<Vec<u8>> {
        let encoder = Encoder::new(Arc::clone(&self.command_schemas[T::INDEX]));
        encoder.encode(command).map_err(ObjectError::internal)
    }

    /// Refuses a record that the service would write to the dead letters because of its size.
    pub(crate) fn check_size(&self, value: &[u8]) -> ObjectResult<()> {
        check_size(value, self.max_record_bytes).map_err(ObjectError::TooLarge)
    }

    /// Writes an encoded command or report about an object.
    pub(super) async fn send(&self, object_id: &str, value: &[u8]) -> ObjectResult<RecordPosition> {
        let delivery = self.write_all(&[(object_id, value)]).await.pop();
        let delivery = delivery.unwrap_or(Err(KafkaError::Canceled));
        position(delivery.inspect_err(|error| {
            let object_id = &*hide_queries(object_id);
            tracing::warn!(%error, object_id, "a record was not written");
        }))
    }

    /// Writes encoded reports in this order, each with the id of its object. Returns the result for each one.
    pub(crate) async fn send_all(
        &self,
        records: &[(&str, &[u8])],
    ) -> Vec<ObjectResult<RecordPosition>> {
        let mut pending = PendingWrite {
            abandoned: &self.abandoned,
            began: Some(Instant::now()),
        };
        let deliveries = self.write_all(records).await;
        pending.began = None;
        let mut errors = deliveries.iter().filter_map(|one| one.as_ref().err());
        if let Some(error) = errors.next() {
            let reports = 1 + errors.count();
            tracing::warn!(%error, reports, "reports were not written");
        }
        deliveries.into_iter().map(position).collect()
    }

    async fn write_all(&self, records: &[(&str, &[u8])]) -> Vec<Written> {
        let mut groups = BTreeMap::<u32, Vec<usize>>::new();
        for (index, (id, _)) in records.iter().enumerate() {
            // Choose the partition here. The producer would also use partitions that were added to the topic later.
            let partition = partition_of(id.as_bytes(), self.partitions);
            groups.entry(partition).or_default().push(index);
        }
        let writes = Vec::from_iter(groups.into_iter().map(|(partition, indexes)| {
            let own = indexes.iter().map(|index| Record::new(records[*index]));
            (self.batcher().write(partition, own.collect()), indexes)
        }));
        let mut all = Vec::from_iter(records.iter().map(|_| Err(KafkaError::Canceled)));
        // Wait for the last partition first. Otherwise, this task would be woken for each one.
        for (results, indexes) in writes.into_iter().rev() {
            for (index, result) in indexes.into_iter().zip(results.await.unwrap_or_default()) {
                all[index] = result;
            }
        }
        all
    }

    fn batcher(&self) -> &Batcher<Record, Written> {
        self.batcher.get_or_init(|| {
            let producers = Arc::clone(&self.producers);
            Batcher::start(move |partition, records, pace| {
                let producers = Arc::clone(&producers);
                async move { producers.store(partition, &records, pace).await }
            })
        })
    }
}

fn position(delivery: Written) -> ObjectResult<RecordPosition> {
    let delivery = delivery.map_err(|error| match error.rdkafka_error_code() {
        Some(RDKafkaErrorCode::MessageSizeTooLarge) => ObjectError::TooLargeForTopic,
        _ => ObjectError::NotConfirmed,
    })?;
    Ok(RecordPosition {
        partition: delivery.partition.unsigned_abs(),
        offset: delivery.offset,
    })
}
