//! A task as its worker sees it.

use std::{
    collections::VecDeque,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
    Lag,
    output_check::PartitionCheck,
    schedule::{CommitScope, CommitWaiters},
    time::PartitionTime,
    waiting::WaitingRecord,
};
use crate::task::{Task, epoch::TaskEpoch, hooks::TaskProcessor};

/// A task with this many uncommitted records commits at once. After larger commits, its standbys would count as behind.
const MAX_DEFERRED_RECORDS: u64 = 5_000;
/// After a crash or an abort, the consumer group may lack the last offset. If no record brings a new one within this time,
/// it is sent again.
pub(super) const REPEAT_OFFSET_AFTER: Duration = Duration::from_secs(3);

/// A task, and how far its partition has been read.
pub(super) struct RunningTask<P: TaskProcessor> {
    pub(super) partition: u32,
    pub(super) task: Task<P>,
    /// The first bytes of the last value, if they were a frame and no header named a schema.
    pub(super) last_frame: Option<[u8; common::avro::wire::HEADER_LEN]>,
    /// Records that wait for a schema or for timers, and all records read after them.
    pub(super) waiting: VecDeque<WaitingRecord>,
    /// When the first record of `waiting` began to wait.
    pub(super) waiting_since: Option<Instant>,
    /// Whether fetching is paused because too many records wait for a schema. It continues when all of them are
    /// processed.
    pub(super) waits_for_schema: bool,
    /// Is fetching paused?
    pub(super) paused: bool,
    /// The next offset to read, and since when no record has arrived. The time starts again when fetching is paused or
    /// resumed. `None` before the first record.
    pub(super) read: Option<(i64, Instant)>,
    /// How often timers were left over in this epoch, because too many were due at once.
    pub(super) timer_backlogs: usize,
    /// When the task was opened; `None` once it [has started](Self::is_started).
    pub(super) starting_since: Option<Instant>,
    /// The task does not start before this time, unless its outputs are checked earlier.
    pub(super) blocked_until: Option<Instant>,
    /// `None` if the outputs of the processor cannot be compared.
    pub(super) check: Option<PartitionCheck>,
    /// Number of records in the epochs that the task has closed since it was opened.
    closed_records: u64,
    /// When to send the committed offset to the consumer group; `None` if the group has it.
    pub(super) offset_due: Option<Instant>,
    /// The offsets after the last record that hold only the ends of transactions, or aborted records.
    pub(super) markers: Range<i64>,
    pub(super) time: PartitionTime,
    pub(super) lag: Lag,
}

impl<P: TaskProcessor> RunningTask<P> {
    /// A task that has read nothing yet.
    pub(super) fn new(partition: u32, task: Task<P>) -> Self {
        Self {
            partition,
            time: PartitionTime::new(task.time().clock.now_ms),
            task,
            last_frame: None,
            waiting: VecDeque::new(),
            waiting_since: None,
            waits_for_schema: false,
            paused: false,
            read: None,
            timer_backlogs: 0,
            starting_since: Some(Instant::now()),
            blocked_until: None,
            check: None,
            closed_records: 0,
            offset_due: Some(Instant::now() + REPEAT_OFFSET_AFTER),
            markers: 0..0,
            lag: Lag::of(partition),
        }
    }

    /// The offset of the next record to read.
    pub(super) fn next_offset(&self) -> i64 {
        let read = self.read.map(|(next, _)| next);
        read.unwrap_or_else(|| self.task.committed_offset())
    }

    /// Notes the position of the consumer. If it has passed markers, the consumer group gets it, or Kafka's tools would
    /// show them as lag. The stored offset stays just after the last record, where its bookmark is checked.
    pub(super) fn set_position(&mut self, position: i64, now: Instant) {
        let markers = self.next_offset()..position;
        if !markers.is_empty() && markers != self.markers {
            self.markers = markers;
            self.offset_due = Some(now);
        }
    }

    /// Does the task have outputs, many uncommitted records, or a request that waits for its commit?
    pub(super) fn is_urgent(&self, waiters: &CommitWaiters) -> bool {
        let records = self.task.pending().records;
        self.task.output_count() > 0
            || records >= MAX_DEFERRED_RECORDS
            || records > 0 && waiters.has(self.partition)
    }

    /// Does the epoch have the task's first records? They have already waited for the takeover.
    pub(super) fn has_first_records(&self) -> bool {
        self.closed_records == 0 && self.task.pending().records > 0
    }

    /// Closes the task's epoch; `None` if it is empty. An offset is repeated only if it `is_confirmed` by the input topic.
    pub(super) fn close_epoch(
        &mut self,
        scope: CommitScope,
        is_confirmed: bool,
        now: Instant,
    ) -> Option<Arc<TaskEpoch>> {
        if is_confirmed && self.offset_due.is_some_and(|at| at <= now) {
            self.task.repeat_offset();
        }
        self.timer_backlogs = 0;
        self.closed_records += self.task.pending().records;
        self.time.close_epoch(&self.task);
        let epoch = self.task.close_epoch()?;
        if epoch.next_offset.is_some() {
            self.offset_due = (scope == CommitScope::Urgent).then_some(now);
        }
        Some(epoch)
    }
}
