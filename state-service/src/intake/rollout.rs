//! While instances have different rules, an owner can refuse a report that this instance has checked. A report then counts as
//! accepted only after its owner has processed it, and otherwise the agent is told to send it again.

use std::time::Instant;

use futures_util::{StreamExt as _, stream};

use crate::{
    cluster::{
        Cluster, OWNER_TIMEOUT,
        position::{CommandOutcome, RecordPosition},
    },
    objects::{ObjectError, ObjectResult},
};

/// Maximum number of reports of one request whose outcome is asked for at a time.
const CONCURRENCY: usize = 64;

/// Waits for the outcome of each written report. `records` has their object ids and values.
pub(super) async fn confirm_all(
    cluster: &Cluster,
    records: &[(&str, &[u8])],
    written: Vec<ObjectResult<RecordPosition>>,
) -> Vec<ObjectResult<RecordPosition>> {
    let deadline = Instant::now() + OWNER_TIMEOUT;
    let each = records
        .iter()
        .zip(written)
        .map(|((id, _), one)| confirm(cluster, id, one, deadline));
    stream::iter(Vec::from_iter(each))
        .buffered(CONCURRENCY)
        .collect()
        .await
}

async fn confirm(
    cluster: &Cluster,
    id: &str,
    written: ObjectResult<RecordPosition>,
    deadline: Instant,
) -> ObjectResult<RecordPosition> {
    let position = written?;
    let outcome = cluster.outcome(id, position, deadline).await;
    let others = cluster.peers.with_other_rules();
    let why = match outcome {
        CommandOutcome::Rejected { detail, .. } => {
            format!("its owner has refused the report: {detail}")
        }
        CommandOutcome::Unknown if !others.is_empty() => {
            "its owner has not processed the report yet".to_owned()
        }
        _ => return Ok(position),
    };
    Err(ObjectError::Rollout(why))
}
