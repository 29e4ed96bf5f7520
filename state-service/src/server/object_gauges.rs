//! Keeps the metrics with the number of this instance's objects up to date.

use std::{sync::Arc, time::Duration};

use streams::instance::query::Query;

use crate::{
    metrics::{IDLE_OBJECTS, OBJECTS},
    objects::{scenario::AnyScenario, summary::ObjectCounts},
};

/// Time between two updates of the number of objects.
const COUNT_INTERVAL: Duration = Duration::from_secs(2);
/// From this number of idle objects on, the log advises `--forget-after`. It does so again whenever the number has doubled.
const MANY_IDLE_OBJECTS: u64 = 10_000;

/// Never returns, and ends when the future is dropped. `forgets` says whether idle objects are removed.
///
/// The first count reads all rows, which would delay a restore. So it begins when all partitions are restored.
pub(super) async fn update(query: Query, scenario: Arc<dyn AnyScenario>, forgets: bool) {
    let mut view = query.view();
    let is_ready = view.wait_for(|view| view.not_ready.is_none());
    if is_ready.await.is_err() {
        return std::future::pending().await;
    }
    drop(view);
    let mut warns_from = if forgets { u64::MAX } else { MANY_IDLE_OBJECTS };
    loop {
        let query = query.clone();
        let scenario = Arc::clone(&scenario);
        let counted =
            tokio::task::spawn_blocking(move || ObjectCounts::of(&*scenario, &query.local_tasks()))
                .await;
        match counted {
            Ok(Ok(ObjectCounts { by_verdict, idle })) => {
                metrics::gauge!(IDLE_OBJECTS).set(idle as f64);
                if idle >= warns_from {
                    warns_from = 2 * idle;
                    tracing::warn!(
                        objects = idle,
                        "many objects have no fresh vote and are kept for ever; set --forget-after to remove them"
                    );
                }
                for (verdict, objects) in by_verdict {
                    metrics::gauge!(OBJECTS, "verdict" => verdict).set(objects as f64);
                }
            }
            Ok(Err(error)) => tracing::debug!(%error, "objects not counted"),
            Err(error) => tracing::warn!(%error, "objects not counted"),
        }
        tokio::time::sleep(COUNT_INTERVAL).await;
    }
}
