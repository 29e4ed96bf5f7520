//! `agent-sim replay`: sends the reports of a recording.

use std::{
    collections::HashSet,
    fs::File,
    io::{self, BufRead, BufReader},
    path::PathBuf,
    sync::mpsc::{Receiver, RecvTimeoutError, sync_channel},
    time::Duration,
};

use anyhow::{Context as _, bail};
use clap::Parser;
use common::{
    avro::recording,
    process::{config::Validate, logging, output, shutdown::Shutdown},
};

use crate::{
    connection,
    delivery::Delivery,
    ndjson::{self, Replay},
    pace::{Pacer, Speed, now_ms},
    profile,
    progress::Progress,
    record::Record,
    signing::SigningArgs,
    summary::Summary,
};

/// Maximum number of unknown fields that are named.
const MAX_UNKNOWN_FIELDS: usize = 20;

/// Send a recording: one report per line, as JSON
///
/// The fields are those of the Avro schema of the application's reports. For site-attack, these are required: object_id,
/// agent_id, verdict (CLEAR or UNDER_ATTACK), observed_at_ms and sequence. These are optional: attack_kind,
/// requests_per_second and detail. A report of any scenario may also have check_id, began_at_ms and valid_until_ms; these
/// two times are shifted with the time of observation. Other fields are ignored, with one warning for each. Blank lines are
/// skipped. Invalid lines are reported on standard error and skipped. The file may also be a JSON array, and may be compressed
/// with gzip.
#[derive(Debug, Clone, Parser)]
#[command(
    name = "agent-sim replay",
    version = common::RELEASE,
    after_help = "\
Examples:
  The shipped wave, ten times faster than it was recorded:
    agent-sim replay agent-sim/samples/wave.ndjson --speed 10

  One report from another program:
    echo '{\"object_id\":\"shop.example.com\",\"agent_id\":\"me\",\"verdict\":\"UNDER_ATTACK\",\\
           \"observed_at_ms\":0,\"sequence\":1}' | agent-sim replay -

  Stop at the first invalid line, and keep the file's timestamps:
    agent-sim replay --strict --keep-times --speed max reports.ndjson"
)]
pub struct Config {
    /// The recording; `-` for standard input
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// TOML file with any of these settings: `speed = 10`
    #[arg(long, env = "AGENT_SIM_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// How many times faster than recorded, or `max` for no pauses. Times of observation change by the same factor
    #[arg(long, value_name = "S|max", default_value = "1")]
    pub speed: Speed,
    /// Shift the times of observation so that the first report is observed now (this is the default)
    #[arg(long, overrides_with = "keep_times")]
    pub shift_to_now: bool,
    /// Keep the times of observation of the file
    #[arg(long, overrides_with = "shift_to_now")]
    pub keep_times: bool,
    /// Stop at the first bad line or unknown field, and exit with 1
    #[arg(long)]
    pub strict: bool,
    /// What the reports contain
    #[command(flatten)]
    pub files: profile::Args,
    /// Where the reports are sent
    #[command(flatten)]
    pub connection: connection::Args,
    /// The keys with which reports are signed
    #[command(flatten)]
    pub signing: SigningArgs,
    /// Settings of the logs
    #[command(flatten)]
    pub telemetry: logging::LogArgs,
}

impl Validate for Config {
    fn validate(&self) -> Vec<String> {
        self.connection.mistakes()
    }
}

/// Sends all reports of the recording, waits until they are delivered, and prints a summary. Stops early at `shutdown`.
///
/// # Errors
/// The file cannot be read or contains no report. With `--strict`, a line has a mistake. Or a report was not delivered.
pub async fn run(config: Config, shutdown: Shutdown) -> anyhow::Result<()> {
    let mut files = config.files.read()?;
    files.is_recorded = true;
    let lines = read(&config)?;
    let signer = config.signing.signer(&config.connection.application_id)?;
    let delivery = tokio::select! {
        delivery = Delivery::open(&config.connection, &files) => delivery?.signed_by(signer),
        () = shutdown.cancelled() => bail!("stopped before a report was sent"),
    };
    tokio::task::spawn_blocking(move || replay(&config, &lines, &delivery, &shutdown)).await?
}

/// Reads the lines of the recording on a separate thread: a thread that waits for input from a terminal cannot be
/// interrupted by Ctrl-C.
fn read(config: &Config) -> anyhow::Result<Receiver<io::Result<Vec<u8>>>> {
    let from: Box<dyn BufRead + Send> = if config.file.as_os_str() == "-" {
        Box::new(BufReader::new(io::stdin()))
    } else {
        let file = File::open(&config.file);
        let file = file.with_context(|| format!("cannot read {}", config.file.display()))?;
        Box::new(BufReader::new(file))
    };
    let (to, lines) = sync_channel(1_024);
    std::thread::Builder::new()
        .name("replay-reader".into())
        .spawn(move || {
            let lines = match recording::open(from) {
                Ok(lines) => lines,
                Err(error) => return drop(to.send(Err(error))),
            };
            for line in lines {
                let is_broken = line.is_err();
                if to.send(line).is_err() || is_broken {
                    break;
                }
            }
        })
        .context("cannot start a thread")?;
    Ok(lines)
}

fn replay(
    config: &Config,
    lines: &Receiver<io::Result<Vec<u8>>>,
    delivery: &Delivery,
    shutdown: &Shutdown,
) -> anyhow::Result<()> {
    let pacer = Pacer::start(shutdown.clone());
    let mut summary = Summary::of(&delivery.profile.schema);
    summary.bad_lines = Some(0);
    let sent = send_all(config, lines, delivery, shutdown, &pacer, &mut summary);
    delivery.finish(shutdown);
    let outcome = delivery.outcome();
    let summary = summary.finished(Some(outcome), pacer.elapsed());
    output::say(&summary);
    sent?;
    match summary.sent {
        0 if shutdown.is_cancelled() => bail!("stopped before a report was sent"),
        0 => bail!("{} has no report that could be sent", config.file.display()),
        _ => {}
    }
    summary.check(outcome.first_error())
}

fn send_all(
    config: &Config,
    lines: &Receiver<io::Result<Vec<u8>>>,
    delivery: &Delivery,
    shutdown: &Shutdown,
    pacer: &Pacer,
    summary: &mut Summary,
) -> anyhow::Result<()> {
    let start_ms = now_ms();
    let mut times = Replay::new(config.speed, !config.keep_times);
    let mut clock = Clock::default();
    let is_fast = matches!(config.speed, Speed::Max);
    let needs_order = is_fast && !config.keep_times && !delivery.profile.has_sequence;
    let mut progress = Progress::new(None);
    let mut number = 0_u64;
    let mut unknown = HashSet::new();
    while let Some(line) = next(lines, shutdown) {
        number += 1;
        let line = line.with_context(|| format!("{}, line {number}", config.file.display()))?;
        let mut report = match ndjson::parse_bytes(&line, &delivery.profile, |name| {
            warn_once(config, number, name, &mut unknown);
            config.strict
        }) {
            Ok(Some(report)) => report,
            Ok(None) => continue,
            Err(why) if config.strict => {
                bail!("{}, line {number}: {why}", config.file.display());
            }
            Err(why) => {
                output::complain(format!("{}, line {number}: {why}", config.file.display()));
                summary.bad_lines = summary.bad_lines.map(|bad| bad + 1);
                continue;
            }
        };
        let observed = report.observed_at_ms();
        let due = Duration::from_millis(times.due_ms(observed).cast_unsigned());
        if let Some(pause) = long_pause(due.saturating_sub(pacer.elapsed())) {
            output::complain(format!("{}, line {number}: {pause}", config.file.display()));
        }
        if !pacer.wait_until(due) {
            break;
        }
        let now_ms = if needs_order {
            clock.now_ms(&report)
        } else {
            now_ms()
        };
        times.retime(&mut report, start_ms, now_ms);
        if !delivery.send(&report, shutdown)? {
            break;
        }
        summary.count(&report);
        progress.show(summary.sent, Some(delivery.outcome()));
    }
    progress.finish();
    Ok(())
}

/// Warns of the unknown field `name` in line `number`, unless it is in `unknown` already or `--strict` refuses it.
fn warn_once(config: &Config, number: u64, name: &str, unknown: &mut HashSet<String>) {
    if !config.strict && unknown.len() < MAX_UNKNOWN_FIELDS && unknown.insert(name.to_owned()) {
        let file = config.file.display();
        output::complain(format!(
            "{file}, line {number}: the schema has no field {name:?}; it is left out"
        ));
    }
}

/// Gives the reports of an agent about an object different times. Without sequence numbers, the state service takes a
/// second report with the same time for a repetition of the first one.
#[derive(Default)]
struct Clock {
    now_ms: i64,
    /// The agents and objects that have a report with this time.
    reported: HashSet<(String, String)>,
}

impl Clock {
    /// The current time. Waits for the next millisecond if the agent's last report about the object has this one.
    fn now_ms(&mut self, report: &Record) -> i64 {
        let key = (report.agent_id().to_owned(), report.object_id().to_owned());
        loop {
            let now_ms = now_ms();
            if now_ms != self.now_ms {
                self.now_ms = now_ms;
                self.reported.clear();
            }
            if !self.reported.contains(&key) {
                self.reported.insert(key);
                return now_ms;
            }
            std::thread::sleep(Duration::from_micros(100));
        }
    }
}

/// Says how long the replay waits for the next report, if that is more than a minute. A wrong time in a recording can
/// cause a pause of decades.
fn long_pause(pause: Duration) -> Option<String> {
    let shown = humantime::format_duration(Duration::from_secs(pause.as_secs()));
    let is_long = pause > Duration::from_mins(1);
    is_long.then(|| format!("this report comes in {shown}; with `--speed max`, nothing waits"))
}

/// Returns the next line; `None` at the end of the recording, or after `shutdown`.
fn next(lines: &Receiver<io::Result<Vec<u8>>>, shutdown: &Shutdown) -> Option<io::Result<Vec<u8>>> {
    while !shutdown.is_cancelled() {
        match lines.recv_timeout(Duration::from_millis(50)) {
            Ok(line) => return Some(line),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return None,
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use common::schema::SITE_ATTACK_REPORT;

    use super::*;
    use crate::{
        profile::{Profile, Settings},
        schema::Schema,
    };
    use std::sync::Arc;

    #[test]
    fn the_reports_of_an_agent_have_different_times() {
        let schema = Schema::parse(SITE_ATTACK_REPORT, &[]).unwrap();
        let profile = Arc::new(Profile::new(schema, Settings::default()).unwrap());
        let line = include_str!("../samples/wave.ndjson").lines().next();
        let report = ndjson::parse(line.unwrap(), &profile).unwrap().unwrap();
        let mut clock = Clock::default();
        let times: Vec<i64> = (0..20).map(|_| clock.now_ms(&report)).collect();
        assert!(times.is_sorted_by(|a, b| a < b), "{times:?}");
    }

    #[test]
    fn a_long_pause_is_told() {
        assert_eq!(long_pause(Duration::from_secs(59)), None);
        let told = long_pause(Duration::from_millis(1_767_000_000_000)).unwrap();
        assert!(told.contains("years"), "{told}");
    }
}
