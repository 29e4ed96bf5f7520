//! Measures a backlog of JSON from three security sensors, of which one record in 50 is a finding.
//!
//! shared-state runs the files of `tests/releases/0.10/sensors`, and Kafka Streams does the same work with Jackson. Both read the
//! same topics, and must find exactly what was generated.

mod feed;
mod inventory;
mod records;

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use e2e::Application;
use tokio::task::block_in_place;

use self::feed::Expected;
use self::records::Sensor;
use super::drain::watch_progress;
use super::source::start_once;
use super::waiting::{backlog_committed, disk_is_quiet};
use crate::lab::Lab;
use crate::results::Values;
use crate::run::Run;
use crate::systems::{Instance, OURS, System, Variant};
use crate::topic;

/// Name of the only case in results.
pub const CASE: &str = "one finding in 50 records";
/// The variants of Kafka Streams, from the smallest heap to the largest: the name in results, and the heap in MiB.
pub const HEAPS: [(&str, u32); 2] = [
    ("Kafka Streams, 64 MiB heap", 64),
    ("Kafka Streams, 256 MiB heap", 256),
];

/// Enough records for the JVM to be warm in the second half.
const RECORDS: u64 = 6_000_000;
/// Number of partitions of each sensor's topic.
const PARTITIONS: u32 = 3;
/// Time limit for counting the last findings, after the last record was read.
const LAST_FINDINGS: Duration = Duration::from_mins(1);

const WRITE_SECONDS: f64 = 35.0;
const OUR_SECONDS: f64 = 25.0;
const PEER_SECONDS: f64 = 55.0;
/// Expected duration of a round in seconds.
pub(crate) const SECONDS: f64 = WRITE_SECONDS + OUR_SECONDS + 2.0 * PEER_SECONDS;

/// Measures shared-state, and Kafka Streams with each heap.
///
/// # Errors
/// The backlog cannot be prepared, or the results cannot be written.
pub async fn run(run: &mut Run<'_>) -> Result<()> {
    for round in 1..=run.rounds {
        run_round(run, round).await?;
    }
    Ok(())
}

async fn run_round(run: &mut Run<'_>, round: usize) -> Result<()> {
    let (lab, step) = (run.lab, ("sensors", CASE, round));
    run.now("sensors: the backlog is written");
    let sensors = lab.application("feed")?;
    let topics = create_topics(lab, &sensors).await?;
    let app = lab.application("sensors")?;
    lab.reports_topic(&app).await?;
    let ours = ours(&sensors, &app)?;
    let first_start = start_once(lab, &app, &ours, &topics, PARTITIONS).await;
    let expected = block_in_place(|| feed::write(&sensors, run.scaled(RECORDS)))?;
    disk_is_quiet();
    run.passed(WRITE_SECONDS);

    let measuring = async {
        first_start?;
        measure(lab, &app, &ours, &expected).await
    };
    run.step(step, &ours, OUR_SECONDS, measuring).await?;
    for (name, heap_mib) in HEAPS {
        let app = lab.application("sensors")?;
        lab.reports_topic(&app).await?;
        let peer = peer(&sensors, &app, name, heap_mib)?;
        let measuring = measure(lab, &app, &peer, &expected);
        run.step(step, &peer, PEER_SECONDS, measuring).await?;
    }
    topic::delete_all(&sensors).await
}

async fn create_topics(lab: &Lab, sensors: &Application) -> Result<[String; 3]> {
    let topics = Sensor::ALL.map(|sensor| sensor.topic(sensors));
    for topic in &topics {
        lab.topic(topic, PARTITIONS).await?;
    }
    Ok(topics)
}

/// Writes the rule file, the mappings and the inventory to the folder of `app`, in which its instances run.
fn ours(sensors: &Application, app: &Application) -> Result<Variant> {
    // Kafka Streams does not hold alarms either.
    let rules = include_str!("../../../../releases/0.10/sensors/hosts.toml");
    let write = |file: &str, text: &str| fs::write(app.folder().join(file), text);
    write("hosts.toml", &rules.replace(", hold = true", ""))?;
    write("inventory.toml", &inventory::as_tables())?;
    let mut sources = Vec::new();
    for sensor in Sensor::ALL {
        let file = format!("{}.toml", sensor.name());
        write(&file, mapping(sensor))?;
        sources.push(format!("{}={file}", sensor.topic(sensors)));
    }
    let sources = sources.join(",");
    let settings = [("scenario", "hosts.toml"), ("source-topic", &sources)];
    Ok(Variant::new(OURS, System::Ours, &settings))
}

fn mapping(sensor: Sensor) -> &'static str {
    match sensor {
        Sensor::Suricata => include_str!("../../../../releases/0.10/sensors/suricata.toml"),
        Sensor::Falco => include_str!("../../../../releases/0.10/sensors/falco.toml"),
        Sensor::Wazuh => include_str!("../../../../releases/0.10/sensors/wazuh.toml"),
    }
}

/// Writes the inventory to the folder of `app`, in which its instances run.
fn peer(sensors: &Application, app: &Application, name: &str, heap_mib: u32) -> Result<Variant> {
    fs::write(app.folder().join("inventory.txt"), inventory::as_lines())?;
    let settings = [
        ("sensors.prefix", sensors.id()),
        ("sensors.inventory", "inventory.txt"),
        ("store", "memory"),
        // Kafka's default. The peer's larger fetches would not fit into the small heap.
        ("streams.consumer.max.partition.fetch.bytes", "1048576"),
    ];
    // With one stream thread and a small heap, more threads for garbage collection would only add CPU time.
    let jvm = vec![format!("-Xmx{heap_mib}m"), "-XX:+UseSerialGC".to_owned()];
    Ok(Variant {
        jvm: Some(jvm),
        ..Variant::new(name, System::Streams, &settings).uncached()
    })
}

async fn measure(
    lab: &Lab,
    app: &Application,
    variant: &Variant,
    expected: &Expected,
) -> Result<Values> {
    let mut instance = variant.start(lab, app, "a")?;
    let read = async || records_read(&instance).await;
    let committed = findings_committed(app, &instance, expected.findings);
    let watched = watch_progress(lab, &instance, (0, expected.records), read, committed).await?;
    let findings = findings(&instance).await?;
    instance.terminate().await?;
    expected.check(findings, &compromised_hosts(app, variant.system).await?)?;
    let values = watched.values(topic::produced(app).await?);
    topic::delete_all(app).await?;
    Ok(values)
}

/// Number of records that the instance has read from the sensors' topics.
async fn records_read(instance: &Instance) -> Result<u64> {
    match instance {
        Instance::Ours(service) => source_records(service, &[]).await,
        Instance::Streams(peer) => Ok(peer.stats().await?.source_records),
    }
}

async fn findings(instance: &Instance) -> Result<u64> {
    match instance {
        Instance::Ours(service) => source_records(service, &[("outcome", "copied")]).await,
        Instance::Streams(peer) => Ok(peer.stats().await?.records),
    }
}

async fn source_records(service: &e2e::Service, labels: &[(&str, &str)]) -> Result<u64> {
    let metrics = service.metrics().await?;
    // The conversion is safe, because the metric is a counter.
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
    Ok(metrics.sum("shared_state_source_records_total", labels) as u64)
}

/// Waits until the votes of this many findings are committed.
async fn findings_committed(app: &Application, instance: &Instance, count: u64) -> Result<()> {
    e2e::eventually("all findings are found", LAST_FINDINGS, async || {
        let found = findings(instance).await?;
        ensure!(found >= count, "{found} of {count}");
        Ok(())
    })
    .await?;
    backlog_committed(app, instance, count, LAST_FINDINGS).await
}

async fn compromised_hosts(app: &Application, system: System) -> Result<BTreeSet<String>> {
    let topics = app.topics()?;
    Ok(match system {
        System::Ours => {
            let states = topics.states().await?.into_iter();
            let states = states.filter_map(|(_, state)| state);
            let alarms = states.filter(|state| state.verdict == "COMPROMISED");
            alarms.map(|state| state.object_id).collect()
        }
        // The peer publishes only compromised hosts.
        System::Streams => {
            let records = topics.read(&topics.names().states).await?;
            records.iter().map(e2e::topics::Record::key_text).collect()
        }
    })
}
