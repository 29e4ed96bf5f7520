//! Encodes values that have parts: arrays, maps, records and durations.

use std::collections::BTreeMap;

use serde::{Serialize, de::value::Error, ser};

use super::{Writer, branch::Given};
use crate::avro::{
    flat::{in_field, long, text, wrong},
    logical::{DURATION_PARTS, Logical},
    put,
    types::{Field, Node, Type, TypeKey, Types},
};

/// Writes the items of an array or a map. They come in blocks, each with its number of items, and an empty block is the end.
pub(super) struct Blocks<'a> {
    /// Its type is that of the items.
    items: Writer<'a>,
    left_in_block: usize,
}

impl<'a> Blocks<'a> {
    /// The first block has `len` items. Each further item gets a block of its own.
    fn begin(mut writer: Writer<'a>, items: TypeKey, len: usize) -> Self {
        if len > 0 {
            put::length(writer.out, len);
        }
        writer.node = &writer.types[items];
        Self {
            items: writer,
            left_in_block: len,
        }
    }

    /// `key` is that of an entry of a map.
    fn item<T: Serialize + ?Sized>(&mut self, key: Option<&str>, value: &T) -> Result<(), Error> {
        match self.left_in_block {
            0 => put::length(self.items.out, 1),
            _ => self.left_in_block -= 1,
        }
        if let Some(key) = key {
            put::text(self.items.out, key.as_bytes());
        }
        value.serialize(Writer {
            out: self.items.out,
            types: self.items.types,
            node: self.items.node,
        })
    }

    fn end(self) -> Result<(), Error> {
        if self.left_in_block > 0 {
            return Err(wrong(
                "a list or a map has fewer items than it has announced",
            ));
        }
        put::length(self.items.out, 0);
        Ok(())
    }
}

/// Writes the fields of a record in the order of the schema, whatever their order in the Rust value is.
pub(super) struct Record<'a> {
    out: &'a mut Vec<u8>,
    types: &'a Types,
    fields: &'a [Field],
    /// The index of the field that must be written next.
    next: usize,
    /// The encoded fields that came before their turn, by their index.
    early: BTreeMap<usize, Vec<u8>>,
}

impl Record<'_> {
    #[inline]
    fn field<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Result<(), Error> {
        let types = self.types;
        let Some(field) = self
            .fields
            .get(self.next)
            .filter(|field| field.name == name)
        else {
            let index = self.index_of_early(name)?;
            let out = self.early.entry(index).or_default();
            let node = &types[self.fields[index].key];
            let written = value.serialize(Writer { out, types, node });
            return written.map_err(|error| in_field(name, &error));
        };
        let written = value.serialize(Writer {
            out: self.out,
            types,
            node: &types[field.key],
        });
        written.map_err(|error| in_field(name, &error))?;
        self.next += 1;
        if !self.early.is_empty() {
            self.write_early_fields();
        }
        Ok(())
    }

    fn index_of_early(&self, name: &str) -> Result<usize, Error> {
        let Some(index) = self.fields.iter().position(|field| field.name == name) else {
            return Err(wrong(format_args!("the schema has no field {name:?}")));
        };
        if index < self.next || self.early.contains_key(&index) {
            return Err(wrong(format_args!("the field {name:?} is given twice")));
        }
        Ok(index)
    }

    /// Writes the early fields whose turn has come.
    fn write_early_fields(&mut self) {
        while let Some(encoded) = self.early.remove(&self.next) {
            self.out.extend_from_slice(&encoded);
            self.next += 1;
        }
    }

    /// A field that the Rust value lacks becomes null if its type allows that, and otherwise gets its default.
    fn end(mut self) -> Result<(), Error> {
        while let Some(field) = self.fields.get(self.next) {
            self.field(&field.name, &())
                .or_else(|error| self.field(&field.name, field.default.as_ref().ok_or(error)?))
                .map_err(|_| wrong(format_args!("the field {:?} is missing", field.name)))?;
        }
        Ok(())
    }
}

/// Collects the [parts](DURATION_PARTS) of a duration.
pub(super) struct Duration<'a> {
    writer: Writer<'a>,
    parts: [Option<u32>; 3],
}

impl Duration<'_> {
    /// A part without a name is the next one.
    fn part<T: Serialize + ?Sized>(&mut self, name: Option<&str>, value: &T) -> Result<(), Error> {
        let index = match name {
            Some(name) => DURATION_PARTS.iter().position(|part| *part == name),
            None => self.parts.iter().position(Option::is_none),
        };
        let index = index.ok_or_else(not_a_duration)?;
        let encoded = encoded_as(Type::Long, self.writer.types, value)?;
        self.parts[index] = Some(u32::try_from(long(&mut &encoded[..])?).map_err(wrong)?);
        Ok(())
    }

    fn end(self) -> Result<(), Error> {
        for part in self.parts {
            let part = part.ok_or_else(not_a_duration)?;
            self.writer.out.extend_from_slice(&part.to_le_bytes());
        }
        Ok(())
    }
}

fn not_a_duration() -> Error {
    wrong("a duration consists of months, days and milliseconds")
}

/// Encodes a value on its own. Serde has no simpler way to get the string or the number out of a value of any type.
fn encoded_as<T: Serialize + ?Sized>(
    kind: Type,
    types: &Types,
    value: &T,
) -> Result<Vec<u8>, Error> {
    let mut out = Vec::new();
    let node = &Node::plain(kind);
    value.serialize(Writer {
        out: &mut out,
        types,
        node,
    })?;
    Ok(out)
}

/// Writes a list or a tuple.
pub(super) enum Sequence<'a> {
    Array(Blocks<'a>),
    Duration(Duration<'a>),
}

impl<'a> Sequence<'a> {
    pub(super) fn begin(writer: Writer<'a>, len: usize) -> Result<Self, Error> {
        match (&writer.node.kind, writer.node.logical) {
            (Type::Array(items), _) => Ok(Self::Array(Blocks::begin(writer, *items, len))),
            (_, Some(Logical::Duration)) => Ok(Self::Duration(Duration {
                writer,
                parts: [None; 3],
            })),
            _ => Err(writer.mismatch(Given::Sequence)),
        }
    }
}

/// Implements serde's traits for lists and tuples, which differ only in their names.
macro_rules! sequences {
    ($($trait:ident::$method:ident),*) => {$(
        impl ser::$trait for Sequence<'_> {
            type Ok = ();
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
                match self {
                    Self::Array(blocks) => blocks.item(None, value),
                    Self::Duration(duration) => duration.part(None, value),
                }
            }

            fn end(self) -> Result<(), Error> {
                match self {
                    Self::Array(blocks) => blocks.end(),
                    Self::Duration(duration) => duration.end(),
                }
            }
        }
    )*};
}

sequences!(
    SerializeSeq::serialize_element,
    SerializeTuple::serialize_element,
    SerializeTupleStruct::serialize_field,
    SerializeTupleVariant::serialize_field
);

/// Writes a struct or a map.
pub(super) struct Entries<'a> {
    target: Target<'a>,
    types: &'a Types,
    /// The last key of a map, as an Avro string. The buffer is reused for all keys.
    key: Vec<u8>,
}

enum Target<'a> {
    Record(Record<'a>),
    Map(Blocks<'a>),
    Duration(Duration<'a>),
    /// A union, for a map with one entry. The key decides which branch it is.
    Union(Writer<'a>),
}

impl Target<'_> {
    #[inline]
    fn entry<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Result<(), Error> {
        match self {
            Self::Record(record) => record.field(name, value),
            Self::Map(blocks) => blocks.item(Some(name), value),
            Self::Duration(duration) => duration.part(Some(name), value),
            Self::Union(union) => only_entry_in_union(union, name, value),
        }
    }

    fn end(self) -> Result<(), Error> {
        match self {
            Self::Record(record) => record.end(),
            Self::Map(blocks) => blocks.end(),
            Self::Duration(duration) => duration.end(),
            Self::Union(_) => Ok(()),
        }
    }
}

/// Writes a map with one entry as a value of a union. If the key is the name of a record, an enum or a fixed type, it selects
/// that branch. Otherwise, the map itself is the value.
fn only_entry_in_union<T: Serialize + ?Sized>(
    union: &mut Writer<'_>,
    key: &str,
    value: &T,
) -> Result<(), Error> {
    let mut writer = Writer {
        out: union.out,
        types: union.types,
        node: union.node,
    };
    if writer.named_type(key).is_some() {
        writer.enter_named_branch(key);
        return value.serialize(writer);
    }
    let mut target = writer.begin_entries(1)?.target;
    target.entry(key, value)?;
    target.end()
}

impl<'a> Entries<'a> {
    /// For a map with one entry, if the type of `writer` is a union.
    pub(super) fn of_union(writer: Writer<'a>) -> Self {
        Self {
            types: writer.types,
            target: Target::Union(writer),
            key: Vec::new(),
        }
    }

    #[inline]
    pub(super) fn begin(writer: Writer<'a>, len: usize) -> Result<Self, Error> {
        let types = writer.types;
        let target = match (&writer.node.kind, writer.node.logical) {
            (Type::Record { fields, .. }, _) => Target::Record(Record {
                out: writer.out,
                types,
                fields,
                next: 0,
                early: BTreeMap::new(),
            }),
            (Type::Map(values), _) => Target::Map(Blocks::begin(writer, *values, len)),
            (_, Some(Logical::Duration)) => Target::Duration(Duration {
                writer,
                parts: [None; 3],
            }),
            _ => return Err(writer.mismatch(Given::Entries)),
        };
        Ok(Self {
            target,
            types,
            key: Vec::new(),
        })
    }
}

impl ser::SerializeMap for Entries<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        static STRING: Node = Node::plain(Type::String);
        self.key.clear();
        key.serialize(Writer {
            out: &mut self.key,
            types: self.types,
            node: &STRING,
        })
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        let name = text(&mut &self.key[..])?;
        self.target.entry(name, value)
    }

    fn end(self) -> Result<(), Error> {
        self.target.end()
    }
}

impl ser::SerializeStruct for Entries<'_> {
    type Ok = ();
    type Error = Error;

    #[inline]
    fn serialize_field<T: Serialize + ?Sized>(
        &mut self,
        name: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        self.target.entry(name, value)
    }

    fn end(self) -> Result<(), Error> {
        self.target.end()
    }
}

impl ser::SerializeStructVariant for Entries<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_field<T: Serialize + ?Sized>(
        &mut self,
        name: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        self.target.entry(name, value)
    }

    fn end(self) -> Result<(), Error> {
        self.target.end()
    }
}
