//! The content of one message.

use std::{cmp::Reverse, collections::BTreeMap};

use common::schema::{
    AgentFinding, Basis, Evidence, IncidentDetails, ObjectState, Severity, Taken, UNDETERMINED,
    VerdictReason,
};
use itertools::Itertools as _;
use serde::{Deserialize, Serialize};

use super::{
    Timing,
    incident::{TrackedIncident, count_votes, normal_state, shorten},
    pending::{MissedIncidents, NotificationLogEntry, NotifyReason, OVER, Pending, RecipientCase},
    related::RelatedIncident,
    subject::Subject,
};
use crate::routing::{
    DELETED, Level,
    contact::{ContactPoint, RecipientKind},
    routes::Routes,
};

/// Maximum number of objects that a mail describes. The others are only counted.
pub(crate) const MAX_LISTED: usize = 500;
/// Maximum number of objects in one notice. The row of a recipient must fit into a Kafka record.
pub(super) const MAX_OBJECTS: usize = 5_000;
/// Maximum number of alerts in one notice to a webhook or an Alertmanager, which get the whole state of each.
pub(super) const MAX_ALERTS: usize = 1_000;
/// Maximum number of objects in a notice that has their findings.
const MAX_WITH_FINDINGS: usize = 5;
/// Maximum number of findings that a notice has of one object.
const MAX_SHOWN_FINDINGS: usize = 20;
/// Maximum size of the fields of all objects in one notice, in bytes of JSON, so that the row of a recipient fits into a Kafka
/// record. The objects after that have no fields.
const MAX_FIELD_BYTES: usize = 100_000;
/// After this number of rejections, a notice to a webhook is written to the dead letters. Its open alarms are tried further.
pub(super) const MAX_REJECTIONS: u32 = 6;

/// The object of a test notice.
const TEST_OBJECT: &str = "test-of-the-notifier";

/// A message to one recipient, with its pending updates or reminders.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Notice {
    /// When the notice was written, in ms since 1970. A recipient gets one notice at a time, so this time identifies it.
    pub at_ms: i64,
    /// Is the notice a reminder of incidents that are not acknowledged?
    pub is_reminder: bool,
    /// Does it report an alarm that began and ended while the state service was behind?
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_late: bool,
    /// All objects of the notice, the most serious, strongest and newest first.
    pub covers: Vec<NoticeEntry>,
    /// The descriptions of the first objects in `covers`. A mail has at most [`MAX_LISTED`].
    pub items: Vec<NoticeItem>,
    /// When the first notices about these incidents were written, in ms since 1970.
    pub threads: Vec<i64>,
    /// The number of other open incidents that the recipient was told of.
    pub others_open: usize,
    /// Open incidents of other applications on the same hosts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub related: Vec<RelatedIncident>,
    /// The number of objects that did not fit into this notice.
    pub left_out: usize,
    /// The time zone of the recipient, from its routes.
    pub time_zone: Option<String>,
    /// The name of a webhook's receiver, from its URL or its routes. It can be a secret, so it is not stored.
    #[serde(skip)]
    pub receiver: Option<String>,
    /// The text of a webhook's template, from its routes. It can contain a secret, so it is not stored.
    #[serde(skip)]
    pub template: Option<String>,
    /// Must the notice be written to the dead letters if it is rejected?
    #[serde(skip)]
    pub needs_dead_letter: bool,
    /// `false` if the routes say that a mail must not have the headers of automatic mails.
    pub auto_submitted: Option<bool>,
    /// `true` if the routes say that all mails about an incident have one subject.
    pub same_subject: Option<bool>,
}

/// An object, with what a notice says about it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NoticeEntry {
    /// Id of the object.
    pub object_id: String,
    /// The verdict that the recipient is told.
    pub verdict: String,
    /// Is the incident still open?
    pub is_open: bool,
    /// When the incident began, in ms since 1970. A stored notice can lack it.
    pub started_ms: Option<i64>,
    /// For the archive: the id of the incident, and the update in words. `None` without an incident, and for a repeat.
    pub story: Option<(String, String)>,
    /// See [`IncidentDetails::kind_count`].
    #[serde(default, skip_serializing_if = "is_zero")]
    pub kind_count: i64,
}

/// What a notice says about an incident's findings, besides their list.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct FindingsSummary {
    /// See [`IncidentDetails::is_about_findings`].
    pub is_about_findings: bool,
    /// How many findings are not in the list.
    pub left_out: i64,
    /// See [`IncidentDetails::kind_count`].
    pub kind_count: i64,
    /// The `kind_count` that the recipient knows, if a new kind is the reason for the notice.
    pub known_kinds: Option<i64>,
}

impl FindingsSummary {
    pub(crate) fn is_news(&self) -> bool {
        self.known_kinds.is_some()
    }

    /// Is the notice sent because of this finding?
    pub(crate) fn is_new(&self, finding: &AgentFinding) -> bool {
        self.is_news() && finding.kind_number > self.known_kinds
    }

    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

#[allow(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
pub(super) fn is_zero(number: &i64) -> bool {
    *number == 0
}

/// The description of an object in a notice. Times are in ms since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NoticeItem {
    /// The state, with the verdict that the recipient is told. It has votes only if the notice has no other object.
    pub state: ObjectState,
    /// The verdict that the recipient was told last; `None` if it was not told of the incident.
    pub known: Option<String>,
    /// When the incident began.
    pub started_ms: i64,
    /// When the object got the verdict. For an alarm that has paused, the time of its first beginning.
    pub changed_ms: i64,
    /// Since when the alarm pauses, if it does.
    pub paused_ms: Option<i64>,
    /// The verdict of the alarm that may go on while the object is undetermined.
    pub lost_alarm: Option<String>,
    /// Is the incident over only because its alerts have expired?
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_expired: bool,
    /// Who has taken the incident, and when.
    pub taken: Option<Taken>,
    /// What each agent has found. If the notice has many objects, only the worst new finding.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<AgentFinding>,
    #[serde(default, skip_serializing_if = "FindingsSummary::is_empty")]
    pub summary: FindingsSummary,
    /// Earlier incidents of the object whose end the recipient was not told of.
    pub earlier: Option<MissedIncidents>,
    /// What the agents measured during the incident.
    pub evidence: Option<Evidence>,
    /// What the agents measure now, if the state service was asked and has told it.
    pub present: Option<Evidence>,
    /// The number of votes for the verdict, and of all votes.
    pub agents: (usize, usize),
    /// When the state service was asked for the votes. `None` if they are those of the last transition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub counted_ms: Option<i64>,
    /// What to do, from the route.
    pub runbook: Option<String>,
    /// Whom to ask, from the route.
    pub contact: Option<String>,
    /// The alert, for a webhook or an Alertmanager.
    pub alert: Option<AlertIdentity>,
    /// The alert that ends because `alert` has a higher severity.
    pub replaced: Option<AlertIdentity>,
    /// For a pager: does the notice only acknowledge `alert`?
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_acknowledgement: bool,
    #[serde(default, rename = "agent", skip_serializing_if = "Subject::is_object")]
    pub subject: Subject,
}

/// The parts by which pagers recognise an alert. They stay the same from its beginning to its end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AlertIdentity {
    /// The verdict in the summary.
    pub verdict: String,
    /// The label `severity`, and the labels of the routes.
    pub labels: BTreeMap<String, String>,
    /// For a pager, the time that tells this alert from other alerts of the object; in ms since 1970. Without it, all
    /// of them have one key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<i64>,
}

impl AlertIdentity {
    /// An alert of which the journal has only the verdict, and no further labels. Pagers must recognise its end.
    pub(crate) fn of(verdict: &str) -> Self {
        Self {
            verdict: verdict.to_owned(),
            labels: BTreeMap::new(),
            since_ms: None,
        }
    }

    /// Is this a warning, and `other` a critical alert?
    pub(super) fn is_milder_than(&self, other: &Self) -> bool {
        let severities = [self, other].map(|alert| Some(alert.labels.get("severity")?.as_str()));
        severities == [Some("warning"), Some("critical")]
    }

    /// Does a pager take this alert and `other`, which is about the same object, for the same one?
    pub(super) fn has_key_of(&self, other: &Self) -> bool {
        self == other || (self.since_ms, other.since_ms) == (None, None)
    }
}

impl RecipientCase<'_> {
    /// What a notice at `now_ms` says about the object.
    fn describe(&self, reason: NotifyReason, now_ms: i64) -> (NoticeEntry, NoticeItem) {
        let tracked = self.tracked;
        let known = self.known;
        let mut state = tracked.state.clone();
        let incident = state.incident.take();
        let mut started_ms = tracked.started_ms;
        let mut changed_ms = tracked.changed_ms;
        let mut agents = tracked.agents;
        let mut paused_ms = None;
        if reason == NotifyReason::Superseded {
            state.verdict = OVER.to_owned();
            state.severity = Some(Severity::Normal);
            changed_ms = started_ms;
        } else if self.is_firing() {
            if tracked.level() == Level::Alarm && incident.iter().any(|i| i.pause_count > 0) {
                changed_ms = started_ms;
            }
        } else if known.awaits_resolution() && now_ms < self.end_ms() {
            let verdict = known.verdict.as_ref().filter(|_| known.is_open);
            let verdict = verdict.or(tracked.last_alarm.as_ref());
            state.verdict = verdict.map_or(UNDETERMINED, String::as_str).to_owned();
            let severity = incident.as_ref().map(|incident| incident.severity);
            state.severity = severity.filter(|_| state.verdict != UNDETERMINED);
            paused_ms = tracked.ended_ms().or(Some(changed_ms));
            changed_ms = started_ms;
            agents.0 = 0;
        } else {
            state.verdict = self.normal_verdict().to_owned();
            state.severity = Some(Severity::Normal);
            // If the agents were silent and return long after the incident, the notice shows no duration, because it
            // would include their absence.
            let is_later = known.verdict.as_deref() == Some(UNDETERMINED)
                && tracked.level() == Level::Normal
                && tracked
                    .over_ms(&self.timing)
                    .is_some_and(|ms| ms < changed_ms);
            if is_later {
                started_ms = changed_ms;
            } else {
                changed_ms = tracked.ended_ms().unwrap_or(changed_ms);
            }
        }
        let is_open = Level::of(&state) != Level::Normal;
        let (alert, replaced) = self.alert(&state, reason);
        let mut item = NoticeItem {
            known: known.verdict.clone(),
            started_ms,
            changed_ms,
            paused_ms,
            lost_alarm: tracked.lost_alarm().map(str::to_owned),
            has_expired: tracked.has_expired && !is_open && state.verdict != DELETED,
            taken: incident.as_ref().and_then(|i| i.taken.clone()),
            findings: Vec::new(),
            summary: FindingsSummary {
                known_kinds: (is_open && self.has_new_findings()).then_some(known.kind_count),
                ..FindingsSummary::default()
            },
            earlier: known.earlier.clone(),
            evidence: tracked.evidence.clone(),
            present: None,
            agents,
            counted_ms: None,
            runbook: self
                .routes
                .iter()
                .find_map(|route| route.settings.runbook.clone()),
            contact: self
                .routes
                .iter()
                .find_map(|route| route.settings.contact.clone()),
            alert: (self.kind != RecipientKind::Person).then_some(alert),
            replaced,
            is_acknowledgement: reason == NotifyReason::Acknowledged,
            subject: tracked.subject.clone(),
            state,
        };
        if let Some(details) = incident.as_ref().and_then(|own| own.details.as_ref()) {
            item.take_details(details);
        }
        let is_same = known.verdict.as_ref() == Some(&item.state.verdict);
        let words = match reason {
            // The archive has no incidents of agents or outages.
            _ if !item.is_object() => None,
            NotifyReason::Repeat if is_same || !known.is_open => None,
            NotifyReason::Superseded => None,
            NotifyReason::Acknowledged => Some("acknowledged".to_owned()),
            NotifyReason::Reminder => Some("reminder".to_owned()),
            _ if item.summary.is_news() => Some("a new finding".to_owned()),
            _ if is_open => Some(item.title()),
            _ => Some("over".to_owned()),
        };
        let cover = NoticeEntry {
            object_id: item.state.object_id.clone(),
            verdict: item.state.verdict.clone(),
            is_open,
            started_ms: Some(tracked.started_ms),
            story: incident.map(|incident| incident.id).zip(words),
            kind_count: item.summary.kind_count,
        };
        match &tracked.subject {
            Subject::Outage(outage) => outage.describe(&mut item, self.kind),
            Subject::Warning(warning) => warning.describe(&mut item),
            Subject::Object | Subject::Agent(_) => {}
        }
        (cover, item)
    }

    /// The alert for `state`, and the one that it replaces. An alert keeps its labels unless a warning becomes critical.
    fn alert(
        &self,
        state: &ObjectState,
        reason: NotifyReason,
    ) -> (AlertIdentity, Option<AlertIdentity>) {
        let incident = self.tracked.state.incident.as_ref();
        let severity = match incident.map(|incident| incident.severity) {
            Some(Severity::Critical) => "critical",
            _ => "warning",
        };
        // The first route takes precedence.
        let labels = self
            .routes
            .iter()
            .rev()
            .flat_map(|r| r.settings.labels.clone());
        let default = [("severity".to_owned(), severity.to_owned())];
        let new = AlertIdentity {
            verdict: incident.map_or(&state.verdict, |i| &i.verdict).clone(),
            labels: default.into_iter().chain(labels).collect(),
            since_ms: None,
        };
        match self.known.alert.clone() {
            // This alert has no time in its identity, so that all notifiers trigger and resolve the same one.
            _ if self.tracked.subject.is_of_watchdog() => (new, None),
            _ if self.kind == RecipientKind::Pager => (self.pager_alert(reason, new), None),
            Some(old) if old.is_milder_than(&new) => (new, Some(old)),
            old => (old.unwrap_or(new), None),
        }
    }
}

impl Notice {
    /// Writes the notice for `to` at `at_ms`. `own` has all objects of the recipient, and `select_content` selects the
    /// updates.
    pub(super) fn write(
        to: &str,
        own: Vec<(&TrackedIncident, &NotificationLogEntry)>,
        select_content: impl Fn(&Pending) -> bool,
        routes: &Routes,
        timing: Timing,
        at_ms: i64,
    ) -> Self {
        let mut notice = Self::empty(to, routes, at_ms);
        let kind = routes.kind(to);
        // Without a template, a webhook gets all open alerts with each message, as it would from an Alertmanager.
        let gets_all = kind == RecipientKind::Webhook;
        let mut chosen = Vec::new();
        for (tracked, known) in own {
            let reason = known
                .pending
                .filter(&select_content)
                .map(|pending| pending.reason);
            let is_silenced = tracked.state.silence.is_some();
            let is_wanted = reason.is_some() || known.is_open && gets_all && !is_silenced;
            if is_wanted && tracked.deferral.is_none() && !tracked.is_unconfirmed {
                let rate = tracked.evidence.as_ref().and_then(|e| e.peak_rate);
                // Open incidents of objects come before warnings.
                let is_urgent = !tracked.subject.is_warning() && tracked.level() != Level::Normal;
                let is_critical = tracked.level() == Level::Alarm
                    && tracked.state.severity != Some(Severity::Warning);
                let order = (
                    reason.is_none(),
                    (kind == RecipientKind::Pager).then_some((reason, known.rejections)),
                    Reverse((
                        is_urgent,
                        tracked.level(),
                        is_critical,
                        rate,
                        tracked.changed_ms,
                    )),
                );
                chosen.push(((order, &tracked.state.object_id), tracked, known, reason));
            } else if known.is_open
                && !(is_silenced && tracked.level() == Level::Normal)
                && tracked.subject.warning().is_none()
            {
                notice.others_open += 1;
            }
        }
        chosen.sort_unstable_by_key(|(order, ..)| *order);
        let mut reasons = chosen.iter().filter_map(|(.., reason)| *reason);
        notice.is_reminder = reasons.all(|reason| reason == NotifyReason::Reminder);
        let (listed, covered) = match kind {
            RecipientKind::Person => (MAX_LISTED, MAX_OBJECTS),
            _ => (MAX_ALERTS, MAX_ALERTS),
        };
        if kind == RecipientKind::Pager {
            // This message does not contain the other events.
            chosen.truncate(1);
        }
        let is_alone = chosen.len() == 1;
        let left_out = chosen.split_off(covered.min(chosen.len()));
        notice.left_out = left_out.len();
        notice.others_open += left_out
            .iter()
            .filter(|(.., reason)| reason.is_none())
            .count();
        let threads = chosen.iter().filter_map(|(_, _, known, _)| known.thread);
        notice.threads = threads.sorted().dedup().collect();
        for (_, tracked, known, reason) in chosen {
            let routes = routes.of_target(tracked.target());
            let routes = routes.filter(|route| route.has(to)).collect_vec();
            let case = RecipientCase::new(tracked, known, kind, &routes, timing);
            let (cover, mut item) = case.describe(reason.unwrap_or(NotifyReason::Repeat), at_ms);
            item.state.votes.retain(|_| is_alone);
            let rejections = known.rejections.saturating_add(1);
            // The log and `/readyz` show a pager's rejection. Its events are never given up, so they need no dead letter.
            notice.needs_dead_letter |= kind != RecipientKind::Pager
                && (rejections == MAX_REJECTIONS || rejections > MAX_REJECTIONS && !cover.is_open);
            notice.is_late |= tracked.is_replayed && tracked.ended_ms().is_some() && !known.is_open;
            notice.covers.push(cover);
            notice.items.push(item);
        }
        notice.items.truncate(listed);
        notice.limit_size();
        notice
    }

    fn limit_size(&mut self) {
        let has_few_objects = self.covers.len() <= MAX_WITH_FINDINGS;
        let mut bytes = 0;
        for item in &mut self.items {
            if !has_few_objects {
                let new = item.findings.iter().find(|one| item.summary.is_new(one));
                item.findings = Vec::from_iter(new.cloned());
                item.summary.left_out = 0;
            }
            item.state.fields.take_if(|fields| {
                bytes += serde_json::to_vec(fields).map_or(0, |json| json.len());
                bytes > MAX_FIELD_BYTES
            });
        }
    }

    /// A notice that tests the recipient `to`. It reports an incident that is already over, so that no pager rings.
    pub(crate) fn test(to: &str, routes: &Routes, now_ms: i64) -> Self {
        let state = normal_state(TEST_OBJECT, "test", "TEST", now_ms);
        let timing = Timing::default();
        let known = NotificationLogEntry::default();
        let tracked = TrackedIncident::new(state, &timing, now_ms);
        let own = routes.of(to).collect_vec();
        let (cover, item) = RecipientCase::new(&tracked, &known, routes.kind(to), &own, timing)
            .describe(NotifyReason::Resolved, now_ms);
        let mut notice = Self::empty(to, routes, now_ms);
        notice.covers = vec![cover];
        notice.items = vec![item];
        match routes.contact(to) {
            Some(contact) => notice.with_secrets_of(contact),
            None => notice,
        }
    }

    /// Was the notice made by [`Self::test`]?
    pub(crate) fn is_test(&self) -> bool {
        matches!(&self.items[..], [only] if only.state.object_id == TEST_OBJECT)
    }

    /// Replaces the votes of each object by its `present` ones.
    pub(crate) fn count_votes<'p>(&mut self, present: impl Fn(&str) -> Option<&'p ObjectState>) {
        let is_alone = self.covers.len() == 1;
        for item in self.items.iter_mut().filter(|item| item.is_object()) {
            if let Some(object) = present(&item.state.object_id) {
                item.take_votes(object, is_alone, self.at_ms);
            }
        }
        self.limit_size();
    }

    /// A notice has either outages and warnings of the watchdog, or other subjects.
    pub(crate) fn is_of_watchdog(&self) -> bool {
        self.items
            .first()
            .is_some_and(|item| item.subject.is_of_watchdog())
    }

    /// Adds the fields that are not stored.
    pub(crate) fn with_secrets_of(self, to: &ContactPoint) -> Self {
        Self {
            receiver: to.receiver_name.clone(),
            template: to.template.clone(),
            ..self
        }
    }

    /// A notice for `to` without objects.
    fn empty(to: &str, routes: &Routes, at_ms: i64) -> Self {
        Self {
            at_ms,
            time_zone: routes
                .of(to)
                .find_map(|route| route.settings.time_zone.clone()),
            auto_submitted: routes
                .of(to)
                .find_map(|route| route.settings.auto_submitted),
            same_subject: routes.of(to).find_map(|route| route.settings.same_subject),
            ..Self::default()
        }
    }
}

impl NoticeItem {
    /// Does nothing unless the present `state` is the one in the item, or follows it with the same verdict.
    fn take_votes(&mut self, state: &ObjectState, is_alone: bool, now_ms: i64) {
        let is_same = state.verdict == self.state.verdict && state.basis == self.state.basis;
        if !is_same || state.version < self.state.version {
            return;
        }
        self.agents = count_votes(state);
        self.counted_ms = Some(now_ms);
        self.state.why.clone_from(&state.why);
        self.state.fields.clone_from(&state.fields);
        self.state.field_roles.clone_from(&state.field_roles);
        if is_alone {
            self.state.votes.clone_from(&state.votes);
            shorten(&mut self.state);
        }
        if let Some(details) = state
            .incident
            .as_ref()
            .and_then(|open| open.details.as_ref())
        {
            self.take_details(details);
        }
    }

    /// Takes the findings and their cause. The end of an incident is reported with the fields of its alarm.
    fn take_details(&mut self, details: &IncidentDetails) {
        self.findings.clone_from(&details.findings);
        self.summary = FindingsSummary {
            is_about_findings: details.is_about_findings,
            left_out: details.findings_left_out + keep_shown(&mut self.findings),
            kind_count: details.kind_count,
            known_kinds: self.summary.known_kinds,
        };
        if self.level() == Level::Normal && details.fields.is_some() {
            self.state.fields.clone_from(&details.fields);
        }
        if let Some(worst) = details
            .findings
            .first()
            .filter(|_| details.is_about_findings)
        {
            self.evidence = Some(Evidence::new(worst.kind.clone(), worst.rate));
            return;
        }
        // The strongest attack matters most, but the slowest monitor does not know the cause best.
        let is_settled = |own: &Evidence| {
            own.kind == details.cause || self.state.unit.is_none() && own.measured().is_some()
        };
        if details.cause.is_some() && !self.evidence.as_ref().is_some_and(is_settled) {
            // The measurement belongs to the other kind.
            self.evidence = Some(Evidence::new(details.cause.clone(), None));
        }
    }

    /// The number of votes for the verdict, and of all votes. The first number is `None` in a scenario whose agents
    /// vote with numbers. Such a scenario is recognised by a verdict that the votes have decided although no vote
    /// equals it.
    pub(crate) fn votes(&self) -> (Option<usize>, usize) {
        match (self.state.basis, self.agents) {
            (Basis::Votes, (0, all)) => (None, all),
            (_, (_, all)) if self.is_dismissed() => (None, all),
            (_, (agree, all)) => (Some(agree), all),
        }
    }

    /// Is the item about a real object, and not about an agent or an outage?
    pub(crate) fn is_object(&self) -> bool {
        self.subject.is_object()
    }

    /// How serious the state is.
    pub(crate) fn level(&self) -> Level {
        Level::of(&self.state)
    }

    /// Is the incident over because an operator has said so, and not because the agents have?
    pub(crate) fn is_dismissed(&self) -> bool {
        self.state.is_released() && self.level() == Level::Normal && self.state.verdict != OVER
    }

    /// Is the object normal only because its monitors have ended their alerts? They also do that when they go blind.
    pub(crate) fn has_only_ended_alerts(&self) -> bool {
        self.state.reason == Some(VerdictReason::AlertsEnded) && self.level() == Level::Normal
    }

    /// The verdict in words, or why it is not known whether the problem goes on.
    pub(crate) fn title(&self) -> String {
        match (&self.lost_alarm, self.state.basis) {
            (None, _) if self.is_dismissed() => "DISMISSED".to_owned(),
            (None, _) if self.has_expired => "ALARM EXPIRED".to_owned(),
            (None, _) if self.has_only_ended_alerts() => "ALERTS ENDED".to_owned(),
            (None, _) => self.state.verdict.replace('_', " "),
            (Some(_), Basis::Tie) => "AGENTS DISAGREE".to_owned(),
            (Some(_), _) => "AGENTS SILENT".to_owned(),
        }
    }
}

/// Keeps the newest kinds, and fills the list with the first findings. Returns how many it has removed.
pub(super) fn keep_shown(findings: &mut Vec<AgentFinding>) -> i64 {
    let before = findings.len();
    if before > MAX_SHOWN_FINDINGS {
        let numbers = findings.iter().filter_map(|finding| finding.kind_number);
        let newest = numbers.k_largest(MAX_SHOWN_FINDINGS / 4).collect_vec();
        let mut others = 0..MAX_SHOWN_FINDINGS - newest.len();
        findings.retain(|one| {
            one.kind_number.is_some_and(|own| newest.contains(&own)) || others.next().is_some()
        });
        findings.shrink_to_fit();
    }
    (before - findings.len()).try_into().unwrap_or(i64::MAX)
}
