//! Writes records to Kafka, and waits until the brokers have stored each of them.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use rdkafka::{
    ClientConfig, ClientContext,
    client::Client,
    error::{KafkaError, KafkaResult},
    message::ToBytes,
    producer::{FutureProducer, FutureRecord, Producer as _, future_producer::Delivery},
    util::Timeout,
};

use super::{KafkaContext, batch};

/// Time between two checks of the connection to the brokers while a record is being written.
const WAIT: Duration = Duration::from_millis(500);

/// Writes records. If all brokers are lost while a record waits, it reconnects (see [`KafkaContext::reconnect`]).
///
/// An idempotent producer fails for good if a broker loses records that it has confirmed. The next write then gets a new
/// producer.
#[derive(Clone)]
pub struct RecordWriter {
    /// Lends its client, which can still make other requests after the producer has failed.
    first: FutureProducer<KafkaContext>,
    current: Arc<Mutex<FutureProducer<KafkaContext>>>,
    config: Arc<ClientConfig>,
    connection: KafkaContext,
}

impl RecordWriter {
    /// Creates a writer. `config` has the settings of its producer. Must be called in a tokio runtime.
    ///
    /// # Errors
    /// librdkafka refuses the configuration.
    pub fn new(config: &ClientConfig) -> KafkaResult<Self> {
        Self::with_context(config, KafkaContext::of(config))
    }

    fn with_context(config: &ClientConfig, connection: KafkaContext) -> KafkaResult<Self> {
        let config = Arc::new(super::without_rebootstrap(config));
        let first: FutureProducer<_> = super::create_with(&config, connection.clone())?;
        Ok(Self {
            current: Arc::new(Mutex::new(first.clone())),
            first,
            config,
            connection,
        })
    }

    /// Writes a record. Returns its partition and offset when the brokers have stored it.
    ///
    /// # Errors
    /// The brokers refuse the record, or do not accept it within `message.timeout.ms`.
    pub async fn write<K, P>(&self, record: FutureRecord<'_, K, P>) -> Result<Delivery, KafkaError>
    where
        K: ToBytes + ?Sized,
        P: ToBytes + ?Sized,
    {
        let producer = self.producer();
        let mut delivery = std::pin::pin!(producer.send(record, Timeout::Never));
        loop {
            self.reconnect().await;
            tokio::select! {
                delivered = &mut delivery => return delivered.map_err(|(error, _)| error),
                () = tokio::time::sleep(WAIT) => {}
            }
        }
    }

    /// Writes records in this order, without waiting for each one. Returns the result for each record.
    pub async fn write_all<'r>(
        &self,
        records: impl Iterator<Item = FutureRecord<'r, str, [u8]>>,
    ) -> Vec<Result<Delivery, KafkaError>> {
        self.write_all_with_any_keys(records).await
    }

    /// Like [`Self::write_all`], also for keys that are not text.
    pub async fn write_all_with_any_keys<'r, K: ToBytes + ?Sized + 'r>(
        &self,
        records: impl Iterator<Item = FutureRecord<'r, K, [u8]>>,
    ) -> Vec<Result<Delivery, KafkaError>> {
        let producer = self.producer();
        self.reconnect().await;
        let queued = batch::enqueue(&producer, records.collect());
        let mut all = std::pin::pin!(async {
            let mut results = Vec::with_capacity(queued.len());
            // Wait for the last record first. Otherwise, this task would be woken for nearly every record.
            for delivery in queued.into_iter().rev() {
                let delivered = async {
                    delivery?
                        .await
                        .map_err(|_| KafkaError::Canceled)?
                        .map_err(|(error, _)| error)
                };
                results.push(delivered.await);
            }
            results.reverse();
            results
        });
        loop {
            tokio::select! {
                results = &mut all => return results,
                () = tokio::time::sleep(WAIT) => self.reconnect().await,
            }
        }
    }

    /// The Kafka client of this writer, for other requests to the brokers.
    #[must_use]
    pub fn client(&self) -> &Client<impl ClientContext> {
        self.first.client()
    }

    /// The producer for the next records. Replaces one that has failed.
    fn producer(&self) -> FutureProducer<KafkaContext> {
        let mut current = self.current.lock();
        if let Some((_, reason)) = current.client().fatal_error() {
            tracing::warn!(reason, "replacing a producer that has failed");
            match super::create_with(&self.config, self.connection.clone()) {
                Ok(new) => *current = new,
                Err(error) => tracing::warn!(%error, "cannot create a producer"),
            }
        }
        current.clone()
    }

    /// Checks the connection on a thread for blocking work, because it may have to wait for a broker.
    async fn reconnect(&self) {
        let (producer, connection) = (self.current.lock().clone(), self.connection.clone());
        let reconnect = move || connection.reconnect(producer.client());
        if let Err(error) = tokio::task::spawn_blocking(reconnect).await {
            tracing::warn!(%error, "cannot check the connection to the brokers");
        }
    }
}

#[cfg(test)]
mod tests {
    use rdkafka::{
        mocking::MockCluster,
        types::{RDKafkaApiKey, RDKafkaRespErr},
    };

    use super::*;
    use crate::kafka::reconnect::ConnectionCheck;

    #[tokio::test]
    async fn each_record_of_a_batch_gets_its_own_result() {
        let brokers = MockCluster::new(1).unwrap();
        brokers.create_topic("t", 2, 1).unwrap();
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", brokers.bootstrap_servers());
        config.set("enable.idempotence", "true");
        let writer = RecordWriter::new(&config).unwrap();
        let too_large = vec![0; 2 << 20];
        let records: [(i32, &[u8]); 5] =
            [(1, b"a"), (0, b"b"), (1, &too_large), (2, b""), (1, b"c")];
        // Records with a timestamp are queued one by one.
        for (timestamp, expected) in [
            (None, [Some((1, 0)), Some((0, 0)), None, None, Some((1, 1))]),
            (
                Some(1),
                [Some((1, 2)), Some((0, 1)), None, None, Some((1, 3))],
            ),
            (None, [Some((1, 4)), Some((0, 2)), None, None, Some((1, 5))]),
        ] {
            let records = records.iter().map(|(partition, value)| FutureRecord {
                timestamp,
                ..FutureRecord::to("t")
                    .key("k")
                    .payload(*value)
                    .partition(*partition)
            });
            let results = writer.write_all(records).await.into_iter();
            let places = results.map(|result| result.ok().map(|at| (at.partition, at.offset)));
            assert_eq!(Vec::from_iter(places), expected);
        }
    }

    #[tokio::test]
    async fn a_producer_that_has_failed_is_replaced() {
        let brokers = MockCluster::new(1).unwrap();
        brokers.create_topic("t", 1, 1).unwrap();
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", brokers.bootstrap_servers());
        let writer = RecordWriter::new(config.set("enable.idempotence", "true")).unwrap();
        let write = || writer.write(FutureRecord::to("t").key("k").payload("v"));
        write().await.unwrap();
        for _ in 0..2 {
            let gap = RDKafkaRespErr::RD_KAFKA_RESP_ERR_OUT_OF_ORDER_SEQUENCE_NUMBER;
            brokers.request_errors(RDKafkaApiKey::Produce, &[gap]);
            write().await.unwrap_err();
            write().await.unwrap();
        }
        let timeout = Duration::from_secs(30);
        writer.client().fetch_watermarks("t", 0, timeout).unwrap();
    }

    #[tokio::test]
    async fn a_record_is_written_although_the_brokers_are_lost_meanwhile() {
        // The client knows only an address at which no broker answers.
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", "127.0.0.1:1");
        let brokers = MockCluster::new(1).unwrap();
        brokers.create_topic("t", 1, 1).unwrap();
        let connection = KafkaContext {
            servers: brokers.bootstrap_servers().into(),
            // The check of the connection becomes due while the record waits.
            check: Arc::new(ConnectionCheck::due_in(Duration::from_millis(50))),
        };
        let writer = RecordWriter::with_context(&config, connection).unwrap();
        let record = FutureRecord::to("t").key("k").payload("v");
        let delivery = writer.write(record).await.unwrap();
        assert_eq!((delivery.partition, delivery.offset), (0, 0));
    }
}
