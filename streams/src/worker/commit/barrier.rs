//! Lets a reader wait until it can read everything that was committed before.
//!
//! Consumers of the output topic may see a commit a moment before its rows are in the stores.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use tokio::sync::watch;

/// Tells each [`CommitBarrier`] when a commit begins, and when its rows are in the stores. The committer uses it.
#[derive(Debug)]
pub struct CommitSignal {
    begun: Arc<AtomicU64>,
    readable: watch::Sender<u64>,
}

/// Lets a reader of the stores wait for commits that have begun.
#[derive(Debug, Clone)]
pub struct CommitBarrier {
    begun: Arc<AtomicU64>,
    readable: watch::Receiver<u64>,
}

impl Default for CommitSignal {
    fn default() -> Self {
        Self {
            begun: Arc::default(),
            readable: watch::Sender::new(0),
        }
    }
}

impl Default for CommitBarrier {
    /// A barrier of a committer that has ended.
    fn default() -> Self {
        CommitSignal::default().barrier()
    }
}

impl CommitSignal {
    /// Call this before a commit is requested: from now on, consumers may see it.
    pub(super) fn begin(&self) {
        self.begun.fetch_add(1, Ordering::SeqCst);
    }

    /// Call this when the rows of the commit are in the stores, or when it is certain that it was aborted.
    pub(super) fn end(&self) {
        self.readable
            .send_replace(self.begun.load(Ordering::SeqCst));
    }

    /// Creates a barrier for a reader of the stores.
    #[must_use]
    pub fn barrier(&self) -> CommitBarrier {
        CommitBarrier {
            begun: Arc::clone(&self.begun),
            readable: self.readable.subscribe(),
        }
    }
}

impl CommitBarrier {
    /// The number of commits that have begun.
    #[must_use]
    pub fn begun(&self) -> u64 {
        self.begun.load(Ordering::SeqCst)
    }

    /// Waits until the rows of the first `commits` commits are in the stores, or until the committer has ended.
    pub async fn wait_for(&mut self, commits: u64) {
        // An error means that the committer has ended. Its partitions are then restored, with all commits.
        drop(
            self.readable
                .wait_for(|readable| *readable >= commits)
                .await,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_reader_waits_for_the_commit_that_has_begun() {
        let signal = CommitSignal::default();
        let mut barrier = signal.barrier();
        barrier.wait_for(barrier.begun()).await;
        signal.begin();
        let mut early = barrier.clone();
        let mut waiting = tokio::spawn(async move { early.wait_for(early.begun()).await });
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        signal.end();
        (&mut waiting).await.unwrap();
        signal.begin();
        drop(signal);
        barrier.wait_for(barrier.begun()).await;
    }
}
