//! Measures the time from sending a report until a consumer of committed records reads the new state.
//!
//! The program sends 2,000 reports per second. One vote is enough for a decision, and each report about an object says
//! the opposite of the last one. So each report changes the state, and the n-th state of an object belongs to its n-th
//! report.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use common::{
    avro::Encoder,
    kafka::topics::TopicNames,
    schema::{SiteAttackReport, SiteAttackVerdict},
};
use parking_lot::Mutex;
use producer::Producer;
use streams::kafka::fetch::{Fetched, Fetcher};

use super::waiting::broker_is_warm;
use crate::input::{self, Shape};
use crate::lab::{Collector, Lab, PARTITIONS};
use crate::machine;
use crate::results::Values;
use crate::run::Run;
use crate::systems::Variant;
use crate::topic;

mod producer;

/// Time between two reports, for 2,000 reports per second.
const BETWEEN: Duration = Duration::from_micros(500);
const OBJECTS: u64 = 10_000;
/// The system processes reports for this time before the measurement begins.
const WARM_UP: Duration = Duration::from_secs(8);
const MEASURED: Duration = Duration::from_secs(20);
/// Time limit until the last states are published.
const REST: Duration = Duration::from_secs(20);
/// Time between two requests of the producer. It corresponds to `linger.ms` of Kafka clients.
const LINGER: Duration = Duration::from_millis(5);
/// The reader of states checks at this interval whether it must stop.
const LOOK: Duration = Duration::from_millis(50);
/// A measurement is repeated if other virtual machines used more than this share of a processor.
const DISTURBED: f64 = 0.05;
/// Maximum number of measurements, including the repeated ones.
const TRIES: usize = 3;

/// The settings of one case.
#[derive(Clone, Copy, Debug)]
pub struct Case {
    /// Name of the case in results.
    pub name: &'static str,
    /// With `None`, both systems run as they are shipped.
    commit_interval_ms: Option<u32>,
    /// Number of threads of both systems. Each thread commits on its own. If a commit takes as long as the commit
    /// interval, shared-state is faster with two threads, and Kafka Streams is not slower.
    threads: u32,
}

/// All cases that are measured.
pub const CASES: [Case; 2] = [
    Case {
        name: "committing every 100 ms",
        commit_interval_ms: None,
        threads: 1,
    },
    Case {
        name: "committing every 10 ms",
        commit_interval_ms: Some(10),
        threads: 2,
    },
];

/// Expected duration in seconds: first of the preparation, then of each round.
pub(crate) const SECONDS: (f64, f64) = (160.0, 150.0);

/// Measures both systems in all cases.
///
/// # Errors
/// The results cannot be written, or the broker cannot be restarted.
pub async fn run(run: &mut Run<'_>) -> Result<()> {
    run.lab.restart_broker(Collector::Parallel).await?;
    run.now("latency: the broker warms up");
    let [ours, _] = systems(CASES[1]);
    broker_is_warm(run.lab, async || measure(run.lab, &ours).await).await;
    run.passed(SECONDS.0);
    for round in 1..=run.rounds {
        for case in CASES {
            let [ours, streams] = systems(case);
            for variant in run.in_turns(&ours, round).into_iter().chain([streams]) {
                let at = ("latency", case.name, round);
                let measuring = least_disturbed(async || measure(run.lab, &variant).await);
                run.step(at, &variant, SECONDS.1 / 4.0, measuring).await?;
            }
        }
    }
    run.lab.restart_broker(Collector::G1).await
}

fn systems(case: Case) -> [Variant; 2] {
    let both = [Variant::ours(), Variant::streams()];
    both.map(|system| {
        let system = system.with("quorum", "1").with_threads(case.threads);
        match case.commit_interval_ms {
            Some(ms) => system.committing_every_ms(ms),
            None => system,
        }
    })
}

/// Repeats a measurement if other virtual machines have disturbed it. Returns the one that was disturbed least,
/// regardless of its latency.
async fn least_disturbed(mut measure: impl AsyncFnMut() -> Result<Values>) -> Result<Values> {
    let stolen = |values: &Values| values["stolen_percent"];
    let mut least = measure().await?;
    for _ in 1..TRIES {
        if stolen(&least) < DISTURBED {
            break;
        }
        let again = measure().await?;
        if stolen(&again) < stolen(&least) {
            least = again;
        }
    }
    Ok(least)
}

async fn measure(lab: &Lab, variant: &Variant) -> Result<Values> {
    let app = lab.application("latency")?;
    lab.reports_topic(&app).await?;
    let mut instance = variant.start(lab, &app, "a")?;
    instance.ready().await?;
    let encoder = input::encoder(&app).await?;
    let reports = TopicNames::of(app.id()).reports;
    let producer = Producer::connect(app.bootstrap(), &reports, PARTITIONS).await?;
    let reader = Reader::start(&app, PARTITIONS)?;
    let sending = tokio::spawn(send(producer, encoder, WARM_UP + MEASURED));
    tokio::time::sleep(WARM_UP).await;
    let (began, usage, broker) = (Instant::now(), instance.usage()?, lab.broker().await?);
    let stolen_s = machine::stolen_s();
    tokio::time::sleep(MEASURED).await;
    let took = began.elapsed();
    let (usage_after, broker_after) = (instance.usage()?, lab.broker().await?);
    let stolen_s = machine::stolen_s() - stolen_s;
    let sent = sending.await.context("the sender panicked")??;
    let read = reader.finish(sent.values().map(Vec::len).sum()).await?;
    instance.terminate().await?;
    topic::delete_all(&app).await?;
    let mut latencies = latencies(&sent, &read, began)?;
    latencies.sort_by(f64::total_cmp);
    let mut values: Values = [
        ("p50_ms", 0.5),
        ("p95_ms", 0.95),
        ("p99_ms", 0.99),
        ("p999_ms", 0.999),
    ]
    .into_iter()
    .map(|(id, part)| (id.to_owned(), quantile(&latencies, part)))
    .collect();
    values.insert("core_percent".into(), usage_after.cores_since(&usage, took));
    values.insert("peak_rss_mib".into(), usage_after.peak_rss_mib as f64);
    values.insert("stolen_percent".into(), stolen_s / took.as_secs_f64());
    if let Some((before, after)) = broker.zip(broker_after) {
        values.insert(
            "broker_core_percent".into(),
            after.cores_since(&before, took),
        );
    }
    Ok(values)
}

/// For each object, the times at which its reports were due, or at which its states were read.
type Times = HashMap<Box<[u8]>, Vec<Instant>>;

/// Sends the reports. Returns when each one was due. If the broker delays the sending, the delay counts as latency.
async fn send(
    mut producer: Producer,
    encoder: Encoder<SiteAttackReport>,
    duration: Duration,
) -> Result<Times> {
    let started = Instant::now();
    let due = |number: u32| started + BETWEEN * number;
    let (mut times, mut number) = (Times::new(), 0);
    while started.elapsed() < duration {
        while due(number) <= Instant::now() {
            let report = report(number.into());
            let key = report.object_id.as_bytes();
            producer.add(key, encoder.encode(&report)?, report.observed_at_ms)?;
            times.entry(key.into()).or_default().push(due(number));
            number += 1;
        }
        producer.send().await?;
        tokio::time::sleep(LINGER).await;
    }
    Ok(times)
}

fn report(number: u64) -> SiteAttackReport {
    // The conversions are safe: there are 10,000 objects, and far fewer than 2^63 reports.
    let object = usize::try_from(number % OBJECTS).unwrap_or(0);
    let attack = (number / OBJECTS).is_multiple_of(2);
    SiteAttackReport {
        object_id: Shape::object(object),
        agent_id: "agent-0001".into(),
        verdict: if attack {
            SiteAttackVerdict::UnderAttack
        } else {
            SiteAttackVerdict::Clear
        },
        observed_at_ms: jiff::Timestamp::now().as_millisecond(),
        sequence: i64::try_from(number).unwrap_or(i64::MAX),
        attack_kind: attack.then(|| "http-flood".to_owned()),
        requests_per_second: Some(100.0),
        detail: None,
    }
}

/// Reads the states on its own thread, and notes when each one came.
struct Reader {
    seen: Arc<Mutex<(usize, Times)>>,
    stop: Arc<AtomicBool>,
    thread: thread::JoinHandle<()>,
}

impl Reader {
    fn start(app: &e2e::Application, partitions: u32) -> Result<Self> {
        let config = topic::clients(app.bootstrap()).consumer("bench-reader", "bench-reader");
        let mut fetcher = Fetcher::new(&config, 500)?;
        let states = TopicNames::of(app.id()).states;
        for partition in 0..partitions {
            fetcher.assign(&states, partition, 0)?;
        }
        let seen = Arc::new(Mutex::new((0, Times::new())));
        let stop = Arc::new(AtomicBool::new(false));
        let (all, ended) = (Arc::clone(&seen), Arc::clone(&stop));
        let thread = thread::spawn(move || {
            while !ended.load(Ordering::Acquire) {
                // Return as soon as there is one record, instead of waiting for more.
                let batch = fetcher.next_few(LOOK, 1);
                let now = Instant::now();
                let mut seen = all.lock();
                for fetched in batch.iter() {
                    if let Fetched::Record(_, record) = fetched {
                        let key = record.key.unwrap_or_default();
                        seen.0 += 1;
                        seen.1.entry(key.into()).or_default().push(now);
                    }
                }
            }
        });
        Ok(Self { seen, stop, thread })
    }

    /// Waits until `wanted` states were read, and stops the thread. Returns when each state came.
    async fn finish(self, wanted: usize) -> Result<Times> {
        let count = || self.seen.lock().0;
        let waited = e2e::eventually("all states are read", REST, async || {
            ensure!(count() >= wanted, "{} of {wanted}", count());
            Ok(())
        })
        .await;
        self.stop.store(true, Ordering::Release);
        if self.thread.join().is_err() {
            bail!("the reader panicked");
        }
        waited?;
        let mut seen = self.seen.lock();
        Ok(std::mem::take(&mut seen.1))
    }
}

/// Returns the latency of each report that was due after `from`, in ms.
fn latencies(sent: &Times, read: &Times, from: Instant) -> Result<Vec<f64>> {
    let mut all = Vec::new();
    for (key, sent) in sent {
        let name = || String::from_utf8_lossy(key).into_owned();
        let read = read
            .get(key)
            .with_context(|| format!("no state of {}", name()))?;
        ensure!(
            sent.len() == read.len(),
            "{}: {} reports, {} states",
            name(),
            sent.len(),
            read.len()
        );
        let pairs = sent.iter().zip(read).filter(|(sent, _)| **sent >= from);
        all.extend(pairs.map(|(sent, read)| read.duration_since(*sent).as_secs_f64() * 1e3));
    }
    ensure!(!all.is_empty(), "nothing was sent");
    Ok(all)
}

/// Returns the smallest value that is at least as large as the given part of all values. The values must be sorted.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
fn quantile(sorted: &[f64], part: f64) -> f64 {
    let index = (part * sorted.len() as f64).ceil() as usize;
    sorted[index.clamp(1, sorted.len()) - 1]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles() {
        let values: Vec<f64> = (1..=1000).map(f64::from).collect();
        for (part, value) in [(0.5, 500.0), (0.99, 990.0), (0.999, 999.0), (1.0, 1000.0)] {
            assert!((quantile(&values, part) - value).abs() < 1e-9, "{part}");
        }
        assert!((quantile(&[7.0], 0.5) - 7.0).abs() < 1e-9);
    }

    #[tokio::test]
    async fn a_disturbed_run_is_repeated_and_the_least_disturbed_counts() {
        for (stolen, counts) in [
            (&[0.0][..], 0.0),
            (&[0.3, 0.01], 0.01),
            (&[0.3, 0.1, 0.2], 0.1),
        ] {
            let mut runs = stolen.iter();
            let measured = least_disturbed(async || {
                let stolen = runs.next().context("one run too many")?;
                Ok(Values::from([("stolen_percent".to_owned(), *stolen)]))
            });
            let least = measured.await.unwrap()["stolen_percent"];
            assert!((least - counts).abs() < 1e-9, "{stolen:?}: {least}");
            assert_eq!(runs.len(), 0, "{stolen:?}");
        }
    }

    #[test]
    fn each_state_belongs_to_the_report_of_the_same_number() {
        let zero = Instant::now();
        let times = |all: &[u64]| -> Times {
            let all = all.iter().map(|ms| zero + Duration::from_millis(*ms));
            [(b"a".to_vec().into(), all.collect())].into()
        };
        let (sent, read) = (times(&[0, 10, 20]), times(&[50, 50, 70]));
        let mut found = latencies(&sent, &read, zero + Duration::from_millis(5)).unwrap();
        found.sort_by(f64::total_cmp);
        assert_eq!(found, [40.0, 50.0]);
        assert!(latencies(&sent, &times(&[50]), zero).is_err());
        assert!(latencies(&sent, &Times::new(), zero).is_err());
    }

    #[test]
    fn every_report_is_the_opposite_of_the_last() {
        for number in [0, 1, OBJECTS - 1] {
            let (one, two) = (report(number), report(number + OBJECTS));
            assert_eq!(one.object_id, two.object_id);
            assert_ne!(one.verdict, two.verdict);
        }
    }
}
