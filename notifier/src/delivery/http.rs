//! Sends notices to webhooks and to Alertmanagers.

use std::time::Duration;

use anyhow::{Context as _, Result};
use itertools::Itertools as _;
use reqwest::{Certificate, Response, StatusCode, redirect::Policy};
use serde_json::Value;
use tokio::sync::OnceCell;
use url::{Position, Url};

use super::{Attempt, SendResult, alerts, authorities, templates, view::one_line};
use crate::{
    config::Config,
    policy::{notice::Notice, recipient::Delivery},
    routing::HttpEndpoint,
};

/// Time for an answer. If a receiver takes longer, it gets the message again.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(2);
/// Timeout for connecting. If no connection is made, the server certainly does not have the message.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Pauses in seconds before one of several requests is sent again. Together they outlast a limit of requests per minute.
const BACKOFF_SECONDS: [u64; 6] = [1, 2, 4, 8, 16, 32];
/// The reading of an answer ends after this number of bytes.
const READ_BYTES: usize = 2_000;
/// A part of a URL with this length can be a secret.
const SECRET_BYTES: usize = 8;

/// Sends notices by HTTP. The HTTP client is created for the first request.
pub(super) struct WebhookClient {
    config: Config,
    authorities: Vec<Certificate>,
    client: OnceCell<reqwest::Client>,
}

impl WebhookClient {
    pub(super) fn new(config: &Config) -> Result<Self> {
        let own = authorities("--webhook-ca-file", config.webhook_ca_file.as_deref())?;
        Ok(Self {
            config: config.clone(),
            authorities: own
                .iter()
                .map(|der| Certificate::from_der(der))
                .try_collect()?,
            client: OnceCell::new(),
        })
    }

    /// Sends `notice`. The returned message has only the requests that were refused.
    pub(super) async fn send(&self, to: &HttpEndpoint, notice: &Notice) -> Attempt {
        let bodies = match &notice.template {
            Some(text) => templates::requests(&self.config, text, notice).context("the template"),
            None => Ok(vec![alerts::encode(&self.config, to, notice)]),
        };
        let (answer, message) = self.send_all(to, bodies).await;
        Attempt {
            answer,
            message,
            title: format!("{} objects", notice.covers.len()),
        }
    }

    /// Sends one request after another, and divides those that are too large for the receiver. Returns the worst answer,
    /// and the bodies that were refused.
    pub(super) async fn send_all(
        &self,
        to: &HttpEndpoint,
        bodies: Result<Vec<Value>>,
    ) -> (SendResult, Vec<u8>) {
        let mut bodies = match bodies {
            Ok(bodies) => Vec::from_iter(bodies.into_iter().rev()),
            // An operator can repair the template, and the next notice then has the new one.
            Err(why) => {
                return (
                    SendResult::failed(Delivery::Retry, format!("{why:#}")),
                    vec![],
                );
            }
        };
        let (mut is_divided, mut pauses) = (bodies.len() > 1, BACKOFF_SECONDS.iter());
        let (mut refused, mut result) = (Vec::new(), answer(200, ""));
        while let Some(body) = bodies.pop() {
            let answer = self.attempt(to, &body).await;
            // Retry this request here. A retry of the whole notice would repeat the requests that were already
            // accepted.
            let is_delayed = answer.delivery == Delivery::Retry && is_divided;
            if let Some(halves) = (answer.code == 413).then(|| halves(&body)).flatten() {
                bodies.extend(halves.into_iter().rev());
                is_divided = true;
            } else if is_delayed && let Some(pause) = pauses.next() {
                tokio::time::sleep(Duration::from_secs(*pause)).await;
                bodies.push(body);
            } else {
                match answer.delivery {
                    Delivery::Accepted | Delivery::Unconfirmed => pauses = BACKOFF_SECONDS.iter(),
                    Delivery::Refused => refused.extend(format!("{body}\n").bytes()),
                    Delivery::Retry | Delivery::Unknown => bodies.clear(),
                }
                if !answer.is_accepted() || refused.is_empty() {
                    result = answer;
                }
            }
        }
        (result, refused)
    }

    async fn attempt(&self, to: &HttpEndpoint, body: &Value) -> SendResult {
        let (HttpEndpoint::Webhook(mut url) | HttpEndpoint::Alertmanager(mut url)) = to.clone();
        if matches!(to, HttpEndpoint::Alertmanager(_)) {
            let path = format!("{}/api/v2/alerts", url.path().trim_end_matches('/'));
            url.set_path(&path);
        }
        let error = match self.post(&url, body).await {
            Ok(reply) => return answer(reply.status().as_u16(), &text_of(reply, &url).await),
            // The URL can contain a secret.
            Err(error) => error.without_url(),
        };
        // If the connection was made, the server may have received the message.
        let delivery = if error.is_connect() || error.is_builder() {
            Delivery::Retry
        } else {
            Delivery::Unknown
        };
        let error = anyhow::Error::new(error);
        SendResult::failed(delivery, format!("{error}: {}", error.root_cause()))
    }

    async fn post(&self, url: &Url, body: &Value) -> reqwest::Result<Response> {
        let make = || async {
            // After other redirects than 307 and 308, the client would send a GET request without the body.
            let redirect = Policy::custom(|attempt| match attempt.status().as_u16() {
                307 | 308 => Policy::default().redirect(attempt),
                _ => attempt.stop(),
            });
            let client = reqwest::Client::builder().redirect(redirect);
            let client = client
                .timeout(REQUEST_TIMEOUT)
                .connect_timeout(CONNECT_TIMEOUT);
            client.tls_certs_merge(self.authorities.clone()).build()
        };
        let client = self.client.get_or_try_init(make).await?;
        client.post(url.clone()).json(body).send().await
    }
}

/// Two requests, each with half of the alerts in `body`. `None` unless it has several.
fn halves(body: &Value) -> Option<[Value; 2]> {
    let place = if body.is_array() { "" } else { "/alerts" };
    let (mut first, mut second) = (body.clone(), body.clone());
    let alerts = first.pointer_mut(place)?.as_array_mut()?;
    let half = (alerts.len() > 1).then_some(alerts.len().div_ceil(2))?;
    *second.pointer_mut(place)? = alerts.split_off(half).into();
    Some([first, second])
}

/// The beginning of an answer from `url`, as one line. Servers repeat the URL, so its long parts are hidden.
async fn text_of(mut reply: Response, url: &Url) -> String {
    let mut bytes = Vec::new();
    while bytes.len() < READ_BYTES
        && let Ok(Ok(Some(chunk))) = tokio::time::timeout(CONNECT_TIMEOUT, reply.chunk()).await
    {
        bytes.extend(chunk);
    }
    let mut text = String::from_utf8_lossy(&bytes).into_owned();
    let parts = url[Position::BeforePath..].split(['/', '?', '&', '#', '=']);
    for secret in parts.filter(|part| part.len() >= SECRET_BYTES) {
        text = text.replace(secret, "***");
    }
    one_line(&text.split_whitespace().join(" "))
}

/// What a status with this text means. Only a refusal of the content is final, because an operator can repair the cause of
/// other errors.
fn answer(code: u16, text: &str) -> SendResult {
    let (delivery, text) = match (code, text) {
        // Teams answers this before it has looked at the message.
        (202, "") => (
            Delivery::Unconfirmed,
            "not confirmed, the server may still drop it",
        ),
        (200..=299, _) => (Delivery::Accepted, text),
        (400 | 413 | 415 | 422, _) => (Delivery::Refused, text),
        _ => (Delivery::Retry, text),
    };
    let status = StatusCode::from_u16(code).unwrap_or_default();
    let colon = if text.is_empty() { "" } else { ": " };
    SendResult {
        delivery,
        detail: format!("{status}{colon}{text}"),
        // A receiver that refuses a message often refuses all, because the URL is not that of a webhook.
        is_general: !status.is_success(),
        code,
    }
}

#[cfg(test)]
mod tests;
