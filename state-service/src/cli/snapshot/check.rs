//! Checks a whole file before anything is imported.

use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use common::avro::Schema;
use engine::{
    scenario::general::Scenario,
    voting::snapshot::{ExportedPartition, ObjectImporter},
};
use xxhash_rust::xxh3::xxh3_128;

use super::file::{ExportFile, Line};

/// What is known of a file without mistakes.
#[derive(Default)]
pub(super) struct CheckedFile {
    /// The id and the text of each schema.
    pub(super) schemas: Vec<(u32, String)>,
    /// By number.
    pub(super) partitions: Vec<ExportedPartition>,
    /// The hashes of the object ids, sorted.
    ids: Vec<u128>,
}

impl CheckedFile {
    pub(super) fn of<S: Scenario>(
        file: &ExportFile,
        importer: &mut ObjectImporter<'_, S>,
    ) -> Result<Self> {
        let mut found = Self::default();
        file.read("checking", |line| found.add(line, importer))?;
        ensure!(
            !found.partitions.is_empty()
                && found.partitions.len() == file.header.partitions as usize,
            "{} lacks the line of partition {}",
            file.path.display(),
            found.partitions.len()
        );
        found.ids.sort_unstable();
        if let Some(pair) = found.ids.windows(2).find(|pair| pair[0] == pair[1]) {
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

    fn add<S: Scenario>(&mut self, line: Line, importer: &mut ObjectImporter<'_, S>) -> Result<()> {
        match line {
            Line::Schema { id, text } => {
                let schema = text.as_ref().map(|text| Schema::parse_with(id, text, &[]));
                importer.set_schema(id, schema.transpose()?.map(Arc::new));
                self.schemas.extend(text.map(|text| (id, text)));
            }
            Line::Object(object) => {
                let id = object.id.clone();
                ensure!(
                    !["", ".", ".."].contains(&id.as_str()),
                    "{id:?} is not an object id"
                );
                importer
                    .row(*object)
                    .with_context(|| format!("object {id}"))?;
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
            Line::Archived { value, .. } => drop(importer.value(&value)?),
            Line::Header(_) | Line::End { .. } => {}
        }
        Ok(())
    }

    pub(super) fn objects(&self) -> usize {
        self.ids.len()
    }

    /// A number below [`Self::objects`] that stands for an object; `None` if the file lacks it.
    pub(super) fn index_of(&self, object_id: &[u8]) -> Option<usize> {
        self.ids.binary_search(&xxh3_128(object_id)).ok()
    }
}
