//! Decides which recipient is notified of what, and when.
//!
//! This module is pure: states, outcomes and the time come in, notices and changed journal rows go out.
//!
//! | module | question |
//! |---|---|
//! | [`agents`] | Which expected agent is silent or disagrees? |
//! | [`catch_up`] | Which objects are deferred, because the state service replays a backlog? |
//! | [`reconcile`] | Where does the journal differ from the present alarms, and which state is right? |
//! | [`subject`] | Is an incident about an object, an agent, an outage or a warning? |
//! | [`objects`] | Which objects need attention soon? |
//! | [`quiet`] | Until when can no notice become due? |
//! | [`incident`] | What is the latest state of an object, and its incident? |
//! | [`pending`] | What was a recipient last sent about the object, and which update does it still need? |
//! | [`pager`] | Which event does a pager need about the object? |
//! | [`recipient`] | When does the recipient get its next notice? |
//! | [`notice`] | What does the notice say? |
//! | [`related`] | Which incidents of other applications does it name? |
//! | [`reach`] | Which alarm has reached no recipient? |
//! | [`conditions`] | Which outages and warnings are there, and what are their levels, delays and words? |
//! | [`outage`] | When can alarms not get through, and who is told so? |
//! | [`warning`] | When may something have been lost, although alarms get through? |
//!
//! The journal stores the incidents and, like Alertmanager's notification log, what each recipient was last sent. The
//! pending updates are not stored, but computed from these two.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use common::{
    http::notices::UnroutedAlarms,
    schema::{ObjectState, urls::has_secrets},
};
use itertools::Itertools as _;
use serde::{Deserialize, Serialize};

pub(crate) mod agents;
mod catch_up;
pub(crate) mod conditions;
pub(crate) mod incident;
pub(crate) mod notice;
mod objects;
pub(crate) mod outage;
mod pager;
pub(crate) mod pending;
mod quiet;
mod reach;
pub(crate) mod recipient;
pub(crate) mod reconcile;
pub(crate) mod related;
pub(crate) mod resend;
pub(crate) mod subject;
pub(crate) mod warning;

use incident::{TrackedIncident, normal_state, worst};
use notice::{AlertIdentity, MAX_REJECTIONS, Notice};
use objects::Objects;
use pending::{Delay, MissedIncidents, NotificationLogEntry, NotifyReason, Pending, RecipientCase};
use recipient::{Delivery, Recipient};
use reconcile::Reconciliation;
use subject::Subject;

use crate::routing::{
    Address, DELETED, Level, RouteTarget,
    contact::{ContactPoint, RecipientKind},
    routes::Routes,
};

/// While nothing changes, the time between two scans for notices that are due. Each scan visits the objects that are awake.
const SCAN_INTERVAL_MS: i64 = 200;
/// Maximum number of ids in [`UnroutedAlarms`].
const MAX_UNROUTED_IDS: usize = 100;

/// Times between notices, in ms.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Timing {
    /// How long a notice waits after the latest new alarm, so that alarms that begin together are grouped.
    pub group_wait_ms: i64,
    /// Minimum time between a recipient's last notice and one with only downgrades and resolutions.
    pub group_interval_ms: i64,
    /// How long an object must be normal before its incident is over; `None` if the state service decides.
    pub keep_firing_ms: Option<i64>,
    /// Time between reminders of incidents that are not acknowledged; 0 for no reminders.
    pub repeat_ms: i64,
    /// First and longest pause after a notice that was not accepted.
    pub retry_ms: (i64, i64),
    /// Maximum backoff while each attempt has an unknown outcome. It is long, because the recipient may be receiving
    /// every copy.
    pub unknown_pause_ms: i64,
}

impl Timing {
    /// The pause after a failure that follows `earlier` failures in a row, without its upper limit.
    fn backoff_ms(self, earlier: u32) -> i64 {
        self.retry_ms.0.saturating_mul(1 << earlier.min(30))
    }

    /// The times for a kind of recipient. An Alertmanager groups and reminds by itself, so it gets all that is due at once.
    fn of(self, kind: RecipientKind) -> Self {
        match kind {
            RecipientKind::Alertmanager => Self {
                keep_firing_ms: self.keep_firing_ms,
                retry_ms: self.retry_ms,
                ..Self::default()
            },
            _ => self,
        }
    }
}

/// An object about which a recipient must be told, or whose incident is open.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TrackedObject {
    /// The latest state and the incident.
    #[serde(flatten)]
    pub tracked: TrackedIncident,
    /// What each recipient was last sent about the object. There are few recipients, so a list needs less memory than a
    /// map.
    pub told: Vec<(Address, NotificationLogEntry)>,
}

impl TrackedObject {
    /// Takes the next state.
    fn update(&mut self, state: ObjectState, routes: &Routes, timing: &Timing, now_ms: i64) {
        // If a notice was due before this state, it must still be sent, even if this state ends the alarm. Compare with
        // the state's time and not with the clock, because after an outage of the notifier many states arrive at once.
        self.owe_what_is_due(state.since_ms.min(now_ms));
        if !self.tracked.is_replaced_by(&state, timing, now_ms) {
            let replay = self.find_fast_replay(&state, timing, now_ms);
            self.tracked.update(state, timing, now_ms);
            return self.tracked.take_real_times(replay);
        }
        // A new incident begins. Keep only the recipients that still need the resolution of the old one, and remember
        // that incident for their next notice.
        let old = std::mem::replace(
            &mut self.tracked,
            TrackedIncident::new(state, timing, now_ms),
        );
        self.told.retain(|(to, known)| {
            known.awaits_resolution() || routes.kind(to) == RecipientKind::Pager
        });
        self.keep_routes_of(&old, routes);
        for (to, known) in &mut self.told {
            if routes.kind(to) == RecipientKind::Pager {
                known.supersede();
                continue;
            } else if old.last_alarm.is_none() {
                continue;
            }
            let earlier = known.earlier.take();
            known.verdict = None;
            known.earlier = Some(MissedIncidents {
                count: earlier.as_ref().map_or(0, |e| e.count).saturating_add(1),
                from_ms: earlier.as_ref().map_or(old.started_ms, |e| e.from_ms),
                until_ms: old.ended_ms().unwrap_or(self.tracked.started_ms),
                evidence: worst(earlier.and_then(|e| e.evidence), old.evidence.as_ref()),
            });
        }
    }

    /// Keeps the routes that have selected the `old` incident by its fields, if one of their recipients still waits for its end.
    /// A pager gets that end without a route.
    fn keep_routes_of(&mut self, old: &TrackedIncident, routes: &Routes) {
        let id = &old.state.object_id;
        let without_fields = routes.recipients_of(RouteTarget::Object(id, &[]));
        for fields in &old.matched_fields {
            let selected =
                routes.recipients_of(RouteTarget::Object(id, std::slice::from_ref(fields)));
            let mut waiting = self.told.iter().map(|(to, _)| to);
            if waiting.any(|to| {
                selected.contains_key(to)
                    && !without_fields.contains_key(to)
                    && routes.kind(to) != RecipientKind::Pager
            }) {
                self.tracked.matched_fields.push(fields.clone());
            }
        }
    }

    /// Marks the changes that are due at `at_ms` as owed. Returns `true` if that is new for some recipient.
    fn owe_what_is_due(&mut self, at_ms: i64) -> bool {
        let mut has_new_debt = false;
        for (_, known) in &mut self.told {
            if known
                .pending
                .is_some_and(|m| m.is_transition() && m.is_due(at_ms))
            {
                has_new_debt |= !known.awaits_resolution();
                known.is_owed = true;
            }
        }
        has_new_debt
    }

    /// Computes the pending update of each recipient. Must follow each change of the object or of the routes.
    fn compare(&mut self, routes: &Routes, timing: Timing) {
        let tracked = &mut self.tracked;
        tracked.is_replayed =
            tracked.deferral.is_some() || tracked.is_replayed && tracked.level() != Level::Alarm;
        tracked.match_fields(routes);
        let tracked = &self.tracked;
        let mut told: HashMap<Address, NotificationLogEntry> = self.told.drain(..).collect();
        let mut concerned = routes.recipients_of(tracked.target());
        // A pager whose routes no longer match the object still gets the end of its alert.
        for (to, known) in &mut told {
            if routes.kind(to) == RecipientKind::Pager && !concerned.contains_key(to) {
                known.supersede();
                concerned.insert(to.clone(), Vec::new());
            }
        }
        self.told.reserve_exact(concerned.len());
        for (to, own_routes) in concerned {
            let mut known = told.remove(&to).unwrap_or_default();
            let kind = routes.kind(&to);
            // If an operator silences or acknowledges an incident before a recipient's first notice, that notice is
            // cancelled instead of being sent later.
            let is_acknowledged =
                tracked.is_attended() && own_routes.iter().all(|route| route.after_ms > 0);
            let is_prevented =
                !known.is_open && (is_acknowledged || tracked.state.silence.is_some());
            let is_told = known.is_open && known.verdict.as_ref() == Some(&tracked.state.verdict);
            known.is_owed &= !is_prevented && !is_told;
            // People are not told that a warning has ended.
            if tracked.subject.warning().is_some()
                && tracked.level() == Level::Normal
                && kind.is_for_people()
            {
                known = NotificationLogEntry::default();
            }
            if tracked.level() == Level::Alarm && !known.is_open {
                known.verdict = None;
                known.end_sent_ms = None;
            }
            if kind == RecipientKind::Pager && !known.is_open {
                // A pager is not told of an alarm that has ended before it could be reached.
                known.is_owed &= tracked.may_be_alarm();
                known.alert = None;
            }
            if kind != RecipientKind::Person && known.is_open && known.alert.is_none() {
                let verdict = tracked
                    .last_alarm
                    .as_ref()
                    .unwrap_or(&tracked.state.verdict);
                known.alert = Some(AlertIdentity::of(verdict));
            }
            known.pending =
                RecipientCase::new(tracked, &known, kind, &own_routes, timing).pending();
            if !known.awaits_resolution()
                && agents::is_covered_by_outage(&tracked.subject, &to, routes)
                && let Some(pending) = &mut known.pending
            {
                pending.due = Err(Delay::PartOfOutage);
            }
            self.told.push((to, known));
        }
    }

    /// Holds the notices back, or releases them. The journal does not store this.
    fn set_unconfirmed(&mut self, is_unconfirmed: bool, routes: &Routes, timing: Timing) {
        if std::mem::replace(&mut self.tracked.is_unconfirmed, is_unconfirmed) != is_unconfirmed {
            self.compare(routes, timing);
        }
    }

    fn is_unrouted(&self) -> bool {
        self.tracked.level() == Level::Alarm && self.is_settled()
    }

    /// Is no recipient waiting for an update or a resolution?
    fn is_settled(&self) -> bool {
        self.told
            .iter()
            .all(|(_, known)| !known.is_open && known.pending.is_none())
    }
}

/// A row of the journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum JournalRow {
    /// An object by its id; `None` deletes the row.
    Object(String, Option<Box<TrackedObject>>),
    /// A recipient by its address.
    Recipient(Address, Box<Recipient>),
}

/// For each recipient: its objects, each with what the recipient was last sent.
type ByRecipient<'o> = BTreeMap<&'o Address, Vec<(&'o TrackedIncident, &'o NotificationLogEntry)>>;

fn by_recipient<'o>(
    objects: impl Iterator<Item = (&'o String, &'o TrackedObject)>,
) -> ByRecipient<'o> {
    let mut found = ByRecipient::new();
    for (_, object) in objects {
        for (to, known) in &object.told {
            found.entry(to).or_default().push((&object.tracked, known));
        }
    }
    found
}

fn updates_of(own: &[(&TrackedIncident, &NotificationLogEntry)]) -> Vec<Pending> {
    own.iter().filter_map(|(_, known)| known.pending).collect()
}

/// The tracked objects and the state of all recipients. The journal stores both.
#[derive(Debug, Default)]
pub(crate) struct NotificationPolicy {
    timing: Timing,
    routes: Routes,
    objects: Objects,
    recipients: BTreeMap<Address, Recipient>,
    changed_objects: BTreeSet<String>,
    changed_recipients: BTreeSet<Address>,
    /// The time of the last search for notices that are due, in ms since 1970.
    scanned_ms: Option<i64>,
    /// See [`quiet`].
    quiet_until_ms: i64,
    /// During a catch-up of the state service: when it counts as ended without further signs of it, in ms since 1970.
    catch_up_end_ms: Option<i64>,
    /// Has the state service ever said how far it is behind?
    service_reports_lag: bool,
    reconciliation: Reconciliation,
    missing_recipients: Vec<String>,
}

impl NotificationPolicy {
    /// Continues with the `rows` of the journal. A notice whose outcome is unknown is sent again.
    pub(crate) fn new(
        timing: Timing,
        routes: Routes,
        rows: impl IntoIterator<Item = JournalRow>,
    ) -> Self {
        let mut all = Self {
            timing,
            ..Self::default()
        };
        for row in rows {
            match row {
                JournalRow::Object(_, None) => {}
                JournalRow::Object(object_id, Some(mut object)) => {
                    object.tracked.upgrade();
                    all.objects.insert(object_id, object);
                }
                JournalRow::Recipient(to, stored) => {
                    drop(all.recipients.insert(to, stored.resumed()));
                }
            }
        }
        all.missing_recipients = all.set_routes(routes);
        all
    }

    /// Takes new routes. New recipients are told of the open incidents, and removed ones get no more notices.
    /// Returns the names of the removed ones.
    pub(crate) fn set_routes(&mut self, routes: Routes) -> Vec<String> {
        for to in routes.contacts() {
            self.recipients.entry(to.address.clone()).or_default().kind = to.kind;
        }
        for (to, recipient) in &mut self.recipients {
            if routes.contact(to).is_none() && recipient.sending.is_some() {
                recipient.reset();
                self.changed_recipients.insert(to.clone());
            }
        }
        for (object_id, object) in self.objects.wake_all() {
            object.compare(&routes, self.timing);
            self.changed_objects.insert(object_id.clone());
        }
        self.routes = routes;
        self.note_recipients()
    }

    /// Takes the next state of an object.
    pub(crate) fn state(&mut self, state: ObjectState, now_ms: i64) {
        if let Some(state) = self.as_news(state, now_ms) {
            self.track(Subject::Object, state, now_ms);
        }
    }

    /// Takes the next state of any subject.
    fn track(&mut self, subject: Subject, state: ObjectState, now_ms: i64) {
        let Some(object) = self.objects.get_mut(&state.object_id) else {
            return self.insert(subject, state, Vec::new(), now_ms);
        };
        self.changed_objects.insert(state.object_id.clone());
        // A notice that would have been due without the deferral is owed, so that the summary has its incident.
        object.set_unconfirmed(false, &self.routes, self.timing);
        let deferral = object.tracked.deferral.take();
        if deferral.is_some() {
            object.compare(&self.routes, self.timing);
        }
        object.update(state, &self.routes, &self.timing, now_ms);
        object.tracked.deferral = deferral;
        object.tracked.subject = subject;
        object.compare(&self.routes, self.timing);
    }

    /// Starts to track an object if it has an alarm or a recipient needs a notice. Most states are normal, and must not
    /// cause a write to the journal.
    fn insert(
        &mut self,
        subject: Subject,
        state: ObjectState,
        told: Vec<(Address, NotificationLogEntry)>,
        now_ms: i64,
    ) {
        let object_id = state.object_id.clone();
        let tracked = TrackedIncident {
            subject,
            ..TrackedIncident::new(state, &self.timing, now_ms)
        };
        let mut object = TrackedObject { tracked, told };
        object.compare(&self.routes, self.timing);
        if object.tracked.last_alarm.is_some() || !object.is_settled() {
            self.changed_objects.insert(object_id.clone());
            self.objects.insert(object_id, Box::new(object));
        }
    }

    /// Takes a state that was published before the first start. It matters only if it is an alarm. `was_told` is true
    /// if it is before the offset that the group has committed.
    pub(crate) fn past_state(&mut self, mut state: ObjectState, was_told: bool, now_ms: i64) {
        if Level::of(&state) != Level::Alarm {
            return self.objects.remove(&state.object_id);
        }
        let began_ms = state.incident.as_ref().map(|incident| incident.began_ms);
        state.verdict_since_ms = began_ms.or(state.verdict_since_ms);
        let mut told = Vec::new();
        for (to, routes) in self.routes.recipients_of(RouteTarget::Object(
            &state.object_id,
            state.fields.as_slice(),
        )) {
            // Without a journal, the first state of an object was mailed only if a route had `NEW -> ...`.
            let is_mailed = state.previous_verdict.is_some()
                || routes
                    .iter()
                    .any(|route| route.wants(None, &state.verdict, Level::Unknown));
            let known = NotificationLogEntry {
                verdict: is_mailed.then(|| state.verdict.clone()),
                is_open: true,
                sent_ms: now_ms,
                ..NotificationLogEntry::default()
            };
            if was_told {
                told.push((to, known));
            }
        }
        self.insert(Subject::Object, state, told, now_ms);
    }

    /// At the first start, call this before [`Self::state`] for each state after the committed offset. If
    /// `state` ends an unknown alarm, that alarm was mailed, and compaction has removed its record.
    pub(crate) fn past_beginning(&mut self, state: &ObjectState, now_ms: i64) {
        if self.objects.get(&state.object_id).is_none() {
            let mut alarm = state.clone();
            if let Some(previous) = alarm.previous_verdict.take() {
                alarm.verdict = previous;
                alarm.severity = None;
                alarm.incident = None;
                self.past_state(alarm, true, now_ms);
            }
        }
    }

    /// Takes the deletion of an object at the time `deleted_ms`, which ends its incident.
    pub(crate) fn deleted(&mut self, object_id: &str, deleted_ms: i64, now_ms: i64) {
        self.reconciliation.forget(object_id);
        if let Some(object) = self.objects.get_mut(object_id) {
            // An object whose id shows a secret has only moved to a new id, where its alarm continues. Pagers and webhooks
            // need the end of their alert, but people would take it for an all-clear.
            if has_secrets(object_id) && object.tracked.level() == Level::Alarm {
                object
                    .told
                    .retain(|(to, _)| !self.routes.kind(to).is_for_people());
            }
            let scenario = &object.tracked.state.scenario;
            let mut state = normal_state(object_id, scenario, DELETED, deleted_ms);
            state.unit.clone_from(&object.tracked.state.unit);
            state.fields.clone_from(&object.tracked.state.fields);
            self.track(Subject::Object, state, now_ms);
        }
    }

    /// The notices to be sent at `now_ms`. Call [`Self::answered`] with the outcome of each. `complete` can add to a new
    /// notice before it is stored, unless it is one of the many for an Alertmanager.
    pub(crate) fn due(
        &mut self,
        now_ms: i64,
        complete: impl FnMut(&Address, &mut Notice),
    ) -> Vec<(Arc<ContactPoint>, Notice)> {
        match self.scanned_ms.map(|scanned_ms| now_ms - scanned_ms) {
            // Stored times can be in the future if the clock was set back, or another machine has written the journal.
            None | Some(..0) => {
                self.limit_times(now_ms);
                self.resume_catch_up(now_ms);
            }
            Some(0..SCAN_INTERVAL_MS) if !self.has_changed() => return Vec::new(),
            Some(_) if self.quiet_since_ms(now_ms).is_some() => return Vec::new(),
            Some(_) => {}
        }
        self.scanned_ms = Some(now_ms);
        let was_touched = self.objects.take_touched();
        if self.objects.is_rest_over(now_ms) {
            self.objects.wake_all();
        }
        self.end_deferrals(now_ms);
        self.release_unconfirmed(now_ms);
        self.end_expired_silences(now_ms);
        self.forget_ended(now_ms);
        self.give_up_outdated(now_ms);
        self.write_notices(now_ms, complete);
        self.rest(now_ms);
        self.note_quiet(was_touched, now_ms);
        let attempts = self.recipients.iter_mut().filter_map(|(to, recipient)| {
            let notice = recipient.attempt(now_ms)?;
            let to = self.routes.contact(to)?;
            Some((Arc::clone(to), notice.with_secrets_of(to)))
        });
        attempts.collect()
    }

    fn give_up_outdated(&mut self, now_ms: i64) {
        let outdated = self
            .recipients
            .iter_mut()
            .filter_map(|(to, recipient)| Some((to.clone(), recipient.give_up(now_ms)?)));
        for (to, notice) in outdated.collect_vec() {
            self.learn(&to, &notice, Delivery::Unknown, now_ms);
        }
    }

    /// Writes a new notice for each recipient whose time has come.
    fn write_notices(&mut self, now_ms: i64, mut complete: impl FnMut(&Address, &mut Notice)) {
        let mut awake = by_recipient(self.objects.awake_at(now_ms));
        // Resting objects cause no notice, but a notice counts them, and may remind of them.
        let mut resting = None;
        for (to, recipient) in &mut self.recipients {
            let timing = self.timing.of(recipient.kind);
            let mut own = awake.remove(to).unwrap_or_default();
            if !recipient.needs_notice(&updates_of(&own), timing, now_ms) {
                continue;
            }
            let resting = resting.get_or_insert_with(|| by_recipient(self.objects.resting()));
            own.extend(resting.remove(to).into_iter().flatten());
            let content = recipient.select_content(&updates_of(&own), timing, now_ms);
            let mut notice = Notice::write(to, own, content, &self.routes, timing, now_ms);
            if recipient.kind != RecipientKind::Alertmanager {
                complete(to, &mut notice);
            }
            recipient.sending = Some(notice);
            self.changed_recipients.insert(to.clone());
        }
    }

    fn rest(&mut self, now_ms: i64) {
        let wake_ms = |object: &TrackedObject| object.wake_ms(&self.recipients, self.timing);
        self.objects.rest(wake_ms, now_ms);
    }

    /// Takes the outcome of the notice that was written at `at_ms`.
    pub(crate) fn answered(&mut self, to: &Address, at_ms: i64, delivery: Delivery, now_ms: i64) {
        if let Some(recipient) = self.recipients.get_mut(to)
            && let Some((notice, end)) = recipient.answered(at_ms, delivery, &self.timing, now_ms)
        {
            self.learn(to, &notice, end, now_ms);
        }
    }

    /// Sends nothing to a recipient before `until_ms`, as its server has asked. Call this after [`Self::answered`].
    pub(crate) fn pause(&mut self, to: &Address, until_ms: i64) {
        if let Some(recipient) = self.recipients.get_mut(to) {
            recipient.pause(until_ms);
        }
    }

    /// Counts a message of another application towards the rate limit of its recipient.
    pub(crate) fn sent_elsewhere(&mut self, to: &Address, at_ms: i64) {
        if let Some(recipient) = self.recipients.get_mut(to) {
            recipient.sent_elsewhere(at_ms);
        }
    }

    /// Updates the notification log after the attempts to send `notice` have ended with `delivery`.
    fn learn(&mut self, to: &Address, notice: &Notice, delivery: Delivery, now_ms: i64) {
        self.changed_recipients.insert(to.clone());
        if delivery == Delivery::Retry {
            return;
        }
        let is_pager = self.routes.kind(to) == RecipientKind::Pager;
        for (at, cover) in notice.covers.iter().enumerate() {
            let Some(object) = self.objects.get_mut(&cover.object_id) else {
                continue;
            };
            let Some((_, known)) = object.told.iter_mut().find(|(address, _)| address == to) else {
                continue;
            };
            // Another incident of the object can have begun since the notice was written.
            let started_ms = object.tracked.started_ms;
            let is_past = cover.started_ms.unwrap_or(started_ms.min(notice.at_ms)) != started_ms;
            let rejections = std::mem::take(&mut known.rejections);
            known.retry_ms = 0;
            let is_tried_again = cover.is_open || is_pager || rejections + 1 < MAX_REJECTIONS;
            let is_certain = delivery != Delivery::Unknown;
            let has_alarm = known.is_open && known.verdict.is_some() && !known.is_refused;
            match notice.items.get(at) {
                _ if delivery == Delivery::Rejected && is_tried_again => {
                    let pause_ms = self.timing.backoff_ms(rejections);
                    known.retry_ms = now_ms.saturating_add(pause_ms.min(self.timing.retry_ms.1));
                    known.rejections = rejections + 1;
                    known.is_owed |= !is_pager && known.pending.is_some_and(|m| m.is_transition());
                }
                Some(item) if is_pager => {
                    known.learn_event((cover, item), notice.at_ms, is_past, is_certain);
                }
                item => known.learn((cover, item), notice.at_ms, is_past, is_certain),
            }
            known.is_refused = delivery == Delivery::Refused && known.is_open && !has_alarm;
            object.compare(&self.routes, self.timing);
            self.changed_objects.insert(cover.object_id.clone());
        }
    }

    /// Ends the silences whose end the state service has not published in time, for example because it is down.
    fn end_expired_silences(&mut self, now_ms: i64) {
        for (object_id, object) in self.objects.awake_mut() {
            if object.tracked.end_expired_silence(now_ms) {
                object.compare(&self.routes, self.timing);
                self.changed_objects.insert(object_id.clone());
            }
        }
    }

    /// Forgets the objects without an open incident about which no recipient needs another notice.
    fn forget_ended(&mut self, now_ms: i64) {
        let ended = self.objects.awake_mut().extract_if(|_, object| {
            object.is_settled()
                && object.tracked.deferral.is_none()
                && !object.tracked.is_open(&self.timing, now_ms)
                && object
                    .told
                    .iter()
                    .all(|(to, _)| self.recipients[to].sending.is_none())
        });
        self.changed_objects.extend(ended.map(|(id, _)| id));
    }

    /// Clamps stored times to `now_ms`. A time in the future would delay notices until the clock reaches it.
    fn limit_times(&mut self, now_ms: i64) {
        let recipients = self.recipients.values_mut();
        let mut times = recipients.flat_map(Recipient::times).collect_vec();
        let objects = self.objects.wake_all().values_mut();
        for TrackedObject { tracked, told } in objects.map(AsMut::as_mut) {
            times.extend([&mut tracked.started_ms, &mut tracked.changed_ms]);
            times.push(&mut tracked.unattended_ms);
            times.extend(
                tracked
                    .deferral
                    .as_mut()
                    .map(|deferral| &mut deferral.since_ms),
            );
            for (_, known) in told {
                times.extend([&mut known.sent_ms, &mut known.retry_ms]);
            }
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
    pub(crate) fn changes(&mut self) -> impl Iterator<Item = JournalRow> {
        let objects = std::mem::take(&mut self.changed_objects).into_iter();
        let recipients = std::mem::take(&mut self.changed_recipients).into_iter();
        objects
            .map(|id| JournalRow::Object(id.clone(), self.objects.get(&id).cloned().map(Box::new)))
            .chain(
                recipients.map(|to| {
                    JournalRow::Recipient(to.clone(), self.recipients[&to].clone().into())
                }),
            )
    }

    /// The recipients with a pending change of an object: the reason for each, and why it is not sent at `now_ms`.
    pub(crate) fn explain(
        &self,
        object_id: &str,
        now_ms: i64,
    ) -> impl Iterator<Item = (&ContactPoint, NotifyReason, impl FnOnce() -> Option<Delay>)> {
        let told = self.objects.get(object_id).into_iter();
        told.flat_map(|o| &o.told).filter_map(move |(to, known)| {
            let pending = known.pending.filter(Pending::is_change)?;

            Some((&**self.routes.contact(to)?, pending.reason, move || {
                self.delay_of(to, pending, now_ms)
            }))
        })
    }

    /// Why a pending notification is not sent yet. This looks at many objects, so [`Self::explain`] leaves it to its caller.
    fn delay_of(&self, to: &Address, pending: Pending, now_ms: i64) -> Option<Delay> {
        match pending.due {
            Err(wait) => Some(wait),
            Ok(due_ms) if now_ms < due_ms => Some(Delay::TooEarly),
            Ok(_) => {
                let own = by_recipient(self.objects.awake_at(now_ms)).remove(to)?;
                let recipient = &self.recipients[to];
                recipient.wait(&updates_of(&own), self.timing.of(recipient.kind), now_ms)
            }
        }
    }

    /// Does the object have an alarm of which no recipient was told or will be told?
    pub(crate) fn is_unrouted(&self, object_id: &str) -> bool {
        let object = self.objects.get(object_id);
        object.is_some_and(TrackedObject::is_unrouted)
    }

    /// The objects that are [unrouted](Self::is_unrouted); `None` if there are none.
    pub(crate) fn unrouted(&self) -> Option<UnroutedAlarms> {
        let (count, objects) = self.objects.unrouted(MAX_UNROUTED_IDS);
        (count > 0).then_some(UnroutedAlarms { count, objects })
    }

    /// For each recipient and change that it should know at `now_ms`, the time of the change in ms since 1970.
    pub(crate) fn backlog(&self, now_ms: i64) -> impl Iterator<Item = i64> {
        self.objects.awake_at(now_ms).flat_map(move |(_, object)| {
            let updates = object.told.iter().filter_map(|(_, known)| known.pending);
            let due = updates
                .filter(Pending::is_change)
                .filter(move |m| m.is_due(now_ms) || m.was_rejected && m.due.is_ok());
            // The end of a silence or an acknowledgement is a change too.
            due.map(|_| object.tracked.changed_ms.max(object.tracked.unattended_ms))
        })
    }

    /// The number of objects that are remembered.
    pub(crate) fn objects(&self) -> usize {
        self.objects.len()
    }
}

#[cfg(test)]
pub(crate) mod tests;
