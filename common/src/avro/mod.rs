//! Encodes Rust values as Avro, and decodes Avro into Rust values, with schemas known at run time.
//!
//! A datum of the reader's schema is decoded directly into the Rust type: a flat record by `flat`, any other by `nested`. If
//! the writer had another schema, `resolve` first rewrites the datum for the reader's. `encode` goes the other way. All of them
//! walk the `types` of a schema.

use std::{
    any::type_name,
    collections::BTreeMap,
    marker::PhantomData,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};

use apache_avro::error::Details;
use parking_lot::Mutex;
use serde::{
    Deserialize, Serialize,
    de::{DeserializeOwned, IgnoredAny},
};
use serde_json::{Map, Value};

use cursor::Cursor;
use flat::{FlatSchema, malformed};
use resolve::Resolver;
use types::Types;

mod cursor;
mod encode;
mod flat;
mod json_text;
mod logical;
mod nested;
mod plain;
pub mod put;
pub mod recording;
pub mod registry;
mod resolve;
mod types;
mod union;
pub mod wire;

/// A parsed record schema with its id in the schema registry. The schema of a writer can also be a union of records.
#[derive(Debug)]
pub struct Schema {
    /// Id of the schema in the registry.
    pub id: u32,
    /// Full name of the record, such as `namespace.Name`. For a union, this is `union`.
    pub name: String,
    avro: apache_avro::Schema,
    /// See [`Self::text`].
    text: String,
    types: Arc<Types>,
    /// `None` unless this is a record, and all its fields are flat.
    flat: Option<FlatSchema>,
    /// Like `flat`, for any record.
    fields: Option<FlatSchema>,
    /// For each branch of a union: its schema, if it is a record.
    branches: Vec<Option<Self>>,
    /// Schemas with the same canonical form encode data in the same way.
    form: Form,
    /// Like `form`, with the logical types. `None` if no type has a unit of time or a scale.
    units: Option<Form>,
    /// The id that the registry has given the schema after it lost `id`; otherwise 0.
    new_id: AtomicU32,
}

/// A number that stands for the text of a schema. Comparing the texts instead would take longer than decoding a datum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Form(usize);

impl Form {
    fn of(text: String) -> Self {
        static KNOWN: Mutex<BTreeMap<String, Form>> = Mutex::new(BTreeMap::new());
        let mut known = KNOWN.lock();
        let next = Self(known.len());
        *known.entry(text).or_insert(next)
    }
}

/// Why a schema, a datum or a value was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AvroError {
    /// The text is not an Avro schema of a named record.
    #[error("not a usable Avro schema: {0}")]
    Schema(String),
    /// The bytes are not a datum of the schema they were written with.
    #[error("not a datum of the schema it names: {0}")]
    Malformed(String),
    /// A valid datum that cannot be converted to the reader's schema, for example because of an unknown enum symbol or
    /// a missing field.
    #[error("does not resolve to this service's schema: {0}")]
    Unresolvable(String),
    /// The value does not fit the schema.
    #[error("cannot be encoded: {0}")]
    Encode(String),
}

impl Schema {
    /// Parses the Avro record schema `text`. `id` is its id in the registry.
    ///
    /// # Errors
    /// [`AvroError::Schema`] if the text is not a valid schema, or its type has no name.
    pub fn parse(id: u32, text: &str) -> Result<Self, AvroError> {
        let schema = Self::parse_keeping(id, text, &[], plain::OF_READERS)?;
        match schema.branches[..] {
            [] => Ok(schema),
            _ => Err(unusable("it is not a named record")),
        }
    }

    /// Parses a schema with which another program has written data. The schema can use types that are defined in the
    /// schemas `referenced`. Its aliases and default values are ignored, because only readers need them. It can
    /// also be a union with at least one record; see [`Self::branch`].
    ///
    /// # Errors
    /// Fails like [`Self::parse`]. Also fails if a type is defined in none of the schemas.
    pub fn parse_with(id: u32, text: &str, referenced: &[String]) -> Result<Self, AvroError> {
        Self::parse_keeping(id, text, referenced, &[])
    }

    /// The schema as JSON, with the types that it refers to.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// `kept` are the attributes that are validated although they do not change how data are decoded.
    fn parse_keeping(
        id: u32,
        text: &str,
        referenced: &[String],
        kept: &[&str],
    ) -> Result<Self, AvroError> {
        let schema = standalone(text, referenced)?;
        let types = Arc::new(Types::parse(&schema, &[])?);
        let plain = plain::simplified(&schema, kept);
        let avro = apache_avro::Schema::parse(plain).map_err(unusable)?;
        let units = match types.has_units() {
            true => Some(Form::of(types.schema_of(types.root())?.to_string())),
            false => None,
        };
        let branches = union::branches(id, &types)?;
        let name = match avro.name() {
            Some(name) => name.to_string(),
            None if branches.iter().any(Option::is_some) => "union".to_owned(),
            None => return Err(unusable("it is not a named record")),
        };
        Ok(Self {
            id,
            name,
            form: Form::of(avro.canonical_form()),
            units,
            flat: FlatSchema::of(&types).filter(FlatSchema::is_flat),
            fields: FlatSchema::of(&types),
            avro,
            text: schema.to_string(),
            types,
            branches,
            new_id: AtomicU32::new(0),
        })
    }

    /// The id for new records. It differs from [`Self::id`] once a registry has lost that id, and has given out another one.
    #[must_use]
    #[inline]
    pub fn written_id(&self) -> u32 {
        match self.new_id.load(Ordering::Relaxed) {
            0 => self.id,
            new_id => new_id,
        }
    }

    fn set_written_id(&self, id: u32) {
        self.new_id.store(id, Ordering::Relaxed);
    }

    /// If this schema is a union and the datum is one of its records, returns the schema of that record, and its datum.
    /// Otherwise, returns both unchanged.
    #[must_use]
    pub fn branch<'d>(&self, datum: &'d [u8]) -> (&Self, &'d [u8]) {
        let mut rest = datum;
        let index = flat::long(&mut rest).ok().map(usize::try_from);
        match index.and_then(|index| self.branches.get(index.ok()?)) {
            Some(Some(record)) => (record, rest),
            _ => (self, datum),
        }
    }

    /// Do both schemas encode data in the same way, with the same units? `copy` may also have no units at all, because
    /// a pinned schema can lack its logical types.
    #[must_use]
    pub fn is_original_of(&self, copy: &Self) -> bool {
        self.form == copy.form && (self.units == copy.units || copy.units.is_none())
    }

    /// Does the record have a field with this name?
    pub(crate) fn has_field(&self, name: &str) -> bool {
        matches!(&self.avro, apache_avro::Schema::Record(record) if record.lookup.contains_key(name))
    }

    /// Decodes a datum of this schema into `T`, which may have only some of the schema's fields. Other fields are
    /// skipped. If `T` has only strings, numbers, booleans and enums, the other fields are not checked, and a `String` is
    /// repaired as in [`Decoder::decode`].
    ///
    /// # Errors
    /// [`AvroError::Malformed`] if the bytes are not a datum of this schema. [`AvroError::Unresolvable`] if the schema lacks a
    /// field of `T`, or the field has another type.
    pub fn read<'d, T: Deserialize<'d>>(&self, datum: &'d [u8]) -> Result<T, AvroError> {
        let (schema, datum) = self.branch(datum);
        match &schema.fields {
            Some(fields) if schema.flat.is_some() => fields.read_or(datum, |error| {
                fields.read_or::<IgnoredAny>(datum, Err)?;
                Err(as_unresolvable(error))
            }),
            Some(fields) => fields.read_or(datum, |_| schema.read_nested(datum)),
            None => schema.read_nested(datum),
        }
    }

    /// Like [`Self::read`] for a JSON value, but keeps the branches of unions. A record, an enum or a fixed type that is
    /// one of several choices becomes an object with its name as the only key, as in `{"Refused": {"code": 51}}`. An
    /// [`Encoder`] accepts that form.
    ///
    /// # Errors
    /// The bytes are not a datum of this schema, or JSON cannot hold one of its values.
    pub fn read_json(&self, datum: &[u8]) -> Result<Value, AvroError> {
        let (schema, datum) = self.branch(datum);
        schema.check_whole(datum)?;
        nested::read_with_branches(&schema.types, datum).map_err(as_unresolvable)
    }

    /// Checks the datum first, so that a later error can only mean that `T` does not fit the schema.
    fn read_nested<'d, T: Deserialize<'d>>(&self, datum: &'d [u8]) -> Result<T, AvroError> {
        self.check_whole(datum)?;
        nested::read(&self.types, datum).map_err(as_unresolvable)
    }

    fn check_whole(&self, datum: &[u8]) -> Result<(), AvroError> {
        let rest = self.check_size(datum)?;
        whole(rest.len() as u64)
    }

    /// Checks that decoding a datum costs no more than its size allows. Returns the bytes after the datum.
    fn check_size<'d>(&self, mut datum: &'d [u8]) -> Result<&'d [u8], AvroError> {
        let mut cursor = Cursor::counting(&self.types, &mut datum);
        cursor.skip(self.types.root(), 0).map_err(malformed)?;
        Ok(datum)
    }

    /// A whole datum as JSON. Bytes become lists of numbers. A datum that is too deep for `apache-avro`, which stops at 32
    /// levels, is converted like [`Self::to_json_text`].
    ///
    /// # Errors
    /// The bytes are not a datum of this schema.
    pub fn to_json(&self, datum: &[u8]) -> Result<Value, AvroError> {
        // This checks the lengths in the datum, so that the library allocates no more than they say.
        self.check_size(datum)?;
        let reader = apache_avro::reader::datum::GenericDatumReader::builder(&self.avro).build();
        let value = reader.and_then(|reader| reader.read_value(&mut &*datum));
        match value.and_then(Value::try_from) {
            // A higher limit would overflow the stack of a debug build, in which the library takes over 32 KiB for each level.
            Err(error) if matches!(error.details(), Details::DecodeRecursionLimit { .. }) => {
                serde_json::from_str(&self.to_json_text(datum)?).map_err(unresolvable)
            }
            json => json.map_err(unresolvable),
        }
    }

    /// The fields of a record that are strings, numbers, booleans, enums or null, as JSON. Other fields are left out.
    ///
    /// # Errors
    /// The bytes are not a record of this schema, or an id is not UTF-8.
    pub fn flat_fields(&self, datum: &[u8]) -> Result<Map<String, Value>, AvroError> {
        let (schema, datum) = self.branch(datum);
        let fields = schema.fields.as_ref();
        let fields = fields.ok_or_else(|| unresolvable("it is not a record"))?;
        fields.as_json(datum)
    }
}

/// Parses the text of a schema, and adds the definitions of the types that it takes from the schemas `referenced`.
fn standalone(text: &str, referenced: &[String]) -> Result<Value, AvroError> {
    let schema = serde_json::from_str(text).map_err(unusable)?;
    if referenced.is_empty() || Types::parse(&schema, &[]).is_ok() {
        return Ok(schema);
    }
    let mut others = Vec::new();
    for text in referenced {
        others.push(serde_json::from_str(text).map_err(unusable)?);
    }
    let types = Types::parse(&schema, &others)?;
    types.schema_of(types.root())
}

/// Decodes values of `T` that were written with any schema that can be converted to that of `T`.
#[derive(Debug)]
pub struct Decoder<T> {
    reader: Schema,
    resolver: Resolver,
    marker: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned> Decoder<T> {
    /// Creates a decoder for `T`. `text` is the Avro schema of `T`.
    ///
    /// # Errors
    /// Fails like [`Schema::parse`].
    pub fn new(text: &str) -> Result<Self, AvroError> {
        Ok(Self {
            reader: Schema::parse(0, text)?,
            resolver: Resolver::default(),
            marker: PhantomData,
        })
    }

    /// Full name of the record that this decodes, such as `namespace.Name`.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.reader.name
    }

    /// Does `writer` encode data exactly as the schema of `T` does? If both have units of time or scales, these must be
    /// the same, too.
    #[must_use]
    #[inline(always)]
    pub fn is_same(&self, writer: &Schema) -> bool {
        let reader = &self.reader;
        writer.form == reader.form
            && (reader.units.is_none() || writer.units.is_none() || writer.units == reader.units)
    }

    /// Decodes a datum that was written with the schema `writer`. The datum has no Confluent header.
    ///
    /// Fields that the schema of `T` lacks are skipped unchecked. Bytes of a string that are not UTF-8 become U+FFFD, but the
    /// fields `object_id`, `agent_id` and `check_id` must be UTF-8. Times and decimals are converted to the units and scales
    /// of `T`'s schema.
    ///
    /// # Errors
    /// [`AvroError::Malformed`] if the bytes cannot have been written with `writer`. [`AvroError::Unresolvable`] if the datum
    /// cannot be converted to the schema of `T`.
    pub fn decode(&self, writer: &Schema, datum: &[u8]) -> Result<T, AvroError> {
        self.read(writer, datum, &mut Vec::new())
    }

    /// Decodes a datum into `R`, which has the fields of `T` but can borrow their strings. If `writer` differs from the
    /// schema of `T`, or a string is not UTF-8, the datum is first converted into `scratch`. The strings are then borrowed
    /// from `scratch`.
    ///
    /// # Errors
    /// Fails like [`Self::decode`].
    // This runs once for each report. Without the attribute, the compiler does not inline it if it has several callers.
    #[inline(always)]
    pub fn read<'d, R: Deserialize<'d>>(
        &self,
        writer: &Schema,
        datum: &'d [u8],
        scratch: &'d mut Vec<u8>,
    ) -> Result<R, AvroError> {
        match &self.reader.flat {
            Some(flat) if self.is_same(writer) => flat.read_or(datum, move |_| {
                self.resolve_and_read(writer, datum, scratch)
            }),
            _ => self.read_any(writer, datum, scratch),
        }
    }

    /// Like [`Self::read`], for all data but flat records in the schema of `T`.
    #[inline(never)]
    fn read_any<'d, R: Deserialize<'d>>(
        &self,
        writer: &Schema,
        datum: &'d [u8],
        scratch: &'d mut Vec<u8>,
    ) -> Result<R, AvroError> {
        let (writer, datum) = writer.branch(datum);
        let unchanged = match self.is_same(writer) {
            true => Some(datum),
            false => self
                .resolver
                .without_appended_fields(writer, &self.reader, datum),
        };
        match unchanged.map(|datum| exact(&self.reader, datum)) {
            Some(Ok(value)) => Ok(value),
            _ => self.resolve_and_read(writer, datum, scratch),
        }
    }

    /// Rewrites a datum for the reader's schema, into `scratch`, and decodes it from there.
    #[inline(never)]
    fn resolve_and_read<'d, R: Deserialize<'d>>(
        &self,
        writer: &Schema,
        datum: &[u8],
        scratch: &'d mut Vec<u8>,
    ) -> Result<R, AvroError> {
        self.resolver
            .rewrite(writer, &self.reader, datum, scratch)?;
        let resolved = &scratch[..];
        if let Some(flat) = &self.reader.flat
            && let Ok(value) = flat.read_or(resolved, Err)
        {
            return Ok(value);
        }
        // This reader also takes flat records, and its errors name the field.
        let value = nested::read(&self.reader.types, resolved);
        value.map_err(|error| unfit_rust_type(type_name::<T>(), error))
    }

    /// Rewrites a datum for the schema of `T`, and reads it like [`Schema::read_json`].
    ///
    /// # Errors
    /// Fails like [`Self::decode`].
    pub fn decode_json(&self, writer: &Schema, datum: &[u8]) -> Result<Value, AvroError> {
        let (writer, datum) = writer.branch(datum);
        let mut resolved = Vec::new();
        self.resolver
            .rewrite(writer, &self.reader, datum, &mut resolved)?;
        self.reader.read_json(&resolved)
    }
}

/// The error of a datum that fits the reader's schema, but not its Rust type.
#[cold]
fn unfit_rust_type(rust_type: &str, error: AvroError) -> AvroError {
    match error {
        AvroError::Malformed(why) => AvroError::Unresolvable(format!(
            "the Rust type `{rust_type}` does not accept a value of its own Avro schema: {why}"
        )),
        other => other,
    }
}

/// Decodes a datum that was written with `schema`, the schema of `T`.
#[inline(always)]
fn exact<'d, T: Deserialize<'d>>(schema: &Schema, datum: &'d [u8]) -> Result<T, AvroError> {
    match &schema.flat {
        Some(flat) => flat.read_or(datum, Err),
        None => nested::read(&schema.types, datum),
    }
}

fn unusable(why: impl ToString) -> AvroError {
    AvroError::Schema(why.to_string())
}

/// The error of a datum that has turned out to be valid.
fn as_unresolvable(error: AvroError) -> AvroError {
    match error {
        AvroError::Malformed(why) => AvroError::Unresolvable(why),
        other => other,
    }
}

fn unresolvable(why: impl ToString) -> AvroError {
    AvroError::Unresolvable(why.to_string())
}

/// Checks that no bytes are left over. Leftover bytes mean that the datum was written with another schema.
#[inline]
fn whole(bytes_left: u64) -> Result<(), AvroError> {
    if bytes_left == 0 {
        return Ok(());
    }
    Err(AvroError::Malformed(format!(
        "{bytes_left} bytes are left over"
    )))
}

/// Encodes values of `T` with one registered schema, each with the Confluent header. Cheap to clone.
#[derive(Debug)]
pub struct Encoder<T> {
    schema: Arc<Schema>,
    marker: PhantomData<fn(&T)>,
}

impl<T> Clone for Encoder<T> {
    fn clone(&self) -> Self {
        Self {
            schema: Arc::clone(&self.schema),
            marker: PhantomData,
        }
    }
}

impl<T: Serialize> Encoder<T> {
    /// Creates an encoder for values of `T`. `schema` must be registered.
    #[must_use]
    pub fn new(schema: Arc<Schema>) -> Self {
        Self {
            schema,
            marker: PhantomData,
        }
    }

    /// Encodes `value` with the Confluent header.
    ///
    /// # Errors
    /// [`AvroError::Encode`] if the value does not fit the schema.
    pub fn encode(&self, value: &T) -> Result<Vec<u8>, AvroError> {
        let mut out = wire::header(self.schema.written_id());
        match encode::append(&mut out, &self.schema.types, value) {
            Ok(()) => Ok(out),
            Err(error) => Err(AvroError::Encode(error.to_string())),
        }
    }

    /// The schema with which values are encoded.
    #[must_use]
    pub fn schema(&self) -> &Schema {
        &self.schema
    }

    /// Appends the Confluent header. The caller then writes the datum field by field with the functions of [`put`].
    pub fn put_header(&self, out: &mut Vec<u8>) {
        wire::put_header(out, self.schema.written_id());
    }
}

#[cfg(test)]
mod tests;
