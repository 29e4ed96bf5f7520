//! The command line: picks the command, reads its settings, and runs it. Without a command, the program runs the service.

use std::{
    ffi::{OsStr, OsString},
    process::ExitCode,
};

use anyhow::Context as _;
use clap::{CommandFactory as _, Parser, ValueEnum, error::ErrorKind};
use common::{
    http::server::raise_file_limit,
    kafka::certificates,
    process::{
        config::{Validate, installed, program, validation, with_short_help},
        logging, output,
        shutdown::{self, Shutdown},
    },
};
use engine::scenario::Scenario;

use crate::{
    objects::incidents::rules::RuleFlags,
    server::{self, config::Config},
    tools::{backtest, dead_letters, offline::kind::StateKind, snapshot, verify},
};

#[cfg(feature = "site-attack")]
pub(crate) mod files;

/// What the program can do instead of running the service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum CliCommand {
    /// Show what other rules would have done with past reports
    Backtest,
    /// Recompute the published states from the reports, and list each difference
    Verify,
    /// List the records that the service could not process, or resend them
    DeadLetters,
    /// Write the state of an application to a file
    Export,
    /// Restore the state of an application from an export file
    Import,
    /// Spread the state of an application over more partitions
    Repartition,
    /// Rebuild the state of an application from its reports
    Reset,
    /// Check the settings and the files they refer to, without connecting to Kafka
    Validate,
    /// Check a scenario file, and explain its rules
    Check,
}

/// The arguments of this process.
pub(crate) struct Invocation {
    /// The commands that this program has.
    offered: &'static [CliCommand],
    pub(crate) command: Option<CliCommand>,
    /// The program's name and all arguments except the command.
    pub(crate) args: Vec<OsString>,
}

impl Invocation {
    pub(crate) fn of_process(offered: &'static [CliCommand]) -> Self {
        let mut args: Vec<OsString> = std::env::args_os().collect();
        let command = args
            .get(1)
            .and_then(|word| CliCommand::from_str(word.to_str()?, false).ok());
        let command = command.filter(|command| offered.contains(command));
        if let Some(command) = command {
            if command != CliCommand::Check {
                installed::adopt_settings("CONFIG");
            }
            args.remove(1);
        }
        Self {
            offered,
            command,
            args,
        }
    }

    /// Runs the command, or the service, of the scenario `S`.
    fn run<S: Scenario>(self) -> ExitCode {
        let code = match self.command {
            Some(CliCommand::Backtest) => backtest::main::<S>(&self.args),
            Some(CliCommand::Verify) => verify::main::<S>(self.args),
            Some(CliCommand::Validate) => {
                validation::run(self.args, server::validation::of_scenario::<S>)
            }
            Some(_) => self.run_offline::<RuleFlags<S>>(),
            None => self.serve::<Config<S>>(
                |config| &config.common.telemetry,
                async |config, stop| {
                    let flags = common::process::config::texts::<Config<S>>();
                    server::scenario::run_with(
                        config,
                        flags.as_ref().map(RuleFlags::<S>::flags),
                        stop,
                    )
                    .await
                },
            ),
        };
        output::flush();
        code
    }

    /// Runs one of the commands that all services have.
    pub(crate) fn run_offline<K: StateKind>(self) -> ExitCode {
        match self.command {
            Some(CliCommand::DeadLetters) => dead_letters::main::<K>(self.args),
            Some(CliCommand::Export) => snapshot::export::main::<K>(self.args),
            Some(CliCommand::Import) => snapshot::import::main::<K>(self.args),
            Some(CliCommand::Repartition) => snapshot::repartition::main::<K>(self.args),
            Some(CliCommand::Reset) => snapshot::reset::main::<K>(self.args),
            other => unreachable!("{other:?} is run before, or is not offered"),
        }
    }

    /// Reads the settings `C`, and runs a service until a signal stops it. `logs` returns the settings of its logs.
    pub(crate) fn serve<C: Parser + Validate + 'static>(
        self,
        logs: fn(&C) -> &logging::LogArgs,
        run: impl AsyncFnOnce(C, Shutdown) -> anyhow::Result<()>,
    ) -> ExitCode {
        common::process::panics::end_the_process();
        if let Err(error) = with_short_help(self.with_commands(C::command()), &self.args)
            .try_get_matches_from(&self.args)
            && matches!(
                error.kind(),
                ErrorKind::DisplayHelp | ErrorKind::InvalidSubcommand
            )
        {
            error.exit();
        }
        shutdown::survive_hang_ups();
        let config: C = common::process::config::parse_from(self.args);
        logging::init(logs(&config));
        small_pages();
        raise_file_limit();
        shutdown::run(async |shutdown| {
            logging::reload_on_hang_up(logs).context("signal handlers")?;
            certificates::restart_on_renewal(shutdown, async |stop| run(config, stop).await).await
        })
    }

    /// Adds the commands to the service's flags, so that `--help` lists them and a misspelt one gets a suggestion.
    fn with_commands(&self, service: clap::Command) -> clap::Command {
        let program = program();
        let mut after_help = format!(
            "Example: {program} --bootstrap-servers kafka:9092 --listen 127.0.0.1:8080 --state-dir data"
        );
        if self.offered.contains(&CliCommand::Check) {
            after_help += "\n\n--scenario selects other rules: a file, site-down, site-flood, site-slow or address-ban.";
        }
        after_help += &format!("\n\n{program} COMMAND --help explains a command.");
        let commands = self
            .offered
            .iter()
            .filter_map(ValueEnum::to_possible_value)
            .map(|value| {
                clap::Command::new(value.get_name().to_owned())
                    .about(value.get_help().cloned().unwrap_or_default())
            });
        service
            .subcommands(commands)
            .disable_help_subcommand(true)
            .after_help(after_help)
    }
}

/// The complete `main` of a state service: reads the settings, runs until SIGTERM or Ctrl-C, and logs errors. It also
/// has the commands `backtest`, `verify`, `dead-letters`, `export`, `import`, `repartition`, `reset` and `validate`.
/// A panic ends the process.
pub fn main<S: Scenario>() -> ExitCode {
    if let Err(code) = reject_other_scenario(S::name(), Config::<S>::command) {
        return code;
    }
    Invocation::of_process(&[
        CliCommand::Backtest,
        CliCommand::Verify,
        CliCommand::DeadLetters,
        CliCommand::Export,
        CliCommand::Import,
        CliCommand::Repartition,
        CliCommand::Reset,
        CliCommand::Validate,
    ])
    .run::<S>()
}

/// Fails if `SCENARIO` names something else than `name`, the only scenario or service of this program. `settings` returns the
/// program's flags, which may give that variable a meaning of their own.
pub(crate) fn reject_other_scenario(
    name: &str,
    settings: fn() -> clap::Command,
) -> Result<(), ExitCode> {
    let variable = OsStr::new("SCENARIO");
    let wanted = std::env::var_os(variable).unwrap_or_default();
    if wanted.is_empty() || wanted == name {
        return Ok(());
    }
    if settings()
        .get_arguments()
        .any(|flag| flag.get_env() == Some(variable))
    {
        return Ok(());
    }
    output::complain(format!(
        "SCENARIO is {}, but this program runs only {name}: unset the variable, or use the program state-service",
        wanted.display()
    ));
    output::flush();
    Err(ExitCode::from(2))
}

/// Turns off huge pages, which take a tenth more memory, because objects of different sizes leave them half empty. The
/// allocator does not request them (feature `no_thp`), but some kernels use them by default.
fn small_pages() {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        tracing::debug!(%error, "huge pages stay");
    }
}
