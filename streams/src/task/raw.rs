//! Records as their producers wrote them, for processors that [ask for them](crate::service::Processor::RAW_RECORDS).

use common::{
    avro::{Schema, wire},
    kafka::partitioner::partition_of,
};
use serde::Deserialize;

use super::{
    RecordWait, Schemas, Task,
    hooks::TaskProcessor,
    intake::{self, InputRecord, TaskRecord},
    processor::{Event, Failure, Reason, Rejected, TaskRequest},
};
use crate::kafka::headers::ORIGINAL_KEY;

/// Maximum length of a key that is not an object id, in bytes. A forwarded record has it in a header.
const MAX_KEY_BYTES: usize = 8 << 10;

/// A record of the input topic with any key and any value. [`Processor::RAW_RECORDS`](crate::service::Processor::RAW_RECORDS) has an example.
#[non_exhaustive]
#[derive(Debug, Clone, Copy)]
pub struct RawRecord<'a> {
    /// The object that the processor may change now. `None` if the record has no key, or its key is not an object id.
    /// [`Context::process_under`](super::processor::Context::process_under) gives it another one.
    pub key: Option<&'a str>,
    /// The key that the producer wrote.
    pub original_key: Option<&'a [u8]>,
    /// The value; `None` is a tombstone.
    pub value: Option<&'a [u8]>,
    /// `None` unless the value has a frame with a known schema.
    pub(crate) schema: Option<&'a Schema>,
}

impl<'a> RawRecord<'a> {
    /// Decodes the fields of `T` from an Avro value, like [`Record::read`](super::processor::Record::read).
    ///
    /// # Errors
    /// The value is not Avro with a known schema, or lacks a field of `T`.
    pub fn read<T: Deserialize<'a>>(&self) -> Result<T, Rejected> {
        let (id, datum) = intake::check_value(self.value, usize::MAX)?;
        Ok(self
            .schema
            .ok_or_else(|| {
                Rejected::new(Reason::UnknownSchema, format!("schema {id} is not known"))
            })?
            .read(datum)?)
    }

    /// Decodes a value that is JSON. A byte order mark is ignored.
    ///
    /// # Errors
    /// The value is not JSON, or does not fit `T`.
    pub fn json<T: Deserialize<'a>>(&self) -> Result<T, Rejected> {
        let json = self
            .value
            .ok_or_else(|| Rejected::new(Reason::Truncated, "the record has no value"))?;
        serde_json::from_slice(json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json)).map_err(
            |why| Rejected::new(Reason::Malformed, format!("not the expected JSON: {why}")),
        )
    }
}

impl<P: TaskProcessor> Task<P> {
    /// The record's key if it is an object id, and the partition that must process the record. Fails if it is too large.
    pub(super) fn raw_target<'r>(
        &self,
        record: &InputRecord<'r>,
    ) -> Result<(Option<&'r [u8]>, u32), Rejected> {
        let limits = self.settings.limits;
        intake::check_size(record.key.unwrap_or_default(), MAX_KEY_BYTES)?;
        intake::check_size(record.value.unwrap_or_default(), limits.record_bytes)?;
        let key = intake::check_key(record.key, limits.object_id_bytes).ok();
        let partition = key.map(|key| partition_of(key, self.settings.partitions));
        Ok((key, partition.unwrap_or(self.partition)))
    }

    /// Processes a record that is not one of the engine's own, or forwards it to the partition of its key.
    pub(super) fn process_raw(
        &mut self,
        record: &TaskRecord<'_>,
        schemas: &mut impl Schemas,
    ) -> Result<Option<RecordWait>, Failure> {
        let (key, partition) = self.raw_target(record)?;
        if partition != self.partition {
            self.forward(record, self.partition, partition);
            return Ok(None);
        }
        let schema = match wire::split(record.value.unwrap_or_default()) {
            Ok((id, _)) => match self.schema(id, schemas) {
                None => return Ok(Some(RecordWait::Schema(id))),
                Some(found) => found.ok().and(self.last_schema.clone()),
            },
            Err(_) => None,
        };
        let headers = record.headers.all();
        let original_key = headers.find(ORIGINAL_KEY).unwrap_or(record.key);
        let mut key = key.map(<[u8]>::to_vec);
        let now_ms = self.time.clock.now_ms;
        self.time.event_ms = now_ms;
        self.guarded(record.offset, |task| {
            loop {
                let raw = RawRecord {
                    key: key.as_deref().and_then(|key| str::from_utf8(key).ok()),
                    original_key,
                    value: record.value,
                    schema: schema.as_ref().map(|(_, schema)| &**schema),
                };
                let request = task.with_context(now_ms, Some(record), |processor, context| {
                    processor.process(Event::Raw(&raw), context)
                })?;
                let Some(TaskRequest::ProcessUnder(other)) = request else {
                    return Ok(None);
                };
                assert!(
                    key.as_ref() != Some(&other),
                    "process_under was called with the key that the record has"
                );
                if task.forward_under(&other, record)? {
                    return Ok(None);
                }
                key = Some(other);
            }
        })
    }
}
