//! Reads a file with tables once for all mappings, and again when it changes. A bad version leaves the last good one in force.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use common::process::{
    config::parse_toml,
    text,
    watched_file::{FileChange, WatchedFile},
};
use minijinja::Value;
use parking_lot::{Mutex, RwLock};
use schemars::JsonSchema;
use serde::Serialize;

use super::content::Content;
use crate::mapping::expression::{TableUse, fingerprint};

/// Maximum size of a file, in MiB.
const MAX_FILE_MIB: u64 = 256;
/// Somebody may delete this many rows by hand, however few the file has.
const FEW_ROWS: usize = 20;

/// The files with the tables of a service's mappings.
#[derive(Debug, Clone, Default)]
pub struct TableFiles(Arc<Mutex<Vec<Arc<TableFile>>>>);

/// The version of a file with lookup tables that an instance uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct TableStatus {
    /// The path of the file.
    pub file: String,
    /// A hash of its text.
    pub version: String,
    /// The rows of a CSV file, or the entries of all tables in TOML.
    pub rows: usize,
    /// What is wrong with the latest version of the file, if anything.
    pub error: Option<String>,
}

#[derive(Debug)]
pub(super) struct TableFile {
    path: PathBuf,
    watched: Mutex<WatchedFile>,
    /// What each later version must have.
    uses: Mutex<Vec<TableUse>>,
    current: RwLock<Version>,
    error: Mutex<Option<String>>,
}

#[derive(Debug)]
struct Version {
    content: Content,
    hash: String,
    ends_with_line_break: bool,
}

impl TableFiles {
    pub(super) fn open(&self, path: &Path) -> Result<Arc<TableFile>, String> {
        let path = std::path::absolute(path).map_err(|error| error.to_string())?;
        let mut all = self.0.lock();
        if let Some(known) = all.iter().find(|known| known.path == path) {
            return Ok(Arc::clone(known));
        }
        let watched = WatchedFile::new(&path);
        let first = Version::read(&path)?;
        let file = Arc::new(TableFile {
            // There is no better version, and the other mappings should still work.
            error: first.check_has_rows().err().into(),
            watched: watched.into(),
            current: first.into(),
            path,
            uses: Mutex::default(),
        });
        all.push(Arc::clone(&file));
        Ok(file)
    }

    /// The version of each file.
    pub fn statuses(&self) -> Vec<TableStatus> {
        self.0.lock().iter().map(|file| file.status()).collect()
    }

    /// Reads the files that have changed, and have stayed the same since the previous call. Returns each status that is new.
    pub fn refresh(&self) -> Vec<TableStatus> {
        let all = self.0.lock().clone();
        all.iter().filter_map(|file| file.refresh()).collect()
    }
}

impl TableFile {
    pub(super) fn table(&self, name: &str) -> Option<Value> {
        self.current.read().content.table(name)
    }

    /// Fails unless the file has what a mapping uses.
    pub(super) fn require(&self, used: &TableUse) -> Result<(), String> {
        let prepared = self.current.read().content.prepare(used);
        prepared.map_err(|why| format!("tables: {}: {why}", self.path.display()))?;
        self.uses.lock().push(used.clone());
        Ok(())
    }

    fn status(&self) -> TableStatus {
        let current = self.current.read();
        TableStatus {
            file: self.path.display().to_string(),
            version: current.hash.clone(),
            rows: current.content.rows,
            error: self.error.lock().clone(),
        }
    }

    fn refresh(&self) -> Option<TableStatus> {
        let change = self.watched.lock().settled_change()?;
        let before = self.status();
        let next = self.next_version(change);
        // Lookups must not wait until the old version is freed.
        let old = next.map(|next| std::mem::replace(&mut *self.current.write(), next));
        *self.error.lock() = old.err();
        Some(self.status()).filter(|status| *status != before)
    }

    fn next_version(&self, change: FileChange) -> Result<Version, String> {
        let next = Version::read(&self.path)?;
        next.check_has_rows()?;
        next.check_is_whole(&self.current.read(), change)?;
        let uses = self.uses.lock();
        uses.iter()
            .try_for_each(|used| next.content.prepare(used))?;
        Ok(next)
    }
}

impl Version {
    fn read(path: &Path) -> Result<Self, String> {
        if std::fs::metadata(path).is_ok_and(|file| file.len() > MAX_FILE_MIB << 20) {
            return Err(format!("the file has more than {MAX_FILE_MIB} MiB"));
        }
        let text = text::read(path).map_err(|error| error.to_string())?;
        let has_ending = |ending| {
            path.extension()
                .is_some_and(|own| own.eq_ignore_ascii_case(ending))
        };
        let is_csv = has_ending("csv") || has_ending("tsv");
        Ok(Self {
            content: match is_csv {
                true => Content::of_csv(&text)?,
                false => Content::of_toml(parse_toml(&text)?)?,
            },
            hash: fingerprint(&text),
            // A line of TOML that was cut has a syntax error, unless it ends with a number.
            ends_with_line_break: is_csv && text.ends_with(['\n', '\r']),
        })
    }

    fn check_has_rows(&self) -> Result<(), String> {
        match self.content.rows {
            0 => Err("it has no rows".to_owned()),
            _ => Ok(()),
        }
    }

    /// The first half of a table is a valid table, so only the `previous` version shows that an export has broken off.
    fn check_is_whole(&self, previous: &Self, change: FileChange) -> Result<(), String> {
        const ADVICE: &str = "so it may be half-written. If it is complete, write it under another name, and rename that";
        let (rows, before) = (self.content.rows, previous.content.rows);
        match change {
            FileChange::Overwritten if before.saturating_sub(rows) > FEW_ROWS.max(before / 4) => {
                Err(format!("it has {rows} rows instead of {before}, {ADVICE}"))
            }
            FileChange::Overwritten
                if previous.ends_with_line_break && !self.ends_with_line_break =>
            {
                Err(format!("its last line has no line break, {ADVICE}"))
            }
            _ => Ok(()),
        }
    }
}
