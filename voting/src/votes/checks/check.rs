//! The latest report about one check of an agent, and how long it counts.

use serde::{Deserialize, Serialize};

use super::{Events, Window};
use crate::votes::{Lifetimes, Pace, StoredValue, Validity, pace::Status};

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
    #[serde(with = "serde_bytes")]
    pub report: Vec<u8>,
    /// Set if the reports are events. Rows have them in a section of their own.
    #[serde(skip)]
    pub events: Option<Box<Events>>,
    /// Rows have it in a section of its own.
    #[serde(skip)]
    pub pace: Pace,
}

/// Trouble that has come back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Recurrence {
    /// When the agent first reported it again, in ms since 1970.
    pub reported_at_ms: i64,
    /// Did the agent fail to report the end before?
    pub was_end_missed: bool,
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
    pub(crate) fn expiry_ms(&self, lifetimes: &Lifetimes) -> i64 {
        let expiry_ms = lifetimes.expiry_ms(self.validity, self.pace, self.observed_at_ms);
        match &self.events {
            // Events that are too few must stay, because later ones may join them.
            Some(events) if self.overrules_report() => expiry_ms.max(events.last_end_ms()),
            _ => expiry_ms,
        }
    }

    /// Is it a finding by itself, whatever the quorum is?
    pub(crate) fn is_finding(&self) -> bool {
        self.events.is_some() || self.is_trouble && self.id.starts_with(super::FINDING)
    }

    /// Does this report end `old`, a report of the same agent? A normal report that names no finding ends all of them.
    pub(crate) fn replaces(&self, old: &Self) -> bool {
        let is_all_clear = !self.is_trouble && self.id.is_empty();
        self.order() > old.order()
            && (self.id == old.id || is_all_clear && old.id.starts_with(super::FINDING))
    }

    /// What the next report of this check learns its pace from; `None` if this one has no pace to teach.
    pub(crate) fn status(&self) -> Option<Status> {
        (self.validity == Validity::Freshness && !self.is_finding()).then_some(Status {
            observed_at_ms: self.observed_at_ms,
            is_problem: self.is_trouble,
        })
    }

    /// Does it only say that an alert has ended? A monitor says that even if it has lost sight of the object.
    pub(crate) fn is_end_of_alert(&self) -> bool {
        !self.is_trouble && self.began_at_ms.is_some()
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
