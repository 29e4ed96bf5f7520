//! Splits a union into the schemas of its records. Producers use a union as the schema of a topic with several types of
//! records.

use super::{
    AvroError, Schema,
    types::{Type, Types},
};

/// For each branch of a union: its schema, if it is a record. Empty if `types` is not a union.
pub(super) fn branches(id: u32, types: &Types) -> Result<Vec<Option<Schema>>, AvroError> {
    let Type::Union(keys) = &types[types.root()].kind else {
        return Ok(Vec::new());
    };
    let mut branches = Vec::new();
    for key in keys {
        if matches!(types[*key].kind, Type::Record { .. }) {
            // The record can use types that other branches define.
            let text = types.schema_of(*key)?.to_string();
            branches.push(Some(Schema::parse_with(id, &text, &[])?));
        } else {
            branches.push(None);
        }
    }
    Ok(branches)
}
