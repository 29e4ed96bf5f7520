//! Reads all rows of a task, a few at a time, to find the values that its processor wants to [revisit](TaskProcessor::revisits).

use super::{
    Task,
    clock_row::Discontinuity,
    hooks::TaskProcessor,
    processor::{Failure, TaskRequest},
};
use crate::store::{OBJECT, Store, StoreError};

/// The position of a scan.
pub(super) struct Sweep {
    /// The keys whose latest values were not in the store when the scan began. They come first.
    uncommitted: Vec<Vec<u8>>,
    next_row: Vec<u8>,
    /// Is this the first of two passes, which looks at [urgent](TaskProcessor::is_urgent) rows only?
    only_urgent: bool,
    /// The time of the task at the beginning, in ms since 1970.
    began_ms: i64,
}

impl Sweep {
    /// The scan after a start, if the processor needs one.
    pub(super) fn at_start(processor: &impl TaskProcessor, now_ms: i64) -> Option<Self> {
        processor.revisits().then(|| Self::new(false, now_ms))
    }

    /// A scan in two passes. Reading a row costs much less than changing it, so a first pass that changes only the
    /// urgent rows finishes them much sooner.
    fn urgent_first(uncommitted: Vec<Vec<u8>>, now_ms: i64) -> Self {
        Self {
            uncommitted,
            ..Self::new(true, now_ms)
        }
    }

    fn new(only_urgent: bool, began_ms: i64) -> Self {
        Self {
            uncommitted: Vec::new(),
            next_row: vec![OBJECT],
            only_urgent,
            began_ms,
        }
    }

    /// Reads up to `limit` rows. Returns the keys to revisit, and the rest of the scan unless it is complete.
    fn step(
        mut self,
        store: &Store,
        processor: &impl TaskProcessor,
        now_ms: i64,
        limit: usize,
    ) -> Result<(Vec<Vec<u8>>, Option<Self>), StoreError> {
        if !self.uncommitted.is_empty() {
            let left = self.uncommitted.len().saturating_sub(limit);
            return Ok((self.uncommitted.split_off(left), Some(self)));
        }
        let only_urgent = self.only_urgent;
        let mut keys = Vec::new();
        let mut rows = 0;
        let mut rest = only_urgent.then(|| Self::new(false, self.began_ms));
        store.scan(&self.next_row, |key, row| {
            rows += 1;
            if rows > limit {
                rest = Some(Self {
                    next_row: key.to_vec(),
                    ..Self::new(only_urgent, self.began_ms)
                });
            } else if (!only_urgent || processor.is_urgent(row))
                && (processor.needs_revisit(row, now_ms)
                    || processor.lacks_change(&key[1..], row, now_ms))
            {
                keys.push(key[1..].to_vec());
            }
            rows <= limit
        })?;
        Ok((keys, rest))
    }
}

impl<P: TaskProcessor> Task<P> {
    pub(super) fn begin_sweep(&mut self) {
        let uncommitted = self.objects.uncommitted_keys();
        self.sweep = Some(Sweep::urgent_first(uncommitted, self.time.clock.now_ms));
    }

    /// Offers the next `rows` rows to the processor; see [`TaskProcessor::revisits`].
    pub(super) fn sweep_some(&mut self, now_ms: i64, rows: usize) -> Result<(), Failure> {
        // A row shows whether a change affects it only after its earlier timers have fired.
        let Some(scan) = self
            .sweep
            .take_if(|scan| !self.timers.is_due(scan.began_ms.min(now_ms)))
        else {
            return Ok(());
        };
        let (keys, rest) = scan.step(&self.store, &self.processor, now_ms, rows)?;
        self.sweep = rest;
        for key in &keys {
            let request = self.with_context(now_ms, None, |processor, context| {
                processor.revisit(key, context)
            })?;
            if request == Some(TaskRequest::NoteNewRules) {
                self.time.note(Discontinuity::RulesChanged);
            }
        }
        if self.sweep.is_none() {
            self.time.new_rules_ms = None;
            self.processor.set_new_rules(None);
            self.processor.revisited();
            if self.processor.pending_change_ms().is_some() {
                self.begin_sweep();
            }
        }
        Ok(())
    }
}
