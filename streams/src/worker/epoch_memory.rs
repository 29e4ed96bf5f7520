//! The memory of a worker's epochs.
//!
//! Only a backlog needs large epochs. Under a steady load, the worker lends most of its share to the committed rows, which
//! then move to RocksDB less often.

use crate::store::memory::{Loan, MemoryPool, Reservation};

pub(super) struct EpochMemory {
    /// The worker's part of the budget, in bytes.
    share: usize,
    /// The part of `share` that committed rows may still occupy.
    lent: usize,
    reservation: Reservation,
    loan: Option<Loan>,
}

impl EpochMemory {
    /// Takes `share` bytes of `epochs`, and lends to `rows`.
    pub(super) fn new(share: usize, epochs: &MemoryPool, rows: Option<&MemoryPool>) -> Self {
        Self {
            share,
            lent: 0,
            reservation: epochs.open(),
            loan: rows.map(Loan::to),
        }
    }

    /// Maximum size of an epoch at the moment, in bytes.
    pub(super) fn limit(&self) -> usize {
        self.share - self.lent
    }

    /// Sets the size of the epoch that is being filled. After a steady load, epochs stay small until the committed rows
    /// have returned the memory that was lent to them.
    pub(super) fn update(&mut self, bytes: usize, is_steady: bool) {
        if let Some(loan) = &mut self.loan {
            let offered = if is_steady { self.share / 3 * 2 } else { 0 };
            loan.set(offered);
            if is_steady || !loan.is_overdrawn() {
                self.lent = offered;
            }
        }
        self.reservation.set(bytes.saturating_add(self.lent));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn epochs_and_rows_never_get_the_same_memory() {
        let epochs = MemoryPool::of(900);
        let pool = MemoryPool::of(400);
        let mut memory = EpochMemory::new(900, &epochs, Some(&pool));
        let mut rows = pool.open();
        // The limits of an epoch and of the rows, and what a restore may take from the epochs.
        for (is_steady, row_bytes, expected) in [
            (false, 500, (900, 400, 800)),
            (true, 500, (300, 1_000, 200)),
            (false, 500, (300, 400, 200)),
            (false, 400, (900, 400, 800)),
            (true, 500, (300, 1_000, 200)),
        ] {
            rows.set(row_bytes);
            memory.update(100, is_steady);
            let limits = (memory.limit(), rows.limit(), epochs.available());
            assert_eq!(limits, expected, "{is_steady}, {row_bytes}");
        }
        drop(memory);
        assert_eq!((rows.limit(), epochs.available()), (400, 900));
    }
}
