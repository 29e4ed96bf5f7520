//! The command `export`.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs::{self, File, TryLockError},
    io::Write,
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context as _, Result, ensure};
use clap::{CommandFactory as _, Parser};
use common::{
    avro::wire,
    process::{
        config::{Validate, parse_part, program},
        output,
        time::now_ms,
    },
    schema::RULES_KEY,
};
use engine::{
    runtime::store::{OBJECT, digest},
    scenario::general::Scenario,
    voting::snapshot::{ExportedPartition, ExportedRecord, Vocabulary, export_object},
};

use super::{
    application::FoundApp,
    changelog::ChangelogScan,
    file::{ExportWriter, FORMAT, Header, Line},
};
use crate::{
    cli::{
        archived_rules,
        offline::{OfflineApp, OfflineArgs},
    },
    incidents::rules::RuleFlags,
};

/// Write the state of an application to a file
///
/// The file has all objects, the mutes and the archive of incidents, as lines of JSON. The instances can go on running. Run the
/// command with the settings of the service.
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
    /// Memory for the export, in MiB; with less, it reads a large partition more often
    #[arg(long, env = "MEMORY_MB", value_name = "MIB", default_value_t = 576)]
    memory_mb: usize,
}

impl Validate for ExportConfig {
    fn validate(&self) -> Vec<String> {
        Vec::new()
    }
}

/// Runs the command. `args` are without its name.
pub(crate) fn main<S: Scenario>(args: Vec<OsString>) -> ExitCode {
    let config: ExportConfig = parse_part(args, &crate::config::Config::<S>::command());
    config
        .application
        .run(("export", S::name()), ExitCode::FAILURE, |offline| {
            let application = FoundApp::look(offline, &config.application.kafka)?;
            let export = Export::prepare::<S>(&application, &config.memory)?;
            if config.file == Path::new("-") {
                export.write_to(&mut std::io::stdout())?;
            } else {
                export.save(&config.file)?;
            }
            Ok(ExitCode::SUCCESS)
        })
}

/// What the rows mean. Releases before 0.5 wrote no manifest, so the rules of the command must then fit the archived rule file.
fn stored_vocabulary<S: Scenario>(application: &FoundApp<'_>) -> Result<Vocabulary> {
    let FoundApp {
        offline,
        topics,
        manifest,
        ..
    } = application;
    if let Some(vocabulary) = &manifest.vocabulary {
        return Ok(vocabulary.clone());
    }
    if topics.partitions(&offline.names.incidents).is_some()
        && let Some(last) = archived_rules::read(offline, 0)?.pop()
    {
        ensure!(
            !archived_rules::has_file(&last.flags) || RuleFlags::<S>::of(&last.flags).is_ok(),
            "an earlier release has stored the objects with another rule file: export with that file, and import with the new one"
        );
    }
    Ok(Vocabulary::of::<S>())
}

/// An export whose end in the changelog is fixed.
pub(super) struct Export<'a> {
    application: &'a FoundApp<'a>,
    changelog: ChangelogScan,
    header: Header,
}

impl<'a> Export<'a> {
    pub(super) fn prepare<S: Scenario>(
        application: &'a FoundApp<'a>,
        memory: &MemoryArgs,
    ) -> Result<Self> {
        application.manifest.check_complete()?;
        application.partitions()?;
        let (vocabulary, exported_at_ms) = (stored_vocabulary::<S>(application)?, now_ms());
        let changelog = ChangelogScan::open(application.offline, memory.memory_mb)?;
        let header = Header {
            format: FORMAT,
            release: common::RELEASE.to_owned(),
            application: application.offline.id.clone(),
            scenario: S::name().to_owned(),
            exported_at_ms,
            partitions: changelog.partitions().try_into()?,
            vocabulary,
        };
        Ok(Self {
            application,
            changelog,
            header,
        })
    }

    /// Writes a file that is complete and on the disk, or leaves the previous one.
    pub(super) fn save(self, path: &Path) -> Result<()> {
        let path = &path.canonicalize().or_else(|_| std::path::absolute(path))?;
        ensure!(
            !path.exists() || path.is_file(),
            "{} is not a regular file; `-` is standard output",
            path.display()
        );
        let mut partial = path.clone().into_os_string();
        partial.push(".partial");
        let file = File::options().create(true).append(true).open(&partial);
        let mut file = file.with_context(|| format!("cannot create {}", path.display()))?;
        ensure!(
            !matches!(file.try_lock(), Err(TryLockError::WouldBlock)),
            "another export is writing {}",
            path.display()
        );
        file.set_len(0)?;
        let saved = self.write_to(&mut file).and_then(|objects| {
            if let Ok(previous) = path.metadata() {
                file.set_permissions(previous.permissions())?;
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
            offline,
            out: ExportWriter::new(out),
            vocabulary: self.header.vocabulary.clone(),
            reports_id: self.application.reports_id()?,
            schema_ids: BTreeSet::new(),
            objects: 0,
        };
        lines.out.write(&Line::Header(self.header))?;
        for number in 0..partitions {
            let written = lines.partition(number, &mut self.changelog);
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
        lines.out.finish()?;
        Ok(lines.objects)
    }
}

/// Writes the lines after the header.
struct ExportLines<'a> {
    offline: &'a OfflineApp,
    out: ExportWriter<'a>,
    vocabulary: Vocabulary,
    reports_id: Option<u128>,
    /// The schemas that the file has so far.
    schema_ids: BTreeSet<u32>,
    objects: u64,
}

impl ExportLines<'_> {
    fn partition(&mut self, number: u32, changelog: &mut ChangelogScan) -> Result<()> {
        let (mut others, mut sum, mut last_object) = (Vec::new(), 0_u64, 0);
        changelog.rows(number, |offset, key, row| {
            let Some(id) = key.strip_prefix(&[OBJECT]) else {
                others.push((offset, key.to_vec(), row.to_vec()));
                return Ok(());
            };
            let id = str::from_utf8(id)?;
            let object = export_object(id, row, &self.vocabulary)
                .with_context(|| format!("object {id:?}"))?;
            (sum, last_object) = (
                sum.wrapping_add(digest::of_row(key, row)),
                offset.max(last_object),
            );
            self.objects += 1;
            object.schema_ids().try_for_each(|id| self.schema(id))?;
            self.out.write(&Line::Object(Box::new(object)))
        })?;
        others.retain(|(offset, key, _)| {
            !ExportedPartition::is_outdated_clock(key, *offset, last_object)
        });
        let rows = BTreeMap::from_iter(others.into_iter().map(|(_, key, row)| (key, row)));
        let partition = ExportedPartition::of(number, &rows, sum, self.reports_id)?;
        self.out.write(&Line::Partition(Box::new(partition)))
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

    /// Writes a schema, unless the file has it.
    fn schema(&mut self, id: u32) -> Result<()> {
        if !self.schema_ids.insert(id) {
            return Ok(());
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
