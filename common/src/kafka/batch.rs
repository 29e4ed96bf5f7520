//! Passes many records to librdkafka in one call. With a call for each record, it looks up the topic and wakes its thread
//! each time, and sends many small requests.
//!
//! Needs `unsafe`, because rdkafka has no safe form of `rd_kafka_produce_batch`.

#![allow(unsafe_code)]

use std::{ffi::CString, ptr};

use futures_channel::oneshot;
use rdkafka::{
    bindings::{self as rdsys, rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR},
    client::Client,
    error::{KafkaError, KafkaResult},
    message::ToBytes,
    producer::{FutureRecord, ProducerContext},
    util::IntoOpaque as _,
};

use super::async_producer::{AsyncProducer, Receiver, Sender};

type Record<'r, K> = FutureRecord<'r, K, [u8]>;

/// Queues the records, and keeps their order within each partition. Returns for each one the future of its delivery, or
/// why it was refused.
pub(super) fn enqueue<K: ToBytes + ?Sized>(
    producer: &AsyncProducer,
    records: Vec<Record<'_, K>>,
) -> Vec<KafkaResult<Receiver>> {
    let topic = records.first().map_or("", |record| record.topic);
    // A batch has one topic and one partition, and neither headers nor timestamps.
    let fits = |record: &Record<'_, K>| {
        let is_plain = record.headers.is_none() && record.timestamp.is_none();
        is_plain && record.topic == topic && record.partition.is_some()
    };
    let handle = records.iter().all(fits).then(|| Topic::of(producer, topic));
    let Some(handle) = handle.flatten() else {
        let send = |record| producer.send(record).map_err(|(error, _)| error);
        return records.into_iter().map(send).collect();
    };
    let mut queued = Vec::from_iter(records.iter().map(|_| Err(KafkaError::Canceled)));
    let mut sorted = Vec::from_iter(records.iter().zip(&mut queued));
    sorted.sort_by_key(|(record, _)| record.partition);
    for batch in sorted.chunk_by_mut(|(a, _), (b, _)| a.partition == b.partition) {
        let results = handle.produce(producer.client(), batch.iter().map(|(record, _)| *record));
        for ((_, queued), result) in batch.iter_mut().zip(results) {
            **queued = result;
        }
    }
    queued
}

/// librdkafka's handle of a topic. It must be dropped before its producer.
struct Topic(*mut rdsys::rd_kafka_topic_t);

impl Topic {
    fn of(producer: &AsyncProducer, name: &str) -> Option<Self> {
        let (client, name) = (producer.client().native_ptr(), CString::new(name).ok()?);
        // SAFETY: the client is alive, and the name is a C string.
        let handle = unsafe { rdsys::rd_kafka_topic_new(client, name.as_ptr(), ptr::null_mut()) };
        (!handle.is_null()).then(|| Self(handle))
    }

    /// Queues records of one partition. The type of `_client` proves what its context does with `_private`.
    fn produce<'r, K: ToBytes + ?Sized + 'r>(
        &self,
        _client: &Client<impl ProducerContext<DeliveryOpaque = Sender>>,
        records: impl Iterator<Item = &'r Record<'r, K>>,
    ) -> Vec<KafkaResult<Receiver>> {
        let (mut messages, receivers): (Vec<_>, Vec<_>) = records.map(to_message).unzip();
        let partition = messages.first().map_or(0, |message| message.partition);
        let count = i32::try_from(messages.len()).expect("no batch is so long");
        let (flags, messages_ptr) = (rdsys::RD_KAFKA_MSG_F_COPY, messages.as_mut_ptr());
        // SAFETY: the handle is alive, the batch has this length, and librdkafka copies keys and values.
        unsafe { rdsys::rd_kafka_produce_batch(self.0, partition, flags, messages_ptr, count) };
        let results = messages.iter().zip(receivers).map(|(message, receiver)| {
            if message.err == RD_KAFKA_RESP_ERR_NO_ERROR {
                return Ok(receiver);
            }
            // SAFETY: a refused message gets no delivery report, so we still own its sender.
            drop(unsafe { Sender::from_ptr(message._private) });
            Err(KafkaError::MessageProduction(message.err.into()))
        });
        results.collect()
    }
}

impl Drop for Topic {
    fn drop(&mut self) {
        // SAFETY: the handle comes from `rd_kafka_topic_new`, and is destroyed once.
        unsafe { rdsys::rd_kafka_topic_destroy(self.0) }
    }
}

fn to_message<K: ToBytes + ?Sized>(
    record: &Record<'_, K>,
) -> (rdsys::rd_kafka_message_t, Receiver) {
    // librdkafka's type needs mutable pointers, but librdkafka does not write through them.
    let parts = |bytes: Option<&[u8]>| match bytes {
        Some(bytes) => (bytes.as_ptr().cast_mut().cast(), bytes.len()),
        None => (ptr::null_mut(), 0),
    };
    let (key, key_len) = parts(record.key.map(K::to_bytes));
    let (payload, len) = parts(record.payload);
    let (sender, receiver) = oneshot::channel();
    let message = rdsys::rd_kafka_message_t {
        err: RD_KAFKA_RESP_ERR_NO_ERROR,
        rkt: ptr::null_mut(),
        partition: record.partition.unwrap_or_default(),
        payload,
        len,
        key,
        key_len,
        offset: 0,
        _private: Sender::new(sender).into_ptr(),
    };
    (message, receiver)
}
