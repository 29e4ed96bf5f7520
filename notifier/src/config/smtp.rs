//! The settings of the mail server.

use std::{net::IpAddr, path::PathBuf, time::Duration};

use common::{
    kafka::token::Source,
    process::config::secret::{self, Secret},
};
use lettre::transport::smtp::{
    authentication::{Credentials, DEFAULT_MECHANISMS, Mechanism},
    extension::ClientId,
};

use super::server::{Security, SmtpServer};

/// How to reach the mail server.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Mail server")]
pub struct SmtpArgs {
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
    pub smtp_url: SmtpServer,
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
    #[arg(long, env = "SMTP_TIMEOUT", value_name = "DURATION", default_value = "5m", value_parser = common::process::time::parse_duration)]
    pub smtp_timeout: Duration,
    /// Maximum number of concurrent connections; Exchange Online allows 3
    #[arg(long, env = "SMTP_CONNECTIONS", value_name = "N", default_value_t = 3)]
    pub smtp_connections: usize,
}

impl SmtpArgs {
    fn tokens(&self) -> impl Iterator<Item = Source> {
        let command = self.smtp_token_command.iter();
        let command = command.map(|line| Source::Command(line.expose().to_owned()));
        command.chain(self.smtp_token_file.clone().map(Source::File))
    }

    /// Reads the password or the token, which can have changed since the last login. Blocks.
    pub(crate) fn login(&self) -> anyhow::Result<Option<Login>> {
        let (text, file) = (&self.smtp_password, &self.smtp_password_file);
        let password = secret::read(text.as_ref(), file.as_deref())?;
        let (mechanisms, secret): (&[_], _) = match self.tokens().next() {
            Some(source) => (&[Mechanism::Xoauth2], Some(source.text()?)),
            None => (DEFAULT_MECHANISMS, password.map(|p| p.expose().into())),
        };
        let user = self
            .smtp_user
            .as_deref()
            .map(|user| user.trim_end().to_owned());
        let both = user.zip(secret);
        Ok(both.map(|both| (mechanisms, both.into())))
    }

    /// Mistakes that concern several of these settings.
    pub(crate) fn errors(&self) -> Vec<String> {
        let (server, has_user) = (&self.smtp_url, self.smtp_user.is_some());
        let has_password = self.smtp_password.is_some() || self.smtp_password_file.is_some();
        let mut errors = Vec::new();
        if usize::from(has_user) != usize::from(has_password) + self.tokens().count() {
            let secrets = "--smtp-password-file, --smtp-token-file and --smtp-token-command";
            errors.push(format!("a login needs --smtp-user, and one of {secrets}"));
        }
        if has_user && server.security == Security::None && !server.is_local() {
            let (host, advice) = (&server.host, "use smtps:// or smtp+starttls://");
            let why = format!("the login would be sent to {host} without encryption");
            errors.push(format!("--smtp-user: {why}; {advice}"));
        }
        if self.smtp_connections == 0 {
            errors.push("--smtp-connections: must be at least 1".to_owned());
        }
        if self.smtp_timeout.is_zero() {
            errors.push("--smtp-timeout: must be above 0".to_owned());
        }
        errors
    }
}

pub(crate) type Login = (&'static [Mechanism], Credentials);

pub(crate) fn hello(text: &str) -> Result<ClientId, String> {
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
