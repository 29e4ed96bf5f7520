//! The clock of a partition, which follows the timestamps of its records. This code is pure, and times are in ms since 1970.
//!
//! While a partition has timers, its owner writes a [`Tick`] to it at a fixed interval. So time passes on a quiet partition,
//! and a long gap between two records shows an outage.
//!
//! A copy takes effect at the time of its original, which is earlier than the clock. So each tick also says until when all
//! copies have arrived. While copied votes count in a partition, its timers follow that time instead of the clock.
//! If the copier goes on without a partition of a source topic, ticks and copies say since when its records are missing.

use std::ops::Range;

use common::avro::wire;
use serde::{Deserialize, Serialize};

use super::{intake::InputRecord, legacy};

/// Time between two regular ticks, in ms.
pub(crate) const TICK_INTERVAL_MS: i64 = 5_000;
/// If ticks were announced, a longer gap between two records is an outage; in ms.
pub const MAX_GAP_MS: i64 = 2 * TICK_INTERVAL_MS;
/// While ticks are overdue, ordinary records count as ticks once they have arrived without a gap for this time, in ms.
const STEADY_MS: i64 = 3 * MAX_GAP_MS;
/// An outage is remembered for as long as it has lasted, but at least for this time, in ms.
const MIN_REMEMBERED_MS: i64 = 5 * 60_000;

/// A record that only lets time pass. Its schema is [`common::schema::TICK`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tick {
    /// The partition that the tick was written to.
    pub partition: i32,
    /// The wall clock of the instance that wrote the tick.
    pub issued_at_ms: i64,
    /// Does another tick follow within `TICK_INTERVAL_MS`?
    pub repeats: bool,
    /// The copies of all records before this time precede the tick. `None` stands for the time of the tick.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copied_until_ms: Option<i64>,
    /// Set if `copied_until_ms` leaves out a partition of a source topic, whose records are missing since this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_since_ms: Option<i64>,
}

impl Tick {
    /// The key of each tick.
    pub const KEY: &[u8] = common::kafka::tick::KEY;

    /// The form for a header. Some consumers fail at a header that is not text.
    pub fn to_json(self) -> String {
        serde_json::json!(self).to_string()
    }

    /// Is this a tick whose header was dropped by a tool that has copied the topic?
    pub fn is_stripped(record: &InputRecord<'_>) -> bool {
        record.key == Some(Self::KEY) && record.value.is_none()
    }

    /// The tick in a record. The schema is not looked up, so that time passes while the registry is down.
    #[inline]
    pub fn of(record: &InputRecord<'_>) -> Option<Self> {
        if record.key != Some(Self::KEY) {
            return None;
        }
        let value = record.value?;
        match wire::split(value) {
            Ok((_, datum)) => legacy::tick_in_datum(datum),
            Err(_) => serde_json::from_slice(value).ok(),
        }
    }
}

/// The time of a partition. It is stored, so a change needs a new layout of the clock's row.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogClock {
    /// The highest timestamp that was read.
    pub now_ms: i64,
    /// The time of the last tick, if that has announced another one.
    tick_ms: Option<i64>,
    /// The end of the last gap.
    steady_since_ms: i64,
    /// The recent outages, the oldest first.
    outages: Vec<Range<i64>>,
    /// The clock's row has this at its end.
    #[serde(skip)]
    pub(super) copies: CopyTimes,
    /// The last time in which records of a source topic were missing. The clock's row has this after `copies`, if it is set.
    #[serde(skip)]
    pub(super) missing: Option<Range<i64>>,
}

/// How far the copies for a partition have come.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CopyTimes {
    /// See [`Tick::copied_until_ms`].
    complete_ms: i64,
    /// Timers wait for copies until those are complete up to this time.
    awaited_ms: i64,
}

impl LogClock {
    /// Moves on to the timestamp of the next record. An earlier timestamp changes nothing.
    #[inline(always)]
    pub fn advance(&mut self, timestamp_ms: i64) {
        if timestamp_ms.saturating_sub(self.now_ms) > MAX_GAP_MS {
            self.note_gap(timestamp_ms);
        }
        self.now_ms = self.now_ms.max(timestamp_ms);
    }

    /// Kafka often fails after the service has already stopped writing ticks, so no missing tick shows the outage.
    /// Therefore a steady flow of reports that ends counts as an outage, too. A gap between rare reports does not.
    #[cold]
    fn note_gap(&mut self, end_ms: i64) {
        let was_steady = self.now_ms.saturating_sub(self.steady_since_ms) >= STEADY_MS;
        if self.expects_tick() || self.tick_ms.is_some() && was_steady {
            self.outages.push(self.now_ms..end_ms);
        }
        self.steady_since_ms = end_ms;
    }

    /// Call this after [`Self::advance`] if the record is a tick.
    pub fn tick(&mut self, tick: Tick) {
        self.tick_ms = tick.repeats.then_some(self.now_ms);
        let said_ms = tick.copied_until_ms.unwrap_or(i64::MAX).min(self.now_ms);
        // Early in an outage, the next copy can still show that it has not begun yet.
        let mut starts = self.outages.iter().map(|outage| outage.start);
        let undecided_ms = starts.find(|at_ms| (*at_ms..=at_ms + MAX_GAP_MS).contains(&said_ms));
        let complete_ms = undecided_ms.unwrap_or(said_ms);
        self.copies.complete_ms = self.copies.complete_ms.max(complete_ms);
        if let Some(since_ms) = tick.missing_since_ms {
            self.note_missing(since_ms);
        }
    }

    /// Notes that records of a source topic are still missing. The latest start counts, because any vote from before it may
    /// have been renewed by a missing record.
    pub(crate) fn note_missing(&mut self, since_ms: i64) {
        let known = self.missing_at(self.now_ms);
        let known_ms = known.map_or(i64::MIN, |time| time.start);
        self.missing = Some(since_ms.max(known_ms).min(self.now_ms)..self.now_ms);
    }

    /// The time in which records of a source topic were missing, if it began before `at_ms`, and is still remembered then.
    #[inline]
    pub fn missing_at(&self, at_ms: i64) -> Option<&Range<i64>> {
        let missing = self.missing.as_ref();
        missing.filter(|time| time.start < at_ms && at_ms < remembered_until_ms(time))
    }

    /// The earliest time at which a copy takes effect whose original was written at `written_ms`.
    pub fn time_of_copy(&self, written_ms: i64) -> i64 {
        written_ms.max(self.copies.complete_ms).min(self.now_ms)
    }

    /// Takes a copy as proof that its agent could write at that time. An outage has then either not begun yet, or has ended.
    pub(crate) fn note_copy(&mut self, written_ms: i64) {
        let at_ms = self.time_of_copy(written_ms);
        self.outages.retain_mut(|outage| {
            if !outage.contains(&at_ms) {
                return true;
            }
            match at_ms - outage.start {
                ..=MAX_GAP_MS => outage.start = at_ms,
                _ => outage.end = at_ms,
            }
            outage.end - outage.start > MAX_GAP_MS
        });
    }

    /// Lets timers wait for copies, until those are complete up to `until_ms`.
    pub(crate) fn await_copies(&mut self, until_ms: i64) {
        self.copies.awaited_ms = self.copies.awaited_ms.max(until_ms);
    }

    /// Says that no further copy will come.
    pub fn end_copies(&mut self) {
        self.copies.awaited_ms = 0;
    }

    /// Is the copier behind the time that the partition waits for?
    #[inline(always)]
    pub fn awaits_copies(&self) -> bool {
        self.copies.complete_ms < self.copies.awaited_ms
    }

    /// The time until which all awaited records have arrived.
    #[inline(always)]
    pub(crate) fn complete_ms(&self) -> i64 {
        match self.awaits_copies() {
            true => self.copies.complete_ms.min(self.now_ms),
            false => self.now_ms,
        }
    }

    /// The time before `at_ms` whose copies are still missing, if that is longer than usual.
    pub fn copy_lag_at(&self, at_ms: i64) -> Option<Range<i64>> {
        let lag = self.copies.complete_ms..at_ms;
        (self.awaits_copies() && lag.end.saturating_sub(lag.start) > MAX_GAP_MS).then_some(lag)
    }

    /// Is a tick announced, and not overdue?
    pub(crate) fn expects_tick(&self) -> bool {
        self.tick_ms
            .is_some_and(|tick_ms| self.now_ms.saturating_sub(tick_ms) <= MAX_GAP_MS)
    }

    /// Begins again at `now_ms`, because the clock was ahead.
    pub fn set_back(&mut self, now_ms: i64) {
        *self = Self {
            now_ms,
            ..Self::default()
        };
    }

    /// A clock for the objects of all these `clocks`. An outage has begun when the first one with timers has stopped.
    pub fn interrupted<'c>(clocks: impl Iterator<Item = &'c Self> + Clone) -> Self {
        let now_ms = clocks.clone().map(|one| one.now_ms).max().unwrap_or(0);
        let ticking = clocks.filter(|one| one.tick_ms.is_some());
        let outage = ticking.map(|one| one.now_ms).min().unwrap_or(now_ms)..now_ms;
        Self {
            now_ms,
            outages: vec![outage],
            ..Self::default()
        }
    }

    /// Ends the outage of an [interrupted](Self::interrupted) clock.
    pub(crate) fn resume(&mut self, at_ms: i64) {
        if let Some(outage) = self.outages.last_mut() {
            outage.end = outage.end.max(at_ms);
        }
    }

    /// The outages that began before `at_ms` and are still remembered then, the newest first.
    #[inline]
    pub fn outages_at(&self, at_ms: i64) -> impl Iterator<Item = &Range<i64>> {
        let all = self.outages.iter().rev();
        all.filter(move |outage| outage.start < at_ms && at_ms < remembered_until_ms(outage))
    }

    /// Removes the outages that have no effect from `at_ms` on.
    pub(crate) fn forget_outages(&mut self, at_ms: i64) {
        self.outages.retain(|one| at_ms < remembered_until_ms(one));
        self.missing
            .take_if(|time| at_ms >= remembered_until_ms(time));
    }
}

/// From this time on, an outage has no effect.
pub fn remembered_until_ms(outage: &Range<i64>) -> i64 {
    let length_ms = outage.end.saturating_sub(outage.start);
    outage.end.saturating_add(length_ms.max(MIN_REMEMBERED_MS))
}

#[cfg(test)]
mod tests {
    use common::{avro::Schema, schema::TICK};

    use super::*;

    const FIRST: Tick = Tick {
        partition: 300,
        issued_at_ms: 1_700_000_000_000,
        repeats: true,
        copied_until_ms: None,
        missing_since_ms: None,
    };

    #[test]
    fn copies_show_which_part_of_a_gap_was_an_outage() {
        // The partition has no records from 100 s to 200 s.
        type Case<'a> = (&'a [i64], Option<(i64, i64)>);
        let cases: [Case<'_>; 6] = [
            (&[], Some((100, 200))),
            (&[90, 200], Some((100, 200))),
            (&[105, 115], Some((115, 200))),
            (&[105, 150, 170], Some((105, 150))),
            (&[150, 110, 120, 130, 140], None),
            (&[110, 120, 130, 140, 150, 160, 170, 180, 190], None),
        ];
        for (copies, expected) in cases {
            let mut clock = LogClock::default();
            clock.advance(100_000);
            clock.tick(FIRST);
            clock.advance(200_000);
            for seconds in copies {
                clock.note_copy(seconds * 1_000);
            }
            let found = clock.outages_at(clock.now_ms);
            let found = Vec::from_iter(found.map(|one| (one.start / 1_000, one.end / 1_000)));
            assert_eq!(found, Vec::from_iter(expected), "{copies:?}");
        }
    }

    #[test]
    fn a_gap_is_an_outage_only_if_a_tick_was_announced() {
        // Each record has its time in seconds, and a tick also has `repeats`.
        type Case<'a> = (&'a [(i64, Option<bool>)], &'a [(i64, i64)]);
        let cases: [Case<'_>; 9] = [
            (
                &[
                    (1, Some(true)),
                    (11, None),
                    (21, None),
                    (31, None),
                    (100, None),
                    (130, None),
                ],
                &[(31, 100)],
            ),
            (
                &[
                    (1, Some(false)),
                    (11, None),
                    (21, None),
                    (31, None),
                    (100, None),
                ],
                &[],
            ),
            (&[(1, None), (100, None)], &[]),
            (&[(1, Some(true)), (11, None)], &[]),
            (&[(1, Some(true)), (3, None), (100, None)], &[(3, 100)]),
            (&[(1, Some(true)), (6, Some(false)), (100, None)], &[]),
            (&[(1, Some(true)), (30, None), (60, None)], &[(1, 30)]),
            (
                &[(1, Some(true)), (30, Some(true)), (60, None)],
                &[(30, 60), (1, 30)],
            ),
            (&[(50, Some(true)), (0, None), (55, None)], &[]),
        ];
        for (records, expected) in cases {
            let mut clock = LogClock::default();
            for (seconds, repeats) in records {
                clock.advance(seconds * 1_000);
                if let Some(repeats) = *repeats {
                    clock.tick(Tick { repeats, ..FIRST });
                }
            }
            let found = clock.outages_at(clock.now_ms);
            let found = Vec::from_iter(found.map(|one| (one.start / 1_000, one.end / 1_000)));
            assert_eq!(found, expected, "{records:?}");
            clock.forget_outages(clock.now_ms + MIN_REMEMBERED_MS);
            assert!(clock.outages.is_empty());
        }
    }

    #[test]
    fn a_tick_in_avro_is_read_and_no_other_record_is_one() {
        let schema = Schema::parse(7, TICK).unwrap();
        let value = common::avro::Encoder::new(schema.into())
            .encode(&FIRST)
            .unwrap();
        let read = |key, value| {
            Tick::of(&InputRecord {
                offset: 0,
                timestamp_ms: None,
                key: Some(key),
                value: Some(value),
            })
        };
        let longer = [&value[..], &[0]].concat();
        assert_eq!(read(Tick::KEY, &value), Some(FIRST));
        assert_eq!(read(b"site", &value), None);
        assert_eq!(read(Tick::KEY, &longer), None);
        assert_eq!(read(Tick::KEY, &value[..8]), None);
    }

    #[test]
    fn the_header_of_a_tick_is_text() {
        let tick = Tick {
            copied_until_ms: Some(7),
            missing_since_ms: Some(3),
            ..FIRST
        };
        let text = tick.to_json();
        let record = InputRecord {
            offset: 0,
            timestamp_ms: None,
            key: Some(Tick::KEY),
            value: Some(text.as_bytes()),
        };
        assert_eq!(Tick::of(&record), Some(tick));
    }
}
