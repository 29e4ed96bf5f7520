//! Decides whether a worker is ready, that is, can process input records. Otherwise, the instance is not ready either.

use std::time::{Duration, Instant};

use super::WorkerEvent;

/// If a commit, or the wait for a schema, takes longer than this, the worker is not ready.
const SLOW: Duration = Duration::from_secs(10);
/// After a failed commit, its records are read again within this time. If there is nothing to commit after this time,
/// the failure is over.
const RECOVERY_WINDOW: Duration = Duration::from_secs(2);
/// Time between two readiness checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Why the last commit or the previous worker failed. Dropped when a commit succeeds, or when there is nothing to
/// commit after [`RECOVERY_WINDOW`].
pub(super) struct LastFailure {
    reason: String,
    at: Instant,
}

/// What a worker knows about its progress.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct WorkerProgress<'w> {
    /// The time since the current commit began.
    pub(super) committing: Option<Duration>,
    /// How long reports have waited for their schema, and on which partition.
    pub(super) waiting: Option<(Duration, u32)>,
    /// Why some partitions deliver no reports.
    pub(super) stall: Option<&'w str>,
}

impl WorkerProgress<'_> {
    /// What prevents the worker from processing reports; `None` if nothing does.
    fn not_ready(self) -> Option<String> {
        if let Some(committing) = self.committing.filter(|committing| *committing >= SLOW) {
            let seconds = committing.as_secs() / SLOW.as_secs() * SLOW.as_secs();
            return Some(format!(
                "the brokers have not answered a commit for {seconds} s"
            ));
        }
        if let Some((_, partition)) = self.waiting.filter(|(waiting, _)| *waiting >= SLOW) {
            return Some(format!(
                "those on partition {partition} wait for their schema; does the schema registry answer?"
            ));
        }
        self.stall.map(str::to_owned)
    }
}

/// The not-ready reason that a worker has last reported to the instance, and its last failure.
pub(super) struct Readiness {
    failure: Option<LastFailure>,
    not_ready: Option<String>,
    checked: Instant,
}

impl Readiness {
    /// `failure` says why the previous worker failed; `None` if it did not fail.
    pub(super) fn new(failure: Option<String>) -> Self {
        let at = Instant::now();
        Self {
            not_ready: failure.clone(),
            failure: failure.map(|reason| LastFailure { reason, at }),
            checked: at,
        }
    }

    pub(super) fn failed(&mut self, reason: String) {
        let at = Instant::now();
        self.failure = Some(LastFailure { reason, at });
    }

    pub(super) fn committed(&mut self) {
        self.failure = None;
    }

    pub(super) fn has_nothing_to_commit(&mut self) {
        self.failure
            .take_if(|failure| failure.at.elapsed() >= RECOVERY_WINDOW);
    }

    /// Is it time for the next [`Self::update`]?
    pub(super) fn is_due(&self) -> bool {
        self.checked.elapsed() >= CHECK_INTERVAL
    }

    /// Returns an event for the instance if the not-ready reason has changed.
    pub(super) fn update(&mut self, progress: WorkerProgress<'_>) -> Option<WorkerEvent> {
        self.checked = Instant::now();
        let failure = self.failure.as_ref().map(|failure| failure.reason.clone());
        let not_ready = failure.or_else(|| progress.not_ready());
        let before = std::mem::replace(&mut self.not_ready, not_ready);
        (before != self.not_ready).then(|| WorkerEvent::Obstacle(self.not_ready.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_that_cannot_work_says_why() {
        let none = WorkerProgress::default();
        let committing = |seconds| WorkerProgress {
            committing: Some(Duration::from_secs(seconds)),
            ..none
        };
        let waiting = |seconds| WorkerProgress {
            waiting: Some((Duration::from_secs(seconds), 3)),
            ..none
        };
        let cases = [
            (none, None),
            (committing(9), None),
            (committing(19), Some("for 10 s")),
            (waiting(9), None),
            (waiting(10), Some("partition 3 wait for their schema")),
        ];
        for (progress, expected) in cases {
            let not_ready = progress.not_ready();
            let fits = match (&not_ready, expected) {
                (Some(not_ready), Some(expected)) => not_ready.contains(expected),
                (not_ready, expected) => not_ready.is_none() && expected.is_none(),
            };
            assert!(fits, "{progress:?}: {not_ready:?}");
        }
    }

    #[test]
    fn a_failure_ends_with_a_commit_or_when_nothing_is_left_to_commit() {
        let mut told = Readiness::new(Some("fenced".to_owned()));
        told.has_nothing_to_commit();
        assert!(
            told.failure.is_some(),
            "its records may not be read again yet"
        );
        told.committed();
        assert!(told.failure.is_none());
        told.failed("refused".to_owned());
        let report = told.update(WorkerProgress::default());
        assert!(matches!(report, Some(WorkerEvent::Obstacle(Some(why))) if why == "refused"));
        let failure = told.failure.as_mut().unwrap();
        failure.at = failure.at.checked_sub(RECOVERY_WINDOW).unwrap();
        told.has_nothing_to_commit();
        assert!(told.failure.is_none());
    }
}
