//! Transactional producers: their configuration, taking over a transactional id, and aborting hanging transactions.

use std::time::{Duration, Instant};

use common::kafka::{self, KafkaArgs, topics::TopicNames};
use rdkafka::{
    ClientConfig, Offset, TopicPartitionList,
    consumer::ConsumerGroupMetadata,
    error::{KafkaError, KafkaResult, RDKafkaErrorCode},
    producer::{BaseRecord, Producer as _},
};

use super::offsets::kafka_partition;

/// Makes this producer the only one with its transactional id. Fences earlier producers and aborts their open
/// transaction.
///
/// Waits for a connection first: without one, librdkafka looks for the coordinator only after half a second.
///
/// # Errors
/// If librdkafka reports an error.
pub fn claim_id(producer: &kafka::Producer, within: Duration) -> KafkaResult<()> {
    kafka::await_connection(producer.client());
    producer.init_transactions(within)
}

/// Has a broker refused to let this program use a transactional id?
#[must_use]
pub fn is_refused(error: &KafkaError) -> bool {
    error.rdkafka_error_code() == Some(RDKafkaErrorCode::TransactionalIdAuthorizationFailed)
}

/// Configuration of a transactional producer.
#[must_use]
pub fn transactional(kafka: &KafkaArgs, transactional_id: &str) -> ClientConfig {
    let mut config = kafka.producer(transactional_id);
    config
        .set("transactional.id", transactional_id)
        .set("transaction.timeout.ms", "60000")
        // Brokers reject offset commits until the markers of the last transaction are written. The default pause
        // before a retry, 100 ms, would delay every commit.
        .set("retry.backoff.ms", "2")
        // When no broker can be reached, librdkafka 2.16 would forget all brokers and begin with `bootstrap.servers` again.
        // After that, `send_offsets_to_transaction` waits forever for the group's old coordinator (its issue 5511). All
        // our clients find lost brokers again by themselves (`common/src/kafka/reconnect.rs`).
        .set("metadata.recovery.strategy", "none")
        // Waiting for more records would not help: they are produced in large batches anyway.
        .set("linger.ms", "0")
        .set("queue.buffering.max.messages", "1000000");
    config
}

/// Timeout of each request that [`abort_hanging`] sends.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Aborts the transaction that an earlier producer with the same transactional id as `producer` has left open on
/// `partition`: in the application's topics, and in the consumer group's offsets. `producer` must be initialised and
/// have no open transaction.
///
/// # Errors
/// If librdkafka reports an error, or the partition does not accept a record in time. After an error, the producer
/// cannot be used any more.
pub fn abort_hanging(
    producer: &kafka::Producer,
    names: &TopicNames,
    group: &ConsumerGroupMetadata,
    partition: u32,
) -> KafkaResult<()> {
    let number = kafka_partition(partition);
    producer.begin_transaction()?;
    for topic in [&names.changelog, &names.states, &names.reports] {
        let record: BaseRecord<'_, [u8], [u8]> = BaseRecord::to(topic).partition(number).key(b"");
        producer.send(record).map_err(|(error, _)| error)?;
    }
    let mut offsets = TopicPartitionList::new();
    offsets.add_partition_offset(&names.reports, number, Offset::Offset(0))?;
    producer.send_offsets_to_transaction(&offsets, group, REQUEST_TIMEOUT)?;
    // Kafka writes an abort marker only to partitions that the transaction has written to, so the records must
    // arrive.
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    while producer.in_flight_count() > 0 && Instant::now() < deadline {
        producer.poll(Duration::from_millis(10));
    }
    if producer.in_flight_count() > 0 {
        return Err(KafkaError::MessageProduction(
            RDKafkaErrorCode::MessageTimedOut,
        ));
    }
    producer.abort_transaction(REQUEST_TIMEOUT)
}
