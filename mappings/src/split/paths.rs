//! The parts of a JSON value that a mapping reads. The parser skips the rest, which is most of a sensor's record.

use std::fmt;

use serde::{
    Deserializer,
    de::{DeserializeSeed, Error as _, IgnoredAny, MapAccess, Visitor},
};
use serde_json::value::RawValue;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadPaths {
    All,
    /// Of an object, only these fields. Any other value is read whole.
    Fields(Vec<(String, Self)>),
}

impl ReadPaths {
    pub(crate) const NONE: Self = Self::Fields(Vec::new());

    /// Adds the whole value at this path.
    pub(crate) fn add(&mut self, path: &[String]) {
        let Some((name, rest)) = path.split_first() else {
            *self = Self::All;
            return;
        };
        let Self::Fields(fields) = self else {
            return;
        };
        let known = fields.iter().position(|(known, _)| known == name);
        let index = known.unwrap_or_else(|| {
            fields.push((name.clone(), Self::NONE));
            fields.len() - 1
        });
        fields[index].1.add(rest);
    }

    /// What is read of the field with this name; `None` if nothing is.
    #[inline]
    pub(super) fn of_field(&self, name: &str) -> Option<&Self> {
        let Self::Fields(fields) = self else {
            return Some(self);
        };
        let field = fields.iter().find(|(known, _)| known == name);
        field.map(|(_, paths)| paths)
    }

    /// Appends these parts of `json` to `out`, as JSON. Fails unless `json` is a single object.
    pub fn extract(&self, json: &str, out: &mut Vec<u8>) -> serde_json::Result<()> {
        let Self::Fields(wanted) = self else {
            return Err(serde_json::Error::custom("there is nothing to leave out"));
        };
        let mut parser = serde_json::Deserializer::from_str(json);
        parser.deserialize_map(Extractor { wanted, out })?;
        parser.end()
    }
}

type Field = (String, ReadPaths);

struct Extractor<'e> {
    wanted: &'e [Field],
    out: &'e mut Vec<u8>,
}

impl Extractor<'_> {
    fn add(&mut self, (name, paths): &Field, value: &str) -> serde_json::Result<()> {
        serde_json::to_writer(&mut *self.out, name)?;
        self.out.push(b':');
        match paths {
            ReadPaths::Fields(_) if value.starts_with('{') => paths.extract(value, self.out)?,
            _ => self.out.extend_from_slice(value.as_bytes()),
        }
        self.out.push(b',');
        Ok(())
    }
}

impl<'de> Visitor<'de> for Extractor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<(), A::Error> {
        self.out.push(b'{');
        while let Some(field) = map.next_key_seed(FieldIn(self.wanted))? {
            match field {
                Some(field) => {
                    let value = map.next_value::<&RawValue>()?;
                    self.add(field, value.get()).map_err(A::Error::custom)?;
                }
                None => _ = map.next_value::<IgnoredAny>()?,
            }
        }
        self.out.pop_if(|last| *last == b',');
        self.out.push(b'}');
        Ok(())
    }
}

/// Reads a key, and finds the field with that name.
struct FieldIn<'f>(&'f [Field]);

impl<'f> Visitor<'_> for FieldIn<'f> {
    type Value = Option<&'f Field>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a key")
    }

    #[inline]
    fn visit_str<E>(self, key: &str) -> Result<Self::Value, E> {
        Ok(self.0.iter().find(|(name, _)| name == key))
    }
}

impl<'de, 'f> DeserializeSeed<'de> for FieldIn<'f> {
    type Value = Option<&'f Field>;

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Self::Value, D::Error> {
        from.deserialize_str(self)
    }
}
