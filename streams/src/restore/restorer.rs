//! The restorer's thread: takes jobs, writes rows into stores, and hands over complete stores.

use std::{
    collections::BTreeMap,
    mem,
    sync::{Arc, mpsc},
    time::{Duration, Instant},
};

use super::{
    RestoreJob, RestoreResult, RestorerSettings,
    bulk_load::BufferPool,
    changelog::ChangelogClient,
    maintenance::{Maintenance, report_lag},
    partitions::{
        Backoff, BorrowedStore, RestoreError, RestoreErrors, RestorePartitions, RestoringStore,
        StoreState,
    },
    progress::{RestoreProgress, StoresProgress},
    reader::{ChangelogReader, RestoreMode},
    reading::{LOST_CHANGELOG, ReadPass},
};
use crate::{
    store::{StoreError, StoreFolder, memory::MemoryPool},
    task::timers::TimerOf,
    worker::{now_ms, watchdog::Pulse},
};

pub(super) struct Restorer {
    changelog: ChangelogClient,
    pub(super) folder: StoreFolder,
    pub(super) partitions: RestorePartitions,
    /// How far each store is restored. The restorer updates this, and other parts of the instance read it.
    pub(super) stores: Arc<StoresProgress>,
    pub(super) timer_of: TimerOf,
    /// Rows that wait for a bulk load may use the free memory of these pools.
    pools: Vec<MemoryPool>,
    pub(super) buffers: BufferPool,
    pulse: Pulse,
    maintenance: Maintenance,
    pub(super) done: Box<dyn Fn(RestoreResult) + Send>,
}

impl Restorer {
    pub(super) fn new(
        settings: RestorerSettings,
        stores: Arc<StoresProgress>,
        done: Box<dyn Fn(RestoreResult) + Send>,
    ) -> anyhow::Result<Self> {
        Ok(Self {
            changelog: ChangelogClient::new(&settings)?,
            folder: StoreFolder::new(settings.shared, settings.stores, settings.application_id),
            partitions: RestorePartitions::default(),
            stores,
            timer_of: settings.timer_of,
            pools: settings.pools,
            buffers: BufferPool::default(),
            pulse: settings.pulse,
            maintenance: Maintenance::new(Instant::now()),
            done,
        })
    }

    pub(super) fn run(mut self, jobs: &mpsc::Receiver<RestoreJob>) {
        self.survey();
        self.changelog.connect();
        loop {
            self.pulse.beat();
            match jobs.recv_timeout(self.job_timeout()) {
                Ok(job) => self.start_job(job),
                Err(mpsc::RecvTimeoutError::Timeout) => {
                    self.open_stores();
                    let errors = ReadPass::pass(&mut self.changelog, &mut self.partitions);
                    self.handle(errors);
                    self.rebuild_uncommitted();
                    self.rebuild_different();
                    self.write_due();
                    self.hand_over_complete();
                    let errors = self.maintenance.run(
                        &mut self.partitions,
                        &mut self.changelog,
                        &self.stores,
                        &self.buffers,
                    );
                    self.handle(errors);
                    let idle = self.partitions.restoring().next().is_none();
                    self.changelog
                        .rest_if(idle && !self.partitions.is_opening());
                }
                Err(mpsc::RecvTimeoutError::Disconnected) => return self.close_all(),
            }
        }
    }

    fn handle(&mut self, errors: RestoreErrors) {
        for (partition, error) in errors {
            match error {
                // An earlier error of the same store was handled already.
                RestoreError::Failed(_) if self.partitions.get(partition).is_none() => {}
                RestoreError::Failed(error) => self.failed(partition, error),
                RestoreError::NotFlushed(error) => self.report(partition, error),
                RestoreError::Mismatch(reason, why) => self.rebuild(partition, reason, why),
                RestoreError::LeftOpen => (self.done)(RestoreResult::LeftOpen(partition)),
            }
        }
    }

    /// How long to wait for a job. Does not wait while a changelog is being read.
    fn job_timeout(&self) -> Duration {
        let mut restoring = self.partitions.restoring();
        if restoring.any(|(_, store)| store.reader.reading) {
            Duration::ZERO
        } else if self.partitions.is_opening() {
            // Wait for further jobs, which may follow at once: their stores are opened in parallel.
            Duration::from_millis(1)
        } else if self.partitions.restoring().next().is_none() {
            Duration::from_secs(1)
        } else {
            Duration::from_millis(10)
        }
    }

    fn start_job(&mut self, job: RestoreJob) {
        match job {
            RestoreJob::Generation(generation) => {
                self.folder.generation = Some(generation);
                self.folder.changelog_id = self.changelog.topic_id();
            }
            RestoreJob::Follow(partition) => self.set_mode(partition, RestoreMode::Follow),
            RestoreJob::Restore(partition) => self.set_mode(partition, RestoreMode::RESTORE),
            RestoreJob::Cancel(partition) => self.cancel(partition),
        }
    }

    fn set_mode(&mut self, partition: u32, mode: RestoreMode) {
        let now = Instant::now();
        let entry = self.partitions.entry(partition);
        match &mut entry.state {
            StoreState::Restoring(store) => {
                report_lag(store.reader.mode().phase(), partition, 0);
                store.reader.set_mode(mode, now);
                store.backoff = Backoff::new(now);
            }
            StoreState::Opening(opening) => opening.mode = mode,
            StoreState::Closed | StoreState::Surveyed(_) | StoreState::Borrowed(_) => {
                entry.damaged = 0;
                let state = mem::take(&mut entry.state);
                self.open(partition, state, mode, now);
            }
        }
    }

    fn cancel(&mut self, partition: u32) {
        self.close(partition);
        let state = &mut self.partitions.entry(partition).state;
        if matches!(state, StoreState::Opening(_)) {
            *state = StoreState::Closed;
        }
        (self.done)(RestoreResult::Cancelled(partition));
    }

    /// Stops restoring a store. Writes its rows, so that they need not be read again.
    fn close(&mut self, partition: u32) {
        let Some(RestoringStore { mut reader, .. }) = self.stop_restoring(partition) else {
            return;
        };
        let written = reader.write().and_then(|_| reader.store.flush());
        match written.and(reader.store.position()) {
            Ok(position) => {
                self.stores.put(partition, RestoreProgress::idle(position));
                let store = BorrowedStore::new(&reader.store, position, now_ms());
                self.partitions.entry(partition).state = StoreState::Borrowed(store);
            }
            Err(error) => self.report(partition, error),
        }
    }

    /// Handles the error of a store that no job needs: reports it if the instance must end, and only logs it otherwise.
    fn report(&self, partition: u32, error: StoreError) {
        if error.ends_the_instance() {
            (self.done)(RestoreResult::Failed(partition, error));
        } else {
            tracing::warn!(partition, %error, "cannot write a store to disk; its last rows will be read again");
        }
    }

    fn close_all(mut self) {
        let restoring = self.partitions.restoring();
        let partitions: Vec<u32> = restoring.map(|(partition, _)| partition).collect();
        partitions
            .into_iter()
            .for_each(|partition| self.close(partition));
    }

    /// Stops reading the changelog for a store, and returns the store.
    pub(super) fn stop_restoring(&mut self, partition: u32) -> Option<RestoringStore> {
        self.partitions.get(partition)?;
        let StoreState::Restoring(store) = mem::take(&mut self.partitions.entry(partition).state)
        else {
            return None;
        };
        if store.reader.reading {
            self.changelog.stop_reading(partition);
        }
        self.stores.remove(partition);
        report_lag(store.reader.mode().phase(), partition, 0);
        Some(store)
    }

    /// Writes rows that have waited long enough, and more if memory is short.
    fn write_due(&mut self) {
        let (now, now_ms) = (Instant::now(), now_ms());
        let mut failed = Vec::new();
        for (partition, store) in self.partitions.restoring_mut() {
            let reader = &mut store.reader;
            let written = if reader.is_bulk_load_complete() {
                reader.write_in_background()
            } else if reader.is_due(now) {
                reader.write()
            } else {
                Ok(0)
            };
            if let Err(error) = written {
                failed.push((partition, error));
            }
            if reader.note_complete(now_ms) && reader.waits_for_transaction() {
                let position = reader.position();
                tracing::info!(
                    partition,
                    position,
                    "the store has all committed rows; a transaction is still open"
                );
            }
        }
        for (partition, error) in failed {
            self.failed(partition, error);
        }
        let available = self.pools.iter().map(MemoryPool::available).sum();
        let readers = self.partitions.restoring_mut();
        let readers = readers.map(|(partition, store)| (partition, &mut store.reader));
        if let Err((partition, error)) = make_room(readers.collect(), available) {
            self.failed(partition, error);
        }
    }

    fn hand_over_complete(&mut self) {
        let now = Instant::now();
        let restoring = self.partitions.restoring();
        let complete =
            restoring.filter(|(_, store)| store.reader.is_ready() && store.backoff.at <= now);
        let complete: Vec<u32> = complete.map(|(partition, _)| partition).collect();
        let mut without_offset = Vec::new();
        for partition in complete {
            let Some(RestoringStore { reader, .. }) = self.partitions.get_mut(partition) else {
                continue;
            };
            match reader.write().and_then(|_| reader.store.input_offset()) {
                // The rows differ from those of the active store. The next pass handles that in `rebuild_different`.
                _ if reader.digest_check.difference.is_some() => {}
                Ok(Some(offset)) => self.hand_over(partition, offset),
                Ok(None) => without_offset.push(partition),
                Err(error) => self.failed(partition, error),
            }
        }
        if !without_offset.is_empty() {
            self.hand_over_at_group_offsets(&without_offset);
        }
    }

    /// Hands over stores that have no input offset. The consumer group may have one.
    fn hand_over_at_group_offsets(&mut self, partitions: &[u32]) {
        let offsets = self
            .changelog
            .group_offsets(partitions)
            .unwrap_or_else(|error| {
                let error = format!("{error:#}");
                tracing::warn!(
                    ?partitions,
                    error,
                    "cannot read the committed offset of the input topic; retrying"
                );
                BTreeMap::new()
            });
        for partition in partitions {
            let is_lost =
                |offset| anyhow::Ok(offset > 0 && self.changelog.ends(&[*partition])?[0].low > 0);
            match offsets.get(partition).copied().map(is_lost) {
                Some(Ok(false)) => self.hand_over(*partition, offsets[partition]),
                Some(Ok(true)) => self.report_loss(*partition),
                Some(Err(_)) | None => {
                    if let Some(store) = self.partitions.get_mut(*partition) {
                        store.backoff.failed(Instant::now());
                    }
                }
            }
        }
    }

    /// Ends the instance, because it would take an emptied changelog for that of a new application.
    fn report_loss(&mut self, partition: u32) {
        if let Some(RestoringStore { reader, .. }) = self.stop_restoring(partition) {
            let error = reader.store.damaged(LOST_CHANGELOG.to_owned());
            (self.done)(RestoreResult::Failed(partition, error));
        }
    }

    fn hand_over(&mut self, partition: u32, offset: i64) {
        let Some(RestoringStore { reader, .. }) = self.stop_restoring(partition) else {
            return;
        };
        let now_ms = now_ms();
        reader.store.complete_at(now_ms);
        let took = reader.elapsed(Instant::now()).as_millis();
        tracing::info!(
            partition,
            records = reader.progress().restored,
            position = reader.position(),
            ms = u64::try_from(took).unwrap_or(u64::MAX),
            "restored"
        );
        let borrowed = BorrowedStore::new(&reader.store, reader.position(), now_ms);
        self.partitions.entry(partition).state = StoreState::Borrowed(borrowed);
        (self.done)(RestoreResult::Restored {
            partition,
            store: reader.store,
            offset,
        });
    }
}

/// Reduces the rows that wait for bulk loads to `limit` bytes. First waits for files that are being written, because
/// that frees their memory soon. Then drops replaced rows. Writes the largest buffers only if that is not enough:
/// RocksDB must merge each additional file later, and the store must be read again for its digest.
///
/// # Errors
/// If the store of a partition fails. Its reader cannot be used any more then, and memory may still be short.
pub(super) fn make_room(
    mut readers: Vec<(u32, &mut ChangelogReader)>,
    limit: usize,
) -> Result<(), (u32, StoreError)> {
    let bytes =
        |(_, reader): &(u32, &mut ChangelogReader)| reader.writing_bytes() + reader.bulk_bytes();
    let mut used: usize = readers.iter().map(bytes).sum();
    for (partition, reader) in &mut readers {
        if used > limit {
            used -= reader.writing_bytes();
            reader
                .finish_writing()
                .map_err(|error| (*partition, error))?;
        }
    }
    if used <= limit {
        return Ok(());
    }
    for (_, reader) in &mut readers {
        reader.make_room();
    }
    readers.sort_by_key(bytes);
    let mut used: usize = readers.iter().map(bytes).sum();
    while used > limit
        && let Some(largest) = readers.pop()
    {
        used -= bytes(&largest);
        let (partition, reader) = largest;
        reader.write().map_err(|error| (partition, error))?;
    }
    Ok(())
}
