//! Compares the open alarms with what their recipients have accepted, and the routes with the recipients in the journal.

use itertools::Itertools as _;

use super::{
    NotificationPolicy, TrackedObject,
    pending::{NotificationLogEntry, NotifyReason},
    recipient::Recipient,
};
use crate::routing::Level;

/// A notice without an outcome for this time counts as failed, in ms.
const MAX_ATTEMPT_MS: i64 = 20_000;

/// How far an alarm has come towards one recipient.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reach {
    /// No route asks for it now.
    NotDue,
    Failed,
    /// It is due, and nothing speaks against its delivery.
    OnItsWay,
    Accepted,
}

impl Reach {
    fn of(known: &NotificationLogEntry, recipient: &Recipient, now_ms: i64) -> Self {
        if known.is_refused {
            return Self::Failed;
        } else if known.is_open && known.verdict.is_some() {
            return Self::Accepted;
        }
        let Some(firing) = known
            .pending
            .filter(|pending| pending.reason == NotifyReason::Firing)
        else {
            return Self::NotDue;
        };
        let is_slow = recipient
            .sending
            .iter()
            .any(|notice| now_ms - notice.at_ms > MAX_ATTEMPT_MS);
        match firing.is_due(now_ms) {
            _ if firing.was_rejected => Self::Failed,
            true if recipient.has_failed() || is_slow => Self::Failed,
            true => Self::OnItsWay,
            false => Self::NotDue,
        }
    }
}

impl NotificationPolicy {
    /// The ids of the open alarms that all their recipients have refused, or have failed to accept.
    pub(crate) fn undelivered(&self, now_ms: i64) -> impl Iterator<Item = &String> {
        self.objects
            .awake_at(now_ms)
            .filter(move |(_, object)| self.is_undelivered(object, now_ms))
            .map(|(id, _)| id)
    }

    fn is_undelivered(&self, object: &TrackedObject, now_ms: i64) -> bool {
        let tracked = &object.tracked;
        if !tracked.subject.is_object() || tracked.level() != Level::Alarm || tracked.is_attended()
        {
            return false;
        }
        let all = object
            .told
            .iter()
            .filter_map(|(to, known)| Some(Reach::of(known, self.recipients.get(to)?, now_ms)));
        all.max() == Some(Reach::Failed)
    }

    /// Has the recipient `to` refused or failed to accept what it should have been told?
    pub(super) fn has_failed(&self, to: &str, known: &NotificationLogEntry, now_ms: i64) -> bool {
        let recipient = self.recipients.get(to);
        recipient.is_some_and(|recipient| Reach::of(known, recipient, now_ms) == Reach::Failed)
    }

    /// Stores the name of each recipient of the routes in its row. Returns the names that the rows had, and the routes lack.
    pub(super) fn note_recipients(&mut self) -> Vec<String> {
        let mut missing = Vec::new();
        for (to, recipient) in &mut self.recipients {
            let name = self.routes.contact(to).map(ToString::to_string);
            if recipient.name != name {
                let is_missing = name.is_none();
                let old = std::mem::replace(&mut recipient.name, name);
                missing.extend(old.filter(|_| is_missing));
                self.changed_recipients.insert(to.clone());
            }
        }
        missing.into_iter().sorted().collect()
    }

    /// The names of the recipients that the journal's last writer had, and the routes at this start did not.
    pub(crate) fn missing_recipients(&self) -> &[String] {
        &self.missing_recipients
    }
}
