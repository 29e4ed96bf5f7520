//! The pace at which an agent repeats its vote about one object. This code is pure.
//!
//! An agent that keeps saying that an object is normal is a prober, so its absence means that it has stopped looking. Only
//! normal votes teach a pace: a sensor that repeats a finding may rightly say nothing afterwards.

use serde::{Deserialize, Serialize};

/// A steady vote expires when this many repeats are missing.
const MISSED_REPEATS: u16 = 3;
/// Shorter intervals count as this one, in s, so that no vote expires within a minute.
const MIN_INTERVAL_S: u16 = 20;
/// An agent with longer intervals is not steady; in s.
const MAX_INTERVAL_S: u16 = 3_600;
/// A probe that fails can take this long, in s, whatever the usual interval is.
const MAX_PROBE_S: u16 = 300;
/// A vote is steady after this many steps, which takes a minute and at least three repeats.
const STEADY_STEPS: u16 = 15;
const MAX_STEPS_AT_ONCE: u16 = 5;
const STEP_MS: i64 = 4_000;

/// The lowest four bits have the steps, and the others the seconds by which the interval exceeds [`MIN_INTERVAL_S`]. Rows and
/// exports contain this number.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VotePace(pub(super) u16);

impl VotePace {
    /// Nothing is known, so the vote counts for the freshness.
    pub(crate) const NONE: Self = Self(0);

    fn new(interval_s: u16, steps: u16) -> Self {
        Self((interval_s - MIN_INTERVAL_S) << 4 | steps.min(STEADY_STEPS))
    }

    #[inline(always)]
    fn interval_s(self) -> u16 {
        (self.0 >> 4) + MIN_INTERVAL_S
    }

    #[inline(always)]
    fn steps(self) -> u16 {
        self.0 & STEADY_STEPS
    }

    #[inline(always)]
    pub(crate) fn is_none(&self) -> bool {
        *self == Self::NONE
    }

    /// After how long an absence the agent has stopped repeating the vote, in ms. `None` unless the vote is steady.
    #[inline(always)]
    pub(crate) fn max_absence_ms(self) -> Option<i64> {
        (self.steps() == STEADY_STEPS)
            .then(|| i64::from(MISSED_REPEATS * self.interval_s()) * 1_000)
    }

    /// How long the vote counts, in ms.
    #[inline(always)]
    pub(crate) fn lifetime_ms(self, freshness_ms: i64) -> i64 {
        self.max_absence_ms()
            .map_or(freshness_ms, |ms| ms.min(freshness_ms))
    }

    /// Does a report at `new_ms` leave the pace as it is, if it has the same vote as the one at `old_ms`? This is only a
    /// shortcut for [`Self::after_repeat`] and [`Self::after_other_report`].
    #[inline(always)]
    pub(crate) fn is_confirmed_by(self, old_ms: i64, new_ms: i64) -> bool {
        match self.steps() {
            STEADY_STEPS => {
                new_ms.wrapping_sub(old_ms).cast_unsigned() <= u64::from(self.interval_s()) * 1_000
            }
            _ => self.is_none() && new_ms / STEP_MS == old_ms / STEP_MS,
        }
    }

    /// The pace after a normal vote at `new_ms` has replaced a normal vote from `old_ms`.
    pub(crate) fn after_repeat(self, old_ms: i64, new_ms: i64) -> Self {
        let Some(interval_s) = interval_s(old_ms, new_ms) else {
            return Self::NONE;
        };
        let known_s = self.interval_s();
        let steps = (new_ms / STEP_MS - old_ms / STEP_MS).clamp(0, MAX_STEPS_AT_ONCE.into());
        let steps = u16::try_from(steps).unwrap_or_default();
        let fits = match self.steps() {
            STEADY_STEPS => interval_s <= MISSED_REPEATS * known_s,
            _ => interval_s.abs_diff(known_s) <= known_s / 4,
        };
        if fits {
            Self::new(known_s.max(interval_s), self.steps() + steps)
        } else {
            Self::new(interval_s, steps)
        }
    }

    /// Like [`Self::after_repeat`], if one of the two votes reports trouble. A prober stays steady while its probes fail.
    pub(crate) fn after_other_report(self, old_ms: i64, new_ms: i64) -> Self {
        let known_s = self.interval_s();
        let longest_s = MAX_PROBE_S.max(MISSED_REPEATS * known_s);
        match interval_s(old_ms, new_ms) {
            Some(interval_s) if self.steps() == STEADY_STEPS && interval_s <= longest_s => {
                Self::new(known_s.max(interval_s), STEADY_STEPS)
            }
            _ => Self::NONE,
        }
    }
}

/// The time between two reports, rounded up; `None` if it is too long for a pace.
fn interval_s(old_ms: i64, new_ms: i64) -> Option<u16> {
    let seconds = u16::try_from(new_ms.abs_diff(old_ms).div_ceil(1_000)).ok()?;
    (seconds <= MAX_INTERVAL_S).then_some(seconds.max(MIN_INTERVAL_S))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The longest silence in s after reports at these intervals. A negative interval leads to a report of trouble.
    fn max_absence_s(intervals: &[i64]) -> Option<i64> {
        let (mut pace, mut old_ms, mut was_normal) = (VotePace::NONE, 1_700_000_000_000, true);
        for interval in intervals {
            let (new_ms, is_normal) = (old_ms + interval.abs() * 1_000, *interval > 0);
            let next = match was_normal && is_normal {
                true => pace.after_repeat(old_ms, new_ms),
                false => pace.after_other_report(old_ms, new_ms),
            };
            assert!(
                next == pace || !pace.is_confirmed_by(old_ms, new_ms),
                "{intervals:?}"
            );
            (pace, old_ms, was_normal) = (next, new_ms, is_normal);
        }
        pace.max_absence_ms().map(|ms| ms / 1_000)
    }

    #[test]
    fn only_regular_normal_votes_make_a_vote_steady() {
        let steady = |more: &[i64]| [&[10; 6], more].concat();
        for (case, intervals, expected) in [
            ("less than a minute", vec![10; 5], None),
            ("a minute", vec![10; 6], Some(60)),
            ("each second", vec![1; 60], Some(60)),
            ("two repeats", vec![300; 2], None),
            ("three repeats", vec![300, 310, 290], Some(930)),
            ("irregular", vec![40, 200, 25, 900, 300, 60], None),
            ("too rare", vec![7_200; 9], None),
            ("a sensor", vec![-10; 30], None),
            ("only changes", [-60, 60].repeat(9), None),
            ("a burst", steady(&[1; 100]), Some(60)),
            ("a slower pace", steady(&[50]), Some(150)),
            ("a much slower pace", steady(&[600, 600]), None),
            ("which is learned again", steady(&[600; 3]), Some(1_800)),
            (
                "a pause",
                steady(&[[600].as_slice(), &[10; 7]].concat()),
                Some(60),
            ),
            ("a probe that times out", steady(&[-70, -70]), Some(210)),
            ("trouble after a pause", steady(&[-600]), None),
        ] {
            assert_eq!(max_absence_s(&intervals), expected, "{case}");
        }
    }
}
