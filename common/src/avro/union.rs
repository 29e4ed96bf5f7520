//! Splits a union into the schemas of its records. Producers use a union as the schema of a topic with several types of
//! records.

use serde_avro_fast::schema::{RegularType as Type, SchemaKey, SchemaMut};

use super::{AvroError, Schema, unusable};

/// For each branch of a union: its schema, if it is a record. Empty if `types` is not a union.
pub(super) fn branches(id: u32, types: &SchemaMut) -> Result<Vec<Option<Schema>>, AvroError> {
    let Type::Union(union) = &types.root().type_ else {
        return Ok(Vec::new());
    };
    let branch = |key: &SchemaKey| {
        if !matches!(types[*key].type_, Type::Record(_)) {
            return Ok(None);
        }
        let record = with_root(types, *key).freeze().map_err(unusable)?;
        Schema::parse_with(id, record.json(), &[]).map(Some)
    };
    union.variants.iter().map(branch).collect()
}

/// The schema of the type `root`. It can use types that other branches define.
fn with_root(types: &SchemaMut, root: SchemaKey) -> SchemaMut {
    let mut nodes = types.nodes().to_vec();
    nodes.swap(0, root.idx());
    for node in &mut nodes {
        let keys = match &mut node.type_ {
            Type::Array(array) => vec![&mut array.items],
            Type::Map(map) => vec![&mut map.values],
            Type::Union(union) => union.variants.iter_mut().collect(),
            Type::Record(record) => record.fields.iter_mut().map(|f| &mut f.type_).collect(),
            _ => continue,
        };
        for key in keys.into_iter().filter(|key| **key == root) {
            *key = SchemaKey::root();
        }
    }
    SchemaMut::from_nodes(nodes)
}
