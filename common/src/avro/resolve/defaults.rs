//! Encodes the default value of a field, which a schema has as JSON.
//!
//! Source: <https://avro.apache.org/docs/1.12.0/specification/#schema-record>

use serde_json::Value;

use super::matching::{choose_symbol, special_number};
use crate::avro::{
    put,
    types::{Field, Type, TypeKey, Types},
};

/// Maximum nesting of a default. Without a limit, a record whose default contains the same record would never end.
const MAX_DEPTH: usize = 64;

/// The encoded default of `field`; `None` if it has none, or if that does not fit its type.
pub(super) fn of_field(types: &Types, field: &Field) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    append(&mut out, types, field.key, field.default.as_ref()?, 0)?;
    Some(out)
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "the schema asks for a float"
)]
fn append(
    out: &mut Vec<u8>,
    types: &Types,
    key: TypeKey,
    value: &Value,
    depth: usize,
) -> Option<()> {
    if depth >= MAX_DEPTH {
        return None;
    }
    let depth = depth + 1;
    let kind = &types[key].kind;
    match kind {
        Type::Null => value.as_null()?,
        Type::Boolean => out.push(value.as_bool()?.into()),
        Type::Int => put::long(out, i32::try_from(value.as_i64()?).ok()?.into()),
        Type::Long => put::long(out, value.as_i64()?),
        Type::Float => out.extend((number(value)? as f32).to_le_bytes()),
        Type::Double => out.extend(number(value)?.to_le_bytes()),
        Type::String => put::text(out, value.as_str()?.as_bytes()),
        Type::Bytes => put::text(out, &bytes(value)?),
        Type::Fixed { size, .. } => out.extend(bytes(value).filter(|all| all.len() == *size)?),
        Type::Enum { .. } => put::length(out, choose_symbol(value.as_str()?.as_bytes(), kind)?),
        Type::Array(items) => {
            for item in value.as_array()? {
                put::length(out, 1);
                append(out, types, *items, item, depth)?;
            }
            put::length(out, 0);
        }
        Type::Map(values) => {
            for (name, item) in value.as_object()? {
                put::length(out, 1);
                put::text(out, name.as_bytes());
                append(out, types, *values, item, depth)?;
            }
            put::length(out, 0);
        }
        Type::Record { fields, .. } => {
            let given = value.as_object()?;
            for field in fields {
                let value = given.get(&field.name).or(field.default.as_ref())?;
                append(out, types, field.key, value, depth)?;
            }
        }
        Type::Union(branches) => append_first_branch_that_fits(out, types, branches, value, depth)?,
    }
    Some(())
}

fn append_first_branch_that_fits(
    out: &mut Vec<u8>,
    types: &Types,
    branches: &[TypeKey],
    value: &Value,
    depth: usize,
) -> Option<()> {
    let start = out.len();
    for (index, key) in branches.iter().enumerate() {
        put::length(out, index);
        if append(out, types, *key, value, depth).is_some() {
            return Some(());
        }
        out.truncate(start);
    }
    None
}

fn number(value: &Value) -> Option<f64> {
    match value {
        Value::String(text) => special_number(text.as_bytes()).map(f64::from),
        other => other.as_f64(),
    }
}

/// Each character of a string is one byte. Some schemas have a list of numbers instead.
fn bytes(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::String(text) => text.chars().map(|one| u8::try_from(one).ok()).collect(),
        other => serde_json::from_value(other.clone()).ok(),
    }
}
