//! Hosts a processor that does not vote. It has the same settings, topics, standbys and health checks as a scenario,
//! and lets clients list, read, set, delete and watch its values on any instance.
//!
//! To build such a service, implement [`Service`] and call `state_service::processor::main::<MyService>()`.

use std::{marker::PhantomData, process::ExitCode};

use clap::{CommandFactory as _, Parser};
use common::{
    kafka::topics::TopicNames,
    process::{
        config::{Validate, program},
        output,
        shutdown::Shutdown,
    },
};
use engine::service::Service;
use mappings::Hooks;
use voting::snapshot::Vocabulary;

use crate::{
    cli::{CliCommand, Invocation, reject_other_scenario},
    intake::sources::{SourceSetting, Sources},
    server::{self, config::Common},
    tools::offline::kind::{RowConverter, StateKind, ValueConverter},
};

/// Processes the records in the topic `<application id>.reports`, and serves a REST API from any instance
///
/// Start any number of instances with the same application id. They share the partitions, and take over from each other.
/// Every flag can also be set by its environment variable, or in a TOML file under its own name (`partitions = 4`). Flags
/// override the environment, which overrides the file.
#[derive(Debug, Clone, Parser)]
#[command(name = program(), version = common::RELEASE)]
// clap names a group after its struct. Without this, a service with a settings struct `Config` would have the same
// group twice.
#[group(skip)]
pub struct Config<S: Service> {
    /// The settings that all services have
    #[command(flatten)]
    common: Common,
    /// Also process the records in this topic, such as site-attack.reports; a mapping file turns them into JSON with an object as
    /// the key; repeatable
    #[arg(
        long = "source-topic",
        env = "SOURCE_TOPIC",
        value_name = "TOPIC[=MAPPING]",
        value_delimiter = ',',
        value_parser = SourceSetting::parse
    )]
    source_topics: Vec<SourceSetting>,
    /// The settings that only this service has
    #[command(flatten, next_help_heading = "Service")]
    settings: S::Settings,
}

impl<S: Service> Config<S> {
    /// Reads the mappings of the source topics. Returns one sentence for each mistake.
    fn read_sources(&self) -> Result<Sources, Vec<String>> {
        let id = self.common.application.application_id.as_deref();
        let own = TopicNames::of(id.unwrap_or(S::NAME)).reports;
        if self.source_topics.iter().any(|one| one.topic == own) {
            let why = "source-topic: the service reads its own topic anyway; name that of another application";
            return Err(vec![why.to_owned()]);
        }
        let settings = SourceSetting::others(&self.source_topics, &own);
        let sources = Sources::open(&settings, &Hooks::of_service(), S::NAME)?;
        if sources.mappings().next().is_some() && !S::RAW_RECORDS {
            let why =
                "source-topic: a mapping writes JSON, which only a service with RAW_RECORDS reads";
            return Err(vec![why.to_owned()]);
        }
        Ok(sources)
    }
}

impl<S: Service> Validate for Config<S> {
    fn validate(&self) -> Vec<String> {
        let mut errors = self.common.mistakes();
        errors.extend(self.read_sources().err().unwrap_or_default());
        errors
    }
}

/// The offline commands need none of the settings of such a service.
#[derive(clap::Args)]
#[group(skip)]
struct ServiceKind<S: Service> {
    #[arg(skip)]
    service: PhantomData<S>,
}

impl<S: Service> StateKind for ServiceKind<S> {
    fn name() -> &'static str {
        S::NAME
    }

    fn service_command() -> clap::Command {
        Config::<S>::command()
    }

    fn converter(
        &self,
        _: Option<&Vocabulary>,
        renamed: &[(String, String)],
    ) -> anyhow::Result<Box<dyn RowConverter>> {
        anyhow::ensure!(renamed.is_empty(), "this service has no verdicts to rename");
        Ok(Box::new(ValueConverter::of::<S::Value>()))
    }
}

/// The complete `main` of a service: reads the settings, runs until SIGTERM or Ctrl-C, and logs errors. It also has
/// the commands `dead-letters`, `export`, `import`, `repartition`, `reset` and `validate`.
pub fn main<S: Service>() -> ExitCode {
    if let Err(code) = reject_other_scenario(S::NAME, Config::<S>::command) {
        return code;
    }
    let invocation = Invocation::of_process(&[
        CliCommand::DeadLetters,
        CliCommand::Export,
        CliCommand::Import,
        CliCommand::Repartition,
        CliCommand::Reset,
        CliCommand::Validate,
    ]);
    if invocation.command == Some(CliCommand::Validate) {
        let open =
            async |config: &Config<S>| server::validation::of_service(&config.common, S::NAME);
        return common::process::config::validation::run(invocation.args, open);
    }
    if invocation.command.is_none() {
        return invocation.serve::<Config<S>>(|config| &config.common.telemetry, run);
    }
    let code = invocation.run_offline::<ServiceKind<S>>();
    output::flush();
    code
}

/// Runs a service until `shutdown`. Then commits, and hands the partitions over to other instances.
///
/// # Errors
/// The service cannot start or continue, for example because its address is in use, or a topic has wrong settings. If
/// the brokers or the registry do not answer, the service waits instead of failing.
pub async fn run<S: Service>(config: Config<S>, shutdown: Shutdown) -> anyhow::Result<()> {
    let sources = config.read_sources();
    let sources = sources.map_err(|errors| anyhow::anyhow!(errors.join("; ")))?;
    server::service::run::<S>(config.common, sources, config.settings, shutdown).await
}
