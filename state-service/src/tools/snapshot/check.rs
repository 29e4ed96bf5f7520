//! Checks a whole file before anything is imported.

use std::{collections::BTreeSet, sync::Arc};

use anyhow::{Context as _, Result, bail, ensure};
use common::{
    avro::Schema,
    kafka::{LARGEST_RECORD_BYTES, partitioner::partition_of},
};
use voting::snapshot::ExportedPartition;
use xxhash_rust::xxh3::xxh3_128;

use super::{
    file::{ExportFile, FIRST_FORMAT, FileEnd, Line, RowContent},
    plan::LargestRecords,
};
use crate::tools::offline::kind::RowConverter;

/// What is known of a file without mistakes.
#[derive(Default)]
pub(super) struct CheckedFile {
    /// The id and the text of each schema.
    pub(super) schemas: Vec<(u32, String)>,
    /// By number.
    pub(super) partitions: Vec<ExportedPartition>,
    /// The hashes of the keys that the states topic must have or may have, sorted. For a scenario, these are the object ids.
    ids: Vec<u128>,
    /// The hashes of the keys of values and named rows.
    row_keys: Vec<u128>,
    objects: usize,
    /// The ids of the objects whose verdict is an alarm.
    pub(super) alarms: BTreeSet<String>,
    pub(super) end: FileEnd,
    /// An object that a service keeps on another partition than that of its id.
    pub(super) misplaced: Option<String>,
    pub(super) largest: LargestRecords,
}

fn note_size(largest: &mut usize, key: &str, value: &[u8]) {
    *largest = (key.len() + value.len()).max(*largest);
}

impl CheckedFile {
    pub(super) fn of(
        file: &ExportFile,
        converter: &mut dyn RowConverter,
        renamed: &[(String, String)],
    ) -> Result<Self> {
        let mut found = Self::default();
        found.end = file.read("checking", |line| {
            if let Line::Object(object) = &line
                && let Some(verdict) = object.verdict()
            {
                let verdict = renamed
                    .iter()
                    .rfind(|(old, _)| old == verdict)
                    .map_or(verdict, |(_, new)| new);
                found
                    .alarms
                    .extend((converter.is_alarm(verdict) == Some(true)).then(|| object.id.clone()));
            }
            found.add(line, file.header.partitions, converter)
        })?;
        file.check_sum(&found.end)?;
        if found.end.is_edited() && file.header.format == FIRST_FORMAT {
            // A tool may have rounded their hashes.
            found
                .partitions
                .iter_mut()
                .for_each(ExportedPartition::forget_last_records);
        }
        let mut row_keys = std::mem::take(&mut found.row_keys);
        row_keys.sort_unstable();
        ensure!(
            row_keys.is_sorted_by(|a, b| a < b),
            "{} has the same value or row in two lines",
            file.path.display()
        );
        ensure!(
            !found.partitions.is_empty()
                && found.partitions.len() == file.header.partitions as usize,
            "{} lacks the line of partition {}",
            file.path.display(),
            found.partitions.len()
        );
        found.ids.sort_unstable();
        let twice = found.ids.windows(2).find(|pair| pair[0] == pair[1]);
        if let Some(pair) = twice {
            file.read("checking", |line| {
                if let Line::Object(object) = line {
                    ensure!(
                        xxh3_128(object.id.as_bytes()) != pair[0],
                        "a later line has the object {} too",
                        object.id
                    );
                }
                Ok(())
            })?;
        }
        Ok(found)
    }

    fn add(&mut self, line: Line, partitions: u32, converter: &mut dyn RowConverter) -> Result<()> {
        let is_in_partition = self.partitions.len() < partitions as usize;
        let row_key = match &line {
            Line::Value { id, .. } => Some([id.as_str(), "", ""]),
            Line::Stored {
                object, store, key, ..
            } => Some([object, store, key].map(String::as_str)),
            _ => None,
        };
        let hash = |key| xxh3_128(format!("{}{key:?}", self.partitions.len()).as_bytes());
        self.row_keys.extend(row_key.map(hash));
        match line {
            Line::Schema { id, text } => {
                let schema = text.as_ref().map(|text| Schema::parse_with(id, text, &[]));
                converter
                    .schemas_mut()
                    .set(id, schema.transpose()?.map(Arc::new));
                self.schemas.extend(text.map(|text| (id, text)));
            }
            Line::Object(object) => {
                let id = object.id.clone();
                ensure!(
                    !["", ".", ".."].contains(&id.as_str()),
                    "{id:?} is not an object id"
                );
                self.objects += 1;
                let row = converter
                    .row(*object)
                    .with_context(|| format!("object {id}"))?;
                note_size(&mut self.largest.state, &id, &row);
                self.ids.push(xxh3_128(id.as_bytes()));
            }
            Line::Value { .. } | Line::Stored { .. } | Line::Published { .. }
                if !is_in_partition =>
            {
                bail!("this line must come before the line of its partition");
            }
            Line::Value { id, row } => {
                let checked = converter.check_value(&self.row(&id, &row, partitions)?);
                checked.with_context(|| format!("value {id}"))?;
                self.objects += 1;
            }
            Line::Stored { object, row, .. } => drop(self.row(&object, &row, partitions)?),
            Line::Published { id, value } => {
                note_size(
                    &mut self.largest.state,
                    &id,
                    &converter.schemas().value(&value)?,
                );
                self.ids.push(xxh3_128(id.as_bytes()));
            }
            Line::Partition(partition) => {
                let expected = self.partitions.len();
                ensure!(
                    partition.number as usize == expected,
                    "partition {expected} must come next"
                );
                self.partitions.push(*partition);
            }
            Line::Archived { key, value, .. } => {
                note_size(
                    &mut self.largest.archive,
                    &key,
                    &converter.schemas().value(&value)?,
                );
            }
            Line::Notified { key, row } => {
                note_size(&mut self.largest.journal, &key, &row.bytes()?);
            }
            Line::Header(_) | Line::End { .. } => {}
        }
        Ok(())
    }

    /// The bytes of a row that belongs to the object `id`.
    fn row(&mut self, id: &str, row: &RowContent, partitions: u32) -> Result<Vec<u8>> {
        if !id.is_empty()
            && partition_of(id.as_bytes(), partitions) as usize != self.partitions.len()
        {
            self.misplaced.get_or_insert_with(|| id.to_owned());
        }
        let row = row.bytes()?;
        ensure!(
            row.len() < LARGEST_RECORD_BYTES,
            "it is too large for a Kafka record"
        );
        note_size(&mut self.largest.state, id, &row);
        Ok(row)
    }

    pub(super) fn objects(&self) -> usize {
        self.objects
    }

    pub(super) fn keys(&self) -> usize {
        self.ids.len()
    }

    /// A number below [`Self::keys`] that stands for a key of the states topic; `None` if the file lacks it.
    pub(super) fn index_of(&self, object_id: &[u8]) -> Option<usize> {
        self.ids.binary_search(&xxh3_128(object_id)).ok()
    }
}
