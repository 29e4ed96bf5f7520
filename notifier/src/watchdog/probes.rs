//! Probes each step on the way of an alarm: Kafka, the state service, the notifier's reader of states, and its channels.

use std::time::{Duration, Instant};

use anyhow::Result;
use common::{
    http::{
        access::Access,
        alerting::{AlertingProblem, AlertingStatus, ProblemReason, StoredWork},
    },
    kafka,
};
use rdkafka::{ClientConfig, producer::Producer as _};
use serde::Deserialize as _;
use serde_json::Value;
use tokio::task::spawn_blocking;

use super::{
    service::{ServiceProber, ServiceStatus},
    stored_work::StoredWorkReader,
};
use crate::{
    config::{Config, millis},
    health::{Component, Health},
    policy::{
        conditions::WarningKind,
        outage::{ApplicationProbe, Outage, OutageCause, ProbeFailure},
        warning::Finding,
    },
    routing::routes::RoutesWatch,
};

const KAFKA_TIMEOUT: Duration = Duration::from_secs(5);
/// Up to this lag, the state service itself calls its state current.
const NORMAL_LAG: Duration = Duration::from_secs(10);

/// Asks the brokers for metadata. It has its own client, because those of the leader loops exist only after Kafka has answered.
pub(super) struct KafkaProber {
    settings: ClientConfig,
    topic: String,
    client: Option<kafka::Producer>,
}

impl KafkaProber {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            settings: config.kafka.client("notifier-watchdog"),
            topic: config.journal(),
            client: None,
        }
    }

    pub(super) async fn probe(&mut self) -> Result<(), ProbeFailure> {
        self.ask().await.map_err(|error| {
            let detail = kafka::last_connection_error().unwrap_or_else(|| error.to_string());
            ProbeFailure::new(OutageCause::KafkaUnreachable, detail)
        })
    }

    async fn ask(&mut self) -> Result<()> {
        let (settings, topic, known) = (
            self.settings.clone(),
            self.topic.clone(),
            self.client.take(),
        );
        let asking = spawn_blocking(move || {
            let producer = known.map_or_else(|| kafka::create(&settings), Ok)?;
            producer.context().reconnect(producer.client());
            let answer = producer
                .client()
                .fetch_metadata(Some(&topic), KAFKA_TIMEOUT);
            // Errors and log lines pile up unless the client is polled.
            producer.poll(Duration::from_millis(10));
            anyhow::Ok((producer, answer.map(drop)))
        });
        let (producer, answer) = asking.await??;
        self.client = Some(producer);
        Ok(answer?)
    }
}

/// Probes the state service and the leader loop of one application.
pub(super) struct ApplicationProber {
    application_id: String,
    service: ServiceProber,
    stored_work: StoredWorkReader,
    pub(super) health: Health,
    routes: RoutesWatch,
    max_lag_ms: i64,
}

impl ApplicationProber {
    /// A partition that is more than `max_lag` behind fails the probe.
    pub(super) fn new(
        config: &Config,
        health: &Health,
        access: &Access,
        routes: &RoutesWatch,
        max_lag: Duration,
    ) -> Self {
        Self {
            application_id: config.application_id.clone(),
            service: ServiceProber::new(config, access),
            stored_work: StoredWorkReader::new(config),
            health: health.clone(),
            routes: routes.clone(),
            max_lag_ms: millis(max_lag.max(NORMAL_LAG)),
        }
    }

    /// `outages` are the latest ones of all applications.
    pub(super) async fn probe(&mut self, outages: &[Outage]) -> ApplicationProbe {
        let status = self.service.probe().await;
        match &status {
            ServiceStatus::Unchecked(why) => self.health.set_failed(Component::SERVICE, why),
            _ => self.health.set_ok(Component::SERVICE),
        }
        let stored_work = self
            .stored_work
            .poll(matches!(status, ServiceStatus::Down(_)));
        let mut findings = Vec::new();
        let mut alerting = None;
        let of_service = match status {
            ServiceStatus::Listed(list) => {
                alerting = AlertingStatus::deserialize(&list["alerting"]).ok();
                let problems = alerting.as_ref().map_or(&[][..], |status| &status.problems);
                findings = findings_of(&list, problems);
                blocking_problem(&list, problems, self.max_lag_ms)
            }
            ServiceStatus::Ready => None,
            ServiceStatus::PartlyChecked(why) => {
                findings.push(unchecked("partly-checked", why));
                None
            }
            ServiceStatus::Unchecked(why) => {
                findings.push(unchecked("unchecked", why));
                open_failure_of_service(outages, &self.application_id)
            }
            ServiceStatus::Down(why) => Some(ProbeFailure::new(
                OutageCause::ServiceUnavailable,
                format!("state service: {why}"),
            )),
        };
        let failure = of_service.or_else(|| self.own_failure());
        findings.extend(self.health.failing_channels());
        let announced = alerting.as_ref().map(|status| StoredWork {
            planned_work: status.planned_work,
            silences_changed_ms: status.silences_changed_ms,
        });
        let work = announced.or(stored_work).unwrap_or_default();
        ApplicationProbe {
            id: self.application_id.clone(),
            result: failure.map_or(Ok(()), Err),
            disk: alerting.as_ref().map(disk_space),
            is_standby: self.health.is_standby(),
            is_active: self.health.is_active(),
            findings,
            silences_changed_ms: work.silences_changed_ms,
            planned_work: work.planned_work,
        }
    }

    /// Why this notifier does not get the alarms, or cannot deliver them.
    fn own_failure(&self) -> Option<ProbeFailure> {
        if let Some(detail) = self.health.read_problem(Instant::now()) {
            return Some(ProbeFailure::new(OutageCause::StatesUnreadable, detail));
        }
        let routes = || {
            self.routes
                .borrow()
                .of_applications(&[&self.application_id])
        };
        self.health
            .delivery_problem(routes)
            .map(ProbeFailure::undelivered)
    }
}

/// The finding that the notifier cannot check all that it should.
fn unchecked(about: &str, detail: String) -> Finding {
    Finding {
        kind: WarningKind::Other,
        about: about.to_owned(),
        detail,
        at_ms: None,
    }
}

/// The failure of an open outage of the application's service. That outage must not end while the service cannot be checked.
fn open_failure_of_service(outages: &[Outage], application_id: &str) -> Option<ProbeFailure> {
    let mut open = outages.iter().filter(|outage| outage.is_open());
    let own = open.find(|outage| outage.scope.application_id() == Some(application_id))?;
    let is_of_service = matches!(
        own.failure.cause,
        OutageCause::ServiceUnavailable | OutageCause::PartitionStuck { .. }
    );
    is_of_service.then(|| own.failure.clone())
}

fn disk_space(status: &AlertingStatus) -> Result<(), ProbeFailure> {
    let low = status
        .problems
        .iter()
        .find(|one| one.reason == ProblemReason::LowDiskSpace);
    low.map_or(Ok(()), |low| {
        Err(failure_of(low, OutageCause::ServiceUnavailable))
    })
}

fn failure_of(problem: &AlertingProblem, cause: OutageCause) -> ProbeFailure {
    ProbeFailure {
        problem: Some(problem.reason),
        ..ProbeFailure::new(cause, problem.detail.clone())
    }
}

/// The findings in a response of `GET /v1/agents` with these `problems`. The message about a silent expected agent also warns
/// of its votes, so they need no warning of their own.
fn findings_of(list: &Value, problems: &[AlertingProblem]) -> Vec<Finding> {
    let is_reported = |agent_id: &str| {
        let mut agents = list["agents"].as_array().into_iter().flatten();
        agents.any(|agent| agent["agent_id"] == agent_id && agent["max_silence_ms"].is_i64())
    };
    let all = problems.iter().filter_map(finding);
    all.filter(|one| one.kind != WarningKind::StaleVotes || !is_reported(&one.about))
        .collect()
}

/// `None` unless the problem is worth a warning.
fn finding(problem: &AlertingProblem) -> Option<Finding> {
    let kind = match problem.reason {
        _ if problem.blocks_alarms => return None,
        ProblemReason::ReportsLost => WarningKind::ReportsLost,
        ProblemReason::LoginRefused => WarningKind::LoginRefused,
        ProblemReason::AgentSilent => WarningKind::AgentSilent,
        ProblemReason::VotersLost => WarningKind::VotersLost,
        ProblemReason::StaleVotes => WarningKind::StaleVotes,
        ProblemReason::TroubleMissed => WarningKind::TroubleMissed,
        ProblemReason::FewReplicas => WarningKind::FewReplicas,
        ProblemReason::StaleTable => WarningKind::StaleTable,
        ProblemReason::SourceStalled => WarningKind::SourceStalled,
        ProblemReason::TopicSetting => WarningKind::TopicSetting,
        _ => return None,
    };
    let about = match kind {
        // Each stop that hides trouble is a cause of its own.
        WarningKind::TroubleMissed => problem.at_ms.map(|at_ms| at_ms.to_string()),
        _ => problem.agent_id.clone(),
    };
    Some(Finding {
        kind,
        about: about.unwrap_or_default(),
        detail: problem.detail.clone(),
        at_ms: problem.at_ms,
    })
}

/// Why alarms cannot get through, according to an answer of `GET /v1/agents` with these `problems`.
fn blocking_problem(
    list: &Value,
    problems: &[AlertingProblem],
    max_lag_ms: i64,
) -> Option<ProbeFailure> {
    let stuck = stuck_partition(list, max_lag_ms);
    let mut blocking = problems.iter().filter(|problem| problem.blocks_alarms);
    let worst = blocking.find_map(|problem| {
        let cause = match problem.reason {
            // The notifier tolerates a longer lag than the service does.
            ProblemReason::PartitionBehind => stuck.as_ref()?.cause,
            ProblemReason::PartitionStopped => OutageCause::PartitionStuck { for_ms: 0 },
            _ => OutageCause::ServiceUnavailable,
        };
        Some(failure_of(problem, cause))
    });
    worst.or(stuck)
}

/// Reads an answer of `GET /v1/agents`. Its `behind_ms` is null while a partition has not started.
fn stuck_partition(list: &Value, max_lag_ms: i64) -> Option<ProbeFailure> {
    let (for_ms, detail) = match list.get("behind_ms").map(Value::as_i64) {
        Some(Some(ms)) if ms > max_lag_ms => (max_lag_ms, format!("is {} s behind", ms / 1_000)),
        lag if lag == Some(None) || list["partial"] == true => {
            (0, "is not being processed".to_owned())
        }
        _ => return None,
    };
    let detail = format!("a partition {detail}; see /readyz of the state service's instances");
    Some(ProbeFailure::new(
        OutageCause::PartitionStuck { for_ms },
        detail,
    ))
}

#[cfg(test)]
mod tests;
