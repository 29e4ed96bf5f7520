//! One version of some tables, and how expressions see them.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use itertools::Itertools as _;
use minijinja::{
    Value,
    value::{Enumerator, Object, Serde},
};

use super::{csv::Sheet, index::Index};
use crate::mapping::expression::TableUse;

/// Tables by their names.
#[derive(Debug)]
pub(super) struct Content {
    tables: Vec<(String, Arc<Table>)>,
    /// The rows of a CSV file, or the entries of all tables in TOML.
    pub(super) rows: usize,
}

#[derive(Debug)]
struct Table {
    rows: Rows,
    /// Each column of a CSV file is a table, but a mapping uses only a few.
    index: OnceLock<Index>,
}

#[derive(Debug)]
enum Rows {
    Entries(Vec<(Box<str>, Value)>),
    /// The keys are in this column.
    Column(Arc<Sheet>, usize),
}

/// The rows of a CSV file that have the same key.
#[derive(Debug)]
struct FoundRows(Arc<Sheet>, Vec<u32>);

impl Content {
    pub(super) fn of_toml(written: BTreeMap<String, serde_json::Value>) -> Result<Self, String> {
        let (mut tables, mut rows) = (Vec::new(), 0);
        for (name, entries) in written {
            let entries = entries_of(entries).map_err(|why| format!("table {name}: {why}"))?;
            rows += entries.len();
            tables.push((name, Table::new(Rows::Entries(entries))));
        }
        Ok(Self { tables, rows })
    }

    pub(super) fn of_csv(text: &str) -> Result<Self, String> {
        let sheet = Arc::new(Sheet::parse(text)?);
        let table_of = |column| Table::new(Rows::Column(Arc::clone(&sheet), column));
        let names = sheet.columns.iter().cloned().enumerate();
        Ok(Self {
            tables: names
                .map(|(column, name)| (name, table_of(column)))
                .collect(),
            rows: sheet.rows() as usize,
        })
    }

    pub(super) fn table(&self, name: &str) -> Option<Value> {
        let (_, table) = self.tables.iter().find(|(own, _)| own == name)?;
        Some(Value::from_dyn_object(Arc::clone(table)))
    }

    /// Makes the index that a mapping needs. Fails if its table or its column does not exist.
    pub(super) fn prepare(&self, used: &TableUse) -> Result<(), String> {
        let table = self.only(&used.table)?;
        if let (Rows::Column(..), Some(column)) = (&table.rows, &used.column) {
            self.only(column)?;
        }
        table.index();
        Ok(())
    }

    fn only(&self, name: &str) -> Result<&Table, String> {
        let named = Vec::from_iter(self.tables.iter().filter(|(own, _)| own == name));
        let names = || {
            self.tables
                .iter()
                .map(|(name, _)| format!("{name:?}"))
                .join(", ")
        };
        match (
            &named[..],
            self.tables.first().map(|(_, table)| &table.rows),
        ) {
            ([(_, table)], _) => Ok(table),
            ([], Some(Rows::Column(..))) => Err(format!(
                "there is no column {name:?}; the first row has {}",
                names()
            )),
            ([], _) => Err(format!(
                "there is no table {name}: add it to the key tables"
            )),
            _ => Err(format!("several columns have the name {name:?}")),
        }
    }
}

fn entries_of(written: serde_json::Value) -> Result<Vec<(Box<str>, Value)>, String> {
    let serde_json::Value::Object(entries) = written else {
        return Err("write it as a TOML table, with KEY = VALUE on each line".to_owned());
    };
    let entry = |(key, value): (String, serde_json::Value)| match value.is_object() {
        true => Err(format!(
            "the value of {key} is a table: put a key with dots in quotes, such as \"10.0.0.1\", and use CSV for several columns"
        )),
        false => Ok((key.into(), Serde(value).into())),
    };
    entries.into_iter().map(entry).collect()
}

impl Table {
    fn new(rows: Rows) -> Arc<Self> {
        let index = OnceLock::new();
        Arc::new(Self { rows, index })
    }

    fn length(&self) -> u32 {
        match &self.rows {
            Rows::Entries(entries) => entries.len().try_into().unwrap_or(u32::MAX),
            Rows::Column(sheet, _) => sheet.rows(),
        }
    }

    fn key(&self, row: u32) -> &str {
        match &self.rows {
            Rows::Entries(entries) => &entries[row as usize].0,
            Rows::Column(sheet, column) => sheet.cell(row, *column),
        }
    }

    fn index(&self) -> &Index {
        self.index
            .get_or_init(|| Index::new(self.length(), |row| self.key(row)))
    }
}

impl Object for Table {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let rows = self.index().rows(key.as_str()?, |row| self.key(row));
        match &self.rows {
            _ if rows.is_empty() => None,
            Rows::Entries(entries) => {
                one_or_list(rows.iter().map(|row| entries[*row as usize].1.clone()))
            }
            Rows::Column(sheet, _) => Some(Value::from_object(FoundRows(Arc::clone(sheet), rows))),
        }
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        let keys = (0..self.length()).map(|row| self.key(row)).sorted().dedup();
        Enumerator::Values(keys.map(Value::from).collect())
    }

    fn is_true(self: &Arc<Self>) -> bool {
        self.length() > 0
    }
}

impl Object for FoundRows {
    fn get_value(self: &Arc<Self>, column: &Value) -> Option<Value> {
        let Self(sheet, rows) = &**self;
        let column = sheet.column(column.as_str()?)?;
        let cells = rows.iter().map(|row| sheet.cell(*row, column));
        one_or_list(cells.filter(|cell| !cell.is_empty()).map(Value::from))
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Values(self.0.columns.iter().map(Value::from).collect())
    }

    fn is_true(self: &Arc<Self>) -> bool {
        true
    }
}

/// A list if rows with the same key have different values.
fn one_or_list(values: impl Iterator<Item = Value>) -> Option<Value> {
    let mut values = Vec::from_iter(values);
    if values.len() > 1 {
        values = values.into_iter().unique().collect();
    }
    match values.len() {
        0 | 1 => values.pop(),
        _ => Some(Value::from_object(values)),
    }
}
