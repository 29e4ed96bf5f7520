//! The command `reset` of a service, such as `state-service reset`: shows what a reset of the application would change,
//! and changes it with `--execute`.

use std::{ffi::OsString, path::PathBuf, process::ExitCode};

use clap::{Command, Parser};
use common::{
    kafka::{
        self,
        topics::{TopicNames, check_application_id},
    },
    process::{
        config::{Validate, program},
        logging, output,
    },
};
use engine::runtime::instance::reset::{ResetPlan, ResetTarget, execute, survey};

/// Take an application back to its beginning: its source topic is processed again
///
/// Deletes the committed offsets, the changelog, the membership topics and the stores on this machine. The topics with
/// reports, states and dead letters stay as they are, so consumers of the states see transitions again. All instances must
/// be stopped. Stores on other machines are discarded when their instances start. Without --execute, nothing is changed.
#[derive(Debug, Parser)]
#[command(
    override_usage = format!("{} reset [OPTIONS]", program()),
    after_help = format!("Example: {} reset --bootstrap-servers localhost:9092 --execute", program())
)]
pub(crate) struct ResetConfig {
    /// Do it, instead of showing what would be done
    #[arg(long)]
    execute: bool,
    /// TOML file with the settings of the service
    #[arg(long, env = "CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Application to reset; default: the scenario's name
    #[arg(long, env = "APPLICATION_ID", value_name = "NAME", value_parser = check_application_id)]
    application_id: Option<String>,
    /// Directory with the stores
    #[arg(
        long,
        env = "STATE_DIR",
        value_name = "DIR",
        default_value = "shared-state-data"
    )]
    state_dir: PathBuf,
    /// Settings of the Kafka clients
    #[command(flatten)]
    kafka: kafka::KafkaArgs,
    /// Settings of the logs
    #[command(flatten)]
    telemetry: logging::LogArgs,
}

impl Validate for ResetConfig {
    fn validate(&self) -> Vec<String> {
        self.kafka.mistakes(&self.kafka.producer("check"))
    }
}

/// Runs the command. Without the flag `--application-id`, it resets the application `name`. `service` is the
/// command that runs the service.
pub(crate) fn main(name: &str, service: &Command, args: Vec<OsString>) -> ExitCode {
    common::process::panics::end_the_process();
    let config: ResetConfig = common::process::config::parse_part(args, service);
    logging::init(&config.telemetry);
    let result = tokio::runtime::Runtime::new()
        .map_err(anyhow::Error::from)
        .and_then(|runtime| runtime.block_on(run(name, config)));
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            output::complain(format!(
                "nothing more was changed: {}",
                kafka::explain(&error)
            ));
            ExitCode::FAILURE
        }
    }
}

async fn run(name: &str, config: ResetConfig) -> anyhow::Result<()> {
    let target = ResetTarget {
        application_id: config.application_id.unwrap_or_else(|| name.to_owned()),
        kafka: config.kafka,
        state_dir: config.state_dir,
    };
    output::say(format!("looking at {} ...", target.application_id));
    let looked_at = target.clone();
    let found = tokio::task::spawn_blocking(move || survey(&looked_at)).await??;
    show(&target, &found);
    if found.is_empty() {
        let id = &target.application_id;
        anyhow::ensure!(
            !found.offsets.is_empty(),
            "the brokers have no topics of the application {id}: give the --application-id and the Kafka settings of the service"
        );
        output::say("there is nothing to reset");
        return Ok(());
    }
    if !config.execute {
        output::say("nothing was changed; --execute does it");
        return Ok(());
    }
    execute(&target, &found).await?;
    output::say("done: the next instance starts from the beginning of the source topic");
    Ok(())
}

fn show(target: &ResetTarget, survey: &ResetPlan) {
    for id in &survey.active {
        output::say(format!("  instance {id} runs: it must be stopped first"));
    }
    for id in &survey.silent {
        output::say(format!("  instance {id} never said goodbye: it is fenced"));
    }
    let source = TopicNames::of(&target.application_id).reports;
    for (partition, (offset, end)) in survey.offsets.iter().enumerate() {
        if let Some(offset) = offset {
            output::say(format!(
                "  {source}/{partition}: offset {offset} of {end} is forgotten"
            ));
        }
    }
    for (topic, records) in &survey.internal {
        output::say(format!("  {topic}: deleted, with {records} records"));
    }
    for slot in &survey.slots {
        let folder = slot.folder.display();
        let fate = if slot.in_use {
            "in use, its instance must be stopped first"
        } else {
            "its stores are removed"
        };
        output::say(format!("  {folder}: {fate}"));
    }
}
