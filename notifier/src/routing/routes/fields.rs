//! The key `fields` of a route, which selects objects by the fields of their states.

use std::collections::BTreeMap;

use common::schema::{Fields, field_filter::FieldFilter};

/// For each field that the route names, the alternatives. All fields must match.
#[derive(Debug, Clone, Default)]
pub(super) struct FieldSelector(BTreeMap<String, Vec<FieldFilter>>);

impl FieldSelector {
    /// Reads a table such as `{ team = ["shop", "data"], is_public = true }`.
    pub(super) fn parse(table: &toml::Table) -> Result<Self, String> {
        if table.is_empty() {
            return Err("the table is empty: remove the key, or write { team = \"shop\" }".into());
        }
        let mut selector = Self::default();
        for (name, values) in table {
            selector.0.insert(name.clone(), alternatives(name, values)?);
        }
        Ok(selector)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    pub(super) fn matches(&self, fields: &Fields) -> bool {
        let mut wanted = self.0.values();
        wanted.all(|alternatives| alternatives.iter().any(|filter| filter.matches(fields)))
    }

    /// The part of `fields` that the selector looks at.
    pub(super) fn relevant_part(&self, fields: &Fields) -> Fields {
        let relevant = fields.iter().filter(|(name, _)| self.0.contains_key(*name));
        relevant.fold(Fields::new(), |all, (name, value)| {
            all.with(name, value.clone())
        })
    }
}

fn alternatives(name: &str, values: &toml::Value) -> Result<Vec<FieldFilter>, String> {
    let values = match values {
        toml::Value::Array(values) => &values[..],
        value => std::slice::from_ref(value),
    };
    if values.is_empty() {
        return Err(format!("{name} is empty, so nothing matches: add a value"));
    }
    values.iter().map(|value| filter(name, value)).collect()
}

fn filter(name: &str, value: &toml::Value) -> Result<FieldFilter, String> {
    let value = match value {
        toml::Value::String(text) => text.clone(),
        toml::Value::Integer(number) => number.to_string(),
        toml::Value::Float(number) => number.to_string(),
        toml::Value::Boolean(value) => value.to_string(),
        _ => {
            return Err(format!(
                "{name}: write a text, a number, a boolean, or a list of them"
            ));
        }
    };
    let name = name.to_owned();
    Ok(FieldFilter { name, value })
}
