//! How large an epoch is, so that a worker can decide when to commit it.

/// The size of an epoch that is being filled.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EpochSize {
    /// Number of input records.
    pub records: u64,
    /// Estimated size of the resulting rows and outputs, in bytes.
    pub bytes: u64,
}

impl EpochSize {
    /// Are both numbers below those of `limit`?
    #[must_use]
    pub fn is_within(self, limit: Self) -> bool {
        self.records < limit.records && self.bytes < limit.bytes
    }
}

impl std::iter::Sum for EpochSize {
    fn sum<I: Iterator<Item = Self>>(loads: I) -> Self {
        loads.fold(Self::default(), |sum, load| Self {
            records: sum.records + load.records,
            bytes: sum.bytes + load.bytes,
        })
    }
}
