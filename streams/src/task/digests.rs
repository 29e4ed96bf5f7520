//! Decides when a task writes a digest to its changelog.

use crate::store::{
    digest::{self, Digest},
    rows::Rows,
};

#[derive(Default)]
pub(super) struct Digests {
    /// Digest of all rows, including those of the last closed epoch.
    pub(super) rows: u64,
    pub(super) committed: u64,
    /// Rows written since the last digest; `None` before the first digest and after [`Task::abandon`](super::Task::abandon).
    pub(super) since_last: Option<u64>,
    /// Were rows written after the last digest?
    pub(super) stale: bool,
    pub(super) last_ms: i64,
}

impl Digests {
    /// Counts the rows of an epoch.
    pub(super) fn count(&mut self, rows: usize) {
        self.stale |= rows > 0;
        if let Some(since_last) = &mut self.since_last {
            *since_last += rows as u64;
        }
    }

    /// Adds a digest to the rows of an epoch, if one is due.
    pub(super) fn add_to(&mut self, rows: &mut Rows, now_ms: i64) {
        if !self.stale || now_ms.saturating_sub(self.last_ms) < digest::INTERVAL_MS {
            return;
        }
        let since_last = self.since_last.replace(0);
        let digest = Digest {
            rows: self.rows,
            since_last,
        };
        rows.extend([digest.row()]);
        self.stale = false;
        self.last_ms = now_ms;
    }
}
