//! Reads input records in batches, and pauses partitions that have to wait.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use rdkafka::error::RDKafkaErrorCode;

use super::{
    INTERVALS_WHILE_BEHIND, RunningTask, Worker, WorkerError, input::reader_of,
    position::PositionCheck, stall::StallDetector, waiting::WaitingRecord,
};
use crate::{
    kafka::{
        LOOK_AHEAD,
        fetch::{Batch, Fetched, InputRecord, Message, Messages},
    },
    task::{EpochSize, hooks::TaskProcessor, intake::TaskRecord, lookup::SchemaLookup},
};

/// Maximum number of messages taken from librdkafka at once.
pub(super) const BATCH: usize = 1_000;
/// Fetching a partition is paused when its records that wait for a schema have this number of bytes.
const MAX_WAITING_BYTES: usize = 4 << 20;
/// A worker with at least this many unread records is catching up.
const FAR_BEHIND: i64 = 10_000;
/// Minimum number of records in a batch, however large the objects are.
const MIN_BATCH: usize = 20;

impl<P: TaskProcessor> Worker<P> {
    /// Reads and processes one batch of records. Then adapts the next read to the lag and to the size of the records.
    pub(super) fn read(&mut self, timeout: Duration) -> Result<(), WorkerError> {
        let before = self.pending();
        let batch = if self.is_steady() {
            self.input.fetcher.next_response(timeout, self.batch)
        } else {
            self.input.fetcher.next_few(timeout, self.batch)
        };
        let mut reader = BatchReader {
            tasks: &mut self.tasks,
            check: &mut self.input.check,
            lookup: &mut self.settings.lookup,
            stalls: &mut self.stalls,
            offset_is_missing: &mut self.offset_is_missing,
            state_partitions: self.settings.task.partitions,
            // Read the wall clock after the records, so that none of them seems to be from the future.
            now_ms: super::now_ms(),
            now: Instant::now(),
        };
        reader.process(&batch)?;
        let now = reader.now;
        self.is_drained = batch.len() < self.batch;
        self.is_busy &= !self.is_drained;
        drop(batch);
        self.find_missing_offsets()?;
        let lags = self.lags(now);
        self.behind = lags.values().sum::<i64>() >= FAR_BEHIND;
        self.turn_ended |= self.catch_up.choose(&lags, now);
        let after = self.pending();
        self.choose_batch(before, after);
        self.pause_or_resume(now)?;
        if self.behind || self.offset_is_missing {
            return Ok(());
        }
        self.input
            .adapt_fetches(after.records > before.records, &self.tasks)
    }

    /// If the input topic does not have the next record of a partition, finds out where that partition can continue.
    fn find_missing_offsets(&mut self) -> Result<(), WorkerError> {
        if self.input.check.has_doubts() {
            self.offset_is_missing |= self.input.is_record_overdue();
        }
        if self.offset_is_missing {
            self.offset_is_missing = !self.input.check_offsets(&mut self.tasks)?;
        }
        Ok(())
    }

    /// Continues the partitions whose position a search has found. This can commit, so the sizes of the epoch from before
    /// the call are no longer valid.
    pub(super) fn resume_found(&mut self) -> Result<(), WorkerError> {
        if !self.input.check.has_doubts() {
            return Ok(());
        }
        let found = self.input.check.poll();
        if found.is_empty() {
            return Ok(());
        }
        for (partition, resume, has_changed) in found {
            self.input.check.forget(partition);
            let reader = reader_of(partition, self.settings.task.partitions);
            if let Some(running) = self.tasks.get_mut(&reader) {
                running.task.resume(partition, resume, has_changed);
            }
        }
        self.commit_all()?;
        self.rewind()
    }

    /// The number of unread records of each partition.
    fn lags(&self, now: Instant) -> BTreeMap<u32, i64> {
        let topic = &self.settings.names.reports;
        let timeout = self.settings.commit_interval * INTERVALS_WHILE_BEHIND;
        let lags = self.tasks.iter().filter_map(|(partition, running)| {
            let end = self.input.fetcher.last_known_end(topic, *partition)?;
            // Set the metric even before the first record is read: an open transaction may hold back all unread
            // records.
            running.lag.set(end - running.task.committed_offset());
            let (offset, at) = running.read?;
            // A partition that the scheduler has paused delivers nothing, so the timeout must not expire for it. It
            // does expire for a partition whose records wait for a schema, which then no longer counts as behind.
            let since_last = if running.paused && !running.waits_for_schema {
                Duration::ZERO
            } else {
                now.duration_since(at)
            };
            Some((*partition, readable(end - offset, since_last, timeout)))
        });
        lags.collect()
    }

    /// Adapts the batch size, so that one batch adds at most about an eighth of the maximum epoch size.
    fn choose_batch(&mut self, before: EpochSize, after: EpochSize) {
        let records = after.records.saturating_sub(before.records);
        let bytes = after.bytes.saturating_sub(before.bytes);
        if let Some(each) = bytes.checked_div(records) {
            let fits = self.memory.limit() as u64 / 8 / each.max(1);
            let fits = usize::try_from(fits).unwrap_or(BATCH);
            self.batch = fits.clamp(MIN_BATCH, BATCH);
        }
    }

    /// Pauses partitions that wait for a schema or for their turn, and resumes the others.
    fn pause_or_resume(&mut self, now: Instant) -> Result<(), WorkerError> {
        for (partition, running) in &mut self.tasks {
            let bytes: usize = running.waiting.iter().map(WaitingRecord::bytes).sum();
            if running.waiting.len() >= BATCH || bytes >= MAX_WAITING_BYTES {
                running.waits_for_schema = true;
            } else if running.waiting.is_empty() {
                running.waits_for_schema = false;
            }
            let pause = running.waits_for_schema || self.catch_up.is_paused(*partition);
            if pause == running.paused {
                continue;
            }
            self.input.set_paused(*partition, pause)?;
            running.paused = pause;
            if let Some((_, at)) = &mut running.read {
                // The timeout that `lags` checks starts again, because a paused partition delivers nothing.
                *at = now;
            }
        }
        Ok(())
    }
}

/// Passes the records of one batch to their tasks. The batch borrows the worker's consumer, so this borrows the other
/// parts of the worker one by one.
struct BatchReader<'w, P: TaskProcessor> {
    tasks: &'w mut BTreeMap<u32, RunningTask<P>>,
    check: &'w mut PositionCheck,
    lookup: &'w mut SchemaLookup,
    stalls: &'w mut StallDetector,
    offset_is_missing: &'w mut bool,
    /// The number of partitions of the state. The input topic has more if some were added later.
    state_partitions: u32,
    now_ms: i64,
    now: Instant,
}

impl<P: TaskProcessor> BatchReader<'_, P> {
    #[inline(always)]
    fn process(&mut self, batch: &Batch<'_>) -> Result<(), WorkerError> {
        preload(self.tasks, batch)?;
        // The last processed record. Only the last one of a run from the same partition needs a bookmark.
        let mut last = None;
        for messages in batch.chunks(LOOK_AHEAD) {
            self.prefetch(messages);
            for message in messages.each() {
                let (partition, record) = match message.content() {
                    Fetched::Record(partition, record) => (partition, record),
                    Fetched::End(_) => continue,
                    Fetched::Trouble(code, text) => {
                        self.note_error(code, text);
                        continue;
                    }
                };
                if !self.admit(partition, message, &record) {
                    continue;
                }
                if let Some((_, before)) = last.take_if(|(before, _)| *before != partition) {
                    self.set_bookmark(before);
                }
                if self.offer(partition, message, &record)? {
                    last = Some((partition, message));
                }
            }
        }
        if let Some((_, message)) = last {
            self.set_bookmark(message);
        }
        Ok(())
    }

    /// Brings the objects of the next few records into the CPU's cache.
    #[inline(always)]
    fn prefetch(&self, messages: Messages<'_>) {
        messages.for_each_run(|partition, keys| {
            if let Some(running) = self.tasks.get(&partition) {
                running.task.prefetch(keys);
            }
        });
    }

    fn note_error(&mut self, code: RDKafkaErrorCode, text: String) {
        if code == RDKafkaErrorCode::AutoOffsetReset {
            *self.offset_is_missing = true;
        } else {
            tracing::debug!(?code, text, "input");
            self.stalls.on_error(text);
        }
    }

    /// Returns `false` for the record that only confirms a partition's bookmark, and for all records of a partition
    /// whose position is being searched.
    #[inline(always)]
    fn admit(&mut self, partition: u32, message: Message<'_>, record: &InputRecord<'_>) -> bool {
        !self.check.has_doubts()
            || self
                .check
                .admits(partition, || message.bookmark(record, self.now_ms))
    }

    /// Offers a record to the task of its partition. Returns `true` if it was processed, and `false` if it waits or has
    /// no task here.
    #[inline(always)]
    fn offer(
        &mut self,
        partition: u32,
        message: Message<'_>,
        record: &InputRecord<'_>,
    ) -> Result<bool, WorkerError> {
        if let Some(running) = self.tasks.get_mut(&partition) {
            running.read = Some((record.offset + 1, self.now));
            return Ok(running.take(message, record, self.lookup, self.now_ms)?);
        }
        // A partition that was added to the topic has no state. Another task forwards its records.
        if partition >= self.state_partitions
            && let Some(reader) = self
                .tasks
                .get_mut(&reader_of(partition, self.state_partitions))
        {
            let record = TaskRecord::new(record, &message);
            reader.task.forward_added(&record, partition, self.now_ms)?;
            return Ok(true);
        }
        Ok(false)
    }

    /// Lets the task that has processed `message` remember it.
    #[inline]
    fn set_bookmark(&mut self, message: Message<'_>) {
        if let Fetched::Record(partition, record) = message.content()
            && let Some(running) = self
                .tasks
                .get_mut(&reader_of(partition, self.state_partitions))
        {
            let bookmark = message.bookmark(&record, self.now_ms);
            running.task.set_bookmark(partition, bookmark);
        }
    }
}

/// Lets the tasks load the objects of a batch.
fn preload<P: TaskProcessor>(
    tasks: &mut BTreeMap<u32, RunningTask<P>>,
    batch: &Batch<'_>,
) -> Result<(), WorkerError> {
    if !tasks.values().any(|one| one.task.has_cache_misses()) {
        return Ok(());
    }
    let mut loaded = Ok(());
    for messages in batch.chunks(BATCH) {
        messages.for_each_run(|partition, keys| {
            if loaded.is_ok()
                && let Some(running) = tasks.get_mut(&partition)
            {
                loaded = running.task.preload(keys);
            }
        });
    }
    Ok(loaded?)
}

/// The number of unread records that the partition can deliver. If it has delivered none for longer than `timeout`, the
/// remaining records are probably behind an open transaction and cannot be read yet.
fn readable(before_end: i64, since_last: Duration, timeout: Duration) -> i64 {
    if since_last <= timeout {
        before_end.max(0)
    } else {
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_behind_an_open_transaction_do_not_count() {
        let within = Duration::from_secs(1);
        assert_eq!(readable(7, within, within), 7);
        assert_eq!(readable(7, within * 2, within), 0);
        // The known end may be older than the last record that was read.
        assert_eq!(readable(-7, within, within), 0);
    }
}
