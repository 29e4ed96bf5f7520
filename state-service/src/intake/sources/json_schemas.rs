//! Tells JSON from Avro where a record names a schema. JSON needs no schema, so it is read without the registry.

use std::collections::HashSet;

use common::avro::wire::SchemaRef;
use serde::de::IgnoredAny;

/// Maximum number of schemas that are remembered.
const MAX_SCHEMAS: usize = 1_000;

/// The schemas that records in JSON have named.
#[derive(Clone, Default)]
pub(crate) struct JsonSchemas(HashSet<SchemaRef>);

impl JsonSchemas {
    /// Is `datum` JSON? It is parsed for this only once for each `schema`.
    pub(crate) fn is_json(&mut self, schema: SchemaRef, datum: &[u8]) -> bool {
        if !matches!(datum.first(), Some(b'{' | b'[')) {
            return false;
        }
        if self.0.contains(&schema) {
            return true;
        }
        let is_json = serde_json::from_slice::<IgnoredAny>(datum).is_ok();
        if is_json && self.0.len() < MAX_SCHEMAS {
            self.0.insert(schema);
        }
        is_json
    }
}

#[test]
fn avro_that_begins_with_a_brace_is_not_json() {
    let mut schemas = JsonSchemas::default();
    assert!(!schemas.is_json(SchemaRef::Id(1), b"{\x02a"));
    assert!(schemas.is_json(SchemaRef::Id(2), b"{\"a\":1}"));
    // Its dead letter then says what is wrong with the JSON.
    assert!(schemas.is_json(SchemaRef::Id(2), b"{\"a\":"));
    assert!(!schemas.is_json(SchemaRef::Id(1), b"{\x02a"));
}
