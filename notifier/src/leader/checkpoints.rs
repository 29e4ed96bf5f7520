//! Passes checkpoints between the watchdog and the leader loops, which read and write the journals. The loops also report
//! here what they find when they open a journal.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;

use crate::policy::{
    outage::{checkpoint::OutageCheckpoint, gap::Gap},
    warning::Warning,
};

/// Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct SharedCheckpoints(Arc<Mutex<Checkpoints>>);

#[derive(Default)]
struct Checkpoints {
    /// By application: what was read from its journal, until the watchdog has restored it.
    loaded: BTreeMap<String, OutageCheckpoint>,
    latest: Option<OutageCheckpoint>,
    /// By application, until the watchdog has taken note.
    gaps: BTreeMap<String, Gap>,
    warnings: Vec<Warning>,
}

impl SharedCheckpoints {
    /// Lets the watchdog tell the operators of a gap.
    pub(crate) fn report_gap(&self, application_id: &str, gap: Gap) {
        let mut shared = self.0.lock();
        let known = shared.gaps.entry(application_id.to_owned()).or_insert(gap);
        *known = known.merge(gap);
    }

    pub(crate) fn take_gaps(&self) -> BTreeMap<String, Gap> {
        std::mem::take(&mut self.0.lock().gaps)
    }

    /// Lets the watchdog send a warning.
    pub(crate) fn warn(&self, warning: Warning) {
        self.0.lock().warnings.push(warning);
    }

    pub(crate) fn take_warnings(&self) -> Vec<Warning> {
        std::mem::take(&mut self.0.lock().warnings)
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
