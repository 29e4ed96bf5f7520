//! Measures reports that arrive by HTTP in small requests, as monitors send them, beside as many alerts for an Alertmanager.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use e2e::{Application, eventually, until};
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use test_servers::port::Port;
use test_servers::process::{Process, Program};

use super::command;
use super::live::costs;
use crate::lab::Lab;
use crate::machine::Usage;
use crate::results::Values;
use crate::run::Run;
use crate::systems::{self, System, TIMEOUT, Variant};
use crate::topic;

/// Name of the peer in results.
pub const ALERTMANAGER: &str = "Alertmanager";
/// The names under which Debian and its makers install it.
const PROGRAMS: [&str; 2] = ["prometheus-alertmanager", "alertmanager"];

/// One report in each request, over 1, 4 and 32 connections.
pub const SINGLE: [Case; 3] = [
    Case::new("1 report, 1 connection", Format::Reports, 1, 1),
    Case::new("1 report, 4 connections", Format::Reports, 1, 4),
    Case::new("1 report, 32 connections", Format::Reports, 1, 32),
];
const OTHERS: [Case; 3] = [
    Case::new("100 reports, 4 connections", Format::Reports, 100, 4),
    Case::new("1 alert, 32 connections", Format::Alerts, 1, 32),
    Case::new("64 alerts, 4 connections", Format::Alerts, 64, 4),
];

const OBJECTS: u64 = 5_000;
const WARM_UP: Duration = Duration::from_secs(2);
const MEASURED: Duration = Duration::from_secs(5);
/// How often a case runs before the first measurement, so that the broker's JVM has compiled its code.
const BROKER_WARM_UPS: usize = 3;

const STEP_SECONDS: f64 = 9.0;
/// Expected duration in seconds: first of the preparation, then of each round.
pub(crate) const SECONDS: (f64, f64) = (3.0 * STEP_SECONDS, 12.0 * STEP_SECONDS);

#[derive(Clone, Copy, Debug)]
enum Format {
    Reports,
    /// What Prometheus sends.
    Alerts,
}

/// How clients send their requests.
#[derive(Clone, Copy, Debug)]
pub struct Case {
    /// Name of the case in results.
    pub name: &'static str,
    /// What shared-state gets. An Alertmanager takes only alerts.
    format: Format,
    items: u64,
    connections: usize,
}

/// Measures all cases. Leaves the Alertmanager out unless it is installed.
///
/// # Errors
/// The results cannot be written.
pub async fn run(run: &mut Run<'_>) -> Result<()> {
    let (lab, ours) = (run.lab, Variant::ours());
    let peer = Variant::new(ALERTMANAGER, System::Ours, &[]);
    let installed = PROGRAMS
        .into_iter()
        .find(|name| command::is_installed(name));
    run.now("posts: the broker warms up");
    for _ in 0..BROKER_WARM_UPS {
        SINGLE[2].of_ours(lab, &ours).await?;
    }
    run.passed(SECONDS.0);
    for round in 1..=run.rounds {
        for case in SINGLE.into_iter().chain(OTHERS) {
            let at = ("posts", case.name, round);
            for variant in run.in_turns(&ours, round) {
                let measuring = case.of_ours(lab, &variant);
                run.step(at, &variant, STEP_SECONDS, measuring).await?;
            }
            if let Some(program) = installed {
                let measuring = case.of_alertmanager(lab, program);
                run.step(at, &peer, STEP_SECONDS, measuring).await?;
            }
        }
    }
    Ok(())
}

impl Case {
    const fn new(name: &'static str, format: Format, items: u64, connections: usize) -> Self {
        Self {
            name,
            format,
            items,
            connections,
        }
    }

    async fn of_ours(self, lab: &Lab, variant: &Variant) -> Result<Values> {
        let app = lab.application("posts")?;
        let service = systems::ours::start(&app, "a", variant, &[])?;
        service.ready().await?;
        let pid = service.pid().context("the service has ended")?;
        let sent = Cell::new(0);
        let values = self.measure(lab, &service.url().await?, pid, &sent).await?;
        if let Format::Reports = self.format {
            let processed = async || systems::ours::processed(&service).await;
            let is_all = |count: &u64| *count >= sent.get();
            until("all reports are processed", TIMEOUT, processed, is_all).await?;
        }
        drop(service);
        topic::delete_all(&app).await?;
        Ok(values)
    }

    async fn of_alertmanager(mut self, lab: &Lab, program: &str) -> Result<Values> {
        let (app, port) = (lab.application("posts")?, Port::reserve()?);
        let address = format!("127.0.0.1:{}", port.number());
        let process = start_alertmanager(&app, program, &address)?;
        let (url, client) = (format!("http://{address}"), systems::client(TIMEOUT)?);
        eventually("the Alertmanager is ready", TIMEOUT, async || {
            let answer = client.get(format!("{url}/-/ready")).send().await?;
            Ok(answer.error_for_status()?)
        })
        .await?;
        self.format = Format::Alerts;
        let mut values = self
            .measure(lab, &url, process.pid(), &Cell::new(0))
            .await?;
        values.retain(|id, _| ["cpu_s_per_million", "requests_per_s"].contains(&id.as_str()));
        Ok(values)
    }

    /// The costs of the server with this `pid`, and of the broker. `sent` counts the items.
    async fn measure(self, lab: &Lab, url: &str, pid: u32, sent: &Cell<u64>) -> Result<Values> {
        let client = systems::client(TIMEOUT)?;
        let broker_s = async || -> Result<Option<f64>> {
            let both = lab.broker().await?.zip(lab.broker_compiled_s().await?);
            Ok(both.map(|(all, compiled_s)| all.cpu_s - compiled_s))
        };
        self.send(&client, url, WARM_UP, sent).await?;
        let (first, own_before, broker_before) = (sent.get(), Usage::of(pid)?, broker_s().await?);
        let began = Instant::now();
        self.send(&client, url, MEASURED, sent).await?;
        let (seconds, items) = (began.elapsed().as_secs_f64(), sent.get() - first);
        let own_s = Usage::of(pid)?.cpu_s - own_before.cpu_s;
        let broker = broker_s().await?.zip(broker_before);
        let mut values = costs(items, own_s, broker.map(|(after, before)| after - before));
        let requests = (items / self.items) as f64;
        values.insert("requests_per_s".to_owned(), requests / seconds);
        Ok(values)
    }

    /// Each connection sends its next request as soon as it has a response.
    async fn send(
        self,
        client: &reqwest::Client,
        url: &str,
        duration: Duration,
        sent: &Cell<u64>,
    ) -> Result<()> {
        let (url, began) = (format!("{url}{}", self.format.path()), Instant::now());
        let connections = (0..self.connections).map(async |_| {
            while began.elapsed() < duration {
                let first = sent.replace(sent.get() + self.items);
                let items = (first..first + self.items).map(|number| self.format.item(number));
                let request = client.post(&url).json(&items.collect::<Result<Value>>()?);
                request.send().await?.error_for_status()?.bytes().await?;
            }
            anyhow::Ok(())
        });
        try_join_all(connections).await.map(drop)
    }
}

impl Format {
    fn path(self) -> &'static str {
        match self {
            Self::Reports => "/v1/reports",
            Self::Alerts => "/api/v2/alerts?agent=waf-1",
        }
    }

    /// One agent says of each object in turn that it is under attack.
    fn item(self, number: u64) -> Result<Value> {
        let object = format!("site-{}.example.com", number % OBJECTS);
        Ok(match self {
            Self::Reports => json!({
                "object_id": object,
                "agent_id": "waf-1",
                "verdict": "UNDER_ATTACK",
                "attack_kind": "http-flood",
            }),
            Self::Alerts => json!({
                "labels": {"alertname": "HttpFlood", "instance": object, "severity": "critical"},
                "annotations": {"summary": "too many requests"},
                "startsAt": "2026-01-31T12:00:00Z",
                "endsAt": jiff::Timestamp::from_millisecond(common::now_ms() + 240_000)?.to_string(),
                "generatorURL": "http://prometheus.example.com:9090/graph?g0.expr=flood",
            }),
        })
    }
}

/// Starts an Alertmanager that has no peers, and notifies no receiver.
fn start_alertmanager(app: &Application, program: &str, address: &str) -> Result<Process> {
    let settings = "route: {receiver: none}\nreceivers: [{name: none}]\n";
    std::fs::write(app.folder().join("alertmanager.yml"), settings)?;
    Process::start(Program {
        name: ALERTMANAGER.to_owned(),
        executable: program.into(),
        arguments: vec![
            "--config.file=alertmanager.yml".to_owned(),
            "--storage.path=alertmanager".to_owned(),
            "--cluster.listen-address=".to_owned(),
            format!("--web.listen-address={address}"),
        ],
        environment: Vec::new(),
        folder: app.folder().to_owned(),
        log: command::log(app),
        leftover: Some(app.folder().to_owned()),
    })
}
