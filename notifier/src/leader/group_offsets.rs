//! Decides when the offsets of the consumer group are committed. They are only for lag monitoring.

use std::time::{Duration, Instant};

use common::kafka::reader::Positions;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Unchanged offsets are committed again after this time, because a commit can fail or expire.
const REPEAT_INTERVAL: Duration = Duration::from_secs(30);

pub(super) struct OffsetCommits {
    checked_at: Instant,
    committed_at: Instant,
    committed: Positions,
}

impl OffsetCommits {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            checked_at: now,
            committed_at: now,
            committed: Positions::new(),
        }
    }

    /// If this returns `true`, the caller must commit the offsets.
    pub(super) fn is_due(&mut self, now: Instant, offsets: impl FnOnce() -> Positions) -> bool {
        if now < self.checked_at + CHECK_INTERVAL {
            return false;
        }
        self.checked_at = now;
        let offsets = offsets();
        let is_due = offsets != self.committed || now >= self.committed_at + REPEAT_INTERVAL;
        if is_due {
            self.committed = offsets;
            self.committed_at = now;
        }
        is_due
    }
}

#[test]
fn unchanged_offsets_are_committed_rarely() {
    let start = Instant::now();
    let mut commits = OffsetCommits::new(start);
    let due = (0..80_u32).filter(|second| {
        let offsets = Positions::from([(0, i64::from(*second).min(7))]);
        commits.is_due(start + Duration::from_secs((*second).into()), || offsets)
    });
    assert_eq!(Vec::from_iter(due), [5, 10, 40, 70]);
}
