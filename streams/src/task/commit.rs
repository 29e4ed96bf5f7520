//! How a task closes an epoch, and what it does when the commit has succeeded or failed.

use std::sync::Arc;

use super::{
    EpochSize, Task, clock_row,
    epoch::{Outputs, TaskEpoch},
    hooks::TaskProcessor,
    load_row, replay,
};
use crate::store::{ClassChange, keys::PROCESSOR, rows::Rows};

/// How far the epochs of a task have come. One epoch is being filled, while the previous one may still wait for its
/// commit.
#[derive(Default)]
pub(super) struct Epochs {
    /// Set if the epoch that is being filled has moved the input offset.
    pub(super) next_offset: Option<i64>,
    /// The number of its input records.
    pub(super) records: u64,
    /// The epoch that waits for its commit.
    pub(super) staged: Option<Arc<TaskEpoch>>,
    pub(super) committed_offset: i64,
    /// Outputs of the last committed epoch. The committer keeps them too, in case it must publish them again. Their
    /// memory is reused after the next commit.
    last_outputs: Arc<Outputs>,
    /// Empty containers whose memory is reused.
    spare_rows: Rows,
    spare_outputs: Outputs,
}

impl Epochs {
    pub(super) fn new(committed_offset: i64) -> Self {
        Self {
            committed_offset,
            ..Self::default()
        }
    }
}

impl<P: TaskProcessor> Task<P> {
    /// The size of the epoch that is being filled.
    #[must_use]
    pub fn pending(&self) -> EpochSize {
        let rows = self.objects.pending_bytes()
            + self.stores.pending_bytes()
            + self.timers.changed_bytes();
        EpochSize {
            records: self.epochs.records,
            bytes: (self.outputs.pending_bytes() + rows) as u64,
        }
    }

    /// The number of outputs in the current epoch.
    pub fn output_count(&self) -> usize {
        self.outputs.len()
    }

    /// Closes the current epoch and returns it for the commit; `None` if it is empty. The previous epoch must be
    /// committed.
    pub fn close_epoch(&mut self) -> Option<Arc<TaskEpoch>> {
        self.mark_outputs();
        let (rows, class_changes) = self.take_epoch_rows();
        self.outputs.trim();
        if rows.is_empty() && self.outputs.is_empty() && self.epochs.next_offset.is_none() {
            // There is nothing to commit. Changed timers stay in memory and belong to the next epoch. The buffers for
            // outputs are freed, because an idle task does not need them.
            self.epochs.spare_outputs = Outputs::default();
            self.epochs.last_outputs = Arc::default();
            return None;
        }
        let spare_outputs = std::mem::take(&mut self.epochs.spare_outputs);
        let epoch = Arc::new(TaskEpoch {
            partition: self.partition,
            store: Arc::downgrade(&self.store),
            rows: Arc::new(rows),
            timers: self.timers.close_epoch(),
            outputs: std::mem::replace(&mut self.outputs, spare_outputs).into(),
            next_offset: self.epochs.next_offset.take(),
            records: std::mem::take(&mut self.epochs.records),
            digest: self.digests.rows,
            class_changes,
        });
        self.stage(Some(Arc::clone(&epoch)));
        Some(epoch)
    }

    /// Encodes all that the epoch has changed as rows for the changelog and the store. Also returns the objects whose class
    /// has changed. Rows must be sorted by key, which gives the order: objects, named stores, the processor's row, the
    /// clock, the input offsets, and the digest.
    fn take_epoch_rows(&mut self) -> (Rows, Vec<ClassChange>) {
        let mut rows = std::mem::take(&mut self.epochs.spare_rows);
        let class_changes = self.objects.close_epoch(&mut self.digests.rows, &mut rows);
        self.stores.close_epoch(&mut self.digests.rows, &mut rows);
        self.undo.end_wait();
        self.digests.count(rows.len());
        self.forget_before(self.settled_ms().saturating_sub(1));
        let outputs = match self.time.replay {
            Some(_) => &mut Outputs::default(),
            None => &mut self.outputs,
        };
        if let Some(row) = self.processor.save_row(outputs, self.wall.now_ms) {
            rows.push(&[PROCESSOR], Some(&row.bytes));
            self.time.processor_digest = clock_row::processor_digest(Some(&row.bytes));
        }
        if !rows.is_empty() || !self.outputs.is_empty() || self.epochs.next_offset.is_some() {
            self.save_clock(&mut rows);
        }
        self.positions
            .close_epoch(self.epochs.next_offset, &mut rows);
        self.digests.add_to(&mut rows, self.wall.now_ms);
        rows.trim();
        (rows, class_changes)
    }

    /// Call this when the closed epoch is committed and written to the store.
    pub fn committed(&mut self) {
        let staged = self.epochs.staged.take();
        self.stage(None);
        let Some(epoch) = staged else { return };
        self.epochs.committed_offset = epoch.next_offset.unwrap_or(self.epochs.committed_offset);
        self.positions.committed();
        let settled_ms = self.time.settled_ms.min(self.time.clock.now_ms);
        self.undo
            .committed(self.epochs.committed_offset, settled_ms);
        self.digests.committed = epoch.digest;
        let before = std::mem::replace(&mut self.epochs.last_outputs, Arc::clone(&epoch.outputs));
        // If the committer still holds the outputs, their memory cannot be reused, and the next epoch allocates its
        // own.
        self.epochs.spare_outputs = Arc::into_inner(before)
            .map(Outputs::emptied)
            .unwrap_or_default();
        let rows = Arc::into_inner(epoch).and_then(|epoch| Arc::into_inner(epoch.rows));
        self.epochs.spare_rows = rows.map(Rows::emptied).unwrap_or_default();
    }

    /// Discards everything that is not committed. The input must be read again from [`Self::committed_offset`].
    pub fn abandon(&mut self) {
        self.objects.abandon();
        self.stores.abandon();
        self.reconciled = replay::Cursor::default();
        self.undo.abandoned();
        self.timers.abandon();
        self.outputs = Outputs::default();
        self.epochs.next_offset = None;
        self.positions.abandon();
        self.epochs.records = 0;
        self.epochs.staged = None;
        self.digests.rows = self.digests.committed;
        self.digests.since_last = None;
        self.last_schema = None;
        let loaded = load_row(&mut self.processor, &self.store).and_then(|()| self.load_clock());
        self.load_error = loaded.err();
    }

    fn stage(&mut self, epoch: Option<Arc<TaskEpoch>>) {
        self.objects.stage(epoch.clone());
        self.stores.stage(epoch.clone());
        self.timers.stage(epoch.clone());
        self.epochs.staged = epoch;
    }
}
