//! The program `bench`, which compares shared-state with Kafka Streams.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use bench::lab::Lab;
use bench::results::Results;
use bench::run::Run;
use bench::systems::{BEFORE, streams};
use bench::work::{Work, check, requests, takeover, tune};
use bench::{document, flame, targets};
use clap::{Parser, Subcommand};

/// Measures shared-state beside Kafka Streams: the same work on the same machine and broker
///
/// Kafka and the schema registry are started for it, unless KAFKA_BOOTSTRAP and SCHEMA_REGISTRY_URL name
/// some. The peer has to be built once: mvn package in tests/bench/kafka-streams.
#[derive(Debug, Parser)]
#[command(name = "bench", version = common::RELEASE)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    peer: streams::Args,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Measures everything, or the works that are named, and writes results, plots and the document
    Run(RunArgs),
    /// Writes the document and the plots anew from results
    Document(DocumentArgs),
    /// Both get the same reports and must come to the same states by the same transitions
    Check(check::Args),
    /// Drains with settings of your choice, to find the best ones
    Tune(tune::Args),
    /// How long objects cannot be read or written when their owner is killed, paused or restarted
    Takeover(takeover::Args),
    /// Draws where a drain spends its processor time
    Flame(flame::Args),
    /// What `run` starts to see what axum alone can do
    #[command(hide = true)]
    Bare(requests::BareArgs),
}

#[derive(Debug, clap::Args)]
struct RunArgs {
    /// Only these works
    #[arg(long, value_delimiter = ',', value_name = "WORK")]
    only: Vec<Work>,
    /// Only the measurements whose name has this text, such as "churn, shared-state"; repeatable
    #[arg(long = "match", value_name = "TEXT")]
    matching: Vec<String>,
    /// The state service of an earlier release, to measure beside this one; its notifier must be in the same folder
    #[arg(long, value_name = "PROGRAM")]
    before: Option<PathBuf>,
    /// How often everything is measured; by default twice for fleet, drain, takeover and latency, and otherwise once
    #[arg(long)]
    rounds: Option<usize>,
    /// Part of the full sizes, for a trial
    #[arg(long, default_value_t = 1.0)]
    scale: f64,
    /// Folder for the document, with a folder `performance` for the rest; by default docs/explanations if all is measured at
    /// full size in at least the default rounds, otherwise target/bench
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
struct DocumentArgs {
    /// Results of a run
    #[arg(
        long,
        value_name = "FILE",
        default_value = "docs/explanations/performance/results.json"
    )]
    from: PathBuf,
    /// Results of a later run with --only; they replace those of the same kinds of work. Repeat it to combine
    /// several runs with --match
    #[arg(long, value_name = "FILE")]
    add: Vec<PathBuf>,
    /// Folder for the document
    #[arg(long, value_name = "DIR", default_value = "docs/explanations")]
    out: PathBuf,
}

fn main() -> Result<()> {
    let cli = Cli::parse();
    // Turn off the logs of rdkafka, because it logs the end of a partition as an error.
    let filter = std::env::var("LOG").unwrap_or_else(|_| "error,rdkafka=off".to_owned());
    tracing_subscriber::fmt()
        .with_env_filter(tracing_subscriber::EnvFilter::new(filter))
        .with_writer(std::io::stderr)
        .init();
    match &cli.command {
        Command::Document(args) => document(args),
        Command::Bare(args) => tokio::runtime::Runtime::new()?.block_on(requests::bare(args)),
        _ => tokio::runtime::Runtime::new()?.block_on(with_servers(&cli)),
    }
}

fn document(args: &DocumentArgs) -> Result<()> {
    let mut results = Results::read(&args.from)?;
    if let Some((first, others)) = args.add.split_first() {
        let mut later = Results::read(first)?;
        for other in others {
            later.combine(Results::read(other)?)?;
        }
        results.update(later)?;
        results.write(&args.from)?;
    }
    document::write(&results, &args.out)
}

async fn with_servers(cli: &Cli) -> Result<()> {
    let lab = Lab::open(&cli.peer).await?;
    let done = match &cli.command {
        Command::Run(args) => run(&lab, args).await,
        Command::Check(args) => check::run(&lab, args).await,
        Command::Tune(args) => tune::run(&lab, args).await,
        Command::Takeover(args) => takeover::run(&lab, args).await,
        Command::Flame(args) => flame::run(&lab, args).await,
        Command::Bare(_) | Command::Document(_) => Ok(()),
    };
    lab.close().await?;
    done
}

async fn run(lab: &Lab, args: &RunArgs) -> Result<()> {
    let works: &[Work] = if args.only.is_empty() {
        &Work::ALL
    } else {
        &args.only
    };
    let folder = folder_of(args, is_published(args))?;
    // A run that is stopped halfway must leave the published results alone.
    let progress = folder_of(args, false)?.join("performance");
    std::fs::create_dir_all(&progress)
        .with_context(|| format!("cannot make {}", progress.display()))?;
    let rounds = |work: &Work| args.rounds.unwrap_or(work.default_rounds());
    let expected_s = |work: &Work| work.expected_s(rounds(work), args.before.is_some());
    let expected_s: f64 = works.iter().map(expected_s).sum();
    let most_rounds = works.iter().map(rounds).max().unwrap_or(1);
    let names = works.iter().map(|work| work.name().to_owned()).collect();
    let file = folder.join("performance/results.json");
    let published = is_published(args)
        .then(|| Results::read(&file))
        .transpose()?;
    let mut run = Run::new(
        lab,
        names,
        most_rounds,
        args.scale,
        expected_s,
        progress.join("results.json"),
    );
    run.matching.clone_from(&args.matching);
    if let Some(program) = &args.before {
        let path = program.canonicalize();
        let path = path.with_context(|| format!("cannot find {}", program.display()))?;
        run.before = Some(path.display().to_string().leak());
    }
    for work in works {
        run.rounds = rounds(work);
        work.run(&mut run).await?;
    }
    let mut results = run.results();
    // Print the results first, so that they are not lost if the document cannot be written.
    tell(&results, &folder);
    let failed = results.failures.len();
    if let Some(published) = published {
        results.complete_from(published)?;
        results.write(&file)?;
    }
    document::write(&results, &folder)?;
    ensure!(failed == 0, "{failed} runs failed");
    Ok(())
}

/// Only a complete run replaces the published document.
fn is_published(args: &RunArgs) -> bool {
    args.out.is_none()
        && args.only.is_empty()
        && args.matching.is_empty()
        && args.rounds.is_none_or(|rounds| rounds >= 2)
        && (args.scale - 1.0).abs() < 1e-9
}

fn folder_of(args: &RunArgs, is_published: bool) -> Result<PathBuf> {
    if let Some(folder) = &args.out {
        return Ok(folder.clone());
    }
    let project = Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .context("the crate is not in the project")?;
    Ok(project.join(if is_published {
        "docs/explanations"
    } else {
        "target/bench"
    }))
}

/// Prints the tables. Then prints a line for each target, in a format that other programs can read.
fn tell(results: &Results, folder: &Path) {
    for work in &results.works {
        println!("\n{work}\n{}", results.table(work).text());
    }
    println!("\n{}", targets::table(results).text());
    if results.measurements.iter().any(|run| run.variant == BEFORE) {
        println!("{}", targets::against_before(results).text());
    }
    for failure in &results.failures {
        println!("{failure}");
    }
    println!(
        "{} has the document, performance/results.json beside it every run",
        folder.display()
    );
    for line in targets::lines(results) {
        println!("{line}");
    }
}
