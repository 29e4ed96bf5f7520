//! Tells a firing alert of Prometheus from a resolved one, also if the clock of Prometheus is wrong.
//!
//! Prometheus sends no status, only `endsAt` by its own clock. While an alert fires, each repeat moves `endsAt` forward.
//! When the alert is resolved, `endsAt` jumps back to that moment, and stays there in further repeats. So comparing a
//! message with the previous one about the same alert shows the status.

use std::{
    collections::HashMap,
    hash::{BuildHasher as _, Hash, RandomState},
};

use parking_lot::Mutex;

/// An end within this time counts as past, because clocks always differ a little. In ms.
pub(crate) const END_MARGIN_MS: i64 = 2_000;
/// With default settings, a firing alert ends at least this long after it was sent.
const DEFAULT_VALIDITY_MS: i64 = 240_000;
/// Caps the validity that is estimated from the time between two repeats, because repeats can be lost.
const MAX_ESTIMATE_MS: i64 = 1_200_000;
/// The same message within this time is a retry or a duplicate, and not a repeat.
const DUPLICATE_WINDOW_MS: i64 = 30_000;
/// A clock that is off by more than this gets a warning.
const TOLERATED_SKEW_MS: i64 = 30_000;
/// [`AlertMemory`] keeps an alert for at least this time, unless [`GENERATION_SIZE`] other alerts arrive.
const GENERATION_MS: i64 = 3_600_000;
const GENERATION_SIZE: usize = 100_000;

/// The times of one message about an alert, in ms since 1970. None is negative.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AlertMessage {
    /// By the monitor's clock.
    pub(crate) began_ms: Option<i64>,
    /// By the monitor's clock.
    pub(crate) ends_ms: i64,
    /// By our clock.
    pub(crate) arrived_ms: i64,
}

impl AlertMessage {
    fn remaining_ms(self) -> i64 {
        self.ends_ms - self.arrived_ms
    }

    fn looks_ended(self) -> bool {
        self.remaining_ms() <= END_MARGIN_MS
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AlertStatus {
    /// `until_ms` is by our clock.
    Firing {
        until_ms: i64,
    },
    Resolved,
    /// The alert is resolved, or it fires and the monitor's clock is behind. The next repeat will show which.
    Unknown,
}

/// The status of an alert, from this message and the previous one with its status.
fn status(message: AlertMessage, previous: Option<(AlertMessage, AlertStatus)>) -> AlertStatus {
    let Some((previous, previous_status)) = previous else {
        return if message.looks_ended() {
            AlertStatus::Unknown
        } else {
            firing(message, 0)
        };
    };
    let is_repeat = message.arrived_ms - previous.arrived_ms > DUPLICATE_WINDOW_MS;
    match (message.ends_ms - previous.ends_ms, previous_status) {
        (..0, _) => AlertStatus::Resolved,
        (0, _) if is_repeat && message.looks_ended() => AlertStatus::Resolved,
        (0, AlertStatus::Firing { until_ms }) if until_ms <= message.arrived_ms => {
            AlertStatus::Unknown
        }
        (0, same) => same,
        // If other instances got the repeats in between, the end of a resolved alert is later than the one we know.
        _ if message.looks_ended() && !previous.looks_ended() => AlertStatus::Unknown,
        (step_ms, _) => firing(message, step_ms),
    }
}

/// A firing alert must count until its next repeat, also if a slow clock leaves little or no time until its end.
/// `step_ms` is the time since the last repeat, or 0.
fn firing(message: AlertMessage, step_ms: i64) -> AlertStatus {
    // An alert that ends sooner after its beginning does not come from a Prometheus with default settings.
    let usual_ms = if message
        .began_ms
        .is_none_or(|began_ms| message.ends_ms - began_ms >= DEFAULT_VALIDITY_MS)
    {
        DEFAULT_VALIDITY_MS
    } else {
        0
    };
    let estimate_ms = step_ms.saturating_mul(2).min(MAX_ESTIMATE_MS);
    let until_ms = message.arrived_ms + usual_ms.max(estimate_ms);
    AlertStatus::Firing {
        until_ms: until_ms.max(message.ends_ms),
    }
}

/// By how much the monitor's clock is at least ahead (positive) or behind; `None` if the messages show no such thing.
fn skew_ms(
    message: AlertMessage,
    previous: Option<(AlertMessage, AlertStatus)>,
    status: AlertStatus,
) -> Option<i64> {
    // The latest time that was already past for the monitor, and a time at which the alert still fired.
    let (past_ms, fired_ms) = match (status, previous) {
        (AlertStatus::Firing { .. }, _) => (message.began_ms, Some(message.arrived_ms)),
        (AlertStatus::Resolved, Some((previous, _))) if message.ends_ms < previous.ends_ms => {
            (Some(message.ends_ms), Some(previous.arrived_ms))
        }
        _ => (message.began_ms, None),
    };
    let ahead = past_ms.map(|ms| ms - message.arrived_ms);
    let behind = fired_ms.map(|ms| message.ends_ms - ms);
    let ahead = ahead.filter(|ms| *ms > TOLERATED_SKEW_MS);
    ahead.or(behind.filter(|ms| *ms < -TOLERATED_SKEW_MS))
}

/// The alerts of all mappings with `expires`.
#[derive(Debug, Default)]
pub(crate) struct AlertMemory {
    alerts: Mutex<Generations>,
    hasher: RandomState,
}

impl AlertMemory {
    /// Remembers a message about the alert with this `identity`. Returns its status, and the result of [`skew_ms`].
    pub(super) fn read(
        &self,
        identity: impl Hash,
        message: AlertMessage,
    ) -> (AlertStatus, Option<i64>) {
        let alert = self.hasher.hash_one((identity, message.began_ms));
        self.alerts.lock().read(alert, message)
    }
}

/// The last message about each alert that this instance has got. When the newer of two generations is old or full, the
/// older one is dropped.
#[derive(Debug, Default)]
struct Generations {
    newer: HashMap<u64, (AlertMessage, AlertStatus)>,
    older: HashMap<u64, (AlertMessage, AlertStatus)>,
    newer_since_ms: i64,
}

impl Generations {
    /// Remembers a message about the alert with this hash. Returns its status, and the result of [`skew_ms`].
    fn read(&mut self, alert: u64, message: AlertMessage) -> (AlertStatus, Option<i64>) {
        if message.arrived_ms - self.newer_since_ms > GENERATION_MS
            || self.newer.len() >= GENERATION_SIZE
        {
            self.older = std::mem::take(&mut self.newer);
            self.newer_since_ms = message.arrived_ms;
        }
        let previous = self.newer.get(&alert).or_else(|| self.older.get(&alert));
        let previous = previous.copied();
        let previous =
            previous.filter(|(known, _)| message.arrived_ms - known.arrived_ms <= GENERATION_MS);
        let status = status(message, previous);
        // Keep the first arrival of an end, so that frequent repeats do not all look like duplicates.
        let same = previous.filter(|(known, _)| known.ends_ms == message.ends_ms);
        let kept = same.map_or(message, |(known, _)| known);
        self.newer.insert(alert, (kept, status));
        (status, skew_ms(message, previous, status))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_MS: i64 = 1_769_860_800_000;

    /// Reads messages about one alert: seconds of arrival and end. The alert began at 0, and the clock is `skew` ahead.
    fn read(skew: i64, messages: &[(i64, i64)]) -> String {
        let mut memory = Generations::default();
        let ms = |seconds: i64| START_MS + seconds * 1_000;
        let one = |&(arrived, ends): &(i64, i64)| {
            let message = AlertMessage {
                began_ms: Some(ms(skew)),
                ends_ms: ms(ends + skew),
                arrived_ms: ms(arrived),
            };
            let (status, skew_ms) = memory.read(7, message);
            let status = match status {
                AlertStatus::Firing { until_ms } => {
                    format!("until {}", (until_ms - START_MS) / 1_000)
                }
                other => format!("{other:?}"),
            };
            status + &skew_ms.map_or(String::new(), |ms| format!(" ({:+})", ms / 1_000))
        };
        messages.iter().map(one).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn the_status_does_not_depend_on_the_clock() {
        let outage = [(0, 240), (60, 300), (90, 90), (150, 90)];
        for (skew, expected) in [
            (0, "until 240, until 300, Resolved, Resolved"),
            (-210, "until 240, until 300, Resolved (-180), Resolved"),
            (-300, "Unknown, until 300 (-60), Resolved (-270), Resolved"),
            (
                300,
                "until 540 (+300), until 600 (+240), Resolved (+300), Resolved (+150)",
            ),
        ] {
            assert_eq!(read(skew, &outage), expected, "{skew}");
        }
    }

    #[test]
    fn messages_can_be_missed_or_doubled() {
        type Case = (&'static str, i64, &'static [(i64, i64)], &'static str);
        #[rustfmt::skip]
        let cases: [Case; 9] = [
            ("only the end is seen", 0, &[(90, 90), (110, 90), (130, 90)], "Unknown, Unknown, Resolved"),
            ("repeats were missed", 0, &[(0, 240), (600, 600), (660, 600)], "until 240, Unknown, Resolved"),
            ("a retry", 0, &[(0, 240), (1, 240)], "until 240, until 240"),
            ("a retry with a slow clock", -300, &[(0, 240), (1, 240)], "Unknown, Unknown"),
            ("a script with a fixed end", 0, &[(0, 900), (600, 900), (960, 900)], "until 900, until 900, Resolved"),
            ("a short validity", 0, &[(60, 70), (75, 70)], "until 70, Unknown"),
            ("rare repeats", -1_190, &[(0, 1_200), (300, 1_500)], "until 240, until 900"),
            ("a long gap", 0, &[(0, 240), (3_000, 3_240)], "until 240, until 4200"),
            ("forgotten", 0, &[(0, 9_000), (4_000, 3_000)], "until 9000, Unknown"),
        ];
        for (case, skew, messages, expected) in cases {
            assert_eq!(read(skew, messages), expected, "{case}");
        }
    }

    #[test]
    fn a_firing_alert_never_ends_between_its_repeats() {
        for (skew_s, every_s) in (-900..900).flat_map(|skew| [(skew, 60), (skew, 120)]) {
            let mut memory = Generations::default();
            let mut valid_until_ms = None;
            for repeat in 0..10 {
                let arrived_ms = START_MS + repeat * every_s * 1_000;
                assert!(valid_until_ms.is_none_or(|ms| ms > arrived_ms), "{skew_s}");
                let message = AlertMessage {
                    began_ms: Some(START_MS + skew_s * 1_000),
                    ends_ms: arrived_ms + skew_s * 1_000 + DEFAULT_VALIDITY_MS,
                    arrived_ms,
                };
                match memory.read(7, message).0 {
                    AlertStatus::Firing { until_ms } => valid_until_ms = Some(until_ms),
                    other => assert_eq!((other, repeat), (AlertStatus::Unknown, 0), "{skew_s}"),
                }
            }
        }
    }

    #[test]
    fn the_memory_is_bounded() {
        let mut memory = Generations::default();
        let message = AlertMessage {
            began_ms: None,
            ends_ms: START_MS,
            arrived_ms: START_MS,
        };
        for alert in 0..3 * GENERATION_SIZE as u64 {
            memory.read(alert, message);
        }
        assert_eq!(memory.newer.len() + memory.older.len(), 2 * GENERATION_SIZE);
    }
}
