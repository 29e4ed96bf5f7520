//! The settings with which the notifier gets its own OAuth 2 tokens for the mail server.

use std::path::PathBuf;

use anyhow::Context as _;
use common::process::config::secret::{self, Secret};
use url::Url;

use super::server::is_loopback;

/// What Exchange Online requires in a request with client credentials.
const EXCHANGE_SCOPE: &str = "https://outlook.office365.com/.default";

// A doc comment would replace the description of the program in `--help`.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Mail server: login with OAuth 2")]
pub(crate) struct OAuthArgs {
    /// The provider's token endpoint. The notifier gets its tokens there, and logs in with XOAUTH2
    #[arg(long, env = "SMTP_TOKEN_URL", value_name = "URL", value_parser = token_url, hide_env_values = true)]
    pub smtp_token_url: Option<Url>,
    /// Id of the application that you have registered with the provider
    #[arg(long, env = "SMTP_CLIENT_ID", value_name = "ID")]
    smtp_client_id: Option<String>,
    /// Secret of that application; safer in a file
    #[arg(
        long,
        env = "SMTP_CLIENT_SECRET",
        value_name = "TEXT",
        hide_env_values = true
    )]
    smtp_client_secret: Option<Secret>,
    /// File with the client secret; read for each new token
    #[arg(long, env = "SMTP_CLIENT_SECRET_FILE", value_name = "FILE")]
    smtp_client_secret_file: Option<PathBuf>,
    /// Refresh token of the mailbox, as for Google; without one, the client's id and secret are enough, as for Microsoft 365
    #[arg(
        long,
        env = "SMTP_REFRESH_TOKEN",
        value_name = "TEXT",
        hide_env_values = true
    )]
    smtp_refresh_token: Option<Secret>,
    /// File with the refresh token; read for each new token
    #[arg(long, env = "SMTP_REFRESH_TOKEN_FILE", value_name = "FILE")]
    smtp_refresh_token_file: Option<PathBuf>,
    /// Scope to ask for. Default: none with a refresh token, and otherwise that of Microsoft 365
    #[arg(long, env = "SMTP_TOKEN_SCOPE", value_name = "SCOPE")]
    smtp_token_scope: Option<String>,
}

/// What a request for a token says.
#[derive(Debug, Clone)]
pub(crate) struct Grant {
    pub client_id: String,
    pub client_secret: Secret,
    /// `None` for the grant type `client_credentials`.
    pub refresh_token: Option<Secret>,
    pub scope: Option<String>,
}

impl OAuthArgs {
    /// Reads the secrets, which can have changed since the last token. Blocks.
    pub(crate) fn grant(&self) -> anyhow::Result<Grant> {
        let client_secret = secret::read(
            self.smtp_client_secret.as_ref(),
            self.smtp_client_secret_file.as_deref(),
        );
        let client_secret = client_secret.context("--smtp-client-secret-file")?;
        let refresh_token = secret::read(
            self.smtp_refresh_token.as_ref(),
            self.smtp_refresh_token_file.as_deref(),
        );
        let refresh_token = refresh_token.context("--smtp-refresh-token-file")?;
        let default_scope = refresh_token.is_none().then(|| EXCHANGE_SCOPE.to_owned());
        Ok(Grant {
            client_id: self
                .smtp_client_id
                .as_deref()
                .unwrap_or("")
                .trim()
                .to_owned(),
            client_secret: trimmed(client_secret.as_ref(), "the client secret")?,
            refresh_token: refresh_token
                .map(|token| trimmed(Some(&token), "the refresh token"))
                .transpose()?,
            scope: self.smtp_token_scope.clone().or(default_scope),
        })
    }

    /// Mistakes that concern several of these settings.
    pub(crate) fn errors(&self) -> Vec<String> {
        let has_id = self.smtp_client_id.is_some();
        let has_secret =
            self.smtp_client_secret.is_some() || self.smtp_client_secret_file.is_some();
        let has_refresh_token =
            self.smtp_refresh_token.is_some() || self.smtp_refresh_token_file.is_some();
        let is_used = self.smtp_token_url.is_some()
            || has_id
            || has_secret
            || has_refresh_token
            || self.smtp_token_scope.is_some();
        let mut errors = Vec::new();
        for (flag, is_given) in [
            ("--smtp-token-url", self.smtp_token_url.is_some()),
            ("--smtp-client-id", has_id),
            ("--smtp-client-secret or its file", has_secret),
        ] {
            if is_used && !is_given {
                errors.push(format!("a login with OAuth 2 also needs {flag}"));
            }
        }
        // The text would win, so a new secret in the file would have no effect.
        if self.smtp_client_secret.is_some() && self.smtp_client_secret_file.is_some() {
            errors.push("give either --smtp-client-secret or its file".to_owned());
        }
        if self.smtp_refresh_token.is_some() && self.smtp_refresh_token_file.is_some() {
            errors.push("give either --smtp-refresh-token or its file".to_owned());
        }
        errors
    }
}

/// Secrets are pasted from a web page, often with a space. Unlike a password, they never begin or end with one.
fn trimmed(secret: Option<&Secret>, name: &str) -> anyhow::Result<Secret> {
    let text = secret.map_or("", Secret::expose).trim();
    anyhow::ensure!(!text.is_empty(), "{name} is empty");
    Ok(text.parse()?)
}

fn token_url(text: &str) -> Result<Url, String> {
    let url = Url::parse(text).map_err(|error| format!("not a URL ({error})"))?;
    if !url.username().is_empty() || url.password().is_some() {
        return Err("a login belongs to --smtp-client-id and --smtp-client-secret".to_owned());
    }
    match url.scheme() {
        "https" => Ok(url),
        "http" if is_loopback(&url) => Ok(url),
        _ => Err("write https://, because the request contains the client secret".to_owned()),
    }
}
