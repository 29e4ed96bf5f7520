//! The key `tables` of a mapping: lookup tables, such as the name of the host with each address.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use minijinja::value::Object;
use serde_json::Value;

pub use self::files::{TableFiles, TableStatus};
use self::{content::Content, files::TableFile};
use super::{expression::TableUse, selectors::as_list};

mod content;
mod csv;
mod files;
mod index;

/// The tables of one mapping. This is the value of the variable `tables` in expressions.
#[derive(Debug)]
enum Tables {
    Inline(Content),
    Files(Vec<Arc<TableFile>>),
}

/// `written` has the tables, or the names of files, which are relative to `folder`. Fails unless they have all that the mapping `uses`.
pub(super) fn read(
    written: Value,
    folder: &Path,
    uses: &[TableUse],
    files: &TableFiles,
) -> Result<minijinja::Value, String> {
    let tables = match written {
        Value::Null => Tables::Inline(Content::of_toml(BTreeMap::new())?),
        Value::Object(tables) => Tables::Inline(Content::of_toml(tables.into_iter().collect())?),
        names => Tables::Files(open_all(as_list(&names), folder, files)?),
    };
    uses.iter().try_for_each(|used| tables.require(used))?;
    Ok(minijinja::Value::from_object(tables))
}

fn open_all(
    names: &[Value],
    folder: &Path,
    files: &TableFiles,
) -> Result<Vec<Arc<TableFile>>, String> {
    let open = |name: &Value| {
        let name = name
            .as_str()
            .ok_or("tables: write [tables.NAME], the name of a file, or a list of such names")?;
        let path = folder.join(name);
        files
            .open(&path)
            .map_err(|why| format!("tables: {}: {why}", path.display()))
    };
    names.iter().map(open).collect()
}

impl Tables {
    fn require(&self, used: &TableUse) -> Result<(), String> {
        let files = match self {
            Self::Inline(content) => return content.prepare(used),
            Self::Files(files) => files,
        };
        let owners = Vec::from_iter(
            files
                .iter()
                .filter(|file| file.table(&used.table).is_some()),
        );
        match (&owners[..], &files[..]) {
            (&[file], _) | (_, [file]) => file.require(used),
            ([], _) => Err(format!(
                "there is no table {} in any file of the key tables",
                used.table
            )),
            _ => Err(format!(
                "several files have a table {}: rename one",
                used.table
            )),
        }
    }
}

impl Object for Tables {
    fn get_value(self: &Arc<Self>, name: &minijinja::Value) -> Option<minijinja::Value> {
        let name = name.as_str()?;
        match &**self {
            Self::Inline(content) => content.table(name),
            Self::Files(files) => files.iter().find_map(|file| file.table(name)),
        }
    }
}

#[cfg(test)]
mod tests;
