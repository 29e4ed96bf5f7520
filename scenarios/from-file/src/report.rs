//! The reports of a scenario whose fields are known only at run time.

use std::{borrow::Cow, fmt};

use engine::schema::{FieldValue, Verdict as _, number::label};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{self, DeserializeSeed, IgnoredAny, VariantAccess as _, Visitor},
};
use serde_json::Value;

use crate::shape::{Level, Role, shape};

/// A whole report, for the API and for tests. Make one from JSON, with `serde_json::from_value`.
#[derive(Debug, Clone, PartialEq)]
pub struct Report(Vec<Value>);

impl Serialize for Report {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(shape().field_names.iter().zip(&self.0))
    }
}

impl<'de> Deserialize<'de> for Report {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_struct("Report", &shape().field_names, Whole)
    }
}

/// Reads a field with this role.
impl<'de> DeserializeSeed<'de> for Role {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Value, D::Error> {
        Ok(match self {
            Self::Object | Self::Agent => String::deserialize(from)?.into(),
            Self::Verdict => Level::deserialize(from)?.name().into(),
            Self::Time | Self::Sequence => i64::deserialize(from)?.into(),
            Self::Value => f64::deserialize(from)?.into(),
            Self::Measurement | Self::Number => Option::<f64>::deserialize(from)?.into(),
            Self::Kind | Self::Text => Option::<String>::deserialize(from)?.into(),
            Self::Boolean => Option::<bool>::deserialize(from)?.into(),
        })
    }
}

struct Whole;

impl<'de> Visitor<'de> for Whole {
    type Value = Report;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a report")
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, mut fields: A) -> Result<Report, A::Error> {
        let field = |role: &Role| Ok(fields.next_element_seed(*role)?.unwrap_or_default());
        shape()
            .roles
            .iter()
            .map(field)
            .collect::<Result<_, _>>()
            .map(Report)
    }

    fn visit_map<A: de::MapAccess<'de>>(self, mut map: A) -> Result<Report, A::Error> {
        let (names, roles) = (&shape().field_names, &shape().roles);
        let mut values = vec![Value::Null; names.len()];
        while let Some(name) = map.next_key::<String>()? {
            let Some(place) = names.iter().position(|known| *known == name) else {
                map.next_value::<IgnoredAny>()?;
                continue;
            };
            values[place] = map.next_value_seed(roles[place])?;
        }
        for (place, value) in values
            .iter_mut()
            .enumerate()
            .filter(|(_, value)| value.is_null())
        {
            match roles[place] {
                Role::Object | Role::Agent | Role::Verdict | Role::Time | Role::Value => {
                    return Err(de::Error::missing_field(names[place]));
                }
                Role::Sequence => *value = 0.into(),
                _ => {}
            }
        }
        Ok(Report(values))
    }
}

/// A report in the form that the rules need. The texts are borrowed from the record.
#[derive(Debug, Default)]
pub struct Read<'r> {
    pub(crate) object_id: &'r str,
    pub(crate) agent_id: &'r str,
    pub(crate) verdict: Level,
    pub(crate) observed_at_ms: i64,
    pub(crate) sequence: i64,
    pub(crate) measured: Option<f64>,
    pub(crate) kind: Option<&'r str>,
    /// The other fields that have a value, each with its place in the report.
    plain_fields: Vec<(usize, PlainValue<'r>)>,
}

/// The value of a field.
#[derive(Debug, Clone, Copy)]
enum PlainValue<'r> {
    Number(f64),
    Text(&'r str),
    Boolean(bool),
}

impl<'r> Read<'r> {
    /// The value of a plain field, for a state. An empty text counts as missing. A whole number becomes an integer, so that a
    /// message shows a port as `443` and not as `443.0`.
    pub(crate) fn field(&self, name: &str) -> Option<FieldValue> {
        let mut fields = self.plain_fields.iter();
        let (_, value) = fields.find(|(place, _)| shape().field_names[*place] == name)?;
        match *value {
            PlainValue::Text("") => None,
            PlainValue::Text(text) => Some(text.into()),
            PlainValue::Boolean(value) => Some(value.into()),
            PlainValue::Number(real) if !real.is_finite() => None,
            PlainValue::Number(real) => {
                let whole = real.to_string().parse().map(FieldValue::Integer);
                Some(whole.unwrap_or_else(|_| real.into()))
            }
        }
    }

    /// The value of the field at this place, if a rule can count it.
    fn value(&self, place: usize) -> Option<PlainValue<'r>> {
        match shape().roles[place] {
            Role::Agent => Some(PlainValue::Text(self.agent_id)),
            Role::Kind => self.kind.map(PlainValue::Text),
            Role::Measurement => self.measured.map(PlainValue::Number),
            _ => Some(self.plain_fields.iter().find(|(own, _)| *own == place)?.1),
        }
    }

    pub(crate) fn number(&self, place: usize) -> Option<f64> {
        match self.value(place)? {
            PlainValue::Number(number) => Some(number),
            _ => None,
        }
    }

    /// An empty text counts as missing.
    pub(crate) fn text(&self, place: usize) -> Option<&'r str> {
        match self.value(place)? {
            PlainValue::Text(text) if !text.is_empty() => Some(text),
            _ => None,
        }
    }

    pub(crate) fn value_as_text(&self, place: usize) -> Option<Cow<'r, str>> {
        match self.value(place)? {
            PlainValue::Text(_) => self.text(place).map(Cow::Borrowed),
            PlainValue::Number(number) => Some(label(number).into()),
            PlainValue::Boolean(value) => Some(value.to_string().into()),
        }
    }

    #[inline]
    fn add_plain(&mut self, place: usize, value: Option<PlainValue<'r>>) {
        if let Some(value) = value {
            self.plain_fields.push((place, value));
        }
    }
}

impl<'de> Deserialize<'de> for Read<'de> {
    #[inline]
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        // With the names of all fields, the Avro decoder passes the values in their order, without names.
        from.deserialize_struct("Report", &shape().field_names, Borrowed)
    }
}

struct Borrowed;

impl<'de> Visitor<'de> for Borrowed {
    type Value = Read<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a report")
    }

    #[inline]
    fn visit_seq<A: de::SeqAccess<'de>>(self, mut fields: A) -> Result<Read<'de>, A::Error> {
        let mut read = Read::default();
        for (place, role) in shape().roles.iter().enumerate() {
            match role {
                Role::Object => read.object_id = fields.next_element()?.unwrap_or_default(),
                Role::Agent => read.agent_id = fields.next_element()?.unwrap_or_default(),
                Role::Verdict => read.verdict = fields.next_element()?.unwrap_or_default(),
                Role::Time => read.observed_at_ms = fields.next_element()?.unwrap_or_default(),
                Role::Sequence => read.sequence = fields.next_element()?.unwrap_or_default(),
                Role::Value | Role::Measurement => read.measured = fields.next_element()?.flatten(),
                Role::Kind => read.kind = fields.next_element()?.flatten(),
                Role::Number => {
                    let number = fields.next_element()?.flatten();
                    read.add_plain(place, number.map(PlainValue::Number));
                }
                Role::Text => {
                    let text = fields.next_element()?.flatten();
                    read.add_plain(place, text.map(PlainValue::Text));
                }
                Role::Boolean => {
                    let value = fields.next_element()?.flatten();
                    read.add_plain(place, value.map(PlainValue::Boolean));
                }
            }
        }
        Ok(read)
    }
}

impl<'de> Deserialize<'de> for Level {
    #[inline]
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_enum("Verdict", &shape().verdict_names, Symbol)
    }
}

/// Reads a verdict by its place, as Avro has it, or by its name.
struct Symbol;

impl<'de> DeserializeSeed<'de> for Symbol {
    type Value = Level;

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Level, D::Error> {
        from.deserialize_identifier(self)
    }
}

impl<'de> Visitor<'de> for Symbol {
    type Value = Level;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "one of {}", shape().verdict_names.join(", "))
    }

    #[inline]
    fn visit_enum<A: de::EnumAccess<'de>>(self, symbol: A) -> Result<Level, A::Error> {
        let (level, rest) = symbol.variant_seed(self)?;
        rest.unit_variant().map(|()| level)
    }

    #[inline]
    fn visit_u64<E: de::Error>(self, place: u64) -> Result<Level, E> {
        let level = usize::try_from(place)
            .ok()
            .and_then(|at| Level::all().get(at));
        level
            .copied()
            .ok_or_else(|| E::invalid_value(de::Unexpected::Unsigned(place), &self))
    }

    fn visit_str<E: de::Error>(self, name: &str) -> Result<Level, E> {
        Level::named(name).ok_or_else(|| E::unknown_variant(name, &shape().verdict_names))
    }
}
