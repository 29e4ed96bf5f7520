//! Sends notices by mail. Keeps connections for the next mails, and decides when to log in.

use std::time::{Duration, Instant};

use lettre::message::Mailbox;
use parking_lot::Mutex;

use super::{
    Answer, Attempt,
    mail::Writer,
    smtp::{Client, Connection, answer::Refusals},
};
use crate::Config;
use crate::knowledge::{notice::Notice, recipient::Delivery};

/// A connection that was idle for this time is not used again, because the server may have closed it.
const IDLE: Duration = Duration::from_secs(2);
/// After two refused logins, the next attempt waits for this time. Many servers lock out clients that try more often.
const LOGIN_AGAIN: Duration = Duration::from_mins(3);

/// Writes mails and sends them.
pub(crate) struct Mails {
    pub(super) writer: Writer,
    smtp: Client,
    /// Connections that can send another mail. A connection is returned here only after a mail was accepted.
    idle: Mutex<Vec<(Connection, Instant)>>,
    refusals: Mutex<Refusals>,
    logins: Mutex<Logins>,
}

/// Decides when the notifier may log in.
#[derive(Default)]
struct Logins {
    /// How often the server has refused the login since the last successful one.
    refused: u32,
    /// The last refusal, and the time from which [`LOGIN_AGAIN`] counts.
    last: Option<(Answer, Instant)>,
}

impl Logins {
    /// Begins an attempt. If it is too early for that, returns the last refusal.
    fn begin(&mut self, now: Instant) -> Result<(), Answer> {
        if let Some((answer, tried)) = self.last.as_mut().filter(|_| self.refused > 1) {
            if now.duration_since(*tried) < LOGIN_AGAIN {
                return Err(answer.clone());
            }
            // Mails for other recipients wait for the outcome of this attempt.
            *tried = now;
        }
        Ok(())
    }

    /// Takes the outcome of an attempt. Only a refused user name or password counts as a refusal (RFC 4954, 6).
    fn end(&mut self, failure: Option<&Answer>, now: Instant) {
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

impl Mails {
    pub(super) fn new(config: &Config) -> anyhow::Result<Self> {
        Ok(Self {
            writer: Writer::new(config)?,
            smtp: Client::new(&config.smtp)?,
            idle: Mutex::default(),
            refusals: Mutex::default(),
            logins: Mutex::default(),
        })
    }

    /// Connects and logs in, unless the server has just refused several logins.
    pub(crate) async fn connect(&self) -> Result<Connection, Answer> {
        self.logins.lock().begin(Instant::now())?;
        let connected = self.smtp.connect().await;
        let failure = connected.as_ref().err();
        self.logins.lock().end(failure, Instant::now());
        connected
    }

    pub(super) async fn send(&self, to: &Mailbox, notice: &Notice) -> Attempt {
        match self.writer.write(notice, to) {
            Ok(mail) => Attempt {
                answer: self.attempt(to, &mail.bytes).await,
                title: format!("{} {}", mail.subject, mail.message_id),
                message: mail.bytes,
            },
            Err(error) => Attempt {
                answer: Answer::failed(Delivery::Refused, format!("{error:#}")),
                title: "a mail that cannot be written".to_owned(),
                message: Vec::new(),
            },
        }
    }

    pub(super) async fn attempt(&self, to: &Mailbox, bytes: &[u8]) -> Answer {
        self.idle.lock().retain(|(_, since)| since.elapsed() < IDLE);
        let idle = self.idle.lock().pop();
        let mut connection = match idle {
            Some((connection, _)) => connection,
            None => match self.connect().await {
                Ok(connection) => connection,
                Err(answer) => return answer,
            },
        };
        let (phase, answer) = connection
            .send(self.writer.sender(), &to.email, bytes)
            .await;
        if answer.delivery == Delivery::Accepted {
            self.idle.lock().push((connection, Instant::now()));
        }
        let mut refusals = self.refusals.lock();
        refusals.judge(to.email.as_ref(), phase, answer, Instant::now())
    }
}

#[cfg(test)]
mod tests;
