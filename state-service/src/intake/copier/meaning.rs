//! What the copier asks an application about a record. The rest of the copier knows nothing about the content of records.

use std::{ffi::CStr, fmt::Display, sync::Arc};

use engine::service::Rejected;
use rdkafka::message::{Header, OwnedHeaders};

use super::{history::History, original::Original};

/// A record for the reports topic.
pub(crate) struct RecordCopy {
    pub(super) partition: u32,
    pub(super) key: Option<Vec<u8>>,
    pub(super) value: Option<Vec<u8>>,
    pub(super) headers: OwnedHeaders,
}

/// What becomes of a record. The default is that it is skipped.
#[derive(Default)]
pub(crate) struct Copies {
    pub(super) records: Vec<RecordCopy>,
    /// The reason for its dead letter. A record with several items can have both copies and a dead letter.
    pub(super) rejected: Option<Rejected>,
}

/// Makes the [`Meaning`] for one pass over the records.
pub(crate) type NewMeaning = Arc<dyn Fn() -> Box<dyn Meaning> + Send + Sync>;

/// What the records of the source topics mean to an application. One value sees each record at most once.
pub(crate) trait Meaning {
    /// Decides what becomes of a record. With a `history`, the record is a part of it. Fails if another attempt can have a
    /// different result.
    fn copies(
        &mut self,
        original: &Original<'_>,
        history: Option<&History>,
    ) -> anyhow::Result<Copies>;

    /// The records so far were committed.
    fn note_commit(&mut self) {}

    /// The time that the content of a record names, in ms since 1970. It replaces a wrong timestamp.
    fn own_time_ms(&mut self, _: &Original<'_>) -> Option<i64> {
        None
    }

    /// How far the [`History`] reaches back, in ms. Without one, the first start copies all records.
    fn history_ms(&self) -> Option<i64> {
        None
    }

    /// Adds the reports of a record to `history`. Fails like [`Self::copies`].
    fn add_to_history(&mut self, _: &Original<'_>, _: &mut History) -> anyhow::Result<()> {
        Ok(())
    }
}

/// Adds one of the headers that describe [the original](streams::task::Original) of a copy.
pub(super) fn with_header(headers: OwnedHeaders, name: &CStr, value: impl Display) -> OwnedHeaders {
    headers.insert(Header {
        key: &name.to_string_lossy(),
        value: Some(&value.to_string()),
    })
}
