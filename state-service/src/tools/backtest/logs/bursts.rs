//! Finds the times in which a site has reached a threshold. Like the service, a backtest describes an incident by the requests of these
//! times, and leaves out the ordinary traffic between them.

use std::ops::Range;

use super::windows::AttackerWindow;

/// The bursts of one site, in the order of their times, in ms since 1970.
#[derive(Default)]
pub(super) struct SiteBursts {
    pub(super) attacks: Bursts,
    pub(super) floods: Bursts,
}

impl SiteBursts {
    pub(super) fn has_any(&self) -> bool {
        !self.attacks.times.is_empty() || !self.floods.times.is_empty()
    }
}

#[derive(Default)]
pub(super) struct Bursts {
    window: AttackerWindow,
    times: Vec<Range<i64>>,
}

impl Bursts {
    /// Adds an event. `needed` events with different keys within `within_ms` are a burst.
    pub(super) fn add(&mut self, key: u64, at_ms: i64, within_ms: i64, needed: u8) {
        self.window.add(key, at_ms, within_ms);
        let Some(until_ms) = self.window.reached_until_ms(needed.into()) else {
            return;
        };
        let since_ms = at_ms.saturating_sub(within_ms - 1);
        match self.times.last_mut().filter(|last| last.end >= since_ms) {
            Some(last) => last.end = last.end.max(until_ms),
            None => self.times.push(since_ms..until_ms),
        }
    }

    /// The bursts that overlap with `time`.
    pub(super) fn during(&self, time: &Range<i64>) -> &[Range<i64>] {
        let later = &self.times[self.times.partition_point(|one| one.end <= time.start)..];
        &later[..later.partition_point(|one| one.start < time.end)]
    }
}
