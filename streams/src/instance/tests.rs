//! Answers queries without a running instance, so that the state service can test its API without Kafka.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::sync::watch;

use super::{
    outcomes::RecentOutcomes,
    query::{ClusterView, LocalTask, Query},
};
use crate::{
    store::{OBJECT_LAYOUT, Store},
    task::epoch::TaskEpoch,
    worker::copy_progress::CopyProgress,
};

/// An instance whose cluster never changes. The test runs its task.
pub struct TestInstance {
    /// The queries of this instance.
    pub query: Query,
    _view: watch::Sender<ClusterView>,
    applied: watch::Sender<i64>,
}

impl TestInstance {
    /// Creates an instance that has this view. With a `store`, it owns partition 0.
    #[must_use]
    pub fn new(view: ClusterView, store: Option<Arc<Store>>) -> Self {
        let (view, applied) = (watch::Sender::new(view), watch::Sender::new(0));
        let query = Query {
            view: view.subscribe(),
            tasks: Arc::default(),
            lease: Default::default(),
            layout: Arc::new(OBJECT_LAYOUT.into()),
            complete: Arc::new(parking_lot::Mutex::new([(0, i64::MAX)].into())),
            copied: CopyProgress::default(),
            losses: Default::default(),
            waiters: Default::default(),
            states_id: Default::default(),
        };
        query.lease.set_end(Duration::MAX);
        let task = store.map(|store| LocalTask {
            partition: 0,
            store,
            applied: applied.subscribe(),
            outcomes: Arc::new(RecentOutcomes::new(0)),
            commits: Default::default(),
        });
        query.tasks.write().extend(task.map(|task| (0, task)));
        Self {
            query,
            _view: view,
            applied,
        }
    }

    /// Tells waiting readers that the rows of `epoch` are in the store.
    pub fn committed(&self, epoch: &TaskEpoch) {
        self.query.tasks.read()[&0]
            .outcomes
            .add(epoch.outputs.rejected());
        if let Some(offset) = epoch.next_offset {
            self.applied.send_replace(offset);
        }
    }

    /// Acts as if the oldest running release reads objects up to this layout.
    pub fn set_layout(&self, layout: u8) {
        self.query.layout.store(layout, Ordering::Relaxed);
    }

    /// Sets [`Query::complete_until_ms`]. By default, it is `i64::MAX`.
    pub fn set_complete_until(&self, at_ms: Option<i64>) {
        *self.query.complete.lock() = at_ms.map(|at_ms| (0, at_ms)).into_iter().collect();
    }

    /// Acts as if Kafka had stopped answering just now.
    pub fn end_lease(&self) {
        self.query.lease.set_end(crate::membership::lease::now());
    }
}
