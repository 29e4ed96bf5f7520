//! Records and timers whose effects must be undone, because the processor has panicked, or has made a value too large.
//!
//! The task notes the event, and its caller discards the epoch. When the event comes again, it is not processed.

use super::{
    RecordWait, Task,
    epoch::Destination,
    processor::{Failure, MAX_VALUE_BYTES, Processor, Reason, Rejected},
};
use crate::metrics::TIMER_PANICS;

/// A timer that has failed this often is skipped.
pub(super) const TIMER_ATTEMPTS: u8 = 2;

impl<P: Processor> Task<P> {
    /// Lets `process` handle the record at `offset`, unless that has failed before.
    #[inline(always)]
    pub(super) fn guarded(
        &mut self,
        offset: i64,
        process: impl FnOnce(&mut Self) -> Result<Option<RecordWait>, Failure>,
    ) -> Result<Option<RecordWait>, Failure> {
        if let Some(rejected) = self.undone.get(&offset) {
            // Otherwise, the next bad record would discard this progress, too.
            self.awaits_commit = !P::CATCHES_UP;
            return Err(rejected.clone().into());
        }
        let outputs = if P::CATCHES_UP { 0 } else { self.outputs.len() };
        self.processing = Some(offset);
        let processed = process(self);
        self.processing = None;
        if !P::CATCHES_UP
            && let Some(why) = self.oversized(outputs)
        {
            let rejected = Rejected::new(Reason::ObjectTooLarge, &why);
            self.undone.insert(offset, rejected);
            return Err(Failure::Broken(why));
        }
        processed
    }

    /// Call this after a timer has fired. `outputs` is the number of outputs before that.
    pub(super) fn check_timer(&mut self, outputs: usize) -> Result<(), Failure> {
        let Some((timer, why)) = self.firing.take().zip(self.oversized(outputs)) else {
            return Ok(());
        };
        metrics::counter!(TIMER_PANICS).increment(1);
        self.failed_timers.insert(timer, TIMER_ATTEMPTS);
        Err(Failure::Broken(format!("a timer is skipped: {why}")))
    }

    /// Describes what the last event has made too large for a Kafka record. The outputs from the index `from` on are its own.
    fn oversized(&mut self, from: usize) -> Option<String> {
        let describe = |what: &str, key: &[u8], bytes: usize| {
            let key = String::from_utf8_lossy(key);
            format!("{what} {key:?} would have {bytes} bytes")
        };
        let mut outputs = self.outputs.range(from..self.outputs.len());
        let output = outputs.find_map(|output| {
            let (key, value) = (output.key?, output.value?);
            (output.to == Destination::States && key.len() + value.len() > MAX_VALUE_BYTES)
                .then(|| describe("the published value of", key, value.len()))
        });
        let value = self.objects.oversized();
        let value = value.map(|(key, bytes)| describe("the value of", key, bytes));
        let what = value.or(self.stores.oversized.take()).or(output)?;
        self.must_abandon = true;
        Some(format!("{what}, more than the {MAX_VALUE_BYTES} allowed"))
    }

    /// Was the last error that of an oversized value? The caller must then call [`Self::abandon`], and can go on.
    pub(crate) fn must_abandon(&self) -> bool {
        self.must_abandon
    }

    /// Notes that the processor has panicked with the message `why`, if that has happened in this task. The record that
    /// it was working on becomes a dead letter when it is read again. Returns the offset of this record. The caller must
    /// call [`Self::abandon`].
    pub(crate) fn note_panic(&mut self, why: &str) -> Option<i64> {
        let offset = self.processing.take()?;
        let rejected = Rejected::new(Reason::Panicked, why);
        self.undone.insert(offset, rejected);
        Some(offset)
    }

    /// Like [`Self::note_panic`], for a timer. Returns its key.
    pub(crate) fn note_timer_panic(&mut self) -> Option<String> {
        let timer = self.firing.take()?;
        let key = String::from_utf8_lossy(&timer.1).into_owned();
        metrics::counter!(TIMER_PANICS).increment(1);
        *self.failed_timers.entry(timer).or_default() += 1;
        Some(key)
    }
}
