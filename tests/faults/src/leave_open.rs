//! Creates a hanging transaction: the partition has an open transaction that the transaction coordinator does not know.
//! So neither a timeout nor a new producer with the same id ends it. In production, bugs in brokers can cause such
//! transactions.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::{Bytes, BytesMut};
use kafka_protocol::ResponseError;
use kafka_protocol::indexmap::IndexMap;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    InitProducerIdRequest, InitProducerIdResponse, ProduceRequest, ProduceResponse, TopicName,
    TransactionalId,
};
use kafka_protocol::protocol::StrBytes;
use kafka_protocol::records::{
    Compression, NO_PARTITION_LEADER_EPOCH, Record, RecordBatchEncoder, RecordEncodeOptions,
    TimestampType,
};
use tokio::net::TcpStream;

use test_servers::Kafka;

use crate::ask;

/// Old versions of the two requests. In newer ones, the broker asks the coordinator about the transaction, or topics
/// have ids instead of names.
const INIT_PRODUCER_ID: i16 = 4;
const PRODUCE: i16 = 9;
const FENCE_TIMEOUT: Duration = Duration::from_secs(30);

/// Writes a record in a transaction that the coordinator does not know, and leaves the transaction open. The current
/// producer with this transactional id is fenced. Needs a single broker with
/// `transaction.partition.verification.enable=false`.
///
/// # Errors
/// The broker cannot be reached, or refuses a request.
pub async fn leave_open(
    kafka: &Kafka,
    transactional_id: &str,
    topic: &str,
    partition: i32,
    key: &[u8],
) -> Result<()> {
    let mut stream = TcpStream::connect(kafka.bootstrap()).await?;
    let id = TransactionalId(StrBytes::from_string(transactional_id.to_owned()));
    let initialise = InitProducerIdRequest::default()
        .with_transactional_id(Some(id.clone()))
        .with_transaction_timeout_ms(60_000);
    // The coordinator asks for a retry while it aborts a transaction of the fenced producer.
    let fence = async {
        loop {
            let answer: InitProducerIdResponse =
                ask(&mut stream, INIT_PRODUCER_ID, &initialise).await?;
            if answer.error_code != ResponseError::ConcurrentTransactions.code() {
                return anyhow::Ok(answer);
            }
        }
    };
    let fenced = tokio::time::timeout(FENCE_TIMEOUT, fence).await;
    let producer = fenced.context("the previous transaction does not end")??;
    let code = producer.error_code;
    ensure!(code == 0, "InitProducerId was answered with error {code}");

    let record = Record {
        transactional: true,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: NO_PARTITION_LEADER_EPOCH,
        producer_id: producer.producer_id.0,
        producer_epoch: producer.producer_epoch,
        timestamp_type: TimestampType::Creation,
        offset: 0,
        sequence: 0,
        timestamp: 0,
        key: Some(Bytes::copy_from_slice(key)),
        value: None,
        headers: IndexMap::new(),
    };
    let how = RecordEncodeOptions {
        version: 2,
        compression: Compression::None,
    };
    let mut batch = BytesMut::new();
    RecordBatchEncoder::encode(&mut batch, [&record], &how)?;
    let data = PartitionProduceData::default()
        .with_index(partition)
        .with_records(Some(batch.freeze()));
    let topic = TopicProduceData::default()
        .with_name(TopicName(StrBytes::from_string(topic.to_owned())))
        .with_partition_data(vec![data]);
    let produce = ProduceRequest::default()
        .with_transactional_id(Some(id))
        .with_acks(-1)
        .with_timeout_ms(10_000)
        .with_topic_data(vec![topic]);
    let answer: ProduceResponse = ask(&mut stream, PRODUCE, &produce).await?;
    let partitions = answer.responses.iter().flat_map(|t| &t.partition_responses);
    let codes: Vec<i16> = partitions.map(|p| p.error_code).collect();
    ensure!(codes == [0], "Produce was answered with errors {codes:?}");
    Ok(())
}
