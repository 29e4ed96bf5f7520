//! Reads source records in batches, and pauses partitions that have to wait.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use rdkafka::error::RDKafkaErrorCode;

use super::{INTERVALS_WHILE_BEHIND, RunningTask, Worker, WorkerError, source::reader_of};
use crate::runtime::{
    kafka::{LOOK_AHEAD, fetch::Fetched},
    task::{
        EpochSize, ProcessOutcome,
        intake::SourceRecord,
        lookup::SchemaLookup,
        processor::{Failure, Processor},
    },
};

/// Maximum number of messages taken from librdkafka at once.
pub(super) const BATCH: usize = 1_000;
/// Fetching a partition is paused when its records that wait for a schema have this number of bytes.
const MAX_WAITING_BYTES: usize = 4 << 20;
/// A worker with at least this many unread records is catching up.
const FAR_BEHIND: i64 = 10_000;
/// Minimum number of records in a batch, however large the objects are.
const MIN_BATCH: usize = 20;

/// A record that waits for its schema, or for the schema of an earlier record.
pub(super) struct WaitingRecord {
    offset: i64,
    timestamp_ms: Option<i64>,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
}

impl From<&SourceRecord<'_>> for WaitingRecord {
    fn from(record: &SourceRecord<'_>) -> Self {
        Self {
            offset: record.offset,
            timestamp_ms: record.timestamp_ms,
            key: record.key.map(<[u8]>::to_vec),
            value: record.value.map(<[u8]>::to_vec),
        }
    }
}

impl WaitingRecord {
    fn bytes(&self) -> usize {
        let len = |bytes: &Option<Vec<u8>>| bytes.as_ref().map_or(0, Vec::len);
        len(&self.key) + len(&self.value)
    }
}

impl<P: Processor> RunningTask<P> {
    /// The offset of the next record to read.
    pub(super) fn next_offset(&self) -> i64 {
        let read = self.read.map(|(next, _)| next);
        read.unwrap_or_else(|| self.task.committed_offset())
    }

    /// Processes a record. If a schema is missing, the record waits, and so do all later records of the partition.
    fn take(
        &mut self,
        record: &SourceRecord<'_>,
        lookup: &mut SchemaLookup,
        now_ms: i64,
    ) -> Result<(), Failure> {
        if !self.waiting.is_empty() {
            // Look up the schema of this record now, so that the partition waits for all unknown schemas at the same
            // time.
            lookup.prepare(record.value.unwrap_or_default());
            self.waiting.push_back(WaitingRecord::from(record));
        } else if let ProcessOutcome::NeedsSchema(id) = self.task.process(record, lookup, now_ms)? {
            tracing::debug!(id, "records wait for a schema");
            self.waiting_since = Some(Instant::now());
            self.waiting.push_back(WaitingRecord::from(record));
        }
        Ok(())
    }
}

impl<P: Processor> Worker<P> {
    /// Reads and processes one batch of records.
    pub(super) fn read(&mut self, now_ms: i64, patience: Duration) -> Result<(), WorkerError> {
        let before = self.pending();
        let batch = self.source.fetcher.next_few(patience, self.batch);
        let now = Instant::now();
        for messages in batch.chunks(LOOK_AHEAD) {
            messages.for_each_run(|partition, keys| {
                if let Some(running) = self.tasks.get(&partition) {
                    running.task.prefetch(keys);
                }
            });
            for fetched in messages.iter() {
                let (partition, record) = match fetched {
                    Fetched::Record(partition, record) => (partition, record),
                    Fetched::End(_) => continue,
                    Fetched::Trouble(RDKafkaErrorCode::AutoOffsetReset, _) => {
                        self.offset_is_missing = true;
                        continue;
                    }
                    Fetched::Trouble(code, text) => {
                        tracing::debug!(?code, text, "source");
                        self.stalls.on_error(text);
                        continue;
                    }
                };
                if let Some(running) = self.tasks.get_mut(&partition) {
                    running.read = Some((record.offset + 1, now));
                    let lookup = &mut self.settings.lookup;
                    running.take(&record, lookup, now_ms)?;
                } else if partition >= self.settings.task.partitions
                    && let Some(reader) =
                        (self.tasks).get_mut(&reader_of(partition, self.settings.task.partitions))
                {
                    reader.task.forward_added(&record, partition, now_ms)?;
                }
            }
        }
        self.is_busy &= batch.len() == self.batch;
        drop(batch);
        if self.offset_is_missing {
            self.offset_is_missing = !self.source.skip_deleted(&mut self.tasks)?;
        }
        let lags = self.lags(now);
        self.behind = lags.values().sum::<i64>() >= FAR_BEHIND;
        self.turn_ended |= self.catch_up.choose(&lags, now);
        let after = self.pending();
        self.choose_batch(before, after);
        self.pause_or_resume(now)
    }

    /// The number of unread records of each partition.
    fn lags(&self, now: Instant) -> BTreeMap<u32, i64> {
        let topic = &self.settings.names.reports;
        let timeout = self.settings.commit_interval * INTERVALS_WHILE_BEHIND;
        let lags = self.tasks.iter().filter_map(|(partition, running)| {
            let end = self.source.fetcher.last_known_end(topic, *partition)?;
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
            let fits = self.settings.epoch_bytes as u64 / 8 / each.max(1);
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
            self.source.set_paused(*partition, pause)?;
            running.paused = pause;
            if let Some((_, at)) = &mut running.read {
                // The timeout that `lags` checks starts again, because a paused partition delivers nothing.
                *at = now;
            }
        }
        Ok(())
    }

    /// Processes records that waited for a schema, as far as their schemas are known now.
    pub(super) fn process_waiting(&mut self, now_ms: i64) -> Result<(), WorkerError> {
        for running in self.tasks.values_mut() {
            while let Some(record) = running.waiting.front() {
                let record = SourceRecord {
                    offset: record.offset,
                    timestamp_ms: record.timestamp_ms,
                    key: record.key.as_deref(),
                    value: record.value.as_deref(),
                };
                let lookup = &mut self.settings.lookup;
                let progress = running.task.process(&record, lookup, now_ms)?;
                if progress != ProcessOutcome::Done {
                    break;
                }
                running.waiting.pop_front();
                running.waiting_since = Some(Instant::now());
            }
            if running.waiting.is_empty() {
                running.waiting_since = None;
            }
        }
        Ok(())
    }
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
