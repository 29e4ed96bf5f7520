//! The command `repartition`: an export, and an import on more partitions.

use std::{ffi::OsString, fs, path::PathBuf, process::ExitCode};

use anyhow::{Result, ensure};
use clap::Parser;
use common::process::{
    config::{Validate, parse_part, program},
    output,
};

use super::{
    application::{FoundApp, TargetArgs},
    export::MemoryArgs,
    file::ExportFile,
    import::Import,
    plan::{ReplacementRequest, plan},
    replacement::Replacement,
};
use crate::{
    cli::{kind::StateKind, offline::OfflineArgs},
    server::replacement::ImportOptions,
};

/// Spread the state of an application over more partitions
///
/// All instances must be stopped; the agents of a scenario can go on writing to Kafka. Run the command with the settings of the service. If it is
/// interrupted, run it again. Without --execute, nothing is changed.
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
    /// Do it, instead of showing what would be done
    #[arg(long)]
    execute: bool,
    /// File that holds the only copy of the state meanwhile; default: one in --state-dir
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
    let (names, to) = (&application.offline.names, config.to);
    application
        .offline
        .registry
        .pin(application.manifest.schemas.clone());
    application.check_scenario(K::name())?;
    let command = format!("repartition --to {to} --execute");
    let unfinished =
        (application.manifest.unfinished.as_ref()).filter(|import| import.command == command);
    let survey = |executes| {
        Replacement::survey::<K>(application, (&config.target, &config.memory), executes)
    };
    if unfinished.is_none() {
        application.manifest.check_complete()?;
        if application.partitions()? == to
            && application.topics.partitions(&names.states) == Some(to)
            && survey(false)?
                .facts
                .assigned
                .is_none_or(|count| count == to)
        {
            output::say(format!(
                "there is nothing to do: the state has {to} partitions"
            ));
            return Ok(());
        }
    }
    let request = ReplacementRequest::Repartition { to };
    let replacement = survey(config.execute)?;
    replacement.present(&plan(&replacement.facts, request, None)?)?;
    if !config.execute {
        output::say("nothing was changed; stop all instances, and add --execute");
        return Ok(());
    }
    let path = match (config.file.as_ref()).or(unfinished.and_then(|stored| stored.file.as_ref())) {
        Some(path) => path.clone(),
        None => replacement.own_file("repartition")?,
    };
    if unfinished.is_none() {
        replacement.export::<K>(&path)?;
    }
    let file = ExportFile::open(&path)?;
    ensure!(
        unfinished.is_none_or(|stored| stored.exported_at_ms == file.header.exported_at_ms),
        "{} is not the file of the interrupted run",
        path.display()
    );
    let kept = Some(file.path.clone());
    let mut import = Import::check(file, &config.rules, ImportOptions::default())?;
    let plan = import.plan(&replacement, request)?;
    import.run(&replacement, &plan, command, kept)?;
    Ok(fs::remove_file(path)?)
}
