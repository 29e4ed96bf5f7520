//! Regular work of the restorer: publishing progress, flushing stores, and checking that quiet standbys are complete.

use std::time::{Duration, Instant};

use super::{
    bulk_load::BufferPool,
    changelog::ChangelogClient,
    partitions::{RestoreError, RestoreErrors, RestorePartitions, StoreState},
    progress::{RestorePhase, RestoreProgress, StoresProgress},
};
use crate::{
    metrics::{RESTORE_RATE, RESTORE_REMAINING_RECORDS, RESTORE_REMAINING_SECONDS, STANDBY_LAG},
    worker::now_ms,
};

const PUBLISH_INTERVAL: Duration = Duration::from_millis(100);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(2);
/// How often a standby looks up the end of a changelog without new records.
const CONFIRM_INTERVAL_MS: i64 = 10 * 60 * 1000;
/// How long the stores that were opened at the start are kept open for jobs.
const SURVEYED_FOR: Duration = Duration::from_secs(10);

/// When each kind of work was done last.
pub(super) struct Maintenance {
    started: Instant,
    published: Instant,
    checked: Instant,
    logged: Instant,
}

impl Maintenance {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            started: now,
            published: now,
            checked: now,
            logged: now,
        }
    }

    /// Does the work that is due.
    pub(super) fn run(
        &mut self,
        partitions: &mut RestorePartitions,
        changelog: &mut ChangelogClient,
        stores: &StoresProgress,
        buffers: &BufferPool,
    ) -> RestoreErrors {
        let now = Instant::now();
        if is_due(&mut self.published, PUBLISH_INTERVAL, now) {
            publish(partitions, changelog, stores, now);
        }
        if is_due(&mut self.logged, LOG_INTERVAL, now) {
            log_progress(partitions, now);
        }
        if !is_due(&mut self.checked, CHECK_INTERVAL, now) {
            return Vec::new();
        }
        if !partitions
            .restoring()
            .any(|(_, store)| store.reader.is_bulk_loading(now))
        {
            drop(buffers.take());
        }
        let close_surveyed = now.saturating_duration_since(self.started) >= SURVEYED_FOR;
        let mut errors = check_idle(partitions, stores, close_surveyed, now_ms());
        errors.extend(check_restoring(partitions, changelog, now_ms()));
        errors
    }
}

/// Returns whether `every` has passed since `last`. If so, sets `last` to `now`.
fn is_due(last: &mut Instant, every: Duration, now: Instant) -> bool {
    let due = now.saturating_duration_since(*last) >= every;
    if due {
        *last = now;
    }
    due
}

/// Exports how many records of the changelog a store lacks.
pub(super) fn report_lag(phase: RestorePhase, partition: u32, lag: i64) {
    let name = match phase {
        RestorePhase::Restoring => RESTORE_REMAINING_RECORDS,
        RestorePhase::Following => STANDBY_LAG,
        RestorePhase::Idle => return,
    };
    let lag = u32::try_from(lag.max(0)).unwrap_or(u32::MAX);
    metrics::gauge!(name, "partition" => partition.to_string()).set(f64::from(lag));
    if lag == 0 {
        report_speed(partition, 0, Some(0));
    }
}

/// Exports the speed and the remaining time of a store. The time is NaN if there is no estimate.
fn report_speed(partition: u32, rate: u64, seconds_left: Option<u64>) {
    let number = |n: u64| f64::from(u32::try_from(n).unwrap_or(u32::MAX));
    let gauge = |name| metrics::gauge!(name, "partition" => partition.to_string());
    gauge(RESTORE_RATE).set(number(rate));
    gauge(RESTORE_REMAINING_SECONDS).set(seconds_left.map_or(f64::NAN, number));
}

fn publish(
    partitions: &mut RestorePartitions,
    changelog: &ChangelogClient,
    stores: &StoresProgress,
    now: Instant,
) {
    for (partition, store) in partitions.restoring_mut() {
        let reader = &mut store.reader;
        if reader.reading
            && let Some(end) = changelog.last_known_end(partition)
        {
            reader.set_known_end(end);
        }
        reader.measure(now);
        let progress = reader.progress();
        report_lag(progress.phase, partition, progress.lag().unwrap_or(0));
        if progress.lag() != Some(0) {
            report_speed(partition, progress.rate, progress.seconds_left);
        }
        stores.put(partition, progress);
    }
}

/// Logs the progress of restores that take long.
fn log_progress(partitions: &RestorePartitions, now: Instant) {
    for (partition, store) in partitions.restoring() {
        let (reader, progress) = (&store.reader, store.reader.progress());
        let catches_up = progress.phase == RestorePhase::Restoring || reader.bulk_bytes() > 0;
        if !catches_up || reader.at_end() || reader.elapsed(now) < LOG_INTERVAL {
            continue;
        }
        tracing::info!(
            partition,
            standby = progress.phase == RestorePhase::Following,
            done = progress.restored,
            remaining = progress.lag(),
            rate = progress.rate,
            seconds_left = progress.seconds_left,
            "restoring"
        );
    }
}

/// Flushes stores that were handed over, because their tasks flush only when they commit. Closes stores that no job
/// has needed.
fn check_idle(
    partitions: &mut RestorePartitions,
    stores: &StoresProgress,
    close_surveyed: bool,
    now_ms: i64,
) -> RestoreErrors {
    let mut failed = Vec::new();
    for (number, partition) in partitions.iter_mut() {
        match &mut partition.state {
            StoreState::Surveyed(_) if close_surveyed => partition.state = StoreState::Closed,
            StoreState::Borrowed(borrowed) => match borrowed.store() {
                Some(store) => {
                    if let Err(error) = borrowed.check(&store, now_ms) {
                        failed.push((number, RestoreError::NotFlushed(error)));
                    }
                }
                None => {
                    stores.put(number, RestoreProgress::idle(borrowed.position));
                    partition.state = StoreState::Closed;
                }
            },
            _ => {}
        }
    }
    failed
}

fn check_restoring(
    partitions: &mut RestorePartitions,
    changelog: &mut ChangelogClient,
    now_ms: i64,
) -> RestoreErrors {
    let mut failed = Vec::new();
    let mut quiet = None;
    for (partition, store) in partitions.restoring() {
        let reader = &store.reader;
        if let Err(error) = reader.store.flush_if_due() {
            failed.push((partition, RestoreError::Failed(error)));
        }
        let complete_ms = reader.store.complete_ms().unwrap_or(now_ms);
        if reader.at_end() && now_ms.saturating_sub(complete_ms) >= CONFIRM_INTERVAL_MS {
            quiet = Some(partition);
        }
    }
    // Check only one partition in each pass, because the request can take seconds.
    if let Some(partition) = quiet {
        confirm_end(partitions, changelog, partition, now_ms);
    }
    failed
}

/// Checks that a standby without new records still is at the end of the changelog.
fn confirm_end(
    partitions: &mut RestorePartitions,
    changelog: &mut ChangelogClient,
    partition: u32,
    now_ms: i64,
) {
    match changelog.ends(&[partition]).map(|ends| ends[0]) {
        Ok(ends) => {
            if let Some(store) = partitions.get_mut(partition)
                && let reader = &mut store.reader
                && ends.stable <= reader.position()
            {
                reader.reached_end(reader.position());
                reader.note_complete(now_ms);
            }
        }
        Err(error) => {
            let error = format!("{error:#}");
            tracing::debug!(partition, error, "cannot look up the end of the changelog");
        }
    }
}
