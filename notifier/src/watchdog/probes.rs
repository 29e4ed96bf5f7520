//! Probes each step on the way of an alarm: Kafka, the state service, and the notifier's reader of states.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use common::{http::access::Access, kafka};
use rdkafka::{ClientConfig, producer::Producer as _};
use serde_json::Value;
use tokio::{task::spawn_blocking, time::timeout};

use crate::{
    config::{Config, millis},
    health::Health,
    leader::service::ServiceClient,
    policy::outage::{ApplicationProbe, OutageCause, ProbeFailure},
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
        self.ask().await.map_err(|error| ProbeFailure {
            cause: OutageCause::KafkaUnreachable,
            detail: kafka::last_connection_error().unwrap_or_else(|| error.to_string()),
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
        max_lag: Duration,
    ) -> Self {
        Self {
            config: config.clone(),
            access: access.clone(),
            health: health.clone(),
            max_lag_ms: millis(max_lag.max(NORMAL_LAG)),
            client: None,
        }
    }

    pub(super) async fn probe(&mut self) -> ApplicationProbe {
        let answer = timeout(SERVICE_TIMEOUT, self.ask())
            .await
            .context("no answer");
        let of_service = answer.flatten().unwrap_or_else(|error| {
            Some(ProbeFailure {
                cause: OutageCause::ServiceUnavailable,
                // Only the outer errors have the URL, which can have a password.
                detail: format!("state service: {}", error.root_cause()),
            })
        });
        let of_reader = self
            .health
            .read_problem(Instant::now())
            .map(|detail| ProbeFailure {
                cause: OutageCause::StatesUnreadable,
                detail,
            });
        ApplicationProbe {
            id: self.config.application_id.clone(),
            result: of_service.or(of_reader).map_or(Ok(()), Err),
            is_standby: self.health.is_standby(),
        }
    }

    /// Returns the failure of a partition, or an error if the service as a whole is unavailable.
    async fn ask(&mut self) -> Result<Option<ProbeFailure>> {
        // `--api-url` is not probed: it is for people, and the notifier may never be able to reach it.
        if self.client.is_none() && self.config.service_url.is_some() {
            let client = ServiceClient::new(&self.config, &self.access)?;
            self.client = client.map(|client| (client, Instant::now()));
        }
        let Some((client, _)) = &self.client else {
            return Ok(None);
        };
        // This answer covers all instances, while `/readyz` covers only one.
        let error = match client.get("/v1/agents?expected=true", None).await {
            Ok(list) => return Ok(stuck_partition(&list, self.max_lag_ms)),
            Err(error) => error.without_url(),
        };
        let ready = client.check_ready().await;
        self.client
            .take_if(|(_, created)| created.elapsed() > CLIENT_RENEWAL_AGE);
        ready?;
        match error.status() {
            // The service has no such route, or the notifier has no login. Alarms get through nevertheless.
            Some(status) if status.is_client_error() => Ok(None),
            _ => Err(error.into()),
        }
    }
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
    Some(ProbeFailure {
        cause: OutageCause::PartitionStuck { for_ms },
        detail: format!("a partition {detail}; see /readyz of the state service's instances"),
    })
}

#[cfg(test)]
mod tests;
