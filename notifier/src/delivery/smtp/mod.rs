//! The SMTP client.
//!
//! A connection can send several mails, but must be dropped after a failure. If an exchange was interrupted, the next
//! mail would get the reply to the previous one.

use std::{
    net::IpAddr,
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::Context as _;
use common::{
    kafka::token::Source,
    process::config::secret::{self, Secret},
};
use lettre::Address;
use lettre::transport::smtp::{
    Error,
    authentication::{Credentials, DEFAULT_MECHANISMS, Mechanism},
    client::{AsyncSmtpConnection, Certificate, TlsParameters},
    commands::{Data, Mail as MailCommand, Rcpt},
    extension::{ClientId, Extension, MailParameter},
};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::{Answer, authorities};
use crate::knowledge::recipient::Delivery;

pub(crate) mod answer;
pub(crate) mod server;

use answer::Phase;
use server::{Security, Server};

/// How to reach the mail server.
#[derive(Debug, Clone, clap::Args)]
#[group(skip)]
#[command(next_help_heading = "Mail server")]
pub struct Args {
    /// smtp://HOST:25 for no encryption, smtp+starttls://HOST:587 for encryption from the first
    /// command on, smtps://HOST:465 for encryption from the first byte on. The ports may be left out
    #[arg(
        long,
        env = "SMTP_URL",
        value_name = "URL",
        default_value = "smtp://localhost:25",
        // A user may have put a password into the URL by mistake.
        hide_env_values = true
    )]
    pub smtp_url: Server,
    /// User name, if the server requires a login
    #[arg(long, env = "SMTP_USER", value_name = "NAME")]
    pub smtp_user: Option<String>,
    /// Password; safer in a file, see --smtp-password-file
    #[arg(
        long,
        env = "SMTP_PASSWORD",
        value_name = "TEXT",
        hide_env_values = true
    )]
    pub smtp_password: Option<Secret>,
    /// File that holds the password
    #[arg(long, env = "SMTP_PASSWORD_FILE", value_name = "FILE")]
    pub smtp_password_file: Option<PathBuf>,
    /// File with an OAuth token, to log in with XOAUTH2 instead of a password; read at each login
    #[arg(long, env = "SMTP_TOKEN_FILE", value_name = "FILE")]
    pub smtp_token_file: Option<String>,
    /// Shell command that prints such a token; run at each login
    #[arg(
        long,
        env = "SMTP_TOKEN_COMMAND",
        value_name = "COMMAND",
        hide_env_values = true
    )]
    pub smtp_token_command: Option<Secret>,
    /// PEM file with the certificate authorities to trust, besides the system's
    #[arg(long, env = "SMTP_CA_FILE", value_name = "FILE")]
    pub smtp_ca_file: Option<PathBuf>,
    /// Name in the mail server's certificate, if it is another one than in --smtp-url
    #[arg(long, env = "SMTP_TLS_NAME", value_name = "NAME")]
    pub smtp_tls_name: Option<String>,
    /// Name of this machine in the greeting (EHLO), if the mail server wants another one than the
    /// host name; or an IP address
    #[arg(long, env = "SMTP_HELLO", value_name = "NAME", value_parser = hello)]
    pub smtp_hello: Option<ClientId>,
    /// Timeout for the answer to each command; some servers delay their answers on purpose. After the
    /// content of a mail, the server has at least 10 minutes (RFC 5321)
    #[arg(long, env = "SMTP_TIMEOUT", value_name = "DURATION", default_value = "5m", value_parser = humantime::parse_duration)]
    pub smtp_timeout: Duration,
    /// Maximum number of concurrent connections; Exchange Online allows 3
    #[arg(long, env = "SMTP_CONNECTIONS", value_name = "N", default_value_t = 3)]
    pub smtp_connections: usize,
}

impl Args {
    fn tokens(&self) -> impl Iterator<Item = Source> {
        let command = self.smtp_token_command.iter();
        let command = command.map(|line| Source::Command(line.expose().to_owned()));
        command.chain(self.smtp_token_file.clone().map(Source::File))
    }

    /// Reads the password or the token, which can have changed since the last login. Blocks.
    fn login(&self) -> anyhow::Result<Option<Login>> {
        let (text, file) = (&self.smtp_password, &self.smtp_password_file);
        let password = secret::read(text.as_ref(), file.as_deref())?;
        let (mechanisms, secret): (&[_], _) = match self.tokens().next() {
            Some(source) => (&[Mechanism::Xoauth2], Some(source.text()?)),
            None => (DEFAULT_MECHANISMS, password.map(|p| p.expose().into())),
        };
        let both = self.smtp_user.clone().zip(secret);
        Ok(both.map(|both| (mechanisms, both.into())))
    }

    /// Mistakes that concern several of these settings.
    pub(crate) fn mistakes(&self) -> Vec<String> {
        let (server, has_user) = (&self.smtp_url, self.smtp_user.is_some());
        let has_password = self.smtp_password.is_some() || self.smtp_password_file.is_some();
        let mut mistakes = Vec::new();
        if usize::from(has_user) != usize::from(has_password) + self.tokens().count() {
            let secrets = "--smtp-password-file, --smtp-token-file and --smtp-token-command";
            mistakes.push(format!("a login needs --smtp-user, and one of {secrets}"));
        }
        if has_user && server.security == Security::None && !server.is_local() {
            let (host, advice) = (&server.host, "use smtps:// or smtp+starttls://");
            let why = format!("the login would be sent to {host} without encryption");
            mistakes.push(format!("--smtp-user: {why}; {advice}"));
        }
        if self.smtp_connections == 0 {
            mistakes.push("--smtp-connections: must be at least 1".to_owned());
        }
        if self.smtp_timeout.is_zero() {
            mistakes.push("--smtp-timeout: must be above 0".to_owned());
        }
        mistakes
    }
}

type Login = (&'static [Mechanism], Credentials);

fn hello(text: &str) -> Result<ClientId, String> {
    let is_legal = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    match text.parse() {
        Ok(IpAddr::V4(address)) => Ok(ClientId::Ipv4(address)),
        Ok(IpAddr::V6(address)) => Ok(ClientId::Ipv6(address)),
        Err(_) if !text.is_empty() && text.chars().all(is_legal) => {
            Ok(ClientId::Domain(text.to_owned()))
        }
        Err(_) => Err("neither a host name nor an IP address".to_owned()),
    }
}

/// Time for the server to accept the content of a mail (RFC 5321, 4.5.3.2.6). The server may already have the mail, so a
/// shorter wait would send it twice.
const CONTENT_DEADLINE: Duration = Duration::from_secs(10 * 60);

/// Time for the reply to QUIT.
const QUIT_DEADLINE: Duration = Duration::from_secs(2);
/// Time for a TCP connection to the server.
const TCP_DEADLINE: Duration = Duration::from_secs(20);
/// Time until the client is logged in. If a server hangs until then, another connection is tried, because it may lead to
/// another server. Each login that takes longer doubles the time, up to `--smtp-timeout`, because some servers delay their
/// answers on purpose.
const CONNECT_DEADLINE: Duration = Duration::from_secs(60);

/// A client of the mail server.
pub(crate) struct Client {
    args: Args,
    tls: Option<TlsParameters>,
    /// Current timeout for connecting and logging in. [`CONNECT_DEADLINE`] explains how it changes.
    connect_within: Mutex<Duration>,
}

/// A connection. It sends one mail after another, until one fails.
pub(crate) struct Connection {
    inner: AsyncSmtpConnection,
    deadline: Duration,
}

impl Client {
    /// A client for `args`. It does not connect yet.
    pub(crate) fn new(args: &Args) -> anyhow::Result<Self> {
        let tls = (args.smtp_url.security != Security::None).then(|| tls(args));
        // A token can appear later, but a password that cannot be read is a mistake in the settings.
        secret::read(
            args.smtp_password.as_ref(),
            args.smtp_password_file.as_deref(),
        )?;
        Ok(Self {
            args: args.clone(),
            tls: tls.transpose()?,
            connect_within: Mutex::new(args.smtp_timeout.min(CONNECT_DEADLINE)),
        })
    }

    /// Connects to the server. Encrypts and logs in if the settings say so.
    pub(crate) async fn connect(&self) -> Result<Connection, Answer> {
        let args = self.args.clone();
        let login = tokio::task::spawn_blocking(move || args.login()).await;
        let login = login.unwrap_or_else(|error| Err(error.into()));
        let login = login.map_err(|why| Phase::Connect.no_reply(format!("{why:#}")))?;
        let (begun, within) = (Instant::now(), *self.connect_within.lock());
        let deadline = self.args.smtp_timeout;
        let Ok(opened) = timeout(within, self.open(login)).await else {
            *self.connect_within.lock() = (2 * within).min(deadline);
            return Err(timed_out(Phase::Connect, within));
        };
        let inner = opened.map_err(|error| {
            let mut answer = Phase::Connect.error(&error);
            answer.detail += hint(self.args.smtp_url.security, &answer.detail);
            answer
        })?;
        *self.connect_within.lock() = (2 * begun.elapsed()).max(CONNECT_DEADLINE).min(deadline);
        Ok(Connection { inner, deadline })
    }

    async fn open(&self, login: Option<Login>) -> Result<AsyncSmtpConnection, Error> {
        let (server, hello) = (&self.args.smtp_url, self.args.smtp_hello.clone());
        let (address, hello) = ((&*server.host, server.port), hello.unwrap_or_default());
        let tls = (self.tls.clone()).filter(|_| server.security == Security::Tls);
        let within = Some(self.args.smtp_timeout.min(TCP_DEADLINE));
        let connecting = AsyncSmtpConnection::connect_tokio1(address, within, &hello, tls, None);
        let mut connection = connecting.await?;
        if let (Security::StartTls, Some(tls)) = (server.security, &self.tls) {
            connection.starttls(tls.clone(), &hello).await?;
        }
        if let Some((mechanisms, credentials)) = login
            && let Err(error) = connection.auth(mechanisms, &credentials).await
        {
            drop(timeout(QUIT_DEADLINE, connection.abort()).await);
            return Err(error);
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
        // Gmail refuses a token with a challenge.
        _ if why.contains("does not expect a challenge") => ": the server has refused the login",
        _ => "",
    }
}

fn tls(args: &Args) -> anyhow::Result<TlsParameters> {
    let name = args.smtp_tls_name.as_ref();
    let mut builder = TlsParameters::builder(name.unwrap_or(&args.smtp_url.host).clone());
    for der in authorities("--smtp-ca-file", args.smtp_ca_file.as_deref())? {
        builder = builder.add_root_certificate(Certificate::from_der(der)?);
    }
    builder.build().context("TLS for the mail server")
}

impl Connection {
    /// Sends a mail. Returns the answer with its phase. Unless the mail is accepted, the connection must be dropped.
    pub(crate) async fn send(
        &mut self,
        from: &Address,
        to: &Address,
        bytes: &[u8],
    ) -> (Phase, Answer) {
        match self.envelope(from, to).await {
            Ok(()) => (Phase::Content, self.content(bytes).await),
            Err(answer) => (Phase::Recipient, answer),
        }
    }

    /// Sends the sender, the recipient and DATA. Returns when the server expects the content.
    async fn envelope(&mut self, from: &Address, to: &Address) -> Result<(), Answer> {
        let (inner, mut parameters) = (&mut self.inner, Vec::new());
        // An operator can correct the sender's address, so the mail is sent again later.
        let mut addresses = [(from, Delivery::Retry), (to, Delivery::Refused)].into_iter();
        if let Some((address, delivery)) = addresses.find(|(a, _)| !a.to_string().is_ascii()) {
            if !inner
                .server_info()
                .supports_feature(Extension::SmtpUtfEight)
            {
                let why = format!("{address} is not ASCII and the server does not offer SMTPUTF8");
                return Err(Answer::failed(delivery, why));
            }
            parameters.push(MailParameter::SmtpUtfEight);
        }
        let from = MailCommand::new(Some(from.clone()), parameters);
        within(self.deadline, Phase::Connect, inner.command(from)).await?;
        let to = Rcpt::new(to.clone(), Vec::new());
        within(self.deadline, Phase::Recipient, inner.command(to)).await?;
        within(self.deadline, Phase::Recipient, inner.command(Data)).await?;
        Ok(())
    }

    async fn content(&mut self, bytes: &[u8]) -> Answer {
        let deadline = self.deadline.max(CONTENT_DEADLINE);
        match within(deadline, Phase::Content, self.inner.message(bytes)).await {
            Ok(reply) => {
                Phase::Content.reply(reply.code().into(), reply.first_line().unwrap_or(""))
            }
            Err(answer) => answer,
        }
    }

    /// Sends QUIT. Errors do not matter.
    pub(crate) async fn quit(mut self) {
        drop(timeout(QUIT_DEADLINE, self.inner.quit()).await);
    }
}

/// The server's reply, if it is positive and comes within `deadline`.
async fn within<T>(
    deadline: Duration,
    phase: Phase,
    reply: impl Future<Output = Result<T, Error>>,
) -> Result<T, Answer> {
    let reply = timeout(deadline, reply).await;
    let reply = reply.map_err(|_| timed_out(phase, deadline))?;
    reply.map_err(|error| phase.error(&error))
}

fn timed_out(phase: Phase, deadline: Duration) -> Answer {
    phase.no_reply(format!("no answer within {deadline:?}"))
}

#[cfg(test)]
pub(crate) mod tests;
