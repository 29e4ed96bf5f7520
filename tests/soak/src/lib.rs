//! Breaks a running cluster on purpose, and checks that no record or state was lost, repeated or wrong.
//!
//! - [`plan`]: the order of faults, which follows from the seed. [`faults`]: how they are injected.
//! - [`generator`] and [`writer`]: the records that are written during the faults.
//! - [`model`]: a second implementation of the rules. [`checker`]: compares it with the topics, answers and stores.
//! - [`world`] and [`instance`]: the cluster. [`probes`]: measure pauses of partitions.
//! - [`soak`]: a whole run. [`report`]: its output.
//! - [`chain`]: another kind of run, which checks what people are told.

use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};

pub mod chain;
pub mod checker;
mod dump;
pub mod faults;
pub mod generator;
pub mod instance;
pub mod model;
pub mod options;
pub mod plan;
pub mod probes;
pub mod random;
pub mod report;
pub mod soak;
pub mod tail;
mod verify;
pub mod world;
pub mod writer;

pub use common::now_ms;
pub use options::Options;

/// Runs the soak, or prints its plan or the merged results of earlier runs. The exit code is 0 if there are no
/// findings.
///
/// # Errors
/// The soak itself has failed, for example because a server did not start.
pub async fn run(options: Options) -> Result<ExitCode> {
    if !options.sum.is_empty() {
        print!("{}", report::sum(&options.sum)?);
        return Ok(ExitCode::SUCCESS);
    }
    let seed = options.seed.unwrap_or_else(|| now_ms().unsigned_abs());
    if options.chain.chain.is_some() {
        return Box::pin(chain::run(&options, seed)).await;
    }
    let kinds = options.kinds();
    ensure!(
        !kinds.is_empty(),
        "no fault is possible: leader-kill needs three brokers"
    );
    ensure!(
        options.overlap < options.instances,
        "overlap: somebody must survive, so less than the instances"
    );
    if let Some(count) = options.plan {
        for step in plan::Plan::new(seed, &kinds).take(count) {
            println!("{step}");
        }
        return Ok(ExitCode::SUCCESS);
    }
    let report = soak::run(&options, seed).await?;
    println!("\n{}\n{}", report.table(), report.summary());
    if let Some(path) = &options.json {
        let json = serde_json::to_string_pretty(&report)?;
        std::fs::write(path, json).with_context(|| format!("cannot write {}", path.display()))?;
    }
    if report.findings.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    // Repeat the findings at the end, because the first lines of a long output are often cut off.
    for finding in &report.findings {
        println!("FOUND {finding}");
    }
    println!("repeat it with: {}", report.command);
    Ok(ExitCode::FAILURE)
}

#[cfg(test)]
mod tests;
