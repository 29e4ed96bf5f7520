//! Applies the changelog of one partition to its store. Knows the store, but not Kafka.

use std::{
    mem,
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
    batch,
    bulk_load::{BackgroundLoad, BufferPool, BulkLoadBuffer},
    digest_check::DigestCheck,
    progress::{Meter, RestorePhase, RestoreProgress},
};
use crate::{
    metrics::{RESTORE_TABLES, RESTORED_RECORDS, STANDBY_RECORDS},
    store::{DIGEST, INPUT, OBJECT, Store, StoreError, digest::Digest, keys::is_row, rows::Rows},
    task::timers::TimerOf,
};

/// A batch is written to the store when it has this number of rows.
const BATCH_ROWS: usize = 5_000;
/// A batch is written to the store when it has this number of bytes.
const BATCH_BYTES: usize = 4 << 20;
/// A batch is written to the store when its first row has waited for this time.
const BATCH_AGE: Duration = Duration::from_millis(100);
/// Minimum number of unread offsets for a bulk load. With fewer, writing the rows in batches is faster.
const BULK_LOAD_FROM: i64 = 10_000;
/// A bulk load that has received no record for this time does not make other stores wait.
const STALLED_AFTER: Duration = Duration::from_secs(1);
/// When a changelog has fewer unread offsets than this, the next changelog is started. The rest is read before the
/// first records of the next changelog arrive.
pub(super) const NEARLY_READ: i64 = 40_000;

/// Why a store reads the changelog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RestoreMode {
    /// The store is a standby, which follows the changelog.
    Follow,
    /// The store is read up to the end of the changelog, and then handed over to a task.
    Restore {
        /// The changelog offset to reach; `None` while a transaction on the changelog may be open.
        until: Option<i64>,
    },
}

impl RestoreMode {
    /// A restore whose end is not known yet.
    pub(super) const RESTORE: Self = Self::Restore { until: None };

    pub(super) fn phase(self) -> RestorePhase {
        match self {
            Self::Follow => RestorePhase::Following,
            Self::Restore { .. } => RestorePhase::Restoring,
        }
    }
}

/// A store that reads its changelog. After an error of the store, the reader cannot be used any more.
pub(super) struct ChangelogReader {
    pub(super) store: Arc<Store>,
    mode: RestoreMode,
    /// The next offset to read. All earlier records are in the store, or in `batch`, `bulk_load` or `background`.
    position: i64,
    /// Whether the position or rows have changed since they were last written to the store.
    unwritten: bool,
    /// Whether the end was reached, but the store was not marked as complete yet.
    reached_end: bool,
    /// Rows in the order of the changelog, which are written to the store soon.
    batch: Rows,
    /// When the first row of `batch` was read.
    batch_since: Option<Instant>,
    /// Rows that are kept until memory is short or the end is reached. `None` if only a few are expected.
    bulk_load: Option<BulkLoadBuffer>,
    /// The bulk load that a thread is writing into the store.
    background: Option<BackgroundLoad>,
    buffers: BufferPool,
    /// Number of records that were not written yet.
    buffered: u64,
    /// Whether the changelog is being read.
    pub(super) reading: bool,
    /// When the last record was read, or reading started.
    read_at: Instant,
    /// The last known end of the changelog.
    end: Option<i64>,
    /// Whether the end of the changelog was reached, and no record was read since.
    at_end: bool,
    /// The last stable offset when a fetch last reached it.
    stable_end: Option<i64>,
    /// When the current phase, restoring or following, started.
    started: Instant,
    /// Number of records read in the current phase.
    records: u64,
    meter: Meter,
    timer_of: TimerOf,
    pub(super) digest_check: DigestCheck,
    /// The offset of the store's last record, if the reader still has to check that the changelog has this record (see
    /// [`Store::unverified_offset`]).
    unverified: Option<i64>,
    /// The offset of the store's last record, if the changelog lacks this record because its transaction was not
    /// committed.
    pub(super) uncommitted: Option<i64>,
}

impl ChangelogReader {
    pub(super) fn new(
        store: Arc<Store>,
        mode: RestoreMode,
        timer_of: TimerOf,
        started: Instant,
        buffers: BufferPool,
    ) -> Result<Self, StoreError> {
        let position = store.position()?;
        let digest = store.known_digest()?;
        Ok(Self {
            timer_of,
            digest_check: DigestCheck::new(digest),
            unverified: None,
            uncommitted: None,
            store,
            mode,
            position,
            unwritten: false,
            reached_end: false,
            batch: Rows::default(),
            batch_since: None,
            bulk_load: None,
            background: None,
            buffers,
            buffered: 0,
            reading: false,
            read_at: started,
            end: None,
            at_end: false,
            stable_end: None,
            started,
            records: 0,
            meter: Meter::at(position),
        })
    }

    pub(super) fn mode(&self) -> RestoreMode {
        self.mode
    }

    pub(super) fn position(&self) -> i64 {
        self.position
    }

    pub(super) fn at_end(&self) -> bool {
        self.at_end
    }

    /// The last stable offset, if the latest fetch has reached it.
    pub(super) fn stable_end(&self) -> Option<i64> {
        self.stable_end.filter(|_| self.reading && self.at_end)
    }

    /// Changes the mode, and keeps the store, the position and all rows.
    pub(super) fn set_mode(&mut self, mode: RestoreMode, now: Instant) {
        if self.mode.phase() == mode.phase() {
            return;
        }
        self.mode = mode;
        self.started = now;
        self.records = 0;
        self.meter = Meter::at(self.position);
    }

    /// Sets the offset at which a restore is complete. Call this when no producer can write to the changelog any more,
    /// and no transaction on it is open.
    pub(super) fn set_restore_end(&mut self, until: i64) {
        if let RestoreMode::Restore { .. } = self.mode {
            self.mode = RestoreMode::Restore { until: Some(until) };
        }
        self.end = Some(until);
    }

    /// Returns two offsets: the position of the store (`None` if the store is empty), and its
    /// [`Store::unverified_offset`].
    pub(super) fn start_position(&self) -> Result<(Option<i64>, Option<i64>), StoreError> {
        let has_position = self.position > 0 || !self.store.is_empty()?;
        let position = has_position.then_some(self.position);
        Ok((position, self.store.unverified_offset()?))
    }

    /// Prepares for records from `position` on, or from `unverified` on if the store's last record must be verified.
    pub(super) fn start(
        &mut self,
        position: i64,
        unverified: Option<i64>,
        end: i64,
        bulk_load: bool,
        now: Instant,
    ) {
        self.position = position;
        self.read_at = now;
        self.unverified = unverified;
        self.meter = Meter::at(position);
        self.end = Some(end);
        self.at_end = false;
        self.reading = true;
        // Do not start a bulk load while rows are buffered: it would discard them, but the position includes them.
        if bulk_load && !self.unwritten {
            self.start_bulk_load();
        }
    }

    fn start_bulk_load(&mut self) {
        self.bulk_load = Some(self.buffers.take());
        self.batch = Rows::default();
        self.digest_check.set_unknown();
    }

    /// Loads the rows of these keys into the CPU cache.
    pub(super) fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        if let Some(rows) = &self.bulk_load {
            rows.prefetch(keys);
        }
    }

    /// Adds a record of the changelog. Ignores records whose key does not belong to a row.
    pub(super) fn add(
        &mut self,
        offset: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        now: Instant,
    ) -> Result<(), StoreError> {
        // The store's last record counts as verified when a record at its offset or later is read: compaction may have
        // removed the record itself. Wrong rows would be found by their digest.
        self.unverified = self.unverified.filter(|unverified| offset < *unverified);
        if offset < self.position {
            return Ok(());
        }
        let key = key.filter(|key| is_row(key));
        match key {
            Some([DIGEST]) => {
                if !self.batch.is_empty() {
                    self.write_batch()?;
                }
                let theirs = value.and_then(Digest::read);
                self.digest_check.compare(theirs, self.position);
            }
            // The input offset is not part of the digest, because it changes with every epoch.
            Some([INPUT]) => {}
            Some([OBJECT, ..]) => {
                if self.bulk_load.is_some() {
                    self.digest_check.set_unknown();
                }
                self.digest_check.on_row();
                self.buffered += 1;
                self.records += 1;
            }
            Some(_) | None => {}
        }
        if let Some(key) = key {
            self.put(key, value, now);
        }
        self.position = offset + 1;
        self.read_at = now;
        self.at_end = false;
        self.unwritten = true;
        Ok(())
    }

    fn put(&mut self, key: &[u8], value: Option<&[u8]>, now: Instant) {
        match &mut self.bulk_load {
            Some(rows) => rows.put(key, value),
            None => {
                self.batch_since.get_or_insert(now);
                self.batch.push(key, value);
            }
        }
    }

    fn write_batch(&mut self) -> Result<(), StoreError> {
        let before = self.digest_check.digest();
        let after = batch::apply(
            &self.store,
            &self.batch,
            self.position,
            before,
            self.timer_of,
        )?;
        self.digest_check.on_write(after);
        self.batch = mem::take(&mut self.batch).emptied();
        Ok(())
    }

    /// Call this when the end of the changelog is reached. `offset` can be beyond the last record, because transaction
    /// markers take offsets too.
    pub(super) fn reached_end(&mut self, offset: i64) {
        // Compaction never removes the last record of a partition. So a record that was not found was not committed.
        let missing = self.unverified.take_if(|unverified| *unverified < offset);
        self.uncommitted = self.uncommitted.or(missing);
        if offset > self.position {
            self.position = offset;
            self.unwritten = true;
        }
        (self.at_end, self.stable_end) = (true, Some(offset));
        self.reached_end = true;
        self.end = Some(self.position);
        self.digest_check.on_end(self.position);
    }

    /// Updates the known end of the changelog.
    pub(super) fn set_known_end(&mut self, end: i64) {
        if !self.at_end {
            self.end = self.end.max(Some(end));
        }
    }

    /// Whether a restore has read all records.
    pub(super) fn is_complete(&self) -> bool {
        match self.mode {
            RestoreMode::Restore { until: Some(until) } => {
                self.unverified.is_none() && self.position >= until
            }
            RestoreMode::Restore { until: None } | RestoreMode::Follow => false,
        }
    }

    /// Whether the store can be handed over after a [`write`](Self::write). That call is short, because no thread is
    /// writing a bulk load any more.
    pub(super) fn is_ready(&self) -> bool {
        self.is_complete() && self.background.is_none()
    }

    /// Whether a bulk load is in progress, so that other stores should wait. `false` as soon as the changelog is nearly
    /// read, or if no record has arrived for [`STALLED_AFTER`].
    pub(super) fn is_bulk_loading(&self, now: Instant) -> bool {
        let receives = now.saturating_duration_since(self.read_at) < STALLED_AFTER;
        let has_more = self.end.is_none_or(|end| end - self.position > NEARLY_READ);
        self.bulk_load.is_some() && self.reading && !self.at_end && receives && has_more
    }

    /// Memory of the rows that wait for a bulk load, in bytes.
    pub(super) fn bulk_bytes(&self) -> usize {
        self.bulk_load.as_ref().map_or(0, BulkLoadBuffer::bytes)
    }

    /// Memory of the rows that a thread is writing, in bytes.
    pub(super) fn writing_bytes(&self) -> usize {
        self.background.as_ref().map_or(0, BackgroundLoad::bytes)
    }

    /// Frees memory without writing rows, if possible.
    pub(super) fn make_room(&mut self) {
        if let Some(rows) = &mut self.bulk_load {
            rows.make_room();
        }
    }

    /// Whether [`write`](Self::write) should be called, because the batch is large or old, or because a thread has
    /// finished.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        let since = self.batch_since;
        self.batch.len() >= BATCH_ROWS
            || self.batch.bytes() >= BATCH_BYTES
            || since.is_some_and(|since| now.saturating_duration_since(since) >= BATCH_AGE)
            || self
                .background
                .as_ref()
                .is_some_and(BackgroundLoad::is_finished)
    }

    /// Whether the reader has all rows of a bulk load, and has not written them yet.
    pub(super) fn is_bulk_load_complete(&self) -> bool {
        (self.at_end || self.is_complete()) && self.bulk_bytes() > 0
    }

    /// Marks the store as complete at `now_ms` if the end of the changelog was reached and all rows are written.
    /// Returns `true` if the store was marked, which happens once each time the end is reached.
    pub(super) fn note_complete(&mut self, now_ms: i64) -> bool {
        let is_written = !self.unwritten && self.background.is_none();
        let complete = self.reached_end && is_written && self.at_end;
        if complete {
            self.store.complete_at(now_ms);
            self.reached_end = false;
        }
        complete
    }

    /// Whether the end to reach is not known yet, because a transaction may be open.
    pub(super) fn waits_for_transaction(&self) -> bool {
        self.mode == RestoreMode::RESTORE
    }

    /// Starts a thread that writes the bulk load. Returns the number of its records.
    pub(super) fn write_in_background(&mut self) -> Result<u64, StoreError> {
        self.finish_writing()?;
        let is_last = self.at_end || self.is_complete();
        let Some(rows) = self.bulk_load.as_mut().filter(|rows| rows.bytes() > 0) else {
            return Ok(0);
        };
        let next = (!is_last).then(|| self.buffers.take());
        let rows = mem::replace(rows, next.unwrap_or_default());
        let (position, buffers) = (self.position, self.buffers.clone());
        let load =
            BackgroundLoad::start(rows, &self.store, position, is_last, self.timer_of, buffers)?;
        self.background = Some(load);
        self.unwritten = false;
        Ok(self.count_written(true))
    }

    /// Waits for the thread that writes a bulk load.
    pub(super) fn finish_writing(&mut self) -> Result<(), StoreError> {
        self.background
            .take()
            .map_or(Ok(()), BackgroundLoad::finish)
    }

    /// Writes all rows and the position to the store. Returns the number of records.
    pub(super) fn write(&mut self) -> Result<u64, StoreError> {
        let is_bulk_load = self.bulk_bytes() > 0;
        self.finish_writing()?;
        if self.unwritten {
            let position = self.position;
            if let Some(rows) = self.bulk_load.take() {
                self.bulk_load = Some(rows.ingest(&self.store, position, self.timer_of)?);
            } else {
                self.write_batch()?;
                self.batch_since = None;
            }
            self.unwritten = false;
        }
        if self.digest_check.digest().is_none() && (self.at_end || self.is_complete()) {
            let digest = self.store.digest()?;
            self.digest_check.set(digest, self.position);
        }
        if self.at_end {
            // New records arrive in small batches from now on.
            self.bulk_load = None;
            self.batch = Rows::default();
        } else if self.bulk_load.is_none() && self.is_far_behind() {
            self.start_bulk_load();
        }
        Ok(self.count_written(is_bulk_load))
    }

    fn count_written(&mut self, is_bulk_load: bool) -> u64 {
        let records = mem::take(&mut self.buffered);
        match self.mode {
            RestoreMode::Follow => metrics::counter!(STANDBY_RECORDS).increment(records),
            RestoreMode::Restore { .. } => {
                metrics::counter!(RESTORED_RECORDS).increment(records);
            }
        }
        if is_bulk_load {
            metrics::counter!(RESTORE_TABLES).increment(1);
        }
        records
    }

    /// Whether there are enough new records for a bulk load, for example after a standby was disconnected.
    fn is_far_behind(&self) -> bool {
        let end = self.end.unwrap_or(self.position);
        is_bulk_load(self.position, end) && self.store.can_ingest()
    }

    pub(super) fn measure(&mut self, now: Instant) {
        let elapsed = self.elapsed(now);
        self.meter.measure(elapsed, self.position, self.records);
    }

    /// The time since the current phase started.
    pub(super) fn elapsed(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.started)
    }

    pub(super) fn progress(&self) -> RestoreProgress {
        let remaining = self.end.map(|end| end - self.position);
        RestoreProgress {
            phase: self.mode.phase(),
            position: self.position,
            end: self.end,
            restored: self.records,
            rate: self.meter.rate(),
            seconds_left: remaining.and_then(|remaining| self.meter.seconds_left(remaining)),
        }
    }
}

/// Whether there are enough offsets between `position` and `end` for a bulk load.
pub(super) fn is_bulk_load(position: i64, end: i64) -> bool {
    end.saturating_sub(position) >= BULK_LOAD_FROM
}

#[test]
fn many_offsets_are_a_bulk_load() {
    let cases = [
        (0, 9_999, false),
        (0, 10_000, true),
        (1_000_000, 1_009_999, false),
        (7, 5, false),
    ];
    for (position, end, expected) in cases {
        assert_eq!(is_bulk_load(position, end), expected, "{position} to {end}");
    }
}
