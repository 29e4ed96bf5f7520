//! Keeps the planned work in the instances topic, where a notifier finds it while the service is down.
//!
//! Each partition has the silences, and the owner of the first one writes them. The row also has the fields of an instance that
//! has left, which makes the membership of every release ignore it.

use std::time::Duration;

use common::{http::alerting::StoredWork, process::time::now_ms};
use tokio::time::sleep;
use voting::agents::silences_in;

use super::{AgentService, alerting::WorkSchedule, checkpoint::RowWriter};

/// Time between two checks whether the planned work has changed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Stores each change. `stored` is what the topic had at the start. Never returns.
pub(super) async fn run(service: &AgentService, writer: &RowWriter, stored: StoredWork) {
    // Many applications never have a silence for patterns.
    let mut is_used = stored != StoredWork::default();
    let mut written = None;
    let mut has_failed = false;
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(latest) = present_work(service) else {
            // Another instance may write the row now.
            written = None;
            continue;
        };
        is_used |= latest != StoredWork::default();
        if !is_used || written == Some(latest) {
            continue;
        }
        let result = writer.write(StoredWork::KEY, latest).await;
        if let Err(error) = &result
            && !has_failed
        {
            tracing::warn!("cannot store the planned work, retrying: {error:#}");
        }
        has_failed = result.is_err();
        written = result.ok().map(|()| latest);
    }
}

/// `None` unless this instance has the first partition, and that is up to date.
fn present_work(service: &AgentService) -> Option<StoredWork> {
    let query = &service.objects.cluster.query;
    let first = query
        .local_tasks()
        .into_iter()
        .find(|task| task.partition == 0)?;
    if !query.is_current(&first, Duration::ZERO) {
        return None;
    }
    let schedule = WorkSchedule::of(&silences_in(&first.store).ok()?, now_ms());
    Some(StoredWork {
        planned_work: schedule.first(),
        silences_changed_ms: schedule.changed_ms(),
    })
}
