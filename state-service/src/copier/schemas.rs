//! Finds the schemas of source records, without blocking.
//!
//! A new schema takes some seconds to reach all nodes of the registry, so a record with an unknown id must wait. That wait
//! counts from the time at which the record was first seen in its topic. So the waits of many records overlap.

use std::{sync::Arc, time::Duration};

use common::{
    avro::{
        Schema,
        registry::Registry,
        wire::{self, SchemaRef},
    },
    kafka::{native::last_header, record::TopicRecord},
};
use engine::runtime::task::{Schemas as _, lookup::SchemaLookup};
use rdkafka::message::BorrowedMessage;
use tokio::runtime::Handle;

use super::{meaning::Original, write_time::WriteTime};

/// Clones share their lookups, and remember the registry's answers.
#[derive(Clone)]
pub(super) struct SourceSchemas {
    registry: Registry,
    lookup: SchemaLookup,
}

impl SourceSchemas {
    /// Must be called in a tokio runtime.
    pub(super) fn new(registry: Registry) -> Self {
        Self {
            lookup: SchemaLookup::new(registry.clone(), Handle::current()),
            registry,
        }
    }

    /// The record of `message` with its schema. The record has existed for at least `age`.
    ///
    /// # Errors
    /// This schema is being looked up. Try again later.
    pub(super) fn original(
        &mut self,
        message: &BorrowedMessage<'_>,
        time: WriteTime,
        age: Duration,
    ) -> Result<Original, SchemaRef> {
        let mut record = TopicRecord::of(message);
        let header = last_header(message, wire::SCHEMA_HEADER).and_then(SchemaRef::of_header);
        if let (Some(named), Some(datum)) = (header, &mut record.value) {
            self.registry.note_use(named, age);
            if let Ok(id) = self.lookup.id_of(named).ok_or(named)? {
                datum.splice(..0, wire::header(id));
            }
        }
        let schema = match wire::split(record.value.as_deref().unwrap_or_default()) {
            Ok((id, _)) => Some(self.schema(id, age)?),
            Err(_) => None,
        };
        Ok(Original {
            record,
            schema,
            time,
        })
    }

    fn schema(&mut self, id: u32, age: Duration) -> Result<Result<Arc<Schema>, String>, SchemaRef> {
        self.registry.note_use(SchemaRef::Id(id), age);
        self.lookup.lookup(id).ok_or(SchemaRef::Id(id))
    }
}
