//! Sends notices to webhooks and to Alertmanagers.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use itertools::Itertools as _;
use reqwest::{
    Certificate, Response,
    header::{CONTENT_TYPE, HeaderName, LOCATION, RETRY_AFTER},
    redirect::Policy,
};
use serde_json::Value;
use tokio::sync::OnceCell;
use url::Url;

use super::{Attempt, SendResult, alerts, authorities, templates};
use crate::{
    config::{Config, server::is_loopback},
    policy::{notice::Notice, recipient::Delivery},
    routing::{HttpEndpoint, contact::ContactPoint},
};

mod answer;

use answer::HttpAnswer;

/// Time for an answer. If a receiver takes longer, it gets the message again.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(2);
/// Timeout for connecting. If no connection is made, the server certainly does not have the message.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for the answer to a heartbeat.
const PING_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum number of redirects that a heartbeat follows.
const MAX_REDIRECTS: usize = 5;
/// Pauses in seconds before one of several requests is sent again. Together they outlast a limit of requests per minute.
const BACKOFF_SECONDS: [u64; 6] = [1, 2, 4, 8, 16, 32];
/// The reading of an answer ends after this number of bytes. ntfy repeats the whole message in its answer.
const READ_BYTES: usize = 32 << 10;

/// Sends notices by HTTP.
pub(super) struct WebhookClient {
    config: Config,
    authorities: Vec<Certificate>,
    /// The clients for other machines and for this one. Each is created for its first request.
    clients: [OnceCell<reqwest::Client>; 2],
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
            clients: Default::default(),
        })
    }

    /// Sends `notice` to `endpoint`, which is that of `to`.
    pub(super) async fn send(
        &self,
        to: &ContactPoint,
        endpoint: &HttpEndpoint,
        notice: &Notice,
    ) -> Attempt {
        let bodies = match &notice.template {
            Some(text) => templates::requests(&self.config, text, notice).context("the template"),
            None => Ok(vec![alerts::encode(&self.config, endpoint, notice)]),
        };
        Attempt {
            answer: self.send_all(to, endpoint, bodies).await,
            title: format!("{} objects", notice.covers.len()),
        }
    }

    /// Sends one request after another, and divides those that are too large for the receiver. Returns the worst answer.
    pub(super) async fn send_all(
        &self,
        to: &ContactPoint,
        endpoint: &HttpEndpoint,
        bodies: Result<Vec<Value>>,
    ) -> SendResult {
        let mut bodies = match bodies {
            Ok(bodies) => Vec::from_iter(bodies.into_iter().rev()),
            // An operator can repair the template, and the next attempt then has the new one.
            Err(why) => return SendResult::failed(Delivery::Retry, format!("{why:#}")),
        };
        let mut is_divided = bodies.len() > 1;
        let mut pauses = BACKOFF_SECONDS.iter();
        let mut accepted = None;
        let mut rejected = None;
        while let Some(body) = bodies.pop() {
            let answer = self.attempt(to, endpoint, &body).await;
            if let Some(halves) = (answer.code == 413).then(|| halves(&body)).flatten() {
                bodies.extend(halves.into_iter().rev());
                is_divided = true;
            } else if answer.is_accepted() {
                accepted = Some(answer);
                pauses = BACKOFF_SECONDS.iter();
            } else if answer.delivery == Delivery::Rejected {
                rejected = Some(answer);
            } else if answer.delivery == Delivery::Retry
                && is_divided
                && let Some(seconds) = pauses.next()
            {
                // Retry this request here. A retry of the whole notice would repeat the requests that were already
                // accepted.
                let pause = Duration::from_secs(*seconds);
                tokio::time::sleep(pause.max(answer.retry_after.unwrap_or_default())).await;
                bodies.push(body);
            } else {
                return answer;
            }
        }
        match (accepted, rejected) {
            // The receiver works, so it has rejected the content, and a retry would only repeat the other requests.
            (Some(_), Some(answer)) => SendResult {
                delivery: Delivery::Refused,
                ..answer
            },
            (Some(answer), None) | (None, Some(answer)) => answer,
            (None, None) => SendResult::failed(Delivery::Retry, "there is no request".to_owned()),
        }
    }

    async fn attempt(
        &self,
        to: &ContactPoint,
        endpoint: &HttpEndpoint,
        body: &Value,
    ) -> SendResult {
        let mut url = endpoint.url().clone();
        if matches!(endpoint, HttpEndpoint::Alertmanager(_)) {
            let path = format!("{}/api/v2/alerts", url.path().trim_end_matches('/'));
            url.set_path(&path);
        }
        let error = match self.post(&url, body).await {
            Ok(reply) => return read(reply, &url).await.judge(to),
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
        self.client(url)
            .await?
            .post(url.clone())
            .json(body)
            .send()
            .await
    }

    /// Sends a GET request, and follows redirects. Errors do not have the URL.
    pub(super) async fn ping(&self, url: &Url) -> Result<()> {
        let mut next = url.clone();
        for _ in 0..=MAX_REDIRECTS {
            let request = self
                .client(&next)
                .await?
                .get(next.clone())
                .timeout(PING_TIMEOUT);
            let reply = request.send().await.map_err(reqwest::Error::without_url)?;
            let status = reply.status();
            if let Some(location) =
                header_text(&reply, LOCATION).filter(|_| status.is_redirection())
            {
                // Only `next` has the login of the URL, which a relative redirect keeps.
                if reply.url().origin() == next.origin() {
                    next.set_path(reply.url().path());
                } else {
                    next = reply.url().clone();
                }
                next = next.join(location).context("the redirect is invalid")?;
                continue;
            }
            ensure!(status.is_success(), "the server answers {status}");
            let is_page =
                header_text(&reply, CONTENT_TYPE).is_some_and(|kind| kind.starts_with("text/html"));
            let is_elsewhere = !reply.url().path().contains(url.path());
            ensure!(
                !(is_page && is_elsewhere),
                "the server redirects to a web page, probably for a login"
            );
            return Ok(());
        }
        bail!("the server redirects more than {MAX_REDIRECTS} times")
    }

    async fn client(&self, url: &Url) -> reqwest::Result<&reqwest::Client> {
        let is_local = is_loopback(url);
        let client = self.clients[usize::from(is_local)]
            .get_or_try_init(|| async { self.new_client(is_local) });
        client.await
    }

    fn new_client(&self, is_local: bool) -> reqwest::Result<reqwest::Client> {
        // After other redirects than 307 and 308, the client would send a GET request without the body.
        let redirect = Policy::custom(|attempt| match attempt.status().as_u16() {
            307 | 308 => Policy::default().redirect(attempt),
            _ => attempt.stop(),
        });
        // After a redirect, the header `Referer` would give the URL away.
        let client = reqwest::Client::builder().redirect(redirect).referer(false);
        // A proxy cannot reach this machine's loopback address.
        let client = if is_local { client.no_proxy() } else { client };
        let client = client
            .timeout(REQUEST_TIMEOUT)
            .connect_timeout(CONNECT_TIMEOUT);
        client.tls_certs_merge(self.authorities.clone()).build()
    }
}

fn header_text(reply: &Response, name: HeaderName) -> Option<&str> {
    reply.headers().get(name)?.to_str().ok()
}

/// Two requests, each with half of the alerts in `body`. `None` unless it has several.
fn halves(body: &Value) -> Option<[Value; 2]> {
    let place = if body.is_array() { "" } else { "/alerts" };
    let mut first = body.clone();
    let mut second = body.clone();
    let alerts = first.pointer_mut(place)?.as_array_mut()?;
    let half = (alerts.len() > 1).then_some(alerts.len().div_ceil(2))?;
    *second.pointer_mut(place)? = alerts.split_off(half).into();
    Some([first, second])
}

/// Reads the beginning of the answer to a request for `url`.
async fn read(mut reply: Response, url: &Url) -> HttpAnswer {
    let mut bytes = Vec::new();
    while bytes.len() < READ_BYTES
        && let Ok(Ok(Some(chunk))) = tokio::time::timeout(CONNECT_TIMEOUT, reply.chunk()).await
    {
        bytes.extend(chunk);
    }
    let retry_after = reply.headers().get(RETRY_AFTER);
    let retry_after = retry_after.and_then(|value| value.to_str().ok());
    HttpAnswer {
        status: reply.status(),
        body: String::from_utf8_lossy(&bytes).into_owned(),
        was_redirected: (reply.url().origin(), reply.url().path()) != (url.origin(), url.path()),
        retry_after: retry_after.and_then(|v| answer::retry_after(v, jiff::Timestamp::now())),
    }
}

#[cfg(test)]
mod tests;
