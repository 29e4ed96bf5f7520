//! Decides from the answer of a webhook whether it has the message.

use std::time::Duration;

use itertools::Itertools as _;
use jiff::{Timestamp, fmt::rfc2822::DateTimeParser};
use reqwest::StatusCode;
use serde_json::Value;
use url::Position;

use crate::{
    delivery::{SendResult, view::one_line},
    policy::recipient::Delivery,
    routing::{
        Receiver,
        contact::{ContactPoint, RecipientKind, Service},
    },
};

/// A part of a URL with this length can be a secret.
const SECRET_BYTES: usize = 8;
/// A receiver's name with this length can be a secret. Hiding a shorter one would make answers unreadable.
const SECRET_NAME_BYTES: usize = 4;
/// A longer `Retry-After` counts as this time, so that a wrong one cannot stop the alarms for hours.
const MAX_RETRY_AFTER: Duration = Duration::from_mins(15);

/// What a server has answered to a request.
#[derive(Debug, Default)]
pub(super) struct HttpAnswer {
    pub status: StatusCode,
    /// The beginning of the body.
    pub body: String,
    /// Does the answer come from another URL than that of the request?
    pub was_redirected: bool,
    pub retry_after: Option<Duration>,
}

impl HttpAnswer {
    /// What this answer of `to` means.
    pub(super) fn judge(&self, to: &ContactPoint) -> SendResult {
        let code = self.status.as_u16();
        let body = self.body.trim();
        let (delivery, is_general, text) = match code {
            200..300 => match self.success(to) {
                Success::Confirmed => (Delivery::Accepted, false, without_secrets(body, to)),
                Success::Queued => {
                    let why = "not confirmed, the server may still drop it";
                    (Delivery::Unconfirmed, false, why.to_owned())
                }
                Success::Unexpected => {
                    let why = format!(
                        "not the answer that the template expects: {}",
                        without_secrets(body, to)
                    );
                    (Delivery::Unconfirmed, true, why)
                }
                Success::Denied => (Delivery::Retry, true, without_secrets(body, to)),
                Success::WebPage => {
                    let why = "a web page, probably for a login; the webhook was not reached";
                    (Delivery::Retry, true, why.to_owned())
                }
            },
            400 | 413 | 415 | 422 => (Delivery::Rejected, true, without_secrets(body, to)),
            // A gateway can fail after the pager has opened the alert, which must then be resolved.
            500.. if to.kind == RecipientKind::Pager => {
                (Delivery::Unknown, true, without_secrets(body, to))
            }
            _ => (Delivery::Retry, true, without_secrets(body, to)),
        };
        let colon = if text.is_empty() { "" } else { ": " };
        SendResult {
            delivery,
            detail: format!("{}{colon}{text}", self.status),
            is_general,
            code,
            retry_after: self.retry_after,
        }
    }

    fn success(&self, to: &ContactPoint) -> Success {
        let body = self.body.trim();
        let lower = body.to_ascii_lowercase();
        let is_page = lower.starts_with('<') && lower.contains("html");
        // A user's own script may answer with a page.
        let is_known = to.service.is_some() || to.kind == RecipientKind::Alertmanager;
        if is_page && (is_known || self.was_redirected) {
            return Success::WebPage;
        }
        let json: Value = serde_json::from_str(body).unwrap_or_default();
        let is_confirmed = match to.service {
            None | Some(Service::Teams) if self.status == 202 && body.is_empty() => {
                return Success::Queued;
            }
            None => true,
            Some(_) if json["ok"] == false || json["success"] == false => return Success::Denied,
            // Other chats take the same messages, and answer with JSON.
            Some(Service::Slack | Service::Mattermost) => {
                lower == "ok"
                    || json["ok"] == true
                    || json["success"] == true
                    || json["result"] == "success"
            }
            Some(Service::Teams) => matches!(body, "" | "1"),
            Some(Service::PagerDuty) => json["status"] == "success",
            // Under the path of a topic, ntfy publishes the JSON itself, without a title.
            Some(Service::Ntfy) => json["id"].is_string() && json["title"].is_string(),
        };
        if is_confirmed {
            Success::Confirmed
        } else {
            Success::Unexpected
        }
    }
}

/// What an answer with a status of 2xx says.
enum Success {
    Confirmed,
    /// The server has not looked at the message yet.
    Queued,
    /// The server is not the service of the template. It may have the message, so a retry could flood it.
    Unexpected,
    /// The body says that the request has failed.
    Denied,
    WebPage,
}

/// The pause that the value of a `Retry-After` header asks for: a number of seconds, or a date.
pub(super) fn retry_after(value: &str, now: Timestamp) -> Option<Duration> {
    let pause = match value.trim().parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok()?,
        Err(_) => {
            let until = DateTimeParser::new().parse_timestamp(value.trim()).ok()?;
            until.duration_since(now).try_into().ok()?
        }
    };
    Some(pause.min(MAX_RETRY_AFTER))
}

/// `body` as one short line. Servers repeat parts of the request, so those that can be secrets are hidden.
fn without_secrets(body: &str, to: &ContactPoint) -> String {
    let names = to.receiver_name.as_deref().into_iter();
    let mut secrets = names.filter(|n| n.len() >= SECRET_NAME_BYTES).collect_vec();
    if let Receiver::Http(endpoint) = &to.receiver {
        let url = endpoint.url();
        let parts = url[Position::BeforePath..].split(['/', '?', '&', '#', '=']);
        let parts = parts.chain([url.username()]).chain(url.password());
        secrets.extend(parts.filter(|part| part.len() >= SECRET_BYTES));
    }
    secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
    let text = secrets
        .into_iter()
        .fold(body.to_owned(), |text, secret| text.replace(secret, "***"));
    one_line(&text.split_whitespace().join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routing::routes::tests::contact;

    const PAGE: &str = "\n<!DOCTYPE html><title>Sign in</title>";

    fn judge(template: &str, code: u16, body: &str, was_redirected: bool) -> SendResult {
        let url = "webhook+https://:very-s3cret@a.example/hooks/long-s3cret#receiver=s3cret";
        let answer = HttpAnswer {
            status: StatusCode::from_u16(code).unwrap(),
            body: body.to_owned(),
            was_redirected,
            retry_after: None,
        };
        answer.judge(&contact(url, template))
    }

    #[test]
    fn each_service_has_its_own_success() {
        use Delivery::{Accepted, Rejected, Retry, Unconfirmed, Unknown};
        // Template, status, body; the outcome, and whether `/readyz` shows a problem.
        for (template, code, body, expected) in [
            ("", 200, "", (Accepted, false)),
            ("", 200, PAGE, (Accepted, false)),
            ("", 202, "", (Unconfirmed, false)),
            ("", 202, "queued", (Accepted, false)),
            ("", 302, "", (Retry, true)),
            ("", 400, "", (Rejected, true)),
            ("", 401, "", (Retry, true)),
            ("", 413, "", (Rejected, true)),
            ("", 429, "", (Retry, true)),
            ("", 502, "", (Retry, true)),
            ("slack", 200, "ok", (Accepted, false)),
            ("slack", 200, r#"{"success":true}"#, (Accepted, false)),
            ("slack", 200, r#"{"ok":false}"#, (Retry, true)),
            ("slack", 200, "", (Unconfirmed, true)),
            ("mattermost", 200, "ok\n", (Accepted, false)),
            ("mattermost", 200, PAGE, (Retry, true)),
            ("teams", 202, "", (Unconfirmed, false)),
            ("teams", 200, "1", (Accepted, false)),
            ("teams", 200, "delivery failed", (Unconfirmed, true)),
            ("ntfy", 200, r#"{"id":"a1","title":"b"}"#, (Accepted, false)),
            ("ntfy", 200, r#"{"id":"a1"}"#, (Unconfirmed, true)),
            ("ntfy", 200, "ok", (Unconfirmed, true)),
            (
                "pagerduty",
                202,
                r#"{"status":"success"}"#,
                (Accepted, false),
            ),
            ("pagerduty", 202, "", (Unconfirmed, true)),
            ("pagerduty", 429, "", (Retry, true)),
            ("pagerduty", 504, "", (Unknown, true)),
        ] {
            let found = judge(template, code, body, false);
            let outcome = (found.delivery, found.is_general);
            assert_eq!(outcome, expected, "{template}: {found}");
        }
        assert_eq!(judge("", 200, PAGE, true).delivery, Retry);
        assert_eq!(judge("", 200, "ok", true).delivery, Accepted);
    }

    #[test]
    fn an_answer_is_shown_as_a_short_line_without_secrets() {
        let body = "no\r\n/hooks/long-s3cret, very-s3cret or s3cret";
        let shown = judge("ntfy", 404, body, false).detail;
        assert_eq!(shown, "404 Not Found: no /hooks/***, *** or ***");
        let shown = judge("", 200, &"x".repeat(10_000), false).detail;
        assert_eq!(shown, format!("200 OK: {}…", "x".repeat(200)));
    }

    #[test]
    fn retry_after_is_a_bounded_number_or_date() {
        let now = "2026-01-31T12:00:00Z".parse().unwrap();
        for (value, ms) in [
            ("30", Some(30_000)),
            (" 1.5", Some(1_500)),
            ("86400", Some(900_000)),
            ("Sat, 31 Jan 2026 12:02:00 GMT", Some(120_000)),
            ("Sat, 31 Jan 2026 11:00:00 GMT", None),
            ("-1", None),
            ("NaN", None),
            ("soon", None),
        ] {
            let found = retry_after(value, now).map(|pause| pause.as_millis());
            assert_eq!(found, ms, "{value}");
        }
    }
}
