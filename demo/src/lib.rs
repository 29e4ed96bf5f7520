//! The demo starts real servers and programs, simulates an attack on a site, and kills an instance. It checks each step
//! that it shows.

use std::process::ExitCode;

use anyhow::{Context as _, Result};
use clap::Parser;
use clap::builder::FalseyValueParser;
use common::process::shutdown;
use test_servers::{Files, Servers};

use e2e::Application;

mod afterwards;
mod cast;
mod narrator;
mod scenes;
mod takeover;
mod tutorial;

use cast::Cast;
use narrator::Narrator;

/// Show the whole system on this machine, from the reports of agents to the mail
///
/// Starts Apache Kafka, a schema registry, a mail server that keeps all mails, two state services, a notifier and agents. The
/// first run downloads the servers. Then the demo plays a story and checks each step: one agent is wrong, and is outvoted; a site comes under attack, the vote
/// changes, and a mail arrives; any instance answers for any site; an operator overrides the vote; the owner of the site is
/// killed, and the other instance continues with the same state; the attack ends, and a second mail arrives. Afterwards,
/// everything keeps running until Ctrl-C, with commands to try, and with the scenario site-down for the tutorial.
#[derive(Debug, Clone, Parser)]
#[command(
    name = "demo",
    version = common::RELEASE,
    after_help = "\
Examples:
  The story, then try it yourself until Ctrl-C:
    make demo

  The story only; the exit code is 0 if every step was seen:
    ONCE=1 make demo

  On servers that are running already:
    KAFKA_BOOTSTRAP=localhost:9092 SCHEMA_REGISTRY_URL=http://localhost:8081 demo

  If a step is not seen, the demo says which, shows the end of each log, leaves the folder with all
  logs and ends with exit code 1. KEEP=1 leaves the folder in any case. NO_COLOR=1 for plain text."
)]
pub struct Args {
    /// End after the story
    #[arg(long, env = "ONCE", value_parser = FalseyValueParser::new())]
    pub once: bool,
}

/// Runs the demo, and returns the exit code of the program: 0 if each step was seen.
pub async fn run(args: Args) -> ExitCode {
    let mut narrator = Narrator::new();
    match play(&args, &mut narrator).await {
        Ok(code) => code,
        Err(error) => {
            narrator.failure(&format!("{error:#}"));
            ExitCode::FAILURE
        }
    }
}

async fn play(args: &Args, narrator: &mut Narrator) -> Result<ExitCode> {
    let hang_up = shutdown::on_hang_up().context("signal handlers")?;
    let shutdown = shutdown::on_signal().context("signal handlers")?;
    // After its terminal was closed, Ctrl-C can no longer end the demo. So a closed terminal ends it, too.
    let closed = shutdown.clone();
    tokio::spawn(async move {
        hang_up.await;
        closed.cancel();
    });
    narrator.chapter("The servers start");
    let acquired = tokio::select! {
        acquired = acquire(narrator) => acquired?,
        () = shutdown.cancelled() => return Ok(interrupted(narrator)),
    };
    let mut app = Application::on("demo", &acquired)?;
    let mut cast = Cast::new(app.folder()).await?;
    let story = scenes::tell(&app, &mut cast, narrator);
    let told = tokio::select! {
        told = story => Some(told),
        () = shutdown.cancelled() => None,
    };
    let code = match told {
        None => interrupted(narrator),
        Some(Ok(())) => ExitCode::SUCCESS,
        Some(Err(error)) => {
            narrator.failure(&format!("{error:#}"));
            app.keep();
            eprintln!("\n{}", app.tails());
            ExitCode::FAILURE
        }
    };
    let seen = code == ExitCode::SUCCESS;
    if seen {
        narrator.the_end();
    }
    if seen && !args.once {
        afterwards::run_until(&shutdown, &app, &cast, narrator).await?;
    }
    let stopped = stop(cast, acquired, narrator).await;
    if stopped.is_err() {
        app.keep();
        eprintln!("\n{}", app.tails());
    }
    stopped.map(|()| code)
}

/// Starts Kafka and the schema registry. Downloads them before that, because the spinner of a step and the messages of a
/// download cannot share a line.
async fn acquire(narrator: &Narrator) -> Result<Servers> {
    let named = |name| std::env::var(name).is_ok_and(|value| !value.is_empty());
    if !(named("KAFKA_BOOTSTRAP") && named("SCHEMA_REGISTRY_URL")) {
        Files::fetch().await?;
    }
    let servers = narrator.step("Kafka and the schema registry answer", Servers::acquire());
    servers.await
}

async fn stop(cast: Cast, servers: Servers, narrator: &mut Narrator) -> Result<()> {
    narrator.chapter("Everything stops");
    narrator
        .step(
            "SIGTERM to each of our programs: all have left in order",
            cast.stop(),
        )
        .await?;
    narrator.step("the servers are gone", servers.stop()).await
}

fn interrupted(narrator: &Narrator) -> ExitCode {
    narrator.failure("interrupted before the end of the story");
    ExitCode::from(130)
}
