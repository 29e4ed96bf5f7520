//! Shows how far a long step has come.

use std::time::{Duration, Instant};

use common::process::output;

const INTERVAL: Duration = Duration::from_secs(5);

/// Prints a line to the standard error every few seconds. A short step prints nothing.
pub(super) struct Progress {
    step: &'static str,
    shown: Instant,
}

impl Progress {
    pub(super) fn of(step: &'static str) -> Self {
        let shown = Instant::now();
        Self { step, shown }
    }

    pub(super) fn set(&mut self, done: u64, total: u64) {
        if self.shown.elapsed() >= INTERVAL {
            self.shown = Instant::now();
            output::complain(format!(
                "{}: {} %",
                self.step,
                (100 * done / total.max(1)).min(99)
            ));
        }
    }
}
