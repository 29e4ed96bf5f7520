//! Converts the rows of a changelog to the lines of an export file, and back. This code is pure.
//!
//! `docs/reference/export.md` describes the lines. Their field names must never change.

mod export;
mod import;
mod object;
mod partition;

pub use super::scenario::vocabulary::Vocabulary;
pub use export::export_object;
pub use import::{FileSchemas, ObjectImporter};
pub use object::{ExportedObject, ExportedRecord};
pub use partition::{ExportedPartition, ImportTarget};
