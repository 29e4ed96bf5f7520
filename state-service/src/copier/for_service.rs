//! A service gets each record of its source topic as it is. A bad one becomes a dead letter later, unless it is too large.

use common::kafka::{native::header_bytes, partitioner::partition_of, tick};
use engine::{
    runtime::task::source_position::SourcePosition,
    service::{Reason, Rejected},
    voting::audit::changelog::source_record,
};
use rdkafka::{
    Message as _,
    message::{BorrowedHeaders, BorrowedMessage},
};

use super::{
    history::History,
    meaning::{Copies, Meaning, Original, RecordCopy, with_original_time},
};
use crate::objects::source::COMMAND_PREFIX;

/// Maximum size of the key and the headers of a copy, in bytes.
const MAX_EXTRA_BYTES: usize = 64 << 10;

pub(crate) struct ForService {
    /// Number of partitions of the application's state.
    pub(crate) partitions: u32,
    pub(crate) max_record_bytes: usize,
    /// Only a service for raw records can process a record without a value.
    pub(crate) takes_tombstones: bool,
}

impl Meaning for ForService {
    fn copies(
        &self,
        message: &BorrowedMessage<'_>,
        original: &Original,
        _: Option<&History>,
    ) -> anyhow::Result<Copies> {
        if self.skips(original) {
            return Ok(Ok(Vec::new()));
        }
        if let Some(why) = self.too_large(message) {
            return Ok(Err(Rejected::new(Reason::TooLarge, why)));
        }
        let time = original.time;
        let headers = message.headers().map(BorrowedHeaders::detach);
        let timestamp_ms = time.timestamp_ms.unwrap_or(time.now_ms);
        Ok(Ok(vec![RecordCopy {
            partition: self.partition_of(message),
            key: message.key().map(<[u8]>::to_vec),
            value: message.payload().map(<[u8]>::to_vec),
            headers: with_original_time(headers.unwrap_or_default(), timestamp_ms),
        }]))
    }
}

impl ForService {
    /// The topic may be the reports topic of another application, whose commands, ticks and positions are not for this one.
    fn skips(&self, original: &Original) -> bool {
        let record = &original.record;
        if record.value.is_none() {
            return !self.takes_tombstones || record.key.as_deref() == Some(tick::KEY);
        }
        matches!(&original.schema, Some(Ok(schema)) if schema.name.starts_with(COMMAND_PREFIX))
            || SourcePosition::of(&source_record(record)).is_some()
    }

    fn too_large(&self, message: &BorrowedMessage<'_>) -> Option<String> {
        let value = message.payload_len();
        let allowed = self.max_record_bytes;
        if value > allowed {
            return Some(format!("{value} bytes, more than the {allowed} allowed"));
        }
        let extra = message.key_len() + header_bytes(message);
        (extra > MAX_EXTRA_BYTES).then(|| {
            format!(
                "its key and headers have {extra} bytes, more than the {MAX_EXTRA_BYTES} allowed"
            )
        })
    }

    /// Records without a key keep the order of their partition.
    fn partition_of(&self, message: &BorrowedMessage<'_>) -> u32 {
        match message.key() {
            Some(key) => partition_of(key, self.partitions),
            None => message.partition().unsigned_abs() % self.partitions,
        }
    }
}
