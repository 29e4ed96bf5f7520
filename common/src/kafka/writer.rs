//! Writes records to Kafka, and waits until the brokers have stored each of them.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rdkafka::{
    ClientConfig, ClientContext,
    client::Client,
    error::{KafkaError, KafkaResult, RDKafkaErrorCode::QueueFull},
    message::ToBytes,
    producer::{FutureRecord, future_producer::Delivery},
};

use super::{
    KafkaContext,
    async_producer::{AsyncProducer, Receiver},
    batch,
    reconnect::check_connection,
};

/// Time between two checks of the connection to the brokers while a record is being written.
const WAIT: Duration = Duration::from_millis(500);
/// Pause before a record is offered again to a full queue.
const FULL_QUEUE_PAUSE: Duration = Duration::from_millis(100);

/// Writes records. If all brokers are lost while a record waits, it reconnects (see [`KafkaContext::reconnect`]).
///
/// An idempotent producer fails for good if a broker loses records that it has confirmed. The next write then gets a new
/// producer.
#[derive(Clone)]
pub struct RecordWriter {
    /// Lends its client, which can still make other requests after the producer has failed.
    first: Arc<AsyncProducer>,
    current: Arc<Mutex<Arc<AsyncProducer>>>,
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
        let first = AsyncProducer::start(&config, connection.clone())?;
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
    pub async fn write<K, P>(
        &self,
        mut record: FutureRecord<'_, K, P>,
    ) -> Result<Delivery, KafkaError>
    where
        K: ToBytes + ?Sized,
        P: ToBytes + ?Sized,
    {
        let producer = self.producer();
        let queued = async {
            loop {
                match producer.send(record) {
                    Err((KafkaError::MessageProduction(QueueFull), refused)) => record = refused,
                    queued => return queued.map_err(|(error, _)| error),
                }
                tokio::time::sleep(FULL_QUEUE_PAUSE).await;
            }
        };
        self.watching(&producer, async { delivered(queued.await).await })
            .await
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
        let queued = batch::enqueue(&producer, records.collect());
        let all = async {
            let mut results = Vec::with_capacity(queued.len());
            // Wait for the last record first. Otherwise, this task would be woken for nearly every record.
            for delivery in queued.into_iter().rev() {
                results.push(delivered(delivery).await);
            }
            results.reverse();
            results
        };
        self.watching(&producer, all).await
    }

    /// Waits for `deliveries`. While they take long, checks the connection to the brokers.
    async fn watching<T>(
        &self,
        producer: &AsyncProducer,
        deliveries: impl Future<Output = T>,
    ) -> T {
        let mut deliveries = std::pin::pin!(deliveries);
        loop {
            self.reconnect().await;
            if let Ok(results) = tokio::time::timeout(WAIT, &mut deliveries).await {
                return results;
            }
            // The runtime in which the producer was created may have ended.
            producer.serve();
        }
    }

    /// The Kafka client of this writer, for other requests to the brokers.
    #[must_use]
    pub fn client(&self) -> &Client<impl ClientContext> {
        self.first.client()
    }

    /// The producer for the next records. Replaces one that has failed.
    fn producer(&self) -> Arc<AsyncProducer> {
        let mut current = self.current.lock();
        if let Some((_, reason)) = current.client().fatal_error() {
            tracing::warn!(reason, "replacing a producer that has failed");
            match AsyncProducer::start(&self.config, self.connection.clone()) {
                Ok(new) => *current = new,
                Err(error) => tracing::warn!(%error, "cannot create a producer"),
            }
        }
        current.clone()
    }

    /// If a check of the connection is due, makes it on a thread for blocking work, because it may have to wait for a broker.
    async fn reconnect(&self) {
        if !self.connection.check.is_due(Instant::now()) {
            return;
        }
        let (producer, servers) = (self.current.lock().clone(), self.connection.servers.clone());
        let reconnect = move || check_connection(producer.client(), &servers);
        if let Err(error) = tokio::task::spawn_blocking(reconnect).await {
            tracing::warn!(%error, "cannot check the connection to the brokers");
        }
    }
}

async fn delivered(queued: KafkaResult<Receiver>) -> KafkaResult<Delivery> {
    queued?.await.map_err(|_| KafkaError::Canceled)?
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
    async fn a_record_waits_for_room_in_the_queue() {
        let brokers = MockCluster::new(1).unwrap();
        brokers.create_topic("t", 1, 1).unwrap();
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", brokers.bootstrap_servers());
        let writer = RecordWriter::new(config.set("queue.buffering.max.messages", "1")).unwrap();
        let write = || writer.write(FutureRecord::to("t").key("k").payload("v"));
        let (first, second) = tokio::try_join!(write(), write()).unwrap();
        assert_eq!((first.offset, second.offset), (0, 1));
    }

    #[test]
    fn a_writer_outlives_its_runtime() {
        let brokers = MockCluster::new(1).unwrap();
        brokers.create_topic("t", 1, 1).unwrap();
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", brokers.bootstrap_servers());
        let runtime = || tokio::runtime::Runtime::new().unwrap();
        let writer = runtime().block_on(async { RecordWriter::new(&config).unwrap() });
        let written = writer.write(FutureRecord::to("t").key("k").payload("v"));
        assert_eq!(runtime().block_on(written).unwrap().offset, 0);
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
