//! Encodes Rust values as Avro, and decodes Avro into Rust values, with schemas known at run time.
//!
//! `apache-avro` parses schemas, and converts data from the writer's schema to the reader's. If both schemas are the
//! same, data are decoded directly into the Rust type, which is much faster: flat records by `flat`, all others by
//! `serde_avro_fast`.

use std::{marker::PhantomData, sync::Arc};

use parking_lot::Mutex;
use serde::{
    Deserialize, Serialize,
    de::{DeserializeOwned, IgnoredAny},
};
use serde_avro_fast::schema::SchemaMut;

#[doc(hidden)]
pub use crate::compat::in_avro::*;
use flat::FlatSchema;

mod aliases;
mod flat;
mod plain;
pub mod put;
#[doc(hidden)]
pub mod recording;
pub mod registry;
pub mod wire;

/// A parsed record schema with its id in the schema registry.
#[derive(Debug)]
pub struct Schema {
    /// Id of the schema in the registry.
    pub id: u32,
    /// Full name of the record, such as `namespace.Name`.
    pub name: String,
    avro: apache_avro::Schema,
    fast: serde_avro_fast::Schema,
    flat: Option<FlatSchema>,
    form: Form,
}

/// Number of a schema's canonical form. Schemas with the same number encode data in the same way. Comparing the texts
/// instead would take longer than decoding a datum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Form(usize);

impl Form {
    fn of(schema: &apache_avro::Schema) -> Self {
        static KNOWN: Mutex<Vec<String>> = Mutex::new(Vec::new());
        let text = schema.canonical_form();
        let mut known = KNOWN.lock();
        let place = known.iter().position(|form| *form == text);
        Self(place.unwrap_or_else(|| {
            known.push(text);
            known.len() - 1
        }))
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
        Self::simplified(id, text, &[], plain::OF_READERS)
    }

    /// Parses a schema with which another program has written data. The schema can use types that are defined in the
    /// schemas `referenced`. Its aliases and default values are ignored, because only readers need them.
    ///
    /// # Errors
    /// Fails like [`Self::parse`]. Also fails if a type is defined in none of the schemas.
    pub fn parse_with(id: u32, text: &str, referenced: &[String]) -> Result<Self, AvroError> {
        Self::simplified(id, text, referenced, &[])
    }

    fn simplified(
        id: u32,
        text: &str,
        referenced: &[String],
        kept: &[&str],
    ) -> Result<Self, AvroError> {
        let unusable = |error: &dyn std::fmt::Display| AvroError::Schema(error.to_string());
        let simplified = |text: &str| {
            let mut schema = serde_json::from_str(text).map_err(|e| unusable(&e))?;
            plain::simplify(&mut schema, kept);
            Ok(schema.to_string())
        };
        let mut avro = simplified(text)?;
        if !referenced.is_empty() {
            let others = referenced.iter().map(|text| simplified(text));
            let others = others.collect::<Result<Vec<String>, AvroError>>()?;
            let whole = SchemaMut::from_schemata(&avro, others).and_then(SchemaMut::freeze);
            avro = whole.map_err(|e| unusable(&e))?.json().to_owned();
        }
        // Try the complete text first, because the schemas of this project may use logical types. That fails for some
        // schemas of other programs: they have invalid logical types, which must be ignored, or refer to types of other
        // schemas. Then parse the simplified text.
        let fast = text.parse().or_else(|_| avro.parse());
        let fast = fast.map_err(|e: serde_avro_fast::schema::SchemaError| unusable(&e))?;
        let avro = apache_avro::Schema::parse_str(&avro).map_err(|e| unusable(&e))?;
        let name = avro
            .name()
            .ok_or_else(|| unusable(&"it is not a named record"))?
            .to_string();
        let form = Form::of(&avro);
        Ok(Self {
            id,
            name,
            flat: FlatSchema::of(&avro),
            avro,
            fast,
            form,
        })
    }

    /// Does the record have a field with this name?
    pub(crate) fn has_field(&self, name: &str) -> bool {
        matches!(&self.avro, apache_avro::Schema::Record(record) if record.lookup.contains_key(name))
    }

    /// Decodes a datum of this schema into `T`, which may have only some of the schema's fields. Other fields are
    /// ignored.
    ///
    /// # Errors
    /// [`AvroError::Malformed`] if the bytes are not a datum of this schema. [`AvroError::Unresolvable`] if the schema lacks a
    /// field of `T`, or the field has another type.
    pub fn read<'d, T: Deserialize<'d>>(&self, datum: &'d [u8]) -> Result<T, AvroError> {
        match exact(self, datum) {
            Err(AvroError::Malformed(why)) if exact::<IgnoredAny>(self, datum).is_ok() => {
                Err(AvroError::Unresolvable(why))
            }
            read => read,
        }
    }
}

/// Decodes values of `T` that were written with any schema that can be converted to that of `T`.
#[derive(Debug)]
pub struct Decoder<T> {
    reader: Schema,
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
            marker: PhantomData,
        })
    }

    /// Full name of the record that this decodes, such as `namespace.Name`.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.reader.name
    }

    /// Does `writer` encode data exactly as the schema of `T` does?
    #[must_use]
    #[inline(always)]
    pub fn is_same(&self, writer: &Schema) -> bool {
        writer.form == self.reader.form
    }

    /// Decodes a datum that was written with the schema `writer`. The datum has no Confluent header.
    ///
    /// # Errors
    /// [`AvroError::Malformed`] if the bytes cannot have been written with `writer`. [`AvroError::Unresolvable`] if the datum
    /// cannot be converted to the schema of `T`.
    pub fn decode(&self, writer: &Schema, datum: &[u8]) -> Result<T, AvroError> {
        self.read(writer, datum, &mut Vec::new())
    }

    /// Decodes a datum into `R`, which has the fields of `T` but can borrow their strings. If `writer` differs from the
    /// schema of `T`, the datum is first converted into `scratch`. The strings are then borrowed from `scratch`.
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
        if self.is_same(writer) {
            return exact(&self.reader, datum);
        }
        if let Some(first_fields) = without_appended_fields(writer, &self.reader, datum) {
            return exact(&self.reader, first_fields)
                .map_err(|e| AvroError::Unresolvable(e.to_string()));
        }
        let value = resolved(writer, &self.reader, datum)?;
        *scratch = apache_avro::writer::datum::GenericDatumWriter::builder(&self.reader.avro)
            .build()
            .and_then(|writer| writer.write_value_to_vec(value))
            .map_err(|e| AvroError::Unresolvable(e.to_string()))?;
        exact(&self.reader, scratch).map_err(|e| AvroError::Unresolvable(e.to_string()))
    }
}

/// The part of a valid datum that has the reader's fields, if the writer has only appended further ones. That is how most
/// schemas evolve, and it needs no conversion.
#[inline(never)]
fn without_appended_fields<'d>(
    writer: &Schema,
    reader: &Schema,
    datum: &'d [u8],
) -> Option<&'d [u8]> {
    writer
        .flat
        .as_ref()?
        .first_fields(reader.flat.as_ref()?, datum)
}

/// Decodes a datum with the writer's schema, and converts it to the reader's schema.
fn resolved(
    writer: &Schema,
    reader: &Schema,
    datum: &[u8],
) -> Result<apache_avro::types::Value, AvroError> {
    let mut rest = datum;
    let mut value = apache_avro::reader::datum::GenericDatumReader::builder(&writer.avro)
        .build()
        .and_then(|reader| reader.read_value(&mut rest))
        .map_err(|e| AvroError::Malformed(e.to_string()))?;
    whole(rest.len() as u64)?;
    // apache-avro 0.22 reads null without an error where the data end too early.
    nested::<IgnoredAny>(&writer.fast, datum)?;
    aliases::rename(&mut value, &reader.avro);
    value
        .resolve(&reader.avro)
        .map_err(|e| AvroError::Unresolvable(e.to_string()))
}

/// Decodes a datum that was written with `schema`, the schema of `T`.
#[inline(always)]
fn exact<'d, T: Deserialize<'d>>(schema: &Schema, datum: &'d [u8]) -> Result<T, AvroError> {
    match &schema.flat {
        Some(flat) => flat.read(datum),
        None => nested(&schema.fast, datum),
    }
}

/// Decodes a datum that is not a flat record, with `serde_avro_fast`.
fn nested<'d, T: Deserialize<'d>>(
    schema: &serde_avro_fast::Schema,
    datum: &'d [u8],
) -> Result<T, AvroError> {
    let reader = serde_avro_fast::de::read::SliceRead::new(datum);
    let mut state = serde_avro_fast::de::DeserializerState::new(reader, schema);
    let value =
        T::deserialize(state.deserializer()).map_err(|e| AvroError::Malformed(e.to_string()))?;
    let left = std::io::copy(&mut state.into_reader(), &mut std::io::sink()).unwrap_or(u64::MAX);
    whole(left)?;
    Ok(value)
}

/// Checks that no bytes are left over. Leftover bytes mean that the datum was written with another schema.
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
        serde_avro_fast::to_datum(
            value,
            wire::header(self.schema.id),
            &mut serde_avro_fast::ser::SerializerConfig::new(&self.schema.fast),
        )
        .map_err(|e| AvroError::Encode(e.to_string()))
    }

    /// The schema with which values are encoded.
    #[must_use]
    pub fn schema(&self) -> &Schema {
        &self.schema
    }

    /// Appends the Confluent header. The caller then writes the datum field by field with the functions of [`put`].
    pub fn put_header(&self, out: &mut Vec<u8>) {
        wire::put_header(out, self.schema.id);
    }
}

#[cfg(test)]
mod tests;
