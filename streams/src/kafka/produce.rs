//! Produces records in batches, and waits for their delivery reports.
//!
//! Needs `unsafe`, because rdkafka has no safe form of `rd_kafka_produce_batch`, and rdkafka's `poll` always waits
//! until its timeout.

#![allow(unsafe_code)]

use std::{
    any::Any, collections::HashMap, ffi::CString, ops::Range, ptr, sync::Arc, time::Duration,
};

use common::kafka;
use rdkafka::{
    ClientConfig,
    error::{KafkaError, KafkaResult, RDKafkaErrorCode},
    producer::Producer as _,
};
use rdkafka_sys as rdsys;

use super::{events::EventQueue, headers::Headers};

/// Maximum number of messages per call of librdkafka.
const BATCH: usize = 1_000;

/// `RD_KAFKA_PARTITION_UA`: the partitioner chooses the partition by the key.
const BY_KEY: i32 = -1;

/// Key and value of a record. A record without a value is a tombstone.
pub type KeyValue<'a> = (Option<&'a [u8]>, Option<&'a [u8]>);

/// Records that neither change nor move, so that librdkafka can read them in place.
pub trait PinnedRecords: Send + Sync + 'static {
    /// The records at these indexes.
    fn messages(&self, indexes: Range<usize>) -> impl Iterator<Item = KeyValue<'_>>;
}

/// A producer for a few topics.
pub struct BatchProducer {
    // `events` and `topics` are declared before `client`, because librdkafka requires that they are dropped first.
    events: EventQueue,
    topics: Vec<TopicHandle>,
    client: kafka::Producer,
    /// Records that librdkafka may still read. Declared after `client`, so that they are dropped after it.
    pinned: Vec<Arc<dyn Any + Send + Sync>>,
    batch: Vec<rdsys::rd_kafka_message_t>,
    delivered: Delivered,
}

// SAFETY: the raw pointers belong to librdkafka objects, which may be used from any thread. Pointers in
// `batch` are only used during the call that filled it, or point to records in `pinned`.
unsafe impl Send for BatchProducer {}

/// Identifies one of the topics of a [`BatchProducer`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct TopicIndex(usize);

impl TopicIndex {
    /// The topic as a value for the message field `_private`, which librdkafka returns in the delivery report.
    fn opaque(self) -> *mut std::ffi::c_void {
        ptr::without_provenance_mut(self.0)
    }

    fn of(opaque: *mut std::ffi::c_void) -> Self {
        Self(opaque.addr())
    }
}

/// Summary of the delivery reports since [`BatchProducer::forget_deliveries`].
#[derive(Debug, Default)]
struct Delivered {
    /// The offset after the last delivered record of each partition of each topic.
    positions: HashMap<(TopicIndex, i32), i64, foldhash::fast::RandomState>,
    /// The topic and error of the first record that was not delivered.
    failed: Option<(TopicIndex, RDKafkaErrorCode)>,
}

struct TopicHandle(*mut rdsys::rd_kafka_topic_t);

impl Drop for TopicHandle {
    fn drop(&mut self) {
        // SAFETY: the handle was obtained from `rd_kafka_topic_new` and is destroyed once.
        unsafe { rdsys::rd_kafka_topic_destroy(self.0) }
    }
}

impl BatchProducer {
    /// Creates a producer for these topics. Sends no request yet.
    ///
    /// # Errors
    /// If librdkafka rejects the configuration.
    pub fn new<const N: usize>(
        config: &ClientConfig,
        topics: [&str; N],
    ) -> KafkaResult<(Self, [TopicIndex; N])> {
        let client: kafka::Producer = kafka::create(config)?;
        let mut producer = Self {
            events: EventQueue::of(client.client()),
            topics: Vec::with_capacity(N),
            client,
            pinned: Vec::new(),
            batch: Vec::with_capacity(BATCH),
            delivered: Delivered::default(),
        };
        for topic in topics {
            producer.add(topic)?;
        }
        Ok((producer, std::array::from_fn(TopicIndex)))
    }

    /// Adds a topic.
    ///
    /// # Errors
    /// If librdkafka rejects the name.
    pub fn add(&mut self, topic: &str) -> KafkaResult<TopicIndex> {
        self.add_topic(topic, false)
    }

    /// Adds a topic whose records are compressed with lz4. This overrides the producer's `compression.type`.
    pub(crate) fn add_with_lz4(&mut self, topic: &str) -> KafkaResult<TopicIndex> {
        self.add_topic(topic, true)
    }

    fn add_topic(&mut self, topic: &str, has_lz4: bool) -> KafkaResult<TopicIndex> {
        let name = CString::new(topic).map_err(|e| KafkaError::ClientCreation(e.to_string()))?;
        let native = self.client.client().native_ptr();
        // SAFETY: the client is alive, and all texts are C strings. librdkafka takes over the copy of the configuration.
        let handle = unsafe {
            let config = rdsys::rd_kafka_default_topic_conf_dup(native);
            if has_lz4 {
                // This cannot fail, because librdkafka always contains lz4.
                let key = c"compression.codec".as_ptr();
                let value = c"lz4".as_ptr();
                rdsys::rd_kafka_topic_conf_set(config, key, value, ptr::null_mut(), 0);
            }
            rdsys::rd_kafka_topic_new(native, name.as_ptr(), config)
        };
        if handle.is_null() {
            return Err(KafkaError::ClientCreation(format!("topic {topic}")));
        }
        self.topics.push(TopicHandle(handle));
        Ok(TopicIndex(self.topics.len() - 1))
    }

    /// The underlying client, for the transactional API.
    #[must_use]
    pub fn client(&self) -> &kafka::Producer {
        &self.client
    }

    /// Copies records into librdkafka's queue. Without `partition`, the partitioner chooses the partition by the key.
    /// While the queue is full, waits as long as `keep_waiting` returns `true`.
    ///
    /// # Errors
    /// If librdkafka rejects a record, or `keep_waiting` returns `false`. Other records may already be in the queue.
    pub fn produce<'a>(
        &mut self,
        topic: TopicIndex,
        partition: Option<i32>,
        messages: impl IntoIterator<Item = KeyValue<'a>>,
        keep_waiting: impl FnMut() -> bool,
    ) -> KafkaResult<()> {
        let to = (topic, partition.unwrap_or(BY_KEY));
        // SAFETY: with `F_COPY`, librdkafka keeps no pointer to the messages.
        unsafe { self.enqueue(to, rdsys::RD_KAFKA_MSG_F_COPY, messages, keep_waiting) }
    }

    /// Like [`Self::produce`] for the records at these indexes, but librdkafka reads the values in place. The
    /// producer holds `records` until each of them was delivered or has failed.
    ///
    /// # Errors
    /// If librdkafka rejects a record, or `keep_waiting` returns `false`. Other records may already be in the queue.
    pub fn produce_pinned<R: PinnedRecords>(
        &mut self,
        topic: TopicIndex,
        partition: Option<i32>,
        records: &Arc<R>,
        indexes: Range<usize>,
        keep_waiting: impl FnMut() -> bool,
    ) -> KafkaResult<()> {
        self.pinned.push(Arc::<R>::clone(records));
        let to = (topic, partition.unwrap_or(BY_KEY));
        // SAFETY: records do not change while an `Arc` exists, and `pinned` keeps one until nothing is in flight.
        unsafe { self.enqueue(to, 0, records.messages(indexes), keep_waiting) }
    }

    /// Like [`Self::produce`] for one record with headers, which librdkafka does not take in batches.
    pub(crate) fn produce_with_headers(
        &mut self,
        (topic, partition): (TopicIndex, Option<i32>),
        (key, value): KeyValue<'_>,
        headers: &Headers,
        mut keep_waiting: impl FnMut() -> bool,
    ) -> KafkaResult<()> {
        use rdsys::{
            rd_kafka_vtype_t as Kind, rd_kafka_vu_s__bindgen_ty_1 as Value,
            rd_kafka_vu_s__bindgen_ty_1__bindgen_ty_2 as Header,
        };
        let rkt = self.topics[topic.0].0;
        let i32_ = partition.unwrap_or(BY_KEY);
        let i = rdsys::RD_KAFKA_MSG_F_COPY;
        let ptr = topic.opaque();
        let fields = [
            (Kind::RD_KAFKA_VTYPE_RKT, Value { rkt }),
            (Kind::RD_KAFKA_VTYPE_PARTITION, Value { i32_ }),
            (Kind::RD_KAFKA_VTYPE_MSGFLAGS, Value { i }),
            (Kind::RD_KAFKA_VTYPE_OPAQUE, Value { ptr }),
            (Kind::RD_KAFKA_VTYPE_KEY, memory_argument(key)),
            (Kind::RD_KAFKA_VTYPE_VALUE, memory_argument(value)),
        ];
        let headers = headers.0.iter().map(|(name, value)| {
            let (val, size) = raw_parts(value.as_deref());
            let name = name.as_ptr();
            let size = size.cast_signed();
            let header = Header { name, val, size };
            (Kind::RD_KAFKA_VTYPE_HEADER, Value { header })
        });
        let fields = fields.into_iter().chain(headers);
        let fields: Vec<_> = fields
            .map(|(vtype, u)| rdsys::rd_kafka_vu_t { vtype, u })
            .collect();
        loop {
            // SAFETY: the client and the handle are alive, and each field has the member that its kind names. librdkafka
            // copies all bytes. We own the error, and destroy it once.
            let code = unsafe {
                let client = self.client.client().native_ptr();
                let error = rdsys::rd_kafka_produceva(client, fields.as_ptr(), fields.len());
                if error.is_null() {
                    return Ok(());
                }
                let code = rdsys::rd_kafka_error_code(error);
                rdsys::rd_kafka_error_destroy(error);
                RDKafkaErrorCode::from(code)
            };
            if code != RDKafkaErrorCode::QueueFull {
                return Err(KafkaError::MessageProduction(code));
            } else if !keep_waiting() {
                return Err(KafkaError::Canceled);
            }
            self.serve_events(Duration::from_millis(100));
        }
    }

    /// # Safety
    /// Without `F_COPY`, the values must stay in place until all records are delivered or have failed.
    unsafe fn enqueue<'a>(
        &mut self,
        to: (TopicIndex, i32),
        flags: i32,
        messages: impl IntoIterator<Item = KeyValue<'a>>,
        mut keep_waiting: impl FnMut() -> bool,
    ) -> KafkaResult<()> {
        let mut messages = messages.into_iter();
        loop {
            self.batch.clear();
            let batch = messages.by_ref().take(BATCH);
            self.batch
                .extend(batch.map(|message| to_message(message, to.0)));
            if self.batch.is_empty() {
                return Ok(());
            }
            // SAFETY: the caller guarantees what `enqueue_batch` requires.
            while unsafe { self.enqueue_batch(to, flags)? } {
                if !keep_waiting() {
                    return Err(KafkaError::Canceled);
                }
                // Do not call `serve`: it releases all pinned records when nothing is in flight, but some of them may not
                // be in the queue yet.
                self.serve_events(Duration::from_millis(100));
            }
        }
    }

    /// Offers the batch to librdkafka. Returns `true` if the queue is full and some messages are left in the batch.
    ///
    /// # Safety
    /// As for [`Self::enqueue`].
    unsafe fn enqueue_batch(
        &mut self,
        (topic, partition): (TopicIndex, i32),
        flags: i32,
    ) -> KafkaResult<bool> {
        // SAFETY: the handle is alive, and the batch has the given length. librdkafka copies the keys, and the
        // values are copied or stay in place.
        unsafe {
            rdsys::rd_kafka_produce_batch(
                self.topics[topic.0].0,
                partition,
                flags,
                self.batch.as_mut_ptr(),
                i32::try_from(self.batch.len()).unwrap_or(i32::MAX),
            );
        }
        self.batch.retain(|message| {
            message.err != rdsys::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR
        });
        let full = rdsys::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR__QUEUE_FULL;
        match self.batch.iter().find(|message| message.err != full) {
            Some(refused) => Err(KafkaError::MessageProduction(refused.err.into())),
            None => Ok(!self.batch.is_empty()),
        }
    }

    /// The number of records whose delivery report was not handled yet.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        usize::try_from(self.client.in_flight_count()).unwrap_or(0)
    }

    /// Handles delivery reports and other events. Waits up to `timeout` for the first one.
    pub fn serve(&mut self, timeout: Duration) {
        self.serve_events(timeout);
        if self.in_flight() == 0 {
            self.pinned.clear();
        }
    }

    fn serve_events(&mut self, timeout: Duration) {
        let delivered = &mut self.delivered;
        self.events.serve(
            self.client.client(),
            timeout,
            |message: &rdsys::rd_kafka_message_t| delivered.add(message),
        );
    }

    /// Forgets all delivery reports so far.
    pub fn forget_deliveries(&mut self) {
        self.delivered = Delivered::default();
    }

    /// The error of the first record that was not delivered.
    #[must_use]
    pub fn failed(&self) -> Option<RDKafkaErrorCode> {
        self.delivered.failed.map(|(_, error)| error)
    }

    /// The topic of the first record that was not delivered.
    #[must_use]
    pub fn failed_topic(&self) -> Option<TopicIndex> {
        self.delivered.failed.map(|(topic, _)| topic)
    }

    /// The offset after the last delivered record of a partition; `None` if none was delivered.
    #[must_use]
    pub fn position(&self, topic: TopicIndex, partition: i32) -> Option<i64> {
        self.delivered.positions.get(&(topic, partition)).copied()
    }
}

/// A key or a value, as an argument of `rd_kafka_produceva`.
fn memory_argument(bytes: Option<&[u8]>) -> rdsys::rd_kafka_vu_s__bindgen_ty_1 {
    let (ptr, size) = raw_parts(bytes);
    rdsys::rd_kafka_vu_s__bindgen_ty_1 {
        mem: rdsys::rd_kafka_vu_s__bindgen_ty_1__bindgen_ty_1 { ptr, size },
    }
}

impl Delivered {
    fn add(&mut self, message: &rdsys::rd_kafka_message_t) {
        if message.err != rdsys::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR {
            let topic = TopicIndex::of(message._private);
            self.failed
                .get_or_insert_with(|| (topic, message.err.into()));
        } else {
            let of = (TopicIndex::of(message._private), message.partition);
            let position = self.positions.entry(of).or_default();
            *position = (*position).max(message.offset + 1);
        }
    }
}

fn to_message((key, value): KeyValue<'_>, topic: TopicIndex) -> rdsys::rd_kafka_message_t {
    let (key, key_len) = raw_parts(key);
    let (payload, len) = raw_parts(value);
    rdsys::rd_kafka_message_t {
        err: rdsys::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR,
        rkt: ptr::null_mut(),
        partition: BY_KEY,
        payload,
        len,
        key,
        key_len,
        offset: 0,
        _private: topic.opaque(),
    }
}

fn raw_parts(bytes: Option<&[u8]>) -> (*mut std::ffi::c_void, usize) {
    match bytes {
        // librdkafka's type needs a mutable pointer, but librdkafka does not write through it.
        Some(bytes) => (bytes.as_ptr().cast_mut().cast(), bytes.len()),
        None => (ptr::null_mut(), 0),
    }
}
