//! The fields of a record schema, and the values that they accept.
//!
//! `common::avro` encodes and decodes records. This module checks before that whether values from a profile or from a
//! line of JSON fit, and whether an application can read what another schema writes.

use std::{collections::HashMap, fmt, slice};

use anyhow::Context as _;
use common::avro;
use serde_json::{Value, json};

/// The schema of a scenario's reports.
#[derive(Debug, Clone, PartialEq)]
pub struct Schema {
    /// Full name of the record, such as `example.LinkReport`.
    pub name: String,
    /// The fields of the record, in the order of the schema.
    pub fields: Vec<Field>,
}

/// A field of a record.
#[derive(Debug, Clone, PartialEq)]
pub struct Field {
    /// Name of the field.
    pub name: String,
    /// Other names that this field can have in records of other programs.
    aliases: Vec<String>,
    /// Type of the field. If the field can be null, this is the type of its other values.
    pub kind: Kind,
    /// True if the field can be null.
    pub nullable: bool,
    /// The default value in the schema.
    pub default: Option<Value>,
    /// The fields of a record. An array has one field with the name `items`, a map one with the name `values`.
    inner: Vec<Self>,
}

/// The type of a field, without its logical type.
#[derive(Debug, Clone, PartialEq)]
#[allow(missing_docs, reason = "the variants are Avro's types")]
pub enum Kind {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Text,
    Enum {
        symbols: Vec<String>,
        /// True if a reader replaces unknown symbols by a default symbol.
        has_default: bool,
    },
    /// Any other type, by its name in the schema, such as `array`. Its values are not checked here, but when they are
    /// encoded.
    Other(String),
}

/// The definitions of named types, by their names without namespaces.
type Types<'s> = HashMap<&'s str, &'s Value>;

impl Schema {
    /// Parses the Avro schema of a record. `referenced` has the schemas whose types it uses.
    ///
    /// # Errors
    /// The text is not a valid schema, or its type is not a record.
    pub fn parse(text: &str, referenced: &[String]) -> anyhow::Result<Self> {
        let name = avro::Schema::parse_with(0, text, referenced)?.name;
        let schema: Value = serde_json::from_str(text)?;
        let others = referenced.iter().map(|text| serde_json::from_str(text));
        let others: Vec<Value> = others.collect::<Result<_, _>>()?;
        let mut types = Types::new();
        for schema in others.iter().chain([&schema]) {
            find_types(schema, &mut types);
        }
        let fields = schema.get("fields").and_then(Value::as_array);
        let fields = fields.with_context(|| format!("{name} is not a record"))?;
        let fields = fields.iter().map(|field| Field::of(field, &types, &[]));
        Ok(Self {
            fields: fields.collect(),
            name,
        })
    }

    /// The place of the field with this name.
    #[must_use]
    pub fn position(&self, name: &str) -> Option<usize> {
        self.fields.iter().position(|field| field.name == name)
    }

    /// The names of all fields, for messages.
    #[must_use]
    pub fn names(&self) -> String {
        let names: Vec<&str> = self.fields.iter().map(|field| &*field.name).collect();
        names.join(", ")
    }

    /// Returns one sentence for each field that a program with this schema cannot read from records of `writer`.
    #[must_use]
    pub fn unreadable(&self, writer: &Self) -> Vec<String> {
        let mut found = Vec::new();
        find_unreadable("", &self.fields, &writer.fields, &mut found);
        found
    }
}

/// Adds a sentence to `found` for each field of `reader` that cannot be read from the fields of `writer`. `path` is put
/// before the names.
fn find_unreadable(path: &str, reader: &[Field], writer: &[Field], found: &mut Vec<String>) {
    for field in reader {
        let name = format!("{path}{}", field.name);
        match writer
            .iter()
            .find(|w| w.name == field.name || field.aliases.contains(&w.name))
        {
            None if field.default.is_some() => {}
            None => found.push(format!(
                "{name}: is missing, but the application needs {field}"
            )),
            Some(written) if !field.reads(written) => found.push(format!(
                "{name}: is {written}, but the application reads {field}"
            )),
            // Without inner fields, there is nothing more to compare. Such a type is simple, contains itself, or is a
            // union.
            Some(written) if field.inner.is_empty() || written.inner.is_empty() => {}
            Some(written) => {
                find_unreadable(&format!("{name}."), &field.inner, &written.inner, found);
            }
        }
    }
}

fn find_types<'s>(schema: &'s Value, types: &mut Types<'s>) {
    match schema {
        Value::Array(variants) => variants.iter().for_each(|one| find_types(one, types)),
        Value::Object(attributes) => {
            if let Some("record" | "enum" | "fixed") = schema["type"].as_str()
                && let Some(name) = schema["name"].as_str()
            {
                types.insert(without_namespace(name), schema);
            }
            attributes.values().for_each(|one| find_types(one, types));
        }
        _ => {}
    }
}

fn without_namespace(name: &str) -> &str {
    name.rsplit_once('.').map_or(name, |(_, name)| name)
}

/// The fields within a type. `outer` has the names of the records around it. If a record contains itself, the inner
/// record gets no fields, because the nesting would never end.
fn inner(schema: &Value, types: &Types<'_>, outer: &[&str]) -> Vec<Field> {
    match schema {
        Value::Array(variants) => {
            let mut variants = variants.iter().filter(|variant| *variant != "null");
            match (variants.next(), variants.next()) {
                (Some(only), None) => inner(only, types, outer),
                _ => Vec::new(),
            }
        }
        Value::Object(_) => match schema["type"].as_str() {
            Some("array") => only_field("items", &schema["items"], types, outer),
            Some("map") => only_field("values", &schema["values"], types, outer),
            Some("record") => {
                let name = schema["name"].as_str().map_or("", without_namespace);
                if outer.contains(&name) {
                    return Vec::new();
                }
                let outer = [outer, &[name]].concat();
                let fields = schema["fields"].as_array().into_iter().flatten();
                fields
                    .map(|field| Field::of(field, types, &outer))
                    .collect()
            }
            _ => inner(&schema["type"], types, outer),
        },
        schema => {
            let named = schema
                .as_str()
                .and_then(|name| types.get(without_namespace(name)));
            named.map_or_else(Vec::new, |definition| inner(definition, types, outer))
        }
    }
}

/// The items of an array, or the values of a map, as the only field of a record.
fn only_field(name: &str, schema: &Value, types: &Types<'_>, outer: &[&str]) -> Vec<Field> {
    let field = json!({ "name": name, "type": schema });
    vec![Field::of(&field, types, outer)]
}

impl Field {
    fn of(field: &Value, types: &Types<'_>, outer: &[&str]) -> Self {
        let kind = &field["type"];
        let variants = kind.as_array().map_or(slice::from_ref(kind), Vec::as_slice);
        let aliases = field["aliases"].as_array();
        let mut this = Self {
            name: text_of(&field["name"]),
            aliases: aliases.into_iter().flatten().map(text_of).collect(),
            kind: Kind::of(kind, types),
            nullable: variants
                .iter()
                .any(|variant| Kind::of(variant, types) == Kind::Null),
            default: None,
            inner: inner(kind, types, outer),
        };
        let default = field.get("default").cloned();
        this.default = default.and_then(|value| this.accept(value).ok());
        this
    }

    /// Can this field be read if it was written as `written`? Does not compare the inner fields.
    fn reads(&self, written: &Self) -> bool {
        self.kind.reads(&written.kind) && (self.nullable || !written.nullable)
    }

    /// Checks a JSON value, and converts whole numbers for a field with floating-point numbers.
    ///
    /// # Errors
    /// The value does not fit. The message says what would.
    pub fn accept(&self, value: Value) -> Result<Value, String> {
        let fits = match (&self.kind, &value) {
            (_, Value::Null) => self.nullable,
            (Kind::Float | Kind::Double, Value::Number(number)) => {
                return Ok(number.as_f64().into());
            }
            (Kind::Null | Kind::Float | Kind::Double, _) => false,
            (Kind::Boolean, value) => value.is_boolean(),
            (Kind::Int, value) => value.as_i64().is_some_and(|n| i32::try_from(n).is_ok()),
            (Kind::Long, value) => value.is_i64(),
            (Kind::Text, value) => value.is_string(),
            (Kind::Enum { symbols, .. }, value) => symbols.iter().any(|symbol| value == symbol),
            (Kind::Other(_), _) => true,
        };
        if fits {
            Ok(value)
        } else {
            Err(format!("{value} is not {self}"))
        }
    }
}

fn text_of(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// The values that the field accepts, such as `a number or null`.
impl Field {
    /// Undoes what exports do to a value: numbers as text or with `.0`, symbols in another letter case, and an empty text
    /// for no value. Returns other values unchanged.
    #[must_use]
    pub fn understand(&self, value: Value) -> Value {
        let text = value.as_str().map(str::trim);
        let understood = match &self.kind {
            Kind::Text | Kind::Other(_) => None,
            _ if text == Some("") && self.nullable => Some(Value::Null),
            Kind::Int | Kind::Long if !value.is_i64() => text
                .and_then(|text| text.parse::<i64>().ok())
                .or_else(|| {
                    format!("{:.0}", number_in(&value).filter(|n| is_exact_integer(*n))?)
                        .parse()
                        .ok()
                })
                .map(Value::from),
            Kind::Float | Kind::Double => {
                number_in(&value).filter(|n| n.is_finite()).map(Value::from)
            }
            Kind::Boolean => text
                .and_then(|text| text.to_lowercase().parse::<bool>().ok())
                .map(Value::from),
            Kind::Enum { symbols, .. } if !symbols.iter().any(|symbol| value == *symbol) => symbols
                .iter()
                .find(|symbol| text.is_some_and(|text| symbol.eq_ignore_ascii_case(text)))
                .map(|symbol| symbol.as_str().into()),
            _ => None,
        };
        understood.unwrap_or(value)
    }
}

/// Only whole numbers below 2^53 are exact as floats.
fn is_exact_integer(number: f64) -> bool {
    number.fract() == 0.0 && number.abs() < 9e15
}

/// A number, also one that is written as a string.
fn number_in(value: &Value) -> Option<f64> {
    value
        .as_f64()
        .or_else(|| value.as_str()?.trim().parse().ok())
}

impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.kind {
            Kind::Null => return f.write_str("null"),
            Kind::Boolean => f.write_str("true or false")?,
            Kind::Int => f.write_str("a whole number of 32 bits")?,
            Kind::Long => f.write_str("a whole number")?,
            Kind::Float | Kind::Double => f.write_str("a number")?,
            Kind::Text => f.write_str("a text")?,
            Kind::Enum { symbols, .. } => write!(f, "one of {}", symbols.join(", "))?,
            Kind::Other(name) => write!(f, "of the type {name}")?,
        }
        f.write_str(if self.nullable { " or null" } else { "" })
    }
}

impl Kind {
    fn of(schema: &Value, types: &Types<'_>) -> Self {
        match schema {
            Value::Array(variants) => {
                let kinds = variants.iter().map(|variant| Self::of(variant, types));
                let mut kinds = kinds.filter(|kind| *kind != Self::Null);
                match (kinds.next(), kinds.next()) {
                    (None, _) => Self::Null,
                    (Some(kind), None) => kind,
                    _ => Self::Other("union".to_owned()),
                }
            }
            Value::Object(attributes) => match attributes.get("type").and_then(Value::as_str) {
                Some("enum") => {
                    let symbols = schema["symbols"].as_array().into_iter().flatten();
                    Self::Enum {
                        symbols: symbols
                            .filter_map(Value::as_str)
                            .map(str::to_owned)
                            .collect(),
                        has_default: attributes.contains_key("default"),
                    }
                }
                Some(name @ ("record" | "fixed" | "array" | "map")) => Self::Other(name.to_owned()),
                // A type with attributes, such as a logical type.
                _ => Self::of(&schema["type"], types),
            },
            schema => match schema.as_str().unwrap_or_default() {
                "null" => Self::Null,
                "boolean" => Self::Boolean,
                "int" => Self::Int,
                "long" => Self::Long,
                "float" => Self::Float,
                "double" => Self::Double,
                "string" => Self::Text,
                name => match types.get(without_namespace(name)) {
                    Some(definition) => Self::of(definition, types),
                    None => Self::Other(name.to_owned()),
                },
            },
        }
    }

    /// Can a field of this type be read if it was written as a `writer`?
    fn reads(&self, writer: &Self) -> bool {
        match (self, writer) {
            (Self::Long, Self::Int)
            | (Self::Float, Self::Int | Self::Long)
            | (Self::Double, Self::Int | Self::Long | Self::Float) => true,
            (
                Self::Enum {
                    symbols,
                    has_default,
                },
                Self::Enum {
                    symbols: written, ..
                },
            ) => *has_default || written.iter().all(|symbol| symbols.contains(symbol)),
            (reader, writer) => reader == writer || reader.is_open() || writer.is_open(),
        }
    }

    /// Is this a type whose values are not checked here?
    fn is_open(&self) -> bool {
        matches!(self, Self::Other(name) if name == "union" || name == "bytes")
    }
}

#[cfg(test)]
mod tests;
