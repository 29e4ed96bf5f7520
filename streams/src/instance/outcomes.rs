//! The outcomes of the last input records of a partition, for operators who wait for their commands.

use std::collections::VecDeque;

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use crate::task::{
    fates::Fates,
    processor::{Reason, Rejected},
};

/// Number of dead letters to remember for each partition.
const MAX_DEAD_LETTERS: usize = 1_000;

/// The outcome of an input record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecordOutcome {
    /// The processor accepted the record.
    Accepted,
    /// The record became a dead letter.
    Rejected(Rejected),
    /// This instance does not know the outcome: another instance has processed the record, or too many dead letters
    /// came after it.
    Unknown,
}

/// What has become of the last records of a partition.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct PartitionFates {
    /// Records whose schema cannot be used. Their producer loses all its records, so other records do not count here.
    pub unreadable: Fates,
    /// Reports with any fault.
    pub invalid: Fates,
    /// Records that need not be from an agent.
    pub foreign: Fates,
    /// See [`Self::anonymous`].
    anonymous: Fates,
}

impl PartitionFates {
    /// Takes an epoch with this number of `records`.
    pub fn add(&mut self, records: u64, rejected: &[(i64, Rejected)], now_ms: i64) {
        use Reason as R;
        for (_, why) in rejected {
            let fates = match why.reason {
                R::UnknownSchema | R::UnexpectedType | R::Unresolvable => {
                    self.unreadable.lost(&why.detail, now_ms);
                    &mut self.invalid
                }
                R::Malformed
                | R::KeyMismatch
                | R::FromTheFuture
                | R::TooLarge
                | R::ObjectTooLarge
                | R::EarlierRelease
                | R::Panicked => &mut self.invalid,
                R::WrongMagicByte | R::Truncated | R::InvalidObjectId | R::Refused => {
                    &mut self.foreign
                }
                // These are answers to an operator.
                R::UnknownVerdict | R::NothingToAcknowledge | R::VersionChanged => continue,
            };
            fates.lost(&why.detail, now_ms);
            let names_agent = matches!(
                why.reason,
                R::KeyMismatch | R::FromTheFuture | R::ObjectTooLarge
            );
            if !names_agent {
                self.anonymous.lost(&why.detail, now_ms);
            }
        }
        if records > rejected.len() as u64 {
            self.invalid.counted(now_ms);
            self.foreign.counted(now_ms);
        }
    }

    /// The lost records whose agent may be unknown, such as those that cannot be decoded.
    #[must_use]
    pub fn anonymous(&self) -> &Fates {
        &self.anonymous
    }
}

/// The last dead letters of a running task.
#[derive(Debug)]
pub(crate) struct RecentOutcomes(Mutex<Recent>);

#[derive(Debug)]
struct Recent {
    /// All dead letters from this input offset on are known.
    known_from: i64,
    rejected: VecDeque<(i64, Rejected)>,
    fates: PartitionFates,
}

impl RecentOutcomes {
    /// Creates an empty list for a task that starts at input offset `from`. The outcomes of earlier records are
    /// unknown.
    pub(crate) fn new(from: i64) -> Self {
        Self(Mutex::new(Recent {
            known_from: from,
            rejected: VecDeque::new(),
            fates: PartitionFates::default(),
        }))
    }

    /// Forgets all outcomes, because the log was cut, and has other records from offset `from` on.
    pub(crate) fn restart(&self, from: i64) {
        *self.0.lock() = Self::new(from).0.into_inner();
    }

    /// Adds the dead letters of a committed epoch.
    pub(crate) fn add(&self, rejected: &[(i64, Rejected)]) {
        if rejected.is_empty() {
            return;
        }
        let mut recent = self.0.lock();
        recent.rejected.extend(rejected.iter().cloned());
        while recent.rejected.len() > MAX_DEAD_LETTERS {
            if let Some((offset, _)) = recent.rejected.pop_front() {
                recent.known_from = offset + 1;
            }
        }
    }

    pub(crate) fn fates(&self) -> MappedMutexGuard<'_, PartitionFates> {
        MutexGuard::map(self.0.lock(), |recent| &mut recent.fates)
    }

    /// The outcome of the record at `offset`. The record must have been processed.
    pub(crate) fn of(&self, offset: i64) -> RecordOutcome {
        let recent = self.0.lock();
        if offset < recent.known_from {
            return RecordOutcome::Unknown;
        }
        let mut rejected = recent.rejected.iter();
        let found = rejected.find(|(at, _)| *at == offset);
        found.map_or(RecordOutcome::Accepted, |(_, why)| {
            RecordOutcome::Rejected(why.clone())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::processor::Reason;

    #[test]
    fn an_outcome_is_told_as_long_as_it_is_known() {
        let why = |offset: i64| Rejected::new(Reason::TooLarge, offset.to_string());
        let outcomes = RecentOutcomes::new(10);
        outcomes.add(&[(12, why(12))]);
        let told = [9, 10, 12, 13].map(|offset| outcomes.of(offset));
        let rejected = RecordOutcome::Rejected(why(12));
        assert_eq!(
            told,
            [
                RecordOutcome::Unknown,
                RecordOutcome::Accepted,
                rejected,
                RecordOutcome::Accepted
            ]
        );
        let many: Vec<_> = (100..100 + MAX_DEAD_LETTERS as i64)
            .map(|at| (at, why(at)))
            .collect();
        outcomes.add(&many);
        assert_eq!(outcomes.of(12), RecordOutcome::Unknown, "forgotten");
        assert_eq!(outcomes.of(13), RecordOutcome::Accepted);
        assert_eq!(outcomes.of(100), RecordOutcome::Rejected(why(100)));
    }
}
