//! Compares what a recipient knows about an object with what is true. [`Case::missing`] has the rules.

use common::schema::{Evidence, Severity, UNDETERMINED, incident::CALM_FOR_MS};
use serde::{Deserialize, Serialize};

use super::{Timing, notice::Alert, truth::Truth};
use crate::audience::{Kind, Level, routes::Route};

/// Time between two repeats of an alert for an Alertmanager, which forgets its alerts when it restarts. This is the
/// default of `--rules.alert.resend-delay` in Prometheus.
const ALERT_AGAIN_MS: i64 = 60_000;
/// How long the end of an alert is repeated. This is `resolvedRetention` in Prometheus.
const END_AGAIN_FOR_MS: i64 = 15 * 60_000;
/// Milder news waits for half of the incident's age, but at most this many times the calm time. So verdicts that come
/// and go cause few notices.
const LONGER_WAITS: i64 = 5;
/// Stands for the normal verdict if an incident ends without one, because no agent reports.
const OVER: &str = "OVER";

/// What one recipient knows about one incident. Times are in ms since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Known {
    /// The verdict that the recipient was told last; `None` if it was told none, or if that is not certain.
    pub verdict: Option<String>,
    /// May the recipient know of the trouble, but not of its end?
    pub is_open: bool,
    /// Has a notice become due? The recipient must then hear of the trouble, even if that is over by then.
    pub is_owed: bool,
    /// When the first notice was written. Later mails are replies to that one.
    pub thread: Option<i64>,
    /// When the last notice was written.
    pub sent_ms: i64,
    /// When the first notice about the end was written.
    pub end_sent_ms: Option<i64>,
    /// Earlier incidents of the object whose end the recipient was not told of.
    pub earlier: Option<Earlier>,
    /// For a webhook or an Alertmanager, the alert that it has.
    pub alert: Option<Alert>,
    /// What the recipient lacks. It is computed, and not stored.
    #[serde(skip)]
    pub missing: Option<Missing>,
}

impl Known {
    /// Must the recipient be told when the trouble is over?
    pub(super) fn lacks_end(&self) -> bool {
        self.is_open || self.is_owed
    }
}

/// Incidents that were over before a recipient could be told of their end, for example because its server was down.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Earlier {
    /// The number of incidents.
    pub count: u32,
    /// When the first one began, in ms since 1970.
    pub from_ms: i64,
    /// When the last one ended, in ms since 1970.
    pub until_ms: i64,
    /// What the agents measured during the incident with the highest rate.
    pub evidence: Option<Evidence>,
}

/// What a recipient lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum News {
    /// Trouble has begun, has become worse, or is unattended again.
    Bad,
    /// Trouble that the recipient does not know has paused. Any notice takes it along; otherwise it is told as an end.
    Paused,
    /// The alarm is less serious, or its agents are silent.
    Mild,
    /// The trouble is over.
    End,
    /// No operator has taken the incident.
    Reminder,
    /// An Alertmanager needs its alert again.
    Repeat,
}

/// Why a recipient is not told now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wait {
    /// An operator has silenced the object.
    Silenced,
    /// An operator has acknowledged the incident, so routes with `after` do not report it.
    Taken,
    /// The time of the notice has not come, or more news may follow.
    TooEarly,
    /// The recipient has just had a notice, and the news can wait for the interval.
    ToldEnough,
    /// Another notice is being sent, or waits for its next attempt.
    UnderWay,
}

/// What a recipient must still be told about an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Missing {
    /// What it lacks.
    pub news: News,
    /// When the notice is due in ms since 1970, or what an operator has done to hold it back.
    pub due: Result<i64, Wait>,
    /// Until this time in ms since 1970, the trouble is so new that a storm may follow.
    pub fresh_until_ms: i64,
}

impl Missing {
    /// Is the notice due at `now_ms`?
    pub(crate) fn is_due(&self, now_ms: i64) -> bool {
        self.due.is_ok_and(|due_ms| due_ms <= now_ms)
    }

    /// Does the recipient lack a change, and not only a repetition?
    pub(crate) fn is_news(&self) -> bool {
        !matches!(self.news, News::Reminder | News::Repeat)
    }
}

/// One object, as it concerns one recipient.
pub(super) struct Case<'a> {
    pub(super) truth: &'a Truth,
    pub(super) known: &'a Known,
    /// The recipient's routes that match the object.
    pub(super) routes: &'a [&'a Route],
    pub(super) kind: Kind,
    /// The times for this kind of recipient.
    pub(super) timing: Timing,
}

impl<'a> Case<'a> {
    pub(super) fn new(
        truth: &'a Truth,
        known: &'a Known,
        to: &str,
        routes: &'a [&'a Route],
        timing: Timing,
    ) -> Self {
        Self {
            truth,
            known,
            routes,
            kind: Kind::of(to),
            timing: timing.of(to),
        }
    }

    /// What the recipient must be told next, and when. `None` if it knows all that its routes ask for.
    pub(super) fn missing(&self) -> Option<Missing> {
        let (truth, known) = (self.truth, self.known);
        let news = match self.is_trouble() {
            true => self.trouble().or_else(|| self.reminder()),
            false => self.end(),
        };
        let (news, due) = match (news, self.repeat_ms()) {
            (Some((news, Ok(due_ms))), Some(again_ms)) if due_ms <= again_ms => (news, Ok(due_ms)),
            // This goes on during a silence, because an Alertmanager ends the alerts that it does not get again.
            (_, Some(again_ms)) => (News::Repeat, Ok(again_ms)),
            (news, None) if truth.state.silence.is_some() => (news?.0, Err(Wait::Silenced)),
            (news, None) => news?,
        };
        let fresh_ms = match known.is_owed {
            true => truth.changed_ms,
            false => truth.changed_ms.max(truth.unattended_ms),
        };
        Some(Missing {
            news,
            due,
            fresh_until_ms: self.grouped(fresh_ms),
        })
    }

    /// Is the object in trouble for this recipient? Otherwise the trouble pauses or is over.
    pub(super) fn is_trouble(&self) -> bool {
        let (truth, known) = (self.truth, self.known);
        if truth.level() != Level::Unknown || truth.lost_alarm().is_some() {
            return truth.level() != Level::Normal;
        }
        // The object is undetermined without an alarm. A recipient that follows the incident hears of its end first.
        let awaits_end = known.lacks_end()
            && known.verdict.as_deref() != Some(UNDETERMINED)
            && self.routes.iter().any(|route| self.follows(route));
        let is_asked = |route: &&Route| self.asks(route, UNDETERMINED, Level::Unknown);
        !awaits_end && self.routes.iter().any(is_asked)
    }

    /// The trouble, unless the recipient knows it or no route asks for it.
    fn trouble(&self) -> Option<(News, Result<i64, Wait>)> {
        let (truth, known) = (self.truth, self.known);
        let (level, verdict) = (truth.level(), truth.state.verdict.as_str());
        // If an acknowledgement or a silence has ended since the last notice, the recipient is told again.
        let is_again = known.sent_ms < truth.unattended_ms && !truth.is_attended();
        let told = known.verdict.as_deref().filter(|_| known.is_open);
        if told == Some(verdict) && !is_again {
            return None;
        }
        let is_wanted = |route: &&&Route| match told.filter(|told| *told != verdict) {
            _ if known.is_owed || known.is_open && route.transitions.is_none() => true,
            Some(told) => route.wants(Some(told), verdict, level),
            None => {
                self.asks(route, verdict, level)
                    || truth.lost_alarm().is_some() && self.follows(route)
            }
        };
        let wanting = self.routes.iter().filter(is_wanted);
        let route = wanting.min_by_key(|route| (route.after_ms, route.transitions.is_some()))?;
        let is_milder = truth.state.severity == Some(Severity::Warning)
            && told.is_some_and(|told| told != verdict && Level::named(told) == Level::Alarm);
        let has_paused = truth.state.incident.iter().any(|i| i.pause_count > 0);
        // Short alarms add up. Only a route with `transitions` cares which alarm it is.
        let adds_up = level == Level::Alarm && (route.transitions.is_none() || has_paused);
        Some(match level {
            _ if route.after_ms > 0 && truth.state.acknowledgement.is_some() => {
                (News::Bad, Err(Wait::Taken))
            }
            _ if route.after_ms > 0 && (told.is_none() || is_again) => {
                let wait_ms = route.after_ms.max(self.timing.group_wait_ms);
                (News::Bad, Ok(truth.unattended_ms.saturating_add(wait_ms)))
            }
            _ if told.is_none() && (known.is_owed || adds_up) => {
                (News::Bad, Ok(self.grouped(truth.started_ms)))
            }
            _ if !known.is_open || level == Level::Alarm && !is_milder => {
                (News::Bad, Ok(self.grouped(truth.changed_ms)))
            }
            _ => {
                let age_ms = truth.changed_ms.saturating_sub(truth.started_ms);
                let longest_ms = self.calm_ms().saturating_mul(LONGER_WAITS);
                let wait_ms = (age_ms / 2).min(longest_ms).max(self.calm_ms());
                (News::Mild, Ok(truth.changed_ms.saturating_add(wait_ms)))
            }
        })
    }

    /// The reminder of trouble that the recipient knows, and that no operator attends to.
    fn reminder(&self) -> Option<(News, Result<i64, Wait>)> {
        let (truth, known, repeat_ms) = (self.truth, self.known, self.timing.repeat_ms);
        let is_wanted = known.verdict.as_ref() == Some(&truth.state.verdict)
            || self.routes.iter().any(|route| self.follows(route));
        let since_ms = known.sent_ms.max(truth.unattended_ms);
        (known.is_open && is_wanted && repeat_ms > 0 && !truth.is_attended())
            .then_some((News::Reminder, Ok(since_ms.saturating_add(repeat_ms))))
    }

    /// The end of the trouble, if the recipient must hear of it.
    fn end(&self) -> Option<(News, Result<i64, Wait>)> {
        let (truth, known, normal) = (self.truth, self.known, self.normal_verdict());
        if known.lacks_end() {
            let is_untold = !known.is_open && truth.last_alarm.is_some();
            let news = if is_untold { News::Paused } else { News::End };
            return Some((news, Ok(self.end_ms())));
        }
        // A route can ask for an end alone, as `UNDER_ATTACK -> *` does, or for a normal verdict, as `NEW -> *` does.
        let is_wanted = |route: &&&Route| match truth.last_alarm.as_deref() {
            Some(alarm) => route.wants(Some(alarm), normal, Level::Normal) && !self.follows(route),
            None => truth.level() == Level::Normal && self.asks(route, normal, Level::Normal),
        };
        let wanting = self.routes.iter().filter(is_wanted);
        let after_ms = wanting.map(|route| route.after_ms).min()?;
        let due_ms = match truth.last_alarm {
            Some(_) => self.end_ms(),
            None => (truth.changed_ms).saturating_add(after_ms.max(self.timing.group_wait_ms)),
        };
        (known.verdict.as_deref() != Some(normal)).then_some((News::End, Ok(due_ms)))
    }

    /// When an Alertmanager needs the alert again.
    fn repeat_ms(&self) -> Option<i64> {
        let known = self.known;
        let is_recent = |end_ms: i64| known.sent_ms.saturating_sub(end_ms) < END_AGAIN_FOR_MS;
        let is_needed =
            known.is_open || !self.is_trouble() && known.end_sent_ms.is_some_and(is_recent);
        (self.kind == Kind::Alertmanager && is_needed)
            .then_some(known.sent_ms.saturating_add(ALERT_AGAIN_MS))
    }

    /// When trouble that has paused is over for this recipient.
    pub(super) fn end_ms(&self) -> i64 {
        let truth = self.truth;
        // A recipient that is told whenever the agents fall silent would hear of their next silence again.
        let from = Some(self.normal_verdict());
        let watches_agents = self.known.verdict.as_deref() == Some(UNDETERMINED)
            && (self.routes.iter()).any(|route| route.wants(from, UNDETERMINED, Level::Unknown));
        match truth.ended_ms().zip(truth.over_ms(&self.timing)) {
            Some((ended_ms, over_ms)) if !watches_agents => over_ms.max(self.grouped(ended_ms)),
            _ => truth.changed_ms.saturating_add(self.calm_ms()),
        }
    }

    /// The verdict with which the end is told.
    pub(super) fn normal_verdict(&self) -> &str {
        let (truth, state) = (self.truth, &self.truth.state);
        match (truth.level(), &state.previous_verdict) {
            (Level::Normal, _) => &state.verdict,
            (_, Some(previous)) if state.previous_verdict != truth.last_alarm => previous,
            _ => OVER,
        }
    }

    /// Does `route` ask for a change to `verdict`, from the previous verdict or from the one before the trouble?
    fn asks(&self, route: &Route, verdict: &str, level: Level) -> bool {
        let previous = self.truth.state.previous_verdict.as_deref().map(Some);
        let mut from = previous.into_iter().chain([self.truth.before.as_deref()]);
        from.any(|from| from != Some(verdict) && route.wants(from, verdict, level))
    }

    /// Does `route` report the beginning of this incident?
    fn follows(&self, route: &Route) -> bool {
        let (before, alarm) = (self.truth.before.as_deref(), &self.truth.last_alarm);
        (alarm.as_ref()).is_some_and(|alarm| route.wants(before, alarm, Level::Alarm))
    }

    /// How long a change for the better must last before it is told, if the incident does not say so.
    fn calm_ms(&self) -> i64 {
        let calm_ms = self.timing.keep_firing_ms.unwrap_or(CALM_FOR_MS);
        calm_ms.max(self.timing.group_wait_ms)
    }

    fn grouped(&self, since_ms: i64) -> i64 {
        since_ms.saturating_add(self.timing.group_wait_ms)
    }
}
