//! What the restorer knows about each partition.

use std::{
    collections::BTreeMap,
    mem,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use super::{opening::Opening, reader::ChangelogReader};
use crate::store::{DiscardReason, Store, StoreError};

/// Pause before the first retry of a request. It doubles with each further retry.
const INITIAL_BACKOFF: Duration = Duration::from_millis(50);
/// Longest pause between two retries.
const MAX_BACKOFF: Duration = Duration::from_secs(2);

/// All partitions that have a store on this instance, or had one.
#[derive(Default)]
pub(super) struct RestorePartitions(BTreeMap<u32, RestorePartition>);

#[derive(Default)]
pub(super) struct RestorePartition {
    pub(super) state: StoreState,
    /// How often the partition's store was set aside as damaged during the current job.
    pub(super) damaged: u32,
    /// Whether the store was rebuilt because it differed from the active store, and has not matched it since.
    pub(super) rebuilt: bool,
}

/// The state of a partition's store in the restorer.
#[derive(Default)]
pub(super) enum StoreState {
    /// The restorer does not have the store open.
    #[default]
    Closed,
    /// The store was opened at the start, and no job needs it yet. It is closed after a while.
    Surveyed(Store),
    /// The store was handed over or closed. A task or a query may still use it.
    Borrowed(BorrowedStore),
    /// A job needs the store, which must be opened.
    Opening(Opening),
    /// The store reads the changelog, for a task or as a standby.
    Restoring(RestoringStore),
}

/// A store that reads the changelog, for a task or as a standby.
pub(super) struct RestoringStore {
    pub(super) reader: ChangelogReader,
    pub(super) backoff: Backoff,
    /// Whether the store waits until other stores have read their changelog: long changelogs are read one after the
    /// other.
    pub(super) waits: bool,
}

/// A problem with the store of a partition, which the restorer must handle before it goes on.
pub(super) enum RestoreError {
    /// A store that reads the changelog has failed.
    Failed(StoreError),
    /// A store that no job needs cannot be written to disk.
    NotFlushed(StoreError),
    /// The store does not match the changelog, and must be set aside.
    Mismatch(DiscardReason, String),
    /// A transaction on the changelog hangs.
    LeftOpen,
}

/// Errors with their partitions.
pub(super) type RestoreErrors = Vec<(u32, RestoreError)>;

/// When to send the next request to the brokers.
pub(super) struct Backoff {
    pub(super) at: Instant,
    pause: Duration,
    /// When to report the open transaction as hanging, and the waiting time before that report, which doubles each
    /// time. `None` if no transaction is open.
    pub(super) hanging: Option<(Instant, Duration)>,
}

impl Backoff {
    pub(super) fn new(at: Instant) -> Self {
        Self {
            at,
            pause: INITIAL_BACKOFF,
            hanging: None,
        }
    }

    pub(super) fn failed(&mut self, now: Instant) {
        self.at = now + self.pause;
        self.pause = (self.pause * 2).min(MAX_BACKOFF);
    }
}

/// A store that the restorer has handed over or closed. A task or a query may still use it. The restorer keeps a weak
/// reference, because RocksDB cannot open the same directory twice.
pub(super) struct BorrowedStore {
    store: Weak<Store>,
    pub(super) position: i64,
    checked_ms: i64,
}

impl BorrowedStore {
    pub(super) fn new(store: &Arc<Store>, position: i64, now_ms: i64) -> Self {
        Self {
            store: Arc::downgrade(store),
            position,
            checked_ms: now_ms,
        }
    }

    /// The store, if it is still in use.
    pub(super) fn store(&self) -> Option<Arc<Store>> {
        self.store.upgrade()
    }

    /// Flushes the store if that is due, and notes when it last was complete.
    pub(super) fn check(&mut self, store: &Store, now_ms: i64) -> Result<(), StoreError> {
        let position = store.position()?;
        if position > self.position {
            // New rows mean that the store's task has committed them as the owner. So the store was complete at the
            // last check.
            store.complete_at(self.checked_ms);
        }
        (self.position, self.checked_ms) = (position, now_ms);
        store.flush_if_due()
    }
}

impl RestorePartition {
    fn restoring(&self) -> Option<&RestoringStore> {
        match &self.state {
            StoreState::Restoring(store) => Some(store),
            _ => None,
        }
    }

    fn restoring_mut(&mut self) -> Option<&mut RestoringStore> {
        match &mut self.state {
            StoreState::Restoring(store) => Some(store),
            _ => None,
        }
    }
}

impl RestorePartitions {
    /// The partition, in the state [`StoreState::Closed`] if it is new.
    pub(super) fn entry(&mut self, partition: u32) -> &mut RestorePartition {
        self.0.entry(partition).or_default()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (u32, &mut RestorePartition)> {
        let partitions = self.0.iter_mut();
        partitions.map(|(number, partition)| (*number, partition))
    }

    /// The store of a partition while it is restored, or kept as a standby.
    pub(super) fn get(&self, partition: u32) -> Option<&RestoringStore> {
        self.0.get(&partition)?.restoring()
    }

    /// The store of a partition while it is restored, or kept as a standby.
    pub(super) fn get_mut(&mut self, partition: u32) -> Option<&mut RestoringStore> {
        self.0.get_mut(&partition)?.restoring_mut()
    }

    /// All stores that read the changelog, for a task or as a standby.
    pub(super) fn restoring(&self) -> impl Iterator<Item = (u32, &RestoringStore)> {
        let partitions = self.0.iter();
        partitions.filter_map(|(number, partition)| Some((*number, partition.restoring()?)))
    }

    /// All stores that read the changelog, for a task or as a standby.
    pub(super) fn restoring_mut(&mut self) -> impl Iterator<Item = (u32, &mut RestoringStore)> {
        let partitions = self.iter_mut();
        partitions.filter_map(|(number, partition)| Some((number, partition.restoring_mut()?)))
    }

    /// Removes and returns all [`Opening`]s that are due at `now`. Their partitions are in [`StoreState::Closed`] until the
    /// caller has opened the stores.
    pub(super) fn take_openings(&mut self, now: Instant) -> Vec<(u32, Opening)> {
        let due = self.iter_mut().filter_map(|(number, partition)| {
            let is_due =
                matches!(&partition.state, StoreState::Opening(opening) if opening.at <= now);
            match is_due.then(|| mem::take(&mut partition.state)) {
                Some(StoreState::Opening(opening)) => Some((number, opening)),
                _ => None,
            }
        });
        due.collect()
    }

    /// Whether any partition is in [`StoreState::Opening`].
    pub(super) fn is_opening(&self) -> bool {
        let mut partitions = self.0.values();
        partitions.any(|partition| matches!(partition.state, StoreState::Opening(_)))
    }
}
