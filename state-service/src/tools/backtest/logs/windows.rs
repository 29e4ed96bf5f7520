//! Counts the attackers and the requests within a sliding window. Times are in ms since 1970.

use std::collections::{BTreeSet, VecDeque};

use foldhash::HashMap;
use mappings::REQUEST_WINDOW_MS;

#[derive(Default)]
pub(super) struct AttackerWindow {
    /// Until when each attacker counts; and the same in the order of that time.
    until_ms: HashMap<u64, i64>,
    expiries: BTreeSet<(i64, u64)>,
}

impl AttackerWindow {
    /// Returns the number of attackers that count at `at_ms`.
    pub(super) fn add(&mut self, attacker: u64, at_ms: i64, within_ms: i64) -> u64 {
        while let Some(&(until_ms, expired)) = self.expiries.first()
            && until_ms <= at_ms
        {
            self.expiries.pop_first();
            self.until_ms.remove(&expired);
        }
        let until_ms = self.until_ms.entry(attacker).or_default();
        self.expiries.remove(&(*until_ms, attacker));
        *until_ms = at_ms.saturating_add(within_ms).max(*until_ms);
        self.expiries.insert((*until_ms, attacker));
        self.expiries.len() as u64
    }

    /// Until when at least `needed` attackers count; `None` if they are too few. Forgets the older ones.
    pub(super) fn reached_until_ms(&mut self, needed: usize) -> Option<i64> {
        while self.expiries.len() > needed {
            self.until_ms.remove(&self.expiries.pop_first()?.1);
        }
        let (until_ms, _) = self.expiries.first()?;
        (self.expiries.len() == needed).then_some(*until_ms)
    }
}

#[derive(Default)]
pub(super) struct RequestWindow {
    /// Each millisecond with the number of its requests.
    times: VecDeque<(i64, u64)>,
    total: u64,
}

impl RequestWindow {
    /// Returns the number of requests in the window that ends at `at_ms`, or 0 unless this one `counts`.
    pub(super) fn add_if(&mut self, counts: bool, at_ms: i64) -> u64 {
        if !counts {
            return 0;
        }
        while let Some((_, count)) = self
            .times
            .pop_front_if(|(ms, _)| at_ms - *ms >= REQUEST_WINDOW_MS)
        {
            self.total -= count;
        }
        match self.times.back_mut().filter(|(ms, _)| *ms == at_ms) {
            Some((_, count)) => *count += 1,
            None => self.times.push_back((at_ms, 1)),
        }
        self.total += 1;
        self.total
    }
}
