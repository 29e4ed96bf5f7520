//! Tests that neither clients of the API nor a restore take an instance beyond `--memory-mb`, and that the cost of a page
//! does not grow with the archive of incidents.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicBool, Ordering},
    time::Instant,
};

use anyhow::{Context as _, Result, ensure};
use common::{
    kafka::{KafkaArgs, RecordWriter},
    process::time::now_ms,
    schema::{Event, INCIDENT_EVENT, Incident, IncidentEvent, Severity},
};
use e2e::{Api, Service, TIMEOUT, eventually, run_test, until};
use futures_util::future::{join_all, try_join_all};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

/// The smallest default of `--memory-mb`. The limits of HTTP are the same with a larger default.
const MEMORY_MIB: u64 = 576;
/// The part of it that is for HTTP.
const HTTP_MIB: u64 = MEMORY_MIB / 4;
const OBJECTS: usize = 20_000;

/// A figure of `/proc/PID/status`, in MiB.
fn memory_mib(service: &Service, field: &str) -> Result<u64> {
    let pid = service.pid().context("it runs")?;
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find(|line| line.starts_with(field));
    let kib = line.and_then(|line| line.split_whitespace().nth(1));
    Ok(kib.context("no such field")?.parse::<u64>()? / 1024)
}

async fn get(api: &Api, path: &str) -> Result<Value> {
    api.request(Method::GET, path, None).await?.json()
}

/// Connects, and sends as much of `request` as the instance takes.
async fn connect(address: &str, request: &[u8]) -> Result<TcpStream> {
    let mut client = TcpStream::connect(address).await?;
    drop(client.write_all(request).await);
    Ok(client)
}

/// The status of the answer; 0 if the connection was closed without one.
async fn send(address: &str, request: &[u8]) -> Result<u16> {
    let mut client = connect(address, request).await?;
    let mut start = [0; 12];
    drop(client.read_exact(&mut start).await);
    Ok(String::from_utf8_lossy(&start[9..]).parse().unwrap_or(0))
}

fn post(path: &str, body: &str) -> Vec<u8> {
    let length = body.len();
    format!("POST {path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {length}\r\n\r\n{body}")
        .into()
}

/// Bodies that need the most memory for their size, each close to a limit.
fn largest_requests() -> [Vec<u8>; 4] {
    let alert = |n| {
        let labels = json!({"alertname": "Flood", "instance": format!("site-{n}.example.com")});
        json!({"status": "firing", "labels": labels, "silenceURL": "x".repeat(1_550)})
    };
    let storm = json!({"alerts": Value::from_iter((0..10_000).map(alert))});
    let list = |item: &str, count| format!("[{}0]", item.repeat(count));
    [
        post("/v1/hooks/grafana?agent=storm", &storm.to_string()),
        post("/v1/hooks/crowdsec?agent=a", &list("{},", 5_000_000)),
        post("/v1/reports", &list("{\"a\":0},", 150_000)),
        post("/v1/reports", &list("[[[[0]]]],", 60_000)),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_clients_watchers_and_large_bodies_stay_within_the_budget() -> Result<()> {
    common::http::server::raise_file_limit();
    run_test("overload", async |app| {
        let flags = [("quorum", "1"), ("freshness", "1h"), ("partitions", "2")];
        let service = app.state_service("a", &flags)?;
        service.ready().await?;
        let api = service.api().await?;
        let address = api.url().trim_start_matches("http://");
        let report = |id: String| json!({"object_id": id, "agent_id": "a", "verdict": "CLEAR"});
        for first in (0..OBJECTS).step_by(5_000) {
            let ids = (first..first + 5_000).map(|n| format!("site-{n}.example.com"));
            let reports = ids.map(report).collect();
            let answer = api.request(Method::POST, "/v1/reports", Some(&reports)).await?;
            ensure!(answer.body["accepted"] == 5_000, "{answer:?}");
        }
        let summary = async || get(&api, "/v1/summary").await;
        until("all objects exist", TIMEOUT, summary, |s| s["objects"] == OBJECTS).await?;
        let before_mib = memory_mib(&service, "VmRSS")?;

        // The watchers read nothing, so their snapshots stay in memory.
        let mut connections = Vec::new();
        for _ in 0..1_000 {
            connections.push(connect(address, b"GET /v1/watch HTTP/1.1\r\nhost: localhost\r\n\r\n").await?);
        }
        let (requests, is_over) = (largest_requests(), AtomicBool::new(false));
        let flood = async {
            let head = format!("GET / HTTP/1.1\r\nx: {}", "a".repeat(16_000));
            let body = post("/v1/reports", &" ".repeat(2 << 20));
            let mut statuses = BTreeMap::<u16, usize>::new();
            // Unfinished heads leave memory for the large bodies. Unfinished bodies then compete for it.
            for unfinished in [head.as_bytes(), &body[..16_000]] {
                let slow = join_all((0..2_000).map(|_| connect(address, unfinished))).await;
                let slow: Vec<_> = slow.into_iter().collect::<Result<_>>()?;
                let mut answers: Vec<Result<u16>> = Vec::new();
                for request in &requests {
                    answers.extend(join_all((0..8).map(|_| send(address, request))).await);
                }
                for answer in answers {
                    *statuses.entry(answer?).or_default() += 1;
                }
                drop(slow);
            }
            is_over.store(true, Ordering::Relaxed);
            anyhow::Ok(statuses)
        };
        let agent = async {
            let mut accepted = Vec::new();
            while !is_over.load(Ordering::Relaxed) {
                let id = format!("during-{}.example.com", accepted.len());
                let request = post("/v1/reports", &report(id.clone()).to_string());
                let status = send(address, &request).await?;
                ensure!(status == 202, "a report got {status}");
                accepted.push(id);
                let health = api.request(Method::GET, "/livez", None).await?;
                ensure!(health.status == 200, "{health:?}");
            }
            Ok(accepted)
        };
        let (statuses, accepted) = tokio::try_join!(flood, agent)?;
        // A busy machine cannot read eight large bodies within their time limit.
        let is_expected = |status| [202, 408, 413, 503].contains(status);
        ensure!(statuses.keys().all(is_expected), "{statuses:?}");
        // Each large body is also parsed, with the watchers still connected.
        for (request, expected) in requests.iter().zip([202, 413, 413, 413]) {
            // `until` would abandon a slow request. That one keeps its memory, so the next one gets 503.
            let started = Instant::now();
            loop {
                let status = tokio::time::timeout(2 * TIMEOUT, send(address, request)).await.context("no answer")??;
                if status == expected {
                    break;
                }
                ensure!(started.elapsed() < TIMEOUT, "a large body got {status}, not {expected}");
            }
        }
        for id in &accepted {
            eventually("the report counts", TIMEOUT, async || api.state(id).await).await?;
        }
        let peak_mib = memory_mib(&service, "VmHWM")?;
        let reports = accepted.len();
        println!("{before_mib} MiB before, {peak_mib} MiB at the peak; {reports} reports; large bodies: {statuses:?}");
        ensure!(peak_mib <= MEMORY_MIB + MEMORY_MIB / 10, "{peak_mib} MiB");
        // The engine uses little of its share here, so also check the growth. A large body may add a tenth. The rest
        // allows for what the allocator keeps, which differs between runs.
        let allowed_mib = before_mib + HTTP_MIB + MEMORY_MIB / 5;
        ensure!(peak_mib <= allowed_mib, "{peak_mib} MiB, {before_mib} MiB before");
        drop(connections);
        Ok(())
    })
    .await
}

/// An allocator keeps freed memory for a while, and for each thread, so bodies that came one after the other could add up.
#[tokio::test(flavor = "multi_thread")]
async fn a_stream_of_large_bodies_stays_within_a_small_budget() -> Result<()> {
    const BUDGET_MIB: u64 = 192;
    run_test("bodies", async |app| {
        let service = app.state_service("a", &[("memory-mb", &BUDGET_MIB.to_string())])?;
        service.ready().await?;
        let api = service.api().await?;
        let address = api.url().trim_start_matches("http://");
        let before_mib = memory_mib(&service, "VmRSS")?;

        let requests = largest_requests();
        let mut statuses = BTreeSet::new();
        for request in requests.iter().cycle().take(20) {
            let clients = (0..4).map(|_| send(address, request));
            statuses.extend(try_join_all(clients).await?);
        }

        ensure!(statuses.contains(&413), "no body was read: {statuses:?}");
        let growth_mib = memory_mib(&service, "VmHWM")? - before_mib;
        println!("{before_mib} MiB before, {growth_mib} MiB more at the peak");
        ensure!(growth_mib <= BUDGET_MIB / 4, "{growth_mib} MiB");
        Ok(())
    })
    .await
}

/// The rows have 200 MB, but lz4 makes them so small that a few fetches return them all.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_of_large_rows_that_compress_well_stays_within_the_budget() -> Result<()> {
    const SITES: usize = 3_000;
    const BUDGET_MIB: u64 = 256;
    run_test("compressible", async |app| {
        let budget = BUDGET_MIB.to_string();
        let flags = [("freshness", "1h"), ("memory-mb", &budget)];
        let mut writer = app.state_service("a", &flags)?;
        writer.ready().await?;
        let api = writer.api().await?;
        let detail = "502 Bad Gateway\n".repeat(4_000);
        let report = |n| {
            let id = format!("site-{n}.example.com");
            json!({"object_id": id, "agent_id": "a", "verdict": "CLEAR", "detail": detail})
        };
        for first in (0..SITES).step_by(20) {
            let reports = (first..first + 20).map(report).collect();
            let answer = api.request(Method::POST, "/v1/reports", Some(&reports));
            ensure!(answer.await?.body["accepted"] == 20);
        }
        let has_all = |summary: &Value| summary["objects"] == SITES;
        let summary = async || get(&api, "/v1/summary").await;
        until("all objects exist", TIMEOUT, summary, has_all).await?;
        writer.terminate().await?;

        let reader = app.state_service("b", &flags)?;
        reader.ready().await?;
        let api = reader.api().await?;
        let summary = async || get(&api, "/v1/summary").await;
        until("all objects are restored", TIMEOUT, summary, has_all).await?;
        // The code of a debug build is much larger than the budget assumes.
        let peak_mib = memory_mib(&reader, "VmHWM")? - memory_mib(&reader, "RssFile")?;
        println!("{peak_mib} MiB at the peak");
        ensure!(peak_mib <= BUDGET_MIB, "{peak_mib} MiB");
        Ok(())
    })
    .await
}

/// The CPU time of the process, in clock ticks.
fn cpu_ticks(service: &Service) -> Result<u64> {
    let pid = service.pid().context("it runs")?;
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let fields = stat.rsplit(')').next().unwrap_or_default();
    let times = fields.split_whitespace().skip(11).take(2);
    times.map(|ticks| Ok(ticks.parse::<u64>()?)).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_of_a_million_incidents_costs_like_one_of_ten_thousand() -> Result<()> {
    run_test("archive", async |app| {
        let service = app.state_service("a", &[("partitions", "1")])?;
        service.ready().await?;
        let (api, topics) = (service.api().await?, app.topics()?);
        let topic = &topics.names().incidents;
        let encoder = topics
            .registry()
            .encoder::<IncidentEvent>(topic, INCIDENT_EVENT)
            .await;
        let kafka = KafkaArgs {
            bootstrap_servers: app.bootstrap().to_owned(),
            kafka: Vec::new(),
        };
        let writer = RecordWriter::new(&kafka.producer("archive"))?;
        let start_ms = now_ms() - 3_600_000;
        let incident =
            |n: i64| Incident::begin(b"shop", "UNDER_ATTACK", Severity::Critical, start_ms + n);
        let mut costs = Vec::new();
        for numbers in [0..10_000, 10_000..1_000_000] {
            // The last record of an incident has all that a list needs.
            for first in numbers.clone().step_by(10_000) {
                let mut records = Vec::new();
                for mut incident in (first..first + 10_000).map(incident) {
                    let (key, at_ms) = (incident.id.clone(), incident.began_ms + 1);
                    incident.close(at_ms);
                    let (object_id, event) = ("shop".to_owned(), Event::Over);
                    let over = IncidentEvent {
                        object_id,
                        event,
                        at_ms,
                        operator: None,
                        incident,
                    };
                    records.push((key, encoder.encode(&over)?));
                }
                let records = records.iter().map(|(key, value)| {
                    rdkafka::producer::FutureRecord::to(topic)
                        .key(&key[..])
                        .payload(&value[..])
                });
                ensure!(writer.write_all(records).await.iter().all(Result::is_ok));
            }
            let (newest, middle) = (incident(numbers.end - 1).id, incident(5_000).id);
            let expected = [
                (
                    "/v1/incidents".to_owned(),
                    "/incidents/999/id",
                    incident(numbers.end - 1_000).id,
                ),
                (
                    format!("/v1/incidents?after={middle}"),
                    "/next",
                    incident(4_000).id,
                ),
                (format!("/v1/incidents/{middle}"), "/id", middle),
                (format!("/v1/incidents/{newest}"), "/id", newest),
            ];
            let cost = async || {
                let before = cpu_ticks(&service)?;
                for (path, field, id) in &expected {
                    let answer = get(&api, path).await?;
                    ensure!(answer.pointer(field) == Some(&json!(id)), "{path}");
                }
                Ok(cpu_ticks(&service)? - before)
            };
            // Requests cost more until the index has caught up.
            let most = costs.first().map_or(u64::MAX, |few| few * 2);
            until("the index is complete", 3 * TIMEOUT, &cost, |ticks| {
                *ticks <= most
            })
            .await?;
            let mut ticks = 0;
            for _ in 0..5 {
                ticks += cost().await?;
            }
            costs.push(ticks / 5);
        }
        println!("clock ticks with 10,000 and with 1,000,000 incidents: {costs:?}");
        ensure!(costs[1] <= 2 * costs[0], "{costs:?}");
        Ok(())
    })
    .await
}
