//! The flag `--scenario` and the command `check` of the program `state-service`.

use std::{path::PathBuf, process::ExitCode};

use clap::{Parser, ValueEnum as _};
use common::process::{config::program, output};
use engine::scenario::Scenario;
use from_file::{File, FromFile};

use super::{CliCommand, Invocation};

/// Check a scenario file, and explain its rules
#[derive(Parser)]
#[command(override_usage = format!("{} check FILE", program()))]
struct CheckArgs {
    /// The file, or the name of a shipped one, such as site-down
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

/// Like [`main`](crate::main), but runs the scenario that `--scenario` names instead of `S`, if there is one.
pub fn main_with_files<S: Scenario>() -> ExitCode {
    let invocation = Invocation::of_process(CliCommand::value_variants());
    let run = || {
        if invocation.command == Some(CliCommand::Check) {
            let CheckArgs { file } = CheckArgs::parse_from(invocation.args);
            output::say(match file.to_string_lossy() {
                name if name == S::name() => format!("{name} is built in; --help lists its rules"),
                name => File::open(&name)?.describe(),
            });
            return Ok(ExitCode::SUCCESS);
        }
        // The scenario decides which settings exist, so it must be known before they are read.
        let name = common::process::config::peek(&invocation.args, "scenario", "SCENARIO");
        common::process::config::accept_peeked("scenario");
        let Some(name) = name.filter(|name| name != S::name()) else {
            return Ok(invocation.run::<S>());
        };
        let file = File::open(&name)?;
        file.adopt().map_err(|why| vec![why])?;
        if invocation.command == Some(CliCommand::Validate) {
            file.warnings().iter().for_each(output::complain);
        }
        Ok(invocation.run::<FromFile>())
    };
    let code = run().unwrap_or_else(|errors: Vec<String>| {
        errors.into_iter().for_each(output::complain);
        ExitCode::from(2)
    });
    output::flush();
    code
}
