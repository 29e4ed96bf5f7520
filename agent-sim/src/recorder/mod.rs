//! `agent-sim record`: writes the reports in a topic to a recording.

use std::{
    io::{self, BufWriter, Write},
    path::PathBuf,
};

use anyhow::{Context as _, ensure};
use clap::Parser;
use common::{
    avro::registry::Registry,
    kafka::{
        reader::{self, TopicReader},
        record::TopicRecord,
    },
    process::{
        config::Validate, logging, output, private_files, shutdown::Shutdown, time::moment_from_now,
    },
};
use flate2::{Compression, write::GzEncoder};

use crate::connection;
use reports::ReportReader;

mod reports;

/// Write the reports in an application's topic to a file that replay and backtest read
///
/// The reports of all partitions are written in the order of their timestamps, as JSON lines. Operators' commands and unreadable
/// records are left out.
#[derive(Debug, Clone, Parser)]
#[command(
    name = "agent-sim record",
    version = common::RELEASE,
    after_help = "Example: agent-sim record night.ndjson.gz --since 12h"
)]
pub struct Config {
    /// The recording; `-` for standard output. A name that ends with .gz is compressed
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// TOML file with any of these settings
    #[arg(long, env = "AGENT_SIM_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Start of the period: a duration ago, or a timestamp with a time zone; default: the oldest report
    #[arg(long, value_name = "TIME", value_parser = moment_from_now)]
    pub since: Option<i64>,
    /// End of the period, in the same format as --since; default: now
    #[arg(long, value_name = "TIME", value_parser = moment_from_now)]
    pub until: Option<i64>,
    /// Where the reports are
    #[command(flatten)]
    pub connection: connection::Args,
    /// Settings of the logs
    #[command(flatten)]
    pub telemetry: logging::LogArgs,
}

impl Validate for Config {
    fn validate(&self) -> Vec<String> {
        self.connection.mistakes()
    }
}

/// Writes the recording, and says how many reports it has. Stops early at `shutdown`.
///
/// # Errors
/// The topic cannot be read, or the file cannot be written.
pub async fn run(config: Config, shutdown: Shutdown) -> anyhow::Result<()> {
    tokio::task::spawn_blocking(move || record(&config, &shutdown)).await?
}

/// One partition, with its next record.
struct Partition {
    topic: TopicReader,
    next: Option<TopicRecord>,
}

impl Partition {
    /// Returns the next record, and reads the one after it.
    fn advance(&mut self) -> anyhow::Result<Option<TopicRecord>> {
        let after = self.topic.next_record()?;
        Ok(std::mem::replace(&mut self.next, after))
    }
}

fn record(config: &Config, shutdown: &Shutdown) -> anyhow::Result<()> {
    let topic = config.connection.topic();
    let registry = Registry::new(&config.connection.registry)?;
    let settings = reader::offline_settings(&config.connection.kafka, "agent-sim");
    let offsets =
        TopicReader::connect(&settings, &topic)?.offsets(config.since.unwrap_or_default())?;
    let mut partitions = Vec::new();
    for (number, offsets) in (0..)
        .zip(offsets)
        .filter(|(_, offsets)| !offsets.is_empty())
    {
        let mut partition = Partition {
            topic: TopicReader::connect(&settings, &topic)?.with_registry(&registry),
            next: None,
        };
        partition.topic.start([(number, offsets)])?;
        partition.advance()?;
        partitions.push(partition);
    }
    let mut reports = ReportReader::new(registry, &topic);
    let until_ms = config.until.unwrap_or_else(common::process::time::now_ms);
    write_to(&config.file, |out| {
        write_reports(&mut partitions, until_ms, &mut reports, shutdown, out)
    })
}

/// Writes the reports of all partitions up to `until_ms`, the oldest first.
fn write_reports(
    partitions: &mut [Partition],
    until_ms: i64,
    reports: &mut ReportReader,
    shutdown: &Shutdown,
    out: &mut dyn Write,
) -> anyhow::Result<()> {
    let mut written = 0_u64;
    let mut left_out = 0_u64;
    // A record from the future must not hold back the rest of its partition.
    while let Some(oldest) = partitions
        .iter_mut()
        .filter(|one| one.next.is_some())
        .min_by_key(|partition| {
            partition
                .next
                .as_ref()?
                .timestamp_ms
                .filter(|at_ms| *at_ms <= until_ms)
        })
    {
        ensure!(!shutdown.is_cancelled(), "stopped after {written} reports");
        let record = oldest
            .advance()?
            .filter(|record| record.timestamp_ms <= Some(until_ms));
        match record.map(|record| reports.read(&record)).transpose()? {
            Some(Some(report)) => {
                writeln!(out, "{report}")?;
                written += 1;
            }
            Some(None) => left_out += 1,
            None => {}
        }
    }
    out.flush()?;
    output::complain(format!(
        "{written} reports were recorded, and {left_out} other records left out"
    ));
    Ok(())
}

fn write_to(
    path: &std::path::Path,
    write: impl FnOnce(&mut dyn Write) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    if path.as_os_str() == "-" {
        return write(&mut BufWriter::new(io::stdout().lock()));
    }
    let file =
        private_files::create(path).with_context(|| format!("cannot write {}", path.display()))?;
    if path.extension().is_none_or(|end| end != "gz") {
        return write(&mut BufWriter::new(file));
    }
    let mut packed = GzEncoder::new(file, Compression::fast());
    write(&mut BufWriter::new(&mut packed))?;
    Ok(packed.try_finish()?)
}
