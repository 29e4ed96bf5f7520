//! Decides when a recipient gets its next notice, and what happens after a failed attempt.

use serde::{Deserialize, Serialize};

use super::{
    Timing,
    notice::{MAX_LISTED, Notice},
    pending::{Delay, NotifyReason, Pending},
};
use crate::routing::contact::RecipientKind;

/// After a notice is due, it waits for further alarms at most this many times [`Timing::group_wait_ms`].
const MAX_GROUP_WAITS: i64 = 4;
/// Rate limit: after this number of notices within [`RATE_WINDOW_MS`], new alarms wait for `--group-interval` if they
/// are fewer than those in the last notice.
const RATE_LIMIT: usize = 3;
const RATE_WINDOW_MS: i64 = 10 * 60_000;
/// After this number of attempts with an unknown outcome, a recipient gets a new notice instead of the same one.
const MAX_RESENDS: u32 = 5;
/// A notice with an unknown outcome is resent for at most this time. Then a new one is written, because the old one may
/// be outdated.
const MAX_RESEND_AGE_MS: u64 = 15 * 60_000;

/// After each event, a pager gets only new alarms for this time. PagerDuty takes 120 events a minute, so while the
/// resolutions of many alerts are being sent, 20 events a minute remain for new alarms.
const PAGER_PAUSE_MS: i64 = 600;

/// The outcome of an attempt to send a notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// The server has accepted the message.
    Accepted,
    /// The server has taken the message, but may still drop it without saying so.
    Unconfirmed,
    /// The server does not have the message. A later attempt may succeed.
    Retry,
    /// The server may or may not have the message.
    Unknown,
    /// A webhook calls the message invalid. Some receivers say that of every message while they are broken, so each
    /// object is tried again after a pause of its own.
    Rejected,
    /// The server refuses the message for good.
    Refused,
}

impl Delivery {
    /// Does this outcome end the attempts to send the notice?
    pub(crate) fn is_final(self) -> bool {
        matches!(self, Self::Accepted | Self::Unconfirmed | Self::Refused)
    }
}

/// A recipient's row of the journal. A notice counts when it is accepted or refused for good. Times are in ms since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Recipient {
    /// The times of the last three notices, the newest first.
    lately_ms: Vec<i64>,
    /// The same for the notices of the other applications.
    #[serde(skip)]
    elsewhere_ms: Vec<i64>,
    /// The time of the last reminder.
    reminded_ms: Option<i64>,
    /// The number of new alarms in the last notice that had any.
    last_bad: usize,
    /// The notice that is being sent.
    pub sending: Option<Notice>,
    /// Its name in logs, while the routes have the recipient. The next notifier sees by this if its own routes lack one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// From the routes.
    #[serde(skip)]
    pub kind: RecipientKind,
    #[serde(skip)]
    attempts: Attempts,
}

/// The attempts since a notice was last accepted or refused for good. Times are in ms since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Attempts {
    /// Since when a new notice is due.
    due_since_ms: Option<i64>,
    is_in_flight: bool,
    failed: u32,
    /// The number of unknown outcomes. If it is above 0, the recipient may have the last notice.
    unknown: u32,
    /// When the last notice was written. Updates that became due later are not in it.
    written_ms: i64,
    /// The earliest time of the next attempt.
    retry_ms: i64,
    /// The earliest time of the next attempt, if there are updates that the last notice did not have.
    update_ms: i64,
    /// When the last notice was rejected.
    rejected_ms: Option<i64>,
}

impl Recipient {
    /// The recipient after a start of the notifier. The outcome of the notice that was being sent is unknown.
    pub(super) fn resumed(mut self) -> Self {
        self.attempts = Attempts::default();
        self.attempts.unknown = u32::from(self.sending.is_some());
        self
    }

    /// Forgets all notices, also the one that is being sent.
    pub(super) fn reset(&mut self) {
        *self = Self {
            name: self.name.take(),
            ..Self::default()
        };
    }

    /// The times for which notices wait.
    pub(super) fn times(&mut self) -> impl Iterator<Item = &mut i64> {
        let attempts = &mut self.attempts;
        let past = self.lately_ms.iter_mut().chain(&mut self.reminded_ms);
        let past = past.chain(&mut self.elsewhere_ms);
        let next = [&mut attempts.retry_ms, &mut attempts.update_ms];
        let past = past.chain(&mut attempts.rejected_ms);
        past.chain(&mut attempts.due_since_ms).chain(next)
    }

    /// Why a recipient with these pending `updates` gets no new notice at `now_ms`. `None` if a notice is to be
    /// written.
    pub(super) fn wait(&self, updates: &[Pending], timing: Timing, now_ms: i64) -> Option<Delay> {
        let attempts = &self.attempts;
        if self.sending.is_some() || now_ms < attempts.update_ms {
            return Some(Delay::InFlight);
        } else if !updates.iter().any(|m| self.is_due(m, timing, now_ms)) {
            return Some(Delay::TooEarly);
        }
        // After an unknown outcome, the recipient may have the last notice. So only a new update shortens the backoff.
        if now_ms < attempts.retry_ms
            && !updates
                .iter()
                .any(|m| self.becomes_due(m, timing, attempts.written_ms, now_ms))
        {
            return Some(Delay::InFlight);
        }
        let bad = bad(updates, now_ms).count();
        let waited_ms = now_ms - attempts.due_since_ms.unwrap_or(now_ms);
        // The notices of another application count towards the rate limit, but cannot carry this application's updates.
        // So they delay an update for one interval at most. Otherwise, a busy application would hold it back for ever.
        let is_shared = self.kind == RecipientKind::Pager || waited_ms < timing.group_interval_ms;
        if self.kind == RecipientKind::Pager {
            let is_limited = match attempts.rejected_ms {
                // A rejected request counts towards the pager's limit, too.
                Some(at_ms) if at_ms > now_ms - PAGER_PAUSE_MS => {
                    self::bad(updates, now_ms).all(|alarm| alarm.was_rejected)
                }
                _ => bad == 0 && self.sent_within(PAGER_PAUSE_MS, is_shared, now_ms) > 0,
            };
            return is_limited.then_some(Delay::RateLimited);
        }
        let is_small = self.sent_within(RATE_WINDOW_MS, is_shared, now_ms) >= RATE_LIMIT
            && bad < self.last_bad;
        if self.sent_within(timing.group_interval_ms, is_shared, now_ms) > 0
            && (bad == 0 || is_small)
        {
            return Some(Delay::RateLimited);
        }
        // Wait while more updates are about to become due, so that many alarms make one notice. New alarms wait only
        // for other new alarms, not for downgrades or resolutions.
        let soon_ms = now_ms.saturating_add(timing.group_wait_ms);
        let is_growing = updates.iter().any(|m| {
            is_worth_waiting_for(m, bad > 0) && self.becomes_due(m, timing, now_ms, soon_ms)
        }) || self::bad(updates, now_ms).any(|m| now_ms < m.fresh_until_ms);
        let may_wait = waited_ms < timing.group_wait_ms.saturating_mul(MAX_GROUP_WAITS);
        (is_growing && may_wait).then_some(Delay::TooEarly)
    }

    /// The number of notices in the last `within_ms`. With `is_shared`, those of other applications count too.
    fn sent_within(&self, within_ms: i64, is_shared: bool, now_ms: i64) -> usize {
        let elsewhere = self.elsewhere_ms.iter().filter(|_| is_shared);
        let sent = self.lately_ms.iter().chain(elsewhere);
        sent.filter(|at_ms| **at_ms > now_ms - within_ms).count()
    }

    fn becomes_due(&self, pending: &Pending, timing: Timing, after_ms: i64, until_ms: i64) -> bool {
        self.is_due(pending, timing, until_ms) && !self.is_due(pending, timing, after_ms)
    }

    /// Is `pending` due at `at_ms`? The last reminder also counts for the incidents that did not fit into it.
    fn is_due(&self, pending: &Pending, timing: Timing, at_ms: i64) -> bool {
        let is_reminded = self.reminded_ms > Some(at_ms.saturating_sub(timing.repeat_ms));
        pending.is_due(at_ms) && !(pending.reason == NotifyReason::Reminder && is_reminded)
    }

    /// All times with which [`Self::wait`] compares the clock, apart from those of the updates.
    pub(super) fn deadlines(&self, timing: Timing) -> impl Iterator<Item = i64> {
        let attempts = &self.attempts;
        let past = self
            .lately_ms
            .iter()
            .chain(&self.elsewhere_ms)
            .chain(&self.reminded_ms);
        let past = past
            .chain(&attempts.due_since_ms)
            .chain(&attempts.rejected_ms);
        let periods = [
            PAGER_PAUSE_MS,
            RATE_WINDOW_MS,
            timing.group_interval_ms,
            timing.group_wait_ms.saturating_mul(MAX_GROUP_WAITS),
            timing.repeat_ms,
        ];
        past.flat_map(move |at_ms| periods.map(|period_ms| at_ms.saturating_add(period_ms)))
            .chain([attempts.update_ms, attempts.retry_ms])
    }

    /// From when `pending` can make a difference to [`Self::needs_notice`]. `None` if it always does.
    pub(super) fn matters_from(&self, pending: &Pending, timing: Timing) -> Option<i64> {
        if pending.was_rejected || pending.reason == NotifyReason::Paused {
            return None;
        }
        let due_ms = pending.due.unwrap_or(i64::MAX);
        Some(match (pending.reason, self.reminded_ms) {
            (NotifyReason::Reminder, Some(at_ms)) => {
                due_ms.max(at_ms.saturating_add(timing.repeat_ms))
            }
            _ => due_ms.saturating_sub(timing.group_wait_ms),
        })
    }

    /// Is a notice to be written at `now_ms`? Also notes since when one is due.
    pub(super) fn needs_notice(
        &mut self,
        updates: &[Pending],
        timing: Timing,
        now_ms: i64,
    ) -> bool {
        let since_ms = self.attempts.due_since_ms.or(Some(now_ms));
        let has_due = self.sending.is_none()
            && updates
                .iter()
                .any(|m| self.is_due(m, timing, now_ms) || m.reason == NotifyReason::Paused);
        self.attempts.due_since_ms = since_ms.filter(|_| has_due);
        self.wait(updates, timing, now_ms).is_none()
    }

    /// Selects the content of a notice: all updates that are due, and the new alarms that are about to be due. If one
    /// reminder is due, all reminders are included, provided that they fit beside the changes.
    pub(super) fn select_content(
        &mut self,
        updates: &[Pending],
        timing: Timing,
        now_ms: i64,
    ) -> impl Fn(&Pending) -> bool + use<> {
        self.attempts.due_since_ms = None;
        if let bad @ 1.. = bad(updates, now_ms).count() {
            self.last_bad = bad;
        }
        let is_grouped = self.kind != RecipientKind::Pager;
        let changes = updates
            .iter()
            .filter(|m| is_selected_change(m, is_grouped, timing, now_ms))
            .count();
        let mut reminders = updates
            .iter()
            .filter(|m| m.reason == NotifyReason::Reminder);
        let has_room = changes == 0 || changes + reminders.clone().count() <= MAX_LISTED;
        let reminds = has_room && reminders.any(|m| self.is_due(m, timing, now_ms));
        move |m: &Pending| {
            is_selected_change(m, is_grouped, timing, now_ms)
                || reminds && m.reason == NotifyReason::Reminder
        }
    }

    /// Begins an attempt, if there is a notice to send. After an unknown outcome, it is the same one as before.
    pub(super) fn attempt(&mut self, now_ms: i64) -> Option<Notice> {
        let attempts = &mut self.attempts;
        let is_free = !attempts.is_in_flight && now_ms >= attempts.update_ms;
        let notice = self.sending.as_ref().filter(|_| is_free)?;
        attempts.is_in_flight = true;
        Some(notice.clone())
    }

    /// Ends the attempts to send a notice whose outcome has been unknown for [`MAX_RESEND_AGE_MS`], and returns that notice.
    pub(super) fn give_up(&mut self, now_ms: i64) -> Option<Notice> {
        let is_free = !self.attempts.is_in_flight;
        let notice = self
            .sending
            .take_if(|notice| is_free && now_ms.abs_diff(notice.at_ms) >= MAX_RESEND_AGE_MS)?;
        self.attempts.unknown = 0;
        Some(notice)
    }

    /// Has the last attempt failed?
    pub(super) fn has_failed(&self) -> bool {
        self.attempts.failed > 0
    }

    /// Notes a notice of another application.
    pub(super) fn sent_elsewhere(&mut self, at_ms: i64) {
        self.elsewhere_ms.insert(0, at_ms);
        self.elsewhere_ms.truncate(RATE_LIMIT);
    }

    /// Makes no attempt before `until_ms`.
    pub(super) fn pause(&mut self, until_ms: i64) {
        self.attempts.update_ms = self.attempts.update_ms.max(until_ms);
    }

    /// Takes the outcome of an attempt at the notice of `at_ms`. Returns the notice and what has become of it, or `None`
    /// if the next attempt must send the same one, because the recipient may have it.
    pub(super) fn answered(
        &mut self,
        at_ms: i64,
        delivery: Delivery,
        timing: &Timing,
        now_ms: i64,
    ) -> Option<(Notice, Delivery)> {
        let attempts = &mut self.attempts;
        let notice = self.sending.as_ref().filter(|n| n.at_ms == at_ms)?;
        if delivery.is_final() {
            *attempts = Attempts::default();
            self.lately_ms.insert(0, now_ms);
            self.lately_ms.truncate(RATE_LIMIT);
            self.reminded_ms = notice.is_reminder.then_some(now_ms).or(self.reminded_ms);
            return Some((self.sending.take()?, delivery));
        }
        if delivery == Delivery::Rejected {
            // An earlier attempt may have delivered the notice.
            let is_unknown = std::mem::take(attempts).unknown > 0;
            attempts.rejected_ms = Some(now_ms);
            let end = if is_unknown {
                Delivery::Unknown
            } else {
                delivery
            };
            return Some((self.sending.take()?, end));
        }
        let pause_ms = timing.backoff_ms(attempts.failed);
        let longest_ms = timing.retry_ms.1;
        attempts.is_in_flight = false;
        attempts.failed += 1;
        attempts.unknown += u32::from(delivery == Delivery::Unknown);
        attempts.written_ms = at_ms;
        attempts.update_ms = now_ms.saturating_add(pause_ms.min(longest_ms));
        attempts.retry_ms = if delivery == Delivery::Unknown && attempts.unknown > MAX_RESENDS {
            let longest_ms = longest_ms.max(timing.unknown_pause_ms);
            now_ms.saturating_add(pause_ms.min(longest_ms))
        } else {
            attempts.update_ms
        };
        match attempts.unknown {
            0 => Some((self.sending.take()?, Delivery::Retry)),
            // Sending the same event again would make new alarms wait.
            _ if self.kind == RecipientKind::Pager => {
                attempts.unknown = 0;
                Some((self.sending.take()?, Delivery::Unknown))
            }
            1..MAX_RESENDS => None,
            _ => Some((self.sending.take()?, Delivery::Unknown)),
        }
    }
}

/// Is this a change that belongs in a notice written at `now_ms`? A grouped notice also takes alarms that are due soon.
fn is_selected_change(pending: &Pending, is_grouped: bool, timing: Timing, now_ms: i64) -> bool {
    match pending.reason {
        NotifyReason::Firing if is_grouped && !pending.was_rejected => {
            pending.is_due(now_ms.saturating_add(timing.group_wait_ms))
        }
        NotifyReason::Paused if !pending.was_rejected => pending.due.is_ok(),
        NotifyReason::Reminder => false,
        _ => pending.is_due(now_ms),
    }
}

fn is_worth_waiting_for(pending: &Pending, has_bad_news: bool) -> bool {
    !pending.was_rejected
        && (pending.reason == NotifyReason::Firing || !has_bad_news && pending.is_change())
}

/// The new alarms that are due at `now_ms`.
fn bad(updates: &[Pending], now_ms: i64) -> impl Iterator<Item = &Pending> {
    updates
        .iter()
        .filter(move |pending| pending.reason == NotifyReason::Firing && pending.is_due(now_ms))
}
