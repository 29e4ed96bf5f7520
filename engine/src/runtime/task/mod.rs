//! A task: one source partition, its store, its timers and its processor.
//!
//! A task does no I/O except reads of its own store. Its caller passes in records, the time and the results of commits,
//! and takes out epochs. The same code runs under a worker and under [`crate::testing::TestDriver`].

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
};

use common::{
    avro::{Encoder, Schema},
    kafka::{
        bookmark::{Bookmark, Resume},
        partitioner::partition_of,
    },
    schema::{Capability, DeadLetter},
};

use crate::{
    metrics::{MISROUTED_RECORDS, TIMERS_FIRED},
    runtime::{
        kafka::headers::Headers,
        store::{
            self, Store, StoreError,
            keys::PROCESSOR,
            memory::MemoryPool,
            origin::{Origin, SourceChange},
            rows::Rows,
        },
        task::{
            clock::Tick,
            clock_row::{ClockRow, Discontinuity},
            digests::Digests,
            epoch::{Destination, Output, Outputs, TaskEpoch},
            intake::{Intake, RecordLimits, SourceRecord},
            objects::Objects,
            positions::SourcePositions,
            processor::{
                Context, Event, Failure, Processor, Reason, Record, RecordExtras, Rejected,
                TaskRequest, Value as _,
            },
            revisit::RevisitScan,
            source_position::SourcePosition,
            stores::NamedStores,
            timers::{Timer, Timers},
        },
    },
};

pub(crate) mod clock;
pub(crate) mod clock_row;
mod dead_letter;
mod digests;
pub mod epoch;
mod epoch_size;
#[doc(hidden)]
pub mod fates;
pub mod intake;
pub mod lookup;
pub mod objects;
pub(crate) mod positions;
pub mod processor;
pub(crate) mod published;
pub(crate) mod raw;
#[doc(hidden)]
pub mod replay;
mod revisit;
#[doc(hidden)]
pub mod source_position;
#[doc(hidden)]
pub mod stores;
#[cfg(test)]
mod tests;
mod time;
pub mod timers;
mod undo;

#[doc(hidden)]
pub use crate::runtime::kafka::headers::ORIGINAL_TIME;
pub use dead_letter::{count_dead_letter, is_truncated, letter as dead_letter};
#[doc(hidden)]
pub use epoch_size::EpochSize;

/// Settings that all tasks of an instance share.
#[derive(Debug, Clone)]
pub struct TaskSettings {
    /// Name of the source topic, for dead letters.
    pub source_topic: Arc<str>,
    /// Number of partitions of the application's state. The source topic can have more.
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
pub(crate) enum RecordWait {
    Schema(u32),
    /// Timers or a revisit must come first.
    DueWork,
}

/// Finds the schema of a record.
pub trait Schemas {
    /// Returns the schema, or the reason why the registry does not have it. `None` while the lookup is under way.
    fn lookup(&mut self, id: u32) -> Option<Result<Arc<Schema>, String>>;
}

/// One source partition with its state.
pub struct Task<P: Processor> {
    pub(crate) partition: u32,
    settings: TaskSettings,
    processor: P,
    store: Arc<Store>,
    objects: Objects<P::Value>,
    stores: NamedStores,
    timers: Timers,
    outputs: Outputs,
    /// Schema id and schema of the last record; the next record nearly always has the same.
    last_schema: Option<(u32, Arc<Schema>)>,
    /// An empty container for rows whose memory is reused.
    spare_rows: Rows,
    /// Outputs of the last committed epoch. The committer keeps them too, in case it must publish them again. Their
    /// memory is reused after the next commit.
    last_outputs: Arc<Outputs>,
    spare_outputs: Outputs,
    timers_fired: metrics::Counter,
    /// See [`Context::layout`].
    layout: Arc<AtomicU8>,
    next_offset: Option<i64>,
    /// Offset of the record that the processor is working on.
    processing: Option<i64>,
    /// The offsets of the uncommitted records that were [undone](undo), each with its reason.
    undone: BTreeMap<i64, Rejected>,
    must_abandon: bool,
    /// Must further records wait until the current epoch is closed?
    awaits_commit: bool,
    /// The timer that the processor is working on.
    firing: Option<Timer>,
    /// How often each timer has failed, until a commit has removed it.
    failed_timers: BTreeMap<Timer, u8>,
    positions: SourcePositions,
    /// Is the last output a copy of a source record that still lacks its headers?
    has_copy: bool,
    /// Source records in the epoch that is being filled.
    records: u64,
    committed_offset: i64,
    staged: Option<Arc<TaskEpoch>>,
    digests: Digests,
    /// `None` if all rows were offered to [`Processor::needs_revisit`].
    revisit: Option<RevisitScan>,
    /// The last key that was reconciled in each of the two stores of a [replay].
    reconciled_keys: [Vec<u8>; 2],
    extras: RecordExtras,
    output_doubt: Option<published::OutputDoubt>,
    /// Why the processor's row or the clock could not be loaded again; [`Self::fire_timers`] then fails.
    load_error: Option<StoreError>,
    time: ClockRow,
    /// Was the clock last moved by something other than a timestamp?
    follows_wall_clock: bool,
    wall_ms: i64,
    /// Was a record rejected as being from the future? Then the clock may be behind. The worker clears this.
    pub(crate) has_future_records: bool,
}

impl<P: Processor> Task<P> {
    /// Creates a task. Its store must be complete; `committed_offset` is the next source record to process.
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
            revisit: None,
            reconciled_keys: Default::default(),
            extras: RecordExtras::default(),
            output_doubt: None,
            load_error: None,
            processor,
            objects: Objects::new(Arc::clone(&store), &settings.objects),
            settings,
            stores: NamedStores::new(Arc::clone(&store)),
            timers: Timers::new(Arc::clone(&store), P::Value::timer_ms),
            positions: SourcePositions::new(partition, Arc::clone(&store)),
            store,
            outputs: Outputs::default(),
            last_schema: None,
            spare_rows: Rows::default(),
            last_outputs: Arc::default(),
            spare_outputs: Outputs::default(),
            timers_fired: metrics::counter!(TIMERS_FIRED),
            layout: Arc::new(store::OBJECT_LAYOUT.into()),
            next_offset: None,
            processing: None,
            undone: BTreeMap::new(),
            must_abandon: false,
            awaits_commit: false,
            firing: None,
            failed_timers: BTreeMap::new(),
            has_copy: false,
            records: 0,
            committed_offset,
            staged: None,
            digests: Digests {
                rows,
                committed: rows,
                ..Digests::default()
            },
            time: ClockRow::default(),
            follows_wall_clock: false,
            wall_ms: 0,
            has_future_records: false,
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

    /// Do all running instances have this capability?
    fn all_have(&self, capability: Capability) -> bool {
        capability.is_in(self.layout.load(Ordering::Relaxed))
    }

    /// Sets the topics that the task works with. If the stored offset belongs to an earlier source topic, the task begins
    /// at offset 0.
    pub(crate) fn with_origin(
        mut self,
        origin: Option<Origin>,
        now_ms: i64,
    ) -> Result<Self, StoreError> {
        self.positions.connect(origin, now_ms)?;
        if self.positions.change(self.partition)? == SourceChange::Recreated {
            tracing::warn!(
                topic = &*self.settings.source_topic,
                partition = self.partition,
                "the topic was deleted and created again; reading it from its beginning"
            );
            self.committed_offset = 0;
        }
        self.wall_ms = now_ms;
        self.load_clock()?;
        Ok(self)
    }

    /// The task's store. It holds committed rows only.
    #[must_use]
    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// The source offset to resume from after [`Self::abandon`].
    #[must_use]
    pub fn committed_offset(&self) -> i64 {
        self.committed_offset
    }

    /// The size of the epoch that is being filled.
    #[must_use]
    pub fn pending(&self) -> EpochSize {
        let rows = self.objects.pending_bytes()
            + self.stores.pending_bytes()
            + self.timers.changed_bytes();
        EpochSize {
            records: self.records,
            bytes: (self.outputs.pending_bytes() + rows) as u64,
        }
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

    /// Call this before [`Self::process`]. `header` finds the record's signature.
    #[doc(hidden)]
    #[inline]
    pub fn set_signature<'h>(&mut self, header: impl FnOnce() -> Option<&'h [u8]>) {
        if self.processor.needs_signatures() {
            self.extras.signature = header().and_then(|bytes| bytes.try_into().ok());
        }
    }

    /// Call this before [`Self::offer`], for [`Context::header`] and [`Context::record_time_ms`].
    #[inline(always)]
    pub(crate) fn set_headers(&mut self, record: &SourceRecord<'_>, all: impl FnOnce() -> Headers) {
        if !P::CATCHES_UP {
            let at_ms = record.timestamp_ms.unwrap_or(self.time.clock.now_ms);
            self.extras.headers = all();
            (self.extras.headers).set_once(ORIGINAL_TIME, Some(at_ms.to_string().into()));
        }
    }

    pub(crate) fn processor_mut(&mut self) -> &mut P {
        &mut self.processor
    }

    /// Sets the task's clock to `now_ms`, and processes one record. Due timers that can affect the record fire first.
    ///
    /// # Errors
    /// Fails if the store or the processor fails; the task must then be closed.
    #[inline]
    pub fn process(
        &mut self,
        record: &SourceRecord<'_>,
        schemas: &mut impl Schemas,
        now_ms: i64,
    ) -> Result<ProcessOutcome, Failure> {
        self.time.clock.now_ms = now_ms;
        loop {
            match self.offer(record, schemas)? {
                None => return Ok(ProcessOutcome::Done),
                Some(RecordWait::Schema(id)) => return Ok(ProcessOutcome::NeedsSchema(id)),
                Some(RecordWait::DueWork) => {
                    self.awaits_commit = false;
                    while self.fire_due()? {}
                }
            }
        }
    }

    /// Processes one record at the time of the task's clock, unless the record must wait.
    #[inline(always)]
    pub(crate) fn offer(
        &mut self,
        record: &SourceRecord<'_>,
        schemas: &mut impl Schemas,
    ) -> Result<Option<RecordWait>, Failure> {
        if self.time.replay.is_some() {
            return self.offer_in_replay(record, schemas);
        }
        self.offer_now(record, schemas)
    }

    #[inline(always)]
    fn offer_now(
        &mut self,
        record: &SourceRecord<'_>,
        schemas: &mut impl Schemas,
    ) -> Result<Option<RecordWait>, Failure> {
        if !P::CATCHES_UP && (self.awaits_commit || self.has_due_timers() && self.fire_due()?) {
            return Ok(Some(RecordWait::DueWork));
        }
        let now_ms = self.time.clock.now_ms;
        let passed = match intake::inspect(
            record,
            self.partition,
            self.settings.partitions,
            self.settings.limits,
        ) {
            Intake::Reject(_) if self.take_own_record(record)? => return Ok(None),
            _ if P::RAW_RECORDS => self.process_raw(record, schemas),
            Intake::Process { schema_id, datum } => match self.schema(schema_id, schemas) {
                None => return Ok(Some(RecordWait::Schema(schema_id))),
                Some(Ok(())) => self.guarded(
                    record.offset,
                    #[inline(always)]
                    |task| {
                        task.process_record(record, record.key.unwrap_or_default(), datum, now_ms)
                    },
                ),
                Some(Err(why)) => Err(Rejected::new(Reason::UnknownSchema, why).into()),
            },
            Intake::Misrouted { partition } => {
                self.forward(record, partition);
                Ok(None)
            }
            Intake::Reject(rejected) => Err(rejected.into()),
        };
        match passed {
            Ok(None) => {}
            Ok(wait) => return Ok(wait),
            Err(Failure::Rejected(rejected)) => {
                self.reject(record, self.partition, rejected, now_ms)?;
            }
            Err(fatal) => return Err(fatal),
        }
        self.pass(record);
        self.records += 1;
        Ok(None)
    }

    /// Moves the position past a record of the task's own partition.
    #[inline(always)]
    pub(crate) fn pass(&mut self, record: &SourceRecord<'_>) {
        self.next_offset = Some(record.offset + 1);
        self.time.record_ms = self.time.clock.now_ms;
    }

    /// Handles a tick, or the position of the copier. Returns `false` for all other records.
    #[inline(never)]
    fn take_own_record(&mut self, record: &SourceRecord<'_>) -> Result<bool, StoreError> {
        if let Some(tick) = Tick::of(record) {
            // A tool that copies the topic may have put the ticks of all partitions here.
            if tick.partition.cast_unsigned() == self.partition {
                self.time.clock.tick(tick);
            }
        } else if let Some(position) = SourcePosition::of(record).filter(|_| !P::CATCHES_UP) {
            if let Some((key, row)) = position.row() {
                self.stores.put(key, Some(row))?;
            }
            self.records += 1;
        } else {
            return Ok(false);
        }
        self.pass(record);
        Ok(true)
    }

    /// The offset of the next record.
    fn position(&self) -> i64 {
        let staged = || self.staged.as_ref()?.next_offset;
        (self.next_offset.or_else(staged)).unwrap_or(self.committed_offset)
    }

    /// Forwards a record to the partition of its key. It was read from `added`, a partition that was added to the
    /// source topic.
    ///
    /// # Errors
    /// Fails if a dead letter cannot be encoded; the task must then be closed.
    pub(crate) fn forward_added(
        &mut self,
        record: &SourceRecord<'_>,
        added: u32,
        now_ms: i64,
    ) -> Result<(), Failure> {
        let TaskSettings {
            partitions, limits, ..
        } = self.settings;
        match intake::inspect(record, added, partitions, limits) {
            Intake::Misrouted { partition } => self.forward(record, partition),
            Intake::Reject(_) if Tick::of(record).is_some() => {}
            Intake::Reject(_) if P::RAW_RECORDS => match self.raw_target(record) {
                Ok((_, partition)) => self.forward(record, partition),
                Err(rejected) => self.reject(record, added, rejected, now_ms)?,
            },
            Intake::Reject(rejected) => self.reject(record, added, rejected, now_ms)?,
            // `inspect` never returns this here, because no key belongs to an added partition.
            Intake::Process { .. } => {}
        }
        self.positions.set_added_offset(added, record.offset + 1);
        self.records += 1;
        Ok(())
    }

    /// See [`SourcePositions::inherit`].
    pub(crate) fn after_crash_of(mut self, crashed: &Self) -> Self {
        self.positions.inherit(&crashed.positions);
        self
    }

    pub(crate) fn positions(&self) -> &SourcePositions {
        &self.positions
    }

    /// Has this task ever stored an offset of this source partition, which is its own or an added one?
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub(crate) fn has_read(&self, partition: u32) -> Result<bool, StoreError> {
        let in_this_epoch = partition == self.partition && self.next_offset.is_some();
        Ok(in_this_epoch || self.positions.has_offset(partition)?)
    }

    /// Goes on at `offset`, because the source partition has no records before it. The next commit stores the offset, so
    /// that deleted records are counted once.
    pub(crate) fn skip_to(&mut self, partition: u32, offset: i64) {
        if partition == self.partition {
            if offset != self.next_offset.unwrap_or(self.time.next_offset) {
                self.time.note(Discontinuity::LogChanged);
            }
            self.next_offset = Some(offset);
        } else {
            self.positions.set_added_offset(partition, offset);
        }
    }

    /// Makes this epoch commit the source offset, even if no record has moved it.
    pub(crate) fn repeat_offset(&mut self) {
        if self.committed_offset > 0 {
            self.next_offset = Some(self.position());
        }
    }

    /// Goes on where a search has found the position in a source partition. If its log `has_changed`, some records may be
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
        if partition != self.partition || self.next_offset == Some(record.offset + 1) {
            self.positions.set_bookmark(partition, Some(record));
        }
    }

    /// Call this after each record. If the record was forwarded or dead-lettered, its copy gets the headers.
    #[inline]
    pub(crate) fn keep_headers(&mut self, headers: impl FnOnce() -> Headers) {
        if std::mem::take(&mut self.has_copy) {
            let own = || std::mem::take(&mut self.extras.headers);
            let headers = P::CATCHES_UP.then(headers).unwrap_or_else(own);
            self.outputs.set_last_headers(headers);
        }
    }

    /// Makes a record of the task's own partition a dead letter without processing it.
    ///
    /// # Errors
    /// Fails if the dead letter cannot be encoded; the task must then be closed.
    pub(crate) fn refuse(
        &mut self,
        record: &SourceRecord<'_>,
        rejected: Rejected,
    ) -> Result<(), Failure> {
        let now_ms = self.time.clock.now_ms;
        let reject = |task: &mut Self| task.reject(record, task.partition, rejected, now_ms);
        match self.time.replay {
            Some(end) if record.offset < end.next_offset => self.withholding_outputs(reject)?,
            _ => reject(self)?,
        }
        self.pass(record);
        self.records += 1;
        Ok(())
    }

    /// Sets `last_schema` to the schema with this id. Returns `None` while the schema is being looked up.
    fn schema(&mut self, id: u32, schemas: &mut impl Schemas) -> Option<Result<(), String>> {
        if self.last_schema.as_ref().is_some_and(|last| last.0 == id) {
            return Some(Ok(()));
        }
        let found = schemas.lookup(id)?;
        Some(found.map(|schema| {
            self.time.note_schema(id);
            self.last_schema = Some((id, schema));
        }))
    }

    /// Processes a record under `key`. The processor can choose another key, on this or another partition.
    #[inline(always)]
    fn process_record(
        &mut self,
        record: &SourceRecord<'_>,
        key: &[u8],
        datum: &[u8],
        now_ms: i64,
    ) -> Result<Option<RecordWait>, Failure> {
        let Some((_, schema)) = &self.last_schema else {
            return Ok(None);
        };
        if !P::CATCHES_UP {
            self.time.event_ms = now_ms;
        }
        let event = Event::Record(Record {
            key,
            value: record.value.unwrap_or_default(),
            datum,
            schema,
        });
        let layout = self.layout.load(Ordering::Relaxed);
        let mut context = Context {
            now_ms,
            upgraded: Capability::History.is_in(layout),
            layout,
            objects: &mut self.objects,
            stores: &mut self.stores,
            timers: &mut self.timers,
            outputs: &mut self.outputs,
            request: None,
            clock: &self.time.clock,
            commands: &mut self.positions.commands,
            record: &self.extras,
        };
        self.processor.process(event, &mut context)?;
        match context.request {
            None => Ok(None),
            Some(request) => self.handle_request(request, record, datum, now_ms),
        }
    }

    /// Does what the processor has asked for while it processed `record`.
    #[cold]
    #[inline(never)]
    fn handle_request(
        &mut self,
        request: TaskRequest,
        record: &SourceRecord<'_>,
        datum: &[u8],
        now_ms: i64,
    ) -> Result<Option<RecordWait>, Failure> {
        let key = match request {
            TaskRequest::NoteNewRules => return Ok(None),
            TaskRequest::Defer => return Ok(Some(RecordWait::DueWork)),
            TaskRequest::Revisit => {
                self.begin_revisit();
                return Ok(None);
            }
            TaskRequest::ProcessUnder(key) => key,
        };
        if self.forward_under(&key, record)? {
            return Ok(None);
        }
        self.process_record(record, &key, datum, now_ms)
    }

    /// Forwards a record under `key`, unless that key belongs to this partition. Returns `true` if it has.
    fn forward_under(&mut self, key: &[u8], record: &SourceRecord<'_>) -> Result<bool, Rejected> {
        intake::check_key(Some(key), self.settings.limits.object_id_bytes)
            .map_err(|why| Rejected::new(Reason::InvalidObjectId, why))?;
        let partition = partition_of(key, self.settings.partitions);
        if partition != self.partition {
            self.has_copy = true;
            self.outputs.push(Output {
                to: Destination::Source { partition },
                key: Some(key),
                value: record.value,
            });
        }
        Ok(partition != self.partition)
    }

    /// Forwards a record that was written to the wrong partition to its own partition, unchanged.
    fn forward(&mut self, record: &SourceRecord<'_>, partition: u32) {
        metrics::counter!(MISROUTED_RECORDS).increment(1);
        self.has_copy = true;
        self.outputs.push(Output {
            to: Destination::Source { partition },
            key: record.key,
            value: record.value,
        });
    }

    fn reject(
        &mut self,
        record: &SourceRecord<'_>,
        partition: u32,
        mut rejected: Rejected,
        now_ms: i64,
    ) -> Result<(), Failure> {
        // Shorten the detail, because instances keep the last rejections of each partition in memory.
        dead_letter::shorten(&mut rejected);
        let reason = rejected.reason;
        if self.time.replay.is_none() {
            count_dead_letter(reason);
        }
        if partition == self.partition {
            self.has_future_records |= reason == Reason::FromTheFuture;
            self.outputs.note_rejected(record.offset, rejected.clone());
        }
        let topic = &self.settings.source_topic;
        let letter = dead_letter::letter(topic, partition, record, rejected, now_ms);
        let value = self
            .settings
            .dead_letters
            .encode(&letter)
            .map_err(|e| Failure::Broken(e.to_string()))?;
        self.has_copy = true;
        self.outputs.push(Output {
            to: Destination::DeadLetters(reason),
            key: letter.key.as_deref(),
            value: Some(&value),
        });
        Ok(())
    }

    /// The number of outputs in the current epoch.
    pub(crate) fn output_count(&self) -> usize {
        self.outputs.len()
    }

    /// Closes the current epoch and returns it for the commit; `None` if it is empty. The previous epoch must be
    /// committed.
    pub fn close_epoch(&mut self) -> Option<Arc<TaskEpoch>> {
        self.mark_outputs();
        let digests = &mut self.digests;
        let mut rows = std::mem::take(&mut self.spare_rows);
        // Rows must be sorted by key: first objects and named stores, then the rows of the processor and the clock, then source offsets, then the digest.
        let class_changes = self.objects.close_epoch(&mut digests.rows, &mut rows);
        self.stores.close_epoch(&mut digests.rows, &mut rows);
        self.awaits_commit = false;
        digests.count(rows.len());
        self.processor.settled(self.settled_ms().saturating_sub(1));
        let outputs = match self.time.replay {
            Some(_) => &mut Outputs::default(),
            None => &mut self.outputs,
        };
        if let Some(row) = self.processor.save_row(outputs, self.wall_ms) {
            rows.push(&[PROCESSOR], Some(&row.bytes));
            self.time.processor_digest = clock_row::processor_digest(Some(&row.bytes));
        }
        if !rows.is_empty() || !self.outputs.is_empty() || self.next_offset.is_some() {
            self.save_clock(&mut rows);
        }
        self.positions.close_epoch(self.next_offset, &mut rows);
        self.digests.add_to(&mut rows, self.wall_ms);
        rows.trim();
        self.outputs.trim();
        if rows.is_empty() && self.outputs.is_empty() && self.next_offset.is_none() {
            // There is nothing to commit. Changed timers stay in memory and belong to the next epoch. The buffers for
            // outputs are freed, because an idle task does not need them.
            self.spare_outputs = Outputs::default();
            self.last_outputs = Arc::default();
            return None;
        }
        let spare_outputs = std::mem::take(&mut self.spare_outputs);
        let epoch = Arc::new(TaskEpoch {
            partition: self.partition,
            store: Arc::downgrade(&self.store),
            rows: Arc::new(rows),
            timers: self.timers.close_epoch(),
            outputs: std::mem::replace(&mut self.outputs, spare_outputs).into(),
            next_offset: self.next_offset.take(),
            records: std::mem::take(&mut self.records),
            digest: self.digests.rows,
            class_changes,
        });
        self.stage(Some(Arc::clone(&epoch)));
        Some(epoch)
    }

    /// The name of [`Self::close_epoch`] in the first release.
    #[doc(hidden)]
    pub fn cut(&mut self) -> Option<Arc<TaskEpoch>> {
        self.close_epoch()
    }

    /// Call this when the closed epoch is committed and written to the store.
    pub fn committed(&mut self) {
        let staged = self.staged.take();
        self.stage(None);
        let Some(epoch) = staged else { return };
        self.committed_offset = epoch.next_offset.unwrap_or(self.committed_offset);
        if !self.undone.is_empty() {
            self.undone = self.undone.split_off(&self.committed_offset);
        }
        self.positions.committed();
        (self.failed_timers)
            .retain(|(due_ms, _), _| *due_ms >= self.time.settled_ms.min(self.time.clock.now_ms));
        self.digests.committed = epoch.digest;
        let before = std::mem::replace(&mut self.last_outputs, Arc::clone(&epoch.outputs));
        // If the committer still holds the outputs, their memory cannot be reused, and the next epoch allocates its
        // own.
        self.spare_outputs = Arc::into_inner(before)
            .map(Outputs::emptied)
            .unwrap_or_default();
        let rows = Arc::into_inner(epoch).and_then(|epoch| Arc::into_inner(epoch.rows));
        self.spare_rows = rows.map(Rows::emptied).unwrap_or_default();
    }

    /// Discards everything that is not committed. The source must be read again from [`Self::committed_offset`].
    pub fn abandon(&mut self) {
        self.objects.abandon();
        self.stores.abandon();
        self.reconciled_keys = Default::default();
        (self.must_abandon, self.awaits_commit) = (false, false);
        self.timers.abandon();
        self.outputs = Outputs::default();
        self.next_offset = None;
        self.positions.abandon();
        self.records = 0;
        self.staged = None;
        self.digests.rows = self.digests.committed;
        self.digests.since_last = None;
        self.last_schema = None;
        let loaded = load_row(&mut self.processor, &self.store).and_then(|()| self.load_clock());
        self.load_error = loaded.err();
    }

    fn stage(&mut self, epoch: Option<Arc<TaskEpoch>>) {
        self.objects.stage(epoch.clone());
        self.stores.stage(epoch.clone());
        self.timers.stage(epoch.clone());
        self.staged = epoch;
    }
}

fn load_row(processor: &mut impl Processor, store: &Store) -> Result<(), StoreError> {
    let loaded = processor.load_row(store.get(&[PROCESSOR])?.as_deref());
    loaded.map_err(|what| store.corrupt(&[PROCESSOR], what))
}
