//! How time passes in a task: its clock moves on, and timers and the sweep follow in the background.

use common::{avro::wire, process::panics};

use super::{
    Schemas, Task,
    clock_row::{ClockRow, Discontinuity, processor_digest},
    hooks::{ProducerTime, TaskProcessor},
    intake::InputRecord,
    legacy,
    processor::{Event, Failure},
    published::{NO_OUTPUT, OutputMark},
    replay::Phase,
    sweep::Sweep,
};
use crate::{
    kafka::LOOK_AHEAD,
    store::{
        OBJECT_LAYOUT, StoreError,
        keys::{CLOCK, PROCESSOR},
        rows::Rows,
    },
};

/// Maximum number of timers fired in one call, so that records are not delayed when many objects expire together.
const TIMERS_AT_ONCE: usize = 250;

/// What a task knows about the clock of its instance.
#[derive(Default)]
pub(crate) struct WallClock {
    pub(super) now_ms: i64,
    /// Was the task's clock last moved by something other than a timestamp?
    is_followed: bool,
    /// Was a record dated in the future? Then the task's clock may be behind. The worker clears this.
    pub(crate) has_future_records: bool,
}

impl<P: TaskProcessor> Task<P> {
    /// Continues with the committed clock, and begins the sweep if one is needed.
    pub(super) fn load_clock(&mut self) -> Result<(), StoreError> {
        let stored = ClockRow::read(&self.store)?;
        let rules = self.processor.identify_rules();
        self.time = stored.unwrap_or_else(|| ClockRow {
            rules_id: rules.spelling,
            rules_meaning: rules.meaning,
            created_ms: self.wall.now_ms,
            outputs: OutputMark {
                last: Some(NO_OUTPUT),
                unverified_since_ms: None,
            },
            ..ClockRow::default()
        });
        let time = &mut self.time;
        let has_new_rules = rules != time.rules() && rules.is_same_as(time.rules()) != Some(true);
        time.rules_id = rules.spelling;
        time.rules_meaning = rules.meaning;
        time.has_had_other_rules |= has_new_rules;
        if std::mem::take(&mut time.is_interrupted) {
            time.clock.resume(self.wall.now_ms);
            time.note(Discontinuity::Imported);
        }
        if std::mem::take(&mut time.is_of_earlier_release) {
            time.note(Discontinuity::EarlierRelease);
        }
        time.processor_digest = processor_digest(self.store.get(&[PROCESSOR])?.as_deref());
        let stored_offset = self.store.input_offset()?;
        if time.digest != self.digests.committed
            || stored_offset.is_some_and(|offset| offset != time.next_offset)
        {
            let last = self.positions.bookmark(self.partition)?;
            let resumed_ms = legacy::time_without_clock_row(last, self.wall.now_ms);
            time.clock.set_back(resumed_ms.max(time.clock.now_ms));
            time.note(Discontinuity::EarlierRelease);
            time.outputs = OutputMark::default();
        } else if self.epochs.committed_offset != time.next_offset {
            time.note(Discontinuity::LogChanged);
        }
        if has_new_rules && rules.is_known() {
            self.time.new_rules_ms = Some(self.time.clock.now_ms.min(self.replay_end_ms()));
        }
        self.processor.set_new_rules(self.time.new_rules_ms);
        self.sweep = Sweep::at_start(&self.processor, self.time.clock.now_ms);
        Ok(())
    }

    /// Adds the row of the clock to an epoch.
    pub(super) fn save_clock(&mut self, rows: &mut Rows) {
        self.time.settled_ms = self.settled_ms();
        self.time.next_offset = self.position();
        self.use_layout();
        let lowest_layout = std::mem::replace(&mut self.lowest_layout, OBJECT_LAYOUT);
        let time = &mut self.time;
        time.digest = self.digests.rows;
        if self.wall.is_followed {
            time.note(Discontinuity::WallClock);
        } else if time.replay.is_some() {
            time.note(Discontinuity::Imported);
        } else if lowest_layout < OBJECT_LAYOUT {
            time.note(Discontinuity::EarlierRelease);
        }
        rows.push_with(&[CLOCK], |out| time.encode(out));
    }

    /// The clock, and what is stored with it.
    pub fn time(&self) -> &ClockRow {
        &self.time
    }

    /// Like [`Self::time`], for changes that the next epoch stores.
    pub fn time_mut(&mut self) -> &mut ClockRow {
        &mut self.time
    }

    /// Moves the clock on to the timestamp of the record that is offered next.
    #[inline(always)]
    pub fn advance(&mut self, timestamp_ms: i64) {
        self.wall.is_followed = false;
        self.time.clock.advance(timestamp_ms);
    }

    /// Moves the clock on to a time that is not in the log.
    pub(crate) fn advance_by_wall_clock(&mut self, wall_ms: i64) {
        self.wall.is_followed = true;
        self.time.note(Discontinuity::WallClock);
        self.time.clock.advance(wall_ms);
    }

    /// The time that the producer has written into a record, if the processor can read it now.
    #[cold]
    pub(crate) fn producer_time(
        &self,
        record: &InputRecord<'_>,
        schemas: &mut impl Schemas,
    ) -> Option<ProducerTime> {
        let (id, datum) = wire::split(record.value?).ok()?;
        let schema = schemas.lookup(id)?.ok()?;
        // A panic is handled when the record is processed.
        panics::catch(|| self.processor.producer_time(&schema, datum)).ok()?
    }

    /// The wall clock decides only when digests and other repeated records are written.
    pub fn set_wall_clock(&mut self, wall_ms: i64) {
        self.wall.now_ms = wall_ms;
    }

    /// A time before which no timer is due, in ms since 1970.
    pub fn next_timer_ms(&self) -> i64 {
        self.timers.next_due_ms()
    }

    /// May a timer be due by the task's clock?
    pub(crate) fn has_due_timers(&self) -> bool {
        self.timers.is_due(self.due_until_ms())
    }

    /// Has [`Self::fire_due`] anything to do?
    pub fn has_due_work(&self) -> bool {
        self.has_due_timers()
            || self.sweep.is_some()
            || matches!(self.phase(), Phase::Reconciling(_))
    }

    /// See [`ClockRow::settled_ms`].
    pub(super) fn settled_ms(&self) -> i64 {
        self.time
            .clock
            .now_ms
            .saturating_add(1)
            .min(self.next_timer_ms())
            .min(self.processor.pending_change_ms().unwrap_or(i64::MAX))
            .min(self.time.new_rules_ms.unwrap_or(i64::MAX))
    }

    /// Forgets the outages and the settings that have no effect from `at_ms` on, unless a copy can still be older.
    pub(super) fn forget_before(&mut self, at_ms: i64) {
        let at_ms = at_ms.min(self.time.clock.complete_ms());
        self.processor.settled(at_ms);
        self.time.clock.forget_outages(at_ms);
    }

    /// Is there a change for the whole partition that has not reached all values yet?
    pub(super) fn has_pending_change(&self) -> bool {
        self.processor.pending_change_ms().is_some() || self.time.new_rules_ms.is_some()
    }

    /// The time up to which timers are due. They wait for copies, but a change for the whole partition cannot.
    #[inline]
    pub(crate) fn due_until_ms(&self) -> i64 {
        let clock = &self.time.clock;
        if !clock.awaits_copies() {
            return clock.now_ms;
        }
        let rules_ms = self.time.new_rules_ms.unwrap_or(0);
        let change_ms = self.processor.last_change_ms().max(rules_ms);
        clock.complete_ms().max(change_ms).min(clock.now_ms)
    }

    fn replay_end_ms(&self) -> i64 {
        self.time.replay.map_or(i64::MAX, |end| end.until_ms)
    }

    /// The time up to which timers may fire now.
    pub(super) fn timer_limit_ms(&self) -> i64 {
        self.due_until_ms().min(self.replay_end_ms())
    }

    /// Sets the task's clock to `now_ms`, and fires due timers, a limited number per call. Each timer takes effect at its
    /// due time. Returns `true` if more may be due.
    ///
    /// # Errors
    /// Fails if the store or the processor fails; the task must then be closed.
    pub fn fire_timers(&mut self, now_ms: i64) -> Result<bool, Failure> {
        self.time.clock.now_ms = now_ms;
        self.wall.now_ms = now_ms;
        self.fire_due()
    }

    /// Like [`Self::fire_timers`], by the task's own clock.
    pub fn fire_due(&mut self) -> Result<bool, Failure> {
        self.fire_some(TIMERS_AT_ONCE)
    }

    /// Fires up to `limit` timers. If fewer are due, goes on with the sweep.
    pub fn fire_some(&mut self, limit: usize) -> Result<bool, Failure> {
        if let Some(error) = self.load_error.take() {
            return Err(error.into());
        }
        self.reach_end_of_replay();
        let until_ms = self.timer_limit_ms();
        self.withholding_outputs(|task| task.fire_until(until_ms, limit))?;
        if let Phase::Reconciling(end) = self.phase()
            && self.sweep.is_none()
            && !self.timers.is_due(until_ms)
        {
            self.reconcile_some(end)?;
        }
        Ok(self.has_due_work())
    }

    fn fire_until(&mut self, until_ms: i64, limit: usize) -> Result<(), Failure> {
        let mut fired = 0;
        if !P::TASK_DUTIES.orders_timers {
            fired = self.fire_batch(until_ms, limit)?;
        } else {
            // A timer can set or cancel the timers of other keys, so only those of one moment are taken together.
            while fired < limit && self.timers.is_due(until_ms) {
                let moment_ms = self.next_timer_ms().max(0).min(until_ms);
                fired += match self.fire_batch(moment_ms, limit - fired)? {
                    // The batch has read the rows of a restored table instead.
                    0 if self.timers.is_due(moment_ms) => limit,
                    count => count.max(1),
                };
            }
        }
        if fired < limit {
            // Reading a row costs less than firing a timer.
            self.sweep_some(until_ms, 2 * limit)?;
        }
        Ok(())
    }

    /// Returns the number of timers that have fired.
    fn fire_batch(&mut self, until_ms: i64, limit: usize) -> Result<usize, Failure> {
        let due = self.timers.take_due(until_ms, limit)?;
        let keys = due.iter().map(|(_, key)| &key[..]);
        if !self.objects.keeps_objects() {
            self.objects.preload(keys)?;
        } else if let Some(upcoming) = self.timers.newly_read() {
            self.objects.preload(keys.chain(upcoming))?;
        }
        for some in due.chunks(LOOK_AHEAD) {
            self.objects.prefetch(some.iter().map(|(_, key)| &key[..]));
            for timer in some {
                let due_ms = timer.0;
                let key = &timer.1[..];
                if !P::TASK_DUTIES.orders_timers {
                    self.process_timer(key, due_ms, due_ms)?;
                } else if self.undo.admit_timer(timer) {
                    // A timer that was set for the past must not turn the time back.
                    let now_ms = self.time.event_ms.min(self.time.clock.now_ms).max(due_ms);
                    self.time.event_ms = now_ms;
                    let outputs = self.outputs.len();
                    self.process_timer(key, due_ms, now_ms)?;
                    self.check_timer(outputs)?;
                }
            }
        }
        self.timers_fired.increment(due.len() as u64);
        Ok(due.len())
    }

    fn process_timer(&mut self, key: &[u8], due_ms: i64, now_ms: i64) -> Result<(), Failure> {
        self.with_context(now_ms, None, |processor, context| {
            processor.process(Event::Timer { key, due_ms }, context)
        })?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        service::{Context, JsonValue, Processor},
        store,
        task::{intake::InputRecord, undo::TIMER_ATTEMPTS},
    };

    /// Publishes the time at which a timer fires.
    struct Fragile;

    #[derive(serde::Serialize, serde::Deserialize)]
    struct Due;

    impl JsonValue for Due {}

    impl Processor for Fragile {
        type Value = Due;

        fn process(
            &mut self,
            event: Event<'_>,
            task: &mut Context<'_, Due>,
        ) -> Result<(), Failure> {
            match event {
                Event::Timer { key: b"bad", .. } | Event::Record(_) | Event::Raw(_) => {
                    panic!("a bad timer")
                }
                Event::Timer { key, .. } => task
                    .outputs
                    .emit(key, Some(task.now_ms.to_string().as_bytes())),
            }
            Ok(())
        }
    }

    #[test]
    fn the_clock_continues_after_the_last_timers_of_an_earlier_release() {
        let mut task = Task::with_timers(Fragile, [("", 0); 0]);
        // The record before offset 7 was read at 1,000 ms.
        let bookmark = [7, 0, 0, 6, 0, 990, 1_000, 0]
            .map(i64::to_be_bytes)
            .concat();
        let key = store::keys::bookmark_key(0);
        let rows = [
            (&[store::INPUT][..], Some(&bookmark[..8])),
            (&key, Some(&bookmark)),
        ];
        task.store.apply(rows, 1, None).unwrap();
        for (wall_ms, expected_ms) in [(0, 1_000), (4_000, 4_000), (300_000, 11_000)] {
            task.set_wall_clock(wall_ms);
            task.load_clock().unwrap();
            assert_eq!(task.time.clock.now_ms, expected_ms);
        }
    }

    #[test]
    fn timers_fire_at_their_times_and_one_that_panics_is_skipped() {
        let timers = [("before", 20), ("bad", 30), ("after", 40), ("past", 5)];
        let mut task = Task::with_timers(Fragile, timers);
        task.advance(10);
        // As if a record had set the timers.
        task.time.event_ms = 10;
        task.pass(&InputRecord {
            offset: 0,
            timestamp_ms: Some(10),
            key: None,
            value: None,
        });
        let epoch = task.close_epoch().unwrap();
        epoch.apply_to(task.store(), 1).unwrap();
        task.committed();
        for _ in 0..TIMER_ATTEMPTS {
            assert!(panics::catch(|| task.fire_timers(99)).is_err());
            assert_eq!(task.note_timer_panic().as_deref(), Some("bad"));
            task.abandon();
        }
        assert!(!task.fire_timers(99).unwrap());
        let times = task.outputs.iter().filter_map(|output| output.value);
        assert_eq!(Vec::from_iter(times), [b"10", b"20", b"40"]);
    }
}
