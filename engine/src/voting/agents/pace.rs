//! Finds out whether an agent repeats its normal votes at a steady pace. This code is pure, and times are in ms.
//!
//! Only a normal vote that replaces a normal vote is a *renewal*. A firewall reports each second during an attack, and a
//! monitor reports each change, but both may then rightly say nothing for weeks.

/// A series of renewals shows a pace once it has lasted this many intervals, and at least [`MIN_SERIES_MS`].
const MIN_INTERVALS: i64 = 3;
const MIN_SERIES_MS: i64 = 60_000;
/// Shorter intervals count as this one in a series, because delays make up most of their differences.
const MIN_COMPARED_MS: i64 = 5_000;
/// An agent that renews its votes less often is not regular.
const MAX_INTERVAL_MS: i64 = 60 * 60_000;

/// Renewals whose intervals are between half and twice that of the first one.
#[derive(Debug, Clone, Copy)]
struct Series {
    began_ms: i64,
    interval_ms: i64,
}

impl Series {
    fn fits(self, interval_ms: i64) -> bool {
        let first_ms = self.interval_ms.max(MIN_COMPARED_MS);
        (first_ms / 2..=first_ms * 2).contains(&interval_ms.max(MIN_COMPARED_MS))
    }

    fn is_complete(self, now_ms: i64) -> bool {
        let length_ms = now_ms.saturating_sub(self.began_ms);
        length_ms >= MIN_SERIES_MS.max(MIN_INTERVALS * self.interval_ms)
    }
}

/// The pace of one agent.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Pace {
    series: Option<Series>,
    /// The time between two renewals of a vote; `None` until the agent has been regular.
    pub(crate) interval_ms: Option<i64>,
}

impl Pace {
    /// Takes a renewal that has come `interval_ms` after the vote that it replaces.
    pub(crate) fn renewed(&mut self, interval_ms: i64, now_ms: i64) {
        if !(1..=MAX_INTERVAL_MS).contains(&interval_ms) {
            self.series = None;
            return;
        }
        // A slower pace counts at once, so that the agent is not taken for silent before each report.
        self.interval_ms = self.interval_ms.map(|known_ms| known_ms.max(interval_ms));
        match self.series.filter(|series| series.fits(interval_ms)) {
            Some(series) if series.is_complete(now_ms) => {
                self.interval_ms = Some(series.interval_ms.max(interval_ms));
            }
            Some(_) => {}
            None => {
                self.series = Some(Series {
                    began_ms: now_ms,
                    interval_ms,
                });
            }
        }
    }
}

#[test]
fn only_a_steady_series_shows_a_pace() {
    // The intervals of the renewals, and the pace after them; in seconds.
    for (intervals, expected) in [
        (vec![10; 6], None),
        (vec![10; 7], Some(10)),
        (vec![300; 3], None),
        (vec![300; 4], Some(300)),
        ([9, 12, 10, 11].repeat(2), Some(11)),
        ([1, 4, 1, 1].repeat(10), Some(1)),
        ([1, 40, 7, 200].repeat(9), None),
        (vec![7_200; 9], None),
        ([vec![10; 7], vec![300]].concat(), Some(300)),
        ([vec![10; 7], vec![300], vec![10; 7]].concat(), Some(10)),
    ] {
        let mut pace = Pace::default();
        let mut now_ms = 0;
        for seconds in &intervals {
            now_ms += seconds * 1_000;
            pace.renewed(seconds * 1_000, now_ms);
        }
        let found = pace.interval_ms.map(|ms| ms / 1_000);
        assert_eq!(found, expected, "{intervals:?}");
    }
}
