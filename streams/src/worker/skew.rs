//! Decides which clock is right if those of the broker and the instance differ. This code is pure, and times are in ms
//! since 1970.
//!
//! The clock that has jumped is taken to be wrong. The time in an agent's report overrules that, as a third opinion.

use crate::task::hooks::ProducerTime;

/// Clocks differ if they are further apart than this, in ms.
pub(super) const MAX_SKEW_MS: i64 = 10_000;

/// What the clocks say about a record.
#[derive(Debug, Clone, Copy)]
pub(super) struct Readings {
    /// When the broker has appended it.
    pub(super) broker_ms: i64,
    /// When this instance has read it.
    pub(super) wall_ms: i64,
    /// The time of the partition before the record.
    pub(super) partition_ms: i64,
    /// When an instance has written it, if it is a tick.
    pub(super) tick_ms: Option<i64>,
}

/// The time of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RecordTime {
    Broker,
    /// The broker's time, although the partition's clock is later. The partition's clock has followed a clock that was
    /// ahead.
    BackToBroker,
    Instance,
}

#[derive(Debug, Clone, Copy)]
struct Skew {
    /// The broker's time minus that of the instance.
    ms: i64,
    trusts_broker: bool,
    /// Has a report confirmed the broker's time?
    is_confirmed: bool,
}

/// Judges the clocks for one partition.
#[derive(Debug, Default)]
pub(super) struct SkewJudge {
    skew: Option<Skew>,
    /// Has the partition's clock been right before? Only then can it show which clock has jumped.
    has_history: bool,
    /// The partition's time before the last gap between the broker's timestamps.
    before_gap_ms: Option<i64>,
}

fn is_near(one_ms: i64, other_ms: i64, limit_ms: i64) -> bool {
    one_ms.abs_diff(other_ms) <= limit_ms.unsigned_abs()
}

impl SkewJudge {
    pub(super) fn new(has_history: bool) -> Self {
        Self {
            has_history,
            ..Self::default()
        }
    }

    pub(super) fn has_skew(&self) -> bool {
        self.skew.is_some()
    }

    /// The partition's time minus that of the instance, in ms.
    pub(super) fn offset_ms(&self) -> i64 {
        self.skew
            .filter(|skew| skew.trusts_broker)
            .map_or(0, |skew| skew.ms)
    }

    /// Call this before records are read again, because their timestamps go back.
    pub(super) fn rewind(&mut self) {
        self.before_gap_ms = None;
    }

    /// Is the broker's time beyond doubt, so that [`Self::judge`] need not see the record?
    #[inline(always)]
    pub(super) fn is_plain(&self, now: Readings) -> bool {
        self.skew.is_none()
            && now.tick_ms.is_none()
            && now.broker_ms <= now.wall_ms + MAX_SKEW_MS
            && is_near(now.broker_ms, now.partition_ms, MAX_SKEW_MS)
    }

    pub(super) fn judge(&mut self, now: Readings, producer: Option<ProducerTime>) -> RecordTime {
        let goes_back = now.broker_ms < now.partition_ms - MAX_SKEW_MS;
        self.skew = self.skew_ms(now).map(|ms| {
            let is_steady = is_near(now.broker_ms, now.partition_ms, MAX_SKEW_MS);
            let new = Skew {
                ms,
                trusts_broker: self.has_history && is_steady,
                is_confirmed: false,
            };
            Skew {
                ms,
                ..self
                    .skew
                    .filter(|old| (old.ms < 0) == (ms < 0))
                    .unwrap_or(new)
            }
        });
        let is_partition_ahead = if let Some(skew) = &mut self.skew {
            let has_trusted = skew.trusts_broker;
            if agrees(producer, now.broker_ms) {
                skew.trusts_broker = true;
                skew.is_confirmed = true;
            } else if agrees(producer, now.wall_ms)
                && producer.is_some_and(|time| !time.is_by_instance)
            {
                skew.trusts_broker = skew.is_confirmed;
            }
            if !skew.trusts_broker {
                return RecordTime::Instance;
            }
            !has_trusted
        } else {
            self.has_history |= now.tick_ms.is_some();
            if now.broker_ms > now.partition_ms + MAX_SKEW_MS {
                self.before_gap_ms = Some(now.partition_ms);
            }
            // In a backlog, a clock that was ahead for a moment looks like an outage, until the timestamps come back.
            let was_spike = agrees(producer, now.broker_ms)
                && self.before_gap_ms.is_some_and(|ms| ms <= now.broker_ms);
            was_spike || now.partition_ms > now.wall_ms + MAX_SKEW_MS
        };
        if goes_back && is_partition_ahead {
            RecordTime::BackToBroker
        } else {
            RecordTime::Broker
        }
    }

    /// The broker's time minus that of the instance; `None` if the clocks agree.
    fn skew_ms(&self, now: Readings) -> Option<i64> {
        let ahead_ms = now.broker_ms.saturating_sub(now.wall_ms);
        match now.tick_ms {
            _ if ahead_ms > MAX_SKEW_MS => Some(ahead_ms),
            _ if ahead_ms >= -MAX_SKEW_MS => None,
            Some(tick_ms) => Some(now.broker_ms.saturating_sub(tick_ms.min(now.wall_ms)))
                .filter(|ms| *ms < -MAX_SKEW_MS),
            // Any other old record may just have waited.
            None => self.skew.map(|skew| skew.ms).filter(|ms| *ms < 0),
        }
    }
}

/// Is the time in the record itself close to `at_ms`?
#[inline]
fn agrees(producer: Option<ProducerTime>, at_ms: i64) -> bool {
    producer.is_some_and(|time| is_near(time.at_ms, at_ms, MAX_SKEW_MS / 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a record is, with the time that it contains.
    #[derive(Debug, Clone, Copy)]
    enum Is {
        Tick(i64),
        Report(i64),
        Http(i64),
    }
    use Is::{Http, Report, Tick};

    /// Each step has the times of the broker and the instance, the record, and the partition's time after it, in seconds.
    fn check(has_history: bool, steps: &[(i64, i64, Is, i64)]) {
        let mut judge = SkewJudge::new(has_history);
        let mut partition_ms = 0;
        for step @ &(broker, wall, record, expected) in steps {
            let (Tick(at) | Report(at) | Http(at)) = record;
            let broker_ms = broker * 1_000;
            let wall_ms = wall * 1_000;
            let at_ms = at * 1_000;
            let tick_ms = matches!(record, Tick(_)).then_some(at_ms);
            let producer = ProducerTime {
                at_ms,
                is_by_instance: matches!(record, Http(_)),
            };
            let now = Readings {
                broker_ms,
                wall_ms,
                partition_ms,
                tick_ms,
            };
            let is_plain = judge.is_plain(now);
            let time = judge.judge(now, tick_ms.is_none().then_some(producer));
            assert!(!is_plain || time == RecordTime::Broker, "{step:?}");
            partition_ms = match time {
                RecordTime::Broker => partition_ms.max(broker_ms),
                RecordTime::BackToBroker => broker_ms,
                RecordTime::Instance => wall_ms,
            };
            assert_eq!(partition_ms, expected * 1_000, "{step:?}");
        }
    }

    #[test]
    fn an_instance_whose_clock_jumps_does_not_move_the_partition() {
        for by in [-1_800, -15, 15, 1_800] {
            check(
                true,
                &[
                    (5, 5 + by, Tick(5 + by), 5),
                    (6, 6 + by, Http(6 + by), 6),
                    (7, 7 + by, Report(7), 7),
                    // This agent runs on the instance's machine.
                    (8, 8 + by, Report(8 + by), 8),
                    (9, 9, Report(9), 9),
                ],
            );
        }
    }

    #[test]
    fn a_broker_whose_clock_jumps_does_not_move_the_partition() {
        for by in [-1_800, 15, 1_800] {
            check(
                true,
                &[
                    (5 + by, 5, Tick(5), 5),
                    (6 + by, 6, Http(6), 6),
                    (7 + by, 7, Report(7), 7),
                    (10, 10, Tick(10), 10),
                ],
            );
        }
    }

    #[test]
    fn an_agent_decides_if_no_jump_was_seen() {
        check(
            false,
            &[
                (5, 900, Tick(900), 900),
                (6, 901, Report(6), 6),
                (10, 905, Tick(905), 10),
            ],
        );
        check(false, &[(100, 85, Report(100), 100)]);
        // The broker has drifted.
        check(true, &[(5, 17, Tick(17), 5), (6, 18, Report(18), 18)]);
    }

    #[test]
    fn a_backlog_keeps_its_times_but_for_a_spike() {
        check(
            true,
            &[
                (5, 9_000, Tick(5), 5),
                (1_806, 9_000, Report(6), 1_806),
                (7, 9_000, Report(7), 7),
                // An outage of Kafka, and then a broker that is behind.
                (600, 9_000, Report(8), 600),
                (100, 9_000, Report(601), 600),
            ],
        );
    }

    #[test]
    fn a_partition_that_has_followed_a_wrong_clock_is_set_back() {
        check(
            true,
            &[(1_800, 1_800, Tick(1_800), 1_800), (9, 9, Tick(9), 9)],
        );
    }
}
