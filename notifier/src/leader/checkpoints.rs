//! Passes checkpoints between the watchdog and the leader loops, which read and write the journals.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;

use crate::policy::outage::checkpoint::OutageCheckpoint;

/// Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct SharedCheckpoints(Arc<Mutex<Checkpoints>>);

#[derive(Default)]
struct Checkpoints {
    /// By application: what was read from its journal, until the watchdog has restored it.
    loaded: BTreeMap<String, OutageCheckpoint>,
    latest: Option<OutageCheckpoint>,
}

impl SharedCheckpoints {
    /// Takes the checkpoint of a journal that was just opened.
    pub(crate) fn load(&self, application_id: &str, checkpoint: OutageCheckpoint) {
        self.0
            .lock()
            .loaded
            .insert(application_id.to_owned(), checkpoint);
    }

    /// What the journal of this application should have now.
    pub(crate) fn current(&self, application_id: &str) -> Option<OutageCheckpoint> {
        let shared = self.0.lock();
        let loaded = shared.loaded.get(application_id);
        loaded.or(shared.latest.as_ref()).cloned()
    }

    /// Calls `step` with the loaded checkpoints, and with the latest one to update. It holds the lock, so that no
    /// journal is overwritten by a checkpoint that lacks its outages.
    pub(crate) fn exchange<T>(
        &self,
        step: impl FnOnce(BTreeMap<String, OutageCheckpoint>, &mut Option<OutageCheckpoint>) -> T,
    ) -> T {
        let mut shared = self.0.lock();
        step(std::mem::take(&mut shared.loaded), &mut shared.latest)
    }
}
