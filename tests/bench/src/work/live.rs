//! Measures the cost of reports that arrive at a steady rate, with the default settings, so that votes expire.

use std::cell::Cell;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use e2e::api::Set;
use tokio::task::block_in_place;

use super::waiting::{all_committed, disk_is_quiet};
use crate::input::Sender;
use crate::lab::Lab;
use crate::results::Values;
use crate::run::Run;
use crate::systems::postgres::Postgres;
use crate::systems::{Instance, OURS, STREAMS, System, TIMEOUT, Variant};
use crate::topic;
use crate::traffic::{Keys, Traffic};

/// Name of the case of the fleet in results.
pub const FLEET: &str = "200,000 objects, 3 agents";
/// Names of the cases of [`stored`] in results.
pub const STORED: [&str; 2] = ["the fleet alone", "among 10,000,000 objects"];
/// A busy store is compacted about once in this time, in seconds.
const COMPACTION_S: u64 = 270;
/// Expected duration of a round of [`stored`], in seconds.
pub(crate) const STORED_SECONDS: f64 = 760.0;

/// The default freshness of both systems, in seconds.
const FRESHNESS_S: u64 = 60;
/// How long a load lasts, in seconds.
const END_S: u64 = 95;
/// A system that needs longer than this to commit the last report has not kept up.
const MAX_LAG: Duration = Duration::from_secs(5);

/// Expected duration of one measurement in seconds.
const STEP_SECONDS: f64 = (END_S + 5) as f64;
/// Expected duration of a round of the fleet, and of the other loads, in seconds.
pub(crate) const SECONDS: (f64, f64) = (5.0 * STEP_SECONDS, 9.0 * STEP_SECONDS);

/// The second in which the measurement begins.
fn warm_s(traffic: Traffic) -> u64 {
    match traffic.keys {
        // The timers of a fleet are due together, about every 45 s. The measurement has them once.
        Keys::Fleet(_) => END_S - 45,
        Keys::Skewed(_) | Keys::Churn => FRESHNESS_S + 5,
    }
}

fn variants(run: &Run<'_>) -> Vec<Variant> {
    // Hardly any object gets two reports within one commit, so the record cache would only cost time.
    let streams = Variant::new(STREAMS, System::Streams, &[]).uncached();
    let mut all = run.with_before(&Variant::new(OURS, System::Ours, &[]));
    all.extend([streams.clone().in_memory(), streams]);
    all
}

/// Measures a fleet of agents that report on all their objects every 19 s.
///
/// # Errors
/// The results cannot be written.
pub async fn fleet(run: &mut Run<'_>) -> Result<()> {
    let (objects, rate) = (run.scaled(200_000), run.scaled(31_000));
    let part = |part: u64| Traffic {
        keys: Keys::Fleet(objects / part),
        rate: rate / part,
    };
    for round in 1..=run.rounds {
        for variant in variants(run) {
            let measuring = steady(run.lab, &variant, part(1));
            run.step(("fleet", FLEET, round), &variant, STEP_SECONDS, measuring)
                .await?;
        }
        // One connection cannot take the whole fleet.
        for (name, traffic, batch) in [
            ("PostgreSQL, batches", part(3), usize::MAX),
            ("PostgreSQL, single reports", part(60), 1),
        ] {
            let variant = Variant::new(name, System::Ours, &[]);
            run.step(
                ("fleet", FLEET, round),
                &variant,
                STEP_SECONDS,
                database(traffic, batch),
            )
            .await?;
        }
    }
    Ok(())
}

/// Measures skewed keys, ids that come once, and votes that all expire at the same time.
///
/// # Errors
/// The results cannot be written.
pub async fn uneven(run: &mut Run<'_>) -> Result<()> {
    let skewed = Traffic {
        keys: Keys::Skewed(run.scaled(2_000_000)),
        rate: run.scaled(15_000),
    };
    let churn = Traffic {
        keys: Keys::Churn,
        rate: run.scaled(8_000),
    };
    for round in 1..=run.rounds {
        for (case, traffic) in [("skewed keys", skewed), ("churn", churn)] {
            for variant in variants(run) {
                let measuring = steady(run.lab, &variant, traffic);
                run.step(("uneven", case, round), &variant, STEP_SECONDS, measuring)
                    .await?;
            }
        }
        for variant in variants(run) {
            let measuring = mass_expiry(run.lab, &variant, run.scaled(1_000_000));
            run.step(
                ("uneven", "mass expiry", round),
                &variant,
                STEP_SECONDS,
                measuring,
            )
            .await?;
        }
    }
    Ok(())
}

/// Measures the fleet alone, and among ten million idle objects.
///
/// # Errors
/// The results cannot be written.
pub async fn stored(run: &mut Run<'_>) -> Result<()> {
    let traffic = Traffic {
        keys: Keys::Fleet(run.scaled(200_000)),
        rate: run.scaled(31_000),
    };
    let (ours, warm_s) = (Variant::new(OURS, System::Ours, &[]), warm_s(traffic));
    for round in 1..=run.rounds {
        for (case, idle) in STORED.into_iter().zip([0, run.scaled(10_000_000)]) {
            let measured_s = warm_s..warm_s + COMPACTION_S;
            let measuring = steady_among(run.lab, &ours, traffic, idle, measured_s);
            run.step(
                ("stored", case, round),
                &ours,
                STORED_SECONDS / 2.0,
                measuring,
            )
            .await?;
        }
    }
    Ok(())
}

/// The values for this CPU time of a system and of its broker, which is 0 for a system without one.
fn costs(reports: u64, cpu_s: f64, broker_s: Option<f64>) -> Values {
    let million = reports as f64 / 1e6;
    let values = [
        ("cpu_s_per_million", Some(cpu_s / million)),
        ("reports_per_cpu_s", Some(reports as f64 / cpu_s)),
        (
            "broker_cpu_s_per_million",
            broker_s.filter(|s| *s > 0.0).map(|s| s / million),
        ),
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

async fn steady(lab: &Lab, variant: &Variant, traffic: Traffic) -> Result<Values> {
    steady_among(lab, variant, traffic, 0, warm_s(traffic)..END_S).await
}

/// Before the traffic begins, the system stores `idle` other objects, whose only report is a day old.
async fn steady_among(
    lab: &Lab,
    variant: &Variant,
    traffic: Traffic,
    idle: u64,
    measured_s: Range<u64>,
) -> Result<Values> {
    let app = lab.application("live")?;
    lab.source_topic(&app).await?;
    disk_is_quiet();
    let (mut instance, sender) = (variant.start(lab, &app, "a")?, Sender::to(&app).await?);
    instance.ready().await?;
    if idle > 0 {
        let (keys, old_ms) = (Keys::Churn, common::now_ms() - 86_400_000);
        let old = |number| Traffic { keys, ..traffic }.report((1 << 40) + number, old_ms);
        block_in_place(|| sender.send_all((0..idle).map(old)))?;
        all_committed(&app, TIMEOUT).await?;
    }
    let play = async |seconds| {
        block_in_place(|| {
            traffic.play(seconds, Duration::from_millis(10), |reports| {
                sender.poll();
                reports.iter().try_for_each(|report| sender.send(report))
            })?;
            sender.flush()
        })?;
        let sent = Instant::now();
        all_committed(&app, TIMEOUT).await?;
        anyhow::Ok((instance.usage()?, lab.broker().await?, sent.elapsed()))
    };
    let reports = (measured_s.end - measured_s.start) * traffic.rate;
    let all = idle + measured_s.end * traffic.rate;
    let (before, broker_before, _) = play(0..measured_s.start).await?;
    let bytes_before = lab.changelog_bytes(&app)?;
    let (after, broker_after, lag) = play(measured_s).await?;
    let bytes = lab.changelog_bytes(&app)?.zip(bytes_before);
    if let Instance::Ours(_) = instance {
        let processed = instance.processed().await?;
        ensure!(processed == all, "{processed} of {all} were processed");
    }
    instance.terminate().await?;
    topic::delete_all(&app).await?;
    ensure!(lag < MAX_LAG, "it was {lag:?} behind at the end");
    let broker_s = broker_after
        .zip(broker_before)
        .map(|(after, before)| after.cpu_s - before.cpu_s);
    let mut values = costs(reports, after.cpu_s - before.cpu_s, broker_s);
    // Leave this value out if compaction has made the changelog smaller.
    if let Some(bytes) = bytes.and_then(|(after, before)| after.checked_sub(before)) {
        values.insert(
            "changelog_per_report".to_owned(),
            bytes as f64 / reports as f64,
        );
    }
    values.insert("peak_rss_mib".to_owned(), after.peak_rss_mib as f64);
    Ok(values)
}

/// Each transaction has at most `batch` reports, and at most those of 100 ms.
async fn database(traffic: Traffic, batch: usize) -> Result<Values> {
    disk_is_quiet();
    let mut postgres = Postgres::start().await?;
    let mut play = |seconds| {
        traffic.play(seconds, Duration::from_millis(100), |reports| {
            reports
                .chunks(batch)
                .try_for_each(|some| postgres.report(some))?;
            postgres.expire(common::now_ms())
        })?;
        let decided = postgres.decided()?;
        ensure!(
            traffic.keys == Keys::Fleet(decided),
            "only {decided} objects have a verdict"
        );
        postgres.cpu_s()
    };
    let warm_s = warm_s(traffic);
    let cpu_s = block_in_place(|| {
        let before = play(0..warm_s)?;
        anyhow::Ok(play(warm_s..END_S)? - before)
    });
    postgres.stop().await?;
    Ok(costs((END_S - warm_s) * traffic.rate, cpu_s?, Some(0.0)))
}

/// The votes of three agents for each object expire in the same millisecond. Measures until each object has a new state.
async fn mass_expiry(lab: &Lab, variant: &Variant, votes: u64) -> Result<Values> {
    let app = lab.application("expiry")?;
    lab.source_topic(&app).await?;
    let (mut instance, sender) = (variant.start(lab, &app, "a")?, Sender::to(&app).await?);
    instance.ready().await?;
    let (objects, topics) = (votes / 3, app.topics()?);
    let traffic = Traffic {
        keys: Keys::Fleet(objects),
        rate: votes,
    };
    let (due, now_ms) = (
        Instant::now() + Duration::from_secs(FRESHNESS_S),
        common::now_ms(),
    );
    block_in_place(|| {
        sender.send_all((0..3 * objects).map(|number| traffic.report(number, now_ms)))
    })?;
    all_committed(&app, TIMEOUT).await?;
    let states = async || {
        Ok(topics
            .ends(&topics.names().states)
            .await?
            .values()
            .sum::<i64>())
    };
    let first = states().await?;
    ensure!(
        Instant::now() < due,
        "the votes have expired before all were processed"
    );
    tokio::time::sleep_until(due.into()).await;
    let before = instance.usage()?;
    let is_all = |end: &i64| (end - first).cast_unsigned() >= objects;
    let slowest = Cell::new(None);
    tokio::select! {
        all = e2e::until("all states", TIMEOUT, states, is_all) => drop(all?),
        failed = keep_writing(&instance, &slowest) => failed?,
    }
    let (seconds, after) = (due.elapsed().as_secs_f64(), instance.usage()?);
    instance.terminate().await?;
    topic::delete_all(&app).await?;
    let mut values = costs(3 * objects, after.cpu_s - before.cpu_s, None);
    values.extend([
        ("seconds".to_owned(), seconds),
        ("peak_rss_mib".to_owned(), after.peak_rss_mib as f64),
    ]);
    let slowest_ms = slowest.get().map(|time| time.as_secs_f64() * 1e3);
    values.extend(slowest_ms.map(|ms| ("slowest_write_ms".to_owned(), ms)));
    Ok(values)
}

/// Sets verdicts one after another, and notes the longest time until one was applied. The peer has no route for this.
async fn keep_writing(instance: &Instance, slowest: &Cell<Option<Duration>>) -> Result<()> {
    let Instance::Ours(service) = instance else {
        return std::future::pending().await;
    };
    let api = service.api().await?;
    let set = Set {
        verdict: "CLEAR",
        ..Set::default()
    };
    for number in 0_u64.. {
        let sent = Instant::now();
        api.set(&format!("other-{number}.example.com"), &set)
            .await?;
        slowest.set(slowest.get().max(Some(sent.elapsed())));
    }
    Ok(())
}
