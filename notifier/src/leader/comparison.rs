//! Makes the requests for the [comparison](crate::policy::reconcile) with the state service. They run in a task, so that a
//! slow service does not block the leader loop.

use std::{collections::HashMap, time::Duration};

use anyhow::{Result, ensure};
use common::{http::access::Access, now_ms, schema::ObjectState};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use reqwest::StatusCode;
use serde::{Deserialize, de::IgnoredAny};
use serde_json::Value;
use tokio::{task::JoinSet, time::timeout};

use super::service::ServiceClient;
use crate::{
    config::Config,
    policy::{
        NotificationPolicy,
        agents::MAX_LAG_MS,
        reconcile::{ComparisonAnswer, ComparisonRequest, ListedAlarm},
    },
    routing::path_segment,
};

/// Timeout for all pages of the list, or for one batch of states.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(1);
/// Maximum number of states that are read at the same time.
const CONCURRENCY: usize = 4;

/// A page of `GET /v1/alarms`.
#[derive(Deserialize)]
struct VersionsPage {
    objects: Vec<AlarmVersion>,
    next: Option<String>,
    #[serde(default)]
    partial: bool,
}

#[derive(Deserialize)]
struct AlarmVersion {
    object_id: String,
    version: i64,
    /// Only if the verdict is not an alarm.
    state: Option<IgnoredAny>,
}

pub(super) struct Comparison<'a> {
    config: &'a Config,
    access: &'a Access,
    /// See [`NotificationPolicy::await_comparison`]; `None` after that call.
    has_gap: Option<bool>,
    /// Replaced after a failed request, because the token or the certificates may have changed.
    client: Option<ServiceClient>,
    /// At most one.
    request: JoinSet<Result<(ComparisonAnswer, ServiceClient)>>,
    has_warned: bool,
}

impl<'a> Comparison<'a> {
    pub(super) fn new(config: &'a Config, access: &'a Access, has_gap: bool) -> Self {
        Self {
            config,
            access,
            has_gap: Some(has_gap),
            client: None,
            request: JoinSet::new(),
            has_warned: false,
        }
    }

    /// Passes an answer to `policy`, and starts the next request. Call this when the topic has no further records.
    pub(super) fn advance(&mut self, policy: &mut NotificationPolicy) {
        if let Some(has_gap) = self.has_gap.take() {
            policy.await_comparison(has_gap, now_ms());
        }
        if let Some(Ok(result)) = self.request.try_join_next() {
            let answer = match result {
                Ok((answer, client)) => {
                    self.client = Some(client);
                    self.has_warned = false;
                    answer
                }
                Err(error) => {
                    if !std::mem::replace(&mut self.has_warned, true) {
                        let why = error.root_cause();
                        tracing::warn!(
                            "cannot compare the incidents with the present alarms, see --service-url: {why}"
                        );
                    }
                    answer_of(&error)
                }
            };
            if let objects @ 1.. = policy.compared(answer, now_ms()) {
                tracing::warn!(
                    objects,
                    "the states topic lacks changes; took them from the state service"
                );
            }
        }
        let Some(request) = policy.comparison_request(now_ms()) else {
            return;
        };
        let config = self.config.clone();
        let access = self.access.clone();
        let client = self.client.take();
        self.request.spawn(async move {
            let client = match client {
                Some(client) => client,
                None => ServiceClient::new(&config, &access)?,
            };
            let answer = timeout(REQUEST_TIMEOUT, ask(&client, request)).await??;
            Ok((answer, client))
        });
    }
}

fn answer_of(error: &anyhow::Error) -> ComparisonAnswer {
    match error.downcast_ref().and_then(reqwest::Error::status) {
        Some(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::NOT_FOUND) => {
            ComparisonAnswer::Unsupported
        }
        // A proxy has responded with its login page.
        _ if error.root_cause().is::<serde_json::Error>() => ComparisonAnswer::Unsupported,
        _ => ComparisonAnswer::Failed,
    }
}

/// Makes the requests for `request`. There is no timeout.
pub(crate) async fn ask(
    client: &ServiceClient,
    request: ComparisonRequest,
) -> Result<ComparisonAnswer> {
    if let Some(refusal) = unless_current(client).await? {
        return Ok(refusal);
    }
    client.check_application().await?;
    let ComparisonRequest::States(ids) = request else {
        return Ok(ComparisonAnswer::Alarms(alarms(client).await?));
    };
    let states = stream::iter(ids)
        .map(|id| state(client, id))
        .buffered(CONCURRENCY);
    let states = ComparisonAnswer::States(states.try_collect().await?);
    // An instance can have restarted meanwhile, and be replaying its backlog.
    Ok(unless_current(client).await?.unwrap_or(states))
}

/// `None` if all partitions of the service have the present state.
async fn unless_current(client: &ServiceClient) -> Result<Option<ComparisonAnswer>> {
    let list: Value = client.get("/v1/agents?expected=true", None).await?;
    Ok(match list.get("behind_ms").map(Value::as_i64) {
        None => Some(ComparisonAnswer::Unsupported),
        Some(Some(..=MAX_LAG_MS)) if list["partial"] != true => None,
        Some(_) => Some(ComparisonAnswer::Failed),
    })
}

async fn alarms(client: &ServiceClient) -> Result<HashMap<String, ListedAlarm>> {
    let mut alarms = HashMap::new();
    let mut after = None::<String>;
    loop {
        let page: VersionsPage = client.get("/v1/alarms", after.as_deref()).await?;
        ensure!(!page.partial, "the list is partial");
        for AlarmVersion {
            object_id,
            version,
            state,
        } in page.objects
        {
            let is_alarm = state.is_none();
            alarms.insert(object_id, ListedAlarm { version, is_alarm });
        }
        after = page.next;
        if after.is_none() {
            return Ok(alarms);
        }
    }
}

/// The present state of an object; `None` if the service does not know it.
pub(super) async fn state(
    client: &ServiceClient,
    id: String,
) -> Result<(String, Option<ObjectState>)> {
    let path = format!("/v1/objects/{}", path_segment(&id));
    let state = match client.get::<ObjectState>(&path, None).await {
        // After a change of its rules, the service can refuse the id, or take it for another one.
        Ok(state) => Some(state).filter(|state| state.object_id == id),
        Err(error) => match error.status() {
            Some(StatusCode::NOT_FOUND | StatusCode::BAD_REQUEST) => None,
            _ => return Err(error.into()),
        },
    };
    Ok((id, state))
}

#[cfg(test)]
mod tests;
