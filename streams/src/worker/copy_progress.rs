//! How far the records that must be copied or forwarded have come. Times are in ms since 1970, by the instance's clock.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;

/// What the workers of an instance, the copier and other instances have said. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct CopyProgress(Arc<Mutex<Progress>>);

#[derive(Debug)]
struct Progress {
    /// The time up to which the records of the source topics have reached the partitions; `None` until that is known.
    copied_ms: Option<i64>,
    /// For each partition, the time up to which its misplaced records have reached their own partitions.
    forwarded_ms: BTreeMap<u32, i64>,
    /// When the timers of a partition last waited for copies.
    awaited_ms: i64,
}

/// Without a source topic, none of its records is ever missing.
impl Default for CopyProgress {
    fn default() -> Self {
        Self::new(false)
    }
}

impl CopyProgress {
    pub(crate) fn new(has_source_topic: bool) -> Self {
        Self(Arc::new(Mutex::new(Progress {
            copied_ms: (!has_source_topic).then_some(i64::MAX),
            forwarded_ms: BTreeMap::new(),
            awaited_ms: 0,
        })))
    }

    pub(crate) fn copied_ms(&self) -> Option<i64> {
        self.0.lock().copied_ms
    }

    pub(crate) fn set_copied(&self, at_ms: i64) {
        self.0.lock().copied_ms = Some(at_ms);
    }

    pub(crate) fn forwarded_ms(&self, partition: u32) -> Option<i64> {
        self.0.lock().forwarded_ms.get(&partition).copied()
    }

    /// Each time comes with its partition.
    pub(crate) fn set_forwarded(&self, times: impl IntoIterator<Item = (u32, i64)>) {
        self.0.lock().forwarded_ms.extend(times);
    }

    pub(crate) fn awaited_ms(&self) -> i64 {
        self.0.lock().awaited_ms
    }

    pub(super) fn set_awaited(&self, now_ms: i64) {
        self.0.lock().awaited_ms = now_ms;
    }

    /// The time up to which all copies have reached their partitions; 0 until that is known.
    pub(super) fn complete_ms(&self, partitions: u32) -> i64 {
        let progress = self.0.lock();
        let forwarded = (0..partitions).map(|one| progress.forwarded_ms.get(&one).copied());
        forwarded.fold(progress.copied_ms, Option::min).unwrap_or(0)
    }
}

#[test]
fn copies_are_complete_as_far_as_the_slowest_way_has_come() {
    let progress = CopyProgress::new(true);
    progress.set_forwarded([(0, 50), (1, 70)]);
    assert_eq!(progress.complete_ms(2), 0);
    progress.set_copied(60);
    assert_eq!([2, 3].map(|count| progress.complete_ms(count)), [50, 0]);
    progress.set_forwarded([(0, 80)]);
    assert_eq!(progress.complete_ms(2), 60);
}
