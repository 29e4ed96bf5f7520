//! The command `import`. `repartition` ends with the same steps.

use std::{ffi::OsString, path::PathBuf, process::ExitCode};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Parser;
use common::{
    avro::Encoder,
    process::{
        config::{Validate, parse_part, program},
        output,
    },
    schema::STATE,
};
use engine::voting::snapshot::{ImportTarget, Vocabulary};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    application::{FoundApp, Replacement, TargetArgs, block_on},
    backlog,
    check::CheckedFile,
    export::MemoryArgs,
    file::ExportFile,
    journal,
    load::Load,
    previous,
};
use crate::{
    cli::{
        kind::{RowConverter, StateKind},
        offline::{OfflineApp, OfflineArgs, time},
    },
    server::manifest::{Manifest, PreviousState, ReplayStart, UnfinishedImport, hex},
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
struct ImportConfig<K: StateKind> {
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
    memory: MemoryArgs,
    #[command(flatten)]
    application: OfflineArgs,
    #[command(flatten, next_help_heading = "Rules")]
    rules: K,
}

fn parse_rename(text: &str) -> Result<(String, String)> {
    let (old, new) = text.split_once('=').context("write OLD=NEW")?;
    Ok((old.trim().to_owned(), new.trim().to_owned()))
}

impl<K: StateKind> Validate for ImportConfig<K> {
    fn validate(&self) -> Vec<String> {
        self.rules.mistakes()
    }
}

/// Runs the command. `args` are without its name.
pub(crate) fn main<K: StateKind>(args: Vec<OsString>) -> ExitCode {
    let config: ImportConfig<K> = parse_part(args, &K::service_command());
    config
        .application
        .run(("import", K::name()), ExitCode::FAILURE, |offline| {
            run(&config, offline).map(|()| ExitCode::SUCCESS)
        })
}

fn run<K: StateKind>(config: &ImportConfig<K>, offline: &OfflineApp) -> Result<()> {
    let mut import = Import::check(
        ExportFile::open(&config.file)?,
        &config.rules,
        &config.rename,
    )?;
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
        has_incidents: K::votes(),
    };
    replacement.ensure_stopped()?;
    import.check_placement(&replacement)?;
    let previous = import.replayed_state(&replacement)?;
    let has_other_partitions = replacement.partitions != import.file.header.partitions;
    ensure!(
        !(has_other_partitions && previous.is_some() || import.would_reorder(&replacement)?),
        "the file has another number of partitions, so the time since the export cannot be repeated: import a newer file, or add \
         --skip-reports"
    );
    ensure!(
        application.manifest.unfinished.is_some() || !import.lacks_reports(&replacement)?,
        "Kafka has deleted reports from after the export, so the service cannot repeat that time: import a newer file, or add \
         --skip-reports"
    );
    let command = format!("import {}", import.file.path.display());
    import.run(
        &replacement,
        command,
        previous.map(|state| (state, &config.memory)),
    )
}

/// The import of a file without mistakes.
pub(super) struct Import {
    file: ExportFile,
    checked: CheckedFile,
    converter: Box<dyn RowConverter>,
    vocabulary: Option<Vocabulary>,
    skips_reports: bool,
    has_canonical_ids: bool,
}

impl Import {
    pub(super) fn check<K: StateKind>(
        file: ExportFile,
        rules: &K,
        renamed: &[(String, String)],
    ) -> Result<Self> {
        let header = &file.header;
        ensure!(
            header.scenario == K::name(),
            "the file is of the scenario {:?}, and this is {:?}: give the settings of the service",
            header.scenario,
            K::name()
        );
        let mut converter = rules.converter(header.vocabulary.as_ref(), renamed)?;
        let checked = CheckedFile::of(&file, &mut *converter)?;
        let (objects, exported) = (checked.objects(), time(header.exported_at_ms));
        output::say(format!(
            "the file is complete and fits the rules: {objects} objects from {exported} UTC"
        ));
        Ok(Self {
            file,
            checked,
            converter,
            vocabulary: K::vocabulary(),
            skips_reports: false,
            has_canonical_ids: false,
        })
    }

    /// Replaces the state. `command` is what finishes the import if it is interrupted. With `replayed`, the service publishes
    /// nothing until it has come as far as that state.
    pub(super) fn run(
        mut self,
        replacement: &Replacement<'_>,
        command: String,
        replayed: Option<(PreviousState, &MemoryArgs)>,
    ) -> Result<()> {
        let (application, offline) = (replacement.application, replacement.application.offline);
        self.register_schemas(offline)?;
        let register = |_| block_on(offline.registry.register(&offline.names.states, STATE));
        let states = self.vocabulary.as_ref().map(register).transpose()?;
        let (previous, memory) = replayed.unzip();
        let (layout, plan) = replacement.begin(UnfinishedImport {
            command,
            file: Some(self.file.path.clone()),
            exported_at_ms: self.file.header.exported_at_ms,
            previous: previous.clone().unwrap_or_default(),
        })?;
        let mut target = self.target(replacement)?;
        target.replays = previous.map(|state| state.ends).unwrap_or_default();
        let replication = replacement.settings.replication_factor;
        let load = Load {
            has_journal: self.checked.has_journal
                && !target.is_same_log()
                && journal::prepare(application, replication)?,
            application,
            file: &self.file,
            checked: &self.checked,
            target,
            converter: &*self.converter,
            states: states.map(Encoder::new),
            replay_memory: memory,
            has_canonical_ids: self.has_canonical_ids,
            has_archive: self.vocabulary.is_some()
                && layout.archive.map_err(output::complain).is_ok(),
        };
        load.run()
            .context("the state is incomplete, so run this command again")?;
        let manifest = Manifest {
            vocabulary: self.vocabulary.clone(),
            replay_from: self.replay_start(replacement, &load.target)?,
            // A repartition keeps the ids. An import has changed them to those of the registry.
            schemas: offline.registry.pinned(),
            ..Manifest::default()
        };
        replacement.finish(plan, &manifest)?;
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

    /// Where a later reset must begin. Earlier records were skipped, are in another log, or are on the partitions that their keys had then.
    fn replay_start(
        &self,
        replacement: &Replacement<'_>,
        target: &ImportTarget<'_>,
    ) -> Result<Option<ReplayStart>> {
        let has_same_partitions = replacement.partitions == self.file.header.partitions;
        if !self.skips_reports && has_same_partitions && target.is_same_log() {
            return Ok(replacement.application.manifest.replay_from.clone());
        }
        Ok(Some(ReplayStart {
            topic_id: hex(replacement.application.reports_id()?),
            offsets: (0..target.partitions)
                .map(|at| target.next_offset(at))
                .collect(),
        }))
    }

    /// The state that is replaced, if it has processed records that the file does not include.
    fn replayed_state(&self, replacement: &Replacement<'_>) -> Result<Option<PreviousState>> {
        let target = self.target(replacement)?;
        if self.skips_reports || !target.is_same_log() {
            return Ok(None);
        }
        let state = previous::find(replacement)?;
        let mut ends = (0..).zip(&state.ends);
        let is_ahead = ends.any(|(partition, end)| end.next_offset > target.next_offset(partition));
        Ok(is_ahead.then_some(state))
    }

    /// Fails if a row would move away from the records that change it.
    pub(super) fn check_placement(&self, replacement: &Replacement<'_>) -> Result<()> {
        match &self.checked.misplaced {
            Some(id) if replacement.partitions != self.file.header.partitions => bail!(
                "the service has stored {id:?} while it processed another key, so its state needs {} partitions: keep such rows in a named store",
                self.file.header.partitions
            ),
            _ => Ok(()),
        }
    }

    /// Would the service process records on another number of partitions than they were written for, although their order
    /// matters? They could then overtake each other, and a mute would reach only some of the objects.
    pub(super) fn would_reorder(&self, replacement: &Replacement<'_>) -> Result<bool> {
        let FoundApp {
            offline, topics, ..
        } = replacement.application;
        if replacement.partitions == self.file.header.partitions
            || topics.partitions(&offline.names.reports).is_none()
        {
            return Ok(false);
        }
        let target = self.target(replacement)?;
        Ok(target.is_same_log()
            && backlog::has_ordered_records(offline, &target, self.vocabulary.is_some())?)
    }

    /// Has the retention deleted records at which the service would continue?
    fn lacks_reports(&self, replacement: &Replacement<'_>) -> Result<bool> {
        let target = self.target(replacement)?;
        Ok((0..)
            .zip(&target.first_offsets)
            .any(|(partition, first)| target.next_offset(partition) < *first))
    }

    fn target(&self, replacement: &Replacement<'_>) -> Result<ImportTarget<'_>> {
        let offsets = replacement.report_offsets()?;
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
            replays: Vec::new(),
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
            self.converter.schemas_mut().set(*id, Some(schema));
        }
        Ok(())
    }
}
