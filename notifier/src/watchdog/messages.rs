//! Sends the messages about outages and warnings. They follow the same policy as those about objects, but need no Kafka: they have no
//! rows in the journal, no archive and no dead letters.

use std::sync::Arc;

use common::now_ms;
use tokio::task::JoinSet;

use crate::{
    config::TIMEOUTS,
    delivery::{Attempt, Dispatcher, senders::SendOutcome},
    policy::{
        NotificationPolicy, Timing,
        notice::Notice,
        outage::{Outage, OutageDetector, ProbeRound, checkpoint::OutageCheckpoint},
        recipient::Delivery,
        warning::{Warning, WarningDetector},
    },
    routing::{contact::ContactPoint, routes::RoutesWatch},
};

pub(super) struct OutageMessages {
    dispatcher: Arc<Dispatcher>,
    routes: RoutesWatch,
    application_ids: Vec<String>,
    pub(super) policy: NotificationPolicy,
    /// The outages as the policy last got them.
    known: Vec<Outage>,
    attempts: JoinSet<SendOutcome>,
}

impl OutageMessages {
    pub(super) fn new(
        dispatcher: Arc<Dispatcher>,
        routes: RoutesWatch,
        application_ids: Vec<String>,
        timing: Timing,
    ) -> Self {
        let own = routes.borrow().of_applications(&application_ids);
        Self {
            dispatcher,
            routes,
            application_ids,
            policy: NotificationPolicy::new(timing, own, []),
            known: Vec::new(),
            attempts: JoinSet::new(),
        }
    }

    /// Collects the outcomes of earlier attempts, and starts those that are due.
    pub(super) fn send(
        &mut self,
        detector: &OutageDetector,
        warnings: &[Warning],
        round: &ProbeRound,
    ) {
        if self.routes.has_changed().unwrap_or(false) {
            let routes = self.routes.borrow_and_update();
            self.policy
                .set_routes(routes.of_applications(&self.application_ids));
        }
        while let Some(Ok(outcome)) = self.attempts.try_join_next() {
            outcome.apply(&mut self.policy);
        }
        let known = std::mem::replace(&mut self.known, detector.outages());
        for outage in self
            .known
            .iter()
            .filter(|o| o.is_ours && !known.contains(o))
        {
            self.policy.outage(outage, now_ms());
        }
        self.policy.silence_outages(detector, round, now_ms());
        self.policy.warnings(warnings, now_ms());
        self.policy.probed(round, now_ms());
        for (to, notice) in self.policy.due(now_ms(), |_, _| ()) {
            self.attempts
                .spawn(attempt(Arc::clone(&self.dispatcher), to, notice));
        }
        drop(self.policy.changes());
    }

    /// Continues the outages and the messages in the `checkpoint` of an application.
    pub(super) fn restore(
        &mut self,
        id: &str,
        checkpoint: &OutageCheckpoint,
        detector: &mut OutageDetector,
    ) {
        for stored in detector.restore(checkpoint, id, &self.application_ids, now_ms()) {
            self.policy.restore_outage(&stored, now_ms());
            self.known.push(stored.outage);
        }
    }

    /// Continues the warnings about an application in its `checkpoint`.
    pub(super) fn restore_warnings(
        &mut self,
        id: &str,
        checkpoint: &OutageCheckpoint,
        detector: &mut WarningDetector,
    ) {
        detector.restore(checkpoint, id);
        for stored in checkpoint.warnings_of(id) {
            if !stored.told.is_empty() {
                self.policy.restore_warning(stored, now_ms());
            }
        }
    }
}

async fn attempt(
    dispatcher: Arc<Dispatcher>,
    to: Arc<ContactPoint>,
    notice: Notice,
) -> SendOutcome {
    let sending = dispatcher.send_in_turn(&to, &notice, TIMEOUTS.slow_server, || ());
    let (Attempt { answer, title, .. }, _) = sending.await;
    if answer.is_accepted() {
        tracing::info!(recipient = %to, title, "outage message sent");
    } else if answer.delivery == Delivery::Refused {
        tracing::error!(recipient = %to, title, "outage message refused for good: {answer}");
    } else {
        tracing::warn!(recipient = %to, title, "outage message not accepted, trying again: {answer}");
    }
    SendOutcome::new(&to, notice.at_ms, &answer)
}
