//! The command `repartition`: an export, and an import on more partitions.

use std::{ffi::OsString, fs, path::PathBuf, process::ExitCode};

use anyhow::{Context as _, Result, bail, ensure};
use clap::{CommandFactory as _, Parser};
use common::process::{
    config::{Validate, parse_part, program},
    output,
};
use engine::scenario::general::Scenario;

use super::{
    application::{FoundApp, Replacement, TargetArgs},
    export::{Export, MemoryArgs},
    file::ExportFile,
    import::Import,
};
use crate::{cli::offline::OfflineArgs, incidents::rules::RuleFlags};

/// Spread the state of an application over more partitions
///
/// All instances must be stopped; agents can go on writing to Kafka. Run the command with the settings of the service. If it is
/// interrupted, run it again. Without --execute, nothing is changed.
#[derive(Debug, Parser)]
#[command(
    override_usage = format!("{} repartition [OPTIONS] --to N", program()),
    after_help = format!("Example: {} repartition --to 32 --execute", program())
)]
#[group(skip)]
struct RepartitionConfig<S: Scenario> {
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
    rules: RuleFlags<S>,
}

impl<S: Scenario> Validate for RepartitionConfig<S> {
    fn validate(&self) -> Vec<String> {
        S::check(&self.rules.scenario)
    }
}

/// Runs the command. `args` are without its name.
pub(crate) fn main<S: Scenario>(args: Vec<OsString>) -> ExitCode {
    let config: RepartitionConfig<S> = parse_part(args, &crate::config::Config::<S>::command());
    config
        .application
        .run(("repartition", S::name()), ExitCode::FAILURE, |offline| {
            run(
                &config,
                &FoundApp::look(offline, &config.application.kafka)?,
            )
            .map(|()| ExitCode::SUCCESS)
        })
}

fn run<S: Scenario>(config: &RepartitionConfig<S>, application: &FoundApp<'_>) -> Result<()> {
    let (names, to) = (&application.offline.names, config.to);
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
        .or(unfinished.map(|import| &import.file))
        .unwrap_or(&usual);
    let replacement = Replacement {
        application,
        settings: &config.target,
        partitions: to,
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
        Export::prepare::<S>(application, &config.memory)?.save(path)?;
    }
    let file = ExportFile::open(path)?;
    ensure!(
        unfinished.is_none_or(|import| import.exported_at_ms == file.header.exported_at_ms),
        "{} is not the file of the interrupted run",
        path.display()
    );
    let scenario = S::new(config.rules.scenario.clone());
    let import = Import::check(file, &scenario, &[])?;
    // An interrupted run must be able to finish, because no instance can start before.
    if unfinished.is_none() && import.would_move_commands(&replacement)? {
        fs::remove_file(path)?;
        bail!(
            "an operator's command is not processed yet: start an instance, let it catch up, and try again"
        );
    }
    import.run(&replacement, command)?;
    Ok(fs::remove_file(path)?)
}
