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
    /// By application: since when Kafka may have lost records, until the watchdog has taken note.
    losses: BTreeMap<String, i64>,
}

impl SharedCheckpoints {
    /// Lets the watchdog tell the operators that records from about `since_ms` on may be lost.
    pub(crate) fn report_loss(&self, application_id: &str, since_ms: i64, why: &str) {
        tracing::warn!(why, "Kafka may have lost records");
        let mut shared = self.0.lock();
        let known_ms = shared
            .losses
            .entry(application_id.to_owned())
            .or_insert(since_ms);
        *known_ms = since_ms.min(*known_ms);
    }

    pub(crate) fn take_losses(&self) -> BTreeMap<String, i64> {
        std::mem::take(&mut self.0.lock().losses)
    }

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
