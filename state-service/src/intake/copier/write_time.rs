//! Estimates when a record of a source topic was written. Its producer can give it any timestamp, such as the time of an
//! event, or 0. This code is pure, and times are in ms since 1970.
//!
//! While the copier runs, it sees when a record arrives. It then learns how wrong a partition's clock is, and corrects a backlog
//! by that.

/// A time can be this much earlier than the record's arrival, because of a slow clock or the producer's retries; in ms.
const MAX_EARLY_MS: i64 = 10_000;
/// A time that is at most this far in the future counts as the present; in ms.
const MAX_AHEAD_MS: i64 = 1_000;

/// What is known about the time at which a record was written.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WriteTime {
    pub(super) timestamp_ms: Option<i64>,
    /// The record was not in its partition yet at this time.
    pub(super) absent_ms: Option<i64>,
    /// It was there at this time.
    pub(super) present_ms: i64,
    /// Set if the timestamps of its partition are known to be wrong.
    pub(super) correction: Option<Correction>,
    /// The time of the records that were merged before this one.
    pub(super) merged_ms: Option<i64>,
    /// When the record was fetched.
    pub(super) now_ms: i64,
}

/// What corrects the timestamp of a record in a backlog.
#[derive(Debug, Clone, Copy)]
pub(super) struct Correction {
    /// See [`ClockError::ahead_ms`].
    pub(super) ahead_ms: i64,
    /// When the partition's previous record was written.
    pub(super) previous_ms: Option<i64>,
}

/// Learns how wrong the timestamps of a partition are.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ClockError {
    /// How far they are ahead of the records' arrivals, in ms. Set if the last two records have agreed on that.
    pub(super) ahead_ms: Option<i64>,
    /// The timestamp of the last record, and how far it was ahead, if it was wrong.
    last: Option<(i64, i64)>,
}

impl ClockError {
    pub(super) fn new(ahead_ms: Option<i64>) -> Self {
        Self {
            ahead_ms,
            last: None,
        }
    }

    /// Takes the partition's next record. Only one whose arrival was seen shows anything.
    pub(super) fn observe(&mut self, time: &WriteTime) {
        if !time.is_arrival_known() {
            return;
        }
        let wrong_ms = time
            .timestamp_ms
            .filter(|_| time.if_plausible(time.timestamp_ms).is_none());
        let Some((timestamp_ms, arrived_ms)) = wrong_ms.zip(time.reached_ms()) else {
            *self = Self::default();
            return;
        };
        let ahead_ms = timestamp_ms.saturating_sub(arrived_ms);
        let agrees = |known_ms: &i64| known_ms.abs_diff(ahead_ms) <= MAX_EARLY_MS.unsigned_abs();
        // A timestamp that stands still is not from a clock.
        let has_moved = self.last.filter(|(last_ms, _)| *last_ms < timestamp_ms);
        self.ahead_ms = match has_moved {
            Some((_, last_ahead_ms)) if agrees(&last_ahead_ms) => Some(ahead_ms),
            _ => self.ahead_ms.filter(agrees),
        };
        self.last = Some((timestamp_ms, ahead_ms));
    }
}

/// The times of a record that the merge needs.
#[derive(Debug, Clone, Copy)]
pub(super) struct MergeTime {
    pub(super) written_ms: i64,
    /// Equal to `written_ms`, unless the timestamp is too early to be right. That may be the time of an event which was shipped
    /// late, so it still decides the order.
    pub(super) order_ms: i64,
}

impl WriteTime {
    /// `None` if nothing is known about the time. `own_ms` is the time that the record's content names.
    pub(super) fn in_merge(&self, own_ms: impl FnOnce() -> Option<i64>) -> Option<MergeTime> {
        if let Some(written_ms) = self.plausible_ms(own_ms) {
            return Some(MergeTime {
                written_ms,
                order_ms: written_ms,
            });
        }
        let written_ms = self.reached_ms()?;
        let order_ms = self.timestamp_ms.unwrap_or(written_ms).min(written_ms);
        Some(MergeTime {
            written_ms,
            order_ms,
        })
    }

    /// The record's timestamp, unless that is demonstrably wrong. Then the time that the record's content names, unless that is
    /// wrong too. Then the corrected timestamp, the time that the reader has reached, and as the last resort the present.
    pub(super) fn best_ms(&self, own_ms: Option<i64>) -> i64 {
        let known_ms = self.plausible_ms(|| own_ms).or(self.reached_ms());
        known_ms.unwrap_or(self.now_ms)
    }

    /// May [`Self::best_ms`] be far from the truth?
    pub(super) fn is_estimated(&self, own_ms: Option<i64>) -> bool {
        // A slow clock may have been set right. Both readings are possible then.
        let is_ambiguous = self
            .readings()
            .is_some_and(|[as_sent, corrected]| as_sent.is_some() && corrected > as_sent);
        !self.is_arrival_known() && (is_ambiguous || self.plausible_ms(|| own_ms).is_none())
    }

    fn is_arrival_known(&self) -> bool {
        self.absent_ms >= Some(self.present_ms - MAX_EARLY_MS)
    }

    fn plausible_ms(&self, own_ms: impl FnOnce() -> Option<i64>) -> Option<i64> {
        let at_ms = match self.readings() {
            None => self
                .if_plausible(self.timestamp_ms)
                .or_else(|| self.if_plausible(own_ms())),
            Some([None, corrected]) => self.if_in_order(own_ms()).or(corrected),
            // Of two possible times, the earlier one is closer to that of the previous record.
            Some([as_sent, corrected]) => as_sent.into_iter().chain(corrected).min(),
        };
        Some(at_ms?.min(self.now_ms))
    }

    /// The timestamp as it was sent and as corrected, each if it is possible. `None` if there is nothing to correct.
    fn readings(&self) -> Option<[Option<i64>; 2]> {
        let correction = self.correction.filter(|_| !self.is_arrival_known())?;
        let corrected_ms = self
            .timestamp_ms
            .map(|at_ms| at_ms.saturating_sub(correction.ahead_ms));
        Some([self.timestamp_ms, corrected_ms].map(|at_ms| self.if_in_order(at_ms)))
    }

    fn if_in_order(&self, at_ms: Option<i64>) -> Option<i64> {
        let previous_ms = self
            .correction
            .and_then(|correction| correction.previous_ms);
        let at_ms = self.if_plausible(at_ms);
        at_ms.filter(|at_ms| Some(at_ms + MAX_EARLY_MS) >= previous_ms)
    }

    fn reached_ms(&self) -> Option<i64> {
        Some(self.absent_ms.max(self.merged_ms)?.min(self.now_ms))
    }

    fn if_plausible(&self, at_ms: Option<i64>) -> Option<i64> {
        let earliest_ms = self.absent_ms.map_or(1, |at_ms| at_ms - MAX_EARLY_MS);
        at_ms.filter(|at_ms| (earliest_ms..=self.now_ms + MAX_AHEAD_MS).contains(at_ms))
    }
}

#[test]
fn a_timestamp_counts_unless_it_is_demonstrably_wrong() {
    let ms = |seconds: Option<i64>| seconds.map(|seconds| seconds * 1_000);
    // In seconds. The record was absent at 100, the merge has reached 150, and the present is 200.
    for (case, timestamp, own, expected) in [
        ("a right timestamp", Some(160), Some(120), 160),
        ("one before other records", Some(120), None, 120),
        ("a slightly slow clock", Some(91), Some(160), 91),
        ("a slightly fast clock", Some(201), Some(160), 200),
        ("an event's time", Some(70), Some(160), 160),
        ("zero", Some(0), Some(160), 160),
        ("none", None, Some(160), 160),
        ("the future", Some(3_600), Some(160), 160),
        ("both are too early", Some(70), Some(70), 150),
        ("both are in the future", Some(3_600), Some(3_600), 150),
        ("no time at all", None, None, 150),
    ] {
        let time = WriteTime {
            timestamp_ms: ms(timestamp),
            absent_ms: Some(100_000),
            present_ms: 200_000,
            correction: None,
            merged_ms: Some(150_000),
            now_ms: 200_000,
        };
        assert_eq!(time.best_ms(ms(own)), expected * 1_000, "{case}");
    }
}

#[test]
fn any_past_timestamp_is_plausible_at_the_first_start() {
    for (timestamp_ms, expected) in [(5, Some(5)), (0, None), (900_000, None)] {
        let time = WriteTime {
            timestamp_ms: Some(timestamp_ms),
            absent_ms: None,
            present_ms: 200_000,
            correction: None,
            merged_ms: None,
            now_ms: 200_000,
        };
        assert_eq!(time.in_merge(|| None).map(|one| one.written_ms), expected);
    }
}

#[test]
fn a_backlog_is_corrected_by_the_known_error_of_its_clock_or_its_times_count_as_estimated() {
    // In seconds. The service has stopped at 10,000, and is back at 20,000. The partition's previous record is from 14,000.
    for (case, ahead, timestamp, expected) in [
        ("a fast clock", Some(3_000), 17_100, Ok(14_100)),
        ("a very fast one", Some(9_000), 23_100, Ok(14_100)),
        ("one that was set right", Some(3_000), 14_100, Ok(14_100)),
        ("a slow clock", Some(-3_000), 11_100, Ok(14_100)),
        (
            "one that may be right now",
            Some(-3_000),
            14_100,
            Err(14_100),
        ),
        ("an unknown error", None, 23_100, Err(14_000)),
        ("another error", Some(3_000), 90_000, Err(14_000)),
        ("a right clock", None, 14_100, Ok(14_100)),
    ] {
        let time = WriteTime {
            timestamp_ms: Some(timestamp * 1_000),
            absent_ms: Some(10_000_000),
            present_ms: 20_000_000,
            correction: ahead.map(|ahead| Correction {
                ahead_ms: ahead * 1_000,
                previous_ms: Some(14_000_000),
            }),
            merged_ms: Some(14_000_000),
            now_ms: 20_000_000,
        };
        let own_ms = time.timestamp_ms;
        let second = time.best_ms(own_ms) / 1_000;
        let found = if time.is_estimated(own_ms) {
            Err(second)
        } else {
            Ok(second)
        };
        assert_eq!(found, expected, "{case}");
    }
}

#[test]
fn the_error_of_a_clock_is_known_once_two_arrivals_agree() {
    // Each record has its arrival and its timestamp, in seconds.
    for (case, records, expected) in [
        ("a right clock", &[(100, 100), (101, 101)][..], None),
        ("one record", &[(100, 400)], None),
        ("a fast clock", &[(100, 400), (200, 500)], Some(300)),
        ("a slow clock", &[(100, 50), (200, 150)], Some(-50)),
        (
            "one that is set right",
            &[(100, 400), (101, 401), (102, 102)],
            None,
        ),
        ("times of events", &[(100, 20), (200, 180)], None),
        ("no clock", &[(100, 1), (101, 1)], None),
    ] {
        let mut error = ClockError::default();
        for (arrived, timestamp) in records {
            error.observe(&WriteTime {
                timestamp_ms: Some(timestamp * 1_000),
                absent_ms: Some(arrived * 1_000),
                present_ms: arrived * 1_000,
                correction: None,
                merged_ms: None,
                now_ms: arrived * 1_000,
            });
        }
        assert_eq!(error.ahead_ms.map(|ms| ms / 1_000), expected, "{case}");
    }
}
