//! A record of a source topic.

use std::sync::Arc;

use common::avro::Schema;
use engine::scenario::ForeignRecord;
use rdkafka::{Message as _, message::BorrowedMessage};
use streams::kafka::fetch::InputRecord;

use super::write_time::WriteTime;

/// A record in the memory of Kafka's client, and what is known about it.
pub(crate) struct Original<'q> {
    pub(super) message: BorrowedMessage<'q>,
    pub(super) topic: &'q str,
    /// The index of that topic.
    pub(super) source: usize,
    pub(super) time: WriteTime,
    pub(super) framing: Framing,
}

/// How a record names its schema.
#[derive(Default)]
pub(super) struct Framing {
    /// The schema of the value, or why the registry does not have it. `None` if the value is not framed, or is JSON.
    pub(super) schema: Option<Result<Arc<Schema>, String>>,
    /// The value with the frame of its schema, if a header names a known one.
    pub(super) framed: Option<Vec<u8>>,
}

impl Original<'_> {
    /// `None` for a tombstone.
    pub(super) fn value(&self) -> Option<&[u8]> {
        self.framing.framed.as_deref().or(self.message.payload())
    }

    pub(super) fn place(&self) -> (i32, i64) {
        (self.message.partition(), self.message.offset())
    }

    pub(super) fn as_input_record(&self) -> InputRecord<'_> {
        InputRecord {
            offset: self.message.offset(),
            timestamp_ms: self.time.timestamp_ms,
            key: self.message.key(),
            value: self.value(),
        }
    }

    /// `None` for a tombstone.
    pub(super) fn as_foreign(&self) -> Option<ForeignRecord<'_>> {
        Some(ForeignRecord::with_schema(
            self.topic,
            self.message.key(),
            self.value()?,
            self.framing.schema.as_ref(),
            self.time.best_ms(None),
        ))
    }
}
