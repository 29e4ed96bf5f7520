//! Reads data of any schema the way Java's reader does. A field that the reader's schema lacks is skipped without a look at
//! its content, and bytes of a string that are not UTF-8 become U+FFFD.
//!
//! The work is limited by the size of the datum. That needs a check, because `null` and records of it take no bytes: an array
//! of a billion of them fits into six bytes.

use std::collections::HashMap;

use apache_avro::{
    Schema as Avro,
    schema::{NamesRef, RecordField, RecordSchema},
    types::Value,
};
use serde::de::value::Error;

use super::{
    flat::{array, boolean, bytes, choice, is_id, long, lossy, take, wrong},
    types::{Field, Name, Type, TypeKey, Types},
};

/// Maximum nesting of values. Each record, union, array and map is a level.
const MAX_DEPTH: usize = 128;
/// A datum can have this number of values, plus [`VALUES_PER_BYTE`] for each of its bytes.
pub(super) const FREE_VALUES: usize = 256;
const VALUES_PER_BYTE: usize = 8;

/// A position in a datum.
pub(super) struct Cursor<'a, 'de> {
    /// The types of the writer's schema.
    types: &'a Types,
    rest: &'a mut &'de [u8],
    /// Length of `rest` at the beginning.
    len: usize,
    /// Number of values so far.
    values: usize,
    /// Are the items of arrays and maps visited even if they could be skipped at once?
    visits_items: bool,
}

impl<'a, 'de> Cursor<'a, 'de> {
    /// A cursor at the beginning of `rest`, which it shortens as it moves.
    pub(super) fn new(types: &'a Types, rest: &'a mut &'de [u8]) -> Self {
        Self {
            types,
            len: rest.len(),
            rest,
            values: 0,
            visits_items: false,
        }
    }

    /// A cursor that counts all values, so that [`Self::skip`] fails if decoding them would be too expensive.
    pub(super) fn counting(types: &'a Types, rest: &'a mut &'de [u8]) -> Self {
        Self {
            visits_items: true,
            ..Self::new(types, rest)
        }
    }

    /// Moves past a value of the type `key`. `depth` is the number of values around it.
    pub(super) fn skip(&mut self, key: TypeKey, depth: usize) -> Result<(), Error> {
        let kind = self.enter(key, depth)?;
        let depth = depth + 1;
        match kind {
            Type::Null => Ok(()),
            Type::Boolean => take(self.rest, 1).map(drop),
            Type::Float => take(self.rest, 4).map(drop),
            Type::Double => take(self.rest, 8).map(drop),
            Type::Fixed { size, .. } => take(self.rest, *size).map(drop),
            Type::Int | Type::Long | Type::Enum { .. } => long(self.rest).map(drop),
            Type::Bytes | Type::String => bytes(self.rest).map(drop),
            Type::Union(branches) => {
                let branch = *choice(self.rest, branches)?;
                self.skip(branch, depth)
            }
            Type::Record { fields, .. } => fields
                .iter()
                .try_for_each(|field| self.skip(field.key, depth)),
            Type::Array(item) => self.items(!self.visits_items, |at| at.skip(*item, depth)),
            Type::Map(item) => self.items(!self.visits_items, |at| {
                bytes(at.rest)?;
                at.skip(*item, depth)
            }),
        }
    }

    /// Reads the parts of a value that `reader` needs. Fields get the names that they have there.
    pub(super) fn read(
        &mut self,
        key: TypeKey,
        reader: ReaderType<'_>,
        depth: usize,
    ) -> Result<Value, Error> {
        let kind = self.enter(key, depth)?;
        let depth = depth + 1;
        Ok(match kind {
            Type::Null => Value::Null,
            Type::Boolean => Value::Boolean(boolean(self.rest)?),
            Type::Float => Value::Float(f32::from_le_bytes(array(self.rest)?)),
            Type::Double => Value::Double(f64::from_le_bytes(array(self.rest)?)),
            Type::Fixed { size, .. } => Value::Fixed(*size, take(self.rest, *size)?.to_vec()),
            Type::Int => Value::Int(long(self.rest)?.try_into().map_err(wrong)?),
            Type::Long => Value::Long(long(self.rest)?),
            // The conversion to the reader's schema looks only at the symbol.
            Type::Enum { symbols, .. } => Value::Enum(0, choice(self.rest, symbols)?.clone()),
            Type::Bytes | Type::String => {
                reader.text(bytes(self.rest)?, matches!(kind, Type::String))?
            }
            Type::Union(branches) => {
                let branch = *choice(self.rest, branches)?;
                self.read(branch, reader, depth)?
            }
            Type::Record { name, fields } => self.record(name, fields, reader, depth)?,
            Type::Array(item) => {
                let mut items = Vec::new();
                let reader = reader.items();
                self.items(false, |at| {
                    items.push(at.read(*item, reader, depth)?);
                    Ok(())
                })?;
                Value::Array(items)
            }
            Type::Map(item) => {
                let mut values = HashMap::new();
                let reader = reader.items();
                self.items(false, |at| {
                    let key = lossy(bytes(at.rest)?, false)?;
                    values.insert(key, at.read(*item, reader, depth)?);
                    Ok(())
                })?;
                Value::Map(values)
            }
        })
    }

    fn record(
        &mut self,
        name: &Name,
        fields: &[Field],
        reader: ReaderType<'_>,
        depth: usize,
    ) -> Result<Value, Error> {
        let wanted = reader.record(name.short());
        let wanted = wanted.map_or(&[][..], |wanted| &wanted.fields);
        let mut values = Vec::new();
        for field in fields {
            let Some(own) = wanted.iter().find(|own| is_read_as(field, own, fields)) else {
                self.skip(field.key, depth)?;
                continue;
            };
            let reader = ReaderType {
                schema: &own.schema,
                is_id: is_id(&own.name),
                ..reader
            };
            values.push((own.name.clone(), self.read(field.key, reader, depth)?));
        }
        Ok(Value::Record(values))
    }

    /// Counts a value, and returns its type.
    fn enter(&mut self, key: TypeKey, depth: usize) -> Result<&'a Type, Error> {
        self.values += 1;
        if depth >= MAX_DEPTH {
            return Err(wrong(format_args!("it has more than {MAX_DEPTH} levels")));
        }
        if self.values > FREE_VALUES + VALUES_PER_BYTE * (self.len - self.rest.len()) {
            return Err(wrong("it has too many values for its size"));
        }
        Ok(&self.types[key].kind)
    }

    /// Calls `item` for each item of an array or a map. If `may_jump`, it is left out where the end of a block is known.
    fn items(
        &mut self,
        may_jump: bool,
        mut item: impl FnMut(&mut Self) -> Result<(), Error>,
    ) -> Result<(), Error> {
        loop {
            let count = long(self.rest)?;
            match count {
                0 => return Ok(()),
                // After a negative count comes the size of the block.
                ..0 if may_jump => {
                    bytes(self.rest)?;
                    continue;
                }
                ..0 => _ = long(self.rest)?,
                1.. => {}
            }
            for _ in 0..count.unsigned_abs() {
                let before = self.rest.len();
                item(self)?;
                // If one item takes no bytes, none of them does.
                match self.rest.len() == before {
                    true if may_jump => break,
                    true => self.values += VALUES_PER_BYTE,
                    false => {}
                }
            }
        }
    }
}

/// Is the writer's `field` the reader's field `own`? An alias counts only if none of the `written` fields has the new name.
fn is_read_as(field: &Field, own: &RecordField, written: &[Field]) -> bool {
    if own.name == field.name {
        return true;
    }
    own.aliases.contains(&field.name) && written.iter().all(|other| other.name != own.name)
}

/// The type that the reader's schema has for a value.
#[derive(Clone, Copy)]
pub(super) struct ReaderType<'r> {
    pub(super) schema: &'r Avro,
    /// The types that `schema` can refer to.
    pub(super) named: &'r NamesRef<'r>,
    pub(super) is_id: bool,
}

impl<'r> ReaderType<'r> {
    /// The branches of a union, or else the type itself.
    fn branches(self) -> impl Iterator<Item = &'r Avro> {
        let all = match self.schema {
            Avro::Union(union) => union.variants(),
            one => std::slice::from_ref(one),
        };
        all.iter().filter_map(move |branch| match branch {
            Avro::Ref { name } => self.named.get(name).copied(),
            other => Some(other),
        })
    }

    /// The record with this name, or else the first one.
    fn record(self, name: &str) -> Option<&'r RecordSchema> {
        let records = self.branches().filter_map(|branch| match branch {
            Avro::Record(record) => Some(record),
            _ => None,
        });
        records.min_by_key(|record| record.name.name() != name)
    }

    /// The type of the items of an array or a map.
    fn items(self) -> Self {
        let schema = self.branches().find_map(|branch| match branch {
            Avro::Array(array) => Some(&*array.items),
            Avro::Map(map) => Some(&*map.types),
            _ => None,
        });
        let schema = schema.unwrap_or(self.schema);
        Self { schema, ..self }
    }

    /// A string or bytes, which Avro converts into each other. If the reader takes both, the writer's type stays.
    fn text(self, bytes: &[u8], is_string: bool) -> Result<Value, Error> {
        let takes_bytes = self
            .branches()
            .any(|kind| matches!(kind, Avro::Bytes | Avro::Fixed(_)));
        let takes_string = self.branches().any(|kind| matches!(kind, Avro::String));
        if takes_bytes && !(is_string && takes_string) {
            return Ok(Value::Bytes(bytes.to_vec()));
        }
        lossy(bytes, self.is_id).map(Value::String)
    }
}
