//! Measures what requests to the API cost, compared with a bare axum server whose answers have the same size.
//!
//! The bare server is a separate process, so that its CPU time is measured like that of the state service.

use std::io::BufRead as _;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use common::schema::SiteAttackVerdict::{Clear, UnderAttack};
use common::schema::{SiteAttackReport, SiteAttackVerdict};
use e2e::{Application, Service, eventually};
use futures_util::future::try_join_all;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::input::Sender;
use crate::lab::Lab;
use crate::machine::Usage;
use crate::results::Values;
use crate::run::Run;
use crate::systems::{System, TIMEOUT, Variant, ours};
use crate::topic;

/// Name of a case in results: an object is read at the instance that owns it.
pub const OWNER: &str = "read at the owner";
/// Name of a case in results: an object is read at an instance that must ask the owner.
pub const FORWARDED: &str = "read at another instance";
/// Name of a case in results: one client sends many reports.
pub const SENDING: &str = "send reports";
/// Name of the bare server in results.
pub const AXUM: &str = "bare axum";
/// Logins for which a read at the owner is measured: the name of the case, and the header.
const LOGINS: [(&str, &str); 2] = [
    ("read with a token", "Bearer token-of-the-bench"),
    ("read with a password", "Basic YW5uOm9wZW4gc2VzYW1l"),
];
/// An access file that permits the logins in [`LOGINS`].
const ACCESS_FILE: &str = "\
[[users]]
name = 'ann'
bcrypt = '$2b$10$abcdefghijklmnopqrstuu4SuEsu2LsUrAYUpWQHLMMc4GV5pZTxK'
roles = ['read']
[[tokens]]
name = 'bench'
sha256 = '079ed12a750ffc2eaa1d4c30710a6f96e0660189657d54c731e4205daa3e8754'
roles = ['read']
";

const CLIENTS: usize = 32;
const MEASURED: Duration = Duration::from_secs(4);
/// Number of reports that are sent, and of those in one request.
const REPORTS: usize = 300_000;
const IN_A_REQUEST: usize = 1_000;
const WATCHERS: usize = 5_000;
/// Pause between two transitions while there are watchers.
const TRANSITION_EVERY: Duration = Duration::from_millis(500);

/// Expected duration of a round in seconds.
pub(crate) const SECONDS: f64 = 90.0;

/// The bare server that `bench run` starts.
#[derive(Clone, Debug, clap::Args)]
pub struct BareArgs {
    /// Size of each answer in bytes
    #[arg(long)]
    bytes: usize,
}

/// Answers every request with the same bytes, and never returns.
///
/// # Errors
/// No port is free.
pub async fn bare(args: &BareArgs) -> Result<()> {
    let body = bytes::Bytes::from(vec![b'x'; args.bytes]);
    let answer = axum::routing::get(async move || body.clone());
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    println!("{}", listener.local_addr()?);
    axum::serve(listener, axum::Router::new().route("/", answer)).await?;
    Ok(())
}

/// Measures all cases.
///
/// # Errors
/// The results cannot be written.
pub async fn run(run: &mut Run<'_>) -> Result<()> {
    let ours = Variant::ours();
    let axum = Variant::new(AXUM, System::Ours, &[]);
    let seconds = SECONDS / 7.0;
    for round in 1..=run.rounds {
        let lab = run.lab;
        let read = owner(lab, None);
        let read = run.step(("requests", OWNER, round), &ours, seconds, read);
        let bytes = read
            .await?
            .and_then(|values| values.get("answer_bytes").copied());
        let bare = beside(bytes);
        run.step(("requests", OWNER, round), &axum, seconds, bare)
            .await?;
        let read = forwarded(lab);
        run.step(("requests", FORWARDED, round), &ours, seconds, read)
            .await?;
        for (case, login) in LOGINS {
            let read = owner(lab, Some(login));
            run.step(("requests", case, round), &ours, seconds, read)
                .await?;
        }
        for (name, is_http) in [("by HTTP", true), ("by Kafka", false)] {
            for way in &run.in_turns(&Variant::new(name, System::Ours, &[]), round) {
                let sent = sending(lab, way, is_http);
                run.step(("requests", SENDING, round), way, seconds / 2.0, sent)
                    .await?;
            }
        }
        for (case, count) in [("no watcher", 0), ("5,000 watchers", WATCHERS)] {
            let watched = watched(lab, count);
            run.step(("requests", case, round), &ours, seconds, watched)
                .await?;
        }
    }
    Ok(())
}

fn report(site: &str, verdict: SiteAttackVerdict, sequence: i64) -> SiteAttackReport {
    SiteAttackReport {
        object_id: site.to_owned(),
        agent_id: "waf-1".to_owned(),
        verdict,
        observed_at_ms: common::now_ms(),
        sequence,
        attack_kind: Some("http-flood".to_owned()),
        requests_per_second: Some(48_000.0),
        detail: None,
    }
}

async fn start(app: &Application, name: &str, flags: &[(&str, &str)]) -> Result<Service> {
    let flags = [&[("quorum", "1"), ("freshness", "24h")], flags].concat();
    let service = app.state_service(name, &flags)?;
    service.ready().await?;
    Ok(service)
}

/// Sends requests over [`CLIENTS`] connections for some time. Divides their number by the CPU time of the processes.
async fn load(url: &str, login: Option<&str>, pids: &[u32]) -> Result<Values> {
    let client = e2e::api::client_builder().build()?;
    let ask = async || -> Result<usize> {
        let mut request = client.get(url);
        if let Some(login) = login {
            request = request.header("authorization", login);
        }
        let answer = request.send().await?.error_for_status()?;
        Ok(answer.bytes().await?.len())
    };
    let bytes = eventually("the object is there", TIMEOUT, ask).await?;
    let cpu_s = || -> Result<f64> {
        let usages = pids.iter().map(|pid| Ok(Usage::of(*pid)?.cpu_s));
        usages.sum()
    };
    let many = async |duration: Duration| {
        let began = Instant::now();
        let clients = (0..CLIENTS).map(async |_| {
            let mut count = 0_u32;
            while began.elapsed() < duration {
                ask().await?;
                count += 1;
            }
            anyhow::Ok(count)
        });
        anyhow::Ok(try_join_all(clients).await?.into_iter().sum::<u32>())
    };
    many(MEASURED / 4).await?;
    let (began, before) = (Instant::now(), cpu_s()?);
    let count = f64::from(many(MEASURED).await?);
    let (seconds, cpu_s) = (began.elapsed().as_secs_f64(), cpu_s()? - before);
    let values = [
        ("requests_per_s", count / seconds),
        ("requests_per_cpu_s", count / cpu_s),
        ("answer_bytes", bytes as f64),
    ];
    Ok(values.map(|(id, value)| (id.to_owned(), value)).into())
}

async fn owner(lab: &Lab, login: Option<&str>) -> Result<Values> {
    let app = lab.application("requests")?;
    let file = app.folder().join("access.toml");
    std::fs::write(&file, ACCESS_FILE)?;
    let file = file.display().to_string();
    let flags = login.map(|_| ("access-file", file.as_str()));
    let service = start(&app, "a", flags.as_slice()).await?;
    let site = "shop.example.com";
    app.topics()?.report(&report(site, UnderAttack, 1)).await?;
    let url = format!("{}/v1/objects/{site}", service.url().await?);
    let pid = service.pid().context("the service has ended")?;
    let values = load(&url, login, &[pid]).await?;
    topic::delete_all(&app).await?;
    Ok(values)
}

async fn forwarded(lab: &Lab) -> Result<Values> {
    let app = lab.application("requests")?;
    let (a, b) = (start(&app, "a", &[]).await?, start(&app, "b", &[]).await?);
    let api = a.api().await?;
    let shared = async || {
        let cluster = api.cluster().await?;
        ensure!(cluster.running_at("a") == 4 && cluster.running_at("b") == 4);
        Ok(cluster)
    };
    let cluster = eventually("both have partitions", TIMEOUT, shared).await?;
    let mut sites = (0..).map(|number| format!("site-{number}.example.com"));
    let site = sites.find(|site| cluster.owner_of(site) == Some("b"));
    let site = site.context("b owns no site")?;
    app.topics()?.report(&report(&site, UnderAttack, 1)).await?;
    let pids = [a.pid(), b.pid()].into_iter().flatten();
    let pids: Vec<u32> = pids.collect();
    let values = load(&api.object_url(&site), None, &pids).await?;
    topic::delete_all(&app).await?;
    Ok(values)
}

/// Sends reports from one client, and measures until the service has processed the last one.
async fn sending(lab: &Lab, variant: &Variant, is_http: bool) -> Result<Values> {
    let app = lab.application("requests")?;
    let flags = [("quorum", "1"), ("freshness", "24h"), ("partitions", "1")];
    let service = ours::start(&app, "a", variant, &flags)?;
    service.ready().await?;
    let (api, pid) = (
        service.api().await?,
        service.pid().context("the service has ended")?,
    );
    let site = |number: usize| format!("site-{}.example.com", number % 10_000);
    let mut reports: Vec<_> = (1..REPORTS)
        .zip(1..)
        .map(|(number, sequence)| report(&site(number), Clear, sequence))
        .collect();
    reports.push(report("last.example.com", Clear, 1));
    let (client, sender) = (e2e::api::client_builder().build()?, Sender::to(&app).await?);
    let (began, before) = (Instant::now(), Usage::of(pid)?.cpu_s);
    if is_http {
        for some in reports.chunks(IN_A_REQUEST) {
            let request = client.post(format!("{}/v1/reports", api.url())).json(some);
            let answer: serde_json::Value = request.send().await?.json().await?;
            ensure!(answer["accepted"] == some.len(), "{answer}");
        }
    } else {
        sender.send_all(reports)?;
    }
    eventually("the last report is processed", TIMEOUT, async || {
        api.state("last.example.com").await
    })
    .await?;
    let values = [
        (
            "reports_per_s",
            REPORTS as f64 / began.elapsed().as_secs_f64(),
        ),
        (
            "cpu_s_per_million",
            (Usage::of(pid)?.cpu_s - before) * 1e6 / REPORTS as f64,
        ),
    ];
    topic::delete_all(&app).await?;
    Ok(values.map(|(id, value)| (id.to_owned(), value)).into())
}

/// Measures the bare server with answers of this size.
async fn beside(bytes: Option<f64>) -> Result<Values> {
    let bytes = bytes.context("the answer of the state service was not measured")?;
    let mut server = Command::new(std::env::current_exe()?)
        .args(["bare", "--bytes", &format!("{bytes:.0}")])
        .stdout(Stdio::piped())
        .spawn()?;
    let output = server.stdout.take().context("no output")?;
    let mut address = String::new();
    std::io::BufReader::new(output).read_line(&mut address)?;
    let values = load(&format!("http://{}/", address.trim()), None, &[server.id()]).await;
    server.kill()?;
    server.wait()?;
    values
}

/// Measures an instance with this number of watchers, while an object changes its verdict twice a second.
async fn watched(lab: &Lab, count: usize) -> Result<Values> {
    common::http::server::raise_file_limit();
    let app = lab.application("requests")?;
    // The default budget has no room for this many connections.
    let service = start(&app, "a", &[("memory-mb", "1024")]).await?;
    let url = service.url().await?;
    let address = url.trim_start_matches("http://").to_owned();
    let transitions = Arc::new(AtomicU64::new(0));
    let mut watchers = JoinSet::new();
    for _ in 0..count {
        let mut stream = TcpStream::connect(&address).await?;
        stream
            .write_all(b"GET /v1/watch HTTP/1.1\r\nhost: localhost\r\n\r\n")
            .await?;
        let transitions = Arc::clone(&transitions);
        watchers.spawn(async move {
            let mut buffer = vec![0; 4_096];
            while let Ok(read @ 1..) = stream.read(&mut buffer).await {
                let is_state = buffer[..read]
                    .windows(12)
                    .any(|part| part == b"event: state");
                transitions.fetch_add(u64::from(is_state), Ordering::Relaxed);
            }
        });
    }
    let topics = app.topics()?;
    let pid = service.pid().context("the service has ended")?;
    let mut sequence = 0;
    let mut change = async |duration: Duration| {
        let began = Instant::now();
        while began.elapsed() < duration {
            sequence += 1;
            let verdict = if sequence % 2 == 0 {
                Clear
            } else {
                UnderAttack
            };
            topics
                .report(&report("shop.example.com", verdict, sequence))
                .await?;
            tokio::time::sleep(TRANSITION_EVERY).await;
        }
        anyhow::Ok(())
    };
    change(MEASURED / 2).await?;
    let (began, before) = (Instant::now(), Usage::of(pid)?);
    let seen = transitions.load(Ordering::Relaxed);
    change(2 * MEASURED).await?;
    let (took, after) = (began.elapsed(), Usage::of(pid)?);
    let seen = transitions.load(Ordering::Relaxed) - seen;
    ensure!(
        seen >= 10 * count as u64,
        "{count} watchers got only {seen} transitions"
    );
    ensure!(watchers.len() == count, "a watcher has ended");
    topic::delete_all(&app).await?;
    let values = [
        ("core_percent", after.cores_since(&before, took)),
        ("steady_rss_mib", after.rss_mib as f64),
    ];
    Ok(values.map(|(id, value)| (id.to_owned(), value)).into())
}
