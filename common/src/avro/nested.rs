//! Decodes a datum of any schema directly into a Rust type, with serde. `flat` is faster, but reads only flat records.
//!
//! A record or a map is read as a struct or a map, and a union with null as an `Option`. Any union can be read as a Rust enum
//! whose variants are [named after its types](super::types::Node::variant_name). A name needs its namespace only if two
//! branches differ in nothing else.

use serde::{
    Deserialize,
    de::{
        self, DeserializeSeed, IntoDeserializer as _, Visitor,
        value::{Error, MapDeserializer, SeqDeserializer},
    },
};

use super::{
    AvroError,
    cursor::{Cursor, FREE_VALUES},
    flat::{array, boolean, bytes, choice, in_field, long, malformed, take, wrong},
    logical::{DURATION_PARTS, Decimal, Logical, content},
    types::{Field, Node, Type, TypeKey, Types},
    whole,
};

/// Maximum nesting of values. Each record, union, array and map is a level.
const MAX_DEPTH: usize = 64;

/// Decodes a datum of `types`. Fails if bytes are left over.
pub(super) fn read<'de, T: Deserialize<'de>>(
    types: &Types,
    datum: &'de [u8],
) -> Result<T, AvroError> {
    read_root(types, datum, false)
}

/// Decodes a datum as [`Schema::read_json`](super::Schema::read_json) describes.
pub(super) fn read_with_branches(
    types: &Types,
    datum: &[u8],
) -> Result<serde_json::Value, AvroError> {
    read_root(types, datum, true)
}

fn read_root<'de, T: Deserialize<'de>>(
    types: &Types,
    datum: &'de [u8],
    names_branches: bool,
) -> Result<T, AvroError> {
    let mut input = Input {
        rest: datum,
        names_branches,
        // Only items without any bytes can be more.
        max_items: datum.len() + FREE_VALUES,
    };
    let root = Value {
        types,
        input: &mut input,
        key: types.root(),
        depth: 0,
        union: None,
    };
    let value = T::deserialize(root).map_err(malformed)?;
    whole(input.rest.len() as u64)?;
    Ok(value)
}

struct Input<'de> {
    rest: &'de [u8],
    /// Maximum number of items in one array or map.
    max_items: usize,
    /// Does a named type in a union with several choices become a map with its name as the only key?
    names_branches: bool,
}

/// The value that is read next.
struct Value<'a, 'de> {
    types: &'a Types,
    input: &'a mut Input<'de>,
    key: TypeKey,
    /// The number of values around this one.
    depth: usize,
    /// The union of which this is a branch, if a Rust enum can have a variant for it.
    union: Option<TypeKey>,
}

impl<'a, 'de> Value<'a, 'de> {
    fn node(&self) -> &'a Node {
        &self.types[self.key]
    }

    /// A field, an item or a branch of this value.
    fn inner(&mut self, key: TypeKey) -> Result<Value<'_, 'de>, Error> {
        if self.depth >= MAX_DEPTH {
            return Err(wrong(format_args!("it has more than {MAX_DEPTH} levels")));
        }
        Ok(Value {
            types: self.types,
            input: self.input,
            key,
            depth: self.depth + 1,
            union: None,
        })
    }

    /// Reads which branch of a union follows.
    fn branch(&mut self, branches: &[TypeKey]) -> Result<Value<'_, 'de>, Error> {
        let key = *choice(&mut self.input.rest, branches)?;
        self.inner(key)
    }

    /// Reads a union for a Rust type that takes any value.
    fn visit_union<V: Visitor<'de>>(
        mut self,
        branches: &[TypeKey],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let types = self.types;
        let is_named = self.input.names_branches && types.has_several_choices(branches);
        let branch = self.branch(branches)?;
        let node = &types[branch.key];
        if !is_named || node.kind.name().is_none() {
            return de::Deserializer::deserialize_any(branch, visitor);
        }
        let name = match types.branch_named(branches, node.short_name()) {
            Some(index) if branches[index] == branch.key => node.short_name(),
            _ => node.variant_name(),
        };
        visitor.visit_map(MapDeserializer::new(std::iter::once((name, branch))))
    }

    /// Reads this value as the one of the `variants` that is named after its type. `branches` are the types of its union.
    fn visit_variant<V: Visitor<'de>>(
        mut self,
        branches: &[TypeKey],
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let types = self.types;
        let node = self.node();
        let exact = node.variant_name();
        let is_own = |name: &&&str| {
            node.has_short_name(name)
                && types
                    .branch_named(branches, name)
                    .is_some_and(|index| branches[index] == self.key)
        };
        let name = match variants.contains(&exact) {
            true => exact,
            false => variants.iter().find(is_own).map_or(exact, |name| name),
        };
        self.union = None;
        visitor.visit_enum(Variant {
            name,
            branches,
            value: self,
        })
    }

    /// Reads a decimal, or nothing if this value has another type.
    fn decimal(&mut self) -> Result<Option<Decimal>, Error> {
        let node = self.node();
        match node.logical {
            Some(Logical::Decimal { scale, .. }) => {
                Decimal::read(&mut self.input.rest, &node.kind, scale).map(Some)
            }
            _ => Ok(None),
        }
    }

    fn duration(self) -> Result<[u32; 3], Error> {
        let mut parts = [0; 3];
        for part in &mut parts {
            *part = u32::from_le_bytes(array(&mut self.input.rest)?);
        }
        Ok(parts)
    }

    /// Reads a decimal without a fraction as an integer. Other values are read as usual.
    fn integer<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        let Some(decimal) = self.decimal()? else {
            return de::Deserializer::deserialize_any(self, visitor);
        };
        if decimal.scale > 0 {
            visitor.visit_str(&decimal.to_string())
        } else if let Ok(number) = i64::try_from(decimal.unscaled) {
            visitor.visit_i64(number)
        } else if let Ok(number) = u64::try_from(decimal.unscaled) {
            visitor.visit_u64(number)
        } else {
            visitor.visit_i128(decimal.unscaled)
        }
    }
}

fn utf8(text: &[u8]) -> Result<&str, Error> {
    str::from_utf8(text).map_err(wrong)
}

impl<'de> de::Deserializer<'de> for Value<'_, 'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        if let Some(decimal) = self.decimal()? {
            return visitor.visit_str(&decimal.to_string());
        }
        let node = self.node();
        if node.logical == Some(Logical::Duration) {
            let parts = DURATION_PARTS.into_iter().zip(self.duration()?);
            return visitor.visit_map(MapDeserializer::new(parts));
        }
        let rest = &mut self.input.rest;
        match &node.kind {
            Type::Null => visitor.visit_unit(),
            Type::Boolean => visitor.visit_bool(boolean(rest)?),
            Type::Int => visitor.visit_i32(i32::try_from(long(rest)?).map_err(wrong)?),
            Type::Long => visitor.visit_i64(long(rest)?),
            Type::Float => visitor.visit_f32(f32::from_le_bytes(array(rest)?)),
            Type::Double => visitor.visit_f64(f64::from_le_bytes(array(rest)?)),
            Type::Bytes => visitor.visit_borrowed_bytes(bytes(rest)?),
            Type::Fixed { size, .. } => visitor.visit_borrowed_bytes(take(rest, *size)?),
            Type::String => visitor.visit_borrowed_str(utf8(bytes(rest)?)?),
            Type::Enum { symbols, .. } => visitor.visit_str(choice::<String>(rest, symbols)?),
            Type::Union(branches) => self.visit_union(branches, visitor),
            Type::Array(key) => Items::new(self, *key).visit_array(visitor),
            Type::Map(key) => visitor.visit_map(Items::new(self, *key)),
            Type::Record { fields, .. } => visitor.visit_map(Fields {
                record: self,
                fields,
            }),
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        Cursor::new(self.types, &mut self.input.rest).skip(self.key, self.depth)?;
        visitor.visit_unit()
    }

    fn deserialize_option<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        let types = self.types;
        let branches = match &self.node().kind {
            Type::Null => return visitor.visit_none(),
            Type::Union(branches) => branches,
            _ => return visitor.visit_some(self),
        };
        let union = self.key;
        let mut branch = self.branch(branches)?;
        if types.is_null(branch.key) {
            return visitor.visit_none();
        }
        let is_only_optional =
            branches.len() == 2 && branches.iter().any(|key| types.is_null(*key));
        branch.union = (!is_only_optional).then_some(union);
        visitor.visit_some(branch)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        mut self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let types = self.types;
        let outer = self.union.unwrap_or(self.key);
        if self.union.is_some() || self.node().logical.is_some() {
            return self.visit_variant(types.branches(&outer), variants, visitor);
        }
        let rest = &mut self.input.rest;
        let variant = match &types[self.key].kind {
            Type::Enum { symbols, .. } => choice(rest, symbols)?.as_str(),
            Type::String | Type::Bytes => utf8(bytes(rest)?)?,
            Type::Fixed { size, .. } => utf8(take(rest, *size)?)?,
            Type::Int | Type::Long => {
                let index = u32::try_from(long(rest)?).map_err(wrong)?;
                return visitor.visit_enum(index.into_deserializer());
            }
            Type::Union(branches) => {
                let branch = self.branch(branches)?;
                return branch.visit_variant(branches, variants, visitor);
            }
            _ => return self.visit_variant(&[outer], variants, visitor),
        };
        visitor.visit_enum(variant.into_deserializer())
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let node = self.node();
        let rest = &mut self.input.rest;
        match (&node.kind, node.logical) {
            (Type::Bytes, None) => visitor.visit_borrowed_str(utf8(bytes(rest)?)?),
            (Type::Fixed { size, .. }, None) => {
                visitor.visit_borrowed_str(utf8(take(rest, *size)?)?)
            }
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let node = self.node();
        match node.logical {
            Some(Logical::Duration | Logical::Decimal { .. }) => {
                visitor.visit_borrowed_bytes(content(&mut self.input.rest, &node.kind)?)
            }
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.node().logical {
            Some(Logical::Duration) => {
                visitor.visit_seq(SeqDeserializer::new(self.duration()?.into_iter()))
            }
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_f64<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        match self.decimal()? {
            Some(decimal) => visitor.visit_f64(decimal.to_f64()),
            None => self.deserialize_any(visitor),
        }
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.node().kind {
            // The index of the symbol.
            Type::Enum { .. } => visitor.visit_i64(long(&mut self.input.rest)?),
            _ => self.integer(visitor),
        }
    }

    fn deserialize_i64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.integer(visitor)
    }

    fn deserialize_i128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.integer(visitor)
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.integer(visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 u8 u16 u32 f32 char unit unit_struct map struct identifier
    }
}

impl<'de> de::IntoDeserializer<'de> for Value<'_, 'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// A value that is read as the variant `name` of a Rust enum.
struct Variant<'a, 'b, 'de> {
    name: &'a str,
    /// The types for which the enum needs variants.
    branches: &'b [TypeKey],
    value: Value<'a, 'de>,
}

impl<'a, 'de> de::EnumAccess<'de> for Variant<'a, '_, 'de> {
    type Error = Error;
    type Variant = Value<'a, 'de>;

    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Self::Variant), Error> {
        let variant: Result<_, Error> = seed.deserialize(self.name.into_deserializer());
        match variant {
            Ok(variant) => Ok((variant, self.value)),
            Err(error) => Err(self.missing(&error)),
        }
    }
}

impl Variant<'_, '_, '_> {
    /// Says how to name the variant that the enum does not have.
    #[cold]
    fn missing(&self, error: &Error) -> Error {
        let node = self.value.node();
        let short = node.short_name();
        let full = node.variant_name();
        match self.value.types.branch_named(self.branches, short) {
            Some(index) if self.branches[index] == self.value.key => {
                wrong(format_args!("{error}; give the enum a variant `{short}`"))
            }
            _ => wrong(format_args!(
                "{error}; several branches are called `{short}`, so give the variant #[serde(rename = \"{full}\")]"
            )),
        }
    }
}

impl<'de> de::VariantAccess<'de> for Value<'_, 'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        de::IgnoredAny::deserialize(self).map(drop)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        de::Deserializer::deserialize_seq(self, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        de::Deserializer::deserialize_any(self, visitor)
    }
}

/// The fields of a record that were not read yet.
struct Fields<'a, 'de> {
    record: Value<'a, 'de>,
    fields: &'a [Field],
}

impl<'de> de::MapAccess<'de> for Fields<'_, 'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        match self.fields.first() {
            Some(field) => seed
                .deserialize(field.name.as_str().into_deserializer())
                .map(Some),
            None => Ok(None),
        }
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        let Some(field) = self.fields.split_off_first() else {
            return Err(wrong("the record has no further field"));
        };
        let value = seed.deserialize(self.record.inner(field.key)?);
        value.map_err(|error| in_field(&field.name, &error))
    }
}

/// The items of an array or a map. They come in blocks, each with its number of items, and an empty block is the end.
struct Items<'a, 'de> {
    collection: Value<'a, 'de>,
    key: TypeKey,
    left_in_block: usize,
    /// The number of items in all blocks so far.
    total: usize,
    has_ended: bool,
}

impl<'a, 'de> Items<'a, 'de> {
    fn new(collection: Value<'a, 'de>, key: TypeKey) -> Self {
        Self {
            collection,
            key,
            left_in_block: 0,
            total: 0,
            has_ended: false,
        }
    }

    fn visit_array<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        let value = visitor.visit_seq(&mut self)?;
        // A tuple stops reading after its last item, before the end of the array.
        if self.advance()? {
            return Err(wrong("an array has too many items"));
        }
        Ok(value)
    }

    /// Moves to the next item. Returns `false` if there is none.
    fn advance(&mut self) -> Result<bool, Error> {
        if self.left_in_block == 0 && !self.has_ended {
            self.begin_block()?;
        }
        if self.has_ended {
            return Ok(false);
        }
        self.left_in_block -= 1;
        Ok(true)
    }

    fn begin_block(&mut self) -> Result<(), Error> {
        let input = &mut *self.collection.input;
        let count = long(&mut input.rest)?;
        if count < 0 {
            // After a negative count comes the size of the block in bytes.
            long(&mut input.rest)?;
        }
        self.has_ended = count == 0;
        self.left_in_block = usize::try_from(count.unsigned_abs()).map_err(wrong)?;
        self.total = self.total.saturating_add(self.left_in_block);
        if self.total > input.max_items {
            return Err(wrong("it has too many values for its size"));
        }
        Ok(())
    }
}

impl<'de> de::SeqAccess<'de> for Items<'_, 'de> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        if !self.advance()? {
            return Ok(None);
        }
        seed.deserialize(self.collection.inner(self.key)?).map(Some)
    }
}

impl<'de> de::MapAccess<'de> for Items<'_, 'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        if !self.advance()? {
            return Ok(None);
        }
        let key = utf8(bytes(&mut self.collection.input.rest)?)?;
        seed.deserialize(de::value::BorrowedStrDeserializer::new(key))
            .map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.collection.inner(self.key)?)
    }
}
