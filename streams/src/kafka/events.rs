//! Serves the events of a librdkafka client other than records: errors, log lines and delivery reports.
//!
//! rdkafka serves these events when a client is polled, but clients that read or write in batches are never polled.

#![allow(unsafe_code)]

use std::time::Duration;

use common::kafka::{self, KafkaContext};
use rdkafka::client::Client;
use rdkafka_sys as rdsys;

/// A queue of librdkafka. Must be dropped before its client.
pub(super) struct NativeQueue(pub(super) *mut rdsys::rd_kafka_queue_t);

// SAFETY: a queue of librdkafka may be used from any thread.
unsafe impl Send for NativeQueue {}

impl Drop for NativeQueue {
    fn drop(&mut self) {
        // SAFETY: librdkafka leaves it to the caller to destroy this queue, and that happens only here.
        unsafe { rdsys::rd_kafka_queue_destroy(self.0) }
    }
}

/// The event queue of one librdkafka client.
pub(crate) struct EventQueue(NativeQueue);

impl EventQueue {
    /// Returns the event queue of a client. It must be dropped before the client.
    pub(crate) fn of(client: &Client<KafkaContext>) -> Self {
        // SAFETY: the client is alive; the queue lives until it is destroyed by `Drop`.
        let queue = unsafe { rdsys::rd_kafka_queue_get_main(client.native_ptr()) };
        Self(NativeQueue(queue))
    }

    /// Returns the event queue of a consumer, after separating it from the queue of the consumer's records. The consumer
    /// must not have partitions yet.
    pub(crate) fn apart_from_records(client: &Client<KafkaContext>) -> Self {
        let events = Self::of(client);
        // SAFETY: the queue is alive. Without a target, librdkafka stops forwarding its events to the queue of
        // records.
        unsafe { rdsys::rd_kafka_queue_forward(events.0.0, std::ptr::null_mut()) }
        // Serve the events that were forwarded already. A batch of records would print their log lines to stderr.
        // SAFETY: the client is alive; the queue lives until it is destroyed by `Drop`.
        let records = unsafe { rdsys::rd_kafka_queue_get_consumer(client.native_ptr()) };
        if !records.is_null() {
            Self(NativeQueue(records)).serve(client, Duration::ZERO, |_| {});
        }
        events
    }

    /// Serves all waiting events, waiting up to `timeout` for the first one, and reconnects a client that has lost
    /// its brokers. Calls `on_report` for each delivery report.
    pub(crate) fn serve(
        &self,
        client: &Client<KafkaContext>,
        timeout: Duration,
        mut on_report: impl FnMut(&rdsys::rd_kafka_message_t),
    ) {
        let mut timeout = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX);
        loop {
            // SAFETY: the queue is alive. We own the event, and destroy it once, after its last use.
            unsafe {
                let event = rdsys::rd_kafka_queue_poll(self.0.0, timeout);
                if event.is_null() {
                    break;
                }
                handle(event, client.context(), &mut on_report);
                rdsys::rd_kafka_event_destroy(event);
            }
            timeout = 0;
        }
        client.context().reconnect(client);
    }
}

/// # Safety
/// The event must be valid.
unsafe fn handle(
    event: *mut rdsys::rd_kafka_event_t,
    context: &KafkaContext,
    on_report: &mut impl FnMut(&rdsys::rd_kafka_message_t),
) {
    // SAFETY: the parts of the event live as long as the event.
    unsafe {
        match rdsys::rd_kafka_event_type(event) {
            rdsys::RD_KAFKA_EVENT_DR => {
                while let Some(message) = rdsys::rd_kafka_event_message_next(event).as_ref() {
                    on_report(message);
                }
            }
            _ => kafka::native::pass_on(event, context),
        }
    }
}
