//! Simulated agents, to try out a state service.
//!
//! `simulate` generates the reports of many agents while sites come under attack. `record` makes a recording,
//! and `replay` sends one. `report`
//! sends a single report. The records have the same schema, key and partition as those of real agents.
//!
//! Other scenarios than site-attack are simulated with a [`profile`].

use std::ffi::OsString;

use clap::{CommandFactory as _, Parser, Subcommand};
use common::process::{config::parse_part, logging, shutdown::Shutdown};

mod checks;
pub mod connection;
pub mod delivery;
pub mod generator;
pub mod ndjson;
pub mod pace;
pub mod profile;
pub mod progress;
pub mod record;
pub mod recorder;
pub mod replay;
pub mod report;
pub mod schema;
pub mod share;
pub mod signing;
pub mod simulate;
pub mod summary;
pub mod waves;

/// Simulated agents, to try a state service
#[derive(Debug, Parser)]
#[command(
    name = "agent-sim",
    version = common::RELEASE,
    after_help = "\
Examples:
  agent-sim simulate --agents 5 --objects 20 --duration 2m
  agent-sim replay agent-sim/samples/wave.ndjson
  agent-sim report shop.example.com UNDER_ATTACK --agent me

`agent-sim simulate --help` and so on explain every setting."
)]
pub struct Cli {
    /// What the program should do
    #[command(subcommand)]
    pub command: Command,
}

/// The subcommands, each with its settings.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Generate the reports of many agents while sites come under attack
    Simulate(Box<simulate::Config>),
    /// Send a recording: one report per line, as JSON
    Replay(replay::Config),
    /// Send one report by hand
    Report(report::Config),
    /// Write the reports in an application's topic to a recording
    Record(recorder::Config),
}

impl Command {
    /// Parses the command line, the environment and the settings file. `args` begins with the program's name. If there
    /// are mistakes, prints them and exits, as [`parse_part`] does.
    ///
    /// Each subcommand is parsed as a separate program, so that all its mistakes are reported together.
    #[must_use]
    pub fn parse(args: Vec<OsString>) -> Self {
        let name = args.get(1).and_then(|name| name.to_str());
        // All subcommands can share a settings file, so each ignores the settings of the others.
        let all = Cli::command();
        match name {
            Some("simulate") => {
                Self::Simulate(Box::new(parse_part(arguments_of(&args, "simulate"), &all)))
            }
            Some("replay") => Self::Replay(parse_part(arguments_of(&args, "replay"), &all)),
            Some("report") => Self::Report(parse_part(arguments_of(&args, "report"), &all)),
            Some("record") => Self::Record(parse_part(arguments_of(&args, "record"), &all)),
            // clap prints the help, the version, or what is wrong with the subcommand.
            _ => Cli::parse_from(args).command,
        }
    }

    /// The settings of the logs.
    #[must_use]
    pub fn telemetry(&self) -> &logging::LogArgs {
        match self {
            Self::Simulate(config) => &config.telemetry,
            Self::Replay(config) => &config.telemetry,
            Self::Report(config) => &config.telemetry,
            Self::Record(config) => &config.telemetry,
        }
    }
}

/// The command line of the subcommand `name`, as if it were a program of its own.
fn arguments_of(args: &[OsString], name: &str) -> Vec<OsString> {
    let mut own = vec![OsString::from(format!("agent-sim {name}"))];
    own.extend(args.iter().skip(2).cloned());
    own
}

/// Runs `command` until it has finished, or until `shutdown` is cancelled.
///
/// # Errors
/// The command fails, or a report was not delivered. `replay` and `report` also fail if `shutdown` is cancelled before
/// they have sent a report.
pub async fn run(command: Command, shutdown: Shutdown) -> anyhow::Result<()> {
    match command {
        Command::Simulate(config) => simulate::run(*config, shutdown).await,
        Command::Replay(config) => replay::run(config, shutdown).await,
        Command::Report(config) => report::run(config, shutdown).await,
        Command::Record(config) => recorder::run(config, shutdown).await,
    }
}

#[cfg(test)]
mod tests;
