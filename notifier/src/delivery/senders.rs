//! Sends notices. Each recipient gets one notice at a time, in a task of its own.

use std::{collections::HashMap, sync::Arc};

use ::metrics::{counter, histogram};
use common::{now_ms, schema::IncidentMessage};
use tokio::{sync::mpsc, task::JoinSet};
use tracing::Instrument as _;

use super::{Attempt, Dispatcher, SendResult, dead_letters::DeadLetters};
use crate::{
    config::{Timeouts, millis},
    health::{Component, Health},
    metrics,
    policy::{NotificationPolicy, notice::Notice, recipient::Delivery},
    routing::{
        Address,
        contact::{ContactPoint, RecipientKind},
    },
};

/// The parts that all tasks share.
pub(crate) struct SendContext {
    /// Sends messages.
    pub dispatcher: Dispatcher,
    /// Stores messages that were refused, and records that are not states.
    pub dead_letters: DeadLetters,
    /// State for `/readyz`.
    pub health: Health,
    pub timeouts: Timeouts,
}

/// What has become of a notice. Times are in ms since 1970.
#[derive(Debug, Clone)]
pub(crate) struct SendOutcome {
    pub to: Address,
    /// When the notice was written.
    pub at_ms: i64,
    pub delivery: Delivery,
    /// The end of the pause that the server has asked for.
    pub retry_ms: Option<i64>,
}

impl SendOutcome {
    pub(crate) fn new(to: &ContactPoint, at_ms: i64, answer: &SendResult) -> Self {
        Self {
            to: to.address.clone(),
            at_ms,
            delivery: answer.delivery,
            retry_ms: answer
                .retry_after
                .map(|pause| now_ms().saturating_add(millis(pause))),
        }
    }

    pub(crate) fn apply(&self, policy: &mut NotificationPolicy) {
        policy.answered(&self.to, self.at_ms, self.delivery, now_ms());
        if let Some(until_ms) = self.retry_ms {
            policy.pause(&self.to, until_ms);
        }
    }
}

/// Starts a task for each notice, and collects the outcomes. Must be used in the context of a tokio runtime.
pub(crate) struct Senders {
    shared: Arc<SendContext>,
    archive: mpsc::Sender<IncidentMessage>,
    tasks: JoinSet<SendOutcome>,
    /// By recipient: when the notice that is being sent was written.
    busy: HashMap<Address, i64>,
    /// Outcomes that the journal does not have yet. After a failed transaction, the caller must process them again.
    /// Otherwise, accepted messages would be sent again.
    pub unstored: Vec<SendOutcome>,
}

impl Senders {
    /// Creates the senders. `archive` gets a record for each incident in an accepted message.
    pub(crate) fn new(shared: &Arc<SendContext>, archive: mpsc::Sender<IncidentMessage>) -> Self {
        Self {
            shared: Arc::clone(shared),
            archive,
            tasks: JoinSet::new(),
            busy: HashMap::new(),
            unstored: Vec::new(),
        }
    }

    /// Starts to send `notice`, unless it is already being sent. [`Self::outcome`] returns its outcome.
    pub(crate) fn send(&mut self, to: Arc<ContactPoint>, notice: Notice) {
        if self.busy.insert(to.address.clone(), notice.at_ms) == Some(notice.at_ms) {
            return;
        }
        let shared = Arc::clone(&self.shared);
        let archive = self.archive.clone();
        let span = tracing::Span::current();
        self.tasks.spawn(async move {
            let answer = shared.send(&to, &notice).instrument(span).await;
            let stories = notice.covers.into_iter().filter_map(|cover| cover.story);
            for (incident_id, news) in stories {
                let news = match answer.delivery {
                    Delivery::Accepted => news,
                    Delivery::Unconfirmed => news + " (not confirmed)",
                    _ => break,
                };
                // The queue is full only if the archive cannot be written. Its writer logs that.
                drop(archive.try_send(IncidentMessage {
                    incident_id,
                    recipient: to.to_string(),
                    news,
                    at_ms: now_ms(),
                }));
            }
            SendOutcome::new(&to, notice.at_ms, &answer)
        });
    }

    /// The next outcome, if there is one.
    pub(crate) fn outcome(&mut self) -> Option<SendOutcome> {
        let outcome = self.tasks.try_join_next()?.ok()?;
        self.busy.remove(&outcome.to);
        self.unstored.push(outcome.clone());
        Some(outcome)
    }

    /// Is a notice being sent?
    pub(crate) fn is_busy(&self) -> bool {
        !self.tasks.is_empty()
    }

    /// Aborts all notices that are being sent. The next active notifier sends them again. If that is this one, it still
    /// knows which messages were accepted or refused for good.
    pub(crate) fn abort(&mut self) {
        while self.outcome().is_some() {}
        // Dropping a `JoinSet` aborts its tasks.
        self.tasks = JoinSet::new();
        self.busy.clear();
        self.unstored.retain(|outcome| outcome.delivery.is_final());
    }
}

impl SendContext {
    /// Sends `notice`, and reports the outcome to the log, the metrics and `/readyz`.
    async fn send(&self, to: &ContactPoint, notice: &Notice) -> SendResult {
        let kind = match to.kind {
            RecipientKind::Person => "mail",
            _ => "alert",
        };
        let slow = self.timeouts.slow_server;
        let (attempt, duration) = self
            .dispatcher
            .send_in_turn(to, notice, slow, || {
                self.health
                    .set_contact(to, Some(&format!("no answer for {slow:?}")));
            })
            .await;
        let Attempt { answer, title, .. } = &attempt;
        let problem = answer.is_general.then_some(answer.detail.as_str());
        self.health.set_contact(to, problem);
        match answer.delivery {
            Delivery::Accepted | Delivery::Unconfirmed => {
                match answer.delivery {
                    Delivery::Accepted => tracing::info!(recipient = %to, title, "{kind} sent"),
                    _ => tracing::info!(recipient = %to, title, "{kind} handed over: {answer}"),
                }
                histogram!(metrics::MAIL_SECONDS, self.health.labels()).record(duration);
                counter!(metrics::MAILS_SENT, self.health.labels()).increment(1);
                self.health.set_refusal(to, None);
            }
            Delivery::Refused => return self.give_up(to, notice, attempt).await,
            Delivery::Rejected if notice.needs_dead_letter => {
                return self.give_up(to, notice, attempt).await;
            }
            Delivery::Retry | Delivery::Rejected | Delivery::Unknown => {
                let is_unknown = answer.delivery == Delivery::Unknown;
                let kind = if is_unknown { "unknown" } else { "retry" };
                tracing::warn!(recipient = %to, title, kind, "notice not accepted, trying again: {answer}");
                self.health.retried(kind);
            }
        }
        attempt.answer
    }

    /// Writes a refused message to the dead letters. If that is not possible, the message must be sent again.
    async fn give_up(&self, to: &ContactPoint, notice: &Notice, attempt: Attempt) -> SendResult {
        let mut answer = attempt.answer;
        let title = attempt.title;
        let what = match answer.delivery {
            Delivery::Rejected => {
                "notice rejected repeatedly; only its open alarms are tried again"
            }
            _ => "notice refused for good",
        };
        tracing::error!(recipient = %to, title, "{what}, writing it to the dead letters: {answer}");
        self.health.refused();
        self.health.set_refusal(to, Some(&answer.detail));
        let letters = &self.dead_letters;
        let detail = format!("{to}: {answer}: {title}");
        let writing = letters.write_message(&to.address, notice, &detail, self.timeouts);
        match writing.await {
            Ok(()) => self.health.set_ok(Component::DEAD_LETTERS),
            Err(error) => {
                let why = format!("the refused message to {to} cannot be written: {error:#}");
                tracing::error!("{why}");
                self.health.set_failed(Component::DEAD_LETTERS, &why);
                answer.delivery = Delivery::Retry;
            }
        }
        answer
    }
}

#[cfg(test)]
mod tests;
