//! Measures what librdkafka alone needs. A program reads the same backlog and writes the same number of records of the
//! same size in transactions, but does not process anything and has no store.
//!
//! The program is a separate process, so that its CPU time is measured like that of the two systems.

use std::io::BufRead as _;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use engine::runtime::{
    kafka::{
        fetch::{Fetched, Fetcher},
        produce::BatchProducer,
    },
    store::rows::Rows,
};
use rdkafka::producer::Producer as _;
use serde::{Deserialize, Serialize};

use crate::input::Sender;
use crate::lab::{Lab, PARTITIONS};
use crate::load::Load;
use crate::machine::Usage;
use crate::results::{Values, throughput};
use crate::systems::{System, Variant};
use crate::topic;

/// Name in results, for the program with the memory allocator of the C library.
pub const NAME: &str = "librdkafka alone";
/// Name in results, for the program with the memory allocator of the state service.
pub const WITH_MIMALLOC: &str = "librdkafka alone, mimalloc";
/// Time limit for the program.
const PATIENCE: Duration = Duration::from_mins(5);
/// Maximum number of records that the program takes from librdkafka at once. The state service uses the same number.
const BATCH: usize = 1_000;
/// Commit interval of the program. It is the default of the state service.
const COMMIT: Duration = Duration::from_millis(100);

/// What to pass through.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// Brokers
    #[arg(long)]
    bootstrap: String,
    /// Topic to read, of the usual number of partitions
    #[arg(long)]
    from: String,
    /// Topic to write
    #[arg(long)]
    to: String,
    /// Records to read
    #[arg(long)]
    reports: u64,
    /// Records to write for each that is read
    #[arg(long)]
    rows: f64,
    /// Size of a written record in bytes
    #[arg(long)]
    row_bytes: usize,
    /// States to write for each record that is read
    #[arg(long)]
    states: f64,
    /// Size of a state in bytes
    #[arg(long)]
    state_bytes: usize,
}

/// What the program measures, from the first record to the last commit.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Passed {
    seconds: f64,
    reports: u64,
    written: u64,
    cpu_s: f64,
    peak_rss_mib: u64,
}

/// The two forms of the program. They are variants, so that they appear in the same table as the two systems.
pub(super) fn variants() -> [Variant; 2] {
    [NAME, WITH_MIMALLOC].map(|name| Variant::new(name, System::Ours, &[]))
}

/// Returns the path of the program, and the arguments that must come first.
fn program(variant: &Variant) -> Result<(PathBuf, &'static [&'static str])> {
    let this = std::env::current_exe()?;
    Ok(match variant.name == WITH_MIMALLOC {
        true => (this.with_file_name("pass-through"), &[]),
        false => (this, &["pass-through"]),
    })
}

/// Writes the backlog, and lets the program read it. `drained` has what was measured for the state service with the
/// same backlog.
pub(super) async fn pass_through(
    lab: &Lab,
    variant: &Variant,
    load: &Load,
    drained: &Values,
) -> Result<Values> {
    let app = lab.application("limit")?;
    lab.source_topic(&app).await?;
    let sender = Sender::to(&app).await?;
    let now_ms = jiff::Timestamp::now().as_millisecond();
    tokio::task::block_in_place(|| sender.send_all(load.reports(now_ms)))?;
    drop(sender);
    // These sizes include the keys of the records.
    let value = |id: &str| drained.get(id).copied().unwrap_or(0.0);
    let per_report = |id: &str| (value(id) / load.reports as f64).to_string();
    let bytes = |id: &str| format!("{:.0}", value(id));
    let (from, to) = (
        format!("{}.reports", app.id()),
        format!("{}.rows", app.id()),
    );
    lab.topic(&to, PARTITIONS).await?;
    let arguments = [
        ("--bootstrap", app.bootstrap().to_owned()),
        ("--from", from),
        ("--to", to),
        ("--reports", load.reports.to_string()),
        ("--rows", per_report("changelog_records")),
        ("--row-bytes", bytes("changelog_bytes")),
        ("--states", per_report("state_records")),
        ("--state-bytes", bytes("state_bytes")),
    ];
    let broker = lab.broker().await?;
    let arguments = arguments.into_iter();
    let (program, first) = program(variant)?;
    let output = tokio::process::Command::new(&program)
        .args(first)
        .args(arguments.flat_map(|(flag, value)| [flag.to_owned(), value]))
        .stdin(Stdio::null())
        .stderr(Stdio::inherit())
        .kill_on_drop(true)
        .output();
    let output = tokio::time::timeout(PATIENCE, output)
        .await?
        .with_context(|| format!("cannot run {}: build all of bench", program.display()))?;
    ensure!(output.status.success(), "it ended with {}", output.status);
    let line = output.stdout.lines().next().context("it said nothing")??;
    let passed: Passed = serde_json::from_str(&line)?;
    let broker = broker.zip(lab.broker().await?);
    topic::delete_all(&app).await?;
    let taken = (passed.cpu_s, passed.peak_rss_mib);
    Ok(throughput(passed.reports, passed.seconds, taken, broker))
}

/// The program that is measured. It reads all records, writes rows and states like the state service, and prints the
/// result as a line of JSON.
///
/// # Errors
/// Reading or writing has failed.
pub fn run(args: &Args) -> Result<()> {
    let read = Arc::new(AtomicU64::new(0));
    let failed = Arc::new(AtomicBool::new(false));
    let writing = {
        let (args, read, failed) = (args.clone(), Arc::clone(&read), Arc::clone(&failed));
        thread::spawn(move || {
            let written = write(&args, &read);
            failed.store(written.is_err(), Ordering::Release);
            written
        })
    };
    let config = topic::clients(&args.bootstrap).consumer("limit", "limit");
    let mut fetcher = Fetcher::new(&config, BATCH)?;
    for partition in 0..PARTITIONS {
        fetcher.assign(&args.from, partition, 0)?;
    }
    let me = std::process::id();
    let mut begun = None;
    let mut count = 0;
    // Add up the sizes of the values, so that the program really accesses each record.
    let mut bytes = 0;
    while count < args.reports && !failed.load(Ordering::Acquire) {
        for fetched in fetcher.next(Duration::from_millis(5)).iter() {
            if let Fetched::Record(_, record) = fetched {
                count += 1;
                bytes += record.value.map_or(0, <[u8]>::len);
            }
        }
        if begun.is_none() && count > 0 {
            begun = Some((Instant::now(), count, Usage::of(me)?));
        }
        read.store(count, Ordering::Release);
    }
    let written = writing
        .join()
        .map_err(|_| anyhow::anyhow!("the writer panicked"))??;
    ensure!(bytes > 0, "nothing was read");
    let (at, before, usage) = begun.context("nothing was read")?;
    let after = Usage::of(me)?;
    let passed = Passed {
        seconds: at.elapsed().as_secs_f64(),
        reports: count - before,
        written,
        cpu_s: after.cpu_s - usage.cpu_s,
        peak_rss_mib: after.peak_rss_mib,
    };
    println!("{}", serde_json::to_string(&passed)?);
    Ok(())
}

/// Writes rows and states, in proportion to the number of records that were read so far, until all are read. There is
/// one transaction in each commit interval. Like the state service, this writes many records in one call, waits until
/// they are delivered, and commits.
fn write(args: &Args, read: &AtomicU64) -> Result<u64> {
    let id = format!("{}-writer", args.to);
    let config =
        engine::runtime::kafka::transactional::transactional(&topic::clients(&args.bootstrap), &id);
    let (mut producer, [to]) = BatchProducer::new(&config, [&args.to])?;
    producer.client().init_transactions(PATIENCE)?;
    let kinds = [(args.rows, args.row_bytes), (args.states, args.state_bytes)];
    let payloads = kinds.map(|(_, bytes)| vec![b'x'; bytes.saturating_sub(8)]);
    let mut done = [0_u64; 2];
    loop {
        let started = Instant::now();
        let seen = read.load(Ordering::Acquire);
        producer.client().begin_transaction()?;
        for (kind, payload) in payloads.iter().enumerate() {
            let due = whole(kinds[kind].0 * seen as f64);
            for partition in 0..PARTITIONS {
                let keys = done[kind] + u64::from(partition)..due;
                let mut rows = Rows::default();
                for key in keys.step_by(PARTITIONS as usize) {
                    rows.push(&key.to_be_bytes(), Some(payload));
                }
                let (all, rows) = (0..rows.len(), rows.into());
                let partition = Some(i32::try_from(partition)?);
                producer.produce_held(to, partition, &rows, all, || true)?;
            }
            done[kind] = done[kind].max(due);
        }
        while producer.in_flight() > 0 {
            producer.serve(COMMIT);
        }
        if let Some(error) = producer.failed() {
            bail!("a row was not delivered: {error}");
        }
        producer.client().commit_transaction(PATIENCE)?;
        if seen >= args.reports {
            return Ok(done.iter().sum());
        }
        thread::sleep(COMMIT.saturating_sub(started.elapsed()));
    }
}

/// Converts a number of records to an integer. The number is small enough for that.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
fn whole(records: f64) -> u64 {
    records as u64
}
