//! The command `import`. `repartition` ends with the same steps.

use std::{ffi::OsString, path::PathBuf, process::ExitCode};

use anyhow::{Context as _, Result, bail, ensure};
use clap::{CommandFactory as _, Parser};
use common::{
    avro::Encoder,
    process::{
        config::{Validate, parse_part, program},
        output,
    },
    schema::STATE,
};
use engine::{
    scenario::general::Scenario,
    voting::snapshot::{ImportTarget, ObjectImporter, Vocabulary},
};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    application::{FoundApp, Replacement, TargetArgs, block_on},
    backlog,
    check::CheckedFile,
    file::ExportFile,
    load::Load,
};
use crate::{
    cli::offline::{OfflineApp, OfflineArgs, time},
    incidents::rules::RuleFlags,
    server::manifest::{Manifest, UnfinishedImport},
};

/// Give an application the state in an export file
///
/// The whole file is checked first. Its objects are converted to the rules of this command, so run it with the settings of the
/// service. All instances must be stopped. If the command is interrupted, run it again.
#[derive(Debug, Parser)]
#[command(
    override_usage = format!("{} import [OPTIONS] FILE", program()),
    after_help = format!("Example: {} import backup.jsonl", program())
)]
#[group(skip)]
struct ImportConfig<S: Scenario> {
    /// The file that `export` has written
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Discard the objects that the application has
    #[arg(long)]
    replace: bool,
    /// Skip all that the reports topic has now, instead of processing what came after the export
    #[arg(long)]
    skip_reports: bool,
    /// Only check the file; this needs no Kafka
    #[arg(long, conflicts_with = "replace")]
    check: bool,
    /// Import a verdict of the file as another one; repeatable
    #[arg(long, value_name = "OLD=NEW", value_delimiter = ',', value_parser = parse_rename)]
    rename: Vec<(String, String)>,
    /// Give each object the id that its reports would get today, unless another object has that
    #[arg(long)]
    canonical_ids: bool,
    /// Number of partitions if the application has no topics yet; default: as in the file
    #[arg(long, env = "PARTITIONS", value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    partitions: Option<u32>,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    application: OfflineArgs,
    #[command(flatten, next_help_heading = "Rules")]
    rules: RuleFlags<S>,
}

fn parse_rename(text: &str) -> Result<(String, String)> {
    let (old, new) = text.split_once('=').context("write OLD=NEW")?;
    Ok((old.trim().to_owned(), new.trim().to_owned()))
}

impl<S: Scenario> Validate for ImportConfig<S> {
    fn validate(&self) -> Vec<String> {
        S::check(&self.rules.scenario)
    }
}

/// Runs the command. `args` are without its name.
pub(crate) fn main<S: Scenario>(args: Vec<OsString>) -> ExitCode {
    let config: ImportConfig<S> = parse_part(args, &crate::config::Config::<S>::command());
    config
        .application
        .run(("import", S::name()), ExitCode::FAILURE, |offline| {
            run(&config, offline).map(|()| ExitCode::SUCCESS)
        })
}

fn run<S: Scenario>(config: &ImportConfig<S>, offline: &OfflineApp) -> Result<()> {
    let scenario = S::new(config.rules.scenario.clone());
    let mut import = Import::check(ExportFile::open(&config.file)?, &scenario, &config.rename)?;
    import.skips_reports = config.skip_reports;
    import.has_canonical_ids = config.canonical_ids;
    if config.check {
        return Ok(());
    }
    let (application, names) = (
        FoundApp::look(offline, &config.application.kafka)?,
        &offline.names,
    );
    let may_replace = config.replace || application.manifest.unfinished.is_some();
    if !may_replace
        && application.partitions().is_ok()
        && block_on(application.manifests().has_objects())?
    {
        bail!(
            "the application {} has objects: add --replace to discard them",
            offline.id
        );
    }
    let existing = [&names.states, &names.changelog]
        .into_iter()
        .find_map(|topic| application.topics.partitions(topic));
    let new = config.partitions.unwrap_or(import.file.header.partitions);
    let replacement = Replacement {
        application: &application,
        settings: &config.target,
        partitions: existing
            .unwrap_or(new.max(application.topics.partitions(&names.reports).unwrap_or(0))),
    };
    replacement.ensure_stopped()?;
    ensure!(
        !import.would_move_commands(&replacement)?,
        "the file has another number of partitions, so the commands of operators since the export cannot be repeated: import a \
         newer file, or add --skip-reports"
    );
    ensure!(
        application.manifest.unfinished.is_some() || !import.lacks_reports(&replacement)?,
        "Kafka has deleted reports from after the export, so the service cannot repeat that time: import a newer file, or add \
         --skip-reports"
    );
    let command = format!("import {}", import.file.path.display());
    import.run(&replacement, command)
}

/// The import of a file without mistakes.
pub(super) struct Import<'s, S: Scenario> {
    file: ExportFile,
    checked: CheckedFile,
    scenario: &'s S,
    importer: ObjectImporter<'s, S>,
    skips_reports: bool,
    has_canonical_ids: bool,
}

impl<'s, S: Scenario> Import<'s, S> {
    pub(super) fn check(
        file: ExportFile,
        scenario: &'s S,
        renamed: &[(String, String)],
    ) -> Result<Self> {
        let header = &file.header;
        ensure!(
            header.scenario == S::name(),
            "the file is of the scenario {:?}, and this is {:?}: give the settings of the service",
            header.scenario,
            S::name()
        );
        let mut importer = ObjectImporter::new(scenario, &header.vocabulary, renamed)?;
        let checked = CheckedFile::of(&file, &mut importer)?;
        let (objects, exported) = (checked.objects(), time(header.exported_at_ms));
        output::say(format!(
            "the file is complete and fits the rules: {objects} objects from {exported} UTC"
        ));
        Ok(Self {
            file,
            checked,
            scenario,
            importer,
            skips_reports: false,
            has_canonical_ids: false,
        })
    }

    /// Replaces the state. `command` is what finishes the import if it is interrupted.
    pub(super) fn run(mut self, replacement: &Replacement<'_>, command: String) -> Result<()> {
        let (application, offline) = (replacement.application, replacement.application.offline);
        self.register_schemas(offline)?;
        let states = Encoder::new(block_on(
            offline.registry.register(&offline.names.states, STATE),
        )?);
        let (layout, plan) = replacement.begin(UnfinishedImport {
            command,
            file: self.file.path.clone(),
            exported_at_ms: self.file.header.exported_at_ms,
        })?;
        let load = Load {
            application,
            file: &self.file,
            checked: &self.checked,
            target: self.target(replacement)?,
            scenario: self.scenario,
            importer: &self.importer,
            states,
            has_canonical_ids: self.has_canonical_ids,
            has_archive: layout.archive.map_err(output::complain).is_ok(),
        };
        load.run()
            .context("the state is incomplete, so run this command again")?;
        let vocabulary = Some(Vocabulary::of::<S>());
        replacement.finish(
            plan,
            &Manifest {
                vocabulary,
                unfinished: None,
            },
        )?;
        output::say(format!(
            "done: {} has {} objects on {} partitions. Start the instances; they read {} {}",
            offline.id,
            self.checked.objects(),
            replacement.partitions,
            offline.names.reports,
            if self.skips_reports {
                "from its present end on"
            } else if load.target.is_same_log() {
                "from the time of the export on"
            } else {
                "from its beginning"
            }
        ));
        Ok(())
    }

    /// Would the service process commands on another number of partitions than they were written for? They could then overtake
    /// reports, and a mute would reach only some of the objects.
    pub(super) fn would_move_commands(&self, replacement: &Replacement<'_>) -> Result<bool> {
        let FoundApp {
            offline, topics, ..
        } = replacement.application;
        if replacement.partitions == self.file.header.partitions
            || topics.partitions(&offline.names.reports).is_none()
        {
            return Ok(false);
        }
        let target = self.target(replacement)?;
        Ok(target.is_same_log() && backlog::has_commands(offline, &target)?)
    }

    /// Has the retention deleted records at which the service would continue?
    fn lacks_reports(&self, replacement: &Replacement<'_>) -> Result<bool> {
        let FoundApp {
            offline, topics, ..
        } = replacement.application;
        if topics.partitions(&offline.names.reports).is_none() {
            return Ok(false);
        }
        let target = self.target(replacement)?;
        Ok((0..)
            .zip(&target.first_offsets)
            .any(|(partition, first)| target.next_offset(partition) < *first))
    }

    fn target(&self, replacement: &Replacement<'_>) -> Result<ImportTarget<'_>> {
        let offline = replacement.application.offline;
        let offsets = offline.open(&offline.names.reports)?.offsets(0)?;
        Ok(ImportTarget {
            exported: &self.checked.partitions,
            partitions: replacement.partitions,
            topic_id: replacement
                .application
                .reports_id()?
                .filter(|_| !self.skips_reports),
            first_offsets: offsets
                .iter()
                .map(|all| {
                    if self.skips_reports {
                        all.end
                    } else {
                        all.start
                    }
                })
                .collect(),
        })
    }

    /// Registers the file's schemas, unless the registry has them under the same ids. Each gets a subject of its own, because
    /// the registry could refuse an old schema as the next version of a subject.
    fn register_schemas(&mut self, offline: &OfflineApp) -> Result<()> {
        for (id, text) in &self.checked.schemas {
            let subject = format!("{}.imported-{:016x}", offline.id, xxh3_64(text.as_bytes()));
            let schema = match block_on(offline.registry.resolve(*id)) {
                Ok(known) if known.text() == text => known,
                _ => block_on(offline.registry.register_as(subject, text))?,
            };
            self.importer.set_schema(*id, Some(schema));
        }
        Ok(())
    }
}
