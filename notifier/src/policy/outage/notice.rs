//! Writes outages as a notice, so that the templates of all chats and pagers can show them.

use common::schema::Severity;

use super::{Outage, OutageCause, OutageScope};
use crate::{
    policy::{
        incident::normal_state,
        notice::{AlertIdentity, Notice, NoticeEntry, NoticeItem},
    },
    routing::{
        contact::{ContactPoint, RecipientKind},
        routes::Routes,
    },
};

const INTERRUPTED: &str = "ALERTING_INTERRUPTED";
const RESTORED: &str = "ALERTING_RESTORED";
const ALERT_NAME: &str = "alerting-outage";

impl Notice {
    pub(crate) fn of_outages(
        outages: &[Outage],
        to: &ContactPoint,
        routes: &Routes,
        at_ms: i64,
    ) -> Self {
        let mut notice = Self::empty(&to.address, routes, at_ms).with_secrets_of(to);
        for outage in outages {
            let item = item(outage, to, routes);
            notice.covers.push(NoticeEntry {
                object_id: item.state.object_id.clone(),
                verdict: item.state.verdict.clone(),
                is_open: outage.is_open(),
                ..NoticeEntry::default()
            });
            notice.items.push(item);
        }
        notice
    }

    /// A notice has either outages or objects.
    pub(crate) fn is_about_outages(&self) -> bool {
        self.items.first().is_some_and(|item| item.outage.is_some())
    }
}

fn item(outage: &Outage, to: &ContactPoint, routes: &Routes) -> NoticeItem {
    let changed_ms = outage.ended_ms.unwrap_or(outage.began_ms);
    let name = match (&outage.scope, outage.failure.cause, to.kind) {
        // Kafka may have worked. Other recipients need its name to resolve the alert.
        (
            OutageScope::Kafka,
            OutageCause::Unwatched,
            RecipientKind::Person | RecipientKind::Chat,
        ) => "notifier",
        (scope, ..) => scope.name(),
    };
    let mut state = normal_state(name, ALERT_NAME, RESTORED, changed_ms);
    if outage.is_open() {
        (state.verdict, state.severity) = (INTERRUPTED.to_owned(), Some(Severity::Critical));
    }
    // The alert has no time in its identity, so that all notifiers trigger and resolve the same one.
    let mut alert = AlertIdentity::of(INTERRUPTED);
    let own = routes.of_outage(&to.address, outage.scope.application_id());
    let labels = own.flat_map(|route| route.settings.labels.clone());
    for (name, value) in labels.chain([("severity".to_owned(), "critical".to_owned())]) {
        alert.labels.entry(name).or_insert(value);
    }
    NoticeItem {
        state,
        known: None,
        started_ms: outage.began_ms,
        changed_ms,
        paused_ms: None,
        lost_alarm: None,
        taken: None,
        earlier: None,
        evidence: None,
        present: None,
        agents: (0, 0),
        runbook: None,
        contact: None,
        alert: Some(alert),
        replaced: None,
        is_acknowledgement: false,
        agent: None,
        outage: Some(Box::new(outage.clone())),
    }
}
