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
    kafka::native::last_header,
};
use rdkafka::{Message as _, message::BorrowedMessage};
use streams::task::{Schemas as _, lookup::SchemaLookup};
use tokio::runtime::Handle;

use super::original::Framing;
use crate::intake::sources::JsonSchemas;

/// Clones share their lookups, and remember the registry's answers.
#[derive(Clone)]
pub(super) struct OriginalSchemas {
    registry: Registry,
    lookup: SchemaLookup,
    json: JsonSchemas,
}

impl OriginalSchemas {
    /// Must be called in a tokio runtime.
    pub(super) fn new(registry: Registry) -> Self {
        Self {
            lookup: SchemaLookup::new(registry.clone(), Handle::current()),
            registry,
            json: JsonSchemas::default(),
        }
    }

    /// Finds the schema of a record that has existed for at least `age`.
    ///
    /// # Errors
    /// This schema is being looked up. Try again later.
    pub(super) fn framing(
        &mut self,
        message: &BorrowedMessage<'_>,
        age: Duration,
    ) -> Result<Framing, SchemaRef> {
        let Some(value) = message.payload() else {
            return Ok(Framing::default());
        };
        let framed = self.framed_by_header(message, value, age)?;
        let schema = match wire::split(framed.as_deref().unwrap_or(value)) {
            Ok((id, datum)) if !self.json.is_json(SchemaRef::Id(id), datum) => {
                Some(self.schema(id, age)?)
            }
            _ => None,
        };
        Ok(Framing { schema, framed })
    }

    /// `datum` with the frame of its schema, if it is not JSON, and a header names a known schema.
    fn framed_by_header(
        &mut self,
        message: &BorrowedMessage<'_>,
        datum: &[u8],
        age: Duration,
    ) -> Result<Option<Vec<u8>>, SchemaRef> {
        let header = last_header(message, wire::SCHEMA_HEADER).and_then(SchemaRef::of_header);
        let Some(named) = header.filter(|named| !self.json.is_json(*named, datum)) else {
            return Ok(None);
        };
        self.registry.note_use(named, age);
        let id = self.lookup.id_of(named).ok_or(named)?;
        Ok(id.ok().map(|id| [&wire::header(id), datum].concat()))
    }

    fn schema(&mut self, id: u32, age: Duration) -> Result<Result<Arc<Schema>, String>, SchemaRef> {
        self.registry.note_use(SchemaRef::Id(id), age);
        self.lookup.lookup(id).ok_or(SchemaRef::Id(id))
    }
}
