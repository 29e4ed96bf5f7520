//! After a reset or an import, a task processes records again whose outputs consumers already have. It publishes nothing
//! meanwhile, and notes the last output of each key. At the end, it compares those with the output topic, and publishes the
//! differences.
//!
//! Dead letters and forwarded records of that time are dropped, because their topics have them.

use serde::{Deserialize, Serialize};

use super::{
    RecordWait, Schemas, Task,
    clock_row::Discontinuity,
    epoch::Destination,
    hooks::{KeyOutputs, TaskProcessor},
    intake::TaskRecord,
    processor::Failure,
    stores::{NamedKey, NamedStores},
};

/// The store with the last value of each key in the output topic. The command that begins a replay fills it.
pub const PUBLISHED: &str = "published";
/// The store with the last output of each key in the replay.
pub const REPLAYED: &str = "replayed";

/// The key of the row for the output key `key` in one of the two stores.
#[must_use]
pub fn row_key(store: &str, key: &[u8]) -> Vec<u8> {
    let object = "";
    NamedKey { object, store, key }.row_key()
}

/// How far a partition was processed before its state was replaced.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplayEnd {
    /// The offset of the first record that was not processed.
    pub next_offset: i64,
    /// The time of the partition, in ms since 1970.
    pub until_ms: i64,
    /// Must equal outputs be published too, because the output topic may be replaced?
    pub republishes: bool,
}

/// How far a task is with its replay.
pub(super) enum Phase {
    Replaying,
    /// All records are processed, so that only the differences are left.
    Reconciling(ReplayEnd),
    Live,
}

/// The last key that was reconciled in each of the two stores.
#[derive(Default)]
pub(super) struct Cursor([Vec<u8>; 2]);

impl Cursor {
    /// The next few keys; none at the end.
    fn next_page(&mut self, stores: &mut NamedStores) -> Result<Vec<Vec<u8>>, Failure> {
        let mut page = Vec::new();
        // A key that is in both stores is deleted from both when its row in the first store is handled. So the second
        // store has only the remaining keys.
        for (store, from) in [REPLAYED, PUBLISHED].iter().zip(&mut self.0) {
            if page.is_empty() {
                let prefix = row_key(store, &[]);
                page = stores.page(&prefix, &row_key(store, from))?;
                for (row, _) in &mut page {
                    row.drain(..prefix.len());
                    from.clone_from(row);
                }
            }
        }
        Ok(page.into_iter().map(|(key, _)| key).collect())
    }
}

impl<P: TaskProcessor> Task<P> {
    /// Like [`Self::offer`]. The first new record waits until the differences are published.
    #[cold]
    #[inline(never)]
    pub(super) fn offer_in_replay(
        &mut self,
        record: &TaskRecord<'_>,
        schemas: &mut impl Schemas,
    ) -> Result<Option<RecordWait>, Failure> {
        match &mut self.time.replay {
            Some(end) if record.offset < end.next_offset => {
                end.until_ms = end.until_ms.max(self.time.clock.now_ms);
                self.withholding_outputs(|task| task.offer_now(record, schemas))
            }
            _ => {
                self.note_end_of_log();
                Ok(Some(RecordWait::DueWork))
            }
        }
    }

    /// Says that no further record will be replayed. The last offsets may hold only the ends of transactions.
    pub fn note_end_of_log(&mut self) {
        if let Some(end) = &mut self.time.replay {
            end.next_offset = 0;
        }
    }

    pub(super) fn phase(&self) -> Phase {
        match self.time.replay {
            None => Phase::Live,
            Some(end) if self.position() < end.next_offset => Phase::Replaying,
            Some(end) => Phase::Reconciling(end),
        }
    }

    /// Runs `step`. During a replay, its outputs are not published.
    pub(super) fn withholding_outputs<T>(
        &mut self,
        step: impl FnOnce(&mut Self) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        if self.time.replay.is_none() {
            return step(self);
        }
        let earlier = std::mem::take(&mut self.outputs);
        let result = step(self);
        let outputs = std::mem::replace(&mut self.outputs, earlier);
        for output in outputs.iter().filter(|one| one.to == Destination::States) {
            let key = row_key(REPLAYED, output.key.unwrap_or_default());
            self.stores.put(key, output.value.map(<[u8]>::to_vec))?;
        }
        result
    }

    /// Moves the clock on to the end of the replay, once its records are processed.
    pub(super) fn reach_end_of_replay(&mut self) {
        if let Phase::Reconciling(end) = self.phase() {
            self.time.clock.now_ms = self.time.clock.now_ms.max(end.until_ms);
        }
    }

    /// Publishes the differences of the next few keys. Ends the replay after the last one.
    pub(super) fn reconcile_some(&mut self, end: ReplayEnd) -> Result<(), Failure> {
        let page = self.reconciled.next_page(&mut self.stores)?;
        if page.is_empty() {
            self.time.replay = None;
            self.time.note(Discontinuity::Imported);
            // This makes the epoch store the clock, even if nothing else has changed.
            self.epochs.next_offset = Some(self.position());
            tracing::info!(partition = self.partition, "the replay has ended");
        }
        for key in &page {
            let published = self.stores.put(row_key(PUBLISHED, key), None)?;
            let replayed = self.stores.put(row_key(REPLAYED, key), None)?;
            let outputs = KeyOutputs {
                key,
                published: published.as_deref(),
                replayed: replayed.as_deref(),
                republishes: end.republishes,
            };
            self.with_context(end.until_ms, None, |processor, context| {
                processor.reconcile(&outputs, context)
            })?;
        }
        Ok(())
    }
}
