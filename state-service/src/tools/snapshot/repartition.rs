//! The command `repartition`: an export, and an import on more partitions.

use std::{
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Result, ensure};
use clap::Parser;
use common::process::{
    config::{Validate, parse_part, program},
    output,
};

use super::{
    application::{FoundApp, TargetArgs},
    copies,
    export::{Export, MemoryArgs},
    file::ExportFile,
    import::Import,
    plan::{ReplacementRequest, plan},
    replacement::Replacement,
};
use crate::{
    server::replacement::{ImportOptions, ReplacementPlan, UnfinishedReplacement},
    tools::offline::{OfflineArgs, kind::StateKind},
};

/// Spread the state of an application over more partitions
///
/// All instances must be stopped; the agents of a scenario can keep writing to Kafka. Run the command with the settings of the
/// service. If it is interrupted, run it again. Without --execute, nothing is changed.
#[derive(Debug, Parser)]
#[command(
    override_usage = format!("{} repartition [OPTIONS] --to N", program()),
    after_help = format!("Example: {} repartition --to 32 --execute", program())
)]
#[group(skip)]
struct RepartitionConfig<K: StateKind> {
    /// The new number of partitions
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    to: u32,
    /// Apply the change, instead of only showing what would be done
    #[arg(long)]
    execute: bool,
    /// File that holds the only copy of the state during the change; default: one in --state-dir
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    memory: MemoryArgs,
    #[command(flatten)]
    application: OfflineArgs,
    #[command(flatten, next_help_heading = "Rules")]
    rules: K,
}

impl<K: StateKind> Validate for RepartitionConfig<K> {
    fn validate(&self) -> Vec<String> {
        self.rules.mistakes()
    }
}

/// Runs the command. `args` are without its name.
pub(crate) fn main<K: StateKind>(args: Vec<OsString>) -> ExitCode {
    let config: RepartitionConfig<K> = parse_part(args, &K::service_command());
    config
        .application
        .run_urgently(("repartition", K::name()), ExitCode::FAILURE, |offline| {
            run(
                &config,
                &FoundApp::look(offline, &config.application.kafka)?,
            )
            .map(|()| ExitCode::SUCCESS)
        })
}

fn run<K: StateKind>(config: &RepartitionConfig<K>, application: &FoundApp<'_>) -> Result<()> {
    let registry = &application.offline.registry;
    registry.pin(application.manifest.schemas.clone());
    application.check_scenario(K::name())?;
    let repartition = Repartition::of(config, application);
    if repartition.interrupted.is_none() {
        application.manifest.check_complete()?;
        if repartition.is_done()? {
            let to = config.to;
            output::say(format!(
                "there is nothing to do: the state has {to} partitions"
            ));
            return Ok(());
        }
    }
    if config.execute {
        repartition.execute()
    } else {
        repartition.try_out()
    }
}

struct Repartition<'r, K: StateKind> {
    config: &'r RepartitionConfig<K>,
    application: &'r FoundApp<'r>,
    request: ReplacementRequest,
    /// What finishes it after an interruption.
    command: String,
    /// An earlier run of the same command.
    interrupted: Option<&'r UnfinishedReplacement>,
}

impl<'r, K: StateKind> Repartition<'r, K> {
    fn of(config: &'r RepartitionConfig<K>, application: &'r FoundApp<'r>) -> Self {
        let to = config.to;
        let command = format!("repartition --to {to} --execute");
        let unfinished = application.manifest.unfinished.as_ref();
        Self {
            config,
            application,
            request: ReplacementRequest::Repartition { to },
            interrupted: unfinished.filter(|stored| stored.command == command),
            command,
        }
    }

    fn survey(&self, executes: bool) -> Result<Replacement<'r>> {
        let settings = (&self.config.target, &self.config.memory);
        Replacement::survey::<K>(self.application, settings, executes)
    }

    fn is_done(&self) -> Result<bool> {
        let to = self.config.to;
        let states = &self.application.offline.names.states;
        Ok(self.application.partitions()? == to
            && self.application.topics.partitions(states) == Some(to)
            && self
                .survey(false)?
                .facts
                .assigned
                .is_none_or(|count| count == to))
    }

    /// Takes all steps of [`Self::execute`] up to the first change.
    fn try_out(&self) -> Result<()> {
        let replacement = self.survey(false)?;
        replacement.present(&plan(&replacement.facts, self.request, None)?)?;
        if let Some(path) = self.earlier_file() {
            self.check(&replacement, path)?;
        } else {
            let path = self.new_path(&replacement)?.with_extension("dry-run");
            self.export(&replacement)?.save(&path)?;
            let checked = self.check(&replacement, &path);
            fs::remove_file(path)?;
            checked?;
        }
        output::say("nothing was changed; stop all instances, and add --execute");
        Ok(())
    }

    fn execute(&self) -> Result<()> {
        let replacement = self.survey(true)?;
        replacement.present(&plan(&replacement.facts, self.request, None)?)?;
        let path = match self.earlier_file() {
            Some(path) => path.to_owned(),
            None => self.save(&replacement)?,
        };
        let checked = self.check(&replacement, &path);
        // Kafka still has the state.
        if checked.is_err() && self.interrupted.is_none() {
            fs::remove_file(&path)?;
        }
        let (import, plan) = checked?;
        let kept = Some(std::path::absolute(&path)?);
        import.run(&replacement, &plan, self.command.clone(), kept)?;
        Ok(fs::remove_file(path)?)
    }

    /// The export of the interrupted run, unless it is gone with that run's disk.
    fn earlier_file(&self) -> Option<&'r Path> {
        let stored = self.interrupted?.file.as_deref();
        let path = self.config.file.as_deref().or(stored)?;
        path.is_file().then_some(path)
    }

    fn new_path(&self, replacement: &Replacement<'_>) -> Result<PathBuf> {
        match &self.config.file {
            Some(path) => Ok(path.clone()),
            None => replacement.own_file("repartition"),
        }
    }

    fn save(&self, replacement: &Replacement<'r>) -> Result<PathBuf> {
        let path = self.new_path(replacement)?;
        let export = self.export(replacement)?;
        copies::set_aside(&path)?;
        export.save(&path)?;
        Ok(path)
    }

    fn export(&self, replacement: &Replacement<'r>) -> Result<Export<'r>> {
        let Some(interrupted) = self.interrupted else {
            return replacement.export::<K>();
        };
        ensure!(
            self.application
                .has_whole_state(&self.application.manifest)?,
            "the interrupted run has begun to overwrite the state, and its export {} is gone. Choose one: give a copy of that file \
             with --file; `{program} import BACKUP --replace --skip-reports`; or `{program} reset --execute --accept-loss`, which \
             builds the state from the reports that Kafka has",
            interrupted.file.clone().unwrap_or_default().display(),
            program = program()
        );
        Ok(replacement.export::<K>()?.dated(interrupted.exported_at_ms))
    }

    fn check(
        &self,
        replacement: &Replacement<'_>,
        path: &Path,
    ) -> Result<(Import, ReplacementPlan)> {
        let file = ExportFile::open(path)?;
        ensure!(
            self.interrupted
                .is_none_or(|stored| stored.exported_at_ms == file.header.exported_at_ms),
            "{} is not the file of the interrupted run",
            path.display()
        );
        let mut import = Import::check(file, &self.config.rules, ImportOptions::default())?;
        let plan = import.plan(replacement, self.request)?;
        Ok((import, plan))
    }
}
