//! What the copier asks an application about a record. The rest of the copier knows nothing about the content of records.

use std::sync::Arc;

use common::{avro::Schema, kafka::record::TopicRecord};
use engine::{runtime::task::ORIGINAL_TIME, service::Rejected};
use rdkafka::message::{BorrowedMessage, Header, OwnedHeaders};

use super::{history::History, write_time::WriteTime};

/// A record of the source topic.
pub(crate) struct Original {
    /// If a header names a known schema, the value has the frame of that schema.
    pub(super) record: TopicRecord,
    /// The schema of the value, or why the registry does not have it. `None` if the value has no frame.
    pub(super) schema: Option<Result<Arc<Schema>, String>>,
    pub(super) time: WriteTime,
}

/// A record for the reports topic.
pub(crate) struct RecordCopy {
    pub(super) partition: u32,
    pub(super) key: Option<Vec<u8>>,
    pub(super) value: Option<Vec<u8>>,
    pub(super) headers: OwnedHeaders,
}

/// The copies of a record, or the reason for its dead letter. A record without copies is skipped.
pub(crate) type Copies = Result<Vec<RecordCopy>, Rejected>;

/// What the records of a source topic mean to an application.
pub(crate) trait Meaning: Send + Sync {
    /// Decides what becomes of a record. With a `history`, the record is a part of it. Fails if another attempt can have a
    /// different result.
    fn copies(
        &self,
        message: &BorrowedMessage<'_>,
        original: &Original,
        history: Option<&History>,
    ) -> anyhow::Result<Copies>;

    /// The time that the content of a record names, in ms since 1970. It replaces a wrong timestamp.
    fn own_time_ms(&self, _: &Original) -> Option<i64> {
        None
    }

    /// How far the [`History`] reaches back, in ms. Without one, the first start copies all records.
    fn history_ms(&self) -> Option<i64> {
        None
    }

    /// Adds the reports of a record to `history`. Fails like [`Self::copies`].
    fn add_to_history(&self, _: &Original, _: &mut History) -> anyhow::Result<()> {
        Ok(())
    }
}

/// Adds the header that has the time of the original record, in ms since 1970.
pub(super) fn with_original_time(headers: OwnedHeaders, at_ms: i64) -> OwnedHeaders {
    headers.insert(Header {
        key: &ORIGINAL_TIME.to_string_lossy(),
        value: Some(&at_ms.to_string()),
    })
}
