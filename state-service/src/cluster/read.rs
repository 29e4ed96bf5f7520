//! Reads one object, on this instance or on the one that owns it.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use axum::{body::Bytes, http::StatusCode};
use serde::Serialize;
use streams::{
    instance::query::{LocalTask, ReadRoute},
    store::{OBJECT, row_key},
};

use super::{
    Cluster, ClusterError, OWNER_TIMEOUT, Owner, RETRY_INTERVAL, RemoteAnswer,
    client::OUTCOME,
    position::{CommandOutcome, RecordPosition},
};

/// After a read has waited for a position until its deadline, the owner's answer may take this much longer.
const ANSWER_GRACE: Duration = Duration::from_secs(1);
/// An attempt that begins this close to the deadline may time out only for that reason. So its error does not replace an
/// earlier one, which names the real cause, such as a wrong token.
const LATE_ATTEMPT: Duration = Duration::from_secs(1);

/// A request to read one object.
pub(crate) struct ObjectRead {
    pub(crate) id: String,
    /// Has another instance forwarded the request? Then it is not forwarded again.
    pub(crate) is_forwarded: bool,
    /// The read waits until the record at this position is applied.
    pub(crate) at_least: Option<RecordPosition>,
    /// The part of the path after the object id, such as `/reports`; empty for the state.
    pub(crate) resource: String,
    pub(crate) deadline: Instant,
    /// How much older than the current state an answer may be while Kafka does not answer.
    pub(crate) stale: Duration,
}

/// The result of an [`ObjectRead`].
pub(crate) enum ReadResult {
    /// The object's task runs on this instance. Has the row, unless the object is not known.
    Local(LocalTask, Option<Vec<u8>>),
    /// The owner has sent the state as JSON, in a batch; `None` if the object is not known.
    Batched(Option<Bytes>),
    /// The owner has answered the whole request.
    Remote(RemoteAnswer),
}

impl ObjectRead {
    /// A read of the current state of the object `id`.
    pub(crate) fn new(id: String) -> Self {
        Self {
            id,
            is_forwarded: false,
            at_least: None,
            resource: String::new(),
            deadline: Instant::now() + OWNER_TIMEOUT,
            stale: Duration::ZERO,
        }
    }

    /// Reads the object's row, or gets the answer of the instance that owns the object. When this instance begins to
    /// stop, gets the answer of any other instance.
    pub(crate) async fn run(&self, cluster: &Cluster) -> Result<ReadResult, ClusterError> {
        tokio::select! {
            biased;
            found = self.ask_owner(cluster) => found,
            () = cluster.hands_over(), if !self.is_forwarded => {
                // Boxed, because the future is large and rarely needed.
                Box::pin(cluster.hand_over(&self.path())).await.map(ReadResult::Remote)
            }
        }
    }

    /// Reads at the instance that owns the object. Retries if the partition moves.
    async fn ask_owner(&self, cluster: &Cluster) -> Result<ReadResult, ClusterError> {
        let partition = cluster.query.partition(self.id.as_bytes());
        let partition = partition.ok_or_else(|| ClusterError::unavailable("still starting"))?;
        if self.at_least.is_some_and(|at| at.partition != partition) {
            return Err(ClusterError::OtherPartition(self.id.clone()));
        }
        let mut may_batch =
            self.resource.is_empty() && self.at_least.is_none() && self.stale.is_zero();
        let mut earlier_error = None;
        loop {
            let is_late = self.deadline < Instant::now() + LATE_ATTEMPT;
            let error = match cluster
                .locate(partition, self.is_forwarded, self.deadline)
                .await?
            {
                Owner::Local(task) => {
                    if self.applied(cluster, &task).await? {
                        let row = read_row(&task, &self.id);
                        // Check the lease after the read: the process may have been suspended just before it, while
                        // another instance took over. The read may also have found damage in the store.
                        if cluster.query.is_current(&task, self.stale) {
                            return Ok(ReadResult::Local(task, row?));
                        }
                    }
                    tokio::time::sleep(RETRY_INTERVAL).await;
                    ClusterError::LeaseExpired
                }
                Owner::Remote(endpoint) => {
                    let partitions = BTreeSet::from([partition]);
                    // A batch is cheaper, but does not say why it failed. So use it only for the first attempt.
                    if may_batch {
                        may_batch = false;
                        let state =
                            cluster.state_at(&endpoint, &self.id, &partitions, self.deadline);
                        if let Some(state) = state.await {
                            return Ok(ReadResult::Batched((state != "null").then_some(state)));
                        }
                    }
                    let path = self.path();
                    // If the position is not applied in time, the owner says so. Give its answer time to arrive.
                    let until =
                        self.deadline + self.at_least.map_or(Duration::ZERO, |_| ANSWER_GRACE);
                    match Box::pin(cluster.ask(&endpoint, &path, &partitions, until)).await {
                        Ok(answer) => {
                            return RemoteAnswer::read(answer).await.map(ReadResult::Remote);
                        }
                        Err(why) => ClusterError::unavailable(why),
                    }
                }
            };
            let error = earlier_error.filter(|_| is_late).unwrap_or(error);
            if self.is_forwarded || Instant::now() >= self.deadline {
                return Err(error);
            }
            earlier_error = Some(error);
        }
    }

    /// Waits until the task has applied the command at `at_least`. Returns `false` if the task was closed before that.
    async fn applied(&self, cluster: &Cluster, task: &LocalTask) -> Result<bool, ClusterError> {
        let Some(position) = self.at_least else {
            return Ok(true);
        };
        let left = self.deadline.saturating_duration_since(Instant::now());
        let reached = cluster.query.wait_until_applied(task, position.offset);
        let in_time = tokio::time::timeout(left, reached).await;
        in_time.map_err(|_| ClusterError::NotApplied(position))
    }

    /// The path and query with which another instance is asked.
    fn path(&self) -> String {
        let id: String = form_urlencoded::byte_serialize(self.id.as_bytes()).collect();
        // A plus means a space in a query, but not in a path. So write `%20`.
        let id = id.replace('+', "%20");
        let mut query = form_urlencoded::Serializer::new(String::new());
        if let Some(at) = self.at_least {
            let left = self.deadline.saturating_duration_since(Instant::now());
            query.append_pair("at_least", &at.to_string());
            query.append_pair("wait", &format!("{}ms", left.as_millis()));
        }
        if !self.stale.is_zero() {
            query.append_pair("stale", &format!("{}ms", self.stale.as_millis()));
        }
        let query = query.finish();
        let mark = if query.is_empty() { "" } else { "?" };
        format!("/v1/objects/{id}{}{mark}{query}", self.resource)
    }
}

impl Cluster {
    /// Waits until the owner of the object `id` has processed the record at `position`, or until `deadline`.
    pub(crate) async fn outcome(
        &self,
        id: &str,
        position: RecordPosition,
        deadline: Instant,
    ) -> CommandOutcome {
        let read = ObjectRead {
            at_least: Some(position),
            deadline,
            ..ObjectRead::new(id.to_owned())
        };
        match read.run(self).await {
            Ok(ReadResult::Local(task, _)) => task.outcome(position.offset).into(),
            // If the command has deleted the object, its owner answers 404.
            Ok(ReadResult::Remote(answer))
                if answer.status.is_success() || answer.status == StatusCode::NOT_FOUND =>
            {
                CommandOutcome::from_header(answer.headers.get(OUTCOME))
            }
            _ => CommandOutcome::Unknown,
        }
    }

    /// Answers the [batch](super::batches) of another instance. The answer has one line for each of `ids`: the JSON that
    /// `show` makes of the object's row, `null` if the object is not known, or nothing if this instance does not own it.
    pub(crate) fn answer_batch<T: Serialize>(
        &self,
        ids: &[String],
        show: impl Fn(&str, &[u8]) -> Result<T, String>,
    ) -> Result<Vec<u8>, ClusterError> {
        let mut lines = Vec::new();
        for id in ids {
            if let ReadRoute::Local(task) = self.query.route(id.as_bytes()) {
                let row = read_row(&task, id);
                // Check this after reading the row, as for a single object.
                if self.query.is_current(&task, Duration::ZERO) {
                    let shown = row?.map(|row| show(id, &row)).transpose();
                    serde_json::to_writer(&mut lines, &shown.map_err(ClusterError::Internal)?)
                        .map_err(ClusterError::internal)?;
                }
            }
            lines.push(b'\n');
        }
        Ok(lines)
    }
}

fn read_row(task: &LocalTask, id: &str) -> Result<Option<Vec<u8>>, ClusterError> {
    let row = task.store.get(&row_key(OBJECT, id.as_bytes()));
    row.map_err(ClusterError::internal)
}
