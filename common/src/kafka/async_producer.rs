//! A producer whose delivery reports are served by a task of tokio.
//!
//! rdkafka's `FutureProducer` has a thread for that, which must then wake a thread of tokio. For a single record, waking threads
//! costs more than all other work. Here, librdkafka writes to a pipe that tokio watches.
//!
//! Needs `unsafe`, because rdkafka has no safe form of `rd_kafka_queue_io_event_enable`.

#![allow(unsafe_code)]

use std::{
    io,
    os::fd::{AsRawFd as _, OwnedFd},
    sync::{Arc, Weak},
    time::Duration,
};

use futures_channel::oneshot;
use rdkafka::{
    ClientConfig, ClientContext, Message as _, bindings as rdsys,
    client::Client,
    config::RDKafkaLogLevel,
    error::{KafkaError, KafkaResult},
    message::ToBytes,
    producer::{
        BaseProducer, BaseRecord, DeliveryResult, FutureRecord, Producer as _, ProducerContext,
        future_producer::Delivery,
    },
};
use tokio::{io::AsyncReadExt as _, net::unix::pipe};

use super::KafkaContext;

/// Gets the result of one record.
pub(super) type Receiver = oneshot::Receiver<KafkaResult<Delivery>>;
/// What [`DeliveryContext`] expects in the field `_private` of each message.
pub(super) type Sender = Box<oneshot::Sender<KafkaResult<Delivery>>>;

/// A record that librdkafka has refused, with the reason.
type Refused<'r, K, P> = (KafkaError, FutureRecord<'r, K, P>);

pub(super) struct DeliveryContext(KafkaContext);

impl ClientContext for DeliveryContext {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        self.0.log(level, facility, message);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        self.0.error(error, reason);
    }
}

impl ProducerContext for DeliveryContext {
    type DeliveryOpaque = Sender;

    fn delivery(&self, result: &DeliveryResult<'_>, sender: Sender) {
        let result = result.as_ref().map_err(|(error, _)| error.clone());
        drop(sender.send(result.map(|message| Delivery {
            partition: message.partition(),
            offset: message.offset(),
            timestamp: message.timestamp(),
        })));
    }
}

pub(super) struct AsyncProducer {
    base: BaseProducer<DeliveryContext>,
    /// librdkafka writes a byte to this when it has events. It comes after `base`, so that it is closed later.
    signal: OwnedFd,
}

impl AsyncProducer {
    /// Must be called in a tokio runtime.
    pub(super) fn start(config: &ClientConfig, context: KafkaContext) -> KafkaResult<Arc<Self>> {
        let no_pipe = |error: io::Error| KafkaError::ClientCreation(format!("no pipe: {error}"));
        let (signal, signals) = pipe::pipe().map_err(no_pipe)?;
        let producer = Arc::new(Self {
            base: super::create_with(config, DeliveryContext(context))?,
            signal: signal.into_nonblocking_fd().map_err(no_pipe)?,
        });
        let fd = producer.signal.as_raw_fd();
        // SAFETY: the queue is alive, the pipe outlives the client, and librdkafka copies the byte.
        producer.with_events(|queue| unsafe {
            rdsys::rd_kafka_queue_io_event_enable(queue, fd, c"!".as_ptr().cast(), 1);
        });
        tokio::spawn(serve_on_signal(Arc::downgrade(&producer), signals));
        Ok(producer)
    }

    pub(super) fn client(&self) -> &Client<DeliveryContext> {
        self.base.client()
    }

    /// Queues a record.
    #[allow(
        clippy::result_large_err,
        reason = "the caller may try the record again"
    )]
    pub(super) fn send<'r, K: ToBytes + ?Sized, P: ToBytes + ?Sized>(
        &self,
        record: FutureRecord<'r, K, P>,
    ) -> Result<Receiver, Refused<'r, K, P>> {
        let (sender, receiver) = oneshot::channel();
        let sent = self.base.send(BaseRecord {
            topic: record.topic,
            partition: record.partition,
            payload: record.payload,
            key: record.key,
            timestamp: record.timestamp,
            headers: record.headers,
            delivery_opaque: Sender::new(sender),
        });
        sent.map(|()| receiver).map_err(|(error, refused)| {
            let headers = refused.headers;
            (error, FutureRecord { headers, ..record })
        })
    }

    /// Handles all events that wait. librdkafka signals again only after its queue was empty.
    pub(super) fn serve(&self) {
        self.with_events(|queue| {
            // SAFETY: the queue is alive.
            while unsafe { rdsys::rd_kafka_queue_length(queue) } > 0 {
                self.base.poll(Duration::ZERO);
            }
        });
    }

    /// Lends the queue of delivery reports, errors and logs.
    fn with_events(&self, work: impl FnOnce(*mut rdsys::rd_kafka_queue_t)) {
        // SAFETY: the client is alive.
        let queue = unsafe { rdsys::rd_kafka_queue_get_main(self.client().native_ptr()) };
        work(queue);
        // SAFETY: this releases the reference from above, once.
        unsafe { rdsys::rd_kafka_queue_destroy(queue) }
    }
}

/// Ends when the producer is dropped, which closes the pipe.
async fn serve_on_signal(producer: Weak<AsyncProducer>, mut signals: pipe::Receiver) {
    loop {
        if let Some(producer) = producer.upgrade() {
            producer.serve();
        }
        if !matches!(signals.read(&mut [0; 16]).await, Ok(1..)) {
            return;
        }
    }
}
