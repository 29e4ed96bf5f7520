//! The way of a record through a task, from its offer to the processor.

use std::sync::atomic::Ordering;

use common::{kafka::signature::C_HEADER, schema::Capability};

use super::{
    ProcessOutcome, RecordWait, Schemas, Task,
    clock::Tick,
    intake::{self, Intake, SourceRecord, TaskRecord},
    processor::{Context, Event, Failure, Processor, Reason, Record, Rejected, TaskRequest},
    source_position::SourcePosition,
};
use crate::runtime::store::StoreError;

impl<P: Processor> Task<P> {
    /// Sets the signature for [`Self::process`], whose records have no headers.
    #[doc(hidden)]
    #[inline]
    pub fn set_signature<'h>(&mut self, header: impl FnOnce() -> Option<&'h [u8]>) {
        if self.processor.needs_signatures() {
            self.signature = header().and_then(|bytes| bytes.try_into().ok());
        }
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
        let signature = self.signature;
        let header = signature.as_ref().map(|bytes| (C_HEADER, &bytes[..]));
        self.process_at(&TaskRecord::new(record, &header), schemas, now_ms)
    }

    /// Like [`Self::process`], for a record with headers.
    #[inline(always)]
    pub(crate) fn process_at(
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
    pub(crate) fn offer(
        &mut self,
        record: &TaskRecord<'_>,
        schemas: &mut impl Schemas,
    ) -> Result<Option<RecordWait>, Failure> {
        if self.time.replay.is_some() {
            return self.offer_in_replay(record, schemas);
        }
        self.offer_now(record, schemas)
    }

    #[inline(always)]
    pub(super) fn offer_now(
        &mut self,
        record: &TaskRecord<'_>,
        schemas: &mut impl Schemas,
    ) -> Result<Option<RecordWait>, Failure> {
        if P::TASK_DUTIES.commits_after_undo && self.undo.awaits_commit()
            || P::TASK_DUTIES.orders_timers && self.has_due_timers() && self.fire_due()?
        {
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
        self.epochs.records += 1;
        Ok(None)
    }

    /// Moves the position past a record of the task's own partition.
    #[inline(always)]
    pub(crate) fn pass(&mut self, record: &SourceRecord<'_>) {
        self.epochs.next_offset = Some(record.offset + 1);
        self.time.record_ms = self.time.clock.now_ms;
    }

    /// Handles a tick, or the position of the copier. Returns `false` for all other records.
    #[inline(never)]
    fn take_own_record(&mut self, record: &TaskRecord<'_>) -> Result<bool, StoreError> {
        if let Some(tick) = Tick::of(record) {
            // A tool that copies the topic may have put the ticks of all partitions here.
            if tick.partition.cast_unsigned() == self.partition {
                self.time.clock.tick(tick);
            }
        } else if P::TASK_DUTIES.stores_source_positions
            && let Some(position) = SourcePosition::of(record)
        {
            if let Some((key, row)) = position.row() {
                self.stores.put(key, Some(row))?;
            }
            self.epochs.records += 1;
        } else if !Tick::is_stripped(record) {
            return Ok(false);
        }
        self.pass(record);
        Ok(true)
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
            record: Some(record),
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
