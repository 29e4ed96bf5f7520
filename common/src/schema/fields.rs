//! The fields that a scenario adds to a state.

use std::{borrow::Cow, collections::BTreeMap, fmt};

use schemars::JsonSchema;
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{MapAccess, Visitor},
};

use super::urls::{cut_outside_logins, without_secrets};
use crate::avro::put::{self, Put};

/// Texts, numbers and booleans that a scenario adds to a state, such as the team that owns the object. They keep the order in
/// which they were added.
///
/// A state has at most 16 fields. A name is cut after 64 bytes, and a text after 200. URLs in a text lose their logins and
/// queries. A field that the scenario declares as verbatim or as a link stays as it is, up to 1,000 bytes.
///
/// ```
/// use common::schema::{FieldValue, Fields};
///
/// let fields = Fields::new().with("team", "cards").with("lost_amount", 1234.56);
/// assert_eq!(fields.get("lost_amount"), Some(&FieldValue::Number(1234.56)));
/// ```
#[derive(Debug, Clone, Default, PartialEq, JsonSchema)]
#[schemars(description = "Texts, numbers and booleans that the scenario adds to a state.")]
pub struct Fields(#[schemars(with = "BTreeMap<String, FieldValue>")] Vec<(String, FieldValue)>);

/// `with` stores no NaN.
impl Eq for Fields {}

/// The names of the [`Fields`] that messages treat in a special way.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct FieldRoles {
    /// The scenario declares these as links.
    pub links: Vec<String>,
    /// These do not describe the problem, because only reports without one have them.
    pub outvoted: Vec<String>,
}

impl FieldRoles {
    /// `None` if no field has a role.
    #[doc(hidden)]
    #[must_use]
    pub fn new(links: &[&str], outvoted: Vec<String>) -> Option<Self> {
        (!links.is_empty() || !outvoted.is_empty()).then(|| Self {
            links: links.iter().map(ToString::to_string).collect(),
            outvoted,
        })
    }
}

impl Put for FieldRoles {
    fn put(&self, out: &mut Vec<u8>) {
        self.links.put(out);
        self.outvoted.put(out);
    }
}

/// The value of one of the [`Fields`].
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
#[serde(untagged)]
#[non_exhaustive]
pub enum FieldValue {
    /// A `string` in Avro.
    Text(String),
    /// A `long` in Avro.
    Integer(i64),
    /// A `double` in Avro.
    Number(f64),
    /// A `boolean` in Avro.
    Boolean(bool),
}

const MAX_NAME_BYTES: usize = 64;
const MAX_TEXT_BYTES: usize = 200;
const MAX_KEPT_BYTES: usize = 1_000;

impl Fields {
    /// Maximum number of fields.
    pub const MAX: usize = 16;

    /// No fields.
    #[must_use]
    pub const fn new() -> Self {
        Self(Vec::new())
    }

    /// Adds a field, or replaces the one with this name. A 17th field is left out, and so is a number that is infinite or NaN.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl Into<FieldValue>) -> Self {
        let name = &name[..name.floor_char_boundary(MAX_NAME_BYTES)];
        let mut value = value.into();
        match &mut value {
            FieldValue::Text(text) => text.truncate(cut_outside_logins(text, MAX_KEPT_BYTES).len()),
            FieldValue::Number(number) if !number.is_finite() => return self,
            _ => {}
        }
        match self.0.iter().position(|(own, _)| own == name) {
            Some(index) => self.0[index].1 = value,
            None if self.0.len() < Self::MAX => self.0.push((name.to_owned(), value)),
            None => {}
        }
        self
    }

    /// The fields as a state has them. Texts are cleaned and cut, unless their field `is_kept`.
    #[doc(hidden)]
    #[must_use]
    pub fn published(mut self, is_kept: impl Fn(&str) -> bool) -> Self {
        for (name, value) in &mut self.0 {
            if let FieldValue::Text(text) = value
                && !is_kept(name)
            {
                if let Cow::Owned(clean) = without_secrets(text) {
                    *text = clean;
                }
                text.truncate(text.floor_char_boundary(MAX_TEXT_BYTES));
            }
        }
        self
    }

    /// The URL in the field with this name, if it is a whole one that a browser can open safely.
    #[doc(hidden)]
    #[must_use]
    pub fn url(&self, name: &str) -> Option<&str> {
        let FieldValue::Text(text) = self.get(name)? else {
            return None;
        };
        let is_web = text.starts_with("https://") || text.starts_with("http://");
        let is_one_word = !text.contains(|c: char| c.is_whitespace() || c.is_control());
        (is_web && is_one_word && text.len() < MAX_KEPT_BYTES).then_some(text)
    }

    /// The value of the field with this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&FieldValue> {
        self.iter()
            .find(|(own, _)| *own == name)
            .map(|(_, value)| value)
    }

    /// The names and the values.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &FieldValue)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value))
    }

    /// Are there no fields?
    #[must_use]
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Estimated size in memory, in bytes.
    #[doc(hidden)]
    #[must_use]
    pub fn bytes(&self) -> usize {
        let texts = self.iter().map(|(name, value)| match value {
            FieldValue::Text(text) => name.len() + text.len(),
            _ => name.len(),
        });
        size_of_val(&self.0[..]) + texts.sum::<usize>()
    }
}

impl From<String> for FieldValue {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<&str> for FieldValue {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<&String> for FieldValue {
    fn from(text: &String) -> Self {
        Self::Text(text.clone())
    }
}

impl From<i64> for FieldValue {
    fn from(number: i64) -> Self {
        Self::Integer(number)
    }
}

impl From<i32> for FieldValue {
    fn from(number: i32) -> Self {
        Self::Integer(number.into())
    }
}

impl From<u32> for FieldValue {
    fn from(number: u32) -> Self {
        Self::Integer(number.into())
    }
}

impl From<usize> for FieldValue {
    fn from(count: usize) -> Self {
        Self::Integer(count.try_into().unwrap_or(i64::MAX))
    }
}

impl From<f64> for FieldValue {
    /// Keeps 15 significant digits, so that a sum of amounts is 3600.3 and not 3600.2999999999997.
    fn from(number: f64) -> Self {
        let rounded = format!("{number:.14e}").parse().unwrap_or(number);
        // An empty sum of floats is -0.0, which would be shown with its sign.
        Self::Number(rounded + 0.0)
    }
}

impl From<bool> for FieldValue {
    fn from(value: bool) -> Self {
        Self::Boolean(value)
    }
}

impl fmt::Display for FieldValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => text.fmt(f),
            Self::Integer(number) => number.fmt(f),
            Self::Number(number) => number.fmt(f),
            Self::Boolean(value) => value.fmt(f),
        }
    }
}

/// Writes a map. The branches of its values are in the order of `schemas/state.avsc`.
impl Put for Fields {
    fn put(&self, out: &mut Vec<u8>) {
        if !self.is_empty() {
            put::length(out, self.0.len());
        }
        for (name, value) in self.iter() {
            name.put(out);
            match value {
                FieldValue::Text(text) => {
                    put::long(out, 0);
                    text.put(out);
                }
                FieldValue::Integer(number) => {
                    put::long(out, 1);
                    number.put(out);
                }
                FieldValue::Number(number) => {
                    put::long(out, 2);
                    number.put(out);
                }
                FieldValue::Boolean(value) => {
                    put::long(out, 3);
                    value.put(out);
                }
            }
        }
        put::length(out, 0);
    }
}

impl Serialize for Fields {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

impl<'de> Deserialize<'de> for Fields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(FieldsVisitor)
    }
}

struct FieldsVisitor;

impl<'de> Visitor<'de> for FieldsVisitor {
    type Value = Fields;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map of texts, numbers and booleans")
    }

    /// Values of other types are left out, so that a later release can add types.
    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Fields, A::Error> {
        let mut fields = Fields::new();
        while let Some((name, value)) = map.next_entry::<String, serde_json::Value>()? {
            if let Some(value) = FieldValue::of_json(value) {
                fields = fields.with(&name, value);
            }
        }
        Ok(fields)
    }
}

impl FieldValue {
    fn of_json(json: serde_json::Value) -> Option<Self> {
        match json {
            serde_json::Value::String(text) => Some(Self::Text(text)),
            serde_json::Value::Bool(value) => Some(Self::Boolean(value)),
            other => other
                .as_i64()
                .map(Self::Integer)
                .or(other.as_f64().map(Self::Number)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;
    use crate::avro::{Encoder, Schema, wire};

    #[test]
    fn fields_are_bounded() {
        let long = "ä".repeat(300);
        let mut fields = Fields::new().with(&long, &long).with("rate", f64::NAN);
        for number in 0..20 {
            fields = fields.with(&format!("n{number}"), number);
        }
        let fields = fields.with("n0", true).published(|_| false);
        assert_eq!(fields.iter().count(), Fields::MAX);
        assert_eq!(
            fields.get(&long[..MAX_NAME_BYTES]),
            Some(&long[..MAX_TEXT_BYTES].into())
        );
        assert_eq!(fields.get("rate"), None);
        assert_eq!(fields.get("n0"), Some(&true.into()));
    }

    #[test]
    fn a_sum_of_amounts_has_no_noise() {
        for (amounts, expected) in [
            (&[1200.1; 3][..], "3600.3"),
            (&[0.1, 0.2], "0.3"),
            (&[], "0"),
        ] {
            let sum: f64 = amounts.iter().sum();
            assert_eq!(FieldValue::from(sum).to_string(), expected);
        }
    }

    #[test]
    fn avro_and_json_keep_the_types_and_the_order() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        struct Record {
            fields: Option<Fields>,
        }
        let fields = Fields::new()
            .with("team", "cards")
            .with("regions", 2)
            .with("amount", 3.0)
            .with("is_new", false);
        let text = serde_json::to_string(&fields).unwrap();
        assert_eq!(
            text,
            r#"{"team":"cards","regions":2,"amount":3.0,"is_new":false}"#
        );
        assert_eq!(serde_json::from_str::<Fields>(&text).unwrap(), fields);

        let state: serde_json::Value = serde_json::from_str(crate::schema::STATE).unwrap();
        let mut all = state["fields"].as_array().unwrap().iter();
        let field = all.find(|field| field["name"] == "fields").unwrap();
        let schema = json!({"type": "record", "name": "Record", "fields": [field]});
        let schema = Arc::new(Schema::parse(1, &schema.to_string()).unwrap());
        let record = Record {
            fields: Some(fields),
        };
        let mut datum = Vec::new();
        record.fields.put(&mut datum);
        let encoded = Encoder::new(Arc::clone(&schema)).encode(&record).unwrap();
        assert_eq!(datum, encoded[wire::HEADER_LEN..]);
        assert_eq!(schema.read(&datum), Ok(record));
    }
}
