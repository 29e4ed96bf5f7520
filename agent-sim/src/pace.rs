//! Settings for the rate of reports, and a clock that waits until a report is due.

use std::{
    str::FromStr,
    time::{Duration, Instant},
};

use common::process::shutdown::Shutdown;

/// How many reports are sent per second.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Rate {
    /// No pauses between reports.
    Max,
    /// Send this number of reports per second.
    PerSecond(f64),
}

impl FromStr for Rate {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        positive_or_max(text, "reports a second").map(|n| n.map_or(Self::Max, Self::PerSecond))
    }
}

/// How fast a recording is replayed.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Speed {
    /// No pauses between reports.
    Max,
    /// Replay the recording this many times as fast as it was recorded. Below 1, the replay is slower.
    Times(f64),
}

impl FromStr for Speed {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        positive_or_max(text, "times the recorded pace").map(|n| n.map_or(Self::Max, Self::Times))
    }
}

fn positive_or_max(text: &str, unit: &str) -> Result<Option<f64>, String> {
    if text == "max" {
        return Ok(None);
    }
    match text.parse::<f64>() {
        Ok(n) if n.is_finite() && n >= 0.001 => Ok(Some(n)),
        _ => Err(format!(
            "{text:?} is neither `max` nor a number of {unit} above 0.001"
        )),
    }
}

/// A clock that counts from its creation.
#[derive(Debug)]
pub struct Pacer {
    started: Instant,
    shutdown: Shutdown,
}

impl Pacer {
    /// Creates the clock. Its time starts now.
    #[must_use]
    pub fn start(shutdown: Shutdown) -> Self {
        Self {
            started: Instant::now(),
            shutdown,
        }
    }

    /// Time since the clock was created.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Blocks until the clock shows `due`. Returns `false` at once if `shutdown` is cancelled.
    #[must_use]
    pub fn wait_until(&self, due: Duration) -> bool {
        // Sleep for at most this time, to notice a shutdown soon.
        const NAP: Duration = Duration::from_millis(50);
        while !self.shutdown.is_cancelled() {
            let left = due.saturating_sub(self.started.elapsed());
            if left.is_zero() {
                return true;
            }
            std::thread::sleep(left.min(NAP));
        }
        false
    }
}

pub use common::process::time::now_ms;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_rates_and_speeds() {
        assert_eq!("max".parse(), Ok(Rate::Max));
        assert_eq!("0.5".parse(), Ok(Rate::PerSecond(0.5)));
        assert_eq!("10".parse(), Ok(Speed::Times(10.0)));
        for bad in ["", "0", "-1", "inf", "NaN", "fast", "MAX"] {
            assert!(bad.parse::<Rate>().is_err(), "{bad}");
            assert!(bad.parse::<Speed>().is_err(), "{bad}");
        }
    }

    #[test]
    fn does_not_wait_when_told_to_stop() {
        let shutdown = Shutdown::new();
        let pacer = Pacer::start(shutdown.clone());
        assert!(pacer.wait_until(Duration::ZERO));
        shutdown.cancel();
        assert!(!pacer.wait_until(Duration::from_secs(3_600)));
    }
}
