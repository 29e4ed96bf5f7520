//! Probes each step on the way of an alarm: Kafka, the state service, the notifier's reader of states, and its channels.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use common::{
    http::{
        access::Access,
        alerting::{AlertingProblem, AlertingStatus, ProblemReason},
    },
    kafka,
};
use rdkafka::{ClientConfig, producer::Producer as _};
use serde::Deserialize as _;
use serde_json::Value;
use tokio::{task::spawn_blocking, time::timeout};

use crate::{
    config::{Config, millis},
    health::Health,
    leader::service::ServiceClient,
    policy::{
        outage::{ApplicationProbe, OutageCause, ProbeFailure},
        warning::{Finding, WarningKind},
    },
    routing::routes::RoutesWatch,
};

const KAFKA_TIMEOUT: Duration = Duration::from_secs(5);
const SERVICE_TIMEOUT: Duration = Duration::from_secs(10);
/// Up to this lag, the state service itself calls its state current.
const NORMAL_LAG: Duration = Duration::from_secs(10);
/// After a failed request, a client of this age is replaced, because the token or the certificates may have changed.
const CLIENT_RENEWAL_AGE: Duration = Duration::from_secs(10);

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
    config: Config,
    access: Access,
    pub(super) health: Health,
    routes: RoutesWatch,
    max_lag_ms: i64,
    /// With the time of its creation.
    client: Option<(ServiceClient, Instant)>,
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
            config: config.clone(),
            access: access.clone(),
            health: health.clone(),
            routes: routes.clone(),
            max_lag_ms: millis(max_lag.max(NORMAL_LAG)),
            client: None,
        }
    }

    pub(super) async fn probe(&mut self) -> ApplicationProbe {
        let answer = timeout(SERVICE_TIMEOUT, self.ask())
            .await
            .context("no answer");
        let mut findings = Vec::new();
        let (of_service, alerting) = match answer.flatten() {
            Ok(list) => {
                // Earlier releases lack the field.
                let alerting = AlertingStatus::deserialize(&list["alerting"]).ok();
                let problems = alerting.as_ref().map_or(&[][..], |status| &status.problems);
                findings = findings_of(&list, problems);
                (blocking_problem(&list, problems, self.max_lag_ms), alerting)
            }
            Err(error) => {
                // Only the outer errors have the URL, which can have a password.
                let detail = format!("state service: {}", error.root_cause());
                (
                    Some(ProbeFailure::new(OutageCause::ServiceUnavailable, detail)),
                    None,
                )
            }
        };
        let failure = of_service.or_else(|| self.own_failure());
        findings.extend(self.health.failing_channels());
        ApplicationProbe {
            id: self.config.application_id.clone(),
            result: failure.map_or(Ok(()), Err),
            disk: alerting.as_ref().map(disk_space),
            is_standby: self.health.is_standby(),
            is_active: self.health.is_active(),
            findings,
            silences_changed_ms: alerting.as_ref().and_then(|one| one.silences_changed_ms),
            planned_work: alerting.and_then(|status| status.planned_work),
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
                .of_applications(&[&self.config.application_id])
        };
        self.health
            .delivery_problem(routes)
            .map(ProbeFailure::undelivered)
    }

    /// Returns the answer of `GET /v1/agents`, or null if there is none to be had. Fails if the service is unavailable.
    async fn ask(&mut self) -> Result<Value> {
        // `--api-url` is not probed: it is for people, and the notifier may never be able to reach it.
        if self.client.is_none() && self.config.service_url.is_some() {
            let client = ServiceClient::new(&self.config, &self.access)?;
            self.client = client.map(|client| (client, Instant::now()));
        }
        let Some((client, _)) = &self.client else {
            return Ok(Value::Null);
        };
        // This answer covers all instances, while `/readyz` covers only one.
        let error = match client.get("/v1/agents?expected=true", None).await {
            Ok(list) => return client.check_application_once().await.map(|()| list),
            Err(error) => error.without_url(),
        };
        let ready = client.check_ready().await;
        self.client
            .take_if(|(_, created)| created.elapsed() > CLIENT_RENEWAL_AGE);
        ready?;
        match error.status() {
            // The service has no such route, or the notifier has no login. Alarms get through nevertheless.
            Some(status) if status.is_client_error() => Ok(Value::Null),
            _ => Err(error.into()),
        }
    }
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
        // A service of release 0.7 names each silent agent.
        ProblemReason::AgentSilent if problem.agent_id.is_none() => WarningKind::AgentSilent,
        ProblemReason::StaleVotes => WarningKind::StaleVotes,
        ProblemReason::TroubleMissed => WarningKind::TroubleMissed,
        ProblemReason::FewReplicas => WarningKind::FewReplicas,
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

/// Reads an answer of `GET /v1/agents`. Its `behind_ms` is null while a partition has not started, and missing in earlier releases.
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
