//! Decides when a recipient gets its next notice, and what happens after a failed attempt.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    Timing,
    missing::{Missing, News, Wait},
    notice::{LISTED, Notice},
};

/// A notice waits at most this many times [`Timing::group_wait_ms`] for more news, after it was due.
const MORE_WAITS: i64 = 4;
/// After this number of notices within [`LATELY_MS`], bad news that is smaller than the last waits for the interval.
const ENOUGH: usize = 3;
const LATELY_MS: i64 = 10 * 60_000;
/// After this number of attempts with an unknown outcome, a recipient gets a new notice instead of the same one.
const SAME: u32 = 5;
/// After this time, a recipient gets a new notice instead of the same one, which can be wrong by then.
pub(super) const SAME_FOR_MS: u64 = 15 * 60_000;

/// The outcome of an attempt to send a notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// The server has accepted the message.
    Accepted,
    /// The server does not have the message. A later attempt may succeed.
    Retry,
    /// The server may or may not have the message.
    Unknown,
    /// The server refuses the message for good.
    Refused,
}

impl Delivery {
    /// Is the notice done with?
    pub(crate) fn is_final(self) -> bool {
        matches!(self, Self::Accepted | Self::Refused)
    }
}

/// What the journal stores about a recipient. A notice counts when it is accepted or refused for good. Times are in ms
/// since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Sent {
    /// The times of the last three notices, the newest first.
    pub lately_ms: Vec<i64>,
    /// The time of the last reminder.
    pub reminded_ms: Option<i64>,
    /// The number of objects in the last bad news.
    pub last_bad: usize,
    /// The notice that is being sent.
    pub sending: Option<Notice>,
}

/// A recipient, with all that it must still be told.
#[derive(Debug, Default)]
pub(super) struct Recipient {
    pub(super) sent: Sent,
    /// By object.
    pub(super) missing: BTreeMap<String, Missing>,
    /// Since when a notice is due, in ms since 1970.
    pub(super) due_since_ms: Option<i64>,
    /// [`Self::wait`] has the same answer until this time in ms since 1970, unless another field changes.
    pub(super) wake_ms: i64,
    pub(super) attempts: Attempts,
}

/// The attempts since a notice was last accepted or refused for good. Times are in ms since 1970.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    pub(super) is_under_way: bool,
    failed: u32,
    /// The number of unknown outcomes. If it is above 0, the recipient may have the last notice.
    pub(super) unknown: u32,
    /// When the last notice was written. What became due later is news.
    written_ms: i64,
    /// The earliest time of the next attempt.
    pub(super) retry_ms: i64,
    /// The earliest time of the next attempt, if there is news.
    pub(super) news_ms: i64,
}

impl Recipient {
    /// Why the recipient gets no new notice at `now_ms`, and when to ask again. `None` if a notice is to be written.
    pub(super) fn wait(&self, timing: &Timing, now_ms: i64) -> Option<(Wait, i64)> {
        let attempts = &self.attempts;
        if self.sent.sending.is_some() || now_ms < attempts.news_ms {
            return Some((Wait::UnderWay, attempts.news_ms));
        }
        let (due, later): (Vec<_>, Vec<_>) = (self.missing.values())
            .filter_map(|missing| Some((self.due_ms(missing, timing)?, missing)))
            .partition(|(due_ms, _)| *due_ms <= now_ms);
        let next_ms = later.iter().map(|(due_ms, _)| *due_ms).min();
        let wait = |why, until_ms: i64| Some((why, until_ms.min(next_ms.unwrap_or(i64::MAX))));
        if due.is_empty() {
            return wait(Wait::TooEarly, i64::MAX);
        }
        // If the recipient may have the last notice, only news is a reason to send another one soon.
        if now_ms < attempts.retry_ms && due.iter().all(|(ms, _)| *ms <= attempts.written_ms) {
            return wait(Wait::UnderWay, attempts.retry_ms);
        }
        let bad = self.bad(now_ms);
        let oldest_ms = self.sent.lately_ms.get(ENOUGH - 1);
        let is_enough = oldest_ms.is_some_and(|ms| now_ms - ms < LATELY_MS);
        let last_ms = self.sent.lately_ms.first().unwrap_or(&i64::MIN);
        let free_ms = last_ms.saturating_add(timing.group_interval_ms);
        if now_ms < free_ms && (bad == 0 || is_enough && bad < self.sent.last_bad) {
            return wait(Wait::ToldEnough, free_ms.min(now_ms + 1_000));
        }
        // A storm is one notice. But bad news waits only for more bad news.
        let soon_ms = now_ms.saturating_add(timing.group_wait_ms);
        let counts = |m: &Missing| m.news == News::Bad || bad == 0 && m.is_news();
        let is_growing = later.iter().any(|(ms, m)| *ms <= soon_ms && counts(m))
            || (due.iter()).any(|(_, m)| m.news == News::Bad && now_ms < m.fresh_until_ms);
        let waited_ms = now_ms - self.due_since_ms.unwrap_or(now_ms);
        let may_wait = waited_ms < timing.group_wait_ms.saturating_mul(MORE_WAITS);
        (is_growing && may_wait).then_some((Wait::TooEarly, now_ms))
    }

    /// When `missing` is due. The last reminder also counts for the incidents that did not fit into it.
    fn due_ms(&self, missing: &Missing, timing: &Timing) -> Option<i64> {
        let reminded_ms = (self.sent.reminded_ms).filter(|_| missing.news == News::Reminder);
        let again_ms = reminded_ms.map(|ms| ms.saturating_add(timing.repeat_ms));
        Some(missing.due.ok()?.max(again_ms.unwrap_or(i64::MIN)))
    }

    /// The number of objects with bad news that is due at `now_ms`.
    pub(super) fn bad(&self, now_ms: i64) -> usize {
        let is_bad = |missing: &&Missing| missing.news == News::Bad && missing.is_due(now_ms);
        self.missing.values().filter(is_bad).count()
    }

    /// The objects of a notice that is written at `now_ms`: all that is due, and the bad news that is about to be due. If
    /// one reminder is due, all reminders are, but they leave the room in a notice to the news.
    pub(super) fn agenda(&self, timing: &Timing, now_ms: i64) -> Vec<(&str, News)> {
        let is_due = |m: &Missing, at_ms| self.due_ms(m, timing).is_some_and(|ms| ms <= at_ms);
        let is_reminder = |m: &Missing| m.news == News::Reminder;
        let reminds = (self.missing.values()).any(|m| is_reminder(m) && is_due(m, now_ms));
        let taken_along = self.missing.iter().filter(|(_, m)| match m.news {
            News::Bad => is_due(m, now_ms.saturating_add(timing.group_wait_ms)),
            News::Paused => m.due.is_ok(),
            News::Reminder => reminds,
            News::Mild | News::End | News::Repeat => is_due(m, now_ms),
        });
        let mut agenda: Vec<_> = taken_along.map(|(id, m)| (id.as_str(), m.news)).collect();
        if agenda.len() > LISTED && agenda.iter().any(|(_, news)| *news != News::Reminder) {
            agenda.retain(|(_, news)| *news != News::Reminder);
        }
        agenda
    }

    /// Takes the outcome of an attempt at the notice of `at_ms`. Returns what has become of the notice, or `None` if the
    /// next attempt must send the same one, because the recipient may have it.
    pub(super) fn answered(
        &mut self,
        at_ms: i64,
        delivery: Delivery,
        timing: &Timing,
        now_ms: i64,
    ) -> Option<Delivery> {
        let (attempts, sent) = (&mut self.attempts, &mut self.sent);
        let notice = sent.sending.as_ref().filter(|n| n.at_ms == at_ms)?;
        if delivery.is_final() {
            *attempts = Attempts::default();
            sent.lately_ms.insert(0, now_ms);
            sent.lately_ms.truncate(ENOUGH);
            sent.reminded_ms = notice.is_reminder.then_some(now_ms).or(sent.reminded_ms);
            if notice.bad > 0 {
                sent.last_bad = notice.bad;
            }
            return Some(delivery);
        }
        let (first_ms, longest_ms) = timing.retry_ms;
        let pause_ms = first_ms.saturating_mul(1 << attempts.failed.min(30));
        let after = |longest_ms: i64| now_ms.saturating_add(pause_ms.min(longest_ms));
        attempts.is_under_way = false;
        attempts.failed += 1;
        attempts.unknown += u32::from(delivery == Delivery::Unknown);
        attempts.written_ms = notice.at_ms;
        attempts.news_ms = after(longest_ms);
        attempts.retry_ms = match delivery == Delivery::Unknown && attempts.unknown > SAME {
            true => after(longest_ms.max(timing.unknown_pause_ms)),
            false => attempts.news_ms,
        };
        match attempts.unknown {
            0 => Some(Delivery::Retry),
            unknown => (unknown >= SAME).then_some(Delivery::Unknown),
        }
    }
}
