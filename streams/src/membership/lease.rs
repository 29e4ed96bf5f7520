//! The lease of an instance: the time in which no other instance can have taken over its partitions. An instance
//! answers reads as the owner only while its lease is valid.
//!
//! Each heartbeat says after how many missed heartbeats its instance counts as absent. That takes a known minimum time
//! from the moment at which the heartbeat was sent. So each heartbeat that returns, that is, which its own instance reads
//! from the topic, extends the lease. An instance whose heartbeats return slowly asks for a higher number.
//! `docs/adr/0016-reads-need-a-lease.md` has all rules.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use parking_lot::Mutex;

use super::{MAX_SUSPECTED_AFTER, SUSPECTED_AFTER, heartbeat::HEARTBEAT_INTERVAL};

/// Number of returned heartbeats whose delays are kept: those of about 20 s.
const KEPT: usize = 50;
/// Number of the longest delays that are ignored. A single outage must not slow down the takeovers after it.
const OUTLIERS: usize = 3;
/// A lease covers one and a half times the measured delay, and this time.
const MARGIN: Duration = Duration::from_millis(100);
/// Kafka is distant if even the fastest heartbeat returns with this delay, which is one round trip.
const DISTANT: Duration = Duration::from_millis(20);
/// Kafka also counts as distant if slow heartbeats return with this delay, as with a busy broker or an uneven network.
const SLOW: Duration = Duration::from_millis(60);

/// How long a lease is valid after its heartbeat was sent. Another instance takes over when it has read
/// `suspected_after` of its own heartbeats that follow this heartbeat in the topic. The first of them may have been sent
/// before this heartbeat, and the second directly after it. Each of the others is sent a full interval after the one
/// before.
fn length(suspected_after: u32) -> Duration {
    HEARTBEAT_INTERVAL * (suspected_after - 2)
}

/// A heartbeat of this process that was read from the topic.
#[derive(Debug, Clone, Copy)]
pub(super) struct HeartbeatEcho {
    pub(super) sent: Duration,
    /// The number of missed heartbeats that all other instances tolerate after this one.
    pub(super) suspected_after: u32,
}

/// When the heartbeats of this process have returned, and the lease that follows from them.
#[derive(Debug)]
pub(crate) struct HeartbeatEchoes {
    last: Option<HeartbeatEcho>,
    last_at: Duration,
    /// For each of the last heartbeats: the time from when it was due until it returned.
    delays: VecDeque<Duration>,
}

impl HeartbeatEchoes {
    pub(super) fn new(now: Duration) -> Self {
        Self {
            last: None,
            last_at: now,
            delays: VecDeque::new(),
        }
    }

    pub(super) fn add(&mut self, beat: HeartbeatEcho, now: Duration) {
        self.last_at = now;
        if let Some(before) = self.last.replace(beat) {
            let due = before.sent + HEARTBEAT_INTERVAL;
            self.delays.push_front(now.saturating_sub(due));
            self.delays.truncate(KEPT);
        }
    }

    /// A lone instance sends its heartbeats late on purpose, so their delays say nothing about Kafka.
    pub(super) fn forget_delays(&mut self) {
        self.delays.clear();
    }

    /// Has no heartbeat returned within `timeout`? Rare heartbeats are not missed while their long lease lasts.
    pub(crate) fn is_silent(&self, timeout: Duration, now: Duration) -> bool {
        now > self.lease_ends().max(self.last_at + timeout)
    }

    pub(super) fn lease_ends(&self) -> Duration {
        let ends = |beat: HeartbeatEcho| beat.sent + length(beat.suspected_after);
        self.last.map_or(Duration::ZERO, ends)
    }

    /// The delay with which slow heartbeats return.
    pub(crate) fn delay(&self) -> Duration {
        let mut delays = Vec::from(self.delays.clone());
        delays.sort_unstable();
        delays.into_iter().nth_back(OUTLIERS).unwrap_or_default()
    }

    /// Would it delay a takeover to connect its producers only then?
    pub(super) fn is_distant(&self) -> bool {
        let round_trip = self.delays.iter().min().copied().unwrap_or_default();
        round_trip >= DISTANT || self.delay() >= SLOW
    }

    /// The lowest number of missed heartbeats with which a lease lasts until the next heartbeat has returned.
    pub(super) fn suspected_after(&self) -> u32 {
        let needed = HEARTBEAT_INTERVAL + self.delay() * 3 / 2 + MARGIN;
        (SUSPECTED_AFTER..MAX_SUSPECTED_AFTER)
            .find(|missed| length(*missed) >= needed)
            .unwrap_or(MAX_SUSPECTED_AFTER)
    }
}

/// The end of the lease, for readers. Clones share their state. All times must come from [`now`].
#[derive(Debug, Clone, Default)]
pub struct Lease(Arc<Mutex<Duration>>);

impl Lease {
    pub(crate) fn set_end(&self, ends: Duration) {
        *self.0.lock() = ends;
    }

    /// How long ago the lease expired; `None` while it is valid.
    #[must_use]
    pub fn expired_for(&self, now: Duration) -> Option<Duration> {
        now.checked_sub(*self.0.lock())
    }
}

/// Reads a clock that also runs while the process or the machine is suspended.
#[must_use]
pub fn now() -> Duration {
    use rustix::time::{ClockId, clock_gettime};
    #[cfg(any(target_os = "linux", target_os = "android"))]
    let clock = ClockId::Boottime;
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    let clock = ClockId::Monotonic;
    Duration::try_from(clock_gettime(clock)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absence_begins_after_the_timeout_and_the_lease() {
        for (suspected_after, expected_ms) in
            [(SUSPECTED_AFTER, 4_001), (MAX_SUSPECTED_AFTER, 5_601)]
        {
            let sent = Duration::ZERO;
            let mut echoes = HeartbeatEchoes::new(sent);
            echoes.add(
                HeartbeatEcho {
                    sent,
                    suspected_after,
                },
                sent,
            );
            let is_silent =
                |ms: &u64| echoes.is_silent(Duration::from_secs(4), Duration::from_millis(*ms));
            assert_eq!((0..10_000).find(is_silent), Some(expected_ms));
        }
    }

    /// The echoes of runs of heartbeats. Each run has its length, and its delay in ms.
    fn echoes_of(runs: &[(u32, u64)]) -> HeartbeatEchoes {
        let mut returns = HeartbeatEchoes::new(Duration::ZERO);
        let mut beat = HeartbeatEcho {
            sent: Duration::ZERO,
            suspected_after: 5,
        };
        for (count, delay_ms) in runs {
            for _ in 0..*count {
                beat.sent += HEARTBEAT_INTERVAL;
                returns.add(beat, beat.sent + Duration::from_millis(*delay_ms));
            }
        }
        returns
    }

    #[test]
    fn the_lease_grows_with_lasting_delays_only() {
        let cases: [(&[(u32, u64)], u32); 7] = [
            (&[(60, 5)], 4),
            (&[(60, 200)], 4),
            (&[(60, 300)], 5),
            (&[(60, 5), (4, 500)], 6),
            (&[(60, 5), (3, 30_000)], 4),
            (&[(60, 500), (50, 5)], 4),
            (&[(60, 30_000)], MAX_SUSPECTED_AFTER),
        ];
        for (runs, expected) in cases {
            let returns = echoes_of(runs);
            assert_eq!(returns.suspected_after(), expected, "{runs:?}");
            let beats: u32 = runs.iter().map(|(count, _)| count).sum();
            assert_eq!(returns.lease_ends(), (beats + 3) * HEARTBEAT_INTERVAL);
        }
    }

    #[test]
    fn a_steady_round_trip_is_distant_but_a_somewhat_busy_broker_is_not() {
        let cases: [(&[(u32, u64)], bool); 8] = [
            (&[], false),
            (&[(60, 12)], false),
            (&[(60, 22)], true),
            (&[(60, 52)], true),
            (&[(60, 52), (1, 3)], false),
            (&[(20, 3), (40, 52)], false),
            (&[(60, 3), (4, 70)], true),
            (&[(60, 3), (3, 30_000)], false),
        ];
        for (runs, expected) in cases {
            assert_eq!(echoes_of(runs).is_distant(), expected, "{runs:?}");
        }
    }

    #[test]
    fn the_clock_runs() {
        let before = now();
        assert!(before > Duration::ZERO && now() >= before);
    }
}
