//! Finds out how far the other instances have forwarded misplaced records. Until then, copied votes must not expire here.

use std::{collections::BTreeMap, time::Duration};

use common::process::time::now_ms;
use futures_util::future::join_all;
use serde::Deserialize;
use streams::instance::query::Query;

use super::Cluster;

/// Time between two questions. An expiry can be published this much later.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The instance stops asking when its timers have not waited for copies for this time, in ms.
const IDLE_MS: i64 = 5_000;

/// The field of an instance's answer to `GET /v1/cluster` that this module uses.
#[derive(Deserialize)]
struct PeerProgress {
    forwarding_behind_ms: BTreeMap<u32, i64>,
}

/// How far the forwarding is behind in ms, for each partition that runs on this instance.
pub(crate) fn behind_ms(query: &Query) -> BTreeMap<u32, i64> {
    let now_ms = now_ms();
    let partitions = query.local_tasks().into_iter().map(|task| task.partition);
    partitions
        .filter_map(|one| {
            Some((
                one,
                now_ms.saturating_sub(query.forwarded_until_ms(one)?).max(0),
            ))
        })
        .collect()
}

impl Cluster {
    /// Keeps the engine informed while its timers wait for copies. Never returns.
    pub(crate) async fn watch_forwarding(&self) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if now_ms().abs_diff(self.query.awaited_copies_ms()) < IDLE_MS.unsigned_abs() {
                join_all(
                    self.others()
                        .into_iter()
                        .map(|other| self.ask_progress(other)),
                )
                .await;
            }
        }
    }

    /// Without an answer, the timers go on waiting. The state then counts as behind.
    async fn ask_progress(&self, endpoint: String) {
        let asked_ms = now_ms();
        let Ok(answer) = self
            .ask_other::<PeerProgress>(endpoint + "/v1/cluster")
            .await
        else {
            return;
        };
        for (partition, behind_ms) in answer.forwarding_behind_ms {
            self.query
                .set_forwarded_until(partition, asked_ms.saturating_sub(behind_ms));
        }
    }
}
