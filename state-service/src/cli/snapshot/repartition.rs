//! The command `repartition`: an export, and an import on more partitions.

use std::{ffi::OsString, fs, path::PathBuf, process::ExitCode};

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use common::process::{
    config::{Validate, parse_part, program},
    output,
};

use super::{
    application::{FoundApp, Replacement, TargetArgs},
    export::{Export, MemoryArgs},
    file::ExportFile,
    import::Import,
};
use crate::cli::{kind::StateKind, offline::OfflineArgs};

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
        .run(("repartition", K::name()), ExitCode::FAILURE, |offline| {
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
    let command = format!("repartition --to {to} --execute");
    let unfinished =
        (application.manifest.unfinished.as_ref()).filter(|import| import.command == command);
    if unfinished.is_none() {
        application.manifest.check_complete()?;
        if application.partitions()? == to
            && application.topics.partitions(&names.states) == Some(to)
        {
            output::say(format!(
                "there is nothing to do: the state has {to} partitions"
            ));
            return Ok(());
        }
    }
    for topic in [&names.reports, &names.states, &names.changelog] {
        let found = application.topics.partitions(topic).unwrap_or(0);
        ensure!(
            found <= to,
            "topic {topic} has {found} partitions, and Kafka cannot remove any"
        );
    }
    let usual = config
        .target
        .state_dir
        .join(format!("{}.repartition.jsonl", application.offline.id));
    let path = (config.file.as_ref())
        .or(unfinished.and_then(|import| import.file.as_ref()))
        .unwrap_or(&usual);
    let replacement = Replacement {
        application,
        settings: &config.target,
        partitions: to,
        has_incidents: K::votes(),
    };
    output::say(match unfinished {
        Some(_) => format!(
            "  {}: has the state, from a run that was interrupted",
            path.display()
        ),
        None => format!("  {}: gets the state until all is done", path.display()),
    });
    if replacement.is_too_small(&names.reports) {
        output::say(format!(
            "  {}: grows to {to} partitions, and keeps its records",
            names.reports
        ));
    }
    for topic in [&names.changelog, &names.states] {
        output::say(format!(
            "  {topic}: created again with {to} partitions and the usual settings, and gets all objects"
        ));
    }
    output::say(format!(
        "  {}, {} and all stores: emptied",
        names.instances, names.plans
    ));
    if !config.execute {
        output::say("nothing was changed; stop all instances, and add --execute");
        return Ok(());
    }
    replacement.ensure_stopped()?;
    if unfinished.is_none() {
        if config.file.is_none() {
            fs::create_dir_all(&config.target.state_dir).context("cannot create --state-dir")?;
        }
        Export::prepare::<K>(application, &config.memory)?.save(path)?;
    }
    let file = ExportFile::open(path)?;
    ensure!(
        unfinished.is_none_or(|import| import.exported_at_ms == file.header.exported_at_ms),
        "{} is not the file of the interrupted run",
        path.display()
    );
    let import = Import::check(file, &config.rules, &[])?;
    // An interrupted run must be able to finish, because no instance can start before.
    if unfinished.is_none() {
        let checked = import.check_placement(&replacement).and_then(|()| {
            ensure!(
                !import.would_reorder(&replacement)?,
                "{} is not processed yet: {}start an instance, let it catch up, and try again",
                if K::votes() {
                    "an operator's command"
                } else {
                    "a record"
                },
                if K::votes() {
                    ""
                } else {
                    "stop the producers, leave out --source-topic, "
                }
            );
            Ok(())
        });
        checked.inspect_err(|_| drop(fs::remove_file(path)))?;
    }
    import.run(&replacement, command, None)?;
    Ok(fs::remove_file(path)?)
}
