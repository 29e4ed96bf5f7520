//! The fields of one report in JSON, and their conversion into the report type of a scenario.

use std::{borrow::Cow, fmt};

use common::schema::urls;
use serde::{
    Deserializer as _,
    de::{DeserializeOwned, Error as _, MapAccess, Visitor, value::MapDeserializer},
};
use serde_json::{Map, Value};

/// Reports with more fields than this are parsed into a map, because the search for a repeated name takes quadratic time.
const FEW: usize = 32;

/// The fields of a report, each name once. For a few fields, a list with borrowed names is much faster than a map.
#[derive(Debug, Clone, Default)]
pub struct Fields<'j>(Vec<(Cow<'j, str>, Value)>);

impl<'j> Fields<'j> {
    /// Parses an object with a few fields. Returns `None` for any other text, and if a name is repeated or has escapes.
    pub fn of_plain(json: &'j str) -> Option<Self> {
        let mut parser = serde_json::Deserializer::from_str(json);
        let fields = parser.deserialize_map(PlainObject).ok()?;
        parser.end().is_ok().then_some(fields)
    }

    /// The names must differ.
    pub(crate) fn of_distinct(fields: impl Iterator<Item = (&'static str, Value)>) -> Self {
        /// Enough for the report of an event.
        const USUAL: usize = 14;
        let mut all = Vec::with_capacity(USUAL);
        all.extend(fields.map(|(name, value)| (name.into(), value)));
        Self(all)
    }

    /// A JSON array of names with their values, or nothing if there are no fields.
    pub(crate) fn to_pairs(&self) -> String {
        if self.0.is_empty() {
            return String::new();
        }
        serde_json::to_string(&self.0).unwrap_or_default()
    }

    /// Reads the result of [`Self::to_pairs`].
    pub(crate) fn from_pairs(json: &str) -> Option<Self> {
        if json.is_empty() {
            return Some(Self::default());
        }
        serde_json::from_str(json).ok().map(Self)
    }

    pub(crate) fn set(&mut self, name: impl Into<Cow<'j, str>>, value: impl Into<Value>) {
        let name = name.into();
        match self.0.iter_mut().find(|(given, _)| *given == name) {
            Some((_, known)) => *known = value.into(),
            None => self.0.push((name, value.into())),
        }
    }

    pub(crate) fn set_all(&mut self, others: Self) {
        for (name, value) in others.0 {
            self.set(name, value);
        }
    }

    /// The value of the field with this name.
    pub fn get(&self, name: &str) -> Option<&Value> {
        let found = self.0.iter().find(|(given, _)| given == name);
        found.map(|(_, value)| value)
    }

    /// Adds a field unless it is there. Returns `true` if it was added.
    pub fn add_missing(&mut self, name: &'static str, value: impl Into<Value>) -> bool {
        let is_missing = self.get(name).is_none();
        if is_missing {
            self.0.push((name.into(), value.into()));
        }
        is_missing
    }

    /// [Removes the secrets](urls::without_secrets) of URLs from each field, unless it `is_kept`.
    pub fn remove_secrets(&mut self, is_kept: impl Fn(&str) -> bool) {
        for (name, value) in &mut self.0 {
            let is_clean =
                matches!(value, Value::String(text) if !urls::may_have_secrets(text.as_bytes()));
            if !is_clean && !value.is_number() && !is_kept(name) {
                change_texts(value, urls::without_secrets);
            }
        }
    }

    /// Moves the fields with these names into a `T`, if there are any and none needs a conversion. That is much faster than
    /// [`Self::take_any`].
    pub fn take_plain<T: DeserializeOwned>(&mut self, names: &[&str]) -> Option<T> {
        let named = self.0.iter().filter(|(name, _)| names.contains(&&**name));
        let mut named = named.map(|(name, value)| (&**name, value)).peekable();
        named.peek()?;
        let taken = T::deserialize(MapDeserializer::new(named)).ok()?;
        self.0.retain(|(name, _)| !names.contains(&&**name));
        Some(taken)
    }

    /// Lets `take` remove fields, if any field has one of these names.
    pub fn take_any<T>(
        &mut self,
        names: &[&str],
        take: impl FnOnce(&mut Map<String, Value>) -> T,
    ) -> Option<T> {
        names.iter().find_map(|name| self.get(name))?;
        let mut map = Self(std::mem::take(&mut self.0)).into();
        let taken = take(&mut map);
        *self = map.into();
        Some(taken)
    }

    /// Converts the fields into a report. Refuses unknown fields that the client has sent: if `observed_at_ms` were
    /// misspelt, an old report would count as a new one. `is_given` says whether the client has sent a field.
    pub fn read<R: DeserializeOwned>(
        mut self,
        is_given: impl Fn(&str) -> bool,
    ) -> Result<R, String> {
        for (_, value) in &mut self.0 {
            without_point_zero(value);
        }
        let mut unknown = Vec::new();
        let fields = MapDeserializer::new(self.0.iter().map(|(name, value)| (&**name, value)));
        let report = serde_ignored::deserialize(fields, |path| unknown.push(path.to_string()))
            .or_else(|_| {
                // This way is slow, but it names the wrong field, and it also reads types that wrap a struct.
                let fields = Value::Object(self.into());
                serde_path_to_error::deserialize(serde_ignored::Deserializer::new(
                    fields,
                    &mut |path: serde_ignored::Path<'_>| unknown.push(path.to_string()),
                ))
            });
        let report = report.map_err(|error| error.to_string())?;
        match unknown
            .iter()
            .find(|path| is_given(path.split('.').next().unwrap_or(path)))
        {
            Some(name) => Err(format!("unknown field `{name}`")),
            None => Ok(report),
        }
    }
}

impl From<Map<String, Value>> for Fields<'_> {
    fn from(map: Map<String, Value>) -> Self {
        let fields = map.into_iter().map(|(name, value)| (name.into(), value));
        Self(fields.collect())
    }
}

impl From<Fields<'_>> for Map<String, Value> {
    fn from(fields: Fields<'_>) -> Self {
        let fields = fields.0.into_iter();
        fields.map(|(name, value)| (name.into(), value)).collect()
    }
}

struct PlainObject;

impl<'j> Visitor<'j> for PlainObject {
    type Value = Fields<'j>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'j>>(self, mut map: A) -> Result<Fields<'j>, A::Error> {
        let mut fields = Fields(Vec::with_capacity(8));
        while let Some((name, value)) = map.next_entry::<&str, Value>()? {
            if fields.0.len() == FEW || fields.get(name).is_some() {
                return Err(A::Error::custom("not a plain object"));
            }
            fields.0.push((name.into(), value));
        }
        Ok(fields)
    }
}

/// Applies `change`, which borrows a text that stays as it is, to all texts in a value.
pub fn change_texts(value: &mut Value, change: fn(&str) -> Cow<'_, str>) {
    match value {
        Value::String(text) => {
            if let Cow::Owned(changed) = change(text) {
                *text = changed;
            }
        }
        Value::Array(items) => items.iter_mut().for_each(|item| change_texts(item, change)),
        Value::Object(fields) => fields
            .values_mut()
            .for_each(|field| change_texts(field, change)),
        _ => {}
    }
}

/// Makes integers of numbers such as `17.0`, which some languages write for all numbers.
fn without_point_zero(value: &mut Value) {
    match value {
        Value::Number(number) if number.is_f64() => {
            let range = i64::MIN as f64..i64::MAX as f64;
            if let Some(whole) = number
                .as_f64()
                .filter(|n| n.fract() == 0.0 && range.contains(n))
            {
                #[allow(clippy::cast_possible_truncation, reason = "it is whole and in range")]
                let whole = whole as i64;
                *value = whole.into();
            }
        }
        Value::Array(items) => items.iter_mut().for_each(without_point_zero),
        Value::Object(fields) => fields.values_mut().for_each(without_point_zero),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Deserialize)]
    struct Report {
        sequence: i64,
        rate: f64,
    }

    fn read<R: DeserializeOwned>(json: &str) -> Result<R, String> {
        Fields::of_plain(json).unwrap().read(|_| true)
    }

    #[test]
    fn whole_numbers_may_have_a_point_and_a_wrong_field_is_named() {
        let sequence = 1_769_860_800_000;
        let rate = 9.0;
        assert_eq!(
            read(r#"{"sequence": 1.7698608e12, "rate": 9.0}"#),
            Ok(Report { sequence, rate })
        );
        let wrong = read::<Report>(r#"{"sequence": 1.5, "rate": 9}"#).unwrap_err();
        assert!(wrong.starts_with("sequence: invalid type"), "{wrong}");
    }

    #[test]
    fn a_report_type_may_wrap_a_struct() {
        #[derive(Debug, PartialEq, Deserialize)]
        struct Wrapper(Report);
        let sequence = 1;
        let rate = 9.0;
        assert_eq!(
            read(r#"{"sequence": 1, "rate": 9}"#),
            Ok(Wrapper(Report { sequence, rate }))
        );
        let wrong = read::<Wrapper>(r#"{"sequence": 1, "rate": 9, "other": 0}"#).unwrap_err();
        assert!(wrong.starts_with("unknown field"), "{wrong}");
    }

    #[test]
    fn only_plain_objects_are_parsed_and_give_what_a_map_gives() {
        let many = Vec::from_iter((0..=FEW).map(|number| format!(r#""f{number}": 0"#)));
        let many = format!("{{{}}}", many.join(","));
        for (json, is_plain) in [
            (r#" {"a": "\u00e9", "b": {"c": [1.5]}} "#, true),
            ("{}", true),
            (r#"{"a": 1, "a": 2}"#, false),
            (r#"{"\u0061": 1}"#, false),
            (&many, false),
            ("{} {}", false),
            ("[]", false),
        ] {
            let expected = is_plain.then(|| serde_json::from_str(json).unwrap());
            assert_eq!(Fields::of_plain(json).map(Map::from), expected, "{json}");
        }
    }
}
