//! How far and how fast stores are restored: measured by the restorer, read by the rest of the instance.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::Serialize;

/// Minimum time between two measurements of the speed. With a shorter time, the results would vary too much.
const MEASURE_INTERVAL: Duration = Duration::from_millis(500);
/// Weight of the latest measurement in the average speed. It is high, because speeds change, for example when other
/// partitions are complete.
const LATEST: f64 = 0.4;

/// What the restorer does with a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RestorePhase {
    /// Nothing: the store is only kept on disk.
    Idle,
    /// The store reads the changelog up to its end, because a task needs it.
    Restoring,
    /// The store follows the changelog as a standby.
    Following,
}

/// How far a store has read its changelog, and how fast it reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
pub struct RestoreProgress {
    /// What the restorer does with the store.
    pub phase: RestorePhase,
    /// The next changelog offset to read. Everything before is in the store or in memory.
    pub position: i64,
    /// The last known end of the changelog; `None` before the first lookup.
    pub end: Option<i64>,
    /// Number of records read since the phase began.
    pub restored: u64,
    /// Current speed in records per second.
    pub rate: u64,
    /// Estimated seconds until the end is reached; `None` if there is no estimate.
    pub seconds_left: Option<u64>,
}

impl RestoreProgress {
    pub(super) fn idle(position: i64) -> Self {
        Self {
            phase: RestorePhase::Idle,
            position,
            end: None,
            restored: 0,
            rate: 0,
            seconds_left: None,
        }
    }

    /// Number of offsets between the position and the end; `None` if the end is not known.
    #[must_use]
    pub fn lag(&self) -> Option<i64> {
        self.end.map(|end| (end - self.position).max(0))
    }
}

/// The progress of an instance's stores, without those that tasks use.
#[derive(Debug, Default)]
pub struct StoresProgress {
    progress: Mutex<BTreeMap<u32, RestoreProgress>>,
    surveyed: AtomicBool,
}

impl StoresProgress {
    /// Whether the restorer has opened all stores in the state directory once. Until then, stores may be missing here.
    #[must_use]
    pub fn surveyed(&self) -> bool {
        self.surveyed.load(Ordering::Acquire)
    }

    /// The progress of a partition's store; `None` if there is no store, or a task uses it.
    #[must_use]
    pub fn get(&self, partition: u32) -> Option<RestoreProgress> {
        self.progress.lock().get(&partition).copied()
    }

    /// The progress of all stores, by partition.
    #[must_use]
    pub fn all(&self) -> BTreeMap<u32, RestoreProgress> {
        self.progress.lock().clone()
    }

    pub(super) fn set_surveyed(&self) {
        self.surveyed.store(true, Ordering::Release);
    }

    pub(super) fn put(&self, partition: u32, progress: RestoreProgress) {
        self.progress.lock().insert(partition, progress);
    }

    pub(super) fn remove(&self, partition: u32) {
        self.progress.lock().remove(&partition);
    }
}

/// Measures the speed of one store. The caller provides the elapsed time.
#[derive(Debug, Clone, Default)]
pub(super) struct Meter {
    /// The last measurement: elapsed time, offset and number of records.
    last: (Duration, i64, u64),
    offsets_per_second: Option<f64>,
    records_per_second: Option<f64>,
}

impl Meter {
    /// A meter that starts at `position`.
    pub(super) fn at(position: i64) -> Self {
        Self {
            last: (Duration::ZERO, position, 0),
            ..Self::default()
        }
    }

    /// Measures the speed. `elapsed` and `records` count from the start.
    pub(super) fn measure(&mut self, elapsed: Duration, position: i64, records: u64) {
        let (at, from, had) = self.last;
        let took = elapsed.saturating_sub(at);
        if took < MEASURE_INTERVAL {
            return;
        }
        let mix = |before: Option<f64>, count: f64| {
            let now = count / took.as_secs_f64();
            Some(before.map_or(now, |before| before + LATEST * (now - before)))
        };
        let offsets = to_f64(position.saturating_sub(from).max(0));
        let fresh = to_f64(records.saturating_sub(had).try_into().unwrap_or(i64::MAX));
        self.offsets_per_second = mix(self.offsets_per_second, offsets);
        self.records_per_second = mix(self.records_per_second, fresh);
        self.last = (elapsed, position, records);
    }

    /// Records per second; 0 before the first measurement.
    pub(super) fn rate(&self) -> u64 {
        whole(self.records_per_second.unwrap_or(0.0))
    }

    /// Seconds until `remaining` more offsets are read, rounded up; `None` if there is no estimate. Counts offsets,
    /// because the number of records is not known: compaction leaves gaps.
    pub(super) fn seconds_left(&self, remaining: i64) -> Option<u64> {
        if remaining <= 0 {
            return Some(0);
        }
        let speed = self.offsets_per_second.filter(|speed| *speed >= 1.0)?;
        Some(whole((to_f64(remaining) / speed).ceil()))
    }
}

/// Converts a number of records or offsets. The result is exact up to 2^53, which no changelog reaches.
#[allow(clippy::cast_precision_loss)]
fn to_f64(count: i64) -> f64 {
    count as f64
}

/// Rounds a positive number down. A number that is too large becomes the largest integer.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
fn whole(number: f64) -> u64 {
    number as u64
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn seconds(s: u64) -> Duration {
        Duration::from_secs(s)
    }

    #[test]
    fn knows_rate_and_time_left_after_the_first_measurement() {
        let mut meter = Meter::at(1000);
        assert_eq!((meter.rate(), meter.seconds_left(10)), (0, None));
        assert_eq!(meter.seconds_left(0), Some(0));
        // Too short for a measurement.
        meter.measure(Duration::from_millis(100), 90_000, 1);
        assert_eq!(meter.seconds_left(10), None);
        // Every second offset is a gap.
        meter.measure(seconds(2), 5000, 2000);
        assert_eq!((meter.rate(), meter.seconds_left(4001)), (1000, Some(3)));
        // Without progress, the estimate grows until there is none.
        meter.measure(seconds(4), 5000, 2000);
        assert_eq!((meter.rate(), meter.seconds_left(4001)), (600, Some(4)));
        for at in 5..100 {
            meter.measure(seconds(at), 5000, 2000);
        }
        assert_eq!((meter.rate(), meter.seconds_left(4001)), (0, None));
    }

    proptest! {
        #[test]
        fn a_constant_speed_is_measured_exactly(
            pace in 1_u32..1_000_000,
            times in 1_u64..50,
            remaining in 1_i64..1 << 40,
        ) {
            let mut meter = Meter::at(0);
            for at in 1..=times {
                let done = at * u64::from(pace);
                meter.measure(seconds(at), i64::try_from(done).unwrap(), done);
            }
            prop_assert_eq!(meter.rate(), u64::from(pace));
            let left = u64::try_from(remaining).unwrap().div_ceil(pace.into());
            let told = meter.seconds_left(remaining).unwrap();
            prop_assert!(told.abs_diff(left) <= 1, "{} instead of {}", told, left);
        }
    }
}
