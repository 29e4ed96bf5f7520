//! What a task needs from its processor.
//!
//! Authors of services implement the small trait [`Processor`]. [`TaskProcessor`] adds the hooks of the engine's own processors:
//! replays, repairs, new rules, and a row for the whole partition.

use common::avro::{Schema, wire};

use super::{
    epoch::Outputs,
    processor::{Context, Event, Failure, Processor, Value},
    published::{Difference, Fingerprints},
    rules_id::RulesId,
};

/// A processor as a task sees it. Each [`Processor`] is one, with the defaults of all hooks.
pub trait TaskProcessor: Send + 'static {
    /// See [`Processor::Value`].
    type Value: Value;

    /// See [`Processor::RAW_RECORDS`].
    const RAW_RECORDS: bool = false;

    /// What the task does for this processor.
    const TASK_DUTIES: TaskDuties = TaskDuties::all(true);

    /// Set if the output topic has the latest value of each row, so that the two can be compared.
    const FINGERPRINTS: Option<Fingerprints> = None;

    /// See [`Processor::process`].
    fn process(
        &mut self,
        event: Event<'_>,
        context: &mut Context<'_, Self::Value>,
    ) -> Result<(), Failure>;

    /// Called for each key at the end of a replay. Publishes what the consumers of the output topic lack.
    fn reconcile(
        &mut self,
        outputs: &KeyOutputs<'_>,
        context: &mut Context<'_, Self::Value>,
    ) -> Result<(), Failure> {
        if outputs.must_publish() {
            context.outputs.emit(outputs.key, outputs.replayed);
        }
        Ok(())
    }

    /// Makes a row and the output topic agree, unless the row has changed since they were compared. The store may have lost
    /// the changes from `lost_since_ms` on.
    fn repair(
        &mut self,
        _difference: &Difference,
        _lost_since_ms: i64,
        _context: &mut Context<'_, Self::Value>,
    ) -> Result<(), Failure> {
        Ok(())
    }

    /// The time in a record. It shows which clock is right if those of the broker and the instance differ.
    fn producer_time(&self, _schema: &Schema, _datum: &[u8]) -> Option<ProducerTime> {
        None
    }

    /// Must the task not start without the schemas of stored records, because decisions depend on them?
    fn awaits_stored_schemas(&self) -> bool {
        false
    }

    /// Must the task read all rows, to find values that were stored under other settings, or that a
    /// [change](Self::pending_change_ms) has not reached? It asks at its start.
    fn revisits(&self) -> bool {
        false
    }

    /// Does the processor need [`Self::revisit`] for the value in this row?
    fn needs_revisit(&self, _row: &[u8], _now_ms: i64) -> bool {
        false
    }

    /// Brings a value up to date for which [`Self::needs_revisit`] was true. It may have changed since.
    fn revisit(
        &mut self,
        _key: &[u8],
        _context: &mut Context<'_, Self::Value>,
    ) -> Result<(), Failure> {
        Ok(())
    }

    /// Called when all rows have been read. If a [change](Self::pending_change_ms) is left, they are read again.
    fn revisited(&mut self) {}

    /// The time of the oldest change of the whole partition that has not reached all values.
    fn pending_change_ms(&self) -> Option<i64> {
        None
    }

    /// The time of the newest such change, even if it has reached all values; 0 without one.
    fn last_change_ms(&self) -> i64 {
        0
    }

    /// Says that no event before `at_ms` will follow.
    fn settled(&mut self, _at_ms: i64) {}

    /// Identifies the settings that decide about the outputs.
    fn identify_rules(&self) -> RulesId {
        RulesId::default()
    }

    /// Says when the processor's rules have replaced others, or with `None` that they have reached all values.
    fn set_new_rules(&mut self, _since_ms: Option<i64>) {}

    /// Like [`Self::needs_revisit`], for a value that a [change](Self::pending_change_ms) has not reached.
    fn lacks_change(&self, _key: &[u8], _row: &[u8], _now_ms: i64) -> bool {
        false
    }

    /// After a [change](Self::pending_change_ms), must this row be revisited before the others?
    fn is_urgent(&self, _row: &[u8]) -> bool {
        false
    }

    /// Continues with the committed [`ProcessorRow`], at the start and after uncommitted changes were discarded. An error
    /// says what is wrong with the row.
    fn load_row(&mut self, _row: Option<&[u8]>) -> Result<(), String> {
        Ok(())
    }

    /// Returns the processor's row if it has changed since the last call. Called at the end of each epoch, also of an empty
    /// one. `outputs` are committed with the row. The time is that of the wall clock.
    fn save_row(&mut self, _outputs: &mut Outputs, _now_ms: i64) -> Option<ProcessorRow> {
        None
    }
}

impl<P: Processor> TaskProcessor for P {
    type Value = P::Value;

    const RAW_RECORDS: bool = P::RAW_RECORDS;

    #[inline(always)]
    fn process(
        &mut self,
        event: Event<'_>,
        context: &mut Context<'_, P::Value>,
    ) -> Result<(), Failure> {
        Processor::process(self, event, context)
    }
}

/// Work that a task can leave out, because its processor does not need it.
#[derive(Debug, Clone, Copy)]
pub struct TaskDuties {
    /// Fire all due timers in order before each record, and skip those that fail. Without this, keys must be independent, and the
    /// processor must fire the due timers of a key before each other event of that key.
    pub orders_timers: bool,
    /// Undo an event that makes a value too large.
    pub checks_sizes: bool,
    /// Commit after an undone record, so that the next bad one does not discard this progress.
    pub commits_after_undo: bool,
    /// Store how far another topic was copied to the input topic.
    pub stores_source_positions: bool,
    /// Keep [`record_time_ms`](super::processor::Context::record_time_ms) in forwarded records and dead letters.
    pub keeps_record_times: bool,
    /// Let a copy take effect at the time of its original. Keys must be independent for that.
    pub dates_copies: bool,
}

impl TaskDuties {
    /// The processor needs none of these.
    pub const NONE: Self = Self::all(false);

    const fn all(is_on: bool) -> Self {
        Self {
            orders_timers: is_on,
            checks_sizes: is_on,
            commits_after_undo: is_on,
            stores_source_positions: is_on,
            keeps_record_times: is_on,
            dates_copies: false,
        }
    }
}

/// The last outputs of a key, at the end of a replay. `None` is a tombstone, or no output.
#[derive(Debug)]
pub struct KeyOutputs<'a> {
    /// The key in the output topic.
    pub key: &'a [u8],
    /// What the output topic has.
    pub published: Option<&'a [u8]>,
    /// What the replay has produced.
    pub replayed: Option<&'a [u8]>,
    /// Must an equal output be published, too?
    pub republishes: bool,
}

impl KeyOutputs<'_> {
    /// Do the consumers of the output topic lack the replayed output?
    pub(super) fn must_publish(&self) -> bool {
        self.republishes || self.published.map(datum) != self.replayed.map(datum)
    }
}

/// A value without its schema id, because the same schema can have another id in another registry.
fn datum(value: &[u8]) -> &[u8] {
    wire::split(value).map_or(value, |(_, datum)| datum)
}

/// The time in a record, in ms since 1970.
#[derive(Debug, Clone, Copy)]
pub struct ProducerTime {
    /// The time itself.
    pub at_ms: i64,
    /// True if an instance has set the time. Such a time cannot confirm this instance's clock.
    pub is_by_instance: bool,
}

/// What a processor stores about the whole partition.
#[derive(Debug)]
pub struct ProcessorRow {
    /// The value of the row.
    pub bytes: Vec<u8>,
}
