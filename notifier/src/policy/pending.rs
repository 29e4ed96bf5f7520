//! Compares what a recipient was last sent about an object with its latest state. [`RecipientCase::pending`] has the
//! rules.

use common::schema::{Evidence, Severity, UNDETERMINED, incident::CALM_FOR_MS};
use serde::{Deserialize, Serialize};

use super::{
    Timing,
    incident::TrackedIncident,
    notice::{AlertIdentity, NoticeEntry, NoticeItem, is_zero},
};
use crate::routing::{Level, contact::RecipientKind, routes::Route};

/// Time between two repeats of an alert for an Alertmanager, which forgets its alerts when it restarts. This is the
/// default of `--rules.alert.resend-delay` in Prometheus.
const RESEND_DELAY_MS: i64 = 60_000;
/// How long the end of an alert is repeated. This is `resolvedRetention` in Prometheus.
const RESOLVED_RETENTION_MS: i64 = 15 * 60_000;
/// A downgrade is delayed by half of the incident's age, because old incidents tend to flap. This caps the delay, as a
/// multiple of `--keep-firing-for`.
const MAX_DOWNGRADE_FACTOR: i64 = 5;
/// The first notice about new findings waits until this long after the last notice, in ms. The wait doubles with each further one.
const FIRST_FINDING_WAIT_MS: i64 = 60_000;
/// The longest such wait, in ms.
const MAX_FINDING_WAIT_MS: i64 = 3_600_000;
/// The verdict shown in a resolution if the incident ends because no agent reports, so that there is no normal verdict.
pub(super) const OVER: &str = "OVER";

/// What one recipient was last sent about one incident. Times are in ms since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NotificationLogEntry {
    /// The verdict that the recipient was told last; `None` if it was told none, or if that is not certain.
    pub verdict: Option<String>,
    /// Was the recipient notified of the incident, or possibly so, and not yet of its resolution?
    pub is_open: bool,
    /// Has the recipient refused each notice about the open incident for good?
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_refused: bool,
    /// Has a notice become due without being delivered? It must then be sent even if the alarm ends first.
    pub is_owed: bool,
    /// When the first notice was written. Later mails are replies to that one.
    pub thread: Option<i64>,
    /// When the last notice was written.
    pub sent_ms: i64,
    /// When the first notice about the end was written.
    pub end_sent_ms: Option<i64>,
    /// Earlier incidents of the object whose end the recipient was not told of.
    pub earlier: Option<MissedIncidents>,
    /// For a webhook or an Alertmanager, the alert that it has.
    pub alert: Option<AlertIdentity>,
    /// Has a pager accepted the acknowledgement of `alert`?
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_acknowledged: bool,
    /// Earlier alerts of the object that may still be open at a pager.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub superseded: Vec<AlertIdentity>,
    /// The [`kind_count`](common::schema::IncidentDetails::kind_count) that the recipient knows.
    #[serde(skip_serializing_if = "is_zero")]
    pub kind_count: i64,
    /// How many notices with the present verdict were about new findings.
    #[serde(skip_serializing_if = "is_zero")]
    pub finding_notices: i64,
    /// How many notices about the object were [rejected](super::recipient::Delivery::Rejected) in a row.
    #[serde(skip)]
    pub rejections: u32,
    /// After a rejection, the object is left out of notices until this time, so that it cannot block other objects.
    #[serde(skip)]
    pub retry_ms: i64,
    /// The update that the recipient needs next. It is computed, and not stored.
    #[serde(skip)]
    pub pending: Option<Pending>,
}

impl NotificationLogEntry {
    /// Must the recipient be notified when the incident is resolved?
    pub(super) fn awaits_resolution(&self) -> bool {
        self.is_open || self.is_owed
    }

    /// Takes what a notice of `at_ms` has said about the object. The recipient has the notice, or may have it unless
    /// `is_certain`. If `is_past`, another incident has begun since then.
    pub(super) fn learn(
        &mut self,
        (cover, item): (&NoticeEntry, Option<&NoticeItem>),
        at_ms: i64,
        is_past: bool,
        is_certain: bool,
    ) {
        let alert = item.and_then(|item| item.alert.clone());
        if !is_certain {
            self.verdict = None;
            self.is_owed = true;
            self.is_open |= cover.is_open;
            self.alert = self.alert.take().or(alert);
            return;
        }
        // The item can have findings that the state service has added since.
        let kind_count = item
            .map_or(0, |item| item.summary.kind_count)
            .max(cover.kind_count);
        self.finding_notices = match self.verdict.as_ref() == Some(&cover.verdict) {
            true => self.finding_notices + i64::from(kind_count > self.kind_count),
            false => 0,
        };
        self.kind_count = kind_count;
        self.verdict = (!is_past).then(|| cover.verdict.clone());
        self.is_open = cover.is_open;
        self.is_owed = is_past;
        self.thread.get_or_insert(at_ms);
        self.sent_ms = at_ms;
        self.end_sent_ms = self.end_sent_ms.or(Some(at_ms)).filter(|_| !cover.is_open);
        self.earlier = self
            .earlier
            .take()
            .filter(|earlier| is_past && (cover.is_open || earlier.count > 1));
        self.alert = alert.filter(|_| cover.is_open || !is_past);
    }
}

/// Incidents that were over before a recipient could be told of their end, for example because its server was down.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MissedIncidents {
    /// The number of incidents.
    pub count: u32,
    /// When the first one began, in ms since 1970.
    pub from_ms: i64,
    /// When the last one ended, in ms since 1970.
    pub until_ms: i64,
    /// What the agents measured during the incident with the highest rate.
    pub evidence: Option<Evidence>,
}

/// Why a recipient needs a notice about an object. A pager gets its events in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NotifyReason {
    /// An alarm has begun or become more severe, or its acknowledgement or silence has ended.
    Firing,
    /// A pager still has an earlier alert of the object.
    Superseded,
    /// A pager does not know yet that an operator has acknowledged the incident.
    Acknowledged,
    /// An alarm has paused before the recipient was notified of it. It is added to the recipient's next notice. If
    /// there is none, it is sent as a resolution.
    Paused,
    /// The alarm is less serious, or its agents are silent.
    Downgrade,
    /// The alarm has got a new kind of finding.
    NewFindings,
    /// The incident is resolved.
    Resolved,
    /// The incident is still open, and no operator has acknowledged it.
    Reminder,
    /// An Alertmanager or a pager needs its alert again.
    Repeat,
}

/// Why a pending update is not sent now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delay {
    /// An operator has silenced the object.
    Silenced,
    /// An operator has acknowledged the incident, so routes with `after` do not report it.
    Acknowledged,
    /// The state service is catching up, so the state may be outdated.
    CatchingUp,
    /// It is not confirmed yet that the state is the present one.
    Unconfirmed,
    /// The recipient learns of the silent agent from the message about an outage.
    PartOfOutage,
    /// The notice is not due yet, or waits for more alarms to group with.
    TooEarly,
    /// The recipient has just had a notice, and this update can wait for `--group-interval`.
    RateLimited,
    /// Another notice is being sent, or waits for its next attempt.
    InFlight,
}

/// The reason for an update, and when it is due in ms since 1970 or why it is held back.
pub(super) type Update = (NotifyReason, Result<i64, Delay>);

/// An update about an object that a recipient has not received yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Pending {
    /// Why the update is needed.
    pub reason: NotifyReason,
    /// When the notice is due in ms since 1970, or what holds it back.
    pub due: Result<i64, Delay>,
    /// Until this time in ms since 1970, the notice waits for other alarms, because this one may be the first of many.
    pub fresh_until_ms: i64,
    /// Was the last notice about the object rejected? Other alarms then do not wait for this one.
    pub was_rejected: bool,
}

impl Pending {
    /// Is the notice due at `now_ms`?
    pub(crate) fn is_due(&self, now_ms: i64) -> bool {
        self.due.is_ok_and(|due_ms| due_ms <= now_ms)
    }

    /// Is this about the present alarm or its end, so that it must be delivered once it is due?
    pub(crate) fn is_transition(&self) -> bool {
        let reason = self.reason;
        self.is_change()
            && !matches!(
                reason,
                NotifyReason::Superseded | NotifyReason::Acknowledged
            )
    }

    /// Is this a change, and not a reminder or a repeat?
    pub(crate) fn is_change(&self) -> bool {
        !matches!(self.reason, NotifyReason::Reminder | NotifyReason::Repeat)
    }
}

/// One object, as it concerns one recipient.
pub(super) struct RecipientCase<'a> {
    pub(super) tracked: &'a TrackedIncident,
    pub(super) known: &'a NotificationLogEntry,
    /// The recipient's routes that match the object.
    pub(super) routes: &'a [&'a Route],
    pub(super) kind: RecipientKind,
    /// The times for this kind of recipient.
    pub(super) timing: Timing,
}

impl<'a> RecipientCase<'a> {
    pub(super) fn new(
        tracked: &'a TrackedIncident,
        known: &'a NotificationLogEntry,
        kind: RecipientKind,
        routes: &'a [&'a Route],
        timing: Timing,
    ) -> Self {
        Self {
            tracked,
            known,
            routes,
            kind,
            timing: timing.of(kind),
        }
    }

    /// The update that the recipient needs next, and when it is due. `None` if its routes ask for nothing more.
    pub(super) fn pending(&self) -> Option<Pending> {
        let tracked = self.tracked;
        let known = self.known;
        let reason = if self.is_firing() {
            self.firing().or_else(|| self.reminder())
        } else {
            self.end()
        };
        let (reason, due) = match (reason, self.repeat_ms()) {
            (usual, _) if self.kind == RecipientKind::Pager => self.next_event(usual)?,
            (Some((reason, Ok(due_ms))), Some(again_ms)) if due_ms <= again_ms => {
                (reason, Ok(due_ms))
            }
            // Repeats continue during a silence, because an Alertmanager resolves alerts that are not repeated.
            (_, Some(again_ms)) => (NotifyReason::Repeat, Ok(again_ms)),
            // A pager can be behind the webhook, so a silence does not hold back the end of an alert.
            (Some(end @ (NotifyReason::Resolved, _)), None)
                if self.kind == RecipientKind::Webhook && known.is_open =>
            {
                end
            }
            (reason, None) if tracked.state.silence.is_some() => (reason?.0, Err(Delay::Silenced)),
            (reason, None) => reason?,
        };
        let due = match tracked.deferral {
            Some(_) => Err(Delay::CatchingUp),
            None if tracked.is_unconfirmed => Err(Delay::Unconfirmed),
            None => due,
        };
        let fresh_ms = if known.is_owed {
            tracked.changed_ms
        } else {
            tracked.changed_ms.max(tracked.unattended_ms)
        };
        Some(Pending {
            reason,
            due: due.map(|due_ms| due_ms.max(known.retry_ms)),
            fresh_until_ms: self.grouped(fresh_ms),
            was_rejected: known.rejections > 0,
        })
    }

    /// Is the object firing for this recipient? Otherwise, its alarm is paused or resolved.
    pub(super) fn is_firing(&self) -> bool {
        let tracked = self.tracked;
        let known = self.known;
        if tracked.level() != Level::Unknown || tracked.lost_alarm().is_some() {
            return tracked.level() != Level::Normal;
        }
        // The object is undetermined, and no alarm goes on. If the recipient still needs the resolution of an incident,
        // that is sent first.
        let awaits_end = known.awaits_resolution()
            && known.verdict.as_deref() != Some(UNDETERMINED)
            && self.routes.iter().any(|route| self.follows(route));
        !awaits_end
            && self
                .routes
                .iter()
                .any(|route| self.asks(route, UNDETERMINED, Level::Unknown))
    }

    /// The notification of a firing object, unless the recipient already has it or no route asks for it.
    fn firing(&self) -> Option<Update> {
        let tracked = self.tracked;
        let known = self.known;
        let level = tracked.level();
        let verdict = tracked.state.verdict.as_str();
        // If an acknowledgement or a silence has ended since the last notice, the recipient is told again.
        let is_again = known.sent_ms < tracked.unattended_ms && !tracked.is_attended();
        let told = known.verdict.as_deref().filter(|_| known.is_open);
        if told == Some(verdict) && !is_again {
            return self.new_findings();
        }
        let wanting = self
            .routes
            .iter()
            .filter(|route| self.wants_firing(route, told));
        let route = wanting.min_by_key(|route| (route.after_ms, route.transitions.is_some()))?;
        let is_milder = tracked.state.severity == Some(Severity::Warning)
            && told.is_some_and(|told| told != verdict && Level::named(told) == Level::Alarm);
        let has_paused = tracked.state.incident.iter().any(|i| i.pause_count > 0);
        // If an alarm pauses and returns, the wait counts from the start of the incident, so that a flapping alarm is
        // still sent. A route with `transitions` starts the wait again when one alarm verdict replaces another.
        let adds_up = level == Level::Alarm && (route.transitions.is_none() || has_paused);
        Some(match level {
            _ if route.after_ms > 0 && tracked.state.acknowledgement.is_some() => {
                (NotifyReason::Firing, Err(Delay::Acknowledged))
            }
            _ if route.after_ms > 0 && (told.is_none() || is_again) => {
                let wait_ms = route.after_ms.max(self.timing.group_wait_ms);
                (
                    NotifyReason::Firing,
                    Ok(tracked.unattended_ms.saturating_add(wait_ms)),
                )
            }
            _ if told.is_none() && (known.is_owed || adds_up) => {
                (NotifyReason::Firing, Ok(self.grouped(tracked.started_ms)))
            }
            _ if !known.is_open || level == Level::Alarm && !is_milder => {
                (NotifyReason::Firing, Ok(self.grouped(tracked.changed_ms)))
            }
            _ => {
                let age_ms = tracked.changed_ms.saturating_sub(tracked.started_ms);
                let longest_ms = self.calm_ms().saturating_mul(MAX_DOWNGRADE_FACTOR);
                let wait_ms = (age_ms / 2).min(longest_ms).max(self.calm_ms());
                (
                    NotifyReason::Downgrade,
                    Ok(tracked.changed_ms.saturating_add(wait_ms)),
                )
            }
        })
    }

    /// Has the alarm that the recipient knows got a new kind of finding? A pager or an Alertmanager has the alert already.
    pub(super) fn has_new_findings(&self) -> bool {
        let (state, known) = (&self.tracked.state, self.known);
        let details = state
            .incident
            .as_ref()
            .and_then(|open| open.details.as_ref());
        details.is_some_and(|all| all.kind_count > known.kind_count)
            && matches!(self.kind, RecipientKind::Person | RecipientKind::Webhook)
            && self.tracked.level() == Level::Alarm
            && known.is_open
            && known.verdict.as_ref() == Some(&state.verdict)
    }

    /// The notice about new findings, even if the incident is acknowledged.
    fn new_findings(&self) -> Option<Update> {
        let known = self.known;
        let wait_ms =
            (FIRST_FINDING_WAIT_MS << known.finding_notices.clamp(0, 10)).min(MAX_FINDING_WAIT_MS);
        let due_ms = known.sent_ms.saturating_add(wait_ms);
        self.has_new_findings()
            .then_some((NotifyReason::NewFindings, Ok(due_ms)))
    }

    /// Does this route report the present alarm? `told` is the verdict of the open alarm that the recipient knows.
    fn wants_firing(&self, route: &Route, told: Option<&str>) -> bool {
        let verdict = self.tracked.state.verdict.as_str();
        let level = self.tracked.level();
        if self.known.is_owed || self.known.is_open && route.transitions.is_none() {
            return true;
        }
        match told.filter(|told| *told != verdict) {
            Some(told) => route.wants(Some(told), verdict, level),
            None => {
                self.asks(route, verdict, level)
                    || self.tracked.lost_alarm().is_some() && self.follows(route)
            }
        }
    }

    /// The reminder of an incident that the recipient was notified of, and that is neither acknowledged nor silenced.
    fn reminder(&self) -> Option<Update> {
        let tracked = self.tracked;
        let known = self.known;
        let repeat_ms = self.timing.repeat_ms;
        let is_wanted = known.verdict.as_ref() == Some(&tracked.state.verdict)
            || self.routes.iter().any(|route| self.follows(route));
        let since_ms = known.sent_ms.max(tracked.unattended_ms);
        // A warning cannot be acknowledged, so its reminders could not be stopped.
        let needs_operator = !tracked.is_attended() && !tracked.subject.is_warning();
        (known.is_open && is_wanted && repeat_ms > 0 && needs_operator).then_some((
            NotifyReason::Reminder,
            Ok(since_ms.saturating_add(repeat_ms)),
        ))
    }

    /// The resolution, if the recipient needs one.
    fn end(&self) -> Option<Update> {
        let tracked = self.tracked;
        let known = self.known;
        let normal = self.normal_verdict();
        if known.awaits_resolution() {
            let is_untold = !known.is_open && tracked.last_alarm.is_some();
            // A paused alarm is sent as a firing alert, which must not happen for an alarm of the past.
            let gets_alerts = matches!(
                self.kind,
                RecipientKind::Webhook | RecipientKind::Alertmanager
            );
            let reason = if is_untold && !(tracked.is_replayed && gets_alerts) {
                NotifyReason::Paused
            } else {
                NotifyReason::Resolved
            };
            return Some((reason, Ok(self.end_ms())));
        }

        let wanting = self
            .routes
            .iter()
            .filter(|route| self.wants_end_alone(route, normal));
        let after_ms = wanting.map(|route| route.after_ms).min()?;
        let due_ms = match tracked.last_alarm {
            Some(_) => self.end_ms(),
            None => tracked
                .changed_ms
                .saturating_add(after_ms.max(self.timing.group_wait_ms)),
        };
        (known.verdict.as_deref() != Some(normal)).then_some((NotifyReason::Resolved, Ok(due_ms)))
    }

    /// A route can ask for an end alone, as `UNDER_ATTACK -> *` does, or for a normal verdict, as `NEW -> *` does.
    fn wants_end_alone(&self, route: &Route, normal: &str) -> bool {
        match self.tracked.last_alarm.as_deref() {
            Some(alarm) => route.wants(Some(alarm), normal, Level::Normal) && !self.follows(route),
            None => {
                self.tracked.level() == Level::Normal && self.asks(route, normal, Level::Normal)
            }
        }
    }

    /// When an Alertmanager needs the alert again.
    fn repeat_ms(&self) -> Option<i64> {
        let known = self.known;
        let is_needed = known.is_open
            || !self.is_firing()
                && known.end_sent_ms.is_some_and(|end_ms| {
                    known.sent_ms.saturating_sub(end_ms) < RESOLVED_RETENTION_MS
                });
        (self.kind == RecipientKind::Alertmanager && is_needed)
            .then_some(known.sent_ms.saturating_add(RESEND_DELAY_MS))
    }

    /// When a paused alarm counts as resolved for this recipient.
    pub(super) fn end_ms(&self) -> i64 {
        let tracked = self.tracked;
        // If a route reports each change to `UNDETERMINED`, its recipient waits the full calm time from the last
        // change. Otherwise, agents that come and go would cause a notice each time.
        let from = Some(self.normal_verdict());
        let watches_agents = self.known.verdict.as_deref() == Some(UNDETERMINED)
            && self
                .routes
                .iter()
                .any(|route| route.wants(from, UNDETERMINED, Level::Unknown));
        match tracked.ended_ms().zip(tracked.over_ms(&self.timing)) {
            Some((ended_ms, over_ms)) if !watches_agents => over_ms.max(self.grouped(ended_ms)),
            _ => tracked.changed_ms.saturating_add(self.calm_ms()),
        }
    }

    /// The verdict with which the end is told.
    pub(super) fn normal_verdict(&self) -> &str {
        let tracked = self.tracked;
        let state = &self.tracked.state;
        match (tracked.level(), &state.previous_verdict) {
            (Level::Normal, _) => &state.verdict,
            (_, Some(previous)) if state.previous_verdict != tracked.last_alarm => previous,
            _ => OVER,
        }
    }

    /// Does `route` ask for a change to `verdict`, from the previous verdict or from the one before the incident?
    fn asks(&self, route: &Route, verdict: &str, level: Level) -> bool {
        let previous = self.tracked.state.previous_verdict.as_deref().map(Some);
        let mut from = previous.into_iter().chain([self.tracked.before.as_deref()]);
        from.any(|from| from != Some(verdict) && route.wants(from, verdict, level))
    }

    /// Does `route` report the beginning of this incident?
    fn follows(&self, route: &Route) -> bool {
        let before = self.tracked.before.as_deref();
        let alarm = &self.tracked.last_alarm;
        alarm
            .as_ref()
            .is_some_and(|alarm| route.wants(before, alarm, Level::Alarm))
    }

    /// How long a downgrade or a resolution must last before it is sent, unless the incident has its own end time.
    fn calm_ms(&self) -> i64 {
        let calm_ms = self.timing.keep_firing_ms.unwrap_or(CALM_FOR_MS);
        calm_ms.max(self.timing.group_wait_ms)
    }

    pub(super) fn grouped(&self, since_ms: i64) -> i64 {
        since_ms.saturating_add(self.timing.group_wait_ms)
    }
}
