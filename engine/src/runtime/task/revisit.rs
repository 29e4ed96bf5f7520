//! Reads all rows of a task, a few at a time, to find the values that its processor wants to [revisit](Processor::revisits).

use crate::runtime::{
    store::{OBJECT, Store, StoreError},
    task::processor::Processor,
};

/// Maximum number of rows that one step reads, so that records are not delayed.
const ROWS_AT_ONCE: usize = 500;

/// The position of a scan.
pub(super) struct RevisitScan {
    next_row: Vec<u8>,
    /// Is this the first of two passes, which looks at [urgent](Processor::is_urgent) rows only?
    only_urgent: bool,
}

impl RevisitScan {
    /// The scan after a start, if the processor needs one.
    pub(super) fn at_start(processor: &impl Processor) -> Option<Self> {
        processor.revisits().then(|| Self::new(false))
    }

    /// A scan in two passes. Reading a row costs much less than changing it, so the urgent ones are done much sooner.
    pub(super) fn urgent_first() -> Self {
        Self::new(true)
    }

    fn new(only_urgent: bool) -> Self {
        Self {
            next_row: vec![OBJECT],
            only_urgent,
        }
    }

    /// Reads the next rows. Returns the keys to revisit, and the rest of the scan unless it is complete.
    pub(super) fn step(
        self,
        store: &Store,
        processor: &impl Processor,
        now_ms: i64,
    ) -> Result<(Vec<Vec<u8>>, Option<Self>), StoreError> {
        let only_urgent = self.only_urgent;
        let (mut keys, mut rows) = (Vec::new(), 0);
        let mut rest = only_urgent.then(|| Self::new(false));
        store.scan(&self.next_row, |key, row| {
            rows += 1;
            if rows > ROWS_AT_ONCE {
                rest = Some(Self {
                    next_row: key.to_vec(),
                    only_urgent,
                });
            } else if (!only_urgent || processor.is_urgent(row))
                && processor.needs_revisit(row, now_ms)
            {
                keys.push(key[1..].to_vec());
            }
            rows <= ROWS_AT_ONCE
        })?;
        Ok((keys, rest))
    }
}
