//! Tracks warnings as incidents, so that they are grouped and retried like any other subject.
//!
//! People get one message. A webhook or an Alertmanager gets an alert, which is resolved when the warning ends.

use common::schema::ObjectState;
use itertools::Itertools as _;

use super::{Finding, StoredWarning, Warning};
use crate::{
    policy::{
        NotificationPolicy, TrackedObject,
        conditions::{About, ConditionLevel, WarningKind},
        incident::normal_state,
        notice::NoticeItem,
        outage::ApplicationProbe,
        pending::NotificationLogEntry,
        subject::Subject,
    },
    routing::{Address, MAIL_SERVER, contact::RecipientKind},
};

/// A message about a warning is retried for this time, in ms.
const MAX_AGE_MS: i64 = 24 * 60 * 60_000;

impl Warning {
    /// Identifies the warning among the subjects of the watchdog, and in alerts.
    pub(crate) fn id(&self) -> String {
        let cause = &self.cause;
        let kind = serde_json::json!(cause.kind);
        let kind = kind.as_str().unwrap_or_default();
        format!("{}/{kind}/{}", cause.application_id, cause.about)
    }

    fn verdict(&self) -> &'static str {
        self.cause.condition().verdict
    }

    fn is_escalation(&self) -> bool {
        self.cause.condition().level == ConditionLevel::Escalation
    }

    fn state(&self) -> ObjectState {
        let condition = self.cause.condition();
        let mut state = normal_state(
            &self.id(),
            condition.alert_name,
            condition.verdict,
            self.began_ms,
        );
        state.severity = Some(condition.severity());
        state
    }

    fn end_state(&self, now_ms: i64) -> ObjectState {
        let condition = self.cause.condition();
        normal_state(
            &self.id(),
            condition.alert_name,
            condition.end_verdict,
            now_ms,
        )
    }

    /// Does the recipient `to` not get this warning, although its routes ask for it?
    fn skips(&self, to: &str, kind: RecipientKind) -> bool {
        if self.is_escalation() {
            return kind != RecipientKind::Pager;
        }
        // A warning about its own channel would arrive only when it is no longer true.
        let about = self.cause.about.as_str();
        self.cause.condition().about == About::Channel
            && (about == to || about == MAIL_SERVER && kind == RecipientKind::Person)
    }

    /// Has a channel accepted a message since this warning about it was raised?
    fn is_mended(&self, findings: &[Finding]) -> bool {
        let is_found = |one: &Finding| one.cause(&self.cause.application_id) == self.cause;
        self.cause.condition().about == About::Channel && !findings.iter().any(is_found)
    }

    /// Removes from `item` what the routes say about their objects. A route's severity could make the alert ring.
    pub(in crate::policy) fn describe(&self, item: &mut NoticeItem) {
        self.name().clone_into(&mut item.state.object_id);
        item.runbook = None;
        item.contact = None;
        if let Some(alert) = &mut item.alert {
            alert
                .labels
                .insert("severity".to_owned(), "warning".to_owned());
        }
    }
}

impl TrackedObject {
    fn is_open_warning(&self) -> bool {
        self.tracked.subject.warning().is_some() && self.tracked.may_be_alarm()
    }

    fn awaits_delivery(&self) -> bool {
        let mut updates = self.told.iter().filter_map(|(_, known)| known.pending);
        updates.any(|pending| pending.is_change())
    }
}

impl NotificationPolicy {
    /// Takes all open warnings. Any other one ends once its message is delivered.
    pub(crate) fn warnings(&mut self, open: &[Warning], now_ms: i64) {
        for warning in open {
            self.warn(warning, &[], now_ms);
        }
        let open_ids = open.iter().map(Warning::id).collect_vec();
        let mut ended = Vec::new();
        self.objects.awake_mut().retain(|id, object| {
            let warning = object.tracked.subject.warning();
            let Some(warning) = warning.filter(|_| !open_ids.contains(id)) else {
                return true;
            };
            let is_outdated = now_ms - object.tracked.changed_ms >= MAX_AGE_MS;
            if object.is_open_warning() && (is_outdated || !object.awaits_delivery()) {
                ended.push((object.tracked.subject.clone(), warning.end_state(now_ms)));
            }
            object.is_open_warning() || !is_outdated
        });
        for (subject, state) in ended {
            self.track(subject, state, now_ms);
        }
    }

    /// Takes a warning of another notifier, with what that one has delivered.
    pub(crate) fn restore_warning(&mut self, stored: &StoredWarning, now_ms: i64) {
        self.warn(&stored.warning, &stored.told, now_ms);
    }

    /// Starts to track `warning` unless it is open. The recipients in `told` do not get it again.
    fn warn(&mut self, warning: &Warning, told: &[Address], now_ms: i64) {
        let subject = Subject::Warning(warning.clone().into());
        if let Some(open) = self
            .objects
            .get_mut(&warning.id())
            .filter(|open| open.is_open_warning())
        {
            open.tracked.subject = subject;
            return;
        }
        let known = NotificationLogEntry {
            verdict: Some(warning.verdict().to_owned()),
            is_open: true,
            sent_ms: now_ms,
            ..NotificationLogEntry::default()
        };
        let skipped = self
            .routes
            .contacts()
            .filter(|to| told.contains(&to.address) || warning.skips(&to.address, to.kind))
            .map(|to| (to.address.clone(), known.clone()))
            .collect();
        self.insert(subject, warning.state(), skipped, now_ms);
    }

    /// The open warnings about the application of `probe` that have recipients, none of which accepts them.
    fn undelivered_warnings(&self, probe: &ApplicationProbe, now_ms: i64) -> Vec<&Warning> {
        let mut found = Vec::new();
        for object in self.objects.awake().filter(|one| one.is_open_warning()) {
            let Some(warning) = object.tracked.subject.warning() else {
                continue;
            };
            let is_current =
                warning.cause.application_id == probe.id && !warning.is_mended(&probe.findings);
            let mut wanted = object
                .told
                .iter()
                .filter(|(to, _)| !warning.skips(to, self.routes.kind(to)));
            let have_all_failed = wanted.all(|(to, known)| self.has_failed(to, known, now_ms));
            if is_current && have_all_failed && !object.told.is_empty() {
                found.push(warning);
            }
        }
        found.sort_by_key(|warning| &warning.cause);
        found
    }

    /// The finding for the pagers if another warning reaches nobody.
    pub(crate) fn find_undelivered(
        &self,
        probe: &ApplicationProbe,
        now_ms: i64,
    ) -> Option<Finding> {
        let mut warnings = self.undelivered_warnings(probe, now_ms);
        warnings.retain(|warning| !warning.is_escalation());
        let mut lines = warnings
            .iter()
            .map(|warning| match warning.cause.condition().about {
                About::Channel => warning.detail.clone(),
                _ => format!("{} {}", warning.verdict().replace('_', " "), warning.name()),
            });
        (!warnings.is_empty()).then(|| Finding {
            kind: WarningKind::Undelivered,
            about: String::new(),
            detail: lines.join("; "),
            at_ms: None,
        })
    }

    /// Does a warning reach nobody, not even by a pager? Then only a missing heartbeat can tell.
    pub(crate) fn cannot_warn(&self, probe: &ApplicationProbe, now_ms: i64) -> bool {
        let warnings = self.undelivered_warnings(probe, now_ms);
        warnings.iter().any(|warning| warning.is_escalation())
    }

    /// The open warnings, for the checkpoint.
    pub(crate) fn open_warnings(&self) -> Vec<StoredWarning> {
        let open = self
            .objects
            .awake()
            .filter(|object| object.is_open_warning());
        open.filter_map(stored)
            .sorted_by_key(|one| one.warning.cause.clone())
            .collect()
    }
}

fn stored(object: &TrackedObject) -> Option<StoredWarning> {
    let told = object
        .told
        .iter()
        .filter(|(_, known)| known.verdict.is_some());
    Some(StoredWarning {
        warning: object.tracked.subject.warning()?.clone(),
        told: told.map(|(to, _)| to.clone()).collect(),
    })
}
