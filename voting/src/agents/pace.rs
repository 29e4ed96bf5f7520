//! Finds out whether an agent repeats its normal votes at a steady pace. This code is pure, and times are in ms.
//!
//! Only a normal vote that replaces a normal vote is a *renewal*. A firewall reports each second during an attack, and a
//! monitor reports each change, but both may then rightly say nothing for weeks.
//!
//! The *interval* of a renewal is the age of the vote that it replaces, and can differ from object to object. The *pace* is the
//! longest pause between two renewals, whatever their objects.

/// A series of renewals shows a pace once it has lasted this many pauses and intervals, and at least [`MIN_SERIES_MS`].
const MIN_INTERVALS: i64 = 3;
const MIN_SERIES_MS: i64 = 60_000;
/// A shorter pause never ends a series, because delays can cause it.
const MIN_BREAK_MS: i64 = 10_000;
/// An agent with longer pauses is not steady.
const MAX_PAUSE_MS: i64 = 60 * 60_000;

/// Renewals without a pause of more than twice their longest interval.
#[derive(Debug, Clone, Copy, Default)]
struct Series {
    began_ms: i64,
    longest_interval_ms: i64,
    longest_pause_ms: i64,
}

/// The pace of one agent.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Pace {
    renewed_ms: i64,
    series: Option<Series>,
    /// `None` until the agent has been steady.
    pub(crate) pause_ms: Option<i64>,
}

impl Pace {
    /// Takes a renewal that has come `interval_ms` after the vote that it replaces.
    pub(crate) fn renewed(&mut self, interval_ms: i64, now_ms: i64) {
        let pause_ms = now_ms.saturating_sub(self.renewed_ms).min(interval_ms);
        self.renewed_ms = self.renewed_ms.max(now_ms);
        if interval_ms <= 0 || pause_ms > MAX_PAUSE_MS {
            self.series = None;
            return;
        }
        // A slower pace counts at once, so that the agent is not taken for silent before each report.
        self.pause_ms = self.pause_ms.map(|known_ms| known_ms.max(pause_ms));
        let Some(series) = self.series.as_mut().filter(|one| one.goes_on(pause_ms)) else {
            self.series = Some(Series::begin(interval_ms, now_ms));
            return;
        };
        series.longest_interval_ms = series.longest_interval_ms.max(interval_ms);
        series.longest_pause_ms = series.longest_pause_ms.max(pause_ms);
        if series.is_complete(interval_ms, now_ms) {
            self.pause_ms = Some(series.longest_pause_ms);
            *series = Series::begin(interval_ms, now_ms);
        }
    }
}

impl Series {
    fn begin(interval_ms: i64, now_ms: i64) -> Self {
        Self {
            began_ms: now_ms,
            longest_interval_ms: interval_ms,
            longest_pause_ms: 0,
        }
    }

    fn goes_on(&self, pause_ms: i64) -> bool {
        pause_ms <= self.longest_interval_ms.saturating_mul(2).max(MIN_BREAK_MS)
    }

    /// The interval counts too, because an agent may renew all its votes in a burst, and then rest.
    fn is_complete(&self, interval_ms: i64, now_ms: i64) -> bool {
        let unit_ms = self.longest_pause_ms.max(interval_ms);
        let length_ms = now_ms.saturating_sub(self.began_ms);
        length_ms >= unit_ms.saturating_mul(MIN_INTERVALS).max(MIN_SERIES_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pace after these renewals, each with its time and its interval. All is in seconds.
    fn pace_after(mut renewals: Vec<(i64, i64)>) -> Option<i64> {
        renewals.sort_unstable();
        let mut pace = Pace::default();
        for (second, interval) in renewals {
            pace.renewed(interval * 1_000, second * 1_000);
        }
        pace.pause_ms.map(|ms| ms / 1_000)
    }

    /// The renewals of one object, whose first vote is at `second`.
    fn renewals(mut second: i64, intervals: &[i64]) -> Vec<(i64, i64)> {
        let mut all = Vec::new();
        for interval in intervals {
            second += interval;
            all.push((second, *interval));
        }
        all
    }

    #[test]
    fn only_a_steady_series_shows_a_pace() {
        for (intervals, expected) in [
            (vec![10; 6], None),
            (vec![10; 7], Some(10)),
            (vec![300; 3], None),
            (vec![300; 4], Some(300)),
            ([9, 12, 10, 11].repeat(2), Some(12)),
            ([1, 4, 1, 1].repeat(10), Some(4)),
            (vec![1, 40, 7, 200, 5, 3_000], None),
            (vec![7_200; 9], None),
            ([vec![10; 7], vec![300]].concat(), Some(300)),
            ([vec![10; 7], vec![300], vec![10; 7]].concat(), Some(10)),
        ] {
            let found = pace_after(renewals(0, &intervals));
            assert_eq!(found, expected, "{intervals:?}");
        }
    }

    #[test]
    fn objects_with_different_intervals_do_not_hide_the_pace() {
        let all = [renewals(0, &[10; 12]), renewals(3, &[45; 2])];
        assert_eq!(pace_after(all.concat()), Some(10));
    }

    #[test]
    fn the_pace_of_an_agent_that_works_in_bursts_is_its_rest() {
        let all = (0..=120).flat_map(|second| renewals(second, &[600; 5]));
        assert_eq!(pace_after(all.collect()), Some(480));
    }
}
