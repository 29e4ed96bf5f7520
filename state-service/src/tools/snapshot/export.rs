//! The command `export`.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    fs::{self, File, TryLockError},
    io::Write,
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use common::kafka::topics::topic_id_text;
use common::{
    avro::wire,
    process::{
        config::{Validate, parse_part, program},
        output, private_files,
        time::now_ms,
    },
    schema::RULES_KEY,
};
use streams::task::stores::NamedKey;
use voting::snapshot::{ExportedPartition, ExportedRecord, Vocabulary, export_object};

use super::{
    application::{FoundApp, block_on},
    changelog::{ChangelogScan, PartitionRows},
    file::{ExportFile, ExportWriter, FORMAT, Header, Line, RowContent},
    journal,
    last_rows::LastRows,
};
use crate::tools::offline::{OfflineApp, OfflineArgs, archived_rules, kind::StateKind};

/// Write the state of an application to a file
///
/// The file has all objects, and the mutes, incidents and notifications of a scenario, as JSON lines. The instances can keep
/// running. Run the command with the settings of the service.
#[derive(Debug, Parser)]
#[command(
    override_usage = format!("{} export [OPTIONS] FILE", program()),
    after_help = format!("Example: {} export backup.jsonl", program())
)]
struct ExportConfig {
    /// The file, which is replaced once the export is complete; `-` is standard output
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    memory: MemoryArgs,
    #[command(flatten)]
    application: OfflineArgs,
}

#[derive(Debug, clap::Args)]
#[group(skip)]
pub(super) struct MemoryArgs {
    /// Memory for reading the state, in MiB; a partition that does not fit goes through a temporary file
    #[arg(long, env = "MEMORY_MB", value_name = "MIB", default_value_t = 576)]
    pub(super) memory_mb: usize,
}

impl Validate for ExportConfig {
    fn validate(&self) -> Vec<String> {
        Vec::new()
    }
}

/// Runs the command. `args` are without its name.
pub(crate) fn main<K: StateKind>(args: Vec<OsString>) -> ExitCode {
    let config: ExportConfig = parse_part(args, &K::service_command());
    config
        .application
        .run(("export", K::name()), ExitCode::FAILURE, |offline| {
            let application = FoundApp::look(offline, &config.application.kafka)?;
            application.check_scenario(K::name())?;
            let export = Export::prepare::<K>(&application, &config.memory)?;
            if config.file == Path::new("-") {
                export.write_to(&mut std::io::stdout())?;
            } else {
                if let Ok(ExportFile { header, .. }) = ExportFile::open(&config.file) {
                    ensure!(header.scenario == K::name(), "{} is a backup of {:?}, and this is {:?}: give the settings of the service, or another file", config.file.display(), header.scenario, K::name());
                }
                export.save(&config.file)?;
            }
            Ok(ExitCode::SUCCESS)
        })
}

/// The error that Kafka does not have a whole state that this program can read. Trying again does not help.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Unexportable(String);

fn unexportable(why: impl std::fmt::Display) -> Unexportable {
    Unexportable(format!("{why:#}"))
}

/// What the rows mean. Without a manifest, the rules of the command must fit the archived rule file.
fn stored_vocabulary<K: StateKind>(application: &FoundApp<'_>) -> Result<Option<Vocabulary>> {
    let FoundApp {
        offline,
        topics,
        manifest,
        ..
    } = application;
    if let Some(vocabulary) = &manifest.vocabulary {
        ensure!(
            K::votes(),
            unexportable(format!(
                "the application {} belongs to a scenario",
                offline.id
            ))
        );
        return Ok(Some(vocabulary.clone()));
    }
    if topics.partitions(&offline.names.incidents).is_some()
        && let Some(last) = archived_rules::read(offline, 0)?.pop()
    {
        ensure!(
            last.rules.file.is_none() || K::accepts(&last.rules),
            unexportable(
                "an earlier release has stored the objects with another rule file: export with that file, and import with the new one"
            )
        );
    }
    Ok(K::vocabulary())
}

/// An export that has written nothing yet.
pub(super) struct Export<'a> {
    application: &'a FoundApp<'a>,
    changelog: ChangelogScan,
    /// The states topic, unless its records follow from the objects.
    states: Option<ChangelogScan>,
    journal: Option<LastRows>,
    header: Header,
}

impl<'a> Export<'a> {
    pub(super) fn prepare<K: StateKind>(
        application: &'a FoundApp<'a>,
        memory: &MemoryArgs,
    ) -> Result<Self> {
        application.check_whole(&application.manifest)?;
        application.partitions()?;
        let (vocabulary, exported_at_ms) = (stored_vocabulary::<K>(application)?, now_ms());
        let (offline, names) = (application.offline, &application.offline.names);
        let open = |topic| ChangelogScan::open(offline, topic, memory.memory_mb);
        // The notifier must know nothing newer than the exported states.
        let journal = journal::read(application, memory)?;
        let changelog = open(&names.changelog)?;
        let has_states = application.topics.partitions(&names.states).is_some();
        let states = (!K::votes() && has_states).then(|| open(&names.states));
        let header = Header {
            format: FORMAT,
            release: common::RELEASE.to_owned(),
            application: application.offline.id.clone(),
            scenario: (application
                .manifest
                .scenario
                .as_deref()
                .unwrap_or(K::name()))
            .to_owned(),
            spelling: application.manifest.spelling.clone(),
            exported_at_ms,
            partitions: changelog.partitions().try_into()?,
            vocabulary,
        };
        let export = Self {
            application,
            changelog,
            states: states.transpose()?,
            journal,
            header,
        };
        let unfinished = application.manifest.unfinished.as_ref();
        let old = unfinished.and_then(|stored| stored.old_topics.as_ref());
        Ok(export.without_added_partitions(old.map(|old| old.partitions)))
    }

    /// Makes this stand for an earlier export of the same state.
    pub(super) fn dated(mut self, exported_at_ms: i64) -> Self {
        self.header.exported_at_ms = exported_at_ms;
        self
    }

    /// Leaves out the empty partitions that were added to the `assigned` ones.
    pub(super) fn without_added_partitions(mut self, assigned: Option<u32>) -> Self {
        let found = self.header.partitions;
        if let Some(assigned) = assigned.filter(|count| (1..found).contains(count))
            && (assigned..found).all(|added| self.changelog.is_unused(added))
        {
            self.header.partitions = assigned;
        }
        self
    }

    /// Writes a file that is complete and on the disk, or leaves the previous one.
    pub(super) fn save(self, path: &Path) -> Result<()> {
        let path = &path.canonicalize().or_else(|_| std::path::absolute(path))?;
        ensure!(
            !path.exists() || path.is_file(),
            "{} is not a regular file; `-` is standard output",
            path.display()
        );
        let partial = path.with_added_extension("partial");
        let file = private_files::open(&partial, File::options().create(true).append(true));
        let mut file = file.with_context(|| format!("cannot create {}", path.display()))?;
        ensure!(
            !matches!(file.try_lock(), Err(TryLockError::WouldBlock)),
            "another export is writing {}",
            path.display()
        );
        file.set_len(0)?;
        let saved = self.write_to(&mut file).and_then(|objects| {
            if let Ok(previous) = path.metadata() {
                file.set_permissions(private_files::restricted(&previous.permissions()))?;
            }
            file.sync_all()?;
            fs::rename(&partial, path)?;
            File::open(path.parent().unwrap_or(path))?.sync_all()?;
            Ok(objects)
        });
        let objects = saved.inspect_err(|_| drop(fs::remove_file(&partial)))?;
        output::say(format!("exported {objects} objects to {}", path.display()));
        Ok(())
    }

    /// Returns the number of objects.
    fn write_to(mut self, out: &mut dyn Write) -> Result<u64> {
        let (offline, partitions) = (self.application.offline, self.header.partitions);
        let mut lines = ExportLines {
            application: self.application,
            offline,
            out: ExportWriter::new(out),
            vocabulary: self.header.vocabulary.clone(),
            reports_id: self.application.reports_id()?,
            schema_ids: BTreeSet::new(),
            objects: 0,
        };
        lines.out.write(&Line::Header(self.header))?;
        for number in 0..partitions {
            let states = (self.states.as_mut()).filter(|all| all.partitions() > number as usize);
            let written = lines.partition(number, &mut self.changelog, states);
            written
                .with_context(|| format!("partition {number} of {}", offline.names.changelog))?;
        }
        if self
            .application
            .topics
            .partitions(&offline.names.incidents)
            .is_some()
        {
            lines.archive()?;
        }
        if let Some(journal) = &self.journal {
            lines.journal(journal)?;
        }
        // An import or a reset may have begun during the export.
        let manifest = block_on(self.application.manifests().read(&self.application.topics))?;
        self.application.check_whole(&manifest)?;
        ensure!(
            manifest.replaced_ms == self.application.manifest.replaced_ms,
            "the state was replaced during the export: run it again"
        );
        lines.out.finish()?;
        Ok(lines.objects)
    }
}

/// Writes the lines after the header.
struct ExportLines<'a> {
    application: &'a FoundApp<'a>,
    offline: &'a OfflineApp,
    out: ExportWriter<'a>,
    vocabulary: Option<Vocabulary>,
    reports_id: Option<u128>,
    /// The schemas that the file has so far.
    schema_ids: BTreeSet<u32>,
    objects: u64,
}

impl ExportLines<'_> {
    fn partition(
        &mut self,
        number: u32,
        changelog: &mut ChangelogScan,
        states: Option<&mut ChangelogScan>,
    ) -> Result<()> {
        let PartitionRows {
            objects,
            digest,
            others,
        } = changelog.last_commit(number)?;
        ensure!(
            !others.is_empty()
                || digest != 0
                || !(changelog.is_emptied(number) || self.was_used(number)?),
            unexportable("Kafka has deleted its records, so its state is lost")
        );
        let partition = ExportedPartition::of(number, &others, Some(digest), self.reports_id)
            .map_err(unexportable)?;
        ensure!(
            !partition.is_replaying(),
            unexportable(
                "it is incomplete after a reset or an import, until an instance has caught up"
            )
        );
        // A replay corrects a published value that is newer than the rows, but not an older one.
        if let Some(states) = states {
            states.await_transactions()?;
            self.published(number, states)?;
        }
        objects.visit(|key, row| {
            let line = match NamedKey::of(key) {
                Some(named) => Line::Stored {
                    object: named.object.to_owned(),
                    store: named.store.to_owned(),
                    key: String::from_utf8_lossy(named.key).into_owned(),
                    row: RowContent::of(row),
                },
                None => self.object(str::from_utf8(&key[1..]).map_err(unexportable)?, row)?,
            };
            self.out.write(&line)
        })?;
        self.out.write(&Line::Partition(Box::new(partition)))
    }

    /// Has a partition had a state, although the changelog has no row of it?
    fn was_used(&self, number: u32) -> Result<bool> {
        let (application, names) = (self.application, &self.offline.names);
        let states = application.offsets(&names.states)?;
        let has_published = states.get(number as usize).is_some_and(|all| all.end > 0);
        let id = block_on(application.manifests().topic_id(&names.changelog))?.map(topic_id_text);
        let is_replaced = id
            .zip(application.manifest.changelog_id.as_ref())
            .is_some_and(|(new, old)| new != *old);
        // A new application may have made its first commit just now. A replaced topic with records is a copy.
        let changelog = application.offsets(&names.changelog)?;
        Ok(has_published && changelog[number as usize].is_empty()
            || is_replaced && changelog.iter().all(|all| all.end == 0))
    }

    /// The line of an object. Writes the schemas that it needs.
    fn object(&mut self, id: &str, row: &[u8]) -> Result<Line> {
        self.objects += 1;
        let Some(vocabulary) = &self.vocabulary else {
            let (id, row) = (id.to_owned(), RowContent::of(row));
            return Ok(Line::Value { id, row });
        };
        let object = export_object(id, row, vocabulary)
            .map_err(unexportable)
            .with_context(|| format!("object {id:?}"))?;
        object.schema_ids().try_for_each(|id| self.schema(id))?;
        Ok(Line::Object(Box::new(object)))
    }

    fn published(&mut self, number: u32, states: &mut ChangelogScan) -> Result<()> {
        states.rows(number)?.visit(|key, value| {
            let id = str::from_utf8(key)
                .map_err(unexportable)
                .context("a key of the states topic")?
                .to_owned();
            let value = ExportedRecord::of(value)
                .map_err(unexportable)
                .with_context(|| format!("the published value of {id:?}"))?;
            self.schema(value.schema)?;
            self.out.write(&Line::Published { id, value })
        })
    }

    /// The rules and mutes in the archive are left out, because they describe the past of the reports topic.
    fn archive(&mut self) -> Result<()> {
        self.offline
            .open(&self.offline.names.incidents)?
            .read(0, |record| {
                let key = record.key.and_then(|key| String::from_utf8(key).ok());
                let value = record
                    .value
                    .and_then(|value| ExportedRecord::of(&value).ok());
                let Some((key, value)) = key.filter(|key| key != RULES_KEY).zip(value) else {
                    return Ok(());
                };
                self.schema(value.schema)?;
                self.out.write(&Line::Archived {
                    key,
                    at_ms: record.timestamp_ms,
                    value,
                })
            })
    }

    fn journal(&mut self, rows: &LastRows) -> Result<()> {
        rows.visit(|key, row| {
            if key == journal::POSITIONS {
                return Ok(());
            }
            let (key, row) = (str::from_utf8(key)?.to_owned(), RowContent::of(row));
            self.out.write(&Line::Notified { key, row })
        })
    }

    /// Writes a schema, unless the file has it.
    fn schema(&mut self, id: u32) -> Result<()> {
        if !self.schema_ids.insert(id) {
            return Ok(());
        }
        // The registry may have lost the schema, or have given its id to another one.
        if let Some(pinned) = self.application.manifest.schemas.get(&id) {
            let text = Some(pinned.text.clone());
            return self.out.write(&Line::Schema { id, text });
        }
        let found = self
            .offline
            .schema_of(&wire::header(id))?
            .inspect_err(|why| {
                output::complain(format!(
                    "records with schema {id} are exported, but cannot be read: {why}"
                ));
            });
        let text = found.ok().map(|schema| schema.text().to_owned());
        self.out.write(&Line::Schema { id, text })
    }
}
