//! Detects threads that are stuck, for example a worker whose processor does not return, or a committer whose disk does
//! not answer. An unavailable broker normally makes no thread stuck, because calls to it time out and are repeated.
//! [`super::commit::HUNG_CALL_TIMEOUT`] describes the exception.

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

/// How often the thread that [`spawn`] starts checks the other thread.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Counts the heartbeats of a thread. Clones share the count.
#[derive(Debug, Clone, Default)]
pub struct Pulse(Arc<AtomicU64>);

impl Pulse {
    /// Signals that the thread is alive.
    pub fn beat(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    /// The number of heartbeats.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Finds threads whose heartbeats have stopped. Each thread is known by its name.
#[derive(Debug, Default)]
pub struct Watchdog {
    watched: BTreeMap<String, Watched>,
}

#[derive(Debug)]
struct Watched {
    pulse: Pulse,
    count: u64,
    still_for: Duration,
}

impl Watchdog {
    /// Watches a thread. Replaces an earlier thread of the same name.
    pub fn watch(&mut self, name: String, pulse: Pulse) {
        let watched = Watched {
            count: pulse.count(),
            pulse,
            still_for: Duration::ZERO,
        };
        self.watched.insert(name, watched);
    }

    /// Stops watching a thread that has ended.
    pub fn forget(&mut self, name: &str) {
        self.watched.remove(name);
    }

    /// Returns the name of a thread that had no heartbeat for at least `limit` before the last call of [`Self::look`].
    #[must_use]
    pub fn silent(&self, limit: Duration) -> Option<&str> {
        let mut watched = self.watched.iter();
        watched.find_map(|(name, watched)| (watched.still_for >= limit).then_some(name.as_str()))
    }

    /// Returns the name of a thread without a heartbeat for at least `limit`. `passed` is the time since the last call.
    /// At most one second of it counts, because the whole process may have been suspended.
    pub fn look(&mut self, passed: Duration, limit: Duration) -> Option<&str> {
        let passed = passed.min(Duration::from_secs(1));
        for watched in self.watched.values_mut() {
            let count = watched.pulse.count();
            if count == watched.count {
                watched.still_for += passed;
            } else {
                watched.still_for = Duration::ZERO;
                watched.count = count;
            }
        }
        self.silent(limit)
    }
}

/// Starts a thread that watches another one. It calls `on_stuck` with the reason when `pulse` has not beaten for
/// `limit`, and ends when the sender of `ended` is dropped.
///
/// # Errors
/// Fails if the thread cannot be started.
pub fn spawn(
    name: &'static str,
    pulse: Pulse,
    limit: Duration,
    ended: mpsc::Receiver<()>,
    on_stuck: impl FnOnce(String) + Send + 'static,
) -> io::Result<()> {
    thread::Builder::new()
        .name("watchdog".into())
        .spawn(move || watch_until_ended(name, pulse, limit, &ended, on_stuck))?;
    Ok(())
}

fn watch_until_ended(
    name: &'static str,
    pulse: Pulse,
    limit: Duration,
    ended: &mpsc::Receiver<()>,
    on_stuck: impl FnOnce(String),
) {
    let mut watchdog = Watchdog::default();
    watchdog.watch(name.into(), pulse);
    let mut checked = Instant::now();
    let timeout = Err(mpsc::RecvTimeoutError::Timeout);
    while ended.recv_timeout(CHECK_INTERVAL.min(limit)) == timeout {
        let passed = checked.elapsed();
        checked = Instant::now();
        if watchdog.look(passed, limit).is_some() {
            return on_stuck(stuck(name, limit));
        }
    }
}

/// The reason to give when a thread is stuck.
pub(crate) fn stuck(name: &str, limit: Duration) -> String {
    format!("{name} has shown no sign of life for {limit:?}")
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(3);
    const STEP: Duration = Duration::from_millis(500);

    #[test]
    fn a_thread_without_heartbeat_is_stuck() {
        let alive = Pulse::default();
        let stuck = Pulse::default();
        let mut watchdog = Watchdog::default();
        watchdog.watch("alive".into(), alive.clone());
        watchdog.watch("stuck".into(), stuck.clone());
        for _ in 0..5 {
            alive.beat();
            assert_eq!(watchdog.look(STEP, LIMIT), None);
        }
        alive.beat();
        assert_eq!(watchdog.look(STEP, LIMIT), Some("stuck"));
        assert_eq!(watchdog.silent(LIMIT), Some("stuck"));
        assert_eq!(watchdog.silent(LIMIT * 2), None);
        stuck.beat();
        assert_eq!(watchdog.look(STEP, LIMIT), None, "it is alive again");
        assert_eq!(watchdog.silent(LIMIT), None);
    }

    #[test]
    fn a_suspended_process_is_not_stuck() {
        let mut watchdog = Watchdog::default();
        watchdog.watch("worker".into(), Pulse::default());
        assert_eq!(watchdog.look(Duration::from_secs(600), LIMIT), None);
    }

    #[test]
    fn an_ended_thread_is_not_stuck() {
        let mut watchdog = Watchdog::default();
        watchdog.watch("worker".into(), Pulse::default());
        watchdog.forget("worker");
        for _ in 0..10 {
            assert_eq!(watchdog.look(STEP, LIMIT), None);
        }
    }

    #[test]
    fn a_watchdog_thread_reports_a_stuck_thread_and_ends_with_an_ended_one() {
        let (alive, ended) = mpsc::channel();
        let (sender, reasons) = mpsc::channel();
        let on_stuck = move |reason| sender.send(reason).unwrap();
        spawn(
            "a thread",
            Pulse::default(),
            Duration::ZERO,
            ended,
            on_stuck,
        )
        .unwrap();
        let reason = reasons.recv().unwrap();
        assert!(reason.contains("no sign of life"), "{reason}");
        drop(alive);

        let (alive, ended) = mpsc::channel::<()>();
        let (sender, reasons) = mpsc::channel::<String>();
        let on_stuck = move |reason| sender.send(reason).unwrap();
        drop(alive);
        spawn(
            "a thread",
            Pulse::default(),
            Duration::from_mins(10),
            ended,
            on_stuck,
        )
        .unwrap();
        assert!(reasons.recv().is_err(), "the thread has ended");
    }
}
