//! The sites, and the two agents that watch each. An agent retries a report until the service or Kafka has accepted it.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Result, ensure};
use common::{
    avro::Encoder,
    kafka::{KafkaArgs, RecordWriter, partitioner::partition_of},
};
use e2e::Application;
use parking_lot::Mutex;
use rdkafka::{ClientConfig, producer::FutureRecord};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::{
    task::{JoinSet, spawn_blocking},
    time::sleep,
};

use super::{
    ChainScenario,
    installation::{Installation, PARTITIONS, token},
};
use crate::now_ms;

/// Time between two reports of an agent that repeats itself.
pub(super) const REPEAT_INTERVAL: Duration = Duration::from_secs(4);
/// No route covers this site.
pub(super) const UNROUTED: &str = "forgotten.test";
/// Only a mailbox gets the alarms of this site.
pub(super) const SOLO: &str = "solo.test";
/// An agent that no alarm needs. It writes to Kafka, and repeats itself.
pub(super) const SPARE: &str = "spare";

/// What is wrong with an agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Defect {
    WrongToken,
    /// It writes JSON to Kafka, instead of Avro.
    Json,
    ClockAhead,
    /// It has another partitioner than the service.
    WrongPartition,
    /// It does not retry a report that was not accepted.
    NoRetry,
    /// It sends nothing.
    Stopped,
    /// It sends nothing about its last routed site.
    SkipsSite,
    /// It repeats its reports at this interval.
    LongInterval(Duration),
}

/// Two agents of one kind, and their sites.
#[derive(Debug, Clone, Copy)]
pub(super) struct AgentPair {
    name: &'static str,
    pub(super) uses_http: bool,
    /// Otherwise, they report only changes.
    repeats: bool,
}

pub(super) const PAIRS: [AgentPair; 4] = [
    AgentPair {
        name: "http-repeats",
        uses_http: true,
        repeats: true,
    },
    AgentPair {
        name: "http-changes",
        uses_http: true,
        repeats: false,
    },
    AgentPair {
        name: "kafka-repeats",
        uses_http: false,
        repeats: true,
    },
    AgentPair {
        name: "kafka-changes",
        uses_http: false,
        repeats: false,
    },
];

/// The pair that some faults declare with `--expect-agent`.
pub(super) const MONITORS: AgentPair = PAIRS[0];

/// The pairs that report only changes.
pub(super) const HTTP_CHANGES: AgentPair = PAIRS[1];
pub(super) const KAFKA_CHANGES: AgentPair = PAIRS[3];

impl AgentPair {
    pub(super) fn agents(self) -> [String; 2] {
        ["berlin", "paris"].map(|place| format!("{}-{place}", self.name))
    }

    pub(super) fn routed_sites(self) -> [String; 4] {
        [1, 2, 3, 4].map(|number| format!("{}-{number}.example", self.name))
    }
}

/// What one agent says about one site.
#[derive(Debug, Default)]
struct Opinion {
    has_alarm: bool,
    /// When its last report was accepted; `None` if one is due.
    accepted_ms: Option<i64>,
}

/// A record of the reports topic.
#[derive(Debug, Serialize)]
struct Report {
    object_id: String,
    agent_id: String,
    verdict: &'static str,
    observed_at_ms: i64,
    sequence: i64,
}

struct Agent {
    /// Also its login. Unlike its agent id, this stays the same after a rollout.
    name: String,
    pair: AgentPair,
    opinions: Mutex<BTreeMap<String, Opinion>>,
    defect: Mutex<Option<Defect>>,
}

pub(super) struct Fleet {
    agents: Vec<Agent>,
    /// How often the agents that repeat their reports have got new ids.
    rollouts: AtomicUsize,
    scenario: ChainScenario,
    client: reqwest::Client,
    url: String,
    topic: String,
    /// Like real agents, these keep the schema id that they got at their start.
    encoder: Mutex<Encoder<Report>>,
    producer: ClientConfig,
    writer: Mutex<RecordWriter>,
}

impl Fleet {
    pub(super) async fn start(
        installation: &Installation,
        tasks: &mut JoinSet<()>,
    ) -> Result<Arc<Self>> {
        let mut agents = vec![Agent::new(
            SPARE.to_owned(),
            PAIRS[2],
            vec!["spare.test".to_owned()],
        )];
        for pair in PAIRS {
            let mut sites = pair.routed_sites().to_vec();
            if pair.uses_http && pair.repeats {
                sites.extend([UNROUTED, SOLO].map(str::to_owned));
            }
            agents.extend(
                pair.agents()
                    .map(|name| Agent::new(name, pair, sites.clone())),
            );
        }
        let app = &installation.app;
        let kafka = KafkaArgs {
            bootstrap_servers: app.bootstrap().to_owned(),
            kafka: Vec::new(),
        };
        let mut producer = kafka.producer("agents");
        producer
            .set("enable.idempotence", "false")
            .set("reconnect.backoff.ms", "500")
            .set("message.timeout.ms", "5000");
        let topic = app.names().reports;
        let fleet = Arc::new(Self {
            agents,
            rollouts: AtomicUsize::new(0),
            scenario: installation.scenario,
            client: installation.client.clone(),
            url: installation.url.clone(),
            encoder: Mutex::new(register_schema(app, installation.scenario).await?),
            topic,
            writer: Mutex::new(RecordWriter::new(&producer)?),
            producer,
        });
        for index in 0..fleet.agents.len() {
            let fleet = Arc::clone(&fleet);
            tasks.spawn(async move { fleet.run(&fleet.agents[index]).await });
        }
        Ok(fleet)
    }

    /// Lets the agents that write to Kafka get their schema id again.
    pub(super) async fn restart(&self, app: &Application) -> Result<()> {
        *self.encoder.lock() = register_schema(app, self.scenario).await?;
        Ok(())
    }

    pub(super) fn set_defect(&self, name: &str, defect: Option<Defect>) {
        for agent in self.agents.iter().filter(|agent| agent.name == name) {
            *agent.defect.lock() = defect;
        }
    }

    pub(super) fn set_defect_of_repeating(&self, defect: Option<Defect>) {
        for agent in self.agents.iter().filter(|agent| agent.pair.repeats) {
            *agent.defect.lock() = defect;
        }
    }

    pub(super) fn rename_repeating(&self) {
        self.rollouts.fetch_add(1, Relaxed);
    }

    /// The present id of an agent that repeats its reports.
    pub(super) fn agent_id(&self, name: &str) -> String {
        format!("{name}-v{}", self.rollouts.load(Relaxed))
    }

    /// Writes a report from an agent outside the fleet.
    pub(super) async fn report_once(
        &self,
        agent_id: &str,
        site: &str,
        has_alarm: bool,
    ) -> Result<()> {
        let report = Report::new(site, agent_id, self.scenario.verdict(has_alarm), now_ms());
        let value = self.encoder.lock().encode(&report)?;
        self.produce(site, None, &value).await
    }

    /// Makes the site's agents report now: this verdict, or with `None` their last one.
    pub(super) fn report(&self, site: &str, has_alarm: Option<bool>) {
        for agent in &self.agents {
            if let Some(opinion) = agent.opinions.lock().get_mut(site) {
                opinion.has_alarm = has_alarm.unwrap_or(opinion.has_alarm);
                opinion.accepted_ms = None;
            }
        }
    }

    /// The sites of agents that report only changes, with the time when the last report was accepted.
    pub(super) fn single_reports(&self) -> BTreeMap<String, i64> {
        let mut all = BTreeMap::new();
        for agent in self.agents.iter().filter(|agent| !agent.pair.repeats) {
            for (site, opinion) in agent.opinions.lock().iter() {
                let latest_ms = opinion.accepted_ms.max(all.get(site).copied());
                all.extend(latest_ms.map(|ms| (site.clone(), ms)));
            }
        }
        all
    }

    async fn run(&self, agent: &Agent) {
        loop {
            sleep(Duration::from_millis(250)).await;
            let reports = self.due_reports(agent);
            if reports.is_empty() {
                continue;
            }
            let retries = *agent.defect.lock() != Some(Defect::NoRetry);
            if let Err(error) = self.send(agent, &reports).await
                && retries
            {
                tracing::debug!(
                    agent = agent.name,
                    "reports were not accepted, retrying: {error:#}"
                );
                sleep(Duration::from_secs(1)).await;
                continue;
            }
            for report in reports {
                if let Some(opinion) = agent.opinions.lock().get_mut(&report.object_id)
                    && self.scenario.verdict(opinion.has_alarm) == report.verdict
                {
                    opinion.accepted_ms = Some(now_ms());
                }
            }
        }
    }

    fn due_reports(&self, agent: &Agent) -> Vec<Report> {
        let now_ms = now_ms();
        let is_ahead = *agent.defect.lock() == Some(Defect::ClockAhead);
        let clock_ms = if is_ahead { now_ms + 30_000 } else { now_ms };
        let agent_id = if agent.pair.repeats {
            self.agent_id(&agent.name)
        } else {
            agent.name.clone()
        };
        let skips_site = *agent.defect.lock() == Some(Defect::SkipsSite);
        let [.., skipped] = agent.pair.routed_sites();
        let opinions = agent.opinions.lock();
        opinions
            .iter()
            .filter(|(site, _)| !skips_site || **site != skipped)
            .filter(|(_, opinion)| agent.is_due(opinion, now_ms))
            .map(|(site, opinion)| {
                let verdict = self.scenario.verdict(opinion.has_alarm);
                Report::new(site, &agent_id, verdict, clock_ms)
            })
            .collect()
    }

    async fn send(&self, agent: &Agent, reports: &[Report]) -> Result<()> {
        let defect = *agent.defect.lock();
        if agent.pair.uses_http {
            let is_locked_out = defect == Some(Defect::WrongToken);
            let body = reports
                .iter()
                .map(|one| json!({"object_id": one.object_id, "agent_id": one.agent_id, "verdict": one.verdict}));
            return self
                .post(
                    if is_locked_out { "former" } else { &agent.name },
                    body.collect(),
                )
                .await;
        }
        for report in reports {
            let value = match defect {
                Some(Defect::Json) => serde_json::to_vec(report)?,
                _ => self.encoder.lock().encode(report)?,
            };
            let other = (partition_of(report.object_id.as_bytes(), PARTITIONS) + 1) % PARTITIONS;
            let partition = (defect == Some(Defect::WrongPartition)).then_some(other.try_into()?);
            self.produce(&report.object_id, partition, &value).await?;
        }
        Ok(())
    }

    /// Sends reports by HTTP, with the token of `login`.
    pub(super) async fn post(&self, login: &str, body: Value) -> Result<()> {
        let request = self.client.post(format!("{}/v1/reports", self.url));
        let answer = request.bearer_auth(token(login)).json(&body).send().await?;
        let answer: Value = answer.error_for_status()?.json().await?;
        ensure!(answer["refused"] == json!([]), "{answer}");
        Ok(())
    }

    /// Writes a record to the reports topic; without a `partition`, to that of the site.
    pub(super) async fn produce(
        &self,
        site: &str,
        partition: Option<i32>,
        value: &[u8],
    ) -> Result<()> {
        let writer = self.writer.lock().clone();
        let mut record = FutureRecord::to(&self.topic).key(site).payload(value);
        record.partition = partition;
        let written = writer.write(record).await;
        if written.is_err() {
            // A producer may not recover from a cluster that has lost its topics. Closing one blocks.
            *self.writer.lock() = RecordWriter::new(&self.producer)?;
            spawn_blocking(move || drop(writer));
        }
        Ok(written.map(drop)?)
    }
}

async fn register_schema(app: &Application, scenario: ChainScenario) -> Result<Encoder<Report>> {
    let schema = scenario.report_schema();
    let topic = app.names().reports;
    Ok(app.topics()?.registry().encoder(&topic, &schema).await)
}

impl Report {
    fn new(site: &str, agent_id: &str, verdict: &'static str, at_ms: i64) -> Self {
        Self {
            object_id: site.to_owned(),
            agent_id: agent_id.to_owned(),
            verdict,
            observed_at_ms: at_ms,
            sequence: at_ms,
        }
    }
}

impl Agent {
    fn new(name: String, pair: AgentPair, sites: Vec<String>) -> Self {
        let opinions = sites.into_iter().map(|site| (site, Opinion::default()));
        Self {
            name,
            pair,
            opinions: Mutex::new(opinions.collect()),
            defect: Mutex::default(),
        }
    }

    fn is_due(&self, opinion: &Opinion, now_ms: i64) -> bool {
        let interval = match *self.defect.lock() {
            Some(Defect::Stopped) => return false,
            Some(Defect::LongInterval(interval)) => interval,
            _ => REPEAT_INTERVAL,
        };
        let Some(accepted_ms) = opinion.accepted_ms else {
            return true;
        };
        let ticks = tick(now_ms).saturating_sub(tick(accepted_ms));
        self.pair.repeats && ticks >= interval.as_secs() / REPEAT_INTERVAL.as_secs()
    }
}

/// The number of whole [`REPEAT_INTERVAL`]s since 1970. Repeats follow this number, so that those of an agent share a request.
fn tick(at_ms: i64) -> u64 {
    at_ms.unsigned_abs() / 1_000 / REPEAT_INTERVAL.as_secs()
}
