//! Measures the cost of reports that arrive at a steady rate, with the default settings, so that votes expire.
//!
//! Reports flow before, during and after the measurement. So it contains no wait for a last commit, which would depend on
//! how often a system commits.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Result, ensure};
use e2e::Application;
use tokio::task::{block_in_place, spawn_blocking};

use super::restore::after_kill;
use super::waiting::{all_committed, disk_is_quiet};
use crate::input::Sender;
use crate::lab::{Lab, PARTITIONS};
use crate::results::Values;
use crate::run::Run;
use crate::systems::{Instance, OURS, STREAMS, System, TIMEOUT, Variant};
use crate::traffic::{Attacks, Keys, Traffic};
use crate::{machine, topic};

/// The default freshness of both systems, in seconds.
pub(super) const FRESHNESS_S: u64 = 60;
/// This many seconds of a load are sent at once with [`Start::Backdated`].
const BACKDATED_S: i64 = 40;
/// A measurement begins only when the system is at most this many seconds behind.
const CAUGHT_UP_S: u64 = 1;
/// A system that is more seconds behind at the end has not kept up.
const MAX_LAG_S: u64 = 5;
/// Standbys may be this many seconds further behind, because they read only what is committed.
const STANDBY_DELAY_S: u64 = 2;
/// Time limit for catching up after the warm-up.
const CATCH_UP: Duration = Duration::from_secs(40);

/// Expected duration of a step of shared-state, in seconds.
pub(super) const OUR_SECONDS: f64 = 62.0;
/// Expected duration of a step of Kafka Streams, in seconds.
pub(super) const PEER_SECONDS: f64 = 108.0;
/// Expected duration of [`warm_broker`], in seconds.
pub(super) const WARM_UP_SECONDS: f64 = 55.0;

pub(super) fn ours() -> Variant {
    Variant::new(OURS, System::Ours, &[])
}

/// Hardly any object gets two reports within one commit, so the record cache would only cost time.
pub(super) fn streams() -> Variant {
    Variant::new(STREAMS, System::Streams, &[]).uncached()
}

/// shared-state, the earlier release if there is one, and Kafka Streams with its store in memory.
pub(super) fn variants(run: &Run<'_>, round: usize) -> Vec<Variant> {
    let mut all = run.in_turns(&ours(), round);
    all.push(streams().in_memory());
    all
}

/// Lets the broker's JVM compile its code, so that the first system does not meet a slower broker than the others. With
/// frequent commits, the broker gets the requests of several steps in the time of one.
pub(super) async fn warm_broker(run: &Run<'_>) {
    run.now("the broker warms up");
    let load = LiveLoad {
        start: Start::Live,
        from_s: 1,
        ..LiveLoad::new(Keys::Churn, run.scaled(5_000), Attacks::Waves, 2)
    };
    let variant = ours().with_standby().committing_every_ms(10);
    if let Err(error) = load.measure(run.lab, &variant).await {
        // A real problem will also show in the measurements.
        tracing::error!("the warm-up failed: {error:#}");
    }
    run.passed(WARM_UP_SECONDS);
}

/// How a system gets the state in which it is measured.
#[derive(Clone, Copy, Debug)]
pub(super) enum Start {
    /// All reports are sent in real time.
    Live,
    /// The first reports are sent at once, with the times at which they would have been observed.
    Backdated,
    /// All votes of a fleet are stored before the load begins; see [`Traffic::fill`].
    Filled { objects: u64, freshness_s: u64 },
}

/// A steady load, and the part of it that is measured.
#[derive(Clone, Copy, Debug)]
pub(super) struct LiveLoad {
    pub(super) traffic: Traffic,
    /// One, or two that are each other's standby.
    pub(super) instances: usize,
    pub(super) start: Start,
    /// The second of the load in which the measurement begins, unless the system is still behind.
    pub(super) from_s: u64,
    pub(super) measured_s: u64,
    /// Is the instance started again after its kill, with its store and without it?
    pub(super) restarts: bool,
}

impl LiveLoad {
    pub(super) fn new(keys: Keys, rate: u64, attacks: Attacks, instances: usize) -> Self {
        Self {
            traffic: Traffic {
                keys,
                rate,
                attacks,
            },
            instances,
            start: Start::Backdated,
            from_s: 50,
            // The timers of a fleet are due together, about every 45 s. The measurement has them once.
            measured_s: 45,
            restarts: false,
        }
    }

    /// Measures one system, and stores its values.
    pub(super) async fn step(
        mut self,
        run: &mut Run<'_>,
        at: (&str, &str, usize),
        mut variant: Variant,
    ) -> Result<()> {
        if self.instances > 1 {
            variant = variant.with_standby();
        }
        let seconds = match variant.system {
            System::Ours => OUR_SECONDS,
            System::Streams => {
                // The JVM needs this time to compile its code.
                self.start = Start::Live;
                PEER_SECONDS
            }
        };
        let measuring = self.measure(run.lab, &variant);
        run.step(at, &variant, seconds, measuring).await?;
        Ok(())
    }

    pub(super) async fn measure(self, lab: &Lab, variant: &Variant) -> Result<Values> {
        let app = lab.application("live")?;
        lab.reports_topic(&app).await?;
        disk_is_quiet();
        let mut instances = Vec::new();
        for name in &["a", "b"][..self.instances] {
            instances.push(variant.start(lab, &app, name)?);
        }
        let mut values = Box::pin(self.play(lab, &app, &instances)).await;
        // An orderly stop would first hand the partitions over.
        for instance in &mut instances {
            if let Err(error) = instance.kill().await {
                tracing::error!("cannot kill {}: {error:#}", instance.name());
            }
        }
        if self.restarts
            && let Ok(costs) = values
        {
            values = after_kill(lab, &app, variant)
                .await
                .map(|times| costs.into_iter().chain(times).collect());
        }
        topic::delete_all(&app).await?;
        values
    }

    async fn play(self, lab: &Lab, app: &Application, instances: &[Instance]) -> Result<Values> {
        for instance in instances {
            instance.ready().await?;
        }
        let balanced = async || standby_lag(instances).await;
        e2e::eventually("each instance has its share", TIMEOUT, balanced).await?;
        let (sender, traffic) = (Sender::to(app).await?, self.traffic);
        let (first, zero_ms) = match self.start {
            Start::Live => (0, common::now_ms()),
            Start::Backdated => (0, common::now_ms() - BACKDATED_S * 1_000),
            Start::Filled {
                objects,
                freshness_s,
            } => {
                let reports = traffic.fill(objects, freshness_s, common::now_ms());
                let sent = block_in_place(|| sender.send_all(reports))?;
                all_committed(app, 3 * TIMEOUT).await?;
                disk_is_quiet();
                (sent, common::now_ms())
            }
        };
        let (running, stopped) = mpsc::channel::<()>();
        let sending = spawn_blocking(move || {
            for (due_ms, reports) in traffic.batches(first, zero_ms) {
                if stopped.recv_timeout(time_until(due_ms)) != Err(RecvTimeoutError::Timeout) {
                    break;
                }
                sender.poll();
                reports.iter().try_for_each(|report| sender.send(report))?;
            }
            sender.flush()
        });
        let values = self.watch(lab, app, instances, (first, zero_ms)).await;
        drop(running);
        sending.await??;
        values
    }

    /// Measures a load that has begun at `zero_ms`, after `first` other reports.
    async fn watch(
        self,
        lab: &Lab,
        app: &Application,
        instances: &[Instance],
        (first, zero_ms): (u64, i64),
    ) -> Result<Values> {
        let rate = self.traffic.rate;
        let elapsed_ms = || (common::now_ms() - zero_ms).max(0).cast_unsigned();
        let keeps_up = async |lag_s: u64| {
            let due = first + elapsed_ms() * rate / 1_000;
            let lag = due.saturating_sub(processed(instances).await?);
            ensure!(lag <= lag_s * rate, "it is {lag} reports behind");
            let lag = standby_lag(instances).await?;
            ensure!(
                lag <= (lag_s + STANDBY_DELAY_S) * rate,
                "its standbys are {lag} records behind"
            );
            anyhow::Ok(())
        };
        tokio::time::sleep(time_until(zero_ms + self.from_s.cast_signed() * 1_000)).await;
        let caught_up = async || keeps_up(CAUGHT_UP_S).await;
        e2e::eventually("the system has caught up", CATCH_UP, caught_up).await?;
        let from_s = elapsed_ms() as f64 / 1e3;
        let before = Totals::read(lab, app, instances).await?;
        tokio::time::sleep(Duration::from_secs(self.measured_s)).await;
        let after = Totals::read(lab, app, instances).await?;
        keeps_up(MAX_LAG_S).await?;
        let mut values = after.since(&before);
        values.insert("from_s".to_owned(), from_s);
        Ok(values)
    }
}

fn time_until(at_ms: i64) -> Duration {
    Duration::from_millis((at_ms - common::now_ms()).max(0).cast_unsigned())
}

async fn processed(instances: &[Instance]) -> Result<u64> {
    let mut reports = 0;
    for instance in instances {
        reports += instance.processed().await?;
    }
    Ok(reports)
}

/// Number of records that all standbys lack; 0 for a single instance. Fails unless each of two instances processes half of
/// the partitions, and is the standby of the others.
async fn standby_lag(instances: &[Instance]) -> Result<u64> {
    let [a, b] = instances else {
        return Ok(0);
    };
    Ok(a.standby_lag(PARTITIONS / 2).await? + b.standby_lag(PARTITIONS / 2).await?)
}

/// What all instances together, and the broker, have done and used so far.
#[derive(Default)]
struct Totals {
    reports: u64,
    cpu_s: f64,
    /// The part of `cpu_s` in which a JVM has compiled code.
    jit_s: f64,
    peak_rss_mib: u64,
    /// Without `broker_jit_s`, which depends on how long the broker has been running.
    broker_s: Option<f64>,
    broker_jit_s: Option<f64>,
    changelog_bytes: Option<u64>,
}

impl Totals {
    async fn read(lab: &Lab, app: &Application, instances: &[Instance]) -> Result<Self> {
        let reports = processed(instances).await?;
        let (broker, broker_jit_s) = (lab.broker().await?, lab.broker_compiled_s().await?);
        let mut totals = Self {
            reports,
            broker_s: broker
                .zip(broker_jit_s)
                .map(|(all, jit_s)| all.cpu_s - jit_s),
            broker_jit_s,
            // Compaction can remove a file while the files are listed.
            changelog_bytes: lab.changelog_bytes(app).ok().flatten(),
            ..Self::default()
        };
        for instance in instances {
            let usage = instance.usage()?;
            totals.cpu_s += usage.cpu_s;
            totals.peak_rss_mib += usage.peak_rss_mib;
            totals.jit_s += machine::compiled_s(instance.process_id()?)?;
        }
        Ok(totals)
    }

    fn since(&self, before: &Self) -> Values {
        let reports = self.reports - before.reports;
        let growth = |of: fn(&Self) -> Option<f64>| Some(of(self)? - of(before)?);
        let per_million = |seconds: f64| seconds * 1e6 / reports as f64;
        let mut values = costs(reports, self.cpu_s - before.cpu_s, growth(|t| t.broker_s));
        // Leave this value out if compaction has made the changelog smaller.
        let bytes = growth(|t| Some(t.changelog_bytes? as f64)).filter(|bytes| *bytes > 0.0);
        let jit_s = Some(self.jit_s - before.jit_s).filter(|seconds| *seconds > 0.0);
        for (id, value) in [
            (
                "changelog_per_report",
                bytes.map(|bytes| bytes / reports as f64),
            ),
            ("jit_cpu_s_per_million", jit_s.map(per_million)),
            (
                "broker_jit_cpu_s_per_million",
                growth(|t| t.broker_jit_s).map(per_million),
            ),
            ("peak_rss_mib", Some(self.peak_rss_mib as f64)),
        ] {
            values.extend(value.map(|value| (id.to_owned(), value)));
        }
        values
    }
}

/// The values for this CPU time of a system and of its broker.
pub(super) fn costs(reports: u64, cpu_s: f64, broker_s: Option<f64>) -> Values {
    let million = reports as f64 / 1e6;
    let values = [
        ("cpu_s_per_million", Some(cpu_s / million)),
        ("reports_per_cpu_s", Some(reports as f64 / cpu_s)),
        ("broker_cpu_s_per_million", broker_s.map(|s| s / million)),
        (
            "all_cpu_s_per_million",
            broker_s.map(|s| (cpu_s + s) / million),
        ),
    ];
    values
        .into_iter()
        .filter_map(|(id, value)| Some((id.to_owned(), value?)))
        .collect()
}
