//! Says which channels do not accept messages, and whether that keeps alarms from getting through.

use common::now_ms;
use itertools::Itertools as _;

use super::{Component, Health};
use crate::{
    policy::{conditions::WarningKind, warning::Finding},
    routing::{
        MAIL_SERVER,
        contact::{ContactPoint, RecipientKind},
        routes::Routes,
    },
};

/// Maximum number of objects or channels that a problem names.
const MAX_NAMED: usize = 3;

impl Health {
    /// Records why `to` has refused its last message for good, or that it has accepted it.
    pub(crate) fn set_refusal(&self, to: &ContactPoint, why: Option<&str>) {
        let mut refusals = self.refusals.lock();
        match why {
            Some(why) => refusals.insert(
                to.address.clone(),
                (format!("{to} rejected a message: {why}"), now_ms()),
            ),
            None => refusals.remove(&to.address),
        };
    }

    /// A finding for the mail server, and for each webhook and mailbox, that has not accepted its last message.
    pub(crate) fn failing_channels(&self) -> Vec<Finding> {
        let mut found = Vec::new();
        if let Some((line, _)) = self.parts.lock().get(&Component::SMTP) {
            found.push(channel_down(MAIL_SERVER, line, None));
        }
        for (to, (line, _)) in &*self.webhooks.lock() {
            found.push(channel_down(to, line, None));
        }
        for (to, (line, at_ms)) in &*self.refusals.lock() {
            found.push(channel_down(to, line, Some(*at_ms)));
        }
        found
    }

    /// Why alarms do not reach anybody: an open one was not accepted, or all channels for alarms are down. `routes` are
    /// those of the application. `None` on a standby.
    pub(crate) fn delivery_problem(&self, routes: impl FnOnce() -> Routes) -> Option<String> {
        let undelivered = self.undelivered.lock().clone();
        let channels = self.failing_channels();
        let what = if !undelivered.is_empty() {
            let ids = undelivered.iter().k_smallest(MAX_NAMED).join(", ");
            let more = if undelivered.len() > MAX_NAMED {
                ", …"
            } else {
                ""
            };
            format!("no recipient has accepted the alarm of {ids}{more}")
        } else if self.is_active() && !channels.is_empty() && self.are_all_down(&routes()) {
            "no recipient of alarms can be reached".to_owned()
        } else {
            return None;
        };
        let reasons = channels
            .into_iter()
            .take(MAX_NAMED)
            .map(|channel| channel.detail);
        Some(std::iter::once(what).chain(reasons).join("; "))
    }

    fn are_all_down(&self, routes: &Routes) -> bool {
        let mut recipients = routes.recipients_of_alarms().peekable();
        recipients.peek().is_some() && recipients.all(|to| self.is_down(to))
    }

    /// Test logins show when the mail server is back. A webhook has none, so it is known to be down only while it is retried.
    fn is_down(&self, to: &ContactPoint) -> bool {
        if to.kind == RecipientKind::Person {
            return !self.is_working(Component::SMTP);
        }
        let is_retrying = self.notices.lock().is_retrying;
        is_retrying && self.webhooks.lock().contains_key(&to.address)
    }
}

fn channel_down(channel: &str, detail: &str, at_ms: Option<i64>) -> Finding {
    Finding {
        kind: WarningKind::ChannelDown,
        about: channel.to_owned(),
        detail: detail.to_owned(),
        at_ms,
    }
}
