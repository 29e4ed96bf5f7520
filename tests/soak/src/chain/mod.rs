//! The soak of the whole chain, from the agents to the people on call.
//!
//! `agents` report to an `installation`, which `faults` break, with the steps in `operations`, `monitors`, `maintenance` and
//! `broker_stops`. What `receivers` and the `page` see goes through the `timeline` to the `checker`, which has the only rule.

mod agents;
mod balancer;
mod broker_files;
mod broker_stops;
mod checker;
mod faults;
mod installation;
mod maintenance;
mod monitors;
mod operations;
mod page;
mod pager;
mod quiet;
mod receivers;
mod run;
mod scenario;
mod timeline;

use std::{
    path::PathBuf,
    process::ExitCode,
    sync::atomic::Ordering::Relaxed,
    time::{Duration, Instant},
};

use anyhow::Result;
use clap::ValueEnum as _;

use self::{
    agents::{Defect, SPARE},
    run::ChainRun,
};
pub use self::{faults::ChainFault, quiet::QuietRun, scenario::ChainScenario};
use crate::{Options, random::Random};

/// The options of `soak --chain`.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "The whole chain")]
pub struct ChainOptions {
    /// Check mail, pager and page instead of records, with these faults; default: all. Of the options above, only --minutes,
    /// --seed and --keep apply
    #[arg(long, env = "SOAK_CHAIN", value_name = "FAULTS", num_args = 0.., value_delimiter = ',', conflicts_with_all = ["faults", "beside", "plan", "json"])]
    pub chain: Option<Vec<ChainFault>>,
    /// The scenario of the state service
    #[arg(
        long,
        env = "SOAK_SCENARIO",
        value_name = "NAME",
        requires = "chain",
        default_value = "site-attack"
    )]
    pub scenario: ChainScenario,
    /// No attack, so each page is a finding; without a value: noise
    #[arg(long, env = "SOAK_QUIET", value_name = "KIND", requires = "chain", num_args = 0..=1, default_missing_value = "noise")]
    pub quiet: Option<QuietRun>,
    /// Time until all must agree, or a person is told; the notifier gets a third of it as --outage-after
    #[arg(long, env = "SOAK_WITHIN", value_name = "DURATION", default_value = "90s", value_parser = humantime::parse_duration)]
    pub within: Duration,
    /// Folder with the `state-service` and `notifier` to run; default: those of this build
    #[arg(long, env = "SOAK_PROGRAMS", value_name = "FOLDER", requires = "chain", value_parser = |path: &str| std::fs::canonicalize(path))]
    pub programs: Option<PathBuf>,
}

/// Runs rounds until the time is over, or until the first finding.
pub(crate) async fn run(options: &Options, seed: u64) -> Result<ExitCode> {
    let mut run = ChainRun::start(&options.chain, seed).await?;
    println!(
        "seed {seed}; timeline, mails and logs are in {}",
        run.installation.app.folder().display()
    );
    let ended = rounds(&mut run, options, seed).await;
    let breaches = run.timeline.checker().breaches.clone();
    let mut findings: Vec<_> = breaches
        .iter()
        .map(|breach| format!("{breach:?}"))
        .collect();
    let subjects = run.receivers.subjects.lock().clone();
    let pages = run.receivers.pages.load(Relaxed);
    if let Some(quiet) = options.chain.quiet {
        for subject in &subjects {
            println!("mail: {subject}");
        }
        findings.extend(quiet.findings(&subjects, pages, run.planned_stops, options.minutes));
    }
    if options.keep || ended.is_err() || !findings.is_empty() {
        run.installation.app.keep();
        let log = run.installation.kafka.folder().join("broker-1/server.log");
        std::fs::copy(log, run.installation.app.folder().join("broker.log"))?;
    }
    if findings.is_empty() {
        println!(
            "{} rounds, {} mails, {pages} pages, 0 findings",
            ended?,
            subjects.len()
        );
        return Ok(ExitCode::SUCCESS);
    }
    for finding in findings {
        println!("FOUND {finding}");
    }
    println!("repeat it with the same options and --seed {seed}");
    Ok(ExitCode::FAILURE)
}

/// Returns the number of rounds. Each fault has its turn before any is repeated.
async fn rounds(run: &mut ChainRun, options: &Options, seed: u64) -> Result<usize> {
    let faults = match (options.chain.quiet, options.chain.chain.as_deref()) {
        (Some(quiet), _) => quiet.faults(),
        (None, None | Some([])) => ChainFault::value_variants(),
        (None, Some(chosen)) => chosen,
    };
    run.change_sites(40);
    run.settle().await?;
    let (began, mut order) = (Instant::now(), Random::of(seed, "order"));
    let (mut waiting, mut count) = (Vec::new(), 0);
    while began.elapsed().as_secs_f64() < options.minutes * 60.0 {
        if waiting.is_empty() {
            waiting = faults.to_vec();
        }
        let fault = waiting.remove(order.below(waiting.len() as u64).try_into()?);
        count += 1;
        let line = format!(
            "round {count} after {} s: {fault:?}",
            began.elapsed().as_secs()
        );
        println!("{line}");
        run.timeline.note(&line);
        Box::pin(run.round(fault)).await?;
        if options.chain.quiet == Some(QuietRun::Noise) {
            // By now, the agent is steady. Its clock stays wrong.
            run.fleet.set_defect(SPARE, Some(Defect::ClockAhead));
        }
    }
    run.wait_for_last_end().await?;
    Ok(count)
}
