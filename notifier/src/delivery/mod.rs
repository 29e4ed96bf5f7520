//! Turns notices into mails and HTTP requests and sends them. Accepted messages are archived, and refused ones become
//! dead letters.

use std::{
    fmt,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use lettre::message::Mailbox;

mod alerts;
pub(crate) mod archive;
pub(crate) mod dead_letters;
mod http;
pub(crate) mod mail;
pub(crate) mod mailer;
pub(crate) mod senders;
pub(crate) mod smtp;
pub(crate) mod templates;
mod view;

use crate::{
    config::Config,
    policy::{notice::Notice, recipient::Delivery},
    routing::{Receiver, contact::ContactPoint},
};
use smtp::diagnosis::SmtpOutcome;

/// The result of an attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SendResult {
    /// What the result means for the message.
    pub delivery: Delivery,
    /// The server's reply, or the error of the connection.
    pub detail: String,
    /// Does the result concern the notifier or the server, and not only this recipient or this message?
    pub is_general: bool,
    /// The code of the server's reply; 0 if there was none.
    pub code: u16,
    /// The pause that the server has asked for.
    pub retry_after: Option<Duration>,
}

impl SendResult {
    /// An attempt has failed without a reply. Unless the message is refused, that concerns all recipients of the server.
    pub(crate) fn failed(delivery: Delivery, detail: String) -> Self {
        Self {
            delivery,
            detail,
            is_general: delivery != Delivery::Refused,
            code: 0,
            retry_after: None,
        }
    }

    /// Has the server taken the message, with or without confirming it?
    pub(crate) fn is_accepted(&self) -> bool {
        matches!(self.delivery, Delivery::Accepted | Delivery::Unconfirmed)
    }
}

impl fmt::Display for SendResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.detail)
    }
}

/// A message that was sent, with the answer to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Attempt {
    /// The answer of the server.
    pub answer: SendResult,
    /// Title of the message, for logs.
    pub title: String,
}

/// Sends to all kinds of receivers.
pub(crate) struct Dispatcher {
    /// Sends mails.
    pub mails: mailer::Mailer,
    http: http::WebhookClient,
}

impl Dispatcher {
    /// A dispatcher with these settings. It does not connect yet.
    pub(crate) fn new(config: &Config) -> Result<Self> {
        Ok(Self {
            mails: mailer::Mailer::new(config)?,
            http: http::WebhookClient::new(config)?,
        })
    }

    /// A dispatcher for another application. Both share the limits of the mail server.
    pub(crate) fn for_application(&self, config: &Config) -> Result<Self> {
        Ok(Self {
            mails: self.mails.for_application(config)?,
            http: http::WebhookClient::new(config)?,
        })
    }

    /// Calls a heartbeat URL. Errors do not have the URL.
    pub(crate) async fn ping(&self, url: &url::Url) -> Result<()> {
        self.http.ping(url).await
    }

    /// Like [`Self::send`], but a mail first waits for a free connection. An attempt that takes longer than `slow` stops
    /// counting towards the limit of connections, and calls `on_slow`. Also returns the duration of the attempt.
    pub(crate) async fn send_in_turn(
        &self,
        to: &ContactPoint,
        notice: &Notice,
        slow: Duration,
        on_slow: impl FnOnce(),
    ) -> (Attempt, Duration) {
        let permit = match to.receiver {
            Receiver::Mail(_) => self.mails.turn().await,
            Receiver::Http(_) => None,
        };
        let started = Instant::now();
        let mut sending = std::pin::pin!(self.send(to, notice));
        let attempt = match tokio::time::timeout(slow, &mut sending).await {
            Ok(attempt) => attempt,
            Err(_) => {
                drop(permit);
                on_slow();
                sending.await
            }
        };
        (attempt, started.elapsed())
    }

    /// Tries once to send `notice`.
    pub(crate) async fn send(&self, to: &ContactPoint, notice: &Notice) -> Attempt {
        match &to.receiver {
            Receiver::Mail(mailbox) => self.mails.send(mailbox, notice).await,
            Receiver::Http(endpoint) => self.http.send(to, endpoint, notice).await,
        }
    }

    /// Sends a mail that only says that it is a test.
    pub(crate) async fn send_test_mail(
        &self,
        to: &Mailbox,
        notice: &Notice,
    ) -> Result<SmtpOutcome> {
        let mail = self.mails.writer.write_test(notice, to)?;
        Ok(self.mails.test(to, &mail.bytes).await)
    }
}

/// All certificates in the PEM file that the setting `flag` names, as DER.
fn authorities(flag: &str, path: Option<&Path>) -> Result<Vec<Vec<u8>>> {
    let Some(path) = path else {
        return Ok(Vec::new());
    };
    let shown = format!("{flag} {}", path.display());
    let pem = common::process::text::read(path).with_context(|| shown.clone())?;
    let all =
        native_tls::Certificate::stack_from_pem(pem.as_bytes()).with_context(|| shown.clone())?;
    ensure!(!all.is_empty(), "{shown} has no PEM certificate");
    all.iter().map(|one| Ok(one.to_der()?)).collect()
}
