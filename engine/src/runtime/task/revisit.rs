//! Reads all rows of a task, a few at a time, to find the values that its processor wants to [revisit](Processor::revisits).

use crate::runtime::{
    store::{OBJECT, Store, StoreError},
    task::processor::Processor,
};

/// The position of a scan.
pub(super) struct RevisitScan {
    /// The keys whose latest values were not in the store when the scan began. They come first.
    uncommitted: Vec<Vec<u8>>,
    next_row: Vec<u8>,
    /// Is this the first of two passes, which looks at [urgent](Processor::is_urgent) rows only?
    only_urgent: bool,
    /// The time of the task at the beginning, in ms since 1970.
    pub(super) began_ms: i64,
}

impl RevisitScan {
    /// The scan after a start, if the processor needs one.
    pub(super) fn at_start(processor: &impl Processor, now_ms: i64) -> Option<Self> {
        processor.revisits().then(|| Self::new(false, now_ms))
    }

    /// A scan in two passes. Reading a row costs much less than changing it, so the urgent ones are done much sooner.
    pub(super) fn urgent_first(uncommitted: Vec<Vec<u8>>, now_ms: i64) -> Self {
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
    pub(super) fn step(
        mut self,
        store: &Store,
        processor: &impl Processor,
        now_ms: i64,
        limit: usize,
    ) -> Result<(Vec<Vec<u8>>, Option<Self>), StoreError> {
        if !self.uncommitted.is_empty() {
            let left = self.uncommitted.len().saturating_sub(limit);
            return Ok((self.uncommitted.split_off(left), Some(self)));
        }
        let only_urgent = self.only_urgent;
        let (mut keys, mut rows) = (Vec::new(), 0);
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
