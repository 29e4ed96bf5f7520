//! A fast Avro decoder for flat records. Each field of a flat record is a string, a number, a boolean or an enum, and
//! may also be null. Reports of agents are flat records. It also reads the flat fields of other records,
//! and skips the rest.
//!
//! Functions for the field types of reports are marked `inline(always)`, and rarely used code is in separate functions.
//! Otherwise, the compiler generates a function for each field type, which returns its result through memory and is
//! slower.

use std::{
    borrow::Cow,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use ascii::{AsAsciiStr as _, AsciiStr};
use serde::{
    Deserialize,
    de::{self, IntoDeserializer as _, value::Error},
};
use serde_json::{Map, Value as Json};

use super::{
    AvroError,
    cursor::Cursor,
    types::{Type, TypeKey, Types},
};

/// The fields of a record.
#[derive(Debug)]
pub(super) struct FlatSchema {
    names: Names,
    /// The type of each field.
    kinds: Vec<Kind>,
}

/// The names of a record's fields, or of an enum's symbols.
#[derive(Debug)]
struct Names {
    names: Vec<String>,
    /// Address of the last list that was equal to `names`. A list with the same address and length is equal too,
    /// because the lists are static. That saves comparing the names for each datum.
    same: AtomicUsize,
}

#[derive(Debug)]
enum Kind {
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Text {
        is_id: bool,
    },
    Enum(Names),
    /// A union of null and another type. `null` is the index of null.
    Optional {
        null: i64,
        kind: Box<Kind>,
    },
    Nested(Nested),
}

/// A type that is not flat, and can only be skipped.
#[derive(Debug)]
struct Nested {
    types: Arc<Types>,
    key: TypeKey,
}

impl FlatSchema {
    /// Prepares a schema for decoding. Returns `None` if it is not a record.
    pub(super) fn of(types: &Arc<Types>) -> Option<Self> {
        let Type::Record { fields, .. } = &types[types.root()].kind else {
            return None;
        };
        let kinds = fields.iter().map(|field| {
            let flat = Kind::of(types, field.key, is_id(&field.name));
            flat.unwrap_or_else(|| {
                Kind::Nested(Nested {
                    types: Arc::clone(types),
                    key: field.key,
                })
            })
        });
        Some(Self {
            kinds: kinds.collect(),
            names: Names::new(fields.iter().map(|field| field.name.clone()).collect()),
        })
    }

    /// Are all fields flat?
    pub(super) fn is_flat(&self) -> bool {
        !self
            .kinds
            .iter()
            .any(|kind| matches!(kind, Kind::Nested(_)))
    }

    /// Decodes a datum. Fails if bytes are left over. If a field cannot be decoded, returns the result of `otherwise`.
    /// That is a parameter because a caller that looked at the result itself would have to copy it.
    pub(super) fn read_or<'de, T: Deserialize<'de>>(
        &self,
        datum: &'de [u8],
        otherwise: impl FnOnce(AvroError) -> Result<T, AvroError>,
    ) -> Result<T, AvroError> {
        let mut rest = datum;
        let record = Record {
            flat: self,
            rest: &mut rest,
        };
        let value = match T::deserialize(record) {
            Ok(value) => value,
            Err(error) => return otherwise(malformed(error)),
        };
        super::whole(rest.len() as u64)?;
        Ok(value)
    }

    /// Decodes the fields that are flat.
    pub(super) fn as_json(&self, mut datum: &[u8]) -> Result<Map<String, Json>, AvroError> {
        let mut fields = Map::new();
        for (name, kind) in self.names.names.iter().zip(&self.kinds) {
            let rest = &mut datum;
            let value = Value { kind, rest };
            match kind {
                Kind::Nested(_) => value.skip().map_err(malformed)?,
                _ => _ = fields.insert(name.clone(), Json::deserialize(value).map_err(malformed)?),
            }
        }
        super::whole(datum.len() as u64).map(|()| fields)
    }

    /// The part of `datum` that has its first `count` fields. `None` if the datum is malformed.
    pub(super) fn first_fields<'de>(&self, count: usize, datum: &'de [u8]) -> Option<&'de [u8]> {
        let (first, appended) = self.kinds.split_at_checked(count)?;
        let rest = skip_fields(first, datum)?;
        let is_whole = skip_fields(appended, rest)?.is_empty();
        is_whole.then(|| &datum[..datum.len() - rest.len()])
    }
}

/// The bytes after the fields with these types; `None` if they are malformed.
fn skip_fields<'de>(kinds: &[Kind], mut rest: &'de [u8]) -> Option<&'de [u8]> {
    for kind in kinds {
        let rest = &mut rest;
        Value { kind, rest }.skip().ok()?;
    }
    Some(rest)
}

impl Names {
    fn new(names: Vec<String>) -> Self {
        Self {
            names,
            same: AtomicUsize::new(0),
        }
    }

    #[inline]
    fn are(&self, others: &'static [&'static str]) -> bool {
        let address = others.as_ptr() as usize;
        let is_known = self.same.load(Ordering::Relaxed) == address;
        is_known && others.len() == self.names.len() || self.compare(others)
    }

    #[cold]
    fn compare(&self, others: &'static [&'static str]) -> bool {
        let same = self.names.iter().eq(others);
        if same {
            self.same.store(others.as_ptr() as usize, Ordering::Relaxed);
        }
        same
    }
}

impl Kind {
    /// Returns `None` if the type is not flat.
    fn of(types: &Types, key: TypeKey, is_id: bool) -> Option<Self> {
        Some(match &types[key].kind {
            Type::Boolean => Self::Boolean,
            Type::Int => Self::Int,
            Type::Long => Self::Long,
            Type::Float => Self::Float,
            Type::Double => Self::Double,
            Type::String => Self::Text { is_id },
            Type::Enum { symbols, .. } => Self::Enum(Names::new(symbols.clone())),
            Type::Union(branches) => {
                let (null, other) = match branches[..] {
                    [first, other] if types.is_null(first) => (0, other),
                    [other, second] if types.is_null(second) => (1, other),
                    _ => return None,
                };
                let kind = Box::new(Self::of(types, other, is_id)?);
                Self::Optional { null, kind }
            }
            _ => return None,
        })
    }
}

struct Record<'a, 'de> {
    flat: &'a FlatSchema,
    rest: &'a mut &'de [u8],
}

impl<'de> de::Deserializer<'de> for Record<'_, 'de> {
    type Error = Error;

    fn deserialize_any<V: de::Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_map(Fields::of(self))
    }

    #[inline(always)]
    fn deserialize_struct<V: de::Visitor<'de>>(
        self,
        _: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        if !self.flat.names.are(names) {
            return self.deserialize_any(visitor);
        }
        visitor.visit_seq(Fields::of(self))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option
        unit unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

struct Fields<'a, 'de> {
    /// The names of the fields that were not read yet. Only `MapAccess` uses them.
    names: std::slice::Iter<'a, String>,
    /// The types of the fields that were not read yet.
    kinds: std::slice::Iter<'a, Kind>,
    rest: &'a mut &'de [u8],
}

impl<'a, 'de> Fields<'a, 'de> {
    fn of(record: Record<'a, 'de>) -> Self {
        Self {
            names: record.flat.names.names.iter(),
            kinds: record.flat.kinds.iter(),
            rest: record.rest,
        }
    }
}

impl<'de> de::SeqAccess<'de> for Fields<'_, 'de> {
    type Error = Error;

    fn next_element_seed<T: de::DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Error> {
        let Some(kind) = self.kinds.next() else {
            return Ok(None);
        };
        let rest = &mut *self.rest;
        seed.deserialize(Value { kind, rest }).map(Some)
    }

    /// Same as `next_element_seed`, but always inlined.
    #[inline(always)]
    fn next_element<T: Deserialize<'de>>(&mut self) -> Result<Option<T>, Error> {
        let Some(kind) = self.kinds.next() else {
            return Ok(None);
        };
        let rest = &mut *self.rest;
        T::deserialize(Value { kind, rest }).map(Some)
    }
}

impl<'de> de::MapAccess<'de> for Fields<'_, 'de> {
    type Error = Error;

    fn next_key_seed<K: de::DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Error> {
        let Some(name) = self.names.next() else {
            return Ok(None);
        };
        let name: de::value::StrDeserializer<'_, Error> = name.as_str().into_deserializer();
        seed.deserialize(name).map(Some)
    }

    fn next_value_seed<T: de::DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value, Error> {
        let value = de::SeqAccess::next_element_seed(self, seed)?;
        value.ok_or_else(|| wrong("the record has no further field"))
    }
}

/// A value that is read next. It consists of two references, so that it is passed in registers.
struct Value<'a, 'de> {
    kind: &'a Kind,
    rest: &'a mut &'de [u8],
}

impl Value<'_, '_> {
    /// If the value can be null, reads which branch of the union follows. Returns `None` if it is null.
    #[inline(always)]
    fn present(self) -> Result<Option<Self>, Error> {
        let Kind::Optional { null, kind } = self.kind else {
            return Ok(Some(self));
        };
        match long(self.rest)? {
            branch if branch == *null => Ok(None),
            0 | 1 => Ok(Some(Self { kind, ..self })),
            branch => Err(wrong(format_args!("there is no branch {branch}"))),
        }
    }

    /// Moves past the value, without checking its content.
    fn skip(self) -> Result<(), Error> {
        match self.kind {
            Kind::Boolean => take(self.rest, 1).map(drop),
            Kind::Float => take(self.rest, 4).map(drop),
            Kind::Double => take(self.rest, 8).map(drop),
            Kind::Int | Kind::Long | Kind::Enum(_) => long(self.rest).map(drop),
            Kind::Text { .. } => bytes(self.rest).map(drop),
            Kind::Optional { .. } => self.present()?.map_or(Ok(()), Self::skip),
            Kind::Nested(Nested { types, key }) => Cursor::new(types, self.rest).skip(*key, 1),
        }
    }
}

impl<'de> de::Deserializer<'de> for Value<'_, 'de> {
    type Error = Error;

    #[inline(never)]
    fn deserialize_any<V: de::Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.kind {
            Kind::Boolean => visitor.visit_bool(boolean(self.rest)?),
            Kind::Int => match i32::try_from(long(self.rest)?) {
                Ok(int) => visitor.visit_i32(int),
                Err(error) => Err(wrong(error)),
            },
            Kind::Long => visitor.visit_i64(long(self.rest)?),
            Kind::Float => visitor.visit_f32(f32::from_le_bytes(array(self.rest)?)),
            Kind::Double => visitor.visit_f64(f64::from_le_bytes(array(self.rest)?)),
            Kind::Text { is_id } => {
                let text = bytes(self.rest)?;
                match str::from_utf8(text) {
                    Ok(text) => visitor.visit_borrowed_str(text),
                    Err(_) => visitor.visit_string(lossy(text, *is_id)?),
                }
            }
            Kind::Enum(symbols) => visitor.visit_str(symbol(self.rest, symbols)?.1),
            Kind::Optional { .. } => match self.present()? {
                Some(value) => value.deserialize_any(visitor),
                None => visitor.visit_unit(),
            },
            Kind::Nested(_) => Err(wrong("a field is not flat")),
        }
    }

    fn deserialize_ignored_any<V: de::Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.skip()?;
        visitor.visit_unit()
    }

    #[inline(always)]
    fn deserialize_str<V: de::Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.kind {
            Kind::Text { .. } => visitor.visit_borrowed_str(text(self.rest)?),
            _ => self.deserialize_any(visitor),
        }
    }

    #[inline(always)]
    fn deserialize_i64<V: de::Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.kind {
            Kind::Long => visitor.visit_i64(long(self.rest)?),
            _ => self.deserialize_any(visitor),
        }
    }

    #[inline(always)]
    fn deserialize_f64<V: de::Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.kind {
            Kind::Double => visitor.visit_f64(f64::from_le_bytes(array(self.rest)?)),
            _ => self.deserialize_any(visitor),
        }
    }

    #[inline(always)]
    fn deserialize_option<V: de::Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.present()? {
            Some(value) => visitor.visit_some(value),
            None => visitor.visit_none(),
        }
    }

    #[inline(always)]
    fn deserialize_enum<V: de::Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let Some(value) = self.present()? else {
            return visitor.visit_unit();
        };
        let Kind::Enum(symbols) = value.kind else {
            return value.deserialize_any(visitor);
        };
        let (place, symbol) = symbol(value.rest, symbols)?;
        if symbols.are(variants) {
            return visitor.visit_enum(place.into_deserializer());
        }
        visitor.visit_enum(symbol.into_deserializer())
    }

    #[inline(always)]
    fn deserialize_newtype_struct<V: de::Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i128 u8 u16 u32 u64 u128 f32 char string bytes byte_buf unit
        unit_struct seq tuple tuple_struct map struct identifier
    }
}

#[inline(always)]
pub(super) fn take<'de>(rest: &mut &'de [u8], len: usize) -> Result<&'de [u8], Error> {
    let (taken, left) = rest.split_at_checked(len).ok_or_else(cut_off)?;
    *rest = left;
    Ok(taken)
}

pub(super) fn array<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], Error> {
    let (taken, left) = rest.split_first_chunk().ok_or_else(cut_off)?;
    *rest = left;
    Ok(*taken)
}

/// Reads an integer in Avro's variable-length zigzag encoding: seven bits in each byte, lowest bits first.
#[inline(always)]
pub(super) fn long(rest: &mut &[u8]) -> Result<i64, Error> {
    match rest.split_first() {
        // Nearly all lengths, enum symbols and union branches take one byte.
        Some((&byte, left)) if byte < 0x80 => {
            *rest = left;
            Ok(i64::from(byte >> 1) ^ -i64::from(byte & 1))
        }
        _ => longer(rest).ok_or_else(cut_off),
    }
}

#[inline]
fn longer(rest: &mut &[u8]) -> Option<i64> {
    /// Mask for the highest bit of each byte. This bit is 0 only in the last byte of an integer.
    const GOES_ON: u64 = 0x8080_8080_8080_8080;
    // Reads up to eight bytes at once, which is several times faster than a loop. A time in ms takes six bytes.
    if let Some(next) = rest.first_chunk::<8>() {
        let bytes = u64::from_le_bytes(*next);
        let ends = !bytes & GOES_ON;
        if ends != 0 {
            let bits = ends.trailing_zeros() + 1;
            *rest = &rest[bits as usize / 8..];
            let sevens = bytes & !GOES_ON & (u64::MAX >> (64 - bits));
            // Joins the groups of 7 bits to groups of 14, then 28, then 56 bits.
            let pairs = sevens & 0x007f_007f_007f_007f | (sevens & 0x7f00_7f00_7f00_7f00) >> 1;
            let fours = pairs & 0x0000_3fff_0000_3fff | (pairs & 0x3fff_0000_3fff_0000) >> 2;
            let number = fours & 0x0fff_ffff | (fours & 0x0fff_ffff_0000_0000) >> 4;
            return Some((number >> 1).cast_signed() ^ -(number & 1).cast_signed());
        }
    }
    let mut number = 0_u64;
    for (at, &byte) in rest.iter().enumerate().take(10) {
        if at == 9 && byte > 1 {
            // The integer would have more than 64 bits.
            break;
        }
        number |= u64::from(byte & 0x7f) << (7 * at);
        if byte < 0x80 {
            *rest = &rest[at + 1..];
            return Some((number >> 1).cast_signed() ^ -(number & 1).cast_signed());
        }
    }
    None
}

pub(super) fn boolean(rest: &mut &[u8]) -> Result<bool, Error> {
    match take(rest, 1)? {
        [0] => Ok(false),
        [1] => Ok(true),
        _ => Err(wrong("a boolean is neither 0 nor 1")),
    }
}

/// Reads a length, and that many bytes.
#[inline(always)]
pub(super) fn bytes<'de>(rest: &mut &'de [u8]) -> Result<&'de [u8], Error> {
    let len = usize::try_from(long(rest)?).map_err(wrong)?;
    take(rest, len)
}

/// Reads the index of a union's branch or an enum's symbol.
pub(super) fn choice<'c, T>(rest: &mut &[u8], all: &'c [T]) -> Result<&'c T, Error> {
    let index = long(rest)?;
    let chosen = usize::try_from(index).ok().and_then(|index| all.get(index));
    chosen.ok_or_else(|| wrong(format_args!("there is no branch or symbol {index}")))
}

/// Does a field with this name hold an id?
pub(super) fn is_id(field: &str) -> bool {
    matches!(field, "object_id" | "agent_id" | "check_id")
}

/// Replaces bytes that are not UTF-8 by U+FFFD. An id is refused instead, because two ids could become the same.
#[cold]
pub(super) fn lossy(text: &[u8], is_id: bool) -> Result<String, Error> {
    match String::from_utf8_lossy(text) {
        Cow::Owned(text) if is_id => Err(wrong(format_args!("the id {text:?} is not UTF-8"))),
        text => Ok(text.into_owned()),
    }
}

/// Reads a string. Nearly all strings are ASCII, which takes less time to check than UTF-8.
#[inline(always)]
pub(super) fn text<'de>(rest: &mut &'de [u8]) -> Result<&'de str, Error> {
    let text = bytes(rest)?;
    match ascii(text) {
        Some(ascii) => Ok(ascii),
        None => std::str::from_utf8(text).map_err(wrong),
    }
}

#[inline(never)]
fn ascii(text: &[u8]) -> Option<&str> {
    text.as_ascii_str().ok().map(AsciiStr::as_str)
}

#[inline(always)]
fn symbol<'s>(rest: &mut &[u8], symbols: &'s Names) -> Result<(u32, &'s str), Error> {
    let place = u32::try_from(long(rest)?).map_err(wrong)?;
    let symbol = symbols.names.get(place as usize);
    let symbol = symbol.ok_or_else(|| wrong(format_args!("there is no symbol {place}")))?;
    Ok((place, symbol))
}

#[cold]
pub(super) fn wrong(what: impl std::fmt::Display) -> Error {
    de::Error::custom(what)
}

/// Adds the name of a field to an error about its value.
#[cold]
pub(super) fn in_field(name: &str, error: &Error) -> Error {
    wrong(format_args!("field `{name}`: {error}"))
}

#[cold]
fn cut_off() -> Error {
    wrong("it is cut off, or a number is too long")
}

#[cold]
pub(super) fn malformed(error: Error) -> AvroError {
    AvroError::Malformed(error.to_string())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{super::put, *};

    proptest! {
        #[test]
        fn numbers_of_all_lengths_are_read(number: i64, shift in 0..64_u32, behind in 0..9_usize, next: u8) {
            let number = number >> shift;
            let mut bytes = Vec::new();
            put::long(&mut bytes, number);
            let end = bytes.len();
            bytes.resize(end + behind, next);
            let mut rest = &bytes[..];
            prop_assert_eq!(long(&mut rest).ok(), Some(number));
            prop_assert_eq!(rest.len(), behind);
            for cut in 0..end {
                prop_assert!(long(&mut &bytes[..cut]).is_err(), "cut at {}", cut);
            }
        }
    }
}
