//! Decides when a recipient gets a message about outages, and retries it.

use std::collections::BTreeMap;

use super::{Outage, OutageCause, OutageScope, checkpoint::OutageReceipt};
use crate::{
    policy::{
        Timing,
        notice::Notice,
        recipient::{Delivery, MAX_RESENDS},
    },
    routing::{
        contact::{ContactPoint, RecipientKind},
        routes::Routes,
    },
};

/// Time between two repeats of an open alert to an Alertmanager, which would otherwise resolve it.
const REPEAT_MS: i64 = 60_000;
/// The message about an end is retried for this time.
const MAX_END_AGE_MS: i64 = 24 * 60 * 60_000;

/// What one recipient was sent about outages. Times are in ms since 1970.
#[derive(Debug, Default)]
pub(crate) struct OutageOutbox {
    /// Each outage as it was last delivered, with the time of the first notice about it.
    delivered: BTreeMap<OutageScope, (Outage, i64)>,
    /// The content and the time of the latest notice.
    latest: (Vec<Outage>, i64),
    is_in_flight: bool,
    /// When the next attempt is made; `None` if nothing is pending.
    due_ms: Option<i64>,
    failures: u32,
    unknown_outcomes: u32,
}

impl OutageOutbox {
    /// The outbox of a new recipient, which is not told of the `outages` that are already over.
    pub(crate) fn new(outages: &[Outage]) -> Self {
        let ended = outages.iter().filter(|outage| !outage.is_open());
        Self {
            delivered: ended.map(|o| (o.scope.clone(), (o.clone(), 0))).collect(),
            ..Self::default()
        }
    }

    /// What was delivered about `outage`.
    pub(crate) fn receipt(&self, outage: &Outage) -> Option<OutageReceipt> {
        Some(OutageReceipt {
            thread_ms: self.thread(outage)?,
            has_end: !self.delivered[&outage.scope].0.is_open(),
        })
    }

    /// Records what another notifier has delivered about `outage`.
    pub(crate) fn restore(&mut self, outage: &Outage, receipt: OutageReceipt) {
        let mut sent = outage.clone();
        sent.ended_ms.take_if(|_| !receipt.has_end);
        self.delivered
            .insert(outage.scope.clone(), (sent, receipt.thread_ms));
    }

    /// Does news about `outage` wait to be sent, as of the last call of [`Self::due`]?
    pub(crate) fn is_waiting_with(&self, outage: &Outage) -> bool {
        self.due_ms.is_some() && self.is_new(outage)
    }

    fn is_new(&self, outage: &Outage) -> bool {
        let delivered = self.delivered.get(&outage.scope);
        delivered.is_none_or(|(sent, _)| sent != outage)
    }

    /// The notice to send at `now_ms`, if any. Call [`Self::answered`] with its outcome.
    pub(crate) fn due(
        &mut self,
        outages: &[Outage],
        to: &ContactPoint,
        routes: &Routes,
        timing: Timing,
        now_ms: i64,
    ) -> Option<Notice> {
        if self.is_in_flight {
            return None;
        }
        let content = self.pending(outages, to, routes, now_ms);
        if content.is_empty() {
            (self.due_ms, self.failures) = (None, 0);
            return None;
        }
        let wait_ms = match to.kind {
            RecipientKind::Pager | RecipientKind::Alertmanager => 0,
            _ => timing.group_wait_ms,
        };
        if now_ms < *self.due_ms.get_or_insert(now_ms.saturating_add(wait_ms)) {
            return None;
        }
        // A mail that is sent again keeps its time, and thereby its Message-ID.
        if content != self.latest.0 || to.kind != RecipientKind::Person {
            (self.latest, self.unknown_outcomes) = ((content, now_ms), 0);
        }
        self.is_in_flight = true;
        let (content, at_ms) = &self.latest;
        let mut notice = Notice::of_outages(content, to, routes, *at_ms);
        notice
            .threads
            .extend(content.iter().find_map(|outage| self.thread(outage)));
        Some(notice)
    }

    /// The outages for the next notice, the open ones first.
    fn pending(
        &self,
        outages: &[Outage],
        to: &ContactPoint,
        routes: &Routes,
        now_ms: i64,
    ) -> Vec<Outage> {
        let is_wanted = |outage: &&Outage| {
            let mut own = routes.of_outage(&to.address, outage.scope.application_id());
            // One message covers the gap of all applications, but a pager can have an open alert for each.
            let is_covered = outage.failure.cause == OutageCause::Unwatched
                && outage.scope != OutageScope::Kafka
                && to.kind != RecipientKind::Pager;
            outage.is_ours
                && outage
                    .ended_ms
                    .is_none_or(|ms| now_ms - ms < MAX_END_AGE_MS)
                && (own.next().is_some() && !is_covered || self.thread(outage).is_some())
        };
        let mut content = Vec::from_iter(outages.iter().filter(is_wanted).cloned());
        let has_news = content.iter().any(|outage| self.is_new(outage));
        let repeats_open = match to.kind {
            RecipientKind::Webhook => has_news,
            RecipientKind::Alertmanager => has_news || now_ms - self.latest.1 >= REPEAT_MS,
            _ => false,
        };
        content.retain(|outage| self.is_new(outage) || repeats_open && outage.is_open());
        content.sort_by_key(|outage| outage.ended_ms);
        if to.kind == RecipientKind::Pager {
            content.truncate(1);
        }
        content
    }

    /// The time of the first delivered notice about `outage`.
    fn thread(&self, outage: &Outage) -> Option<i64> {
        let (sent, at_ms) = self.delivered.get(&outage.scope)?;
        // The beginning of an outage can move back, when a gap before it is found.
        (sent.began_ms >= outage.began_ms).then_some(*at_ms)
    }

    /// Takes the outcome of an attempt. `retry_after_ms` is the pause that the server has asked for, or 0.
    pub(crate) fn answered(
        &mut self,
        delivery: Delivery,
        retry_after_ms: i64,
        timing: Timing,
        now_ms: i64,
    ) {
        self.is_in_flight = false;
        self.unknown_outcomes += u32::from(delivery == Delivery::Unknown);
        // After an unknown outcome, a person may be receiving every copy.
        if delivery.is_final() || self.unknown_outcomes >= MAX_RESENDS {
            for outage in std::mem::take(&mut self.latest.0) {
                let thread = self.thread(&outage).unwrap_or(self.latest.1);
                self.delivered
                    .insert(outage.scope.clone(), (outage, thread));
            }
            (self.due_ms, self.failures) = (None, 0);
        } else {
            let pause_ms = timing.backoff_ms(self.failures).min(timing.retry_ms.1);
            self.due_ms = Some(now_ms.saturating_add(pause_ms.max(retry_after_ms)));
            self.failures = self.failures.saturating_add(1);
        }
    }

    /// Does a message wait for a retry?
    pub(crate) fn is_failing(&self) -> bool {
        self.failures > 0
    }
}
