//! The way of a record through a task, from its offer to the processor.

use common::kafka::signature::C_HEADER;

use super::{
    Original, ProcessOutcome, RecordWait, Schemas, Task,
    clock::Tick,
    hooks::TaskProcessor,
    intake::{self, InputRecord, Intake, TaskRecord},
    processor::{Context, Event, Failure, Reason, Record, Rejected, TaskRequest},
    source_position::SourcePosition,
};
use crate::store::StoreError;

/// A record that the engine itself has written to the input topic. The processor does not see it.
enum OwnRecord {
    Tick(Tick),
    /// How far the copier of `--source-topic` has got.
    SourcePosition(SourcePosition),
    /// A tick whose content was dropped by a tool that has copied the topic.
    StrippedTick,
}

impl OwnRecord {
    #[inline(never)]
    fn of<P: TaskProcessor>(record: &InputRecord<'_>) -> Option<Self> {
        if let Some(tick) = Tick::of(record) {
            return Some(Self::Tick(tick));
        }
        if P::TASK_DUTIES.stores_source_positions
            && let Some(position) = SourcePosition::of(record)
        {
            return Some(Self::SourcePosition(position));
        }
        Tick::is_stripped(record).then_some(Self::StrippedTick)
    }
}

impl<P: TaskProcessor> Task<P> {
    /// Sets the task's clock to `now_ms`, and processes one record. Due timers that can affect the record fire first.
    ///
    /// # Errors
    /// Fails if the store or the processor fails; the task must then be closed.
    #[inline]
    pub fn process(
        &mut self,
        record: &InputRecord<'_>,
        schemas: &mut impl Schemas,
        now_ms: i64,
    ) -> Result<ProcessOutcome, Failure> {
        self.process_signed(record, None, schemas, now_ms)
    }

    /// Like [`Self::process`], for a record with this value in the header `signature`.
    ///
    /// # Errors
    /// Fails if the store or the processor fails; the task must then be closed.
    #[inline]
    pub fn process_signed(
        &mut self,
        record: &InputRecord<'_>,
        signature: Option<&[u8]>,
        schemas: &mut impl Schemas,
        now_ms: i64,
    ) -> Result<ProcessOutcome, Failure> {
        let header = signature.map(|bytes| (C_HEADER, bytes));
        self.process_at(&TaskRecord::new(record, &header), schemas, now_ms)
    }

    /// Like [`Self::process`], for a record with any headers.
    #[inline(always)]
    pub fn process_at(
        &mut self,
        record: &TaskRecord<'_>,
        schemas: &mut impl Schemas,
        now_ms: i64,
    ) -> Result<ProcessOutcome, Failure> {
        self.time.clock.now_ms = now_ms;
        loop {
            match self.offer(record, schemas)? {
                None => return Ok(ProcessOutcome::Done),
                Some(RecordWait::Schema(id)) => return Ok(ProcessOutcome::NeedsSchema(id)),
                Some(RecordWait::DueWork) => {
                    self.undo.end_wait();
                    while self.fire_due()? {}
                }
            }
        }
    }

    /// Processes one record at the time of the task's clock, unless the record must wait.
    #[inline(always)]
    pub fn offer(
        &mut self,
        record: &TaskRecord<'_>,
        schemas: &mut impl Schemas,
    ) -> Result<Option<RecordWait>, Failure> {
        if self.time.replay.is_some() {
            return self.offer_in_replay(record, schemas);
        }
        self.offer_now(record, schemas)
    }

    /// Like [`Self::offer`], outside of a replay. A record that is rejected becomes a dead letter, and the task goes on.
    #[inline(always)]
    pub(super) fn offer_now(
        &mut self,
        record: &TaskRecord<'_>,
        schemas: &mut impl Schemas,
    ) -> Result<Option<RecordWait>, Failure> {
        if let Some(wait) = self.do_earlier_work()? {
            return Ok(Some(wait));
        }
        if P::TASK_DUTIES.dates_copies {
            self.original = Original::of(|name| record.headers.last(name));
            if let Some(original) = self.original
                && let Some(wait) = self.prepare_for_copy(original)?
            {
                return Ok(Some(wait));
            }
        }
        let now_ms = self.time.clock.now_ms;
        let intake = self.inspect(record);
        // The engine's own records have keys that no object can have, so they are among the rejected ones.
        if let Intake::Reject(_) = intake
            && let Some(own) = OwnRecord::of::<P>(record)
        {
            // The effect of a mute or of new rules depends on how far the copies have come.
            if self.time.clock.awaits_copies() && self.has_pending_change() {
                return Ok(Some(RecordWait::DueWork));
            }
            // Timers that were due before this tick must not learn from it that records are missing.
            if matches!(&own, OwnRecord::Tick(tick) if tick.missing_since_ms.is_some())
                && !self.finish_due_work()?
            {
                return Ok(Some(RecordWait::DueWork));
            }
            self.take_own_record(own)?;
            self.pass(record);
            return Ok(None);
        }
        match self.dispatch(record, intake, schemas, now_ms) {
            Ok(None) => {}
            Ok(Some(wait)) => return Ok(Some(wait)),
            Err(Failure::Rejected(why)) => self.reject(record, self.partition, why, now_ms)?,
            Err(fatal) => return Err(fatal),
        }
        self.pass(record);
        self.epochs.records += 1;
        Ok(None)
    }

    /// Fires a batch of the timers that must come before the next record. The record must wait if more are due, or if
    /// an undone record must be committed first.
    #[inline(always)]
    fn do_earlier_work(&mut self) -> Result<Option<RecordWait>, Failure> {
        if P::TASK_DUTIES.commits_after_undo && self.undo.awaits_commit() {
            return Ok(Some(RecordWait::DueWork));
        }
        if P::TASK_DUTIES.orders_timers && self.has_due_timers() {
            let has_more = self.fire_due()?;
            return Ok(has_more.then_some(RecordWait::DueWork));
        }
        Ok(None)
    }

    /// A copy takes effect in the past, so its effect must not depend on how far the work in the background has come. It waits
    /// until that is done.
    #[inline(never)]
    pub fn prepare_for_copy(&mut self, original: Original) -> Result<Option<RecordWait>, Failure> {
        if !self.finish_due_work()? {
            return Ok(Some(RecordWait::DueWork));
        }
        self.forget_before(self.time.clock.complete_ms());
        self.time.clock.note_copy(original.at_ms);
        if let Some(since_ms) = original.missing_since_ms {
            self.time.clock.note_missing(since_ms.get());
        }
        Ok(None)
    }

    /// Does a batch of the work in the background. Returns whether all of it is done.
    fn finish_due_work(&mut self) -> Result<bool, Failure> {
        let has_work = |task: &Self| task.has_due_timers() || task.has_pending_change();
        Ok(!(has_work(self) && self.fire_due()? && has_work(self)))
    }

    /// Checks the record's key, its size, its frame, and whether it is on the right partition.
    #[inline(always)]
    fn inspect<'r>(&self, record: &TaskRecord<'r>) -> Intake<'r> {
        let settings = &self.settings;
        intake::inspect(record, self.partition, settings.partitions, settings.limits)
    }

    /// Passes a record to the processor, or forwards it to the partition of its key.
    #[inline(always)]
    fn dispatch(
        &mut self,
        record: &TaskRecord<'_>,
        intake: Intake<'_>,
        schemas: &mut impl Schemas,
        now_ms: i64,
    ) -> Result<Option<RecordWait>, Failure> {
        if P::RAW_RECORDS {
            return self.process_raw(record, schemas);
        }
        match intake {
            Intake::Process { schema_id, datum } => match self.schema(schema_id, schemas) {
                None => Ok(Some(RecordWait::Schema(schema_id))),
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
                self.forward(record, self.partition, partition);
                Ok(None)
            }
            Intake::Reject(rejected) => Err(rejected.into()),
        }
    }

    /// Moves the position past a record of the task's own partition.
    #[inline(always)]
    pub fn pass(&mut self, record: &InputRecord<'_>) {
        self.epochs.next_offset = Some(record.offset + 1);
        self.time.record_ms = self.time.clock.now_ms;
    }

    /// Moves the clock by a tick, or stores the position of the copier.
    #[inline(never)]
    fn take_own_record(&mut self, own: OwnRecord) -> Result<(), StoreError> {
        match own {
            OwnRecord::Tick(tick) => {
                // A tool that copies the topic may have put the ticks of all partitions here.
                if tick.partition.cast_unsigned() == self.partition {
                    self.time.clock.tick(tick);
                }
            }
            OwnRecord::SourcePosition(position) => {
                if let Some((key, row)) = position.row() {
                    self.stores.put(key, Some(row))?;
                }
                self.epochs.records += 1;
            }
            OwnRecord::StrippedTick => {}
        }
        Ok(())
    }

    /// Sets `last_schema` to the schema with this id. Returns `None` while the schema is being looked up.
    pub(super) fn schema(
        &mut self,
        id: u32,
        schemas: &mut impl Schemas,
    ) -> Option<Result<(), String>> {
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
        record: &TaskRecord<'_>,
        key: &[u8],
        datum: &[u8],
        now_ms: i64,
    ) -> Result<Option<RecordWait>, Failure> {
        let layout = self.use_layout();
        let Some((_, schema)) = &self.last_schema else {
            return Ok(None);
        };
        if P::TASK_DUTIES.orders_timers {
            self.time.event_ms = now_ms;
        }
        let event = Event::Record(Record {
            key,
            value: record.value.unwrap_or_default(),
            datum,
            schema,
        });
        let mut context = Context {
            now_ms,
            layout,
            objects: &mut self.objects,
            stores: &mut self.stores,
            timers: &mut self.timers,
            outputs: &mut self.outputs,
            request: None,
            clock: &self.time.clock,
            commands: &mut self.positions.commands,
            record: Some(record),
            original: self.original,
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
        record: &TaskRecord<'_>,
        datum: &[u8],
        now_ms: i64,
    ) -> Result<Option<RecordWait>, Failure> {
        let key = match request {
            TaskRequest::NoteNewRules => return Ok(None),
            TaskRequest::DoubtClock => {
                self.wall.has_future_records = true;
                return Ok(None);
            }
            TaskRequest::AwaitCopies(until_ms) => {
                self.time.clock.await_copies(until_ms);
                return Ok(None);
            }
            TaskRequest::Defer => return Ok(Some(RecordWait::DueWork)),
            TaskRequest::Revisit => {
                self.begin_sweep();
                return Ok(None);
            }
            TaskRequest::ProcessUnder(key) => key,
        };
        if self.forward_under(&key, record)? {
            return Ok(None);
        }
        self.process_record(record, &key, datum, now_ms)
    }
}
