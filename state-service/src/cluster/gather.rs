//! Collects the answers of all instances, each for the partitions that it owns.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use streams::instance::query::LocalTask;

use super::{Cluster, ClusterError, OWNER_TIMEOUT, Owner, RETRY_INTERVAL};

/// How long a request that accepts a partial result waits for missing partitions. Most takeovers are over by then.
const PARTIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Which partitions a request reads.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum GatherScope {
    /// The request is from a client, and reads all partitions.
    #[default]
    Cluster,
    /// Another instance has forwarded the request.
    Forwarded {
        /// The partitions that it expects here; `None` if it asks for all that this instance has.
        partitions: Option<BTreeSet<u32>>,
    },
}

/// What a client accepts rather than no answer.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ReadTolerance {
    /// How much older than the current state the result may be while Kafka does not answer.
    pub(crate) stale: Duration,
    /// Is a result without some of the objects better than none?
    pub(crate) partial: bool,
}

/// The answers of all instances.
pub(crate) struct Gathered<T> {
    pub(crate) parts: Vec<T>,
    /// Are objects missing, because their partitions have no owner, or their owner does not answer?
    pub(crate) is_partial: bool,
}

/// Reads something from all partitions: from the stores of this instance with `read`, and from other instances by a
/// request with the same `path`. If `read` fails with [`ClusterError::Behind`], it is retried as for a moving partition.
///
/// # Errors
/// A partition has no owner for too long, or its owner cannot be reached. With [`ReadTolerance::partial`], only if that is so
/// for all partitions.
pub(crate) async fn gather<T: DeserializeOwned>(
    cluster: &Cluster,
    scope: &GatherScope,
    path: &str,
    tolerance: ReadTolerance,
    read: impl Fn(&[LocalTask]) -> Result<T, ClusterError>,
) -> Result<Gathered<T>, ClusterError> {
    let timeout = if tolerance.partial {
        PARTIAL_TIMEOUT
    } else {
        OWNER_TIMEOUT
    };
    let deadline = Instant::now() + timeout;
    let stale = tolerance.stale;
    if let GatherScope::Forwarded { partitions } = scope {
        let tasks = settled(cluster, partitions.as_ref(), stale, deadline).await;
        let part = read_current(cluster, tasks, stale, &read)?;
        let part =
            part.ok_or_else(|| ClusterError::unavailable("not all of these objects are here"))?;
        return Ok(Gathered {
            parts: vec![part],
            is_partial: false,
        });
    }
    let partitions = cluster.query.view().borrow().partitions;
    // What other instances have answered, by their endpoint and the partitions that they were asked for.
    let mut answers: Vec<(RemoteRequest, T)> = Vec::new();
    loop {
        let mut mine = BTreeSet::new();
        let mut theirs = BTreeMap::<String, BTreeSet<u32>>::new();
        let mut missing = None;
        for partition in 0..partitions {
            match cluster.locate(partition, false, deadline).await {
                Ok(Owner::Local(_)) => {
                    mine.insert(partition);
                }
                Ok(Owner::Remote(endpoint)) => {
                    theirs.entry(endpoint).or_default().insert(partition);
                }
                Err(why) if tolerance.partial => missing = Some(why),
                Err(why) => return Err(why),
            }
        }
        if let Some(why) = missing.take_if(|_| mine.is_empty() && theirs.is_empty()) {
            return Err(why);
        }
        if missing.is_some() && Instant::now() < deadline {
            tokio::time::sleep(RETRY_INTERVAL).await;
            continue;
        }
        // The wait for missing partitions can last until `deadline`. Reading needs extra time after that, so that a
        // partial result has all objects that can be read.
        let read_until = if tolerance.partial {
            deadline + PARTIAL_TIMEOUT
        } else {
            deadline
        };
        answers.retain(|((endpoint, asked), _)| theirs.get(endpoint) == Some(asked));
        for (endpoint, _) in answers.iter().map(|(request, _)| request) {
            theirs.remove(endpoint);
        }
        let (tasks, fresh) = tokio::join!(
            settled(cluster, Some(&mine), stale, read_until),
            remote(cluster, path, read_until, &theirs)
        );
        let have_all_answered = fresh.len() == theirs.len();
        answers.extend(fresh);
        let is_over = Instant::now() >= deadline;
        // Reading the stores is expensive. So do it only after all other instances have answered, or at the deadline.
        let part = if !mine.is_empty() && (is_over || have_all_answered) {
            match read_current(cluster, tasks, stale, &read) {
                Err(ClusterError::Behind(_)) if !is_over => None,
                part => part?,
            }
        } else {
            None
        };
        let is_partial =
            missing.is_some() || !have_all_answered || part.is_none() && !mine.is_empty();
        let has_some = part.is_some() || !answers.is_empty();
        if !is_partial || (tolerance.partial && is_over && has_some) {
            let parts = answers.into_iter().map(|(_, part)| part).chain(part);
            return Ok(Gathered {
                parts: parts.collect(),
                is_partial,
            });
        }
        if is_over {
            return Err(if cluster.query.is_connected() {
                ClusterError::unavailable(
                    "some objects are moving to other instances, or their state is behind",
                )
            } else {
                ClusterError::LeaseExpired
            });
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Returns the tasks of these partitions; without `partitions`, all tasks of this instance. If `stale` is zero, first
/// waits until their stores have everything that was committed before this call. Returns `None` if this instance does
/// not own one of the partitions, or if the wait lasts longer than `deadline`.
async fn settled(
    cluster: &Cluster,
    partitions: Option<&BTreeSet<u32>>,
    stale: Duration,
    deadline: Instant,
) -> Option<Vec<LocalTask>> {
    let mut tasks = cluster.query.local_tasks();
    tasks.retain(|task| partitions.is_none_or(|asked| asked.contains(&task.partition)));
    if partitions.is_some_and(|asked| tasks.len() < asked.len()) {
        return None;
    }
    if stale.is_zero() {
        let settled = tokio::time::timeout_at(deadline.into(), LocalTask::settle(&tasks));
        settled.await.ok()?;
    }
    Some(tasks)
}

/// Reads from the stores of the tasks that [`settled`] has returned. Returns `None` if there are none, or if this instance
/// no longer owns one of them.
fn read_current<T>(
    cluster: &Cluster,
    tasks: Option<Vec<LocalTask>>,
    stale: Duration,
    read: impl Fn(&[LocalTask]) -> Result<T, ClusterError>,
) -> Result<Option<T>, ClusterError> {
    let Some(tasks) = tasks else {
        return Ok(None);
    };
    // This can read many rows from the disk.
    let part = tokio::task::block_in_place(|| read(&tasks));
    // Check this after the read: during it, the process may have been suspended while another instance took over, or
    // damage in a store may have been found.
    let all_current = tasks
        .iter()
        .all(|task| cluster.query.is_current(task, stale));
    all_current.then_some(part).transpose()
}

/// The endpoint of an instance, and the partitions that it is asked for.
type RemoteRequest = (String, BTreeSet<u32>);

/// Asks other instances at the same time. Returns the answers of those that still own all partitions that `theirs` lists for
/// them.
async fn remote<T: DeserializeOwned>(
    cluster: &Cluster,
    path: &str,
    deadline: Instant,
    theirs: &BTreeMap<String, BTreeSet<u32>>,
) -> Vec<(RemoteRequest, T)> {
    let answers = join_all(
        theirs
            .iter()
            .map(|(endpoint, partitions)| ask_one(cluster, path, deadline, endpoint, partitions)),
    )
    .await;
    answers.into_iter().flatten().collect()
}

async fn ask_one<T: DeserializeOwned>(
    cluster: &Cluster,
    path: &str,
    deadline: Instant,
    endpoint: &str,
    partitions: &BTreeSet<u32>,
) -> Option<(RemoteRequest, T)> {
    let answer = cluster.ask(endpoint, path, partitions, deadline).await;
    let answer = answer.ok().filter(|answer| answer.status().is_success())?;
    // The answer is cut off if the other instance ends while it sends the answer.
    let part = answer.json().await.ok()?;
    Some(((endpoint.to_owned(), partitions.clone()), part))
}
