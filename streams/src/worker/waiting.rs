//! Passes records to a task. If a record must wait for its schema or for timers, so do all later ones of its partition.

use std::time::{Duration, Instant};

use common::{avro::wire, kafka::bookmark::Bookmark};

use super::RunningTask;
use crate::{
    kafka::{fetch::Message, headers::Headers},
    task::{
        RecordWait, Schemas as _,
        clock_row::Discontinuity,
        hooks::TaskProcessor,
        intake::{InputRecord, TaskRecord},
        lookup::SchemaLookup,
        processor::{Failure, Reason, Rejected},
    },
};

/// A new task waits for at most this time for the schemas of stored records, unless its decisions depend on them.
const STORED_SCHEMAS_TIMEOUT: Duration = Duration::from_secs(2);

/// A record that waits, or comes after one that does.
pub(super) struct WaitingRecord {
    bookmark: Bookmark,
    timestamp_ms: Option<i64>,
    has_append_time: bool,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Headers,
}

impl WaitingRecord {
    pub(super) fn offset(&self) -> i64 {
        self.bookmark.offset
    }

    pub(super) fn bytes(&self) -> usize {
        let key_bytes = self.key.as_ref().map_or(0, Vec::len);
        let value_bytes = self.value.as_ref().map_or(0, Vec::len);
        key_bytes + value_bytes + self.headers.bytes()
    }

    /// If a header names the schema, moves its id into the value, where everything else expects it. Returns `None` while
    /// the id is looked up, and an error if the registry has none.
    fn frame(&mut self, lookup: &SchemaLookup) -> Option<Result<(), String>> {
        let Some((schema, datum)) = self.headers.schema().zip(self.value.as_mut()) else {
            return Some(Ok(()));
        };
        Some(lookup.id_of(schema)?.map(|id| {
            datum.splice(..0, wire::header(id));
            self.headers.remove_schema();
        }))
    }
}

impl<P: TaskProcessor> RunningTask<P> {
    /// Discards all uncommitted changes, and the records that wait.
    pub(super) fn abandon(&mut self) {
        self.task.abandon();
        self.waiting.clear();
        self.waiting_since = None;
        self.waits_for_schema = false;
        self.paused = false;
        self.read = None;
        self.markers = 0..0;
        self.time.abandon();
        self.offset_due = Some(Instant::now() + super::running::REPEAT_OFFSET_AFTER);
    }

    /// May the task process events? First it needs the schemas of stored records, or it could not read their measurements.
    pub(super) fn is_started(&self) -> bool {
        self.starting_since.is_none()
    }

    /// Looks up the schemas that [`Self::is_started`] waits for.
    pub(super) fn start(&mut self, lookup: &mut SchemaLookup) {
        let Some(since) = self.starting_since else {
            return;
        };
        let ids = self.task.time().schema_ids.iter();
        let missing = ids.filter(|id| lookup.lookup(**id).is_none()).count();
        if self
            .blocked_until
            .is_some_and(|until| Instant::now() < until)
        {
            return;
        }
        if missing == 0 {
            self.starting_since = None;
        } else if !self.task.processor_mut().awaits_stored_schemas()
            && since.elapsed() >= STORED_SCHEMAS_TIMEOUT
        {
            self.task.time_mut().note(Discontinuity::MissingSchema);
            self.starting_since = None;
        }
    }

    /// Takes `record`, the content of `message`. Returns `true` if it was processed in place, so that the caller must set
    /// the bookmark.
    #[inline]
    pub(super) fn take(
        &mut self,
        message: Message<'_>,
        record: &InputRecord<'_>,
        lookup: &mut SchemaLookup,
        now_ms: i64,
    ) -> Result<bool, Failure> {
        // Parsing the headers is expensive, so it is skipped for a value that begins with the same frame, and so the
        // same schema id, as the last one.
        let frame = record.value.and_then(<[u8]>::first_chunk).copied();
        if self.waiting.is_empty()
            && self.is_started()
            && (frame.is_some() && frame == self.last_frame || message.headers().schema().is_none())
        {
            self.last_frame = frame.filter(|frame| frame[0] == wire::MAGIC);
            self.time.advance(
                &mut self.task,
                record,
                message.has_append_time(),
                lookup,
                now_ms,
            );
            let record = &TaskRecord::new(record, &message);
            if self.task.offer(record, lookup)?.is_none() {
                return Ok(true);
            }
        }
        self.enqueue(message, record, lookup, now_ms)?;
        Ok(false)
    }

    #[inline(never)]
    fn enqueue(
        &mut self,
        message: Message<'_>,
        record: &InputRecord<'_>,
        lookup: &mut SchemaLookup,
        now_ms: i64,
    ) -> Result<(), Failure> {
        let mut waiting = WaitingRecord {
            bookmark: message.bookmark(record, now_ms),
            timestamp_ms: record.timestamp_ms,
            has_append_time: message.has_append_time(),
            key: record.key.map(<[u8]>::to_vec),
            value: record.value.map(<[u8]>::to_vec),
            headers: message.headers(),
        };
        // Look up the schema of this record now, so that the partition waits for all unknown schemas at the same time.
        if waiting.frame(lookup) == Some(Ok(())) {
            lookup.prepare(waiting.value.as_deref().unwrap_or_default());
        }
        self.waiting.push_back(waiting);
        if self.waiting.len() == 1 {
            self.waiting_since = Some(Instant::now());
            self.process_waiting(lookup, now_ms)?;
        }
        Ok(())
    }

    /// Processes the waiting records, as far as that is possible now.
    pub(super) fn process_waiting(
        &mut self,
        lookup: &mut SchemaLookup,
        now_ms: i64,
    ) -> Result<(), Failure> {
        while self.is_started()
            && let Some(mut waiting) = self.waiting.pop_front()
        {
            if !self.try_waiting(&mut waiting, lookup, now_ms)? {
                self.waiting.push_front(waiting);
                return Ok(());
            }
            self.task.set_bookmark(self.partition, waiting.bookmark);
            self.waiting_since = Some(Instant::now());
        }
        self.waiting_since.take_if(|_| self.waiting.is_empty());
        Ok(())
    }

    /// Returns `true` if the record was processed.
    fn try_waiting(
        &mut self,
        waiting: &mut WaitingRecord,
        lookup: &mut SchemaLookup,
        now_ms: i64,
    ) -> Result<bool, Failure> {
        let Some(framed) = waiting.frame(lookup) else {
            return Ok(false);
        };
        let record = InputRecord {
            offset: waiting.bookmark.offset,
            timestamp_ms: waiting.timestamp_ms,
            key: waiting.key.as_deref(),
            value: waiting.value.as_deref(),
        };
        // The record keeps the time at which it was read. With the present time, new timers would keep becoming due
        // before it, and it could wait for ever.
        self.time.advance(
            &mut self.task,
            &record,
            waiting.has_append_time,
            lookup,
            waiting.bookmark.read_at_ms.min(now_ms),
        );
        let record = TaskRecord::new(&record, &waiting.headers);
        if let Err(why) = framed {
            self.task
                .refuse(&record, Rejected::new(Reason::UnknownSchema, why))?;
            return Ok(true);
        }
        let wait = self.task.offer(&record, lookup)?;
        if wait == Some(RecordWait::DueWork) {
            // The task is making progress, so the worker stays ready.
            self.waiting_since = Some(Instant::now());
        }
        Ok(wait.is_none())
    }
}
