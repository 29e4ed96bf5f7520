//! Finds out whether a state service works, or that this cannot be known.
//!
//! Without `--service-url`, the address is that of `--api-url`. It is meant for people, so a login or a proxy may be in the
//! way. Their responses show neither that the service works nor that it is down.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use common::http::access::Access;
use reqwest::StatusCode;
use serde_json::Value;
use tokio::time::timeout;

use crate::{
    config::Config,
    leader::service::{ServiceClient, ServiceFailure},
};

const SERVICE_TIMEOUT: Duration = Duration::from_secs(10);
/// After a failed request, a client of this age is replaced, because the token or the certificates may have changed.
const CLIENT_RENEWAL_AGE: Duration = Duration::from_secs(10);

/// What a probe has found out about a state service. Each text is for people, and has no secrets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ServiceStatus {
    /// The response of `GET /v1/agents`. It covers all instances, while `/readyz` covers only one.
    Listed(Value),
    /// The service is ready, and has no list of agents, because it does not vote.
    Ready,
    /// The service is ready, but the notifier may not read its problems.
    PartlyChecked(String),
    /// Only a login or a proxy has responded.
    Unchecked(String),
    Down(String),
}

/// Probes the state service of one application.
pub(crate) struct ServiceProber {
    config: Config,
    access: Access,
    /// With the time of its creation.
    client: Option<(ServiceClient, Instant)>,
    /// Is the address known to lead to the service? True for `--service-url`, and once the service has responded.
    is_reachable: bool,
}

impl ServiceProber {
    pub(crate) fn new(config: &Config, access: &Access) -> Self {
        Self {
            config: config.clone(),
            access: access.clone(),
            client: None,
            is_reachable: config.service_url.is_some(),
        }
    }

    pub(crate) async fn probe(&mut self) -> ServiceStatus {
        let asked = timeout(SERVICE_TIMEOUT, self.ask()).await;
        let status = match asked.context("no answer").flatten() {
            Ok(status) => status,
            Err(error) => ServiceStatus::Down(error.root_cause().to_string()),
        };
        match status {
            ServiceStatus::Down(why) if self.config.service_url.is_none() => {
                ServiceStatus::Down(format!(
                    "{why}. If the service works, the notifier cannot reach it at --api-url: set --service-url"
                ))
            }
            ServiceStatus::Down(_) | ServiceStatus::Unchecked(_) => status,
            _ => {
                self.is_reachable = true;
                status
            }
        }
    }

    async fn ask(&mut self) -> Result<ServiceStatus> {
        let (client, _) = match &mut self.client {
            Some(known) => known,
            none => none.insert((
                ServiceClient::new(&self.config, &self.access)?,
                Instant::now(),
            )),
        };
        let of_list = match client.list_agents().await {
            Ok(list) => {
                client.check_application_once().await?;
                return Ok(ServiceStatus::Listed(list));
            }
            Err(failure) => failure,
        };
        let ready = client.check_ready().await;
        self.client
            .take_if(|(_, created)| created.elapsed() > CLIENT_RENEWAL_AGE);
        Ok(status_without_list(of_list, ready, self.is_reachable))
    }
}

/// The status of a service whose list of agents has failed with `of_list`. `ready` is the result of `/readyz`.
fn status_without_list(
    of_list: ServiceFailure,
    ready: Result<(), ServiceFailure>,
    is_reachable: bool,
) -> ServiceStatus {
    use ServiceFailure::{Rejected, Unavailable};
    match (of_list, ready) {
        (_, Err(Unavailable(why))) | (Unavailable(why), _) => ServiceStatus::Down(why),
        (Rejected(StatusCode::NOT_FOUND), Ok(())) => ServiceStatus::Ready,
        (Rejected(status), Ok(())) => ServiceStatus::PartlyChecked(format!(
            "the notifier cannot read /v1/agents ({}), so it misses silent agents, stuck partitions and lost alarms. Set \
             --service-url to the service's own address, and --access-file to a file with the token of the instances",
            response_in_words(status)
        )),
        // Some proxies respond with 404 or with a page of their own while the service is down.
        (Rejected(_), Err(Rejected(status))) if is_reachable => ServiceStatus::Down(format!(
            "/readyz responds with {}",
            response_in_words(status)
        )),
        (Rejected(_), Err(Rejected(status))) => ServiceStatus::Unchecked(format!(
            "a login or a proxy at --api-url responds with {}, so the notifier would not notice if the state service \
             stopped. Set --service-url to the service's own address",
            response_in_words(status)
        )),
    }
}

fn response_in_words(status: StatusCode) -> String {
    if status.is_success() {
        "another page".to_owned()
    } else {
        status.to_string()
    }
}
