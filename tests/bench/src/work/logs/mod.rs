//! Measures `state-service backtest` on log files, beside jq and DuckDB, and counts its instructions with Valgrind. Whichever of these
//! three is not installed is left out.

use std::fs;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use e2e::Application;

use super::command;
use super::instructions::{self, Counter};
use crate::lab::Lab;
use crate::results::Values;
use crate::run::Run;
use crate::systems::{OURS, System, Variant};

pub(crate) mod cases;
mod findings;
pub(super) mod lines;
pub(crate) mod tools;

use cases::{Case, Log};
use findings::Findings;
use lines::Format;
use tools::Tool;

/// Instructions are counted for the beginning of a log, because Valgrind is slow. The log is this many times as long.
const SAMPLES_IN_LOG: u64 = 10;

/// Expected duration of a round in seconds, and of one measurement.
pub(crate) const SECONDS: f64 = 240.0;
const STEP_SECONDS: f64 = SECONDS / 21.0;

/// The log of one case, in its folder.
struct Subject<'l> {
    lab: &'l Lab,
    app: Application,
    case: Case,
    bytes: u64,
    log: Log,
    /// What the first backtest has found.
    findings: Option<Findings>,
}

/// Measures each case in each round. The values of a report are those of a line here.
///
/// # Errors
/// The logs or the results cannot be written.
pub async fn run(run: &mut Run<'_>) -> Result<()> {
    for case in cases::ALL {
        run.now(&format!("logs, {}: writing the log", case.name));
        let app = run.lab.application("logs")?;
        let bytes = run.scaled(case.bytes);
        let log = case.write(app.folder(), "edge", bytes)?;
        let mut subject = Subject {
            lab: run.lab,
            app,
            case,
            bytes,
            log,
            findings: None,
        };
        for round in 1..=run.rounds {
            measure_round(run, &mut subject, round).await?;
        }
        for file in &subject.log.files {
            fs::remove_file(subject.app.folder().join(file))?;
        }
    }
    Ok(())
}

async fn measure_round(run: &mut Run<'_>, subject: &mut Subject<'_>, round: usize) -> Result<()> {
    let case = subject.case;
    let step = ("logs", case.name, round);
    let ours = Variant::new(OURS, System::Ours, &[]);
    // Releases up to 0.6 read no access logs.
    let is_access_log = matches!(case.format, Format::Combined | Format::CombinedWithSite);
    let variants = if case.is_long() || is_access_log {
        vec![ours]
    } else {
        run.with_before(&ours)
    };
    // Another round would count the same instructions.
    let counts = round == 1 && !case.is_long() && command::is_installed("valgrind");
    for variant in variants {
        let measuring = subject.measure_backtest(variant.program, counts);
        run.step(step, &variant, STEP_SECONDS, measuring).await?;
    }
    for tool in tools::all(case.format, &subject.log) {
        if !case.is_long() && command::is_installed(tool.program) {
            let variant = Variant::new(tool.name, System::Ours, &[]);
            let measuring = subject.measure_tool(&tool);
            run.step(step, &variant, STEP_SECONDS, measuring).await?;
        }
    }
    Ok(())
}

impl Subject<'_> {
    async fn measure_tool(&self, tool: &Tool) -> Result<Values> {
        let (values, output) = self
            .execute(tool.program.into(), &tool.arguments, &self.log)
            .await?;
        ensure!(
            output.contains(&tool.result),
            "the result is wrong: {output:.1000}"
        );
        Ok(values)
    }

    async fn measure_backtest(&mut self, program: &str, counts: bool) -> Result<Values> {
        let program = e2e::binary(program)?;
        let arguments = backtest_arguments(&self.log);
        let (mut values, output) = self.execute(program.clone(), &arguments, &self.log).await?;
        self.check(&output)?;
        if counts {
            let counter = Counter::new(&program, self.app.folder())?;
            let count = self.instructions_for_line(&counter).await?;
            values.insert(instructions::METRIC.to_owned(), count);
        }
        Ok(values)
    }

    /// Fails unless a backtest has found incidents, and the same as the first one.
    fn check(&mut self, output: &str) -> Result<()> {
        let findings = Findings::read(output)?;
        match &self.findings {
            Some(first) => first.ensure_same(&findings)?,
            None => self.findings = Some(findings),
        }
        Ok(())
    }

    /// The instructions for a log of one line are those of the start, and are subtracted.
    async fn instructions_for_line(&self, counter: &Counter) -> Result<f64> {
        let (_, of_start) = self.count(counter, 1).await?;
        let (lines, of_sample) = self.count(counter, self.bytes / SAMPLES_IN_LOG).await?;
        Ok((of_sample - of_start) / f64::from(lines - 1))
    }

    /// Returns the number of lines in the first `bytes` of the log, and the instructions of their backtest.
    async fn count(&self, counter: &Counter, bytes: u64) -> Result<(u32, f64)> {
        let sample = self.case.write(self.app.folder(), "sample", bytes)?;
        let arguments = backtest_arguments(&sample);
        self.execute(counter.script.clone(), &arguments, &sample)
            .await?;
        Ok((sample.lines, counter.take()?))
    }

    /// Returns the values of a command that reads `log`, and what it has printed.
    async fn execute(
        &self,
        program: PathBuf,
        arguments: &[String],
        log: &Log,
    ) -> Result<(Values, String)> {
        let arguments = Vec::from_iter(arguments.iter().map(String::as_str));
        let lines = log.lines.into();
        let values = command::measure_any(self.lab, &self.app, program, &arguments, lines).await;
        let output = fs::read_to_string(command::log(&self.app))?;
        fs::remove_file(command::log(&self.app))?;
        Ok((values?, output))
    }
}

fn backtest_arguments(log: &Log) -> Vec<String> {
    let flags = ["backtest", "--count-together", "--json"].map(str::to_owned);
    [&flags, &log.files[..]].concat()
}
