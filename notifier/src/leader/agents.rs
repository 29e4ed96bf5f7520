//! Polls the state service for its expected agents and its lag. This runs in a task, so that a slow service delays no notice.

use std::time::Duration;

use common::http::access::Access;
use reqwest::StatusCode;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tracing::Instrument as _;

use super::service::ServiceClient;
use crate::{config::Config, policy::agents::AgentList};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Polls until the receiver is dropped. The receiver gets each answer.
pub(super) fn poll(config: &Config, access: &Access) -> watch::Receiver<AgentList> {
    let (answers, receiver) = watch::channel(AgentList::default());
    let config = config.clone();
    let access = access.clone();
    let polling = async move {
        let mut has_warned = false;
        // After an error, a new client is created, because the token or the certificates may have changed.
        while let Err(error) = until_error(&config, &access, &answers, &mut has_warned).await
            && !answers.is_closed()
        {
            // A service that does not vote has no such route.
            let status = error.downcast_ref().and_then(reqwest::Error::status);
            if status != Some(StatusCode::NOT_FOUND) && !std::mem::replace(&mut has_warned, true) {
                tracing::warn!("cannot read the expected agents, see --service-url: {error:#}");
            }
            sleep(RETRY_DELAY).await;
        }
    };
    tokio::spawn(polling.in_current_span());
    receiver
}

async fn until_error(
    config: &Config,
    access: &Access,
    answers: &watch::Sender<AgentList>,
    has_warned: &mut bool,
) -> anyhow::Result<()> {
    let client = ServiceClient::new(config, access)?;
    while !answers.is_closed() {
        let asking = client.get("/v1/agents?expected=true", None);
        answers.send_replace(timeout(REQUEST_TIMEOUT, asking).await??);
        *has_warned = false;
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
