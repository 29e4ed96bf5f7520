//! Finds the instance that owns an object, and asks it. Waits while a partition moves to another instance.
//!
//! [`read`] reads one object, and [`gather`] reads from all partitions. This folder knows rows, but not their content.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use axum::{
    body::Bytes,
    http::{HeaderMap, HeaderValue, Method, StatusCode, header},
};
use common::{
    http::access::Access,
    process::{shutdown::Shutdown, time::now_ms},
};
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use streams::instance::query::{LocalTask, Query, ReadRoute};

pub(crate) mod batches;
pub(crate) mod client;
pub(crate) mod forwarding;
pub(crate) mod gather;
pub(crate) mod lag;
mod peers;
pub(crate) mod position;
pub(crate) mod read;
pub(crate) mod source;
mod tables;

use batches::ReadBatcher;
use client::{HANDED_OVER, OUTCOME, PARTITIONS, PeerClient, root_cause};
use lag::LagTracker;
use peers::Peers;
use position::RecordPosition;
use source::{SourceHealth, SourceProblem};
use tables::LookupTables;

/// How long a request waits for an instance that owns the object, if the client sets no other time. A takeover takes
/// about 2 s.
pub(crate) const OWNER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long [`Cluster::ask_others`] waits for the answers.
const ASK_ALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Time between two attempts to find the owner of an object.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Why an object cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ClusterError {
    /// No instance can answer at the moment. `seconds_left` estimates the rest of a restore.
    #[error("{why}")]
    Unavailable {
        why: String,
        seconds_left: Option<u64>,
    },
    /// Kafka does not answer, so another instance may have taken over the object.
    #[error(
        "Kafka does not confirm that this instance still owns the object; ?stale=1m accepts an answer that may be a \
         minute older"
    )]
    LeaseExpired,
    #[error("the state of partition {0} is behind; /v1/summary says how far")]
    Behind(u32),
    #[error("this instance is stopping")]
    Stopping,
    #[error("position {0} has not been applied in time")]
    NotApplied(RecordPosition),
    #[error("at_least is not a position of {0:?}: pass the one from the answer to your write")]
    OtherPartition(String),
    /// A store or a row is damaged. The text is for the log.
    #[error("{0}")]
    Internal(String),
}

impl ClusterError {
    pub(crate) fn unavailable(why: impl Into<String>) -> Self {
        Self::Unavailable {
            why: why.into(),
            seconds_left: None,
        }
    }

    pub(crate) fn internal(error: impl std::fmt::Display) -> Self {
        Self::Internal(error.to_string())
    }
}

/// What an instance needs to find the owner of an object, and to ask it.
pub(crate) struct Cluster {
    pub(crate) query: Query,
    pub(crate) client: Arc<PeerClient>,
    pub(crate) peers: Peers,
    pub(crate) lag: Arc<LagTracker>,
    pub(crate) source: SourceHealth,
    pub(crate) tables: LookupTables,
    batcher: Arc<ReadBatcher>,
    /// Cancelled when this instance begins to stop.
    stopping: Shutdown,
}

/// The instance on which the task of an object runs.
enum Owner {
    Local(LocalTask),
    /// Has the endpoint of the other instance.
    Remote(String),
}

/// The answer of another instance, to be passed on to the client. It has only the headers that matter to clients.
pub(crate) struct RemoteAnswer {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl RemoteAnswer {
    async fn read(answer: reqwest::Response) -> Result<Self, ClusterError> {
        let status = answer.status();
        let kept = [header::CONTENT_TYPE, header::RETRY_AFTER, OUTCOME].into_iter();
        let kept =
            kept.filter_map(|name| Some((name.clone(), answer.headers().get(name)?.clone())));
        let headers = kept.collect();
        let body = answer.bytes().await.map_err(|error| {
            tracing::debug!(%error, "an instance did not finish its answer");
            ClusterError::unavailable("the instance that owns the object did not finish its answer")
        })?;
        Ok(Self {
            status,
            headers,
            body,
        })
    }
}

impl Cluster {
    /// `access` has the token for requests to other instances. Must be called in a tokio runtime.
    pub(crate) fn new(query: Query, access: Access, stopping: Shutdown) -> Self {
        let client = Arc::new(PeerClient::new(access));
        let lag = LagTracker::start(query.clone(), &stopping);
        Self {
            query,
            batcher: ReadBatcher::new(Arc::clone(&client)),
            client,
            peers: Peers::default(),
            lag,
            source: SourceHealth::default(),
            tables: LookupTables::default(),
            stopping,
        }
    }

    /// Why the records of the source topic do not arrive; `None` if they do.
    pub(crate) fn source_problem(&self) -> Option<SourceProblem> {
        let others = self.peers.with_other_sources();
        self.source.problem(&others, now_ms())
    }

    /// Why the source topic keeps this instance from being ready; `None` if it does not.
    pub(crate) fn source_not_ready(&self) -> Option<String> {
        let others = self.peers.with_other_sources();
        self.source.not_ready(&others, now_ms())
    }

    /// Finds the instance that owns a partition. If the partition has no owner yet, waits for one until `deadline`.
    /// For a request that another instance has forwarded, this does not wait, and never returns [`Owner::Remote`].
    ///
    /// # Errors
    /// No instance owns the partition, or its owner cannot be reached.
    async fn locate(
        &self,
        partition: u32,
        is_forwarded: bool,
        deadline: Instant,
    ) -> Result<Owner, ClusterError> {
        let query = &self.query;
        loop {
            let why = match query.route_partition(partition) {
                ReadRoute::Local(task) => return Ok(Owner::Local(task)),
                // This instance is stopping, and there is no other one that could take over the partition.
                _ if self.stopping.is_cancelled() && self.is_alone() => {
                    return Err(ClusterError::Stopping);
                }
                ReadRoute::Remote { instance, endpoint } if !is_forwarded => {
                    match self.peers.why_unreachable(&instance) {
                        Some(why) => return Err(ClusterError::unavailable(why)),
                        None if is_ready_by(deadline, query.seconds_left(partition)) => {
                            return Ok(Owner::Remote(endpoint));
                        }
                        None => format!("instance {instance} is restoring the object"),
                    }
                }
                ReadRoute::Remote { instance, .. } => {
                    format!("instance {instance} owns the object")
                }
                ReadRoute::Nowhere(why) => why,
            };
            let seconds_left = query.seconds_left(partition);
            // Do not wait if another instance has forwarded the request, because that instance retries it.
            if is_forwarded || !is_ready_by(deadline, seconds_left) || Instant::now() >= deadline {
                return Err(ClusterError::Unavailable { why, seconds_left });
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Forwards a request to the instance at `endpoint`, which should own all of `partitions`.
    ///
    /// # Errors
    /// The instance did not answer, refused the token of this one, or does not own all partitions. Or a partition has
    /// moved to another instance during the request. The caller then looks for the owner again.
    async fn ask(
        &self,
        endpoint: &str,
        path_and_query: &str,
        partitions: &BTreeSet<u32>,
        deadline: Instant,
    ) -> Result<reqwest::Response, String> {
        let answer = async {
            let url = format!("{endpoint}{path_and_query}");
            let request = self.client.forward(Method::GET, url);
            let listed: Vec<String> = partitions.iter().map(u32::to_string).collect();
            let request = request
                .await?
                .header(PARTITIONS, listed.join(","))
                .timeout(request_timeout(deadline));
            request.send().await
        };
        let failed = tokio::select! {
            answer = answer => match answer {
                Ok(answer) => match answer.status() {
                    StatusCode::SERVICE_UNAVAILABLE => {
                        format!(
                            "the instance at {endpoint} is still taking the object over, or cannot reach Kafka; in an outage, \
                             ?stale=1m accepts an answer that may be a minute older"
                        )
                    }
                    StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => format!(
                        "the instance at {endpoint} refuses this one: both need the same token in [instances] of the access file"
                    ),
                    _ => return Ok(answer),
                },
                Err(error) => unreachable_at(endpoint, &error),
            },
            () = owner_changes(&self.query, partitions, endpoint) => return Err("the object moves to another instance".into()),
        };
        tokio::time::sleep(RETRY_INTERVAL).await;
        Err(failed)
    }

    /// Returns the state of an object as the instance at `endpoint` answers it, as JSON; `null` if that instance does not
    /// know the object. Returns `None` if it cannot answer.
    async fn state_at(
        &self,
        endpoint: &str,
        object_id: &str,
        partitions: &BTreeSet<u32>,
        deadline: Instant,
    ) -> Option<Bytes> {
        tokio::select! {
            biased;
            state = self.batcher.read(endpoint, object_id) => state,
            () = owner_changes(&self.query, partitions, endpoint) => None,
            () = tokio::time::sleep_until(deadline.into()) => None,
        }
    }

    /// The addresses of the other instances.
    fn others(&self) -> Vec<String> {
        let view = self.query.view();
        let view = view.borrow();
        let others = view.instances.iter();
        let others = others.filter(|other| other.present && other.id != view.instance);
        others.map(|other| other.endpoint.clone()).collect()
    }

    /// Asks all other instances, also those without partitions. An instance that does not answer in time gives `None`.
    pub(crate) async fn ask_others<T: DeserializeOwned>(&self, path: &str) -> Vec<Option<T>> {
        let answers = join_all(
            self.others()
                .into_iter()
                .map(|endpoint| self.ask_other(endpoint + path)),
        )
        .await;
        answers.into_iter().map(Result::ok).collect()
    }

    async fn ask_other<T: DeserializeOwned>(&self, url: String) -> reqwest::Result<T> {
        let request = self.client.forward(Method::GET, url).await?;
        let answer = request.timeout(ASK_ALL_TIMEOUT).send().await?;
        answer.error_for_status()?.json().await
    }

    /// Is there no other instance that could answer clients?
    pub(crate) fn is_alone(&self) -> bool {
        self.others().is_empty()
    }

    /// Waits until other instances must answer the clients of this one: it is stopping, and not alone.
    pub(crate) async fn hands_over(&self) {
        self.stopping.cancelled().await;
        if self.is_alone() {
            std::future::pending::<()>().await;
        }
    }

    /// Passes a client's read on to any other instance, because this one is stopping.
    pub(crate) async fn hand_over(
        &self,
        path_and_query: &str,
    ) -> Result<RemoteAnswer, ClusterError> {
        let deadline = Instant::now() + OWNER_TIMEOUT;
        let mut others = self.others();
        while !others.is_empty() && Instant::now() < deadline {
            let mut gone = Vec::new();
            for endpoint in &others {
                let answer = async {
                    let url = format!("{endpoint}{path_and_query}");
                    let request = self.client.request(Method::GET, url).await?;
                    let request = request.header(HANDED_OVER, HeaderValue::from_static("1"));
                    request.timeout(request_timeout(deadline)).send().await
                };
                match answer.await {
                    Ok(answer) if answer.status() != StatusCode::SERVICE_UNAVAILABLE => {
                        return RemoteAnswer::read(answer).await;
                    }
                    // The other instance is stopping, too.
                    Ok(answer) if answer.headers().contains_key(HANDED_OVER) => {
                        gone.push(endpoint.clone());
                    }
                    Ok(_) => {}
                    Err(error) => {
                        tracing::debug!(%error, endpoint, "an instance did not answer");
                        if error.is_connect() {
                            gone.push(endpoint.clone());
                        }
                    }
                }
            }
            others.retain(|endpoint| !gone.contains(endpoint));
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        Err(ClusterError::unavailable(
            "this instance is stopping, and no other instance answers yet",
        ))
    }
}

/// May a partition be ready before `deadline`? Without an estimate of the `seconds_left`, it may.
fn is_ready_by(deadline: Instant, seconds_left: Option<u64>) -> bool {
    seconds_left.is_none_or(|left| Instant::now() + Duration::from_secs(left) < deadline)
}

fn unreachable_at(endpoint: &str, error: &reqwest::Error) -> String {
    tracing::debug!(%error, endpoint, "an instance did not answer");
    let why = if error.is_timeout() {
        "did not answer in time"
    } else if error.is_connect() {
        "cannot be reached"
    } else {
        "did not answer"
    };
    let cause = root_cause(error);
    format!("the instance that owns the object {why} at {endpoint}: {cause}")
}

/// Waits until the instance at `endpoint` loses one of the partitions. A request to a suspended instance is then given
/// up as soon as another instance takes over, instead of at its timeout.
async fn owner_changes(query: &Query, partitions: &BTreeSet<u32>, endpoint: &str) {
    let mut view = query.view();
    while partitions
        .iter()
        .all(|partition| is_owned_by(query, *partition, endpoint))
    {
        if view.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

fn is_owned_by(query: &Query, partition: u32, endpoint: &str) -> bool {
    matches!(query.route_partition(partition), ReadRoute::Remote { endpoint: at, .. } if at == endpoint)
}

/// The time until `deadline`, but enough for one quick answer.
fn request_timeout(deadline: Instant) -> Duration {
    let left = deadline.saturating_duration_since(Instant::now());
    left.max(Duration::from_millis(100))
}
