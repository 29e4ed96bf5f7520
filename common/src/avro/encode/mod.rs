//! Encodes a Rust value by a schema, with serde. It writes what `nested` reads.
//!
//! The names of Rust types need not be those in the schema. In a union, a value gets the branch that has the name of its
//! struct or variant, or of the only key of its map. Otherwise, it gets the branch that [fits it best](branch).

use serde::{Serialize, de::value::Error, ser};

use self::{
    branch::Given,
    compound::{Entries, Sequence},
};
use super::{
    flat::wrong,
    logical::{Decimal, Logical},
    put,
    types::{Node, Type, Types},
};

mod branch;
mod compound;

/// Appends `value` as a datum of `types`.
pub(super) fn append(
    out: &mut Vec<u8>,
    types: &Types,
    value: &impl Serialize,
) -> Result<(), Error> {
    let node = &types[types.root()];
    value.serialize(Writer { out, types, node })
}

/// Writes one value of the type `node`.
struct Writer<'a> {
    out: &'a mut Vec<u8>,
    types: &'a Types,
    node: &'a Node,
}

impl<'a> Writer<'a> {
    /// Begins a struct or a map with `len` entries.
    #[inline]
    fn begin_entries(mut self, len: usize) -> Result<Entries<'a>, Error> {
        self.enter_branch(Given::Entries)?;
        Entries::begin(self, len)
    }

    /// If the type is a union, writes the index of the branch for `given`, and continues with that branch.
    #[inline]
    fn enter_branch(&mut self, given: Given<'_>) -> Result<(), Error> {
        if let Type::Union(branches) = &self.node.kind {
            let Some(index) = branch::best(self.types, branches, given) else {
                return Err(self.mismatch(given));
            };
            put::length(self.out, index);
            self.node = &self.types[branches[index]];
        }
        Ok(())
    }

    /// Like [`Self::enter_branch`], for the branch with this name. Does nothing if there is none.
    #[inline]
    fn enter_named_branch(&mut self, name: &str) {
        if let Type::Union(branches) = &self.node.kind
            && let Some(index) = self.types.branch_named(branches, name)
        {
            put::length(self.out, index);
            self.node = &self.types[branches[index]];
        }
    }

    /// If the type is a union, its record, enum or fixed type with this name.
    fn named_type(&self, name: &str) -> Option<&'a Type> {
        let Type::Union(branches) = &self.node.kind else {
            return None;
        };
        let index = self.types.branch_named(branches, name)?;
        let kind = &self.types[branches[index]].kind;
        kind.name().map(|_| kind)
    }

    #[cold]
    fn mismatch(&self, given: Given<'_>) -> Error {
        let Type::Union(branches) = &self.node.kind else {
            let own = self.node.variant_name();
            return wrong(format_args!("{given} does not fit the type {own}"));
        };
        let names: Vec<_> = branches
            .iter()
            .map(|key| self.types[*key].variant_name())
            .collect();
        wrong(format_args!(
            "{given} does not fit exactly one branch of the union; name the variant or the struct after one of {}",
            names.join(", ")
        ))
    }

    fn integer(mut self, number: i128, given: Given<'_>) -> Result<(), Error> {
        self.enter_branch(given)?;
        if let Some(Logical::Decimal { scale, .. }) = self.node.logical {
            let decimal = Decimal {
                unscaled: number,
                scale: 0,
            };
            return decimal.write(self.out, &self.node.kind, scale);
        }
        let fits = match &self.node.kind {
            Type::Long => true,
            Type::Int => i32::try_from(number).is_ok(),
            Type::Enum { symbols, .. } => {
                usize::try_from(number).is_ok_and(|index| index < symbols.len())
            }
            _ => return Err(self.mismatch(given)),
        };
        match i64::try_from(number) {
            Ok(number) if fits => put::long(self.out, number),
            _ => {
                return Err(wrong(format_args!(
                    "{number} is out of range for the type {}",
                    self.node.variant_name()
                )));
            }
        }
        Ok(())
    }

    /// Writes a string, or the name of a variant.
    fn text(mut self, text: &str, given: Given<'_>) -> Result<(), Error> {
        self.enter_branch(given)?;
        match (&self.node.kind, self.node.logical) {
            (Type::String, _) | (Type::Bytes, None) => put::text(self.out, text.as_bytes()),
            (Type::Null, _) if matches!(given, Given::Variant("Null")) => {}
            (Type::Enum { name, symbols, .. }, _) => {
                match symbols.iter().position(|symbol| symbol == text) {
                    Some(index) => put::length(self.out, index),
                    None => {
                        return Err(wrong(format_args!(
                            "the enum {} has no symbol {text:?}",
                            name.full()
                        )));
                    }
                }
            }
            (Type::Fixed { size, .. }, None) => return self.fixed(text.as_bytes(), *size),
            (kind, Some(Logical::Decimal { scale, .. })) => {
                return Decimal::parse(text)?.write(self.out, kind, scale);
            }
            _ => return Err(self.mismatch(given)),
        }
        Ok(())
    }

    fn fixed(self, bytes: &[u8], size: usize) -> Result<(), Error> {
        if bytes.len() != size {
            return Err(wrong(format_args!(
                "{} bytes do not fit a fixed type of {size}",
                bytes.len()
            )));
        }
        self.out.extend_from_slice(bytes);
        Ok(())
    }
}

/// Implements the methods of `Serializer` for integers.
macro_rules! integers {
    ($($method:ident($type:ty) as $given:ident;)*) => {$(
        fn $method(self, number: $type) -> Result<(), Error> {
            self.integer(number.into(), Given::$given)
        }
    )*};
}

impl<'a> ser::Serializer for Writer<'a> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Sequence<'a>;
    type SerializeTuple = Sequence<'a>;
    type SerializeTupleStruct = Sequence<'a>;
    type SerializeTupleVariant = Sequence<'a>;
    type SerializeMap = Entries<'a>;
    type SerializeStruct = Entries<'a>;
    type SerializeStructVariant = Entries<'a>;

    integers! {
        serialize_i8(i8) as Int;
        serialize_i16(i16) as Int;
        serialize_i32(i32) as Int;
        serialize_u8(u8) as Int;
        serialize_u16(u16) as Int;
        serialize_u32(u32) as Int;
        serialize_u64(u64) as Long;
        serialize_i128(i128) as Long;
    }

    #[inline]
    fn serialize_i64(self, number: i64) -> Result<(), Error> {
        if !matches!(self.node.kind, Type::Long) {
            return self.integer(number.into(), Given::Long);
        }
        put::long(self.out, number);
        Ok(())
    }

    fn serialize_u128(self, number: u128) -> Result<(), Error> {
        self.serialize_i128(number.try_into().map_err(wrong)?)
    }

    fn serialize_bool(mut self, value: bool) -> Result<(), Error> {
        self.enter_branch(Given::Boolean)?;
        match self.node.kind {
            Type::Boolean => self.out.push(value.into()),
            _ => return Err(self.mismatch(Given::Boolean)),
        }
        Ok(())
    }

    fn serialize_f32(mut self, number: f32) -> Result<(), Error> {
        self.enter_branch(Given::Float)?;
        match self.node.kind {
            Type::Float => self.out.extend_from_slice(&number.to_le_bytes()),
            _ => return Err(self.mismatch(Given::Float)),
        }
        Ok(())
    }

    #[expect(
        clippy::cast_possible_truncation,
        reason = "the schema asks for a float"
    )]
    fn serialize_f64(mut self, number: f64) -> Result<(), Error> {
        self.enter_branch(Given::Double)?;
        match (&self.node.kind, self.node.logical) {
            (Type::Double, _) => self.out.extend_from_slice(&number.to_le_bytes()),
            (Type::Float, _) => self.out.extend_from_slice(&f32::to_le_bytes(number as f32)),
            (_, Some(Logical::Decimal { .. })) => return self.serialize_str(&number.to_string()),
            _ => return Err(self.mismatch(Given::Double)),
        }
        Ok(())
    }

    fn serialize_char(self, letter: char) -> Result<(), Error> {
        self.serialize_str(letter.encode_utf8(&mut [0; 4]))
    }

    #[inline]
    fn serialize_str(self, text: &str) -> Result<(), Error> {
        if !matches!(self.node.kind, Type::String) {
            return self.text(text, Given::Text);
        }
        put::text(self.out, text.as_bytes());
        Ok(())
    }

    fn serialize_bytes(mut self, bytes: &[u8]) -> Result<(), Error> {
        self.enter_branch(Given::Bytes)?;
        match (&self.node.kind, self.node.logical) {
            (Type::Bytes, _) | (Type::String, None) => put::text(self.out, bytes),
            (Type::Fixed { size, .. }, _) => return self.fixed(bytes, *size),
            _ => return Err(self.mismatch(Given::Bytes)),
        }
        Ok(())
    }

    fn serialize_none(self) -> Result<(), Error> {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_unit(mut self) -> Result<(), Error> {
        self.enter_branch(Given::Null)?;
        match self.node.kind {
            Type::Null => Ok(()),
            _ => Err(self.mismatch(Given::Null)),
        }
    }

    fn serialize_unit_struct(mut self, name: &'static str) -> Result<(), Error> {
        self.enter_branch(Given::Variant("Null"))?;
        match self.node.kind {
            Type::Null => Ok(()),
            _ => self.serialize_str(name),
        }
    }

    fn serialize_unit_variant(
        mut self,
        _: &'static str,
        _: u32,
        variant: &'static str,
    ) -> Result<(), Error> {
        if let Some(Type::Record { .. }) = self.named_type(variant) {
            self.enter_named_branch(variant);
            return ser::SerializeMap::end(Entries::begin(self, 0)?);
        }
        self.text(variant, Given::Variant(variant))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        mut self,
        name: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        self.enter_named_branch(name);
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        self.serialize_newtype_struct(variant, value)
    }

    fn serialize_seq(mut self, len: Option<usize>) -> Result<Sequence<'a>, Error> {
        self.enter_branch(Given::Sequence)?;
        Sequence::begin(self, len.unwrap_or(0))
    }

    fn serialize_tuple(self, len: usize) -> Result<Sequence<'a>, Error> {
        self.serialize_seq(Some(len))
    }

    fn serialize_tuple_struct(self, _: &'static str, len: usize) -> Result<Sequence<'a>, Error> {
        self.serialize_seq(Some(len))
    }

    fn serialize_tuple_variant(
        mut self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        len: usize,
    ) -> Result<Sequence<'a>, Error> {
        self.enter_named_branch(variant);
        self.serialize_seq(Some(len))
    }

    #[inline]
    fn serialize_map(self, len: Option<usize>) -> Result<Entries<'a>, Error> {
        if let Type::Union(branches) = &self.node.kind
            && len == Some(1)
            && self.types.has_several_choices(branches)
        {
            return Ok(Entries::of_union(self));
        }
        self.begin_entries(len.unwrap_or(0))
    }

    #[inline]
    fn serialize_struct(mut self, name: &'static str, len: usize) -> Result<Entries<'a>, Error> {
        self.enter_named_branch(name);
        self.begin_entries(len)
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        len: usize,
    ) -> Result<Entries<'a>, Error> {
        self.serialize_struct(variant, len)
    }
}
