//! For how long a report counts: [`Lifetimes::expiry_ms`] answers that for plain votes, checks and events. This code is pure,
//! and times are in ms since 1970. `docs/reference/voting.md` has the rules in words.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::Pace;

/// The freshness unless a user or a scenario sets another one, in ms.
pub(crate) const DEFAULT_FRESHNESS_MS: i64 = 60_000;
/// By default, a report counts for at most a week, whatever it says; in ms.
const MAX_VALIDITY_MS: i64 = 7 * 86_400_000;
/// A report of this age, in ms, may come from an agent whose clock is behind. An older one is about the past.
pub(crate) const SUSPICIOUS_AGE_MS: Range<i64> = 60_000..15 * 60_000;
/// The longest time that an agent is given to repeat its trouble after a delay, in ms.
const MAX_GRACE_MS: i64 = 5 * 60_000;

/// The kind of validity that a report has. Stored rows contain this type. Times are in ms since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Validity {
    /// For the freshness, or until a steady status is overdue; then the check is silent.
    Freshness,
    /// Until this time; then the check is silent.
    SilentAt(i64),
    /// Until this time. Then events count as normal, and any other check is silent. If no agent reports trouble any more, the
    /// incident ends.
    EndsAt(i64),
    /// The trouble ended at this time. From then on, the check counts as normal for the freshness of votes.
    EndedAt(i64),
}

impl Validity {
    /// See [`Check::overrules_report`](super::checks::Check::overrules_report).
    pub(crate) fn overrules_report(self, has_events: bool) -> bool {
        matches!(self, Self::EndedAt(_)) || has_events && self == Self::Freshness
    }
}

/// The settings that say for how long reports count, in ms. Rows store only the kind of validity and the pace, so new settings
/// also apply to stored reports.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Lifetimes {
    pub(crate) freshness_ms: i64,
    /// No steady status counts beyond this age.
    max_age_ms: i64,
    /// Of the delay with which a steady status has arrived, at most this much is excused.
    max_delay_ms: i64,
    /// The limit for `valid_until_ms`.
    pub(crate) max_validity_ms: i64,
}

impl Lifetimes {
    /// Unless the freshness `is_limit`, a steady status can outlast it.
    pub(crate) fn new(freshness_ms: i64, is_limit: bool) -> Self {
        let mut lifetimes = Self {
            freshness_ms,
            max_age_ms: i64::MAX,
            max_delay_ms: SUSPICIOUS_AGE_MS.end,
            max_validity_ms: MAX_VALIDITY_MS,
        };
        if is_limit {
            lifetimes.limit_to_freshness();
        }
        lifetimes
    }

    pub(crate) fn limit_to_freshness(&mut self) {
        self.max_age_ms = self.freshness_ms;
        self.max_delay_ms = self.freshness_ms;
    }

    /// When a report stops counting. A finding has no pace, and a plain vote has [`Validity::Freshness`].
    #[inline(always)]
    pub(crate) fn expiry_ms(&self, validity: Validity, pace: Pace, observed_at_ms: i64) -> i64 {
        match (validity, pace.max_absence_ms()) {
            (Validity::SilentAt(at_ms) | Validity::EndsAt(at_ms), _) => at_ms,
            (Validity::EndedAt(at_ms), _) => self.stale_ms(at_ms),
            (Validity::Freshness, Some(absence_ms)) => {
                let age_ms = pace.delay_ms().min(self.max_delay_ms) + absence_ms;
                observed_at_ms.saturating_add(age_ms.min(self.max_age_ms))
            }
            (Validity::Freshness, None) => self.stale_ms(observed_at_ms),
        }
    }

    /// One freshness after this time.
    #[inline(always)]
    pub(crate) fn stale_ms(&self, at_ms: i64) -> i64 {
        at_ms.saturating_add(self.freshness_ms)
    }

    /// No report that has arrived in time counts for longer than this.
    pub(crate) fn longest_ms(&self) -> i64 {
        let steady_ms = 3 * super::pace::MAX_INTERVAL_S * 1_000 + SUSPICIOUS_AGE_MS.end;
        self.max_validity_ms
            .max(self.freshness_ms)
            .max(steady_ms.min(self.max_age_ms))
    }

    /// The validity of a report that has arrived at `now_ms`. If it `has_waited` for the end of an outage, its age is no sign of a
    /// slow clock.
    pub(crate) fn validity(
        &self,
        valid_until_ms: Option<i64>,
        is_trouble: bool,
        observed_at_ms: i64,
        now_ms: i64,
        has_waited: bool,
    ) -> Validity {
        let until_ms = match valid_until_ms {
            None => return Validity::Freshness,
            // Such a report only withdraws its check, so it must not count even if its clock is a little ahead.
            Some(until_ms) if until_ms == observed_at_ms => until_ms.min(now_ms),
            Some(until_ms) => until_ms,
        };
        let limit_ms = observed_at_ms.saturating_add(self.max_validity_ms);
        let age_ms = now_ms.saturating_sub(observed_at_ms);
        // An end that was cut to `max_validity_ms` is not one that the agent has announced, so it must not end an incident.
        // Neither must the end of a very old report.
        let is_history = until_ms <= now_ms && age_ms >= SUSPICIOUS_AGE_MS.end;
        if !is_trouble || until_ms > limit_ms || is_history {
            return Validity::SilentAt(until_ms.min(limit_ms));
        }
        if SUSPICIOUS_AGE_MS.contains(&age_ms) && !has_waited {
            return Validity::EndsAt(until_ms.max(now_ms + grace_ms(observed_at_ms, until_ms)));
        }
        Validity::EndsAt(until_ms)
    }
}

/// The time within which an agent repeats trouble that it has reported with this validity, in ms.
pub(crate) fn grace_ms(observed_at_ms: i64, until_ms: i64) -> i64 {
    until_ms.saturating_sub(observed_at_ms).min(MAX_GRACE_MS)
}

#[cfg(test)]
mod tests {
    use super::{Validity::*, *};
    use crate::votes::pace::Status;

    #[test]
    fn only_an_announced_end_that_arrives_in_time_ends_trouble() {
        const MINUTE: i64 = 60_000;
        let lifetimes = Lifetimes {
            max_validity_ms: 1_440 * MINUTE,
            ..Lifetimes::new(MINUTE, false)
        };
        // In minutes: the age of the report, and its validity. The present is 0, and the limit is a day.
        let cases = [
            (true, 0, None, Freshness),
            (true, 0, Some(4), EndsAt(4 * MINUTE)),
            (false, 0, Some(4), SilentAt(4 * MINUTE)),
            (true, 0, Some(1_440), EndsAt(1_440 * MINUTE)),
            (true, 0, Some(1_441), SilentAt(1_440 * MINUTE)),
            (true, -1, Some(0), EndsAt(0)),
            // The agent's clock may be behind.
            (true, 3, Some(4), EndsAt(4 * MINUTE)),
            (true, 14, Some(4), EndsAt(4 * MINUTE)),
            (true, 14, Some(10), EndsAt(5 * MINUTE)),
            (true, 14, Some(240), EndsAt(226 * MINUTE)),
            (true, 15, Some(4), SilentAt(-11 * MINUTE)),
            (true, 60, Some(240), EndsAt(180 * MINUTE)),
        ];
        for (is_trouble, age, validity, expected) in cases {
            let until_ms = validity.map(|validity: i64| (validity - age) * MINUTE);
            let found = lifetimes.validity(until_ms, is_trouble, -age * MINUTE, 0, false);
            assert_eq!(found, expected, "{is_trouble} {age} {validity:?}");
        }
    }

    #[test]
    fn a_steady_status_counts_until_it_is_overdue() {
        // In seconds: the freshness, whether it is a limit, the interval, the delay, and the result.
        for case @ (freshness, is_limit, interval, delay, expected) in [
            (60, false, 300, 0, 900),
            (60, true, 300, 0, 60),
            (60, false, 20, 90, 150),
            (60, false, 20, 3_600, 960),
            (86_400, true, 20, 90, 150),
            (86_400, true, 20, 3_600, 3_660),
        ] {
            let status = |number: i64| Status {
                observed_at_ms: number * interval * 1_000,
                is_problem: false,
            };
            let pace = (0..3).fold(Pace::NONE, |pace, number| {
                let new = status(number + 1);
                pace.after(status(number), new, new.observed_at_ms + delay * 1_000)
            });
            let lifetimes = Lifetimes::new(freshness * 1_000, is_limit);
            assert_eq!(
                lifetimes.expiry_ms(Freshness, pace, 0),
                expected * 1_000,
                "{case:?}"
            );
        }
    }
}
