//! Checks a whole file before anything is imported.

use std::sync::Arc;

use anyhow::{Context as _, Result, bail, ensure};
use common::{
    avro::Schema,
    kafka::{LARGEST_RECORD_BYTES, partitioner::partition_of},
};
use engine::voting::snapshot::ExportedPartition;
use xxhash_rust::xxh3::xxh3_128;

use super::file::{ExportFile, Line, RowContent};
use crate::cli::kind::RowConverter;

/// What is known of a file without mistakes.
#[derive(Default)]
pub(super) struct CheckedFile {
    /// The id and the text of each schema.
    pub(super) schemas: Vec<(u32, String)>,
    /// By number.
    pub(super) partitions: Vec<ExportedPartition>,
    /// The hashes of the keys that the states topic must have or may have, sorted. For a scenario, these are the object ids.
    ids: Vec<u128>,
    objects: usize,
    pub(super) has_journal: bool,
    /// An object that a service keeps on another partition than that of its id.
    pub(super) misplaced: Option<String>,
}

impl CheckedFile {
    pub(super) fn of(file: &ExportFile, converter: &mut dyn RowConverter) -> Result<Self> {
        let mut found = Self::default();
        file.read("checking", |line| {
            found.add(line, file.header.partitions, converter)
        })?;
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
                converter
                    .row(*object)
                    .with_context(|| format!("object {id}"))?;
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
                converter.schemas().value(&value)?;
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
            Line::Archived { value, .. } => drop(converter.schemas().value(&value)?),
            Line::Notified { row, .. } => self.has_journal |= row.bytes().map(|_| true)?,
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
