//! Learns the pace at which an agent renews a status. This code is pure, and times are in ms since 1970.

use serde::{Deserialize, Serialize};

/// A steady status is overdue after this many intervals.
const MISSED_REPEATS: i64 = 3;
/// Shorter gaps count as this one, in s, so that no status is overdue within a minute.
const MIN_INTERVAL_S: i64 = 20;
/// An agent with longer gaps is not steady; in s.
pub(crate) const MAX_INTERVAL_S: i64 = 3_600;
/// A steady agent stays so after a gap of this length, in s. A failing probe or a shipper's batch can take that long.
const TOLERATED_GAP_S: i64 = 300;
/// An interval that is longer than the gaps shrinks by a second in each period of this length, in ms.
const SHRINKS_EVERY_MS: i64 = 10_000;
/// A status is steady after this many steps, which takes a minute and at least three repeats.
const STEADY_STEPS: i64 = 15;
const MAX_STEPS_AT_ONCE: i64 = 5;
const STEP_MS: i64 = 4_000;
/// The flag for a pace that only problem reports have taught.
const OF_PROBLEMS: i64 = 1 << 16;
const DELAY_SHIFT: u32 = 17;

/// Rows and exports contain this number. From the lowest bit on, it has:
///
/// | bits | content |
/// |---|---|
/// | 4 | the steps |
/// | 12 | the seconds by which the interval exceeds [`MIN_INTERVAL_S`] |
/// | 1 | [`OF_PROBLEMS`] |
/// | 31 | if the status is steady, the whole seconds between its own time and its arrival |
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pace(pub(super) i64);

/// What a pace is learned from. Stored rows contain this type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Status {
    pub(crate) observed_at_ms: i64,
    pub(crate) is_problem: bool,
}

impl Pace {
    /// Nothing is known, so the report counts for the freshness.
    pub(crate) const NONE: Self = Self(0);

    fn new(interval_s: i64, steps: i64) -> Self {
        Self((interval_s - MIN_INTERVAL_S) << 4 | steps.min(STEADY_STEPS))
    }

    fn steady(interval_s: i64, is_of_problems: bool, delay_ms: i64) -> Self {
        let delay_s = (delay_ms / 1_000).clamp(0, i32::MAX.into());
        let flag = if is_of_problems { OF_PROBLEMS } else { 0 };
        Self(Self::new(interval_s, STEADY_STEPS).0 | flag | delay_s << DELAY_SHIFT)
    }

    #[inline(always)]
    fn interval_s(self) -> i64 {
        (self.0 >> 4 & 0xfff) + MIN_INTERVAL_S
    }

    #[inline(always)]
    fn steps(self) -> i64 {
        self.0 & STEADY_STEPS
    }

    fn is_of_problems(self) -> bool {
        self.0 & OF_PROBLEMS != 0
    }

    #[inline(always)]
    pub(crate) fn is_none(&self) -> bool {
        *self == Self::NONE
    }

    /// How long after its own time a steady status has arrived, in ms.
    #[inline(always)]
    pub(crate) fn delay_ms(self) -> i64 {
        (self.0 >> DELAY_SHIFT & i64::from(i32::MAX)) * 1_000
    }

    /// How long after its arrival the status is overdue, in ms. `None` unless it is steady.
    #[inline(always)]
    pub(crate) fn max_absence_ms(self) -> Option<i64> {
        (self.steps() == STEADY_STEPS).then(|| MISSED_REPEATS * self.interval_s() * 1_000)
    }

    /// The interval of an agent that reports even while all is well, in ms. Only the absence of such an agent is a fault.
    pub(crate) fn probing_interval_ms(self) -> Option<i64> {
        (self.steps() == STEADY_STEPS && !self.is_of_problems()).then(|| self.interval_s() * 1_000)
    }

    /// The part that fits into two bytes, which is all that release 0.10 reads.
    pub(crate) fn short(self) -> Self {
        match self.is_of_problems() {
            true => Self::NONE,
            false => Self(self.0 & 0xffff),
        }
    }

    /// Does a report leave the pace as it is, if it has the same vote as the one from `old_ms`? This is only a shortcut for
    /// [`Self::after`].
    #[inline(always)]
    pub(crate) fn is_confirmed_by(self, old_ms: i64, new_ms: i64, arrived_ms: i64) -> bool {
        if self.is_none() {
            return new_ms / STEP_MS == old_ms / STEP_MS;
        }
        self.0 & !OF_PROBLEMS == STEADY_STEPS
            && new_ms.max(arrived_ms).wrapping_sub(old_ms) <= MIN_INTERVAL_S * 1_000
            && arrived_ms.wrapping_sub(new_ms) < 1_000
    }

    /// The pace after `new` has arrived, and replaced `old`.
    pub(crate) fn after(self, old: Status, new: Status, arrived_ms: i64) -> Self {
        let delay_ms = arrived_ms.saturating_sub(new.observed_at_ms);
        if let Some(interval_s) = self.next_interval_s(old, new, arrived_ms) {
            return Self::steady(interval_s, self.is_of_problems(), delay_ms);
        }
        match self.learn(old, new) {
            pace if pace.steps() < STEADY_STEPS => pace,
            pace => Self::steady(pace.interval_s(), new.is_problem, delay_ms),
        }
    }

    /// The interval of an agent that was steady, and stays so.
    fn next_interval_s(self, old: Status, new: Status, arrived_ms: i64) -> Option<i64> {
        // An agent that has repeated only its problem may rightly say nothing after the recovery.
        if self.steps() < STEADY_STEPS || self.is_of_problems() && !new.is_problem {
            return None;
        }
        let old_arrival_ms = old.observed_at_ms.saturating_add(self.delay_ms());
        let gap_s =
            gap_s(old.observed_at_ms, new.observed_at_ms)?.max(gap_s(old_arrival_ms, arrived_ms)?);
        let shrunk_s = (arrived_ms / SHRINKS_EVERY_MS - old_arrival_ms / SHRINKS_EVERY_MS).max(0);
        (gap_s <= TOLERATED_GAP_S.max(MISSED_REPEATS * self.interval_s()))
            .then(|| gap_s.max(self.interval_s() - shrunk_s))
    }

    /// Counts regular repeats. An agent that reports only changes makes none.
    fn learn(self, old: Status, new: Status) -> Self {
        let gap_s = gap_s(old.observed_at_ms, new.observed_at_ms);
        let Some(gap_s) = gap_s.filter(|_| old.is_problem == new.is_problem) else {
            return Self::NONE;
        };
        let steps = new.observed_at_ms / STEP_MS - old.observed_at_ms / STEP_MS;
        let steps = steps.clamp(0, MAX_STEPS_AT_ONCE);
        let known_s = self.interval_s();
        if self.steps() < STEADY_STEPS && (gap_s - known_s).abs() <= known_s / 4 {
            Self::new(known_s.max(gap_s), self.steps() + steps)
        } else {
            Self::new(gap_s, steps)
        }
    }
}

/// The time between two reports, rounded up; `None` if it is too long for a pace.
fn gap_s(old_ms: i64, new_ms: i64) -> Option<i64> {
    let seconds = new_ms.saturating_sub(old_ms).saturating_add(999) / 1_000;
    (seconds <= MAX_INTERVAL_S).then_some(seconds.max(MIN_INTERVAL_S))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The longest absence in s after reports with these gaps and delays, in s. A negative gap leads to a problem report.
    fn max_absence_s(reports: impl Iterator<Item = (i64, i64)>) -> Option<i64> {
        let mut pace = Pace::NONE;
        let mut old = Status {
            observed_at_ms: 1_700_000_000_000,
            is_problem: false,
        };
        for (gap_s, delay_s) in reports {
            let new = Status {
                observed_at_ms: old.observed_at_ms + gap_s.abs() * 1_000,
                is_problem: gap_s < 0,
            };
            let arrived_ms = new.observed_at_ms + delay_s * 1_000;
            let next = pace.after(old, new, arrived_ms);
            if old.is_problem == new.is_problem
                && pace.is_confirmed_by(old.observed_at_ms, new.observed_at_ms, arrived_ms)
            {
                assert_eq!(next, pace);
            }
            (pace, old) = (next, new);
        }
        pace.max_absence_ms().map(|ms| ms / 1_000)
    }

    #[test]
    fn regular_repeats_make_a_status_steady() {
        let steady = |more: &[i64]| [&[10; 6], more].concat();
        for (case, gaps, expected) in [
            ("less than a minute", vec![10; 5], None),
            ("a minute", vec![10; 6], Some(60)),
            ("each second", vec![1; 60], Some(60)),
            ("two repeats", vec![300; 2], None),
            ("three repeats", vec![300, 310, 290], Some(930)),
            ("irregular", vec![40, 200, 25, 900, 300, 60], None),
            ("too rare", vec![7_200; 9], None),
            ("a repeated problem", vec![-10; 30], Some(60)),
            ("its recovery", [vec![-10; 30], vec![10]].concat(), None),
            ("only changes", [-60, 60].repeat(9), None),
            ("a burst", steady(&[1; 100]), Some(60)),
            ("a slower pace", steady(&[50]), Some(150)),
            (
                "a faster pace",
                [vec![300; 3], vec![10; 100]].concat(),
                Some(600),
            ),
            ("a much slower pace", steady(&[600, 600]), None),
            ("which is learned again", steady(&[600; 3]), Some(1_800)),
            (
                "a pause",
                steady(&[[600].as_slice(), &[10; 7]].concat()),
                Some(60),
            ),
            ("a probe that times out", steady(&[-70, -70, 70]), Some(210)),
            ("a problem after a pause", steady(&[-600]), None),
        ] {
            assert_eq!(
                max_absence_s(gaps.into_iter().map(|gap| (gap, 0))),
                expected,
                "{case}"
            );
        }
    }

    #[test]
    fn the_interval_is_that_of_the_arrivals() {
        let with_slow_clock = (0..27).map(|_| (10, 90));
        assert_eq!(max_absence_s(with_slow_clock), Some(60));
        let in_batches_of_nine = (0..27).map(|number| (10, 80 - number % 9 * 10));
        assert_eq!(max_absence_s(in_batches_of_nine), Some(270));
    }
}
