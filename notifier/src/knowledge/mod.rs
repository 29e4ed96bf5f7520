//! Decides which recipient is told what, and when.
//!
//! This module is pure: states, outcomes and the time come in, notices and changed rows go out.
//!
//! | module | question |
//! |---|---|
//! | [`truth`] | What is true about an object? |
//! | [`missing`] | What does a recipient know about the object, and what does it lack? |
//! | [`recipient`] | When does the recipient get its next notice? |
//! | [`notice`] | What does the notice say? |
//!
//! The journal stores only the truth and what recipients know. What is missing is computed from them.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
};

use common::schema::State;
use itertools::Itertools as _;
use serde::{Deserialize, Serialize};

pub(crate) mod missing;
pub(crate) mod notice;
pub(crate) mod recipient;
pub(crate) mod truth;

use missing::{Case, Earlier, Known, News, Wait};
use notice::{ALERTS, Alert, COVERED, LISTED, Notice};
use recipient::{Attempts, Delivery, Recipient, SAME_FOR_MS, Sent};
use truth::{Truth, normal_state, worst};

use crate::audience::{Address, DELETED, Kind, Level, Receiver, routes::Routes};

/// Time between two searches for objects that can be forgotten.
const FORGET_EVERY_MS: i64 = 5_000;

/// Times between notices, in ms.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Timing {
    /// How long a notice waits after the latest bad news.
    pub group_wait_ms: i64,
    /// How long after the last notice a recipient gets news that can wait.
    pub group_interval_ms: i64,
    /// How long an object must be normal before its incident is over; `None` if the state service decides.
    pub keep_firing_ms: Option<i64>,
    /// Time between reminders of incidents that are not acknowledged; 0 for no reminders.
    pub repeat_ms: i64,
    /// First and longest pause after a notice that was not accepted.
    pub retry_ms: (i64, i64),
    /// Longest pause while each outcome is unknown. The recipient may have got every notice, or none.
    pub unknown_pause_ms: i64,
}

impl Timing {
    /// The times for one recipient. An Alertmanager groups and reminds by itself, so it gets all that is due at once.
    fn of(self, to: &str) -> Self {
        match Kind::of(to) {
            Kind::Alertmanager => Self {
                keep_firing_ms: self.keep_firing_ms,
                retry_ms: self.retry_ms,
                ..Self::default()
            },
            Kind::Person | Kind::Webhook => self,
        }
    }
}

/// An object about which a recipient must be told, or whose incident is open.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Object {
    /// What is true.
    #[serde(flatten)]
    pub truth: Truth,
    /// What each recipient of the object knows. There are few, so a list needs less memory than a map.
    pub told: Vec<(Address, Known)>,
}

impl Object {
    /// Begins another incident. Only the recipients that lack the end of the old one keep what they know.
    fn replace(&mut self, new: Truth) {
        let old = std::mem::replace(&mut self.truth, new);
        self.told.retain(|(_, known)| known.lacks_end());
        for (_, known) in self.told.iter_mut().filter(|_| old.last_alarm.is_some()) {
            let earlier = known.earlier.take();
            known.verdict = None;
            known.earlier = Some(Earlier {
                count: earlier.as_ref().map_or(0, |e| e.count).saturating_add(1),
                from_ms: earlier.as_ref().map_or(old.started_ms, |e| e.from_ms),
                until_ms: old.ended_ms.unwrap_or(self.truth.started_ms),
                evidence: worst(earlier.and_then(|e| e.evidence), old.evidence.as_ref()),
            });
        }
    }
}

/// A row of the journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Row {
    /// An object by its id; `None` deletes the row.
    Object(String, Option<Box<Object>>),
    /// A recipient by its address.
    Recipient(Address, Box<Sent>),
}

/// What is true, and what all recipients know.
#[derive(Debug, Default)]
pub(crate) struct Knowledge {
    timing: Timing,
    routes: Routes,
    objects: HashMap<String, Box<Object>>,
    recipients: BTreeMap<Address, Recipient>,
    changed_objects: BTreeSet<String>,
    changed_recipients: BTreeSet<Address>,
    /// The time of the last call of [`Self::due`], in ms since 1970.
    now_ms: Option<i64>,
    /// When to look next for objects that can be forgotten, in ms since 1970.
    forget_ms: i64,
}

impl Knowledge {
    /// Continues with the `rows` of the journal. A notice whose outcome is unknown is sent again.
    pub(crate) fn new(timing: Timing, routes: Routes, rows: impl IntoIterator<Item = Row>) -> Self {
        let mut all = Self {
            timing,
            ..Self::default()
        };
        for row in rows {
            match row {
                Row::Object(_, None) => {}
                Row::Object(object_id, Some(mut object)) => {
                    object.truth.upgrade(&timing);
                    all.objects.insert(object_id, object);
                }
                Row::Recipient(to, sent) => {
                    let recipient = all.recipients.entry(to).or_default();
                    recipient.attempts.unknown = u32::from(sent.sending.is_some());
                    recipient.sent = *sent;
                }
            }
        }
        all.set_routes(routes);
        all
    }

    /// Takes new routes. New recipients are told of the open incidents, and removed ones get no more notices.
    pub(crate) fn set_routes(&mut self, routes: Routes) {
        self.routes = routes;
        for (to, recipient) in &mut self.recipients {
            recipient.missing.clear();
            if self.routes.receiver(to).is_none() && recipient.sent.sending.take().is_some() {
                recipient.attempts = Attempts::default();
                self.changed_recipients.insert(to.clone());
            }
        }
        for object_id in self.objects.keys().cloned().collect_vec() {
            self.compare(&object_id);
        }
    }

    /// Takes the next state of an object.
    pub(crate) fn state(&mut self, state: State, now_ms: i64) {
        let object_id = state.object_id.clone();
        let Some(object) = self.objects.get_mut(&object_id) else {
            return self.insert(Truth::new(state, &self.timing, now_ms), Vec::new());
        };
        // A notice that was due before this state stays owed. The time of the state counts, because the states of an
        // outage of the notifier arrive at once.
        for (to, known) in &mut object.told {
            let missing = (self.recipients.get(to)).and_then(|r| r.missing.get(&object_id));
            let at_ms = state.since_ms.min(now_ms);
            known.is_owed |= missing.is_some_and(|m| m.is_news() && m.is_due(at_ms));
        }
        match object.truth.is_replaced_by(&state, now_ms) {
            true => object.replace(Truth::new(state, &self.timing, now_ms)),
            false => object.truth.update(state, &self.timing, now_ms),
        }
        self.compare(&object_id);
    }

    /// Takes a state that was published before the first start. It matters only if it is an alarm. `was_told` is true
    /// if a notifier of the first release has mailed it.
    pub(crate) fn past_state(&mut self, mut state: State, was_told: bool, now_ms: i64) {
        self.forget(&state.object_id);
        if Level::of(&state) != Level::Alarm {
            return;
        }
        let began_ms = state.incident.as_ref().map(|incident| incident.began_ms);
        state.verdict_since_ms = began_ms.or(state.verdict_since_ms);
        let mut told = Vec::new();
        for (to, routes) in self.routes.recipients_of(&state.object_id) {
            // The first release has mailed the first state of an object only if a route had `NEW -> ...`.
            let is_mailed = state.previous_verdict.is_some()
                || (routes.iter()).any(|route| route.wants(None, &state.verdict, Level::Unknown));
            let known = Known {
                verdict: is_mailed.then(|| state.verdict.clone()),
                is_open: true,
                sent_ms: now_ms,
                ..Known::default()
            };
            told.extend(was_told.then_some((to, known)));
        }
        self.insert(Truth::new(state, &self.timing, now_ms), told);
    }

    /// At the first start, call this before [`Self::state`] for each state that the first release has not mailed. If
    /// `state` ends an unknown alarm, the first release has mailed that alarm, and compaction has removed its record.
    pub(crate) fn past_beginning(&mut self, state: &State, now_ms: i64) {
        if let Some(previous) = &state.previous_verdict
            && !self.objects.contains_key(&state.object_id)
        {
            let alarm = State {
                verdict: previous.clone(),
                previous_verdict: None,
                severity: None,
                incident: None,
                ..state.clone()
            };
            self.past_state(alarm, true, now_ms);
        }
    }

    /// Takes the deletion of an object at the time `deleted_ms`, which ends its incident.
    pub(crate) fn deleted(&mut self, object_id: &str, deleted_ms: i64, now_ms: i64) {
        if let Some(object) = self.objects.get(object_id) {
            let scenario = &object.truth.state.scenario;
            let state = normal_state(object_id, scenario, DELETED, deleted_ms);
            self.state(state, now_ms);
        }
    }

    /// Adds an object, unless it is of no interest. Most states are not, and must not cause a write to the journal.
    fn insert(&mut self, truth: Truth, told: Vec<(Address, Known)>) {
        let (object_id, is_incident) = (truth.state.object_id.clone(), truth.last_alarm.is_some());
        let was_changed = self.changed_objects.contains(&object_id);
        (self.objects).insert(object_id.clone(), Box::new(Object { truth, told }));
        self.compare(&object_id);
        if !is_incident && !was_changed && !self.is_missed(&object_id) {
            self.objects.remove(&object_id);
            self.changed_objects.remove(&object_id);
        }
    }

    /// Computes what each recipient lacks about an object. Must follow each change of the object.
    fn compare(&mut self, object_id: &str) {
        let Some(object) = self.objects.get_mut(object_id) else {
            return;
        };
        self.changed_objects.insert(object_id.to_owned());
        let mut told: HashMap<Address, Known> = object.told.drain(..).collect();
        let concerned = self.routes.recipients_of(object_id);
        object.told.reserve_exact(concerned.len());
        let truth = &object.truth;
        for (to, routes) in concerned {
            let mut known = told.remove(&to).unwrap_or_default();
            // A recipient that was told nothing need not be told later of what an operator has dealt with.
            let is_taken = truth.is_attended() && routes.iter().all(|route| route.after_ms > 0);
            let is_prevented = !known.is_open && (is_taken || truth.state.silence.is_some());
            let is_told = known.is_open && known.verdict.as_ref() == Some(&truth.state.verdict);
            known.is_owed &= !is_prevented && !is_told;
            if truth.level() == Level::Alarm && !known.is_open {
                (known.verdict, known.end_sent_ms) = (None, None);
            }
            if Kind::of(&to) != Kind::Person && known.is_open && known.alert.is_none() {
                let verdict = truth.last_alarm.as_ref().unwrap_or(&truth.state.verdict);
                known.alert = Some(Alert::of(verdict));
            }
            let missing = Case::new(truth, &known, &to, &routes, self.timing).missing();
            let recipient = self.recipients.entry(to.clone()).or_default();
            match missing {
                Some(missing) => recipient.missing.insert(object_id.to_owned(), missing),
                None => recipient.missing.remove(object_id),
            };
            recipient.wake_ms = i64::MIN;
            object.told.push((to, known));
        }
    }

    /// The notices to be sent at `now_ms`. Call [`Self::answered`] with the outcome of each.
    pub(crate) fn due(&mut self, now_ms: i64) -> Vec<(Receiver, Notice)> {
        // Stored times can be in the future if the clock was set back, or if another machine has written the journal.
        if (self.now_ms.replace(now_ms)).is_none_or(|last_ms| now_ms < last_ms) {
            self.limit_times(now_ms);
        }
        if now_ms >= self.forget_ms {
            self.forget_ms = now_ms.saturating_add(FORGET_EVERY_MS);
            self.forget_ended(now_ms);
        }
        let mut notices = Vec::new();
        for to in self.recipients.keys().cloned().collect_vec() {
            if let Some(notice) = self.due_for(&to, now_ms) {
                notices.extend(self.routes.receiver(&to).map(|to| (to.clone(), notice)));
            }
        }
        notices
    }

    fn due_for(&mut self, to: &Address, now_ms: i64) -> Option<Notice> {
        let recipient = self.recipients.get_mut(to)?;
        if let Some(notice) = &recipient.sent.sending {
            if recipient.attempts.is_under_way || now_ms < recipient.attempts.retry_ms {
                return None;
            } else if now_ms.abs_diff(notice.at_ms) < SAME_FOR_MS {
                // The outcome of the last attempt is unknown, so the recipient gets the same message again.
                recipient.attempts.is_under_way = true;
                return Some(notice.clone());
            }
            recipient.attempts.unknown = 0;
            self.learn(to, Delivery::Unknown);
        }
        let recipient = (self.recipients.get_mut(to)).filter(|r| now_ms >= r.wake_ms)?;
        let mut missing = recipient.missing.values();
        let is_due = missing.any(|m| m.is_due(now_ms) || m.news == News::Paused);
        recipient.due_since_ms = recipient.due_since_ms.or(Some(now_ms)).filter(|_| is_due);
        if let Some((_, until_ms)) = recipient.wait(&self.timing.of(to), now_ms) {
            recipient.wake_ms = until_ms;
            return None;
        }
        let notice = self.write(to, now_ms)?;
        let recipient = self.recipients.get_mut(to)?;
        (recipient.attempts.is_under_way, recipient.due_since_ms) = (true, None);
        recipient.sent.sending = Some(notice.clone());
        self.changed_recipients.insert(to.clone());
        Some(notice)
    }

    /// Writes the next notice for a recipient.
    fn write(&self, to: &Address, now_ms: i64) -> Option<Notice> {
        let (recipient, kind) = (self.recipients.get(to)?, Kind::of(to));
        let agenda = recipient.agenda(&self.timing.of(to), now_ms);
        let mut notice = Notice::empty(to, &self.routes, now_ms);
        notice.is_reminder = agenda.iter().all(|(_, news)| *news == News::Reminder);
        notice.bad = recipient.bad(now_ms);
        let agenda: HashMap<&str, News> = agenda.into_iter().collect();
        let mut chosen = Vec::new();
        for (object_id, object) in &self.objects {
            let Some((_, known)) = object.told.iter().find(|(address, _)| address == to) else {
                continue;
            };
            let (truth, news) = (&object.truth, agenda.get(object_id.as_str()).copied());
            let is_silenced = truth.state.silence.is_some();
            // A webhook gets all open alerts with each message, as it would from an Alertmanager.
            if news.is_some() || known.is_open && kind == Kind::Webhook && !is_silenced {
                let order = (news.is_none(), Reverse((truth.level(), truth.changed_ms)));
                chosen.push(((order, object_id), truth, known, news));
            } else if known.is_open && !(is_silenced && truth.level() == Level::Normal) {
                notice.others_open += 1;
            }
        }
        chosen.sort_unstable_by_key(|(order, ..)| *order);
        let (listed, covered) = match kind {
            Kind::Person => (LISTED, COVERED),
            Kind::Webhook | Kind::Alertmanager => (ALERTS, ALERTS),
        };
        let is_alone = chosen.len() == 1;
        let left_out = chosen.split_off(covered.min(chosen.len()));
        notice.left_out = left_out.len();
        notice.others_open += left_out.iter().filter(|(.., news)| news.is_none()).count();
        for ((_, object_id), truth, known, news) in chosen {
            let routes = self.routes.recipients_of(object_id).remove(to)?;
            let case = Case::new(truth, known, to, &routes, self.timing);
            let (cover, mut item) = case.describe(news.unwrap_or(News::Repeat), now_ms);
            item.state.votes.retain(|_| is_alone);
            notice.covers.push(cover);
            notice.threads.extend(known.thread);
            notice.items.push(item);
        }
        notice.items.truncate(listed);
        notice.threads = notice.threads.into_iter().sorted().dedup().collect();
        Some(notice)
    }

    /// Takes the outcome of the notice that was written at `at_ms`.
    pub(crate) fn answered(&mut self, to: &Address, at_ms: i64, delivery: Delivery, now_ms: i64) {
        if let Some(recipient) = self.recipients.get_mut(to)
            && let Some(delivery) = recipient.answered(at_ms, delivery, &self.timing.of(to), now_ms)
        {
            self.learn(to, delivery);
        }
    }

    /// Ends the attempts to send the present notice, and records what the recipient knows after `delivery`.
    fn learn(&mut self, to: &Address, delivery: Delivery) {
        let Some(recipient) = self.recipients.get_mut(to) else {
            return;
        };
        let notice = recipient.sent.sending.take().unwrap_or_default();
        recipient.wake_ms = i64::MIN;
        self.changed_recipients.insert(to.clone());
        let mut alerts = notice.items.into_iter().map(|item| item.alert);
        for cover in (notice.covers.into_iter()).filter(|_| delivery != Delivery::Retry) {
            let alert = alerts.next().flatten();
            let Some(object) = self.objects.get_mut(&cover.object_id) else {
                continue;
            };
            let Some((_, known)) = object.told.iter_mut().find(|(address, _)| address == to) else {
                continue;
            };
            // Another incident of the object can have begun since the notice was written.
            let started_ms = object.truth.started_ms;
            let is_past = cover.started_ms.unwrap_or(started_ms.min(notice.at_ms)) != started_ms;
            if delivery.is_final() {
                let is_untold = |earlier: &Earlier| is_past && (cover.is_open || earlier.count > 1);
                let end_sent_ms = known.end_sent_ms.or(Some(notice.at_ms));
                *known = Known {
                    verdict: Some(cover.verdict).filter(|_| !is_past),
                    is_open: cover.is_open,
                    is_owed: is_past,
                    thread: known.thread.or(Some(notice.at_ms)),
                    sent_ms: notice.at_ms,
                    end_sent_ms: end_sent_ms.filter(|_| !cover.is_open),
                    earlier: known.earlier.take().filter(is_untold),
                    alert: alert.filter(|_| cover.is_open || !is_past),
                };
            } else {
                (known.verdict, known.is_owed) = (None, true);
                known.is_open |= cover.is_open;
                known.alert = known.alert.take().or(alert);
            }
            self.compare(&cover.object_id);
        }
    }

    /// Forgets the objects without an open incident about which no recipient needs another notice.
    fn forget_ended(&mut self, now_ms: i64) {
        let sending = self.recipients.values().flat_map(|r| &r.sent.sending);
        let sending = sending.flat_map(|notice| &notice.covers);
        let sending: HashSet<&String> = sending.map(|cover| &cover.object_id).collect();
        let ended = self.objects.iter().filter(|(object_id, object)| {
            !object.truth.is_open(now_ms)
                && !self.is_missed(object_id)
                && !sending.contains(object_id)
                && object.told.iter().all(|(_, known)| !known.is_open)
        });
        for object_id in ended.map(|(object_id, _)| object_id.clone()).collect_vec() {
            self.forget(&object_id);
        }
    }

    fn forget(&mut self, object_id: &str) {
        if self.objects.remove(object_id).is_some() {
            self.changed_objects.insert(object_id.to_owned());
            for recipient in self.recipients.values_mut() {
                recipient.missing.remove(object_id);
            }
        }
    }

    fn is_missed(&self, object_id: &str) -> bool {
        (self.recipients.values()).any(|recipient| recipient.missing.contains_key(object_id))
    }

    /// Replaces times after `now_ms` by `now_ms`, because notices would wait for them.
    fn limit_times(&mut self, now_ms: i64) {
        let mut times = vec![&mut self.forget_ms];
        for recipient in self.recipients.values_mut() {
            let (sent, attempts) = (&mut recipient.sent, &mut recipient.attempts);
            times.extend([&mut attempts.retry_ms, &mut attempts.news_ms]);
            times.extend(sent.lately_ms.iter_mut().chain(&mut sent.reminded_ms));
            (recipient.wake_ms, recipient.due_since_ms) = (i64::MIN, None);
        }
        for Object { truth, told } in self.objects.values_mut().map(AsMut::as_mut) {
            times.extend([&mut truth.started_ms, &mut truth.changed_ms]);
            times.extend(truth.ended_ms.iter_mut().chain([&mut truth.unattended_ms]));
            times.extend(told.iter_mut().map(|(_, known)| &mut known.sent_ms));
        }
        times.retain(|ms| **ms > now_ms);
        if !times.is_empty() {
            times.into_iter().for_each(|ms| *ms = now_ms);
            self.set_routes(self.routes.clone());
        }
    }

    /// Has a row changed since the last call of [`Self::changes`]?
    pub(crate) fn has_changed(&self) -> bool {
        !self.changed_objects.is_empty() || !self.changed_recipients.is_empty()
    }

    /// The rows that have changed since the last call. Each is copied only when it is taken.
    pub(crate) fn changes(&mut self) -> impl Iterator<Item = Row> {
        let objects = std::mem::take(&mut self.changed_objects).into_iter();
        let recipients = std::mem::take(&mut self.changed_recipients).into_iter();
        let object = |id: String| Row::Object(id.clone(), self.objects.get(&id).cloned());
        let recipient =
            |to: Address| Row::Recipient(to.clone(), self.recipients[&to].sent.clone().into());
        objects.map(object).chain(recipients.map(recipient))
    }

    /// The recipients that lack news about an object: what each lacks, and why it is not told at `now_ms`.
    pub(crate) fn explain(
        &self,
        object_id: &str,
        now_ms: i64,
    ) -> impl Iterator<Item = (&Receiver, News, impl FnOnce() -> Option<Wait>)> {
        self.recipients.iter().filter_map(move |(to, recipient)| {
            let missing = recipient.missing.get(object_id).filter(|m| m.is_news())?;
            // This looks at all objects of the recipient, so it is computed only if the caller asks.
            let wait = move || match missing.due {
                Err(wait) => Some(wait),
                Ok(due_ms) if now_ms < due_ms => Some(Wait::TooEarly),
                Ok(_) => Some(recipient.wait(&self.timing.of(to), now_ms)?.0),
            };
            Some((self.routes.receiver(to)?, missing.news, wait))
        })
    }

    /// For each recipient and change that it should know at `now_ms`, the time of the change in ms since 1970.
    pub(crate) fn backlog(&self, now_ms: i64) -> impl Iterator<Item = i64> {
        let all = self.recipients.values().flat_map(|r| &r.missing);
        let due = all.filter(move |(_, missing)| missing.is_news() && missing.is_due(now_ms));
        due.filter_map(|(object_id, _)| Some(self.objects.get(object_id)?.truth.changed_ms))
    }

    /// The number of objects that are remembered.
    pub(crate) fn objects(&self) -> usize {
        self.objects.len()
    }
}

#[cfg(test)]
pub(crate) mod tests;
