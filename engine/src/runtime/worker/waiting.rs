//! Passes records to a task. A record whose schema is not known yet waits, and so do all later ones of its partition.

use std::time::Instant;

use common::{
    avro::wire,
    kafka::{bookmark::Bookmark, signature::C_HEADER},
};

use super::RunningTask;
use crate::runtime::{
    kafka::{fetch::Message, headers::Headers},
    task::{
        ProcessOutcome,
        intake::SourceRecord,
        lookup::SchemaLookup,
        processor::{Failure, Processor, Reason, Rejected},
    },
};

/// A record that waits for its schema, or for the schema of an earlier record.
pub(super) struct WaitingRecord {
    bookmark: Bookmark,
    timestamp_ms: Option<i64>,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Headers,
}

impl WaitingRecord {
    pub(super) fn offset(&self) -> i64 {
        self.bookmark.offset
    }

    pub(super) fn bytes(&self) -> usize {
        let len = |bytes: &Option<Vec<u8>>| bytes.as_ref().map_or(0, Vec::len);
        len(&self.key) + len(&self.value) + self.headers.bytes()
    }

    /// If a header names the schema, moves its id into the value, where everything else expects it. Returns `None` while
    /// the id is looked up, and an error if the registry has none.
    fn frame(&mut self, lookup: &SchemaLookup) -> Option<Result<(), String>> {
        let (Some(schema), Some(datum)) = (self.headers.schema(), &mut self.value) else {
            return Some(Ok(()));
        };
        Some(lookup.id_of(schema)?.map(|id| {
            datum.splice(..0, wire::header(id));
            self.headers.remove_schema();
        }))
    }
}

impl<P: Processor> RunningTask<P> {
    /// Discards all uncommitted changes, and the records that wait.
    pub(super) fn abandon(&mut self) {
        self.task.abandon();
        self.waiting.clear();
        self.waiting_since = None;
        (self.waits_for_schema, self.paused) = (false, false);
        self.read = None;
        self.is_starting = true;
    }

    /// Takes `record`, the content of `message`. Returns `true` if it was processed in place, so that the caller must set
    /// the bookmark.
    #[inline]
    pub(super) fn take(
        &mut self,
        message: Message<'_>,
        record: &SourceRecord<'_>,
        lookup: &mut SchemaLookup,
        now_ms: i64,
    ) -> Result<bool, Failure> {
        // Parsing the headers is expensive, so a value with the same frame as the last one is taken at its word.
        let frame = record.value.and_then(<[u8]>::first_chunk).copied();
        if self.waiting.is_empty()
            && (frame.is_some() && frame == self.last_frame || message.headers().schema().is_none())
        {
            self.last_frame = frame.filter(|frame| frame[0] == wire::MAGIC);
            self.task.set_signature(|| message.header(C_HEADER));
            if self.task.process(record, lookup, now_ms)? == ProcessOutcome::Done {
                self.task.keep_headers(|| message.headers());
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
        record: &SourceRecord<'_>,
        lookup: &mut SchemaLookup,
        now_ms: i64,
    ) -> Result<(), Failure> {
        let mut waiting = WaitingRecord {
            bookmark: message.bookmark(record, now_ms),
            timestamp_ms: record.timestamp_ms,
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

    /// Processes the waiting records, as far as their schemas are known now.
    pub(super) fn process_waiting(
        &mut self,
        lookup: &mut SchemaLookup,
        now_ms: i64,
    ) -> Result<(), Failure> {
        while let Some(waiting) = self.waiting.front_mut() {
            let Some(framed) = waiting.frame(lookup) else {
                return Ok(());
            };
            let record = SourceRecord {
                offset: waiting.bookmark.offset,
                timestamp_ms: waiting.timestamp_ms,
                key: waiting.key.as_deref(),
                value: waiting.value.as_deref(),
            };
            self.task.set_signature(|| waiting.headers.last(C_HEADER));
            if let Err(why) = framed {
                let rejected = Rejected::new(Reason::UnknownSchema, why);
                self.task.refuse(&record, rejected, now_ms)?;
            } else if self.task.process(&record, lookup, now_ms)? != ProcessOutcome::Done {
                return Ok(());
            }
            self.task
                .keep_headers(|| std::mem::take(&mut waiting.headers));
            self.task.set_bookmark(self.partition, waiting.bookmark);
            self.waiting.pop_front();
            self.waiting_since = Some(Instant::now());
        }
        self.waiting_since = None;
        Ok(())
    }
}
