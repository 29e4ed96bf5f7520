//! Names what a reset cannot build again, because its records are not replayed.

use anyhow::Result;
use common::process::text::printable;
use streams::{store::OBJECT, task::stores::NamedKey};
use voting::snapshot::{Vocabulary, export_object};

use super::{application::FoundApp, changelog::ChangelogScan, export::MemoryArgs};

/// Maximum number of objects that one line names.
const MAX_NAMED: usize = 10;

/// The number of objects of one kind, and some of their names.
#[derive(Default)]
pub(super) struct ObjectList {
    count: u64,
    names: Vec<String>,
}

impl ObjectList {
    pub(super) fn add(&mut self, name: &str) {
        self.count += 1;
        if self.names.len() < MAX_NAMED {
            self.names.push(printable(name).to_string());
        }
    }

    pub(super) fn line(&self, what: &str) -> Option<String> {
        let more = if self.count > MAX_NAMED as u64 {
            ", ..."
        } else {
            ""
        };
        (self.count > 0)
            .then(|| format!("{what}: {} ({}{more})", self.count, self.names.join(", ")))
    }
}

/// One line for each kind of loss. `first_ms` has, for each partition that lacks records, the time of its first remaining one.
/// A service that does not vote has no `vocabulary`.
pub(super) fn describe(
    application: &FoundApp<'_>,
    first_ms: &[Option<i64>],
    vocabulary: Option<&Vocabulary>,
    memory: &MemoryArgs,
) -> Result<Vec<String>> {
    let offline = application.offline;
    let mut changelog = ChangelogScan::open(offline, &offline.names.changelog, memory.memory_mb)?;
    let [mut incidents, mut removed, mut weakened, mut values] = <[ObjectList; 4]>::default();
    for (partition, first_ms) in (0..).zip(first_ms).take(changelog.partitions()) {
        let Some(first_ms) = *first_ms else { continue };
        changelog.rows(partition)?.visit(|key, row| {
            let Some(id) = key
                .strip_prefix(&[OBJECT])
                .filter(|_| NamedKey::of(key).is_none())
            else {
                return Ok(());
            };
            let id = String::from_utf8_lossy(id);
            let Some(object) = vocabulary.and_then(|names| export_object(&id, row, names).ok())
            else {
                values.add(&id);
                return Ok(());
            };
            let list = match object.has_only_votes_before(first_ms) {
                true if object.has_incident() => &mut incidents,
                true => &mut removed,
                false if object.counts_votes_before(first_ms) => &mut weakened,
                false => return Ok(()),
            };
            list.add(&format!("{id} {}", object.verdict().unwrap_or_default()));
            Ok(())
        })?;
    }
    let lines = [
        incidents.line("objects that are deleted, which ends their open incident"),
        removed.line("objects without an incident that are deleted"),
        weakened.line("objects that lose votes which still count"),
        values.line("values that lose the effects of those records"),
    ];
    Ok(lines.into_iter().flatten().collect())
}
