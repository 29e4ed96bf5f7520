//! Decides which recipient is told what, and when.
//!
//! This module is pure: events and the time come in, notices and changed rows go out. An *incident* lasts from the
//! moment an object leaves its normal verdict until it has been normal again for some time. Each recipient gets one
//! notice at a time, with everything that it was not told yet:
//!
//! - A notice about the beginning of an incident waits until no other incident has begun for [`Timing::group_wait_ms`],
//!   but at most five times as long. Notices about ends wait in the same way. So a storm of incidents gives one notice
//!   when it begins, and one when it ends.
//! - While a recipient knows of open incidents, its notices are at least [`Timing::group_interval_ms`] apart.
//! - An incident is over when the object has been normal for [`Timing::keep_firing_ms`]. An object that changes its
//!   verdict more often is one incident, and is reported even if each alarm is short.
//! - A recipient that was told of an incident is also told of its end.
//! - A notice that is due stays due until a server has accepted it or refused it for good, even if the incident ends
//!   before that.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use common::schema::State;

mod compose;
mod due;
pub mod incident;
pub mod notice;
pub mod recipient;

use due::due_ms;
use incident::{Address, DELETED, Incident, Level, Told, is_attended};
use notice::{LISTED, Notice};
use recipient::Recipient;

use crate::{
    routes::{Route, Routes},
    smtp::answer::Verdict,
};

/// After this number of attempts with an unknown outcome, a recipient gets a new notice instead of the same one.
const SAME: u32 = 5;
/// Longest pause while each outcome is unknown. The recipient may have got every notice, or none.
const UNKNOWN_PAUSE_MS: i64 = 5 * 60_000;
/// After this time, a recipient gets a new notice instead of the same one. It is longer than a mail server may take to
/// accept a mail.
const SAME_FOR_MS: u64 = 15 * 60_000;
/// Time between two searches for incidents that can be forgotten.
const FORGET_EVERY_MS: i64 = 60_000;

/// A notice waits at most this many times [`Timing::group_wait_ms`] for more incidents, after it was due.
const MORE_WAITS: i64 = 4;

/// Times between notices, in ms.
#[derive(Debug, Clone, Copy)]
pub struct Timing {
    /// How long a notice waits after the beginning of the latest incident.
    pub group_wait_ms: i64,
    /// Minimum time between two notices to a recipient that knows of open incidents.
    pub group_interval_ms: i64,
    /// How long an object must be normal before its incident is over.
    pub keep_firing_ms: i64,
    /// Time between reminders of incidents that are not acknowledged; 0 for no reminders.
    pub repeat_ms: i64,
    /// First and longest pause after a notice that was not accepted.
    pub retry_ms: (i64, i64),
}

/// All incidents and recipients.
#[derive(Debug)]
pub struct Incidents {
    timing: Timing,
    routes: Routes,
    incidents: HashMap<String, Box<Incident>>,
    recipients: BTreeMap<Address, Recipient>,
    changed: Changed,
    /// The time of the last call of [`Self::due`], in ms since 1970.
    now_ms: i64,
    /// When to look next for incidents that can be forgotten, in ms since 1970.
    forget_ms: i64,
}

/// The rows that have changed since the last call of [`Incidents::changes`].
#[derive(Debug, Default)]
struct Changed {
    incidents: BTreeSet<String>,
    recipients: BTreeSet<Address>,
}

/// A row to be stored; `None` deletes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Row {
    /// An incident, by its object.
    Incident(String, Option<Box<Incident>>),
    /// A recipient, by its address.
    Recipient(Address, recipient::Row),
}

/// The addresses of Alertmanagers begin with this. An Alertmanager groups alerts and reminds of them itself.
const ALERTMANAGER: &str = "alertmanager+";
/// The addresses of webhooks begin with this. A webhook gets all open alerts with each message, as it would from
/// Alertmanager.
const WEBHOOK: &str = "webhook+";

impl Timing {
    /// The times for one recipient. An Alertmanager gets each notice at once, and no reminders.
    fn of(self, to: &str) -> Self {
        match to.starts_with(ALERTMANAGER) {
            true => Self {
                group_wait_ms: 0,
                group_interval_ms: 0,
                keep_firing_ms: 0,
                repeat_ms: 0,
                ..self
            },
            false => self,
        }
    }
}

impl Incidents {
    /// Restores the incidents and recipients from `rows`. A notice whose outcome is unknown is sent again.
    #[must_use]
    pub fn new(timing: Timing, routes: Routes, rows: impl IntoIterator<Item = Row>) -> Self {
        let mut all = Self {
            timing,
            routes: Routes::default(),
            incidents: HashMap::new(),
            recipients: BTreeMap::new(),
            changed: Changed::default(),
            now_ms: 0,
            forget_ms: 0,
        };
        for row in rows {
            match row {
                Row::Incident(object_id, Some(incident)) => {
                    all.incidents.insert(object_id, incident);
                }
                Row::Incident(object_id, None) => {
                    all.incidents.remove(&object_id);
                }
                Row::Recipient(to, row) => {
                    all.recipients.entry(to).or_default().row = row;
                }
            }
        }
        for (to, recipient) in &mut all.recipients {
            recipient.unknown = u32::from(recipient.row.sending.is_some());
            let sending = recipient.row.sending.iter().flat_map(|n| &n.covers);
            for cover in sending {
                if let Some(incident) = all.incidents.get_mut(&cover.object_id) {
                    let told = incident.told.entry(to);
                    (told.is_owed, told.is_ending) = (true, !cover.is_open);
                }
            }
        }
        all.set_routes(routes);
        all
    }

    /// Takes new routes. New recipients are told of the open incidents, and removed ones get no more notices.
    pub fn set_routes(&mut self, routes: Routes) {
        self.routes = routes;
        for (to, recipient) in &mut self.recipients {
            recipient.waiting = recipient::Agenda::default();
            recipient.owed.clear();
            recipient.resting.clear();
            recipient.open.clear();
            if self.routes.receiver(to).is_none() && recipient.row.sending.take().is_some() {
                (recipient.is_busy, recipient.unknown) = (false, 0);
                self.changed.recipients.insert(to.clone());
            }
        }
        let all: Vec<String> = self.incidents.keys().cloned().collect();
        for object_id in all {
            self.look_at(&object_id);
        }
    }

    /// Takes the next state of an object.
    pub fn state(&mut self, state: State, now_ms: i64) {
        let object_id = state.object_id.clone();
        if let Some(incident) = self.incidents.get_mut(&object_id) {
            // After an outage of the notifier, several states arrive at once. A notice can have become due between two
            // of them.
            for (to, recipient) in &self.recipients {
                let due_ms = recipient.waiting.due_ms(&object_id);
                if due_ms.is_some_and(|due_ms| due_ms < state.since_ms.min(now_ms)) {
                    incident.told.entry(to).is_owed = true;
                }
            }
            let lasted_ms = state.since_ms.min(now_ms) - incident.started_ms;
            let is_end =
                incident.level() == Level::Alarm && state.verdict != incident.state.verdict;
            if is_end && lasted_ms > self.timing.group_wait_ms {
                for told in incident.told.iter_mut() {
                    told.has_missed |= told.is_ending;
                }
            }
            incident.update(state, &self.timing, now_ms);
            return self.look_at(&object_id);
        }
        let was_changed = self.changed.incidents.contains(&object_id);
        let incident = Incident::new(state, now_ms);
        self.incidents.insert(object_id.clone(), Box::new(incident));
        self.look_at(&object_id);
        if !was_changed && !self.incidents.contains_key(&object_id) {
            // The journal has no row of this object, so there is none to delete.
            self.changed.incidents.remove(&object_id);
        }
    }

    /// Takes a state that was published before the first start. It matters only if it is an alarm. `was_told` is true
    /// if a notifier of the first release has mailed it.
    pub fn past_state(&mut self, state: State, was_told: bool, now_ms: i64) {
        let object_id = state.object_id.clone();
        self.forget(&object_id);
        if Level::of(&state) != Level::Alarm {
            return;
        }
        let mut incident = Incident::new(state, now_ms);
        if was_told {
            let (previous, verdict) = (&incident.state.previous_verdict, &incident.state.verdict);
            let (is_first, verdict) = (previous.is_none(), verdict.clone());
            for (to, routes) in self.routes.recipients_of(&object_id) {
                // The first release has mailed the first state of an object only if a route had `NEW -> ...`.
                let is_new = |route: &&Route| route.wants(None, &verdict, Level::Unknown);
                let is_mailed = !is_first || routes.iter().any(is_new);
                let told = Told {
                    verdict: is_mailed.then(|| verdict.clone()),
                    is_open: true,
                    sent_ms: now_ms,
                    ..Told::default()
                };
                *incident.told.entry(&to) = told;
            }
        }
        self.incidents.insert(object_id.clone(), Box::new(incident));
        self.look_at(&object_id);
    }

    /// At the first start, call this before [`Self::state`] for each state that the notifiers of the first release have
    /// not mailed. If `state` ends an alarm without an incident, they have mailed that alarm, and compaction
    /// has removed its record. This then restores the incident from `state`.
    pub fn past_beginning(&mut self, state: &State, now_ms: i64) {
        let previous = state.previous_verdict.as_deref();
        let previous = previous.filter(|previous| Level::named(previous) == Level::Alarm);
        if let Some(previous) = previous
            && !self.incidents.contains_key(&state.object_id)
        {
            let alarm = State {
                verdict: previous.to_owned(),
                previous_verdict: None,
                severity: None,
                ..state.clone()
            };
            self.past_state(alarm, true, now_ms);
        }
    }

    /// Takes the deletion of an object at the time `deleted_ms`, which ends its incident.
    pub fn deleted(&mut self, object_id: &str, deleted_ms: i64, now_ms: i64) {
        let Some(incident) = self.incidents.get(object_id) else {
            return;
        };
        let state = State {
            previous_verdict: Some(incident.state.verdict.clone()),
            verdict: DELETED.to_owned(),
            severity: None,
            since_ms: deleted_ms,
            votes: Vec::new(),
            override_: None,
            acknowledgement: None,
            silence: None,
            verdict_since_ms: None,
            incident: None,
            ..incident.state.clone()
        };
        self.state(state, now_ms);
    }

    /// The notices to be sent at `now_ms`. Call [`Self::answered`] with the outcome of each.
    pub fn due(&mut self, now_ms: i64) -> Vec<(Address, Notice)> {
        // Stored times can be in the future if the clock was set back. At the first call, they are from the journal,
        // which another machine may have written.
        if now_ms < self.now_ms || self.now_ms == 0 {
            self.limit_times(now_ms);
        }
        self.now_ms = now_ms;
        if now_ms >= self.forget_ms {
            self.forget_ms = now_ms.saturating_add(FORGET_EVERY_MS);
            self.forget_ended();
        }
        let all: Vec<Address> = self.recipients.keys().cloned().collect();
        let notices = all.into_iter().filter_map(|to| {
            let notice = self.due_for(&to, now_ms)?;
            Some((to, notice))
        });
        notices.collect()
    }

    /// Forgets short alarms that were not reported and did not come back.
    fn forget_ended(&mut self) {
        let keep_ms = self.timing.keep_firing_ms;
        let ended = self.incidents.iter().filter(|(_, incident)| {
            let is_done = incident.level() != Level::Alarm && incident.told.is_done();
            is_done && !incident.may_go_on(keep_ms, self.now_ms)
        });
        let ended: Vec<String> = ended.map(|(object_id, _)| object_id.clone()).collect();
        for object_id in ended {
            self.look_at(&object_id);
        }
    }

    /// Replaces times after `now_ms` by `now_ms`. They were stored while the clock was ahead, and notices would wait for
    /// them.
    fn limit_times(&mut self, now_ms: i64) {
        self.forget_ms = 0;
        for recipient in self.recipients.values_mut() {
            let (row, due_since_ms) = (&mut recipient.row, &mut recipient.due_since_ms);
            let row_ms = row.last_ms.iter_mut().chain(&mut row.reminded_ms);
            for ms in row_ms.chain(due_since_ms) {
                *ms = (*ms).min(now_ms);
            }
            recipient.retry_ms = recipient.retry_ms.min(now_ms);
            recipient.news_ms = recipient.news_ms.min(now_ms);
            recipient.remind_ms = 0;
        }
        let ahead = self
            .incidents
            .iter_mut()
            .filter_map(|(object_id, incident)| {
                let is_changed = incident.limit_times(now_ms);
                is_changed.then(|| object_id.clone())
            });
        for object_id in ahead.collect::<Vec<_>>() {
            self.look_at(&object_id);
        }
    }

    fn due_for(&mut self, to: &Address, now_ms: i64) -> Option<Notice> {
        let timing = self.timing.of(to);
        let recipient = self.recipients.get_mut(to)?;
        if !recipient.is_busy
            && now_ms >= recipient.retry_ms
            && let Some(notice) = &recipient.row.sending
        {
            // The outcome of the last attempt is unknown, so the recipient gets the same message again.
            if now_ms.abs_diff(notice.at_ms) < SAME_FOR_MS {
                recipient.is_busy = true;
                return Some(notice.clone());
            }
            // By now, the notice can be wrong. A new one says what is true.
            self.settle(to, false, now_ms);
            self.recipients.get_mut(to)?.unknown = 0;
        }
        let recipient = self.recipients.get_mut(to)?;
        let due: Vec<String> = recipient.waiting.until(now_ms).map(Into::into).collect();
        // If the recipient may already have the last notice, only news is a reason to send another one before
        // `retry_ms`.
        let is_news = |object_id: &String| {
            let incident = self.incidents.get(object_id);
            let verdict = incident.map(|incident| &incident.state.verdict);
            recipient.may_know.get(object_id) != verdict
        };
        let may_retry = now_ms >= recipient.retry_ms
            || now_ms >= recipient.news_ms && due.iter().chain(&recipient.owed).any(is_news);
        let is_storm = !recipient.open.is_empty();
        let last_ms = recipient.row.last_ms.unwrap_or(i64::MIN);
        let interval_ms = if is_storm {
            timing.group_interval_ms
        } else {
            0
        };
        let is_free = recipient.row.sending.is_none()
            && may_retry
            && now_ms >= last_ms.saturating_add(interval_ms);
        if !due.is_empty() && recipient.owed.is_empty() {
            recipient.due_since_ms = Some(now_ms);
        } else if recipient.owed.is_empty() && recipient.resting.is_empty() {
            recipient.due_since_ms = None;
        }
        let longest_ms = timing.group_wait_ms.saturating_mul(MORE_WAITS);
        let may_wait = recipient
            .due_since_ms
            .is_some_and(|ms| now_ms - ms < longest_ms);
        let soon_ms = now_ms.saturating_add(timing.group_wait_ms);
        // An alarm that has come back is due at once, but others may follow.
        let is_new = |object_id: &String| {
            let incident = self.incidents.get(object_id);
            incident.is_some_and(|incident| {
                let since_ms = incident.changed_ms.max(incident.unattended_ms);
                incident.level() != Level::Normal && now_ms - since_ms < timing.group_wait_ms
            })
        };
        let is_growing = || {
            recipient.waiting.until(soon_ms).nth(due.len()).is_some()
                || due.iter().chain(&recipient.owed).any(is_new)
        };
        let is_free = is_free && !(may_wait && is_growing());
        for object_id in due {
            recipient.waiting.set(&object_id, None);
            recipient.resting.remove(&object_id);
            recipient.owed.insert(object_id.clone());
            // The notice stays due even if the incident ends before it can be sent.
            if let Some(incident) = self.incidents.get_mut(&object_id) {
                incident.told.entry(to).is_owed = true;
                if !is_free {
                    self.changed.incidents.insert(object_id);
                }
            }
        }
        if !is_free {
            return None;
        }
        let (news, is_again) = (recipient.owed.len(), recipient.failures > 0);
        let notice = match self.unattended(to, now_ms) {
            // Send only the reminder if there is no news, or if both do not fit into one notice. The next notice then
            // has the news. But after a failed attempt, send both in one notice, so that the news does not wait for the
            // reminder.
            Some(objects) if news == 0 || !is_again && news + objects.len() > LISTED => {
                let objects = objects.iter().map(String::as_str).collect();
                self.write(to, objects, true, now_ms)
            }
            None if news == 0 => return None,
            // Add the incidents of a due reminder to the news. Otherwise, steady news would put off the reminder.
            unattended => self.news(to, unattended.unwrap_or_default(), now_ms)?,
        };
        let recipient = self.recipients.get_mut(to)?;
        recipient.row.sending = Some(notice.clone());
        recipient.is_busy = true;
        recipient.due_since_ms = None;
        self.changed.recipients.insert(to.clone());
        Some(notice)
    }

    /// Takes the outcome of the notice that was written at `at_ms`.
    pub fn answered(&mut self, to: &Address, at_ms: i64, outcome: Verdict, now_ms: i64) {
        let Some(recipient) = self.recipients.get_mut(to) else {
            return;
        };
        if recipient
            .row
            .sending
            .as_ref()
            .is_none_or(|n| n.at_ms != at_ms)
        {
            return;
        }
        recipient.is_busy = false;
        let is_settled = matches!(outcome, Verdict::Accepted | Verdict::Refused);
        if is_settled {
            recipient.failures = 0;
            (recipient.retry_ms, recipient.news_ms) = (0, 0);
            recipient.unknown = 0;
            recipient.may_know.clear();
        } else {
            let (first_ms, longest_ms) = self.timing.retry_ms;
            let pause_ms = first_ms.saturating_mul(1 << recipient.failures.min(30));
            recipient.failures += 1;
            recipient.unknown += u32::from(outcome == Verdict::Unknown);
            let after = |longest_ms: i64| now_ms.saturating_add(pause_ms.min(longest_ms));
            recipient.news_ms = after(longest_ms);
            // An Alertmanager ends alerts that it does not get again.
            let is_long = outcome == Verdict::Unknown
                && recipient.unknown > SAME
                && !to.starts_with(ALERTMANAGER);
            recipient.retry_ms = match is_long {
                true => after(longest_ms.max(UNKNOWN_PAUSE_MS)),
                false => recipient.news_ms,
            };
        }
        // If the recipient may have the notice, the next attempts send the same one. After `SAME` attempts with an
        // unknown outcome, it is replaced by a new notice.
        if !(1..SAME).contains(&recipient.unknown) {
            self.settle(to, is_settled, now_ms);
        }
    }

    /// Ends the attempts to send the present notice to a recipient, and decides what the recipient must still be told.
    /// `is_settled` says that a server has accepted the notice or refused it for good.
    fn settle(&mut self, to: &Address, is_settled: bool, now_ms: i64) {
        let Some(recipient) = self.recipients.get_mut(to) else {
            return;
        };
        let may_have_it = recipient.unknown > 0;
        let Some(notice) = recipient.row.sending.take() else {
            return;
        };
        if is_settled {
            recipient.row.last_ms = Some(now_ms);
            if notice.is_reminder {
                recipient.row.reminded_ms = Some(now_ms);
            }
        }
        self.changed.recipients.insert(to.clone());
        if !is_settled && may_have_it {
            let covers = notice.covers.iter();
            recipient.may_know = covers
                .map(|cover| (cover.object_id.clone(), cover.verdict.clone()))
                .collect();
            // Incidents that did not fit into this notice would not fit into the next one either. So they must not
            // count as news.
            for object_id in recipient.owed.iter().filter(|_| notice.left_out > 0) {
                if let Some(incident) = self.incidents.get(object_id)
                    && incident.changed_ms <= notice.at_ms
                {
                    let verdict = || incident.state.verdict.clone();
                    let known = recipient.may_know.entry(object_id.clone());
                    known.or_insert_with(verdict);
                }
            }
        }
        for cover in notice.covers {
            let Some(incident) = self.incidents.get_mut(&cover.object_id) else {
                continue;
            };
            // Another incident of the object has begun since the notice was written.
            let is_past = incident.started_ms > notice.at_ms;
            let told = incident.told.entry(to);
            if is_settled {
                *told = Told {
                    verdict: Some(cover.verdict).filter(|_| !told.has_missed && !is_past),
                    earlier: told
                        .earlier
                        .take()
                        .filter(|earlier| is_past && (cover.is_open || earlier.count > 1)),
                    is_open: cover.is_open,
                    thread: told.thread.or(Some(notice.at_ms)),
                    sent_ms: notice.at_ms,
                    is_owed: told.has_missed,
                    ..Told::default()
                };
            } else if may_have_it {
                // It is unknown what the recipient was told last, so it must be told the current verdict.
                (told.verdict, told.is_owed) = (None, true);
                told.may_know = true;
            }
            (told.has_missed, told.is_ending) = (false, false);
            self.look_at(&cover.object_id);
        }
    }

    /// Decides again which recipients must get a notice about an object. Forgets the object if no recipient needs one,
    /// its alarm is over, and another alarm would be a new incident.
    fn look_at(&mut self, object_id: &str) {
        let Some(incident) = self.incidents.get_mut(object_id) else {
            return;
        };
        self.changed.incidents.insert(object_id.to_owned());
        let concerned = self.routes.recipients_of(object_id);
        let recipients = &mut self.recipients;
        incident.told.retain(|to| {
            let is_concerned = concerned.contains_key(to);
            if !is_concerned && let Some(recipient) = recipients.get_mut(to) {
                recipient.forget(object_id);
            }
            is_concerned
        });
        let mut is_done = incident.level() != Level::Alarm;
        for (to, routes) in concerned {
            let timing = self.timing.of(&to);
            let due_ms = due_ms(incident, &to, &routes, &timing);
            let is_escalation = routes.iter().all(|route| route.after_ms > 0);
            let is_silent = incident.state.silence.is_some();
            let is_taken = is_escalation && incident.state.acknowledgement.is_some();
            // A recipient that was told nothing yet need not be told later of what is over by then.
            let is_prevented = (is_silent || is_taken) && {
                let was_told = |told: &Told| told.is_open || told.thread.is_some() || told.may_know;
                let recipient = recipients.get(&to);
                !incident.told(&to).is_some_and(was_told)
                    && !recipient.is_some_and(|recipient| recipient.may_know_of(object_id))
            };
            if incident.is_known(&to) || is_prevented {
                incident.told.entry(&to).is_owed = false;
            }
            let told = incident.told.get(&to);
            let (is_open, is_owed) = told.map_or((false, false), |t| (t.is_open, t.is_owed));
            let remind_ms = told.map_or(0, |told| {
                let since_ms = told.sent_ms.max(incident.unattended_ms);
                since_ms.saturating_add(timing.repeat_ms)
            });
            is_done &= !is_open && !is_owed && due_ms.is_none();
            // An Alertmanager needs all notices about the alerts that it has. Otherwise, it would end them.
            let is_silenced = is_silent && !(is_open && to.starts_with(ALERTMANAGER));
            let due_ms = due_ms.filter(|_| !is_silenced);
            if !(recipients.contains_key(&to) || is_open || is_owed || due_ms.is_some()) {
                continue;
            }
            let recipient = recipients.entry(to).or_default();
            // The alarm can come back, so the notice waits until the object is normal for long enough.
            let can_rest = is_owed && !is_silenced && incident.level() == Level::Normal;
            let calm_ms = incident.calm_after_ms(timing.keep_firing_ms);
            let rests_until_ms = can_rest
                .then(|| due_ms.unwrap_or(calm_ms))
                .filter(|until_ms| *until_ms > self.now_ms);
            put(&mut recipient.resting, object_id, rests_until_ms.is_some());
            let is_owed = is_owed && rests_until_ms.is_none();
            let due_ms = due_ms.filter(|_| !is_owed).or(rests_until_ms);
            recipient.waiting.set(object_id, due_ms);
            if is_open && !is_attended(&incident.state) {
                recipient.remind_ms = recipient.remind_ms.min(remind_ms);
            }
            put(&mut recipient.owed, object_id, is_owed && !is_silenced);
            put(&mut recipient.open, object_id, is_open);
        }
        // Keep the incident as long as another alarm would belong to it.
        if is_done && !incident.may_go_on(self.timing.keep_firing_ms, self.now_ms) {
            self.forget(object_id);
        }
    }

    fn forget(&mut self, object_id: &str) {
        self.incidents.remove(object_id);
        for recipient in self.recipients.values_mut() {
            recipient.forget(object_id);
        }
    }

    /// Has a row changed since the last call of [`Self::changes`]?
    #[must_use]
    pub fn has_changed(&self) -> bool {
        !self.changed.incidents.is_empty() || !self.changed.recipients.is_empty()
    }

    /// The rows that have changed since the last call. Each is copied only when it is taken.
    pub fn changes(&mut self) -> impl Iterator<Item = Row> {
        let changed = std::mem::take(&mut self.changed);
        let (incidents, recipients) = (&self.incidents, &self.recipients);
        let incidents = changed.incidents.into_iter().map(|object_id| {
            let incident = incidents.get(&object_id).cloned();
            Row::Incident(object_id, incident)
        });
        let recipients = changed.recipients.into_iter().filter_map(|to| {
            let row = recipients.get(&to)?.row.clone();
            Some(Row::Recipient(to, row))
        });
        incidents.chain(recipients)
    }

    /// Must any recipient get a notice about the object's current state, now or later?
    #[must_use]
    pub fn is_news(&self, object_id: &str) -> bool {
        let Some(incident) = self.incidents.get(object_id) else {
            return false;
        };
        self.recipients.iter().any(|(to, recipient)| {
            let waits = recipient.waiting.due_ms(object_id).is_some();
            (waits || recipient.owed.contains(object_id)) && !incident.is_known(to)
        })
    }

    /// The number of changes that recipients should have been told of by now, counted for each recipient. Also the
    /// earliest time at which one of these objects got its verdict, in ms since 1970.
    #[must_use]
    pub fn backlog(&self) -> (usize, Option<i64>) {
        let incidents = &self.incidents;
        let owed = || {
            self.recipients.iter().flat_map(move |(to, recipient)| {
                let owed = recipient.owed.iter();
                let owed = owed.filter_map(move |id| incidents.get(id));
                owed.filter(move |incident| !incident.is_known(to))
            })
        };
        (owed().count(), owed().map(|i| i.changed_ms).min())
    }

    /// The number of incidents.
    #[must_use]
    pub fn len(&self) -> usize {
        self.incidents.len()
    }

    /// Is there no incident?
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.incidents.is_empty()
    }
}

fn put(set: &mut BTreeSet<String>, object_id: &str, is_in: bool) {
    if is_in {
        set.insert(object_id.to_owned());
    } else {
        set.remove(object_id);
    }
}

#[cfg(test)]
mod tests;
