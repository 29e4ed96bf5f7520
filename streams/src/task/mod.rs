//! A task: one input partition, its store, its timers and its processor.
//!
//! A task does no I/O except reads of its own store. Its caller passes in records, the time and the results of commits,
//! and takes out epochs. The same code runs under a worker and under the test drivers of `engine`.
//!
//! Read `records.rs` first, then `time.rs`, then `commit.rs`. `copies.rs` forwards records and makes dead letters.

use std::sync::{
    Arc,
    atomic::{AtomicU8, Ordering},
};

use common::{
    avro::{Encoder, Schema},
    kafka::bookmark::{Bookmark, Resume},
    schema::DeadLetter,
};

use crate::{
    metrics::TIMERS_FIRED,
    store::{
        self, Store, StoreError,
        keys::PROCESSOR,
        memory::MemoryPool,
        origin::{InputChange, Origin},
    },
    task::{
        clock_row::{ClockRow, Discontinuity},
        commit::Epochs,
        digests::Digests,
        epoch::Outputs,
        hooks::TaskProcessor,
        intake::{RecordLimits, TaskRecord},
        objects::Objects,
        positions::InputPositions,
        processor::{Context, Failure, TaskRequest, Value as _},
        stores::NamedStores,
        sweep::Sweep,
        time::WallClock,
        timers::Timers,
        undo::Undo,
    },
};

pub mod clock;
pub mod clock_row;
mod commit;
mod copies;
mod dead_letter;
mod digests;
pub mod epoch;
mod epoch_size;
pub mod fates;
pub mod hooks;
pub mod intake;
mod legacy;
pub mod lookup;
pub mod objects;
pub mod positions;
pub mod processor;
pub mod published;
pub(crate) mod raw;
mod records;
pub mod replay;
pub mod rules_id;
pub mod source_position;
pub mod stores;
mod sweep;
mod time;
pub mod timers;
mod undo;

pub use crate::kafka::headers::{ESTIMATED_TIME, MISSING_SINCE, ORIGINAL_TIME, Original};
pub use dead_letter::{count_dead_letter, is_truncated, letter as dead_letter};
pub use epoch_size::EpochSize;

/// Settings that all tasks of an instance share.
#[derive(Debug, Clone)]
pub struct TaskSettings {
    /// Name of the input topic, for dead letters.
    pub input_topic: Arc<str>,
    /// Number of partitions of the application's state. The input topic can have more.
    pub partitions: u32,
    /// Size limits of a record.
    pub limits: RecordLimits,
    /// Encodes dead letters.
    pub dead_letters: Encoder<DeadLetter>,
    /// Memory pool for the object caches of all tasks.
    pub objects: MemoryPool,
}

/// The result of offering a record to a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcessOutcome {
    /// The record was processed, dead-lettered or forwarded to its own partition.
    Done,
    /// The record was not processed because its schema is not known yet. Offer it again after the lookup.
    NeedsSchema(u32),
}

/// Why a record must be offered again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordWait {
    /// The schema with this id must be looked up.
    Schema(u32),
    /// Timers or a sweep must come first.
    DueWork,
}

/// Finds the schema of a record.
pub trait Schemas {
    /// Returns the schema, or the reason why the registry does not have it. `None` while the lookup is under way.
    fn lookup(&mut self, id: u32) -> Option<Result<Arc<Schema>, String>>;
}

/// One input partition with its state.
pub struct Task<P: TaskProcessor> {
    pub(crate) partition: u32,
    settings: TaskSettings,
    processor: P,
    /// See [`Context::layout`].
    layout: Arc<AtomicU8>,
    /// The lowest layout that the processor has got since the last epoch.
    lowest_layout: u8,

    // The state.
    store: Arc<Store>,
    /// The value of each key, including uncommitted changes.
    pub objects: Objects<P::Value>,
    /// The further rows of each key.
    pub stores: NamedStores,
    timers: Timers,
    /// The clock, and what is stored with it.
    pub time: ClockRow,
    positions: InputPositions,
    digests: Digests,

    // The way to a commit.
    outputs: Outputs,
    epochs: Epochs,
    undo: Undo,
    /// Why the processor's row or the clock could not be loaded again; [`Self::fire_timers`] then fails.
    load_error: Option<StoreError>,

    // Work in the background.
    /// `None` if all rows were offered to [`TaskProcessor::needs_revisit`].
    sweep: Option<Sweep>,
    reconciled: replay::Cursor,
    output_doubt: Option<published::OutputDoubt>,

    pub(crate) wall: WallClock,
    /// Set if the record that is being offered is a copy, and the processor [dates copies](hooks::TaskDuties::dates_copies).
    original: Option<Original>,
    /// Schema id and schema of the last record; the next record nearly always has the same.
    last_schema: Option<(u32, Arc<Schema>)>,
    timers_fired: metrics::Counter,
}

impl<P: TaskProcessor> Task<P> {
    /// Creates a task. Its store must be complete; `committed_offset` is the next input record to process.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn new(
        partition: u32,
        settings: TaskSettings,
        mut processor: P,
        store: Arc<Store>,
        committed_offset: i64,
    ) -> Result<Self, StoreError> {
        let rows = store.digest()?;
        load_row(&mut processor, &store)?;
        let mut task = Self {
            partition,
            sweep: None,
            reconciled: replay::Cursor::default(),
            output_doubt: None,
            load_error: None,
            processor,
            objects: Objects::new(Arc::clone(&store), &settings.objects),
            settings,
            stores: NamedStores::new(Arc::clone(&store)),
            timers: Timers::new(Arc::clone(&store), P::Value::timer_ms),
            positions: InputPositions::new(partition, Arc::clone(&store)),
            store,
            outputs: Outputs::default(),
            original: None,
            last_schema: None,
            timers_fired: metrics::counter!(TIMERS_FIRED),
            layout: Arc::new(store::OBJECT_LAYOUT.into()),
            lowest_layout: store::OBJECT_LAYOUT,
            epochs: Epochs::new(committed_offset),
            undo: Undo::default(),
            digests: Digests {
                rows,
                committed: rows,
                ..Digests::default()
            },
            time: ClockRow::default(),
            wall: WallClock::default(),
        };
        task.load_clock()?;
        Ok(task)
    }

    /// Sets the shared value for [`Context::layout`]. Without this call, it is the newest layout.
    #[must_use]
    pub fn with_layout(mut self, layout: Arc<AtomicU8>) -> Self {
        self.layout = layout;
        self
    }

    /// The layout for the next event. It can rise within an epoch.
    #[inline(always)]
    fn use_layout(&mut self) -> u8 {
        let layout = self.layout.load(Ordering::Relaxed);
        self.lowest_layout = self.lowest_layout.min(layout);
        layout
    }

    /// Sets the topics that the task works with. If the stored offset belongs to an earlier input topic, the task begins
    /// at offset 0.
    pub(crate) fn with_origin(
        mut self,
        origin: Option<Origin>,
        now_ms: i64,
    ) -> Result<Self, StoreError> {
        self.positions.connect(origin, now_ms)?;
        if self.positions.change(self.partition)? == InputChange::Recreated {
            tracing::warn!(
                topic = &*self.settings.input_topic,
                partition = self.partition,
                "the topic was deleted and created again; reading it from its beginning"
            );
            self.epochs.committed_offset = 0;
        }
        self.wall.now_ms = now_ms;
        self.load_clock()?;
        Ok(self)
    }

    /// The task's store. It holds committed rows only.
    #[must_use]
    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// The input offset to resume from after [`Self::abandon`].
    #[must_use]
    pub fn committed_offset(&self) -> i64 {
        self.epochs.committed_offset
    }

    /// Loads the cached objects of these keys into the CPU cache, for records that are processed next.
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        self.objects.prefetch(keys);
    }

    /// Is [`Self::preload`] worth its cost?
    pub(crate) fn has_cache_misses(&self) -> bool {
        self.objects.has_misses()
    }

    /// Loads the objects of these keys from the store, for records that are processed next.
    pub(crate) fn preload<'k>(
        &mut self,
        keys: impl Iterator<Item = &'k [u8]>,
    ) -> Result<(), StoreError> {
        let longest = self.settings.limits.object_id_bytes;
        self.objects
            .preload(keys.filter(|key| key.len() <= longest))
    }

    /// The task's processor.
    pub fn processor_mut(&mut self) -> &mut P {
        &mut self.processor
    }

    /// The offset of the next record.
    fn position(&self) -> i64 {
        self.epochs
            .next_offset
            .or_else(|| self.epochs.staged.as_ref()?.next_offset)
            .unwrap_or(self.epochs.committed_offset)
    }

    /// See `InputPositions::inherit`.
    pub fn after_crash_of(mut self, crashed: &Self) -> Self {
        self.positions.inherit(&crashed.positions);
        self
    }

    pub(crate) fn positions(&self) -> &InputPositions {
        &self.positions
    }

    /// Has this task ever stored an offset of this input partition, which is its own or an added one?
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub(crate) fn has_read(&self, partition: u32) -> Result<bool, StoreError> {
        let in_this_epoch = partition == self.partition && self.epochs.next_offset.is_some();
        Ok(in_this_epoch || self.positions.has_offset(partition)?)
    }

    /// Continues at `offset`, because the input partition has no records before it. The next commit stores the offset, so
    /// that deleted records are counted once.
    pub(crate) fn skip_to(&mut self, partition: u32, offset: i64) {
        if partition == self.partition {
            if offset != self.epochs.next_offset.unwrap_or(self.time.next_offset) {
                self.time.note(Discontinuity::LogChanged);
            }
            self.epochs.next_offset = Some(offset);
        } else {
            self.positions.set_added_offset(partition, offset);
        }
    }

    /// Makes this epoch commit the input offset, even if no record has moved it.
    pub(crate) fn repeat_offset(&mut self) {
        if self.epochs.committed_offset > 0 {
            self.epochs.next_offset = Some(self.position());
        }
    }

    /// Continues where a search has found the position in an input partition. If its log `has_changed`, some records may be
    /// read a second time.
    pub(crate) fn resume(&mut self, partition: u32, resume: Resume, has_changed: bool) {
        self.skip_to(partition, resume.next);
        self.positions.set_bookmark(partition, resume.last);
        if has_changed && partition == self.partition {
            self.time.note(Discontinuity::LogChanged);
            self.positions.commands.expect_replay();
        }
    }

    /// Remembers a record that was processed in this epoch, unless a later record of its partition was processed since.
    pub(crate) fn set_bookmark(&mut self, partition: u32, record: Bookmark) {
        if partition != self.partition || self.epochs.next_offset == Some(record.offset + 1) {
            self.positions.set_bookmark(partition, Some(record));
        }
    }

    /// Lets the processor work at `now_ms`, and returns what it has asked for.
    #[inline]
    pub fn with_context(
        &mut self,
        now_ms: i64,
        record: Option<&TaskRecord<'_>>,
        work: impl FnOnce(&mut P, &mut Context<'_, P::Value>) -> Result<(), Failure>,
    ) -> Result<Option<TaskRequest>, Failure> {
        let layout = self.use_layout();
        let mut context = Context {
            now_ms,
            layout,
            objects: &mut self.objects,
            stores: &mut self.stores,
            timers: &mut self.timers,
            outputs: &mut self.outputs,
            request: None,
            commands: &mut self.positions.commands,
            record,
            original: None,
            clock: &self.time.clock,
        };
        work(&mut self.processor, &mut context)?;
        Ok(context.request)
    }
}

fn load_row(processor: &mut impl TaskProcessor, store: &Store) -> Result<(), StoreError> {
    let loaded = processor.load_row(store.get(&[PROCESSOR])?.as_deref());
    loaded.map_err(|what| store.corrupt(&[PROCESSOR], what))
}

#[cfg(test)]
impl<P: TaskProcessor> Task<P> {
    /// A task with an empty store in memory, and with these timers.
    pub(crate) fn with_timers(
        processor: P,
        timers: impl IntoIterator<Item = (impl AsRef<[u8]>, i64)>,
    ) -> Self {
        let dead_letters = Schema::parse(1, common::schema::DEAD_LETTER).unwrap();
        let settings = TaskSettings {
            input_topic: "reports".into(),
            partitions: 1,
            limits: RecordLimits {
                object_id_bytes: 512,
                record_bytes: intake::MAX_RECORD_BYTES,
            },
            dead_letters: Encoder::new(Arc::new(dead_letters)),
            objects: MemoryPool::of(64 << 20),
        };
        let resources = store::StoreResources::in_memory().unwrap();
        let store = Store::open(&resources, "/test".as_ref(), "test", 0).unwrap();
        let mut task = Self::new(0, settings, processor, Arc::new(store), 0).unwrap();
        // As in a running task, the first search for stored timers is over.
        task.fire_timers(0).unwrap();
        for (key, due_ms) in timers {
            task.timers.set(key.as_ref(), due_ms);
        }
        task
    }
}
