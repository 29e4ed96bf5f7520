//! Measures how fast a system processes a backlog of reports, and how much CPU time and memory it needs.
//!
//! The measurement begins when the first record is processed, so the start of the process does not count. The JVM of
//! Kafka Streams has not compiled much code by then. So the second half is also measured on its own. The measurement
//! ends when the last record is committed, and the last due timer has fired.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::live::{self, FRESHNESS_S};
use super::waiting::{backlog_committed, broker_is_warm, disk_is_quiet};
use crate::input::Sender;
use crate::lab::{Lab, PARTITIONS};
use crate::load::Load;
use crate::machine::Usage;
use crate::report::Spread;
use crate::results::Values;
use crate::run::Run;
use crate::systems::{Instance, STREAMS, System, Variant};
use crate::topic::{self, Content};

/// Time limit for processing the whole backlog.
const TIMEOUT: Duration = Duration::from_mins(15);
/// Pause between two looks at the progress.
const LOOK: Duration = Duration::from_millis(50);

/// Name of a case in results. Targets refer to it.
pub const FEW: &str = "100,000 objects, votes expire";
/// Name of a case in results. These objects do not fit into the caches.
pub const MANY: &str = "2,000,000 objects, votes expire";
/// Like [`FEW`], but no vote expires. Releases are compared in this case, because those that follow the wall clock would
/// find all reports of the other one stale, and do less work.
pub const FEW_FRESH: &str = "100,000 objects, no expiry";
/// Like [`FEW_FRESH`], with the objects of [`MANY`].
pub const MANY_FRESH: &str = "2,000,000 objects, no expiry";

/// Number of reports that [`write_expiring`] sends in a millisecond.
const REPORTS_PER_MS: u64 = 200;
/// Number of reports that follow the last expiry. These are enough to reach each partition.
const LAST_REPORTS: u64 = 256;

/// Expected duration in seconds: first of the preparation, then of each round.
pub(crate) const SECONDS: (f64, f64) = (80.0, 410.0);

/// Measures both systems in all cases.
///
/// # Errors
/// The results cannot be written.
pub async fn run(run: &mut Run<'_>) -> Result<()> {
    const REPORTS: u64 = 3_000_000;
    let reports = run.scaled(REPORTS);
    let few = Load::uniform(reports, run.objects(100_000), 10);
    let many = Load::uniform(reports, run.objects(2_000_000), 10);
    run.now("drain: the broker warms up");
    let (lab, ours) = (run.lab, Variant::ours());
    broker_is_warm(lab, async || Plan::new(&ours, &few).drain(lab).await).await;
    run.passed(SECONDS.0);
    let shipped = live::ours();
    // The last expiries of all partitions can fall into one transaction, and take longer than the default of 10 s.
    let timeout = ("streams.producer.transaction.timeout.ms", "60000");
    let streams = Variant::new(STREAMS, System::Streams, &[("clock", "log"), timeout]);
    for round in 1..=run.rounds {
        for (case, fresh, load, streams) in [
            (FEW, FEW_FRESH, &few, streams.clone()),
            (MANY, MANY_FRESH, &many, streams.clone().uncached()),
        ] {
            let in_memory = streams.clone().in_memory();
            for (variant, seconds) in [(&shipped, 35.0), (&streams, 85.0), (&in_memory, 65.0)] {
                let plan = Plan::new(variant, load).expiring();
                run.step(("drain", case, round), variant, seconds, plan.drain(lab))
                    .await?;
            }
            for variant in &run.in_turns(&ours, round) {
                let plan = Plan::new(variant, load);
                run.step(("drain", fresh, round), variant, 20.0, plan.drain(lab))
                    .await?;
            }
        }
    }
    Ok(())
}

/// Writes a backlog that spans three lifetimes of a vote, like an outage of three minutes at the default freshness.
///
/// The broker sets the timestamps, so that would take three minutes. Instead, the reports are sent at a higher, fixed rate,
/// and backdated so that each vote expires a third of the backlog later.
///
/// The last reports follow when all other votes have expired. Otherwise, only shared-state would expire the remaining votes
/// during the measurement, because it writes a tick at the end of a partition.
fn write_expiring(sender: &Sender, load: &Load) -> Result<()> {
    let lifetime_ms = load.reports / 3 / REPORTS_PER_MS;
    let age_ms = (FRESHNESS_S * 1_000)
        .saturating_sub(lifetime_ms)
        .cast_signed();
    let (began, mut reports) = (Instant::now(), load.reports(0));
    let due = |number: u64| began + Duration::from_millis(number / REPORTS_PER_MS);
    for (number, mut report) in (0..load.reports.saturating_sub(LAST_REPORTS)).zip(&mut reports) {
        if number.is_multiple_of(REPORTS_PER_MS) {
            sender.poll();
            std::thread::sleep(due(number).saturating_duration_since(Instant::now()));
        }
        report.observed_at_ms = common::now_ms() - age_ms;
        sender.send(&report)?;
    }
    let late = due(load.reports).elapsed();
    ensure!(
        late < Duration::from_secs(1),
        "the backlog was written {late:?} too slowly, so more votes would expire in it"
    );
    sender.flush()?;
    std::thread::sleep(Duration::from_millis(lifetime_ms + 1));
    sender.send_all(reports.map(|mut report| {
        report.observed_at_ms = common::now_ms();
        report
    }))?;
    Ok(())
}

/// A backlog, and the system that must process it.
#[derive(Clone, Debug)]
pub(crate) struct Plan<'v> {
    variant: &'v Variant,
    /// Reports that are processed before the measurement begins.
    before: Option<Load>,
    load: Load,
    partitions: u32,
    /// If true, `load` is written by [`write_expiring`].
    expires: bool,
}

impl<'v> Plan<'v> {
    pub(crate) fn new(variant: &'v Variant, load: &Load) -> Self {
        Self {
            variant,
            before: None,
            load: load.clone(),
            partitions: PARTITIONS,
            expires: false,
        }
    }

    /// Adds reports that are processed before the measurement begins.
    pub(crate) fn after(mut self, before: Load) -> Self {
        self.load = self.load.after(&before);
        self.before = Some(before);
        self
    }

    pub(crate) fn expiring(mut self) -> Self {
        self.expires = true;
        self
    }

    pub(crate) fn partitions(mut self, partitions: u32) -> Self {
        self.partitions = partitions;
        self
    }

    /// Writes the backlog, and measures how an instance processes it. Also counts the records that the instance has
    /// written.
    pub(crate) async fn drain(self, lab: &Lab) -> Result<Values> {
        let app = lab.application("drain")?;
        lab.reports_topic_of(&app, self.partitions).await?;
        let sender = Sender::to(&app).await?;
        let now_ms = jiff::Timestamp::now().as_millisecond();
        tokio::task::block_in_place(|| {
            if self.expires {
                return write_expiring(&sender, &self.load);
            }
            for load in self.before.iter().chain([&self.load]) {
                sender.send_all(load.reports(now_ms))?;
            }
            anyhow::Ok(())
        })?;
        drop(sender);
        disk_is_quiet();
        let mut instance = self.variant.start(lab, &app, "a")?;
        let before = self.before.as_ref().map_or(0, |load| load.reports);
        let watched = watch(lab, &instance, &app, before, self.load.reports).await?;
        instance.terminate().await?;
        let written = topic::produced(&app).await?;
        let mut values = watched.values(written);
        let store = app.state_dir("a");
        // A store in memory has no folder.
        if store.exists() {
            let store_mib = bytes_in(&store)? as f64 / f64::from(1 << 20);
            values.insert("store_mib".to_owned(), store_mib);
        }
        topic::delete_all(&app).await?;
        Ok(values)
    }
}

/// Total size of all files in a folder and its subfolders, in bytes.
fn bytes_in(folder: &Path) -> Result<u64> {
    let what = || format!("cannot look into {}", folder.display());
    let mut bytes = 0;
    for entry in fs::read_dir(folder).with_context(what)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        bytes += if metadata.is_dir() {
            bytes_in(&entry.path())?
        } else {
            metadata.len()
        };
    }
    Ok(bytes)
}

/// What was observed while an instance processed a backlog.
pub(super) struct Watched {
    begun: Moment,
    half: Moment,
    ended: Moment,
    /// CPU time and memory of the broker at the beginning and at the end; `None` if this program has not started the
    /// broker.
    broker: Option<(Usage, Usage)>,
    /// Memory of the instance during the second half, in MiB. There is a value for each look.
    rss_mib: Vec<f64>,
}

/// Watches an instance while it processes a backlog. The first `before` reports are not measured, and the next
/// `reports` are.
pub(super) async fn watch(
    lab: &Lab,
    instance: &Instance,
    app: &e2e::Application,
    before: u64,
    reports: u64,
) -> Result<Watched> {
    let processed = async || instance.processed().await;
    let committed = backlog_committed(app, instance, before + reports, TIMEOUT);
    watch_progress(lab, instance, (before, reports), processed, committed).await
}

/// Like [`watch`], for any kind of record. `processed` counts them, and `committed` is awaited after the last one.
pub(super) async fn watch_progress(
    lab: &Lab,
    instance: &Instance,
    (before, reports): (u64, u64),
    processed: impl AsyncFn() -> Result<u64>,
    committed: impl Future<Output = Result<()>>,
) -> Result<Watched> {
    let mut rss_mib = Vec::new();
    instance.url().await?;
    let begun = reached(instance, &processed, before + 1, &mut rss_mib).await?;
    let broker = lab.broker().await?;
    ensure!(
        begun.records < before + reports,
        "all was done at the first look: too few reports to measure with"
    );
    let half = reached(instance, &processed, before + reports / 2, &mut rss_mib).await?;
    rss_mib.clear();
    reached(instance, &processed, before + reports, &mut rss_mib).await?;
    committed.await?;
    let ended = timers_fired(instance, before + reports).await?;
    let broker = broker.zip(lab.broker().await?);
    rss_mib.push(ended.usage.rss_mib as f64);
    Ok(Watched {
        begun,
        half,
        ended,
        broker,
        rss_mib,
    })
}

/// The moment after which no timer has fired for a second. Kafka Streams fires its timers before it commits a record.
async fn timers_fired(instance: &Instance, records: u64) -> Result<Moment> {
    let mut last = Moment::now(instance, records)?;
    let Instance::Ours(service) = instance else {
        return Ok(last);
    };
    let mut fired = 0.0;
    while last.at.elapsed() < Duration::from_secs(1) {
        let now = service
            .metrics()
            .await?
            .sum("shared_state_timers_fired_total", &[]);
        if now > fired {
            (fired, last) = (now, Moment::now(instance, records)?);
        }
        tokio::time::sleep(LOOK).await;
    }
    // The CPU time includes the commit of their results.
    Ok(Moment {
        usage: instance.usage()?,
        ..last
    })
}

impl Watched {
    pub(super) fn values(self, (changelog, states): (Content, Content)) -> Values {
        let (begun, half, ended) = (&self.begun, &self.half, &self.ended);
        let million = |from: &Moment| (ended.records - from.records) as f64 / 1e6;
        let cpu = |from: &Moment| ended.usage.cpu_s - from.usage.cpu_s;
        let seconds = ended.at.duration_since(begun.at).as_secs_f64();
        let per_million = cpu(begun) / million(begun);
        let mut values = vec![
            ("seconds", seconds),
            ("reports_per_s", million(begun) * 1e6 / seconds),
            ("cpu_s", cpu(begun)),
            ("cpu_s_per_million", per_million),
            ("reports_per_cpu_s", 1e6 / per_million),
            ("peak_rss_mib", ended.usage.peak_rss_mib as f64),
            ("changelog_records", changelog.records as f64),
            ("changelog_bytes", changelog.mean_bytes()),
            ("state_records", states.records as f64),
            ("state_bytes", states.mean_bytes()),
        ];
        if million(half) > 0.0 {
            values.push(("warm_cpu_s_per_million", cpu(half) / million(half)));
        }
        if let Some(steady) = Spread::of(self.rss_mib) {
            values.push(("steady_rss_mib", steady.median));
        }
        if let Some((before, after)) = self.broker {
            let took = after.cpu_s - before.cpu_s;
            values.push(("broker_cpu_s", took));
            values.push(("broker_cpu_s_per_million", took / million(begun)));
        }
        let values = values.into_iter();
        values.map(|(id, value)| (id.to_owned(), value)).collect()
    }
}

/// Progress, CPU time and memory of an instance at one time.
struct Moment {
    at: Instant,
    records: u64,
    usage: Usage,
}

impl Moment {
    fn now(instance: &Instance, records: u64) -> Result<Self> {
        Ok(Self {
            at: Instant::now(),
            records,
            usage: instance.usage()?,
        })
    }
}

/// Waits until the instance has processed this number of records. Notes its memory at each look.
async fn reached(
    instance: &Instance,
    processed: impl AsyncFn() -> Result<u64>,
    records: u64,
    rss_mib: &mut Vec<f64>,
) -> Result<Moment> {
    let started = Instant::now();
    loop {
        // While the instance is starting, it does not answer yet.
        let processed = processed().await.unwrap_or(0);
        let moment = Moment::now(instance, processed)?;
        rss_mib.push(moment.usage.rss_mib as f64);
        if processed >= records {
            return Ok(moment);
        }
        ensure!(
            started.elapsed() < TIMEOUT,
            "{processed} records after {TIMEOUT:?}:\n{}",
            test_servers::process::tail(instance.log())
        );
        tokio::time::sleep(LOOK).await;
    }
}
