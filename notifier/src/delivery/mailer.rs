//! Sends notices by mail. Limits the number of connections, reuses them for waiting mails, and throttles failed logins.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use lettre::message::Mailbox;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::{
    Attempt, SendResult,
    mail::{MailWriter, ObjectNames},
    smtp::{SmtpClient, SmtpConnection, diagnosis::SmtpOutcome, reply::RefusalTracker},
};
use crate::config::Config;
use crate::policy::{notice::Notice, recipient::Delivery};

/// A connection that was idle for this time is not used again, because the server may have closed it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// After two refused logins, the next attempt waits for this time. Many servers lock out clients that try more often.
const LOGIN_BACKOFF: Duration = Duration::from_mins(3);

/// Writes mails and sends them.
pub(crate) struct Mailer {
    pub(super) writer: MailWriter,
    server: Arc<MailServer>,
}

/// The connections to the mail server and their limits, which all applications share.
struct MailServer {
    smtp: SmtpClient,
    /// A permit for each connection that may be open.
    turns: Semaphore,
    /// Each task that waits for a permit has a clone.
    waiting: Arc<()>,
    /// Connections for the tasks that wait.
    idle: Mutex<Vec<(SmtpConnection, Instant)>>,
    refusals: Mutex<RefusalTracker>,
    logins: Mutex<LoginThrottle>,
}

/// Decides when the notifier may log in.
#[derive(Default)]
struct LoginThrottle {
    /// How often the server rejected the login since the last successful one.
    refused: u32,
    /// The last refusal, and the time from which [`LOGIN_BACKOFF`] counts.
    last: Option<(SendResult, Instant)>,
}

impl LoginThrottle {
    /// Begins an attempt. If it is too early for that, returns the last refusal.
    fn begin(&mut self, now: Instant) -> Result<(), SendResult> {
        if let Some((answer, tried)) = self.last.as_mut().filter(|_| self.refused > 1) {
            if now.duration_since(*tried) < LOGIN_BACKOFF {
                let mut answer = answer.clone();
                answer.detail += "; after two refusals, a login is tried only every 3 minutes";
                return Err(answer);
            }
            // Mails for other recipients wait for the outcome of this attempt.
            *tried = now;
        }
        Ok(())
    }

    /// Takes the outcome of an attempt. Only a refused user name or password counts as a refusal (RFC 4954, 6).
    fn end(&mut self, failure: Option<&SendResult>, now: Instant) {
        match failure {
            None => *self = Self::default(),
            Some(answer) if matches!(answer.code, 534 | 535 | 538) => {
                self.refused += 1;
                self.last = Some((answer.clone(), now));
            }
            Some(_) => {}
        }
    }
}

impl Mailer {
    pub(super) fn new(config: &Config) -> anyhow::Result<Self> {
        Ok(Self {
            writer: MailWriter::new(config)?,
            server: Arc::new(MailServer {
                smtp: SmtpClient::new(config)?,
                turns: Semaphore::new(config.smtp.smtp_connections),
                waiting: Arc::default(),
                idle: Mutex::default(),
                refusals: Mutex::default(),
                logins: Mutex::default(),
            }),
        })
    }

    /// A mailer for another application, with the same connections.
    pub(super) fn for_application(&self, config: &Config) -> anyhow::Result<Self> {
        Ok(Self {
            writer: MailWriter::new(config)?,
            server: Arc::clone(&self.server),
        })
    }

    /// Waits until the caller may use a connection.
    pub(super) async fn turn(&self) -> Option<SemaphorePermit<'_>> {
        let _waiting = Arc::clone(&self.server.waiting);
        self.server.turns.acquire().await.ok()
    }

    /// Checks that the server accepts a connection and the login.
    pub(crate) async fn check(&self) -> Result<(), SendResult> {
        let _turn = self.turn().await;
        self.pass_on(self.connect().await?).await;
        Ok(())
    }

    /// Keeps a connection that works if a task waits for it, and otherwise closes it.
    async fn pass_on(&self, connection: SmtpConnection) {
        if self.server.idle.lock().len() + 1 < Arc::strong_count(&self.server.waiting) {
            return self.server.idle.lock().push((connection, Instant::now()));
        }
        connection.quit().await;
    }

    /// A connection that was passed on. Otherwise connects and logs in, unless the server has just refused several logins.
    async fn connect(&self) -> Result<SmtpConnection, SendResult> {
        self.server
            .idle
            .lock()
            .retain(|(_, since)| since.elapsed() < IDLE_TIMEOUT);
        if let Some((connection, _)) = self.server.idle.lock().pop() {
            return Ok(connection);
        }
        self.server.logins.lock().begin(Instant::now())?;
        let connected = self.server.smtp.connect().await;
        let connected = connected.map_err(|failure| self.with_remedy(failure));
        let failure = connected.as_ref().err();
        self.server.logins.lock().end(failure, Instant::now());
        connected
    }

    /// If a filter may have refused the mail, sends it again without the text of agents, and then also without the ids of objects.
    pub(super) async fn send(&self, to: &Mailbox, notice: &Notice) -> Attempt {
        let mail = match self.writer.write(notice, to) {
            Ok(mail) => mail,
            Err(error) => {
                return Attempt {
                    answer: SendResult::failed(Delivery::Refused, format!("{error:#}")),
                    title: "a mail that cannot be written".to_owned(),
                };
            }
        };
        let mut outcome = self.offer(to, &mail.bytes).await;
        for names in [ObjectNames::Defused, ObjectNames::Numbers] {
            if let Ok(refused) = &outcome
                && refused.may_be_about_content()
                && let Ok(shorter) = self.writer.write_without_agent_text(notice, to, names)
            {
                let reply = &refused.answer.detail;
                tracing::warn!(%to, reply, ?names, "the server refuses the content of a mail; sending it without the text of agents");
                outcome = self.offer(to, &shorter.bytes).await;
            }
        }
        Attempt {
            answer: self.judge(to, outcome),
            title: format!("{} {}", mail.subject, mail.message_id),
        }
    }

    /// Sends a mail once. Fails if it cannot connect to the server.
    async fn offer(&self, to: &Mailbox, bytes: &[u8]) -> Result<SmtpOutcome, SendResult> {
        let connection = self.connect().await?;
        Ok(self.send_on(connection, to, bytes).await)
    }

    fn judge(&self, to: &Mailbox, outcome: Result<SmtpOutcome, SendResult>) -> SendResult {
        match outcome {
            Ok(SmtpOutcome { step, answer }) => {
                let mut refusals = self.server.refusals.lock();
                refusals.judge(to.email.as_ref(), step.phase(), answer, Instant::now())
            }
            Err(answer) => answer,
        }
    }

    /// Sends a mail for `notifier test`, on a connection of its own.
    pub(super) async fn test(&self, to: &Mailbox, bytes: &[u8]) -> SmtpOutcome {
        match self.server.smtp.connect_for_test().await {
            Ok(connection) => self.send_on(connection, to, bytes).await,
            Err(failure) => failure,
        }
    }

    async fn send_on(
        &self,
        mut connection: SmtpConnection,
        to: &Mailbox,
        bytes: &[u8],
    ) -> SmtpOutcome {
        let outcome = connection
            .send(self.writer.sender(), &to.email, bytes)
            .await;
        match outcome.answer.delivery {
            Delivery::Accepted => self.pass_on(connection).await,
            // The server may still wait for content, and would take QUIT for a part of it.
            Delivery::Unknown => {}
            _ => connection.quit().await,
        }
        outcome
    }

    /// The answer for the log and `/readyz`, which also says what to do if that is known.
    fn with_remedy(&self, failure: SmtpOutcome) -> SendResult {
        let remedy = failure.remedy(self.server.smtp.args());
        let mut answer = failure.answer;
        if let Some(remedy) = remedy {
            answer.detail = format!("{}; {remedy}", answer.detail);
        }
        answer
    }
}

#[cfg(test)]
mod tests;
