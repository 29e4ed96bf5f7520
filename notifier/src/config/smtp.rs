//! The settings of the mail server.

use std::{net::IpAddr, path::PathBuf, time::Duration};

use common::{
    kafka::token::TokenProvider,
    process::config::secret::{self, Secret},
};
use lettre::{
    Address,
    transport::smtp::{
        authentication::{Credentials, DEFAULT_MECHANISMS, Mechanism},
        extension::ClientId,
    },
};

use super::{
    oauth::OAuthArgs,
    server::{Security, SmtpServer},
};

/// The default of `--smtp-timeout`.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_mins(5);

/// How to reach the mail server.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Mail server")]
pub struct SmtpArgs {
    /// smtp://HOST:25 for no encryption, smtp+starttls://HOST:587 for STARTTLS, smtps://HOST:465 for implicit TLS. The port is
    /// optional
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
    /// PEM file with the certificate authorities to trust for the mail server and the token endpoint, in addition to the system's
    #[arg(long, env = "SMTP_CA_FILE", value_name = "FILE")]
    pub smtp_ca_file: Option<PathBuf>,
    /// Name in the mail server's certificate, if it differs from the host in --smtp-url
    #[arg(long, env = "SMTP_TLS_NAME", value_name = "NAME")]
    pub smtp_tls_name: Option<String>,
    /// Name or IP address of this machine in the greeting (EHLO). Default: the host name if it has a domain, and otherwise
    /// the domain of the sender
    #[arg(long, env = "SMTP_HELLO", value_name = "NAME", value_parser = hello)]
    pub smtp_hello: Option<ClientId>,
    /// Timeout for the reply to each command; some servers delay their replies on purpose. After the message body, the timeout is
    /// at least 10 minutes (RFC 5321)
    #[arg(long, env = "SMTP_TIMEOUT", value_name = "DURATION", default_value = "5m", value_parser = common::process::time::parse_duration)]
    pub smtp_timeout: Duration,
    /// Maximum number of concurrent connections; Exchange Online allows 3
    #[arg(long, env = "SMTP_CONNECTIONS", value_name = "N", default_value_t = 3)]
    pub smtp_connections: usize,
    #[command(flatten)]
    pub(crate) oauth: OAuthArgs,
}

impl SmtpArgs {
    fn tokens(&self) -> impl Iterator<Item = TokenProvider> {
        let command = self.smtp_token_command.iter();
        let command = command.map(|line| TokenProvider::Command(line.expose().to_owned()));
        command.chain(self.smtp_token_file.clone().map(TokenProvider::File))
    }

    /// Does the login have a token, instead of a password?
    pub(crate) fn has_token(&self) -> bool {
        self.tokens().next().is_some() || self.oauth.smtp_token_url.is_some()
    }

    /// Reads the password, or the token of a file or a command. They can have changed since the last login. Blocks.
    pub(crate) fn login(&self) -> anyhow::Result<Option<Login>> {
        if let Some(provider) = self.tokens().next() {
            return Ok(self.token_login(&provider.text()?));
        }
        let password = secret::read(
            self.smtp_password.as_ref(),
            self.smtp_password_file.as_deref(),
        )?;
        Ok(password.and_then(|password| self.login_with(DEFAULT_MECHANISMS, password.expose())))
    }

    /// The login with an access token; `None` without a user.
    pub(crate) fn token_login(&self, token: &str) -> Option<Login> {
        self.login_with(&[Mechanism::Xoauth2], token)
    }

    fn login_with(&self, mechanisms: &'static [Mechanism], secret: &str) -> Option<Login> {
        let user = self.smtp_user.as_deref()?.trim_end();
        Some((
            mechanisms,
            Credentials::new(user.to_owned(), secret.to_owned()),
        ))
    }

    /// The name for EHLO.
    pub(crate) fn hello(&self, sender: &Address) -> ClientId {
        match &self.smtp_hello {
            Some(name) => name.clone(),
            None => default_hello(ClientId::default(), sender),
        }
    }

    /// Mistakes that concern several of these settings.
    pub(crate) fn errors(&self) -> Vec<String> {
        let server = &self.smtp_url;
        let has_user = self.smtp_user.is_some();
        let has_password = self.smtp_password.is_some() || self.smtp_password_file.is_some();
        let has_token_url = self.oauth.smtp_token_url.is_some();
        let secrets =
            usize::from(has_password) + usize::from(has_token_url) + self.tokens().count();
        let mut errors = self.oauth.errors();
        if usize::from(has_user) != secrets {
            let flags = "--smtp-password-file, --smtp-token-url, --smtp-token-file and --smtp-token-command";
            errors.push(format!(
                "a login needs --smtp-user, and exactly one of {flags}"
            ));
        }
        if has_user && server.security == Security::None && !server.is_local() {
            let host = &server.host;
            let advice = "use smtps:// or smtp+starttls://";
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

/// Strict servers refuse a name without a domain, such as the host name of a container.
fn default_hello(host_name: ClientId, sender: &Address) -> ClientId {
    match host_name {
        ClientId::Domain(name) if has_domain(&name) => ClientId::Domain(name),
        _ if has_domain(sender.domain()) => ClientId::Domain(sender.domain().to_owned()),
        other => other,
    }
}

/// Is this a name such as `mail.example.com`, and not `mail` or `localhost.localdomain`?
pub(super) fn has_domain(name: &str) -> bool {
    name.contains('.') && !name.starts_with("localhost.")
}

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

#[test]
fn a_host_name_without_a_domain_gives_way_to_the_domain_of_the_sender() {
    for (host_name, sender, expected) in [
        ("web.example.org", "a@example.com", "web.example.org"),
        ("4f2a9c", "a@example.com", "example.com"),
        ("localhost.localdomain", "a@example.com", "example.com"),
        ("4f2a9c", "notifier@localhost", "4f2a9c"),
    ] {
        let host_name = ClientId::Domain(host_name.to_owned());
        assert_eq!(
            default_hello(host_name, &sender.parse().unwrap()).to_string(),
            expected
        );
    }
}
