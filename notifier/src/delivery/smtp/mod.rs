//! The SMTP client.
//!
//! A connection can send several mails, but must be dropped after a failure. If an exchange was interrupted, the next
//! mail would get the reply to the previous one.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use lettre::Address;
use lettre::transport::smtp::{
    Error,
    client::{AsyncSmtpConnection, Certificate, TlsParameters},
    commands::{Data, Mail as MailCommand, Rcpt},
    extension::{Extension, MailParameter},
};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::{SendResult, authorities};
use crate::{
    config::{
        server::Security,
        smtp::{Login, SmtpArgs},
    },
    policy::recipient::Delivery,
};

mod login;
pub(crate) mod reply;

use common::process::config::secret;
use reply::SmtpPhase;

/// Time for the server to accept the content of a mail (RFC 5321, 4.5.3.2.6). The server may already have the mail, so a
/// shorter wait would send it twice.
const CONTENT_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// Time for the reply to QUIT.
const QUIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for a TCP connection to the server.
const TCP_TIMEOUT: Duration = Duration::from_secs(20);
/// Time until the client is logged in. If a server hangs until then, another connection is tried, because it may lead to
/// another server. Each login that takes longer doubles the time, up to `--smtp-timeout`, because some servers delay their
/// answers on purpose.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// A client of the mail server.
pub(crate) struct SmtpClient {
    args: SmtpArgs,
    tls: Option<TlsParameters>,
    /// Current timeout for connecting and logging in. [`CONNECT_TIMEOUT`] explains how it changes.
    connect_within: Mutex<Duration>,
}

/// A connection. It sends one mail after another, until one fails.
pub(crate) struct SmtpConnection {
    inner: AsyncSmtpConnection,
    deadline: Duration,
}

impl SmtpClient {
    /// A client for `args`. It does not connect yet.
    pub(crate) fn new(args: &SmtpArgs) -> anyhow::Result<Self> {
        let tls = (args.smtp_url.security != Security::None).then(|| tls(args));
        // A token can appear later, but a password that cannot be read is a mistake in the settings.
        secret::read(
            args.smtp_password.as_ref(),
            args.smtp_password_file.as_deref(),
        )?;
        Ok(Self {
            args: args.clone(),
            tls: tls.transpose()?,
            connect_within: Mutex::new(args.smtp_timeout.min(CONNECT_TIMEOUT)),
        })
    }

    /// Connects to the server. Encrypts and logs in if the settings say so.
    pub(crate) async fn connect(&self) -> Result<SmtpConnection, SendResult> {
        let args = self.args.clone();
        let login = tokio::task::spawn_blocking(move || args.login()).await;
        let login = login.unwrap_or_else(|error| Err(error.into()));
        let login = login.map_err(|why| SmtpPhase::Connect.no_reply(format!("{why:#}")))?;
        let begun = Instant::now();
        let within = *self.connect_within.lock();
        let deadline = self.args.smtp_timeout;
        let Ok(opened) = timeout(within, self.open(login)).await else {
            *self.connect_within.lock() = (2 * within).min(deadline);
            return Err(timed_out(SmtpPhase::Connect, within));
        };
        let inner = opened.map_err(|mut answer| {
            answer.detail += hint(self.args.smtp_url.security, &answer.detail);
            answer
        })?;
        *self.connect_within.lock() = (2 * begun.elapsed()).max(CONNECT_TIMEOUT).min(deadline);
        Ok(SmtpConnection { inner, deadline })
    }

    async fn open(&self, login: Option<Login>) -> Result<AsyncSmtpConnection, SendResult> {
        let server = &self.args.smtp_url;
        let hello = self.args.smtp_hello.clone();
        let address = (&*server.host, server.port);
        let hello = hello.unwrap_or_default();
        let tls = self
            .tls
            .clone()
            .filter(|_| server.security == Security::Tls);
        let within = Some(self.args.smtp_timeout.min(TCP_TIMEOUT));
        let connecting = AsyncSmtpConnection::connect_tokio1(address, within, &hello, tls, None);
        let mut connection = connecting
            .await
            .map_err(|error| SmtpPhase::Connect.error(&error))?;
        if server.security == Security::StartTls
            && let Some(tls) = &self.tls
        {
            let started = connection.starttls(tls.clone(), &hello).await;
            started.map_err(|error| SmtpPhase::Connect.error(&error))?;
        }
        if let Some(login) = login
            && let Err(refusal) = login::log_in(&mut connection, login).await
        {
            drop(timeout(QUIT_TIMEOUT, connection.abort()).await);
            return Err(refusal);
        }
        Ok(connection)
    }
}

/// What to try if the scheme of the URL does not fit to the server. `why` is the error that this causes.
fn hint(security: Security, why: &str) -> &'static str {
    match security {
        Security::Tls if why.contains("wrong version number") => {
            ": the server may need smtp+starttls://"
        }
        Security::StartTls if why.contains("STARTTLS is not supported") => {
            ": the server may need smtps://, or smtp:// without encryption"
        }
        Security::None if why.contains("No compatible authentication") => {
            ": the server may accept a login only with smtp+starttls:// or smtps://"
        }
        _ => "",
    }
}

fn tls(args: &SmtpArgs) -> anyhow::Result<TlsParameters> {
    let name = args.smtp_tls_name.as_ref();
    let mut builder = TlsParameters::builder(name.unwrap_or(&args.smtp_url.host).clone());
    for der in authorities("--smtp-ca-file", args.smtp_ca_file.as_deref())? {
        builder = builder.add_root_certificate(Certificate::from_der(der)?);
    }
    builder.build().context("TLS for the mail server")
}

impl SmtpConnection {
    /// Sends a mail. Returns the answer with its phase. Unless the mail is accepted, the connection must be dropped.
    pub(crate) async fn send(
        &mut self,
        from: &Address,
        to: &Address,
        bytes: &[u8],
    ) -> (SmtpPhase, SendResult) {
        match self.envelope(from, to).await {
            Ok(()) => (SmtpPhase::Content, self.content(bytes).await),
            Err(answer) => (SmtpPhase::Recipient, answer),
        }
    }

    /// Sends the sender, the recipient and DATA. Returns when the server expects the content.
    async fn envelope(&mut self, from: &Address, to: &Address) -> Result<(), SendResult> {
        let inner = &mut self.inner;
        let mut parameters = Vec::new();
        // An operator can correct the sender's address, so the mail is sent again later.
        let mut addresses = [(from, Delivery::Retry), (to, Delivery::Refused)].into_iter();
        if let Some((address, delivery)) = addresses.find(|(a, _)| !a.to_string().is_ascii()) {
            if !inner
                .server_info()
                .supports_feature(Extension::SmtpUtfEight)
            {
                let why = format!("{address} is not ASCII and the server does not offer SMTPUTF8");
                return Err(SendResult::failed(delivery, why));
            }
            parameters.push(MailParameter::SmtpUtfEight);
        }
        let from = MailCommand::new(Some(from.clone()), parameters);
        within(self.deadline, SmtpPhase::Connect, inner.command(from)).await?;
        let to = Rcpt::new(to.clone(), Vec::new());
        within(self.deadline, SmtpPhase::Recipient, inner.command(to)).await?;
        within(self.deadline, SmtpPhase::Recipient, inner.command(Data)).await?;
        Ok(())
    }

    async fn content(&mut self, bytes: &[u8]) -> SendResult {
        let deadline = self.deadline.max(CONTENT_TIMEOUT);
        match within(deadline, SmtpPhase::Content, self.inner.message(bytes)).await {
            Ok(reply) => {
                SmtpPhase::Content.reply(reply.code().into(), reply.first_line().unwrap_or(""))
            }
            Err(answer) => answer,
        }
    }

    /// Sends QUIT. Errors do not matter.
    pub(crate) async fn quit(mut self) {
        drop(timeout(QUIT_TIMEOUT, self.inner.quit()).await);
    }
}

/// The server's reply, if it is positive and comes within `deadline`.
async fn within<T>(
    deadline: Duration,
    phase: SmtpPhase,
    reply: impl Future<Output = Result<T, Error>>,
) -> Result<T, SendResult> {
    let reply = timeout(deadline, reply).await;
    let reply = reply.map_err(|_| timed_out(phase, deadline))?;
    reply.map_err(|error| phase.error(&error))
}

fn timed_out(phase: SmtpPhase, deadline: Duration) -> SendResult {
    phase.no_reply(format!("no answer within {deadline:?}"))
}

#[cfg(test)]
pub(crate) mod tests;
