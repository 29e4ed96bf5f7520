//! Keeps a recent [`Census`] of each partition of this instance. It counts only when asked, and slowly in large stores.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use common::process::time::now_ms;
use parking_lot::Mutex;
use streams::instance::query::{LocalTask, Query, ReadRoute};
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};
use voting::{
    agents::mutes_in,
    processor::{census::Census, lost_voters::VoterRules},
};

use crate::objects::scenario::AnyScenario;

/// Number of rows that are read without a pause.
const ROWS_AT_ONCE: usize = 5_000;
/// Pauses are this many times as long as the work, so counting takes 2 % of a core.
const PAUSE_FACTOR: u32 = 49;
/// The pause for this much work comes only after the count, so that small stores are counted at once.
const BURST: Duration = Duration::from_millis(100);
/// If only the watchdog needs the counts, they take 0.2 % of a core, and have at least this pause.
const WATCH_PAUSE_FACTOR: u32 = 499;
const MIN_WATCH_PAUSE: Duration = Duration::from_secs(20);
/// A loss of voters is counted at the usual pace for this time, so that the watchdog sees whether it lasts; in ms.
const NEW_LOSS_MS: i64 = 10 * 60_000;
/// How long a request waits for a new count, before it takes the previous one.
const MAX_WAIT: Duration = Duration::from_secs(1);

pub(super) struct VoteCounter {
    query: Query,
    rules: VoterRules,
    scenario: Arc<dyn AnyScenario>,
    /// When the next count is due if only the watchdog needs it.
    watch_due: Mutex<Instant>,
    latest: Mutex<BTreeMap<u32, Arc<Census>>>,
    /// Held during a count, and during the pause after it.
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl VoteCounter {
    pub(super) fn new(
        query: Query,
        rules: VoterRules,
        scenario: Arc<dyn AnyScenario>,
    ) -> Arc<Self> {
        Arc::new(Self {
            query,
            rules,
            watch_due: Mutex::new(Instant::now()),
            scenario,
            latest: Mutex::default(),
            turn: Arc::default(),
        })
    }

    /// `None` until the partition was counted for the first time.
    pub(super) fn latest(&self, partition: u32) -> Option<Arc<Census>> {
        self.latest.lock().get(&partition).cloned()
    }

    /// Like [`Self::refresh`], but much more rarely while no object has just lost its voters.
    pub(super) async fn refresh_for_watchdog(self: &Arc<Self>) {
        let last_loss_ms = self
            .latest
            .lock()
            .values()
            .filter_map(|census| census.lost_voters.last_ms())
            .max();
        if last_loss_ms > Some(now_ms() - NEW_LOSS_MS) || *self.watch_due.lock() <= Instant::now() {
            self.refresh().await;
        }
    }

    /// Starts a count unless it is too early for one, and waits a moment for it.
    pub(super) async fn refresh(self: &Arc<Self>) {
        let Ok(turn) = Arc::clone(&self.turn).try_lock_owned() else {
            return;
        };
        let (counter, (done, is_done)) = (Arc::clone(self), oneshot::channel::<()>());
        tokio::spawn(async move {
            let partitions = Vec::from_iter(
                counter
                    .query
                    .local_tasks()
                    .iter()
                    .map(|task| task.partition),
            );
            (counter.latest.lock()).retain(|partition, _| partitions.contains(partition));
            let mut worked = Duration::ZERO;
            for partition in partitions {
                if let Err(error) = counter.count(partition, &mut worked).await {
                    tracing::debug!(%error, partition, "votes not counted");
                }
            }
            *counter.watch_due.lock() =
                Instant::now() + MIN_WATCH_PAUSE.max(worked * WATCH_PAUSE_FACTOR);
            drop(done);
            sleep(worked.min(BURST) * PAUSE_FACTOR).await;
            drop(turn);
        });
        drop(timeout(MAX_WAIT, is_done).await);
    }

    fn task(&self, partition: u32) -> anyhow::Result<LocalTask> {
        match self.query.route_partition(partition) {
            ReadRoute::Local(task) => Ok(task),
            _ => anyhow::bail!("the partition has moved"),
        }
    }

    async fn count(&self, partition: u32, worked: &mut Duration) -> anyhow::Result<()> {
        let rules = VoterRules {
            mutes: mutes_in(&self.task(partition)?.store)?,
            ..self.rules.clone()
        };
        let mut census = Census::new(rules, now_ms());
        let mut is_complete = false;
        while !is_complete {
            // Do not hold the store during a pause, because its partition may have to move.
            let task = self.task(partition)?;
            let scenario = Arc::clone(&self.scenario);
            let step = tokio::task::spawn_blocking(move || {
                let began = Instant::now();
                let is_complete = scenario.count_votes(&mut census, &task.store, ROWS_AT_ONCE)?;
                anyhow::Ok((census, is_complete, began.elapsed()))
            });
            let took;
            (census, is_complete, took) = step.await??;
            *worked += took;
            if *worked > BURST {
                sleep(took * PAUSE_FACTOR).await;
            }
        }
        self.latest.lock().insert(partition, Arc::new(census));
        Ok(())
    }
}
