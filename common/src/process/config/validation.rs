//! The command `validate`, which the state service and the notifier share.

use std::{ffi::OsString, process::ExitCode};

use clap::{Args, CommandFactory as _, Parser};

use super::{Validate, parse_from};
use crate::process::output;

#[derive(Parser)]
#[command(about = "Check the settings and the files they refer to, without connecting to Kafka", long_about = None)]
#[command(override_usage = format!("{} validate [OPTIONS]", super::program()))]
struct ValidateArgs<C: Args> {
    /// Print the application id and the names of all environment variables that the program reads, as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    settings: C,
}

impl<C: Args + Validate> Validate for ValidateArgs<C> {
    fn validate(&self) -> Vec<String> {
        self.settings.validate()
    }
}

/// Reads the settings in `args`. Then `open` reads the files that the program would read at its start, and returns the
/// application id. The exit code is 2 if anything is wrong.
pub fn run<C: Args + Validate>(
    args: Vec<OsString>,
    open: impl AsyncFnOnce(&C) -> anyhow::Result<String>,
) -> ExitCode {
    let ValidateArgs { json, settings } = parse_from::<ValidateArgs<C>>(args);
    let runtime = tokio::runtime::Runtime::new().map_err(anyhow::Error::from);
    let opened = runtime.and_then(|runtime| runtime.block_on(open(&settings)));
    match &opened {
        Ok(id) if json => {
            let command = ValidateArgs::<C>::command();
            let variables = Vec::from_iter(
                command
                    .get_arguments()
                    .filter_map(|arg| arg.get_env()?.to_str()),
            );
            output::say(serde_json::json!({"application_id": id, "variables": variables}));
        }
        Ok(_) => output::say("the settings are valid"),
        Err(error) => output::complain(format!("the settings have mistakes:\n  - {error:#}")),
    }
    output::flush();
    ExitCode::from(if opened.is_ok() { 0 } else { 2 })
}
