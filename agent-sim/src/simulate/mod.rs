//! `agent-sim simulate`: generates the reports of simulated agents, and sends or records them.

use std::{
    io::{self, BufWriter, Write},
    sync::Arc,
};

use anyhow::Context as _;
use common::{
    avro::registry::Registry,
    process::{output, private_files, shutdown::Shutdown},
    schema::SITE_ATTACK_REPORT,
};

use crate::{
    connection::SITE_ATTACK_RECORD,
    delivery::{Delivery, Outcome},
    generator::{Generator, Observation, Paced, Slot, Timed},
    ndjson,
    pace::{Pacer, Rate, now_ms},
    profile::{Files, Profile},
    progress::Progress,
    schema::Schema,
    summary::Summary,
};

mod config;

pub use config::Config;
pub(crate) use config::parse_time;

/// Sends or records reports until `--count` or `--duration` is reached, or until `shutdown`. Then waits until all
/// reports are delivered, and prints a summary.
///
/// # Errors
/// The profile has mistakes, the recording cannot be written, or a report was not delivered.
pub async fn run(config: Config, shutdown: Shutdown) -> anyhow::Result<()> {
    let files = config.files.read()?;
    if config.print_profile {
        return print_profile(&config, files).await;
    }
    if config.to.is_some() {
        let schema = files.schema.as_deref().unwrap_or(SITE_ATTACK_REPORT);
        let profile = files.profile(Schema::parse(schema, &[])?)?;
        return tokio::task::spawn_blocking(move || record(&config, &profile, &shutdown)).await?;
    }
    let signer = config.signing.signer(&config.connection.application_id)?;
    let delivery = tokio::select! {
        delivery = Delivery::open(&config.connection, &files) => delivery?.signed_by(signer),
        () = shutdown.cancelled() => return Ok(()),
    };
    let profile = &delivery.profile;
    if config.files.profile.is_none() && profile.schema.name != SITE_ATTACK_RECORD {
        let schema = &profile.schema.name;
        let settings = profile.settings.line();
        tracing::info!(
            schema,
            settings,
            "the schema decides what reports contain; to change it, see --print-profile"
        );
    }
    tokio::task::spawn_blocking(move || produce(&config, &delivery, &shutdown)).await?
}

/// Prints the complete profile, also if it has mistakes.
async fn print_profile(config: &Config, mut files: Files) -> anyhow::Result<()> {
    let schema = match &files.schema {
        Some(text) => Schema::parse(text, &[])?,
        None => {
            let registry = Registry::new(&config.connection.registry)?;
            let found = config.connection.find_schema(&registry, None).await?;
            found.warn_if_assumed(&config.connection.application_id);
            found.fields
        }
    };
    files.settings.complete(&schema);
    write!(io::stdout(), "{}", files.settings.text(&schema)).context("cannot print the profile")?;
    files.profile(schema).map(drop)
}

fn produce(config: &Config, delivery: &Delivery, shutdown: &Shutdown) -> anyhow::Result<()> {
    let start_ms = now_ms();
    let settings = config.settings_for(&delivery.profile.schema.name, start_ms);
    let generator = Generator::new(settings, config.seed, start_ms)
        .with_alarming(config.alarming.of(config.agents));
    let pacer = Pacer::start(shutdown.clone());
    let mut run = Run {
        progress: Progress::new(config.count),
        summary: Summary::of(&delivery.profile.schema),
        delivery,
        seed: config.seed,
        start_ms,
        shutdown,
    };
    let sent = match config.rate {
        Rate::PerSecond(rate) => run.paced(Paced::new(generator, rate), &pacer),
        Rate::Max => run.unpaced(generator),
    };
    delivery.finish(shutdown);
    run.progress.finish();
    let outcome: &Outcome = delivery.outcome();
    let summary = run.summary.finished(Some(outcome), pacer.elapsed());
    output::say(&summary);
    sent?;
    summary.check(outcome.first_error())
}

struct Run<'a> {
    progress: Progress,
    summary: Summary,
    delivery: &'a Delivery,
    seed: u64,
    start_ms: i64,
    shutdown: &'a Shutdown,
}

impl Run<'_> {
    fn paced(&mut self, reports: Paced, pacer: &Pacer) -> anyhow::Result<()> {
        for Timed { due, report } in reports {
            if !pacer.wait_until(due) || !self.send(report)? {
                break;
            }
        }
        Ok(())
    }

    fn unpaced(&mut self, mut generator: Generator) -> anyhow::Result<()> {
        while !self.shutdown.is_cancelled() {
            match generator.slot(now_ms()) {
                Slot::Report(report) => {
                    if !self.send(report)? {
                        break;
                    }
                }
                Slot::Silence => {}
                Slot::End => break,
            }
        }
        Ok(())
    }

    fn send(&mut self, seen: Observation) -> anyhow::Result<bool> {
        let report = self.delivery.profile.record(seen, self.seed, self.start_ms);
        let sent = self.delivery.send(&report, self.shutdown)?;
        if sent {
            self.summary.count(&report);
            if self.summary.sent.is_multiple_of(16) || self.delivery.outcome().failed() > 0 {
                let outcome = self.delivery.outcome();
                self.progress.show(self.summary.sent, Some(outcome));
            }
        }
        Ok(sent)
    }
}

fn record(config: &Config, profile: &Arc<Profile>, shutdown: &Shutdown) -> anyhow::Result<()> {
    let (Some(path), Rate::PerSecond(rate)) = (&config.to, config.rate) else {
        anyhow::bail!("a recording needs --to and a --rate that is a number");
    };
    let to_stdout = path.as_os_str() == "-";
    let mut file: Box<dyn Write> = if to_stdout {
        Box::new(BufWriter::new(io::stdout().lock()))
    } else {
        let file = private_files::create(path)
            .with_context(|| format!("cannot write {}", path.display()))?;
        Box::new(BufWriter::new(file))
    };
    let start_ms = config.start_at.unwrap_or_else(now_ms);
    let settings = config.settings_for(&profile.schema.name, start_ms);
    let generator = Generator::new(settings, config.seed, start_ms)
        .with_alarming(config.alarming.of(config.agents));
    let started = std::time::Instant::now();
    let mut summary = Summary::of(&profile.schema);
    for Timed { report, .. } in Paced::new(generator, rate) {
        if shutdown.is_cancelled() {
            break;
        }
        let report = profile.record(report, config.seed, start_ms);
        summary.count(&report);
        writeln!(file, "{}", ndjson::write(&report)?)
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    file.flush()
        .with_context(|| format!("cannot write {}", path.display()))?;
    let summary = summary.finished(None, started.elapsed());
    if to_stdout {
        output::complain(&summary);
    } else {
        output::say(&summary);
    }
    Ok(())
}
