//! Records and timers whose effects must be undone, because the processor has panicked, or has made a value too large.
//!
//! The task notes the event, and its caller discards the epoch. When the event comes again, it is not processed.

use std::collections::BTreeMap;

use super::{
    RecordWait, Task,
    epoch::Destination,
    hooks::TaskProcessor,
    processor::{Failure, MAX_VALUE_BYTES, Reason, Rejected},
    timers::Timer,
};
use crate::metrics::TIMER_PANICS;

/// A timer that has failed this often is skipped.
pub(super) const TIMER_ATTEMPTS: u8 = 2;

/// The events that have failed, and the one that may fail next.
#[derive(Default)]
pub(super) struct Undo {
    /// Offset of the record that the processor is working on.
    processing: Option<i64>,
    /// The timer that the processor is working on.
    firing: Option<Timer>,
    /// The offsets of the uncommitted records that were undone, each with its reason.
    undone: BTreeMap<i64, Rejected>,
    /// How often each timer has failed, until a commit has removed it.
    failed_timers: BTreeMap<Timer, u8>,
    must_abandon: bool,
    awaits_commit: bool,
}

impl Undo {
    /// Has the current epoch passed an undone record?
    pub(super) fn awaits_commit(&self) -> bool {
        self.awaits_commit
    }

    pub(super) fn end_wait(&mut self) {
        self.awaits_commit = false;
    }

    /// Notes that a timer fires now. Returns `false` if it must be skipped instead.
    pub(super) fn admit_timer(&mut self, timer: &Timer) -> bool {
        let may_fire = self.failed_timers.get(timer) < Some(&TIMER_ATTEMPTS);
        self.firing = may_fire.then(|| timer.clone());
        may_fire
    }

    /// Forgets the records before `offset`, and the timers before `settled_ms`.
    pub(super) fn committed(&mut self, offset: i64, settled_ms: i64) {
        self.undone.retain(|undone, _| *undone >= offset);
        self.failed_timers
            .retain(|(due_ms, _), _| *due_ms >= settled_ms);
    }

    pub(super) fn abandoned(&mut self) {
        self.must_abandon = false;
        self.awaits_commit = false;
    }
}

impl<P: TaskProcessor> Task<P> {
    /// Lets `process` handle the record at `offset`, unless that has failed before.
    #[inline(always)]
    pub(super) fn guarded(
        &mut self,
        offset: i64,
        process: impl FnOnce(&mut Self) -> Result<Option<RecordWait>, Failure>,
    ) -> Result<Option<RecordWait>, Failure> {
        if let Some(rejected) = self.undo.undone.get(&offset) {
            self.undo.awaits_commit = true;
            return Err(rejected.clone().into());
        }
        let outputs = P::TASK_DUTIES.checks_sizes.then(|| self.outputs.len());
        self.undo.processing = Some(offset);
        let processed = process(self);
        self.undo.processing = None;
        if let Some(outputs) = outputs
            && let Some(why) = self.oversized(outputs)
        {
            let rejected = Rejected::new(Reason::ObjectTooLarge, &why);
            self.undo.undone.insert(offset, rejected);
            return Err(Failure::Broken(why));
        }
        processed
    }

    /// Call this after a timer has fired. `outputs` is the number of outputs before that.
    pub(super) fn check_timer(&mut self, outputs: usize) -> Result<(), Failure> {
        let Some((timer, why)) = self.undo.firing.take().zip(self.oversized(outputs)) else {
            return Ok(());
        };
        metrics::counter!(TIMER_PANICS).increment(1);
        self.undo.failed_timers.insert(timer, TIMER_ATTEMPTS);
        Err(Failure::Broken(format!("a timer is skipped: {why}")))
    }

    /// Describes what the last event has made too large for a Kafka record. The outputs from the index `from` on are its own.
    fn oversized(&mut self, from: usize) -> Option<String> {
        let mut outputs = self.outputs.range(from..self.outputs.len());
        let output = outputs.find_map(|output| {
            let key = output.key?;
            let value = output.value?;
            (output.to == Destination::States && key.len() + value.len() > MAX_VALUE_BYTES)
                .then(|| describe_size("the published value of", key, value.len()))
        });
        let value = self.objects.oversized();
        let value = value.map(|(key, bytes)| describe_size("the value of", key, bytes));
        let what = value.or(self.stores.oversized.take()).or(output)?;
        self.undo.must_abandon = true;
        Some(format!("{what}, more than the {MAX_VALUE_BYTES} allowed"))
    }

    /// Was the last error that of an oversized value? The caller must then call [`Self::abandon`], and can go on.
    pub fn must_abandon(&self) -> bool {
        self.undo.must_abandon
    }

    /// Notes that the processor has panicked with the message `why`, if that has happened in this task. The record that
    /// it was working on becomes a dead letter when it is read again. Returns the offset of this record. The caller must
    /// call [`Self::abandon`].
    pub(crate) fn note_panic(&mut self, why: &str) -> Option<i64> {
        let offset = self.undo.processing.take()?;
        let rejected = Rejected::new(Reason::Panicked, why);
        self.undo.undone.insert(offset, rejected);
        Some(offset)
    }

    /// Like [`Self::note_panic`], for a timer. Returns its key.
    pub(crate) fn note_timer_panic(&mut self) -> Option<String> {
        let timer = self.undo.firing.take()?;
        let key = String::from_utf8_lossy(&timer.1).into_owned();
        metrics::counter!(TIMER_PANICS).increment(1);
        *self.undo.failed_timers.entry(timer).or_default() += 1;
        Some(key)
    }
}

fn describe_size(what: &str, key: &[u8], bytes: usize) -> String {
    let key = String::from_utf8_lossy(key);
    format!("{what} {key:?} would have {bytes} bytes")
}
