//! Consumes records in batches: one call of librdkafka returns many messages, which is much cheaper than polling for
//! each message.
//!
//! Needs `unsafe`, because rdkafka has no safe form of `rd_kafka_consume_batch_queue`.

#![allow(unsafe_code)]

use std::{
    collections::BTreeMap, ffi::CStr, hint::black_box, marker::PhantomData, ptr, slice,
    time::Duration,
};

use common::{
    avro::wire::SchemaRef,
    kafka::{self, bookmark::Bookmark, tick},
};
use rdkafka::{
    ClientConfig, Offset, TopicPartitionList,
    consumer::Consumer as _,
    error::{KafkaError, KafkaResult, RDKafkaErrorCode},
};
use rdkafka_sys as rdsys;
use smallvec::SmallVec;

use super::{
    LOOK_AHEAD,
    events::{EventQueue, NativeQueue},
    headers::{Headers, Original, RecordHeaders},
    offsets::kafka_partition,
};

/// A record of the input topic.
#[derive(Debug, Clone, Copy)]
pub struct InputRecord<'a> {
    /// Offset in the partition.
    pub offset: i64,
    /// Timestamp of the record, in ms since 1970; `None` if the record has none.
    pub timestamp_ms: Option<i64>,
    /// Key of the record; `None` if it was written without one.
    pub key: Option<&'a [u8]>,
    /// Value of the record; `None` if the record is a tombstone.
    pub value: Option<&'a [u8]>,
}

const OK: rdsys::rd_kafka_resp_err_t = rdsys::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR;
/// Smallest value that [`bound_queue`] sets for the size of a fetch, and for the part of one partition.
const MIN_FETCH_BYTES: usize = 128 << 10;
/// librdkafka's default for `message.max.bytes`.
const DEFAULT_MESSAGE_BYTES: usize = 1_000_000;
/// When a consumer is dropped, its queue counts as empty if no message arrives for this time.
const DRAINED_AFTER: Duration = Duration::from_millis(20);
/// librdkafka needs about this time to put a response into the queue.
const PARSE_TIME: Duration = Duration::from_millis(1);

/// A Kafka consumer with manually assigned partitions. It returns messages in batches.
pub struct Fetcher {
    // `queue` and `events` are declared before `consumer`, because librdkafka requires that they are dropped first.
    queue: NativeQueue,
    events: EventQueue,
    consumer: kafka::Consumer,
    messages: Vec<*mut rdsys::rd_kafka_message_t>,
}

// SAFETY: the raw pointers belong to librdkafka objects, which may be used from any thread; a
// `Fetcher` is used by one thread at a time, since reading needs `&mut self`.
unsafe impl Send for Fetcher {}

impl Drop for Fetcher {
    /// Unassigns all partitions and drains the queue. librdkafka 2.12 can otherwise hang when it destroys the
    /// consumer.
    fn drop(&mut self) {
        if self.consumer.unassign().is_ok() {
            while !self.next(DRAINED_AFTER).is_empty() {}
        }
    }
}

impl Fetcher {
    /// Creates a consumer that returns up to `batch` messages at a time.
    ///
    /// # Errors
    /// If librdkafka rejects the configuration.
    pub fn new(config: &ClientConfig, batch: usize) -> KafkaResult<Self> {
        let consumer: kafka::Consumer = kafka::create(&kafka::without_rebootstrap(config))?;
        // SAFETY: the client is alive; the consumer queue lives until it is destroyed by `Queue`.
        let queue = unsafe { rdsys::rd_kafka_queue_get_consumer(consumer.client().native_ptr()) };
        if queue.is_null() {
            return Err(KafkaError::ClientCreation("no consumer queue".into()));
        }
        Ok(Self {
            queue: NativeQueue(queue),
            events: EventQueue::apart_from_records(consumer.client()),
            consumer,
            messages: vec![ptr::null_mut(); batch],
        })
    }

    /// The underlying consumer, for everything except reading.
    #[must_use]
    pub fn consumer(&self) -> &kafka::Consumer {
        &self.consumer
    }

    /// Adds a partition and reads it from `offset` on.
    ///
    /// # Errors
    /// If librdkafka reports an error.
    pub fn assign(&self, topic: &str, partition: u32, offset: i64) -> KafkaResult<()> {
        let list = list(topic, partition, Offset::Offset(offset))?;
        self.consumer.incremental_assign(&list)
    }

    /// Removes a partition.
    ///
    /// # Errors
    /// If librdkafka reports an error.
    pub fn unassign(&self, topic: &str, partition: u32) -> KafkaResult<()> {
        let list = list(topic, partition, Offset::Invalid)?;
        self.consumer.incremental_unassign(&list)
    }

    /// Pauses or resumes a partition.
    ///
    /// # Errors
    /// If librdkafka reports an error.
    pub fn set_paused(&self, topic: &str, partition: u32, paused: bool) -> KafkaResult<()> {
        let list = list(topic, partition, Offset::Invalid)?;
        if paused {
            self.consumer.pause(&list)
        } else {
            self.consumer.resume(&list)
        }
    }

    /// The high watermark of a partition as of the last fetch response, `None` before the first. Sends no request.
    #[must_use]
    pub fn last_known_end(&self, topic: &str, partition: u32) -> Option<i64> {
        kafka::native::last_known_end(self.consumer.client(), topic, kafka_partition(partition))
    }

    /// The next offset of each partition from which something was read. It also passes the markers of transactions, which
    /// are not returned as messages. Sends no request.
    pub(crate) fn positions(&self) -> BTreeMap<u32, i64> {
        let list = self.consumer.position().unwrap_or_default();
        let known = list
            .elements()
            .into_iter()
            .filter_map(|one| match one.offset() {
                Offset::Offset(offset) => Some((one.partition().unsigned_abs(), offset)),
                _ => None,
            });
        known.collect()
    }

    /// Returns the next messages. Waits up to `timeout` for a full batch.
    pub fn next(&mut self, timeout: Duration) -> Batch<'_> {
        self.next_few(timeout, self.messages.len())
    }

    /// Returns the next messages, but at most `most`. Waits up to `timeout` for them.
    pub fn next_few(&mut self, timeout: Duration, most: usize) -> Batch<'_> {
        let count = self.fill(0, most, timeout);
        self.batch(count)
    }

    /// Like [`Self::next_few`], but waits only for the next response of a broker, and not for a full batch.
    pub(crate) fn next_response(&mut self, timeout: Duration, most: usize) -> Batch<'_> {
        let mut count = self.fill(0, most, Duration::ZERO);
        if count == 0 && self.fill(0, 1, timeout) == 1 {
            // A wait on the queue would wake this thread for each partition of the response.
            std::thread::sleep(PARSE_TIME);
            count = self.fill(1, most, Duration::ZERO);
        }
        self.batch(count)
    }

    /// Takes messages until there are `most`, including the `taken` ones. Returns their number.
    fn fill(&mut self, taken: usize, most: usize, timeout: Duration) -> usize {
        self.events
            .serve(self.consumer.client(), Duration::ZERO, |_| {});
        let timeout = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX);
        let free = &mut self.messages[taken..];
        let most = free.len().min(most.saturating_sub(taken));
        // SAFETY: `free` has at least the given length, and librdkafka fills the first `count` pointers with
        // messages that we own.
        let count = unsafe {
            rdsys::rd_kafka_consume_batch_queue(self.queue.0, timeout, free.as_mut_ptr(), most)
        };
        taken + usize::try_from(count).unwrap_or(0)
    }

    /// Passes the ownership of the `count` messages that [`Self::fill`] has taken to a batch.
    fn batch(&mut self, count: usize) -> Batch<'_> {
        Batch {
            messages: &self.messages[..count],
            marker: PhantomData,
        }
    }
}

/// Lets a consumer find the leaders of a topic's partitions. If a connected consumer is assigned a topic that it does not
/// know, librdkafka looks for the leaders only up to a second later. Does not wait for a distant broker's answer.
pub(crate) fn find_leaders(consumer: &kafka::Consumer, topic: &str) {
    drop(consumer.fetch_metadata(Some(topic), Duration::from_millis(20)));
}

/// Limits a consumer's queue and the size of its fetch responses, unless the user has configured these limits.
pub fn bound_queue(config: &mut ClientConfig, bytes: usize) {
    let bounds = [
        ("queued.max.messages.kbytes", (bytes >> 10).max(1)),
        ("fetch.max.bytes", bytes.max(MIN_FETCH_BYTES)),
        ("fetch.message.max.bytes", (bytes / 8).max(MIN_FETCH_BYTES)),
    ];
    for (key, bound) in bounds {
        if config.get(key).is_none() {
            config.set(key, bound.to_string());
        }
    }
    // librdkafka refuses a `fetch.max.bytes` below `message.max.bytes`, which does not limit the records that it reads.
    if let Some(fetch) = size_setting(config, "fetch.max.bytes")
        && fetch < DEFAULT_MESSAGE_BYTES
        && size_setting(config, "message.max.bytes").is_none()
    {
        config.set("message.max.bytes", fetch.to_string());
    }
}

fn size_setting(config: &ClientConfig, key: &str) -> Option<usize> {
    config.get(key)?.parse::<usize>().ok()
}

fn list(topic: &str, partition: u32, offset: Offset) -> KafkaResult<TopicPartitionList> {
    let mut list = TopicPartitionList::new();
    list.add_partition_offset(topic, kafka_partition(partition), offset)?;
    Ok(list)
}

/// The messages that one call of [`Fetcher::next`] has returned. They are destroyed when the batch is dropped.
pub struct Batch<'f> {
    messages: &'f [*mut rdsys::rd_kafka_message_t],
    marker: PhantomData<&'f mut Fetcher>,
}

/// The content of a message in a [`Batch`].
pub enum Fetched<'b> {
    /// A record, with its partition.
    Record(u32, InputRecord<'b>),
    /// The end of a partition was reached.
    End(PartitionEnd),
    /// An error that librdkafka reports, with its description. librdkafka retries by itself.
    Trouble(RDKafkaErrorCode, String),
}

/// The current end of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionEnd {
    /// Number of the partition.
    pub partition: u32,
    /// The next offset to read. It can be more than one after the last record, because transaction markers and aborted
    /// records take offsets too.
    pub offset: i64,
}

impl Batch<'_> {
    /// The number of messages.
    #[must_use]
    pub fn len(&self) -> usize {
        self.messages.len()
    }

    /// Whether there are no messages.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// The messages. Those of the same partition are in the order of their offsets.
    pub fn iter(&self) -> impl Iterator<Item = Fetched<'_>> {
        Messages(self.messages).iter()
    }

    /// Like [`Self::iter`], with the schema of each record whose header names it.
    pub fn with_schemas(&self) -> impl Iterator<Item = (Fetched<'_>, Option<SchemaRef>)> {
        let each = Messages(self.messages).each();
        each.map(|message| match message.content() {
            record @ Fetched::Record(..) => (record, message.headers().schema()),
            other => (other, None),
        })
    }

    /// For each message: its original, if it is a copy.
    pub fn originals(&self) -> impl Iterator<Item = Option<Original>> {
        let each = Messages(self.messages).each();
        each.map(|message| match message.content() {
            Fetched::Record(..) => Original::of(|name| message.header(name)),
            _ => None,
        })
    }

    /// The messages, in groups of at most `count`.
    pub fn chunks(&self, count: usize) -> impl Iterator<Item = Messages<'_>> {
        self.messages.chunks(count).map(Messages)
    }
}

/// Some of the messages of a [`Batch`].
#[derive(Clone, Copy)]
pub struct Messages<'b>(&'b [*mut rdsys::rd_kafka_message_t]);

impl<'b> Messages<'b> {
    /// The messages. Those of the same partition are in the order of their offsets.
    pub fn iter(self) -> impl Iterator<Item = Fetched<'b>> {
        self.each().map(Message::content)
    }

    /// Like [`Self::iter`], with access to the parts of a message that are rarely needed.
    pub(crate) fn each(self) -> impl Iterator<Item = Message<'b>> {
        // SAFETY: librdkafka filled this pointer, and only dropping the batch destroys the message.
        self.0.iter().map(|message| Message(unsafe { &**message }))
    }

    /// Calls `on` for each run of records from the same partition, with the partition and the keys.
    pub fn for_each_run(self, mut on: impl FnMut(u32, &mut dyn Iterator<Item = &'b [u8]>)) {
        let keys: SmallVec<_, LOOK_AHEAD> = self.keys().collect();
        // Another core has written the keys, so they are not in this core's cache. Reading a byte of each key first
        // lets the cache misses overlap.
        for (_, key) in &keys {
            black_box(key.first().copied());
        }
        for run in keys.chunk_by(|(a, _), (b, _)| a == b) {
            on(run[0].0, &mut run.iter().map(|(_, key)| *key));
        }
    }

    /// Partition and key of each record that has a key.
    fn keys(self) -> impl Iterator<Item = (u32, &'b [u8])> {
        self.0.iter().filter_map(|message| {
            // SAFETY: the batch owns the message, and key and payload live as long as the message. Messages about
            // errors and ends of partitions have no key.
            let (partition, key) = unsafe {
                let message = &**message;
                (message.partition, bytes(message.key, message.key_len))
            };
            Some((u32::try_from(partition).ok()?, key?))
        })
    }
}

/// A message of a [`Batch`].
#[derive(Clone, Copy)]
pub(crate) struct Message<'b>(&'b rdsys::rd_kafka_message_t);

impl<'b> Message<'b> {
    #[inline]
    pub(crate) fn content(self) -> Fetched<'b> {
        // SAFETY: key and payload live as long as the message.
        unsafe { fetched(self.0) }
    }

    /// Is the record's timestamp the time at which the brokers stored it?
    #[inline]
    pub(crate) fn has_append_time(self) -> bool {
        let mut kind = rdsys::rd_kafka_timestamp_type_t::RD_KAFKA_TIMESTAMP_NOT_AVAILABLE;
        // SAFETY: reads a field of a valid message.
        unsafe { rdsys::rd_kafka_message_timestamp(self.0, &raw mut kind) };
        kind == rdsys::rd_kafka_timestamp_type_t::RD_KAFKA_TIMESTAMP_LOG_APPEND_TIME
    }

    /// What identifies `record`, which is the content of this message.
    pub(crate) fn bookmark(self, record: &InputRecord<'_>, now_ms: i64) -> Bookmark {
        Bookmark {
            offset: record.offset,
            // SAFETY: reads a field of a valid message.
            leader_epoch: unsafe { rdsys::rd_kafka_message_leader_epoch(self.0) },
            timestamp_ms: record.timestamp_ms.unwrap_or(0),
            read_at_ms: now_ms,
            hash: Bookmark::hash(record.key, record.value),
        }
    }

    /// The value of the last header with this name.
    pub(crate) fn header(self, name: &CStr) -> Option<&'b [u8]> {
        let mut list = ptr::null_mut();
        let mut value = ptr::null();
        let mut len = 0;
        // SAFETY: the message owns the list, and the list owns the values.
        unsafe {
            let is_found = rdsys::rd_kafka_message_headers(self.0, &raw mut list) == OK
                && rdsys::rd_kafka_header_get_last(
                    list,
                    name.as_ptr(),
                    &raw mut value,
                    &raw mut len,
                ) == OK;
            is_found.then(|| bytes(value.cast_mut(), len))?
        }
    }

    /// The content of a [tick], if this record without a value is one.
    #[cold]
    fn tick(self) -> Option<&'b [u8]> {
        // SAFETY: pointer and length describe the message's own key.
        let key = unsafe { bytes(self.0.key, self.0.key_len) };
        (key == Some(tick::KEY)).then(|| self.header(tick::C_HEADER))?
    }

    /// A copy of the record's headers. librdkafka parses them only for this call.
    pub(crate) fn headers(self) -> Headers {
        let mut list = ptr::null_mut();
        let mut all = Vec::new();
        let mut name = ptr::null();
        let mut value = ptr::null();
        let mut len = 0;
        // SAFETY: the message owns the list, and the list owns the names and values. They are copied here.
        unsafe {
            let has_any = rdsys::rd_kafka_message_headers(self.0, &raw mut list) == OK;
            while has_any
                && rdsys::rd_kafka_header_get_all(
                    list,
                    all.len(),
                    &raw mut name,
                    &raw mut value,
                    &raw mut len,
                ) == OK
            {
                let value = bytes(value.cast_mut(), len).map(<[u8]>::to_vec);
                all.push((CStr::from_ptr(name).to_owned(), value));
            }
        }
        Headers(all)
    }
}

impl RecordHeaders for Message<'_> {
    fn last(&self, name: &CStr) -> Option<&[u8]> {
        self.header(name)
    }

    fn all(&self) -> Headers {
        self.headers()
    }
}

impl Drop for Batch<'_> {
    fn drop(&mut self) {
        for message in self.messages {
            // SAFETY: each message is owned by this batch and destroyed once.
            unsafe { rdsys::rd_kafka_message_destroy(*message) }
        }
    }
}

/// # Safety
/// The message's pointers must be valid for `'b`.
#[inline]
unsafe fn fetched<'b>(message: &'b rdsys::rd_kafka_message_t) -> Fetched<'b> {
    let partition = u32::try_from(message.partition).unwrap_or(0);
    match message.err {
        rdsys::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR => {}
        rdsys::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR__PARTITION_EOF => {
            let offset = message.offset;
            return Fetched::End(PartitionEnd { partition, offset });
        }
        error => {
            // SAFETY: for an error message, librdkafka returns a string that lives with it.
            let text = unsafe { CStr::from_ptr(rdsys::rd_kafka_message_errstr(message)) };
            return Fetched::Trouble(error.into(), text.to_string_lossy().into_owned());
        }
    }
    let mut kind = rdsys::rd_kafka_timestamp_type_t::RD_KAFKA_TIMESTAMP_NOT_AVAILABLE;
    // SAFETY: reads a field of a valid message.
    let timestamp = unsafe { rdsys::rd_kafka_message_timestamp(message, &raw mut kind) };
    let has_time = kind != rdsys::rd_kafka_timestamp_type_t::RD_KAFKA_TIMESTAMP_NOT_AVAILABLE;
    Fetched::Record(
        partition,
        InputRecord {
            offset: message.offset,
            timestamp_ms: has_time.then_some(timestamp),
            // SAFETY: pointer and length describe the message's own key and payload.
            key: unsafe { bytes(message.key, message.key_len) },
            value: unsafe { bytes(message.payload, message.len) }
                .or_else(|| Message(message).tick()),
        },
    )
}

/// # Safety
/// `pointer` is null or points to `len` bytes valid for `'b`.
unsafe fn bytes<'b>(pointer: *mut std::ffi::c_void, len: usize) -> Option<&'b [u8]> {
    // SAFETY: as the caller promises.
    (!pointer.is_null()).then(|| unsafe { slice::from_raw_parts(pointer.cast(), len) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn librdkafka_accepts_the_bounds_of_any_queue() {
        for (queue, chosen, fetch) in [
            (0, None, "131072"),
            (250_000, None, "250000"),
            (5_000_000, None, "5000000"),
            (5_000_000, Some("50000"), "50000"),
        ] {
            let mut config = ClientConfig::new();
            if let Some(chosen) = chosen {
                config.set("fetch.max.bytes", chosen);
            }
            bound_queue(&mut config, queue);
            assert_eq!(config.get("fetch.max.bytes"), Some(fetch));
            let _: kafka::Consumer = kafka::create(&config).unwrap();
        }
    }
}
