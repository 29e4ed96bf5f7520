//! Moves through a datum of any schema, and skips values without a look at their content.
//!
//! The work is limited by the size of the datum. That needs a check, because `null` and records of it take no bytes: an array
//! of a billion of them fits into six bytes.

use serde::de::value::Error;

use super::{
    flat::{bytes, choice, long, take, wrong},
    types::{Type, TypeKey, Types},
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
    /// The bytes that were not read yet.
    pub(super) rest: &'a mut &'de [u8],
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

    /// Counts a value, and returns its type.
    #[inline]
    pub(super) fn enter(&mut self, key: TypeKey, depth: usize) -> Result<&'a Type, Error> {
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
    pub(super) fn items<E: From<Error>>(
        &mut self,
        may_jump: bool,
        mut item: impl FnMut(&mut Self) -> Result<(), E>,
    ) -> Result<(), E> {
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
