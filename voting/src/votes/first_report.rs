//! Which agent saw trouble first. An object keeps only the latest report of each agent, so by the time that a quorum is
//! reached, the first report of trouble may have been replaced.

use common::schema::VoteValue;
use streams::store::hash_index::to_u32;

/// The report with which the trouble began.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FirstAlarmReport {
    /// When the agent made the observation, in ms since 1970.
    pub(crate) at_ms: i64,
    /// The position of the agent's vote in the object.
    pub(crate) vote: u32,
}

/// The fresh votes of an object that are not normal. The first of them is forgotten when there are none left.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AlarmVotes {
    votes: u32,
    /// The fields of [`FirstAlarmReport`]. An `Option` would make each object 16 bytes larger.
    first_vote: u32,
    first_ms: i64,
    pub(crate) threshold: TroubleThreshold,
}

/// See [`Scenario::trouble_from`](crate::scenario::Scenario::trouble_from). NaN stands for `None`, which would make each object
/// larger.
#[derive(Debug, Clone, Copy)]
pub struct TroubleThreshold(f64);

impl TroubleThreshold {
    /// `from` is the lowest number that reports a problem; `None` if there is none.
    #[inline(always)]
    pub fn new(from: Option<f64>) -> Self {
        Self(from.unwrap_or(f64::NAN))
    }

    #[inline(always)]
    pub(crate) fn is_set(self) -> bool {
        !self.0.is_nan()
    }

    #[inline(always)]
    pub(crate) fn is_reached_by(self, vote: impl VoteValue) -> bool {
        match vote.number() {
            Some(number) if self.is_set() => number >= self.0,
            _ => !vote.is_normal(),
        }
    }
}

impl PartialEq for TroubleThreshold {
    fn eq(&self, other: &Self) -> bool {
        self.0.to_bits() == other.0.to_bits()
    }
}

/// The value of [`AlarmVotes::first_vote`] while there is no first report.
const NONE: u32 = u32::MAX;

impl Default for AlarmVotes {
    fn default() -> Self {
        Self {
            votes: 0,
            first_vote: NONE,
            first_ms: 0,
            threshold: TroubleThreshold::new(None),
        }
    }
}

impl AlarmVotes {
    /// Counts the `fresh` votes again, with another threshold.
    pub(crate) fn recount(
        &mut self,
        threshold: TroubleThreshold,
        fresh: impl Iterator<Item = impl VoteValue>,
    ) {
        self.threshold = threshold;
        self.votes = 0;
        fresh.for_each(|vote| self.add(vote));
    }

    /// Counts a fresh vote.
    #[inline]
    pub(crate) fn add(&mut self, vote: impl VoteValue) {
        self.votes += u32::from(self.threshold.is_reached_by(vote));
    }

    /// Removes a vote that was counted.
    #[inline]
    pub(crate) fn subtract(&mut self, vote: impl VoteValue) {
        if self.threshold.is_reached_by(vote) {
            self.votes -= 1;
            if self.votes == 0 {
                self.forget();
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.votes == 0
    }

    /// Call this when the vote of a new agent is inserted at `position`.
    pub(crate) fn make_room(&mut self, position: usize) {
        if self.first_vote != NONE && to_u32(position) <= self.first_vote {
            self.first_vote += 1;
        }
    }

    /// Call this when the votes at these sorted positions were removed. The first one must not be among them.
    pub(crate) fn close_gaps(&mut self, removed: &[usize]) {
        if self.first_vote != NONE {
            self.first_vote -= to_u32(removed.partition_point(|at| to_u32(*at) < self.first_vote));
        }
    }

    /// Notes a report of trouble, unless an earlier one is known.
    #[inline]
    pub(crate) fn begin(&mut self, first: FirstAlarmReport) {
        if self.first_vote == NONE || first.at_ms < self.first_ms {
            self.first_vote = first.vote;
            self.first_ms = first.at_ms;
        }
    }

    #[inline]
    pub(crate) fn first(&self) -> Option<FirstAlarmReport> {
        (self.first_vote != NONE).then_some(FirstAlarmReport {
            at_ms: self.first_ms,
            vote: self.first_vote,
        })
    }

    pub(crate) fn forget(&mut self) {
        self.first_vote = NONE;
    }
}
