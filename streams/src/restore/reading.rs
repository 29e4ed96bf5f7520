//! Decides from which offset and in which order changelogs are read, and passes the records to their stores.

use std::{
    io, mem,
    time::{Duration, Instant},
};

use common::kafka::errors::{Remedy, remedy};
use rdkafka::error::RDKafkaErrorCode;

use super::{
    changelog::{ChangelogClient, ChangelogOffsets},
    partitions::{RestoreError, RestoreErrors, RestorePartitions, RestoringStore},
    reader::{ChangelogReader, RestoreMode, is_bulk_load},
};
use crate::{
    kafka::{LOOK_AHEAD, fetch::Fetched},
    store::DiscardReason,
};

/// How often to check whether an open transaction has ended.
const TRANSACTION_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// A transaction that is still open after this time counts as hanging. Its producer will not end it, because a restore
/// starts only after the former owner was fenced or has given up the partition.
const HANGING_AFTER: Duration = Duration::from_secs(5);

/// The error about a store whose changelog has no records any more.
pub(super) const LOST_CHANGELOG: &str = "Kafka has deleted the records of its changelog, so its state is lost: restore a backup with the \
    command `import`, or run `reset` to build the state again from the reports that Kafka still has";

/// One pass of reading.
pub(super) struct ReadPass<'r> {
    changelog: &'r mut ChangelogClient,
    partitions: &'r mut RestorePartitions,
    errors: RestoreErrors,
}

impl<'r> ReadPass<'r> {
    /// Starts to read the changelogs that are due, and passes the next records to their stores.
    pub(super) fn pass(
        changelog: &'r mut ChangelogClient,
        partitions: &'r mut RestorePartitions,
    ) -> RestoreErrors {
        let mut pass = Self {
            changelog,
            partitions,
            errors: Vec::new(),
        };
        pass.start_reading();
        if pass.errors.is_empty() {
            pass.read();
        }
        pass.errors
    }

    /// Looks up the ends of the changelogs that must be read, and starts to read them.
    fn start_reading(&mut self) {
        let now = Instant::now();
        let needs_ends = |store: &RestoringStore| {
            let reader = &store.reader;
            let must_read = !reader.reading && !reader.is_complete();
            let must_wait = store.waits && self.must_wait(reader.mode(), now);
            reader.waits_for_transaction() || (must_read && !must_wait)
        };
        let due = self
            .partitions
            .restoring()
            .filter(|(_, store)| store.backoff.at <= now);
        let due = due.filter(|(_, store)| needs_ends(store));
        let mut due: Vec<_> = due
            .map(|(partition, store)| (store.reader.mode() == RestoreMode::Follow, partition))
            .collect();
        // Restore stores for tasks before standbys.
        due.sort_unstable();
        let partitions: Vec<u32> = due.into_iter().map(|(_, partition)| partition).collect();
        if partitions.is_empty() {
            return;
        }
        // Look up the ends of all partitions together. If that fails for one of them, look up each partition
        // separately.
        let reached = partitions
            .iter()
            .map(|partition| self.partitions.get(*partition)?.reader.stable_end());
        let reached: Option<Vec<i64>> = reached.collect();
        let all_ends = self.changelog.ends_after(&partitions, reached.as_deref());
        let all_ends = all_ends.map_err(|error| {
            tracing::debug!(
                error = format!("{error:#}"),
                "looking up the end of each partition alone"
            );
        });
        for (index, partition) in partitions.into_iter().enumerate() {
            let ends = match &all_ends {
                Ok(ends) => Ok(ends[index]),
                Err(()) => self.changelog.ends(&[partition]).map(|ends| ends[0]),
            };
            if let Err(error) = ends.and_then(|ends| self.start_reading_from(partition, ends)) {
                if let Some(store) = self.partitions.get_mut(partition) {
                    store.backoff.failed(Instant::now());
                }
                let error = format!("{error:#}");
                tracing::warn!(
                    partition,
                    error,
                    "cannot restore without an answer from the brokers; retrying"
                );
                // Stop here: another timeout would delay the partitions that can be read.
                return;
            }
        }
    }

    /// Whether a store must wait because another store is reading a long changelog. Long changelogs are read one after
    /// the other, so that each can use all free memory. If all rows of a store fit, they are written to one file. That file
    /// needs no merging, and the rows need not be read again for their digest. A store that a task needs does not wait for
    /// standbys.
    fn must_wait(&self, mode: RestoreMode, now: Instant) -> bool {
        let restoring = self.partitions.restoring();
        let mut others = restoring.filter(|(_, store)| store.reader.is_bulk_loading(now));
        others.any(|(_, other)| {
            mode == RestoreMode::Follow || other.reader.mode() != RestoreMode::Follow
        })
    }

    fn start_reading_from(&mut self, partition: u32, ends: ChangelogOffsets) -> anyhow::Result<()> {
        let now = Instant::now();
        let Some(store) = self.partitions.get(partition) else {
            return Ok(());
        };
        let must_wait = self.must_wait(store.reader.mode(), now);
        let Some(store) = self.partitions.get_mut(partition) else {
            return Ok(());
        };
        let reader = &mut store.reader;
        let restoring = reader.waits_for_transaction();
        if !reader.reading {
            let (position, unverified) = match reader.start_position() {
                Ok(position) => position,
                Err(error) => {
                    self.errors.push((partition, RestoreError::Failed(error)));
                    return Ok(());
                }
            };
            let offset = match start_offset(position, ends.low, ends.high) {
                Ok(offset) => offset,
                // The store may be the last copy, so it must not be set aside.
                Err(_) if ends.low == ends.high => {
                    let error = reader
                        .store
                        .cannot("its changelog is empty", io::Error::other(LOST_CHANGELOG));
                    self.errors.push((partition, RestoreError::Failed(error)));
                    return Ok(());
                }
                Err(reason) => {
                    let (position, ChangelogOffsets { low, high, .. }) = (reader.position(), ends);
                    let why = format!(
                        "its position is {position}, but the changelog has the offsets {low} to {high}"
                    );
                    self.errors
                        .push((partition, RestoreError::Mismatch(reason, why)));
                    return Ok(());
                }
            };
            let unverified = unverified.filter(|offset| *offset >= ends.low);
            let at_end =
                restoring && ends.is_resolved() && offset >= ends.stable && unverified.is_none();
            let bulk_load = is_bulk_load(offset, ends.stable) && reader.store.can_ingest();
            store.waits = bulk_load && must_wait;
            if !store.waits {
                if !at_end {
                    let from = unverified.unwrap_or(offset);
                    self.changelog.read_from(partition, from)?;
                }
                reader.start(offset, unverified, ends.stable, bulk_load, now);
                reader.reading = !at_end;
            }
        }
        if restoring && ends.is_resolved() {
            reader.set_restore_end(ends.stable);
        } else if restoring {
            self.await_transaction(partition, ends, now);
        }
        Ok(())
    }

    /// Schedules the next check of an open transaction on a changelog. Requests its abort if it hangs.
    fn await_transaction(&mut self, partition: u32, ends: ChangelogOffsets, now: Instant) {
        let Some(RestoringStore { backoff, .. }) = self.partitions.get_mut(partition) else {
            return;
        };
        backoff.at = now + TRANSACTION_CHECK_INTERVAL;
        let ChangelogOffsets { stable, high, .. } = ends;
        match backoff.hanging {
            None => {
                tracing::info!(
                    partition,
                    stable,
                    high,
                    "waiting for an open transaction on the changelog"
                );
                backoff.hanging = Some((now + HANGING_AFTER, HANGING_AFTER));
            }
            Some((at, after)) if now >= at => {
                tracing::warn!(
                    partition,
                    stable,
                    high,
                    "a transaction on the changelog hangs; aborting it"
                );
                // An abort initialises producers with the transactional ids that may have opened the transaction, which
                // can fence running producers. So the time until the next attempt doubles.
                backoff.hanging = Some((now + after * 2, after * 2));
                self.errors.push((partition, RestoreError::LeftOpen));
            }
            Some(_) => {}
        }
    }

    /// How long to wait for a full batch; `None` if no changelog is being read.
    fn read_timeout(&self) -> Option<Duration> {
        let readers = self.partitions.restoring().map(|(_, store)| &store.reader);
        let modes = readers
            .filter(|reader| reader.reading)
            .map(ChangelogReader::mode);
        // Timeouts in ms. A standby can wait longer for a full batch than a store that a task needs.
        let timeouts = modes.map(|mode| if mode == RestoreMode::Follow { 50 } else { 10 });
        timeouts.min().map(Duration::from_millis)
    }

    /// Reads the next records, and passes them to their stores.
    fn read(&mut self) {
        let Some(timeout) = self.read_timeout() else {
            return;
        };
        let Some(batch) = self.changelog.next(timeout) else {
            return;
        };
        let mut offset_is_missing = false;
        let mut trouble = None;
        let (now, count, mut bytes) = (Instant::now(), batch.len(), 0);
        for messages in batch.chunks(LOOK_AHEAD) {
            messages.for_each_run(|partition, keys| {
                if let Some(store) = self.partitions.get(partition) {
                    store.reader.prefetch(keys);
                }
            });
            for fetched in messages.iter() {
                match fetched {
                    Fetched::Record(partition, record) => {
                        bytes += record.value.map_or(0, <[u8]>::len);
                        if let Some(store) = self.partitions.get_mut(partition)
                            && let Err(error) =
                                store
                                    .reader
                                    .add(record.offset, record.key, record.value, now)
                        {
                            self.errors.push((partition, RestoreError::Failed(error)));
                        }
                    }
                    Fetched::End(end) => {
                        if let Some(store) = self.partitions.get_mut(end.partition) {
                            store.reader.reached_end(end.offset);
                        }
                    }
                    Fetched::Trouble(RDKafkaErrorCode::AutoOffsetReset, text) => {
                        tracing::warn!(
                            text,
                            "the changelog lacks an offset; looking up its first one"
                        );
                        offset_is_missing = true;
                    }
                    Fetched::Trouble(code, text) if remedy(code) != Remedy::Retry => {
                        trouble = Some(text);
                    }
                    Fetched::Trouble(code, text) => {
                        tracing::debug!(?code, text, "error of the changelog's consumer");
                    }
                }
            }
        }
        drop(batch);
        self.changelog.has_read(count, bytes);
        if let Some(text) = trouble {
            self.changelog.warn(&text);
        }
        if offset_is_missing {
            self.stop_reading_all(now);
        }
    }

    /// Stops reading, so that the offsets of all partitions are checked again: librdkafka does not say which one
    /// lacks an offset.
    fn stop_reading_all(&mut self, now: Instant) {
        for (partition, store) in self.partitions.restoring_mut() {
            if mem::take(&mut store.reader.reading) {
                self.changelog.stop_reading(partition);
                // Wait before the next attempt, because the same error may occur again.
                store.backoff.failed(now);
            }
        }
    }
}

/// Returns the offset from which a store must read the changelog. `position` is that of the store, `None` if it is
/// empty. The changelog has the offsets from `low` to `high`, including open transactions.
///
/// Compaction leaves `low` unchanged; it rises only when Kafka deletes old records. A store with a position before
/// `low` may lack some of the deleted records, for example tombstones.
///
/// # Errors
/// The reason if the store does not match the changelog, and must be set aside.
fn start_offset(position: Option<i64>, low: i64, high: i64) -> Result<i64, DiscardReason> {
    match position {
        None => Ok(low),
        Some(position) if position > high => Err(DiscardReason::BeyondEnd),
        Some(position) if position < low => Err(DiscardReason::BeforeStart),
        Some(position) => Ok(position),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starts_at_the_position_of_a_store_that_matches_the_changelog() {
        let cases = [
            // An empty store.
            (None, 0, 0, Ok(0)),
            (None, 0, 9, Ok(0)),
            (None, 5, 9, Ok(5)),
            (None, 9, 9, Ok(9)),
            // The position is within the changelog, or at one of its ends.
            (Some(0), 0, 9, Ok(0)),
            (Some(5), 0, 9, Ok(5)),
            (Some(9), 0, 9, Ok(9)),
            (Some(5), 5, 9, Ok(5)),
            // The position is outside the changelog.
            (Some(10), 0, 9, Err(DiscardReason::BeyondEnd)),
            (Some(1), 0, 0, Err(DiscardReason::BeyondEnd)),
            (Some(4), 5, 9, Err(DiscardReason::BeforeStart)),
            // A crash can leave rows without a position.
            (Some(0), 5, 9, Err(DiscardReason::BeforeStart)),
        ];
        for (position, low, high, expected) in cases {
            let offset = start_offset(position, low, high);
            assert_eq!(offset, expected, "{position:?} in {low}..{high}");
        }
    }
}
