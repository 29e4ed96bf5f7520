//! Shows the progress of a run on a terminal.

use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};

use crate::delivery::Outcome;

/// A progress bar, which is drawn only if standard error is a terminal.
pub struct Progress {
    bar: ProgressBar,
    next: Instant,
}

impl Progress {
    /// Creates a progress bar for `total` reports, or for an unknown number of reports if `total` is `None`.
    #[must_use]
    pub fn new(total: Option<u64>) -> Self {
        // indicatif draws nothing if standard error is not a terminal.
        let (bar, template) = match total {
            Some(total) => (
                ProgressBar::new(total),
                "{bar:30} {human_pos}/{human_len} reports, {per_sec}, {msg}, {eta} left",
            ),
            None => (
                ProgressBar::new_spinner(),
                "{spinner} {human_pos} reports, {per_sec}, {msg}, {elapsed}",
            ),
        };
        let style = ProgressStyle::with_template(template);
        bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
        Self {
            bar,
            next: Instant::now(),
        }
    }

    /// Shows that `sent` reports were sent so far. Draws at most five times per second.
    pub fn show(&mut self, sent: u64, outcome: Option<&Outcome>) {
        let now = Instant::now();
        if now < self.next {
            return;
        }
        self.next = now + Duration::from_millis(200);
        self.bar.set_position(sent);
        if let Some(outcome) = outcome {
            let delivered = outcome.delivered();
            let failed = outcome.failed();
            self.bar
                .set_message(format!("{delivered} delivered, {failed} failed"));
        }
    }

    /// Removes the progress bar from the terminal.
    pub fn finish(&self) {
        self.bar.finish_and_clear();
    }
}
