//! A producer that sends the reports of all partitions in one request, like Kafka's Java client.
//!
//! librdkafka would send one request for each partition. These would be almost a thousand requests per second, and
//! would disturb the measurement.

use std::mem;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use bytes::{Bytes, BytesMut};
use common::kafka::partitioner::partition_of;
use kafka_protocol::ResponseError;
use kafka_protocol::indexmap::IndexMap;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{ProduceRequest, ProduceResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use kafka_protocol::records::{
    Compression, NO_PARTITION_LEADER_EPOCH, NO_PRODUCER_EPOCH, NO_PRODUCER_ID, NO_SEQUENCE, Record,
    RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Version of the Produce request. In later versions, the request has ids of topics instead of names, and the broker
/// adds partitions to transactions.
const VERSION: i16 = 11;
/// Value of `acks`: the broker answers when all in-sync replicas have the records.
const ALL: i16 = -1;
/// Time limit for an answer of the broker.
const PATIENCE: Duration = Duration::from_secs(20);

/// A connection to a Kafka cluster with a single broker, which leads all partitions.
pub(super) struct Producer {
    socket: TcpStream,
    topic: TopicName,
    /// The records of the next request, for each partition.
    waiting: Vec<Vec<Record>>,
    patience: Duration,
}

impl Producer {
    /// Connects to the broker at `address`. The topic must have this number of partitions.
    ///
    /// # Errors
    /// The broker does not accept the connection.
    pub(super) async fn connect(address: &str, topic: &str, partitions: u32) -> Result<Self> {
        let socket = TcpStream::connect(address)
            .await
            .with_context(|| format!("no connection to the broker at {address}"))?;
        socket.set_nodelay(true)?;
        Ok(Self {
            socket,
            topic: TopicName(StrBytes::from_string(topic.to_owned())),
            waiting: (0..partitions).map(|_| Vec::new()).collect(),
            patience: PATIENCE,
        })
    }

    /// Adds a record to the next request. `time_ms` becomes its timestamp, in ms since 1970.
    pub(super) fn add(&mut self, key: &[u8], value: Vec<u8>, time_ms: i64) -> Result<()> {
        let partitions = u32::try_from(self.waiting.len())?;
        let waiting = &mut self.waiting[partition_of(key, partitions) as usize];
        let place = i32::try_from(waiting.len())?;
        waiting.push(Record {
            transactional: false,
            control: false,
            delete_horizon: false,
            partition_leader_epoch: NO_PARTITION_LEADER_EPOCH,
            producer_id: NO_PRODUCER_ID,
            producer_epoch: NO_PRODUCER_EPOCH,
            timestamp_type: TimestampType::Creation,
            offset: place.into(),
            // The encoder puts records into the same batch only if their sequence numbers are consecutive.
            sequence: NO_SEQUENCE + place,
            timestamp: time_ms,
            key: Some(Bytes::copy_from_slice(key)),
            value: Some(value.into()),
            headers: IndexMap::new(),
        });
        Ok(())
    }

    /// Sends all records that were added, and waits until the broker has stored them.
    ///
    /// # Errors
    /// The connection is closed, the broker does not answer in time, or it refuses the records.
    pub(super) async fn send(&mut self) -> Result<()> {
        if self.waiting.iter().all(Vec::is_empty) {
            return Ok(());
        }
        let request = self.request()?;
        let answer = faults::ask(&mut self.socket, VERSION, &request);
        let answer = timeout(self.patience, answer).await;
        let answer: ProduceResponse = answer
            .context("no answer in time")
            .flatten()
            .context("the broker does not answer")?;
        let partitions = answer.responses.iter().flat_map(|t| &t.partition_responses);
        for partition in partitions {
            if let Some(error) = ResponseError::try_from_code(partition.error_code) {
                bail!("partition {} takes no reports: {error}", partition.index);
            }
        }
        Ok(())
    }

    fn request(&mut self) -> Result<ProduceRequest> {
        let options = RecordEncodeOptions {
            version: 2,
            compression: Compression::None,
        };
        let waiting = self.waiting.iter_mut().map(mem::take).zip(0..);
        let of_partitions = waiting.filter(|(records, _)| !records.is_empty());
        let of_partitions = of_partitions.map(|(records, partition)| {
            let mut batch = BytesMut::new();
            RecordBatchEncoder::encode(&mut batch, &records, &options)?;
            let data = PartitionProduceData::default().with_index(partition);
            Ok(data.with_records(Some(batch.freeze())))
        });
        let topic = TopicProduceData::default()
            .with_name(self.topic.clone())
            .with_partition_data(of_partitions.collect::<Result<_>>()?);
        Ok(ProduceRequest::default()
            .with_acks(ALL)
            .with_timeout_ms(10_000)
            .with_topic_data(vec![topic]))
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::ResponseHeader;
    use kafka_protocol::messages::produce_response::{
        PartitionProduceResponse, TopicProduceResponse,
    };
    use kafka_protocol::protocol::{Encodable as _, HeaderVersion as _};
    use kafka_protocol::records::RecordBatchDecoder;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    const PARTITIONS: u32 = 3;

    async fn connected() -> (Producer, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let producer = Producer::connect(&address, "reports", PARTITIONS);
        let (producer, broker) = tokio::join!(producer, listener.accept());
        (producer.unwrap(), broker.unwrap().0)
    }

    /// Plays the broker: reads one request, and answers it with this error code for partition 1.
    async fn answer(broker: &mut TcpStream, error_code: i16) {
        let length = broker.read_i32().await.unwrap();
        let mut request = vec![0; usize::try_from(length).unwrap()];
        broker.read_exact(&mut request).await.unwrap();
        let partition = PartitionProduceResponse::default()
            .with_index(1)
            .with_error_code(error_code);
        let topic = TopicProduceResponse::default().with_partition_responses(vec![partition]);
        let mut answer = BytesMut::new();
        let version = ProduceResponse::header_version(VERSION);
        ResponseHeader::default()
            .encode(&mut answer, version)
            .unwrap();
        ProduceResponse::default()
            .with_responses(vec![topic])
            .encode(&mut answer, VERSION)
            .unwrap();
        let length = i32::try_from(answer.len()).unwrap();
        broker.write_i32(length).await.unwrap();
        broker.write_all(&answer).await.unwrap();
    }

    #[tokio::test]
    async fn what_a_broker_does_not_take_is_an_error() {
        let (mut producer, mut broker) = connected().await;
        producer.add(b"a", Vec::new(), 1).unwrap();
        let (sent, ()) = tokio::join!(producer.send(), answer(&mut broker, 0));
        sent.unwrap();
        producer.add(b"a", Vec::new(), 1).unwrap();
        let (sent, ()) = tokio::join!(producer.send(), answer(&mut broker, 6));
        let error = sent.unwrap_err().to_string();
        assert!(error.starts_with("partition 1 takes no reports"), "{error}");
        drop(broker);
        producer.add(b"a", Vec::new(), 1).unwrap();
        let error = producer.send().await.unwrap_err();
        assert_eq!(error.to_string(), "the broker does not answer");
    }

    #[tokio::test]
    async fn a_broker_that_stands_still_is_not_waited_for() {
        let (mut producer, _broker) = connected().await;
        producer.patience = Duration::from_millis(1);
        producer.add(b"a", Vec::new(), 1).unwrap();
        let error = producer.send().await.unwrap_err();
        assert_eq!(
            format!("{error:#}"),
            "the broker does not answer: no answer in time: deadline has elapsed"
        );
    }

    #[tokio::test]
    async fn the_records_of_all_partitions_are_in_one_request() {
        let (mut producer, _broker) = connected().await;
        let keys = ["a", "b", "c", "d", "e", "a"];
        for (key, time_ms) in keys.iter().zip(1..) {
            let value = time_ms.to_string().into_bytes();
            producer.add(key.as_bytes(), value, time_ms).unwrap();
        }
        let request = producer.request().unwrap();
        let [topic] = &request.topic_data[..] else {
            panic!("{request:?}");
        };
        let mut found = Vec::new();
        for data in &topic.partition_data {
            let mut batch = data.records.clone().unwrap();
            for record in RecordBatchDecoder::decode(&mut batch).unwrap().records {
                let key = record.key.unwrap();
                assert_eq!(
                    i64::from(partition_of(&key, PARTITIONS)),
                    i64::from(data.index)
                );
                assert_eq!(record.value.unwrap(), record.timestamp.to_string());
                found.push((record.timestamp, key));
            }
            assert!(batch.is_empty(), "one batch of each partition");
        }
        found.sort();
        assert!(
            found
                .iter()
                .map(|(_, key)| &key[..])
                .eq(keys.map(str::as_bytes))
        );
        assert!(
            producer.request().unwrap().topic_data[0]
                .partition_data
                .is_empty()
        );
    }
}
