//! Writes commands of operators, and reports that came by HTTP, to the reports topic. The service processes them there
//! like the records of agents.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use common::{
    avro::{Encoder, Schema},
    kafka::{KafkaArgs, partitioner::partition_of},
    now_ms,
    schema::{Command, urls::without_secrets},
};
use parking_lot::Mutex;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use streams::task::fates::Fates;
use tokio::sync::oneshot;
use voting::agents::signatures::Keyring;

use super::{
    ObjectError, ObjectResult,
    batcher::Batcher,
    producers::{Producers, Record, Written},
};
use crate::cluster::position::RecordPosition;

pub(crate) struct ReportsWriter {
    producers: Arc<Producers>,
    /// Started for the first record.
    batcher: OnceLock<Batcher<Record, Written>>,
    max_record_bytes: usize,
    /// Number of partitions of the application's state. The reports topic can have more, but those are not used.
    partitions: u32,
    /// The registered form of each schema in [`COMMAND_SCHEMAS`](common::schema::COMMAND_SCHEMAS).
    command_schemas: Vec<Arc<Schema>>,
    /// The failed writes of reports whose clients had stopped waiting, and so got no 503.
    pub(crate) abandoned: Arc<Mutex<Fates>>,
}

/// The writes of one request that Kafka has not answered yet.
struct PendingWrites<'w> {
    /// For each partition: where the results arrive, and the indexes of its records in the request.
    writes: Vec<(oneshot::Receiver<Vec<Written>>, Vec<usize>)>,
    /// Takes the failures that come after this was dropped.
    abandoned: Option<&'w Arc<Mutex<Fates>>>,
}

impl Drop for PendingWrites<'_> {
    fn drop(&mut self) {
        let Some(abandoned) = self.abandoned.filter(|_| !self.writes.is_empty()) else {
            return;
        };
        let (abandoned, writes) = (Arc::clone(abandoned), std::mem::take(&mut self.writes));
        tokio::spawn(async move {
            for (results, _) in writes {
                let results = results.await.unwrap_or_default();
                if let Some(error) = results.into_iter().find_map(Result::err) {
                    abandoned.lock().lost(&error.to_string(), now_ms());
                }
            }
        });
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
            abandoned: Arc::default(),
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
        let delivery = self.write_all(&[(object_id, value)], None).await.pop();
        let delivery = delivery.unwrap_or(Err(KafkaError::Canceled));
        position(delivery.inspect_err(|error| {
            let object_id = &*without_secrets(object_id);
            tracing::warn!(%error, object_id, "a record was not written");
        }))
    }

    /// Writes encoded reports in this order, each with the id of its object. Returns the result for each one.
    pub(crate) async fn send_all(
        &self,
        records: &[(&str, &[u8])],
    ) -> Vec<ObjectResult<RecordPosition>> {
        let deliveries = self.write_all(records, Some(&self.abandoned)).await;
        let mut errors = deliveries.iter().filter_map(|one| one.as_ref().err());
        if let Some(error) = errors.next() {
            let reports = 1 + errors.count();
            tracing::warn!(%error, reports, "reports were not written");
        }
        deliveries.into_iter().map(position).collect()
    }

    /// For `abandoned`, see [`PendingWrites`].
    async fn write_all(
        &self,
        records: &[(&str, &[u8])],
        abandoned: Option<&Arc<Mutex<Fates>>>,
    ) -> Vec<Written> {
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
        let mut pending = PendingWrites { writes, abandoned };
        while let Some((results, indexes)) = pending.writes.last_mut() {
            for (index, result) in indexes.iter().zip(results.await.unwrap_or_default()) {
                all[*index] = result;
            }
            pending.writes.pop();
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
