//! A record of a source topic, as its producer wrote it.

use std::sync::Arc;

use common::avro::Schema;
use serde::Deserialize;
use streams::task::processor::Rejected;

mod payload;

pub use payload::Payload;

/// A record of a source topic, for [`Scenario::reports_in`](super::Scenario::reports_in).
#[derive(Debug)]
#[non_exhaustive]
pub struct ForeignRecord<'r> {
    /// The name of its topic.
    pub topic: &'r str,
    /// Its key.
    pub key: Option<&'r [u8]>,
    /// Its value. Decode this yourself if [`Self::read`] does not know the format, such as Protobuf.
    pub value: &'r [u8],
    /// When it was written, in ms since 1970.
    pub written_ms: i64,
    /// The error names a format that is not read.
    #[doc(hidden)]
    pub payload: Result<Payload<'r>, Rejected>,
}

impl<'r> ForeignRecord<'r> {
    /// A record without a key whose value is not Avro, for a test.
    #[must_use]
    pub fn new(topic: &'r str, value: &'r [u8], written_ms: i64) -> Self {
        Self::with_schema(topic, None, value, None, written_ms)
    }

    /// `schema` is the registry's answer for the prefix of the value. It is `None` if there is no prefix, or if JSON follows it.
    #[doc(hidden)]
    #[must_use]
    pub fn with_schema(
        topic: &'r str,
        key: Option<&'r [u8]>,
        value: &'r [u8],
        schema: Option<&'r Result<Arc<Schema>, String>>,
        written_ms: i64,
    ) -> Self {
        Self {
            topic,
            key,
            value,
            written_ms,
            payload: Payload::of(value, schema),
        }
    }

    /// Decodes the fields of `T`, and skips all others. The value can be Avro from the registry, or JSON: plain, after the
    /// registry's prefix, or in the envelope of Kafka Connect.
    ///
    /// # Errors
    /// The value has another format, or does not fit `T`.
    pub fn read<'s, T: Deserialize<'s>>(&'s self) -> Result<T, String> {
        match &self.payload {
            Ok(Payload::Text { text, .. }) => {
                serde_json::from_str(text).map_err(|why| format!("not the expected JSON: {why}"))
            }
            Ok(Payload::Avro { schema, datum }) => {
                schema.read(datum).map_err(|why| why.to_string())
            }
            Err(rejected) => Err(rejected.detail.clone()),
        }
    }
}
