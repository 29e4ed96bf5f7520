//! Sends notices to webhooks and to Alertmanagers.

use std::time::Duration;

use reqwest::redirect::Policy;
use tokio::sync::OnceCell;

use super::{Answer, Attempt, alerts};
use crate::{
    Config,
    audience::Page,
    knowledge::{notice::Notice, recipient::Delivery},
};

/// Time for an answer. If a receiver takes longer, it gets the message again.
const DEADLINE: Duration = Duration::from_mins(2);
/// Timeout for connecting. If no connection is made, the server certainly does not have the message.
const CONNECT_DEADLINE: Duration = Duration::from_secs(10);
/// Pauses in seconds before a part of a divided notice is sent again, for example because the receiver limits the rate.
const PAUSES: [u64; 3] = [1, 2, 4];

/// Sends notices by HTTP. The HTTP client is created for the first request.
pub(super) struct Client {
    config: Config,
    client: OnceCell<reqwest::Client>,
}

impl Client {
    pub(super) fn new(config: &Config) -> Self {
        let (config, client) = (config.clone(), OnceCell::new());
        Self { config, client }
    }

    /// Sends `notice`. If it is too large for the receiver, it is sent in parts. If the receiver refuses parts, the
    /// returned message has only their alerts.
    pub(super) async fn send(&self, to: &Page, notice: &Notice) -> Attempt {
        let encode = |items: &[_]| alerts::encode(&self.config, to, notice, items);
        let (mut parts, mut pauses) = (vec![notice.items.as_slice()], PAUSES.iter());
        let (mut refused, mut result) = (Vec::new(), answer(200));
        while let Some(part) = parts.pop() {
            let answer = self.attempt(to, encode(part)).await;
            // The next attempt would begin with the first part again. So first try to send the other parts now.
            let is_delayed = answer.delivery == Delivery::Retry && part.len() < notice.items.len();
            if answer.code == 413 && part.len() > 1 {
                let (first, rest) = part.split_at(part.len().div_ceil(2));
                parts.extend([rest, first]);
            } else if is_delayed && let Some(pause) = pauses.next() {
                tokio::time::sleep(Duration::from_secs(*pause)).await;
                parts.push(part);
            } else if answer.delivery != Delivery::Accepted || refused.is_empty() {
                match answer.delivery {
                    Delivery::Accepted => pauses = PAUSES.iter(),
                    Delivery::Refused => refused.extend_from_slice(part),
                    Delivery::Retry | Delivery::Unknown => parts.clear(),
                }
                result = answer;
            }
        }
        Attempt {
            answer: result,
            message: encode(&refused),
            title: format!("{} objects", notice.covers.len()),
        }
    }

    /// Sends a message that is already encoded.
    pub(super) async fn attempt(&self, to: &Page, message: Vec<u8>) -> Answer {
        let error = match self.post(to, message).await {
            Ok(response) => return answer(response.status().as_u16()),
            // The URL can contain a secret.
            Err(error) => error.without_url(),
        };
        // If the connection was made, the server may have received the message.
        let delivery = match error.is_connect() || error.is_builder() {
            true => Delivery::Retry,
            false => Delivery::Unknown,
        };
        let error = anyhow::Error::new(error);
        Answer::failed(delivery, format!("{error}: {}", error.root_cause()))
    }

    async fn post(&self, to: &Page, body: Vec<u8>) -> reqwest::Result<reqwest::Response> {
        let make = || async {
            // After other redirects than 307 and 308, the client would send a GET request without the body.
            let redirect = Policy::custom(|attempt| match attempt.status().as_u16() {
                307 | 308 => Policy::default().redirect(attempt),
                _ => attempt.stop(),
            });
            let client = reqwest::Client::builder().redirect(redirect);
            let client = client.timeout(DEADLINE).connect_timeout(CONNECT_DEADLINE);
            client.build()
        };
        let (Page::Webhook(mut url) | Page::Alertmanager(mut url)) = to.clone();
        if matches!(to, Page::Alertmanager(_)) {
            let path = format!("{}/api/v2/alerts", url.path().trim_end_matches('/'));
            url.set_path(&path);
        }
        let request = self.client.get_or_try_init(make).await?.post(url);
        let request = request.header("content-type", "application/json");
        request.body(body).send().await
    }
}

/// What a status means. Only a refusal of the content is final, because an operator can repair the cause of other errors.
fn answer(code: u16) -> Answer {
    let delivery = match code {
        200..=299 => Delivery::Accepted,
        400 | 413 | 415 | 422 => Delivery::Refused,
        _ => Delivery::Retry,
    };
    let status = reqwest::StatusCode::from_u16(code).unwrap_or_default();
    Answer {
        delivery,
        detail: status.to_string(),
        // A receiver that refuses a message often refuses all, because the URL is not that of a webhook.
        is_general: delivery != Delivery::Accepted,
        code,
    }
}

#[cfg(test)]
mod tests;
