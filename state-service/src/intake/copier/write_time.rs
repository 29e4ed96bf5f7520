//! Estimates when a record of a source topic was written. Its producer can give it any timestamp, such as the time of an
//! event, or 0. This code is pure, and times are in ms since 1970.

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
    /// The time of the records that were merged before this one.
    pub(super) merged_ms: Option<i64>,
    /// When the record was fetched.
    pub(super) now_ms: i64,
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
    /// wrong too. Then the time that the reader has reached, and as the last resort the present.
    pub(super) fn best_ms(&self, own_ms: Option<i64>) -> i64 {
        let known_ms = self.plausible_ms(|| own_ms).or(self.reached_ms());
        known_ms.unwrap_or(self.now_ms)
    }

    fn plausible_ms(&self, own_ms: impl FnOnce() -> Option<i64>) -> Option<i64> {
        let at_ms = self
            .if_plausible(self.timestamp_ms)
            .or_else(|| self.if_plausible(own_ms()))?;
        Some(at_ms.min(self.now_ms))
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
            merged_ms: None,
            now_ms: 200_000,
        };
        assert_eq!(time.in_merge(|| None).map(|one| one.written_ms), expected);
    }
}
