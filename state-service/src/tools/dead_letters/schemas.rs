//! Finds the schemas of the original records.

use std::{collections::HashSet, sync::Arc};

use common::{
    avro::{
        Schema,
        wire::{self, SchemaRef},
    },
    kafka::record::add_frame,
};

use super::StoredLetter;
use crate::tools::offline::OfflineApp;

pub(super) struct OriginalSchemas<'a> {
    application: &'a OfflineApp,
    /// An unknown schema causes many dead letters, so the registry is asked only once.
    unknown: HashSet<SchemaRef>,
}

impl<'a> OriginalSchemas<'a> {
    pub(super) fn new(application: &'a OfflineApp) -> Self {
        Self {
            application,
            unknown: HashSet::new(),
        }
    }

    /// The schema of the original value, and that value in Confluent's frame; `None` if it has no known schema.
    pub(super) fn resolve(
        &mut self,
        stored: &StoredLetter,
    ) -> anyhow::Result<Option<(Arc<Schema>, Vec<u8>)>> {
        let original = stored.letter.value.as_deref().unwrap_or_default();
        let (named, datum) = match (stored.headers.schema, wire::split(original)) {
            (Some(named), _) => (named, original),
            (None, Ok((id, datum))) => (SchemaRef::Id(id), datum),
            (None, Err(_)) => return Ok(None),
        };
        if self.unknown.contains(&named) {
            return Ok(None);
        }
        let mut value = Vec::new();
        add_frame(&mut value, named, &self.application.registry)?;
        let Ok(schema) = self.application.schema_of(&value)? else {
            self.unknown.insert(named);
            return Ok(None);
        };
        value.extend(datum);
        Ok(Some((schema, value)))
    }
}
