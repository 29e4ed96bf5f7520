//! The key `tables` of a mapping: lookup tables, such as the name of the host with each address.

use std::{
    borrow::Cow,
    collections::{BTreeMap, HashMap},
    net::IpAddr,
    path::Path,
    sync::Arc,
};

use common::process::{config::parse_toml, text};
use minijinja::value::{Enumerator, Object, Serde};
use serde_json::Value;

type WrittenTables = BTreeMap<String, Value>;

/// The value of the variable `tables` in expressions.
#[derive(Debug, Default)]
pub(crate) struct Tables {
    pub(super) variable: minijinja::Value,
    /// The text of their own file, if they have one.
    pub(super) file_text: String,
}

impl Tables {
    /// `written` has the tables, or the name of a file that has them. That name is relative to `folder`.
    pub(super) fn read(written: Value, folder: &Path) -> Result<Self, String> {
        match written {
            Value::Null => Ok(Self::default()),
            Value::Object(tables) => Self::of(tables.into_iter().collect(), String::new()),
            Value::String(name) => {
                let path = folder.join(name);
                Self::of_file(&path).map_err(|why| format!("tables: {}: {why}", path.display()))
            }
            _ => Err("tables: write [tables.NAME], or the name of a file".to_owned()),
        }
    }

    fn of_file(path: &Path) -> Result<Self, String> {
        let text = text::read(path).map_err(|error| error.to_string())?;
        Self::of(parse_toml(&text)?, text)
    }

    fn of(written: WrittenTables, file_text: String) -> Result<Self, String> {
        let mut tables = BTreeMap::new();
        for (name, entries) in written {
            let table = Table::of(&entries).map_err(|why| format!("table {name}: {why}"))?;
            tables.insert(name, minijinja::Value::from_object(table));
        }
        Ok(Self {
            variable: minijinja::Value::from_object(tables),
            file_text,
        })
    }

    pub(super) fn has(&self, name: &str) -> bool {
        let table = self.variable.get_attr(name);
        table.is_ok_and(|table| !table.is_undefined())
    }
}

/// Keys are [`normalised`].
#[derive(Debug)]
struct Table(HashMap<String, minijinja::Value>);

impl Table {
    fn of(written: &Value) -> Result<Self, String> {
        let entries = written.as_object();
        let entries = entries.ok_or("write it as a TOML table, with KEY = VALUE on each line")?;
        let mut table = HashMap::new();
        for (key, value) in entries {
            if value.is_object() {
                return Err(format!(
                    "the value of {key} is a table: put a key with dots in quotes, such as \"10.0.0.1\""
                ));
            }
            table.insert(normalised(key).into_owned(), Serde(value).into());
        }
        Ok(Self(table))
    }
}

impl Object for Table {
    /// The keys of TOML are texts, so a number finds its digits.
    fn get_value(self: &Arc<Self>, key: &minijinja::Value) -> Option<minijinja::Value> {
        match key.as_str() {
            Some(text) => self.get_value_by_str(text),
            None => self.get_value_by_str(&key.is_number().then(|| key.to_string())?),
        }
    }

    fn get_value_by_str(self: &Arc<Self>, key: &str) -> Option<minijinja::Value> {
        self.0.get(&*normalised(key)).cloned()
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        let mut keys = Vec::from_iter(self.0.keys());
        keys.sort();
        Enumerator::Values(keys.into_iter().map(|key| key.as_str().into()).collect())
    }
}

/// An IPv6 address has many spellings. Suricata, for example, writes all its zeros.
fn normalised(key: &str) -> Cow<'_, str> {
    match key.contains(':').then(|| key.parse::<IpAddr>()) {
        Some(Ok(address)) => address.to_canonical().to_string().into(),
        _ => key.into(),
    }
}
