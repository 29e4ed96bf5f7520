//! How far the records that must be copied or forwarded have come. Times are in ms since 1970, by the instance's clock.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use parking_lot::Mutex;

/// What the workers of an instance, the copier and other instances have said. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct CopyProgress(Arc<Mutex<Progress>>);

/// How far the source topics were copied.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SourceProgress {
    /// The time up to which their records have reached the partitions; `None` until that is known.
    pub copied_ms: Option<i64>,
    /// Set if `copied_ms` leaves out a partition, whose records are missing since this time.
    pub missing_since_ms: Option<i64>,
    /// Set while the copier waits for an ordinary transaction: from the start of the wait to the end of its limit.
    pub tolerated_wait: Option<Range<i64>>,
}

impl SourceProgress {
    /// How far the copying must have come to count as current. That is `now_ms`, or else the start of a tolerated wait.
    pub(crate) fn expected_until_ms(&self, now_ms: i64) -> i64 {
        let wait = self.tolerated_wait.as_ref();
        wait.filter(|wait| wait.contains(&now_ms))
            .map_or(now_ms, |wait| wait.start)
    }
}

#[derive(Debug)]
struct Progress {
    sources: SourceProgress,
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
            sources: SourceProgress {
                copied_ms: (!has_source_topic).then_some(i64::MAX),
                ..SourceProgress::default()
            },
            forwarded_ms: BTreeMap::new(),
            awaited_ms: 0,
        })))
    }

    pub(crate) fn sources(&self) -> SourceProgress {
        self.0.lock().sources.clone()
    }

    pub(crate) fn set_sources(&self, sources: SourceProgress) {
        self.0.lock().sources = sources;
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

    /// What a tick says about the copies for this number of `partitions`.
    pub(super) fn announcement(&self, partitions: u32) -> CopyAnnouncement {
        let progress = self.0.lock();
        let forwarded = (0..partitions).map(|one| progress.forwarded_ms.get(&one).copied());
        CopyAnnouncement {
            complete_ms: forwarded
                .fold(progress.sources.copied_ms, Option::min)
                .unwrap_or(0),
            missing_since_ms: progress.sources.missing_since_ms,
        }
    }
}

/// See [`Tick`](crate::task::clock::Tick).
#[derive(Debug, Clone, Copy)]
pub(super) struct CopyAnnouncement {
    /// The time up to which all copies have reached their partitions; 0 until that is known.
    pub(super) complete_ms: i64,
    pub(super) missing_since_ms: Option<i64>,
}

#[test]
fn copies_are_complete_as_far_as_the_slowest_way_has_come() {
    let progress = CopyProgress::new(true);
    progress.set_forwarded([(0, 50), (1, 70)]);
    let complete_ms = |count| progress.announcement(count).complete_ms;
    assert_eq!(complete_ms(2), 0);
    progress.set_sources(SourceProgress {
        copied_ms: Some(60),
        ..SourceProgress::default()
    });
    assert_eq!([2, 3].map(complete_ms), [50, 0]);
    progress.set_forwarded([(0, 80)]);
    assert_eq!(complete_ms(2), 60);
}
