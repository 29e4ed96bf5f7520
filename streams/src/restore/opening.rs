//! Opens stores: first all stores on disk, later those that jobs need. Stores that cannot be used are replaced by empty
//! ones.

use std::{
    mem,
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
    RestoreResult,
    partitions::{Backoff, RestoringStore, StoreState},
    progress::RestoreProgress,
    reader::{ChangelogReader, RestoreMode},
    restorer::Restorer,
};
use crate::{
    metrics::DIGEST_MISMATCHES,
    store::{DiscardReason, Store, StoreError, StoreFault},
    worker::now_ms,
};

/// How long to wait until this process has closed a store. A query may still read it, or a task may be closing it.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause before the next attempt to open a store.
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// Maximum number of times that a store is set aside as damaged and restored again during one job.
const MAX_DAMAGED: u32 = 3;

/// A store that must be opened.
pub(super) struct Opening {
    pub(super) mode: RestoreMode,
    since: Instant,
    /// When to try again to open the store.
    pub(super) at: Instant,
    /// The present store of the partition, which must be closed and set aside first.
    old: Option<OldStore>,
}

struct OldStore {
    store: Arc<Store>,
    reason: DiscardReason,
    why: String,
}

impl Restorer {
    /// Opens all stores in the folder, to find their positions and damage.
    pub(super) fn survey(&mut self) {
        let found = self.folder.partitions().unwrap_or_else(|error| {
            // Jobs that need one of the stores report the error.
            tracing::warn!(%error, "cannot list the stores on disk");
            Vec::new()
        });
        let opened = self.folder.open_all(&found, now_ms());
        for (partition, opened) in found.into_iter().zip(opened) {
            match opened.and_then(|store| Ok((store.is_empty()?, store.position()?, store))) {
                Ok((true, ..)) => {}
                Ok((false, position, store)) => {
                    self.stores.put(partition, RestoreProgress::idle(position));
                    self.partitions.entry(partition).state = StoreState::Surveyed(store);
                }
                Err(error) => (self.done)(RestoreResult::Failed(partition, error)),
            }
        }
        self.stores.set_surveyed();
    }

    /// Starts a job that needs the store of a partition. `state` is the present state of the partition.
    pub(super) fn open(
        &mut self,
        partition: u32,
        state: StoreState,
        mode: RestoreMode,
        now: Instant,
    ) {
        let mut opening = Opening {
            mode,
            since: now,
            at: now,
            old: None,
        };
        match self.reuse(partition, state, &mut opening) {
            Ok(Some(store)) => self.start_restoring(partition, store, mode),
            Ok(None) => self.partitions.entry(partition).state = StoreState::Opening(opening),
            Err(error) => self.not_opened(partition, opening, error, now),
        }
    }

    /// Returns the store of a partition if it is open and can be used. If the open store must be discarded, notes that
    /// in `opening`.
    fn reuse(
        &self,
        partition: u32,
        state: StoreState,
        opening: &mut Opening,
    ) -> Result<Option<Arc<Store>>, StoreError> {
        let store = match state {
            StoreState::Surveyed(store) => {
                let store = self.folder.of_this_generation(partition, store)?;
                return Ok(Some(Arc::new(store)));
            }
            StoreState::Borrowed(borrowed) => borrowed.store(),
            StoreState::Closed | StoreState::Opening(_) | StoreState::Restoring(_) => None,
        };
        let Some(store) = store else { return Ok(None) };
        let (reason, why) = match self.folder.known_damage(partition)? {
            Some(damage) => (DiscardReason::Broken, damage),
            None if !store.is_empty()? && self.folder.is_too_old(&store, now_ms()) => (
                DiscardReason::TooOld,
                "it may have missed tombstones".to_owned(),
            ),
            None => return Ok(Some(store)),
        };
        opening.old = Some(OldStore { store, reason, why });
        Ok(None)
    }

    /// Opens the stores that jobs need, in parallel.
    pub(super) fn open_stores(&mut self) {
        let now = Instant::now();
        let mut ready = Vec::new();
        for (partition, mut opening) in self.partitions.take_openings(now) {
            match self.discard_old(partition, &mut opening) {
                Ok(()) => ready.push((partition, opening)),
                Err(error) => self.not_opened(partition, opening, error, now),
            }
        }
        let partitions: Vec<u32> = ready.iter().map(|(partition, _)| *partition).collect();
        let opened = self.folder.open_all(&partitions, now_ms());
        for ((partition, opening), opened) in ready.into_iter().zip(opened) {
            match opened {
                Ok(store) => self.start_restoring(partition, Arc::new(store), opening.mode),
                Err(error) => self.not_opened(partition, opening, error, now),
            }
        }
    }

    /// Sets the old store aside, if there is one.
    ///
    /// # Errors
    /// If another part of this process still uses the old store: only a closed store can be moved.
    fn discard_old(&self, partition: u32, opening: &mut Opening) -> Result<(), StoreError> {
        let Some(old) = opening.old.take() else {
            return Ok(());
        };
        match Arc::try_unwrap(old.store) {
            Ok(store) => drop(store),
            Err(store) => {
                let error = store.still_open();
                opening.old = Some(OldStore { store, ..old });
                return Err(error);
            }
        }
        self.folder.set_aside(partition, old.reason, &old.why)
    }

    /// Tries again later if this process still has the store open. Reports all other errors, and also this one after
    /// [`CLOSE_TIMEOUT`].
    fn not_opened(
        &mut self,
        partition: u32,
        mut opening: Opening,
        error: StoreError,
        now: Instant,
    ) {
        if error.is_still_open_here() && opening.since.elapsed() < CLOSE_TIMEOUT {
            opening.at = now + RETRY_AFTER;
            self.partitions.entry(partition).state = StoreState::Opening(opening);
        } else {
            (self.done)(RestoreResult::Failed(partition, error));
        }
    }

    fn start_restoring(&mut self, partition: u32, store: Arc<Store>, mode: RestoreMode) {
        let now = Instant::now();
        match ChangelogReader::new(store, mode, self.timer_of, now, self.buffers.clone()) {
            Ok(reader) => {
                self.stores.put(partition, reader.progress());
                self.partitions.entry(partition).state = StoreState::Restoring(RestoringStore {
                    reader,
                    backoff: Backoff::new(now),
                    waits: false,
                });
            }
            Err(error) => (self.done)(RestoreResult::Failed(partition, error)),
        }
    }

    /// Sets the store of a partition aside, and continues with an empty one.
    pub(super) fn rebuild(&mut self, partition: u32, reason: DiscardReason, why: String) {
        let Some(RestoringStore { reader, .. }) = self.stop_restoring(partition) else {
            return;
        };
        let mode = match reader.mode() {
            RestoreMode::Follow => RestoreMode::Follow,
            RestoreMode::Restore { .. } => RestoreMode::RESTORE,
        };
        let now = Instant::now();
        let store = reader.store;
        let entry = self.partitions.entry(partition);
        entry.damaged += u32::from(reason == DiscardReason::Broken);
        entry.state = StoreState::Opening(Opening {
            mode,
            since: now,
            at: now,
            old: Some(OldStore { store, reason, why }),
        });
    }

    /// Rebuilds stores with rows that Kafka reported as committed, but that are not in the changelog. Kafka can lose a
    /// commit: see `docs/adr/0010-what-was-committed-is-looked-for.md`.
    pub(super) fn rebuild_uncommitted(&mut self) {
        let restoring = self.partitions.restoring_mut();
        let uncommitted = restoring
            .filter_map(|(partition, store)| Some((partition, store.reader.uncommitted.take()?)));
        for (partition, offset) in uncommitted.collect::<Vec<_>>() {
            tracing::error!(
                partition,
                offset,
                "Kafka reported a commit that is missing from the changelog; rebuilding the store"
            );
            let why = format!("the changelog lacks the store's last record, at offset {offset}");
            self.rebuild(partition, DiscardReason::Uncommitted, why);
        }
    }

    /// Rebuilds stores whose rows differ from those of the active store. If a rebuilt store differs again, the active
    /// store or the changelog is wrong, and an operator must investigate.
    pub(super) fn rebuild_different(&mut self) {
        let mut different = Vec::new();
        for (number, partition) in self.partitions.iter_mut() {
            let StoreState::Restoring(store) = &mut partition.state else {
                continue;
            };
            let check = &mut store.reader.digest_check;
            partition.rebuilt &= !check.same;
            if let Some(difference) = check.difference.take() {
                let rebuild = !mem::replace(&mut partition.rebuilt, true);
                different.push((number, difference, rebuild));
            }
        }
        for (partition, difference, rebuild) in different {
            metrics::counter!(DIGEST_MISMATCHES).increment(1);
            tracing::error!(
                partition,
                difference,
                rebuild,
                "the store differs from the active store"
            );
            if rebuild {
                self.rebuild(partition, DiscardReason::Different, difference);
            }
        }
    }

    /// Rebuilds the store of a partition after an error if the store is damaged, otherwise reports the error.
    pub(super) fn failed(&mut self, partition: u32, error: StoreError) {
        let may_rebuild = self.partitions.get(partition).is_some()
            && self.partitions.entry(partition).damaged < MAX_DAMAGED;
        if error.trouble() == StoreFault::Broken && may_rebuild {
            self.rebuild(partition, DiscardReason::Broken, error.to_string());
        } else {
            drop(self.stop_restoring(partition));
            (self.done)(RestoreResult::Failed(partition, error));
        }
    }
}
