//! Gets access tokens for the mail server from an OAuth 2 token endpoint (RFC 6749, 4.4 and 6), and keeps them.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use common::process::config::secret::Secret;
use reqwest::{
    Certificate, Response,
    header::{ACCEPT, CONTENT_TYPE},
    redirect::Policy,
};
use serde_json::Value;
use tokio::sync::Mutex;
use url::Url;

use crate::{
    config::{
        oauth::{Grant, OAuthArgs},
        server::is_loopback,
    },
    delivery::view::one_line,
};

/// Time for the whole request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// After a failed renewal, a token that is still valid is used for this time before the next attempt.
const RENEWAL_PAUSE: Duration = Duration::from_secs(15);
/// For an answer without `expires_in`. If the token lasts less, the mail server's refusal renews it.
const DEFAULT_LIFETIME: Duration = Duration::from_hours(1);
/// A longer `expires_in` counts as this time.
const MAX_LIFETIME: Duration = Duration::from_hours(24);
/// A longer answer is not a token.
const MAX_ANSWER_BYTES: usize = 64 << 10;

/// A client of the token endpoint. All connections to the mail server share its token.
pub(super) struct TokenClient {
    url: Url,
    args: OAuthArgs,
    http: reqwest::Client,
    /// Locked during a request, so that mails which wait together cause only one.
    cache: Mutex<TokenCache>,
}

/// A token for one login.
#[derive(Debug)]
pub(super) struct AccessToken {
    pub text: Secret,
    /// Was it issued for an earlier login? If the server refuses such a token, a new one may help.
    pub is_cached: bool,
}

#[derive(Default)]
struct TokenCache {
    token: Option<CachedToken>,
    /// When the last request has failed, and why.
    failure: Option<(Instant, String)>,
    rotation: Option<Rotation>,
}

struct CachedToken {
    text: Secret,
    renews_at: Instant,
    expires_at: Instant,
}

/// Some providers replace the refresh token in their answer. The replacement is used until the settings have another one.
struct Rotation {
    configured: Secret,
    latest: Secret,
}

/// A successful answer of the token endpoint.
struct IssuedToken {
    text: Secret,
    lifetime: Duration,
    refresh_token: Option<Secret>,
}

impl TokenClient {
    /// `authorities` are certificates to trust besides the system's, as DER. This sends no request yet.
    pub(super) fn new(url: &Url, args: &OAuthArgs, authorities: &[Vec<u8>]) -> Result<Self> {
        args.grant()?;
        // A redirect could lead the secret to another server.
        let mut builder = reqwest::Client::builder()
            .redirect(Policy::none())
            .timeout(REQUEST_TIMEOUT);
        for der in authorities {
            builder = builder.tls_certs_merge([Certificate::from_der(der)?]);
        }
        // A proxy cannot reach this machine's loopback address.
        if is_loopback(url) {
            builder = builder.no_proxy();
        }
        Ok(Self {
            url: url.clone(),
            args: args.clone(),
            http: builder.build().context("the client for --smtp-token-url")?,
            cache: Mutex::default(),
        })
    }

    /// A token that is valid at `now`. It is renewed after half of its lifetime, so that the other half can bridge an outage of
    /// the endpoint.
    pub(super) async fn token(&self, now: Instant) -> Result<AccessToken> {
        let asked_at = Instant::now();
        let mut cache = self.cache.lock().await;
        if let Some(token) = cache.token.as_ref().filter(|token| now < token.renews_at) {
            return Ok(token.for_login());
        }
        let why = match &cache.failure {
            // That request has failed while this caller was waiting for the lock.
            Some((failed_at, why)) if *failed_at > asked_at => why.clone(),
            _ => match self.renew(&mut cache, now).await {
                Ok(token) => return Ok(token),
                Err(error) => cache.note_failure(&error),
            },
        };
        let Some(token) = cache.token.as_mut().filter(|token| now < token.expires_at) else {
            bail!("{why}");
        };
        tracing::warn!("{why}; the previous token is used until it expires");
        token.renews_at = token.expires_at.min(now + RENEWAL_PAUSE);
        Ok(token.for_login())
    }

    /// Call this if the mail server has refused a token. The next login gets a new one.
    pub(super) async fn forget(&self, refused: &Secret) {
        let mut cache = self.cache.lock().await;
        cache.token.take_if(|token| token.text == *refused);
    }

    async fn renew(&self, cache: &mut TokenCache, now: Instant) -> Result<AccessToken> {
        let args = self.args.clone();
        let mut grant = tokio::task::spawn_blocking(move || args.grant()).await??;
        let configured = grant.refresh_token.clone();
        if let Some(rotation) = &cache.rotation
            && configured.as_ref() == Some(&rotation.configured)
        {
            grant.refresh_token = Some(rotation.latest.clone());
        }
        let host = self.url.host_str().unwrap_or_default();
        let issued = self.request(&grant).await;
        let issued = issued.with_context(|| format!("no token from {host}"))?;
        if let Some((configured, latest)) = configured.zip(issued.refresh_token) {
            cache.rotation = Some(Rotation { configured, latest });
        }
        cache.token = Some(CachedToken {
            text: issued.text.clone(),
            renews_at: now + issued.lifetime / 2,
            expires_at: now + issued.lifetime,
        });
        Ok(AccessToken {
            text: issued.text,
            is_cached: false,
        })
    }

    async fn request(&self, grant: &Grant) -> Result<IssuedToken> {
        let request = self
            .http
            .post(self.url.clone())
            .header(ACCEPT, "application/json")
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(form(grant));
        let response = request.send().await.map_err(connection_error)?;
        let status = response.status();
        let answer = read_json(response).await?;
        if let Some(error) = answer["error"].as_str() {
            bail!("{}", refusal(error, &answer, grant));
        }
        ensure!(status.is_success(), "it answers {status}");
        issued_token(&answer).context("its answer has no access token")
    }
}

impl TokenCache {
    /// Returns the text of the error.
    fn note_failure(&mut self, error: &anyhow::Error) -> String {
        let why = format!("{error:#}");
        self.failure = Some((Instant::now(), why.clone()));
        why
    }
}

impl CachedToken {
    fn for_login(&self) -> AccessToken {
        AccessToken {
            text: self.text.clone(),
            is_cached: true,
        }
    }
}

/// The body of a request. Microsoft and Google both document the client's secret as a field of it.
fn form(grant: &Grant) -> String {
    let mut form = form_urlencoded::Serializer::new(String::new());
    match &grant.refresh_token {
        Some(token) => form
            .append_pair("grant_type", "refresh_token")
            .append_pair("refresh_token", token.expose()),
        None => form.append_pair("grant_type", "client_credentials"),
    };
    form.append_pair("client_id", &grant.client_id);
    form.append_pair("client_secret", grant.client_secret.expose());
    if let Some(scope) = &grant.scope {
        form.append_pair("scope", scope);
    }
    form.finish()
}

fn connection_error(error: reqwest::Error) -> anyhow::Error {
    let error = anyhow::Error::new(error.without_url());
    anyhow!("cannot reach it: {}", error.root_cause())
}

/// The body as JSON; `null` if it is something else, such as the page of a proxy.
async fn read_json(mut response: Response) -> Result<Value> {
    let mut body = Vec::new();
    while body.len() <= MAX_ANSWER_BYTES
        && let Some(chunk) = response.chunk().await.map_err(connection_error)?
    {
        body.extend(chunk);
    }
    Ok(serde_json::from_slice(&body).unwrap_or_default())
}

/// The code and the description of an error (RFC 6749, 5.2), without the secrets, which an endpoint may repeat.
fn refusal(error: &str, answer: &Value, grant: &Grant) -> String {
    let description = answer["error_description"].as_str().unwrap_or_default();
    // Microsoft appends ids and a time for its support.
    let description = description.split("Trace ID:").next().unwrap_or_default();
    let mut text = format!("{error}: {}", description.trim());
    for secret in grant.refresh_token.iter().chain([&grant.client_secret]) {
        let encoded =
            String::from_iter(form_urlencoded::byte_serialize(secret.expose().as_bytes()));
        text = text
            .replace(secret.expose(), "***")
            .replace(&encoded, "***");
    }
    one_line(&text)
}

fn issued_token(answer: &Value) -> Option<IssuedToken> {
    let text = answer["access_token"].as_str()?;
    // Microsoft's older endpoint writes the number as a string.
    let seconds = match &answer["expires_in"] {
        Value::String(digits) => digits.parse().ok(),
        number => number.as_u64(),
    };
    let lifetime = seconds.map_or(DEFAULT_LIFETIME, Duration::from_secs);
    Some(IssuedToken {
        text: text.parse().ok().filter(|_| !text.is_empty())?,
        lifetime: lifetime.min(MAX_LIFETIME),
        refresh_token: answer["refresh_token"]
            .as_str()
            .and_then(|text| text.parse().ok()),
    })
}

#[cfg(test)]
pub(crate) mod tests;
