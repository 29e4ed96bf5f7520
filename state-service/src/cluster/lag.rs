//! How far the state of this instance's partitions is behind the present. While the copier waits for an ordinary
//! transaction, the start of that wait stands for the present.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use common::process::{shutdown::Shutdown, time::now_ms};
use parking_lot::Mutex;
use streams::instance::query::{LocalTask, Query};

use super::ClusterError;
use crate::metrics::BEHIND;

/// A state that is behind by at most this time counts as current, in ms.
pub(crate) const MAX_LAG_MS: i64 = 10_000;
/// Time between two samples. It must be well below [`MAX_LAG_MS`], so that a partition that stops is sampled in time.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// How far each of `tasks` is behind in ms, by partition. A task that has just started is left out.
pub(crate) fn behind_ms(query: &Query, tasks: &[LocalTask]) -> BTreeMap<u32, i64> {
    let now_ms = query.expected_until_ms(now_ms());
    tasks
        .iter()
        .filter_map(|task: &LocalTask| {
            let until_ms = query.complete_until_ms(task.partition)?;
            Some((task.partition, now_ms.saturating_sub(until_ms).max(0)))
        })
        .collect()
}

/// Distinguishes a partition that stands still from one that replays a backlog. Both are behind, but only the first has
/// a state that clients could have read as the current one.
#[derive(Debug, Default)]
pub(crate) struct LagTracker {
    /// The time of each partition when it was last seen to be current, in ms since 1970.
    last_current_ms: Mutex<BTreeMap<u32, i64>>,
}

impl LagTracker {
    /// Samples the partitions and keeps the metric up to date, until `stopping`.
    pub(super) fn start(query: Query, stopping: &Shutdown) -> Arc<Self> {
        let tracker = Arc::new(Self::default());
        let own = Arc::clone(&tracker);
        let stopping = stopping.clone();
        tokio::spawn(async move { stopping.run_until_cancelled(own.watch(&query)).await });
        tracker
    }

    async fn watch(&self, query: &Query) {
        loop {
            let tasks = query.local_tasks();
            for task in &tasks {
                if let Some(until_ms) = query.complete_until_ms(task.partition) {
                    self.sample(task.partition, until_ms, query.expected_until_ms(now_ms()));
                }
            }
            let worst_ms = behind_ms(query, &tasks).into_values().max();
            metrics::gauge!(BEHIND).set(worst_ms.unwrap_or(0) as f64 / 1e3);
            // Do not hold the stores during the pause, because their partitions may have to move.
            drop(tasks);
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    }

    /// Fails with [`ClusterError::Behind`] unless each of `tasks` is current, or was so at most `stale` ago and has stood
    /// still since.
    pub(crate) fn check(
        &self,
        query: &Query,
        tasks: &[LocalTask],
        stale: Duration,
    ) -> Result<(), ClusterError> {
        let behind = tasks
            .iter()
            .map(|task| task.partition)
            .find(|partition| self.is_behind(query, *partition, stale));
        behind.map_or(Ok(()), |partition| Err(ClusterError::Behind(partition)))
    }

    fn is_behind(&self, query: &Query, partition: u32, stale: Duration) -> bool {
        let until_ms = query.complete_until_ms(partition);
        let now_ms = query.expected_until_ms(now_ms());
        !until_ms.is_some_and(|until_ms| self.accepts(partition, until_ms, stale, now_ms))
    }

    fn accepts(&self, partition: u32, until_ms: i64, stale: Duration, now_ms: i64) -> bool {
        let excess_ms = now_ms.saturating_sub(until_ms).saturating_sub(MAX_LAG_MS);
        self.sample(partition, until_ms, now_ms)
            && u128::try_from(excess_ms).unwrap_or(0) <= stale.as_millis()
    }

    /// Notes that a partition is complete up to `until_ms`. Returns `true` if that state is current, or has been.
    fn sample(&self, partition: u32, until_ms: i64, now_ms: i64) -> bool {
        let mut last_current_ms = self.last_current_ms.lock();
        if now_ms.saturating_sub(until_ms) <= MAX_LAG_MS {
            last_current_ms.insert(partition, until_ms);
        }
        last_current_ms.get(&partition) == Some(&until_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_accepts_a_state_that_stands_still_but_no_stage_of_a_replay() {
        let tracker = LagTracker::default();
        // One history, in seconds: the wall clock, the time of the partition, and `?stale=`.
        for step @ (now, until, stale, is_accepted) in [
            (100, 50, 600, false),
            (101, 100, 0, true),
            (110, 100, 0, true),
            (111, 100, 0, false),
            (400, 100, 600, true),
            (400, 100, 60, false),
            (401, 200, 600, false),
            (402, 401, 0, true),
            (403, 405, 0, true),
        ] {
            let accepts =
                tracker.accepts(0, until * 1_000, Duration::from_secs(stale), now * 1_000);
            assert_eq!(accepts, is_accepted, "{step:?}");
        }
    }
}
