//! Sends the messages about outages. Unlike those about incidents, they have no archive or dead letters.

use std::{collections::BTreeMap, sync::Arc};

use common::now_ms;
use tokio::task::JoinSet;

use crate::{
    config::{TIMEOUTS, millis},
    delivery::{Attempt, Dispatcher, SendResult},
    policy::{
        Timing,
        notice::Notice,
        outage::{
            Outage, OutageDetector,
            checkpoint::{OutageCheckpoint, StoredOutage},
            outbox::OutageOutbox,
        },
        recipient::Delivery,
    },
    routing::{
        Address,
        contact::ContactPoint,
        routes::{Routes, RoutesWatch},
    },
};

pub(super) struct OutageMessages {
    dispatcher: Arc<Dispatcher>,
    routes: RoutesWatch,
    application_ids: Vec<String>,
    timing: Timing,
    outboxes: BTreeMap<Address, OutageOutbox>,
    attempts: JoinSet<(Address, SendResult)>,
}

impl OutageMessages {
    pub(super) fn new(
        dispatcher: Arc<Dispatcher>,
        routes: RoutesWatch,
        application_ids: Vec<String>,
        timing: Timing,
    ) -> Self {
        Self {
            dispatcher,
            routes,
            application_ids,
            timing,
            outboxes: BTreeMap::new(),
            attempts: JoinSet::new(),
        }
    }

    /// Collects the outcomes of earlier attempts, and starts those that are due.
    pub(super) fn send(&mut self, outages: &[Outage]) {
        if outages.is_empty() {
            return;
        }
        while let Some(Ok((to, answer))) = self.attempts.try_join_next() {
            if let Some(outbox) = self.outboxes.get_mut(&to) {
                let pause_ms = answer.retry_after.map_or(0, millis);
                outbox.answered(answer.delivery, pause_ms, self.timing, now_ms());
            }
        }
        let routes = self.update_recipients(outages);
        for to in routes.contacts() {
            let outbox = self.outboxes.entry(to.address.clone()).or_default();
            if let Some(notice) = outbox.due(outages, to, &routes, self.timing, now_ms()) {
                self.attempts.spawn(attempt(
                    Arc::clone(&self.dispatcher),
                    Arc::clone(to),
                    notice,
                ));
            }
        }
    }

    /// Gives each recipient of the current routes an outbox, and returns these routes.
    fn update_recipients(&mut self, outages: &[Outage]) -> Routes {
        let routes = self.routes.borrow().of_applications(&self.application_ids);
        self.outboxes.retain(|to, _| routes.contact(to).is_some());
        for to in routes.contacts() {
            let outbox = self.outboxes.entry(to.address.clone());
            outbox.or_insert_with(|| OutageOutbox::new(outages));
        }
        routes
    }

    /// Continues the outages and the messages in the `checkpoint` of an application.
    pub(super) fn restore(
        &mut self,
        id: &str,
        checkpoint: &OutageCheckpoint,
        detector: &mut OutageDetector,
    ) {
        // This comes first, because a new outbox skips the outages that have ended.
        self.update_recipients(&detector.outages());
        for stored in detector.restore(checkpoint, id, &self.application_ids, now_ms()) {
            for (to, receipt) in stored.receipts {
                if let Some(outbox) = self.outboxes.get_mut(&to) {
                    outbox.restore(&stored.outage, receipt);
                }
            }
        }
    }

    /// Those of the `outages` about which this notifier has yet to send something.
    pub(super) fn unfinished(&self, outages: &[Outage]) -> Vec<StoredOutage> {
        let is_unfinished = |outage: &&Outage| {
            let is_waiting = self
                .outboxes
                .values()
                .any(|outbox| outbox.is_waiting_with(outage));
            outage.is_ours && (outage.is_open() || is_waiting)
        };
        let store = |outage: &Outage| StoredOutage {
            outage: outage.clone(),
            receipts: (self.outboxes.iter())
                .filter_map(|(to, outbox)| Some((to.clone(), outbox.receipt(outage)?)))
                .collect(),
        };
        outages.iter().filter(is_unfinished).map(store).collect()
    }

    /// Does a message wait for a retry?
    pub(super) fn is_failing(&self) -> bool {
        self.outboxes.values().any(OutageOutbox::is_failing)
    }
}

async fn attempt(
    dispatcher: Arc<Dispatcher>,
    to: Arc<ContactPoint>,
    notice: Notice,
) -> (Address, SendResult) {
    let sending = dispatcher.send_in_turn(&to, &notice, TIMEOUTS.slow_server, || ());
    let (Attempt { answer, title, .. }, _) = sending.await;
    if answer.is_accepted() {
        tracing::info!(recipient = %to, title, "outage message sent");
    } else if answer.delivery == Delivery::Refused {
        tracing::error!(recipient = %to, title, "outage message refused for good: {answer}");
    } else {
        tracing::warn!(recipient = %to, title, "outage message not accepted, trying again: {answer}");
    }
    (to.address.clone(), answer)
}
