//! The latest report about one check of an agent, and how long it counts.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{Events, Window};
use crate::votes::{StoredValue, expiry};

/// A report of this age, in ms, may come from an agent whose clock is behind. Its trouble must not end too early.
pub(crate) const SUSPICIOUS_AGE_MS: Range<i64> = 60_000..15 * 60_000;
/// The longest time that an agent is given to repeat its trouble after a delay, in ms.
const MAX_GRACE_MS: i64 = 5 * 60_000;
/// Upper limit for the size of a check without its id and its report, in bytes.
const CHECK_BYTES: usize = 192;

/// The latest report about one check. Stored rows contain this type, so a change needs a new layout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Check {
    /// Empty for the reports that name no check.
    pub id: String,
    pub observed_at_ms: i64,
    pub sequence: i64,
    /// After the trouble has ended, this is the normal vote.
    pub vote: StoredValue,
    pub is_trouble: bool,
    pub weight: u32,
    pub began_at_ms: Option<i64>,
    pub validity: Validity,
    /// Set if the trouble has ended and come back during the open incident.
    pub recurrence: Option<Recurrence>,
    /// The report as it was sent, with its frame.
    pub report: Vec<u8>,
    /// Set if the reports are events. Rows have them in a section of their own.
    #[serde(skip)]
    pub events: Option<Box<Events>>,
}

/// How long a check counts. Times are in ms since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Validity {
    /// For the freshness of votes; then the check is silent.
    Freshness,
    /// Until this time; then the check is silent.
    SilentAt(i64),
    /// Until this time. Then events count as normal, and any other check is silent. If no agent reports trouble any more, the
    /// incident ends.
    EndsAt(i64),
    /// The trouble ended at this time. From then on, the check counts as normal for the freshness of votes.
    EndedAt(i64),
}

/// Trouble that has come back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Recurrence {
    /// When the agent first reported it again, in ms since 1970.
    pub reported_at_ms: i64,
    /// Did the agent fail to report the end before?
    pub was_end_missed: bool,
}

impl Validity {
    /// The validity of a report that has arrived at `now_ms`. It counts for at most `max_validity_ms`. If it `has_waited` for
    /// the end of an outage, its age is no sign of a slow clock.
    pub(crate) fn of(
        valid_until_ms: Option<i64>,
        is_trouble: bool,
        observed_at_ms: i64,
        now_ms: i64,
        has_waited: bool,
        max_validity_ms: i64,
    ) -> Self {
        let Some(until_ms) = valid_until_ms else {
            return Self::Freshness;
        };
        let limit_ms = observed_at_ms.saturating_add(max_validity_ms);
        let age_ms = now_ms.saturating_sub(observed_at_ms);
        // An end that was cut to `max_validity_ms` is not one that the agent has announced, so it must not end an incident.
        // Neither must the end of a very old report.
        let is_history = until_ms <= now_ms && age_ms >= SUSPICIOUS_AGE_MS.end;
        if !is_trouble || until_ms > limit_ms || is_history {
            return Self::SilentAt(until_ms.min(limit_ms));
        }
        if SUSPICIOUS_AGE_MS.contains(&age_ms) && !has_waited {
            return Self::EndsAt(until_ms.max(now_ms + grace_ms(observed_at_ms, until_ms)));
        }
        Self::EndsAt(until_ms)
    }

    /// See [`Check::overrules_report`].
    pub(crate) fn overrules_report(self, has_events: bool) -> bool {
        matches!(self, Self::EndedAt(_)) || has_events && self == Self::Freshness
    }
}

/// The time within which an agent repeats trouble that it has reported with this validity, in ms.
pub(crate) fn grace_ms(observed_at_ms: i64, until_ms: i64) -> i64 {
    until_ms.saturating_sub(observed_at_ms).min(MAX_GRACE_MS)
}

impl Check {
    /// What orders the reports about a check.
    pub(crate) fn order(&self) -> (i64, i64) {
        (self.observed_at_ms, self.sequence)
    }

    /// Has its trouble reached the announced end?
    pub(crate) fn has_ended(&self) -> bool {
        matches!(self.validity, Validity::EndedAt(_))
    }

    /// Is its vote normal whatever its report says, because the trouble has ended or events are too few?
    pub(crate) fn overrules_report(&self) -> bool {
        self.validity.overrules_report(self.events.is_some())
    }

    /// Have its events reached their threshold, and is that still so?
    pub(crate) fn has_enough_events(&self) -> bool {
        self.events.is_some() && !self.overrules_report()
    }

    pub(crate) fn window(&self) -> Option<&Window> {
        self.events.as_ref()?.window.as_deref()
    }

    /// A copy without the report and the events. Trouble from events counts as observed with the event that decides its end.
    pub(crate) fn outline(&self) -> Self {
        let observed_at_ms = match (
            self.validity,
            self.events.as_deref().and_then(Events::lifetime_ms),
        ) {
            (Validity::EndsAt(end_ms), Some(lifetime_ms)) => end_ms.saturating_sub(lifetime_ms),
            _ => self.observed_at_ms,
        };
        Self {
            id: self.id.clone(),
            observed_at_ms,
            report: Vec::new(),
            events: None,
            ..*self
        }
    }

    /// The time of the check's vote: that of the observation, or of the end of the trouble. In ms since 1970.
    pub(crate) fn voted_at_ms(&self) -> i64 {
        match self.validity {
            Validity::EndedAt(at_ms) => at_ms,
            _ => self.observed_at_ms,
        }
    }

    /// When the check ends or falls silent, in ms since 1970.
    pub(crate) fn expiry_ms(&self, freshness_ms: i64) -> i64 {
        match self.validity {
            Validity::Freshness | Validity::EndedAt(_) => {
                let events_end_ms = self
                    .events
                    .as_ref()
                    .map_or(i64::MIN, |all| all.last_end_ms());
                expiry(self.voted_at_ms(), freshness_ms).max(events_end_ms)
            }
            Validity::SilentAt(at_ms) | Validity::EndsAt(at_ms) => at_ms,
        }
    }

    /// Does the check report trouble in so many words, and not by events?
    pub(crate) fn is_alert(&self) -> bool {
        self.is_trouble && self.events.is_none()
    }

    /// Returns `true` if the announced end of the trouble has come. Events then count as `normal`, because a log that shows no
    /// more attacks says so. An alert keeps its vote and expires, because its monitor may have died.
    pub(super) fn end_if_due(&mut self, normal: Option<StoredValue>, now_ms: i64) -> bool {
        let at_ms = match self.validity {
            Validity::EndsAt(at_ms) if at_ms <= now_ms => at_ms,
            _ => return false,
        };
        if let Some(normal) = normal.filter(|_| self.events.is_some()) {
            self.validity = Validity::EndedAt(at_ms);
            self.vote = normal;
            self.is_trouble = false;
            self.recurrence = None;
        }
        true
    }

    /// Upper limit for the size in memory and in a row, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let events = self.events.as_ref().map_or(0, |events| events.bytes());
        CHECK_BYTES + self.id.len() + self.report.len() + events
    }
}

#[cfg(test)]
mod tests {
    use super::{Validity::*, *};

    #[test]
    fn only_an_announced_end_that_arrives_in_time_ends_trouble() {
        const MINUTE: i64 = 60_000;
        // In minutes: the age of the report, and its validity. The present is 0, and the limit is a day.
        let cases = [
            (true, 0, None, Freshness),
            (true, 0, Some(4), EndsAt(4 * MINUTE)),
            (false, 0, Some(4), SilentAt(4 * MINUTE)),
            (true, 0, Some(1_440), EndsAt(1_440 * MINUTE)),
            (true, 0, Some(1_441), SilentAt(1_440 * MINUTE)),
            // The agent's clock may be behind.
            (true, 3, Some(4), EndsAt(4 * MINUTE)),
            (true, 14, Some(4), EndsAt(4 * MINUTE)),
            (true, 14, Some(10), EndsAt(5 * MINUTE)),
            (true, 14, Some(240), EndsAt(226 * MINUTE)),
            (true, 15, Some(4), SilentAt(-11 * MINUTE)),
            (true, 60, Some(240), EndsAt(180 * MINUTE)),
        ];
        for (is_trouble, age, validity, expected) in cases {
            let until_ms = validity.map(|validity: i64| (validity - age) * MINUTE);
            let found = Validity::of(
                until_ms,
                is_trouble,
                -age * MINUTE,
                0,
                false,
                1_440 * MINUTE,
            );
            assert_eq!(found, expected, "{is_trouble} {age} {validity:?}");
        }
    }
}
