//! Adds up the stops of an application that were no outage, because they were too short or planned. Reports by HTTP were
//! rejected during each one.

use std::ops::Range;

/// With more periods, the two oldest become one.
const MAX_PERIODS: usize = 10;

/// Times are in ms since 1970.
#[derive(Debug, Default)]
pub(super) struct Stops {
    /// When the application was first known to work. One that is started together with its notifier has not stopped.
    worked_ms: Option<i64>,
    /// The times of the first and the latest probe that have failed in a row.
    failing: Option<Range<i64>>,
    /// The stops that no message has named, the oldest first.
    periods: Vec<Range<i64>>,
    /// Was one of them during planned work?
    pub(super) are_planned: bool,
}

impl Stops {
    /// Takes the result of a probe.
    pub(super) fn observe(&mut self, is_stopped: bool, is_planned: bool, now_ms: i64) {
        if is_stopped {
            if is_planned || self.worked_ms.is_some() {
                self.failing.get_or_insert(now_ms..now_ms).end = now_ms;
            }
            self.are_planned |= is_planned;
            return;
        }
        self.worked_ms.get_or_insert(now_ms);
        // One failed probe can be a load balancer that has not noticed a rolling restart yet.
        if let Some(failed) = self.failing.take().filter(|failed| !failed.is_empty()) {
            self.add(failed.start..now_ms);
        }
    }

    /// When the present stop began.
    pub(super) fn since_ms(&self) -> Option<i64> {
        Some(self.failing.as_ref()?.start)
    }

    /// Continues after a restart of the notifier during planned work. The previous process stored its checkpoint at
    /// `stored_ms`, with its [`Self::since_ms`].
    pub(super) fn resume(&mut self, since_ms: Option<i64>, stored_ms: i64) {
        match (self.worked_ms, since_ms) {
            (Some(worked_ms), Some(since_ms)) if since_ms < worked_ms => {
                self.periods.retain(|period| period.start >= worked_ms);
                self.periods.insert(0, since_ms..worked_ms);
                self.are_planned = true;
            }
            (Some(_), _) => {}
            (None, _) => {
                let seen_ms = self.failing.as_ref().map_or(stored_ms, |seen| seen.end);
                self.failing = Some(match since_ms {
                    Some(since_ms) => since_ms..seen_ms.max(since_ms + 1),
                    None => stored_ms..seen_ms,
                });
                self.are_planned |= since_ms.is_some();
            }
        }
    }

    fn add(&mut self, period: Range<i64>) {
        self.periods.push(period);
        if self.periods.len() > MAX_PERIODS {
            self.periods[1].start = self.periods[0].start;
            self.periods.remove(0);
        }
    }

    /// Forgets the stops that the messages about this `outage` name. If a stop began at least `least_ms` before the outage,
    /// that part is kept.
    pub(super) fn forget_within(&mut self, outage: &Range<i64>, least_ms: i64) {
        self.periods.retain_mut(|period| {
            if period.end <= outage.start || period.start >= outage.end {
                return true;
            }
            period.end = outage.start;
            period.end - period.start >= least_ms
        });
    }

    /// When the first stop began, if all have lasted `least_ms` together.
    pub(super) fn start_if_longer(&self, least_ms: i64) -> Option<i64> {
        let lengths = self.periods.iter().map(|period| period.end - period.start);
        let first = self.periods.first()?;
        (lengths.sum::<i64>() >= least_ms).then_some(first.start)
    }

    pub(super) fn take(&mut self) -> Vec<Range<i64>> {
        self.are_planned = false;
        std::mem::take(&mut self.periods)
    }

    pub(super) fn forget_before(&mut self, oldest_ms: i64) {
        self.periods.retain(|period| period.end >= oldest_ms);
        self.are_planned &= !self.periods.is_empty();
    }
}
