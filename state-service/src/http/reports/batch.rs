//! Accepts many reports in one request: in our own words, or as the webhook of a monitor sends them.

use std::sync::{
    Arc,
    atomic::{AtomicI64, Ordering},
};

use axum::{
    Extension, Json,
    extract::{Path, Query, State, rejection::QueryRejection},
    http::StatusCode,
    response::{IntoResponse as _, Response},
};
use common::{http::access::Caller, now_ms};
use engine::{
    scenario::{check_time, general::Scenario},
    task::intake::check_key,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Checked, check, complete, wrong};
use crate::{
    commands::NotWritten,
    http::{
        App, Problem, Shared,
        body::{HookBody, Text, not_json},
    },
    mapping::{Fields, Given, HookRequest, Mapped, MonitorWarning},
};

/// Maximum number of reports in one request.
const MOST_REPORTS: usize = 10_000;
/// Maximum number of warnings about monitors in the log of one minute.
const MOST_LOGGED_WARNINGS: usize = 10;

/// A report of a request; `None` if a mapping skips it.
type Item = Result<Option<Fields>, String>;

/// Body of the answer to a request with reports.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Received {
    /// Number of reports that Kafka has stored.
    accepted: usize,
    /// Number of items that are not votes, such as a test message.
    skipped: usize,
    /// The reports that were not accepted.
    refused: Vec<Remark>,
    /// The accepted reports that will not count, and faults of the sender, such as a wrong clock.
    warnings: Vec<Remark>,
}

/// What is wrong with one report.
#[derive(Debug, Serialize, Deserialize)]
struct Remark {
    /// The place of the report in the request; the first one is 0.
    index: usize,
    /// The status that a request with only this report would get.
    status: u16,
    detail: String,
}

/// POST /v1/reports: writes one report, an array of reports, or one report for each line, to the reports topic.
pub(crate) async fn post<S: Scenario>(
    State(shared): State<Shared<S>>,
    Extension(caller): Extension<Caller>,
    Text(body): Text,
) -> Result<Response, Problem> {
    receive(shared.app()?, caller, true, move |_| {
        Ok(items(&body)?.into())
    })
    .await
}

/// POST /v1/hooks/{tool}: turns the body of a tool's webhook into reports.
pub(crate) async fn hook<S: Scenario>(
    State(shared): State<Shared<S>>,
    Extension(caller): Extension<Caller>,
    Path(tool): Path<String>,
    given: Result<Query<Given>, QueryRejection>,
    body: HookBody,
) -> Result<Response, Problem> {
    let app = shared.app()?;
    let Query(mut given) = given.map_err(|e| Problem::bad_request(e.body_text()))?;
    given.agent = given.agent.or_else(|| caller.name.clone());
    let login = caller.name.clone();
    let map = move |app: &App<S>| {
        let mapping = app.mappings.get(&tool);
        let mapping = mapping.map_err(|why| Problem::new(StatusCode::NOT_FOUND, why))?;
        let request = HookRequest {
            given: &given,
            login: login.as_deref(),
            scenario: S::name(),
            arrived_ms: now_ms(),
        };
        Ok(app
            .mappings
            .reports(mapping, &body.parse()?, &request, MOST_REPORTS + 1))
    };
    receive(app, caller, false, map).await
}

/// POST /api/v2/alerts: accepts what Prometheus sends to an Alertmanager.
pub(crate) async fn alerts<S: Scenario>(
    shared: State<Shared<S>>,
    caller: Extension<Caller>,
    given: Result<Query<Given>, QueryRejection>,
    body: HookBody,
) -> Result<Response, Problem> {
    let mut answer = hook(shared, caller, Path("prometheus".to_owned()), given, body).await?;
    // Clients that are generated from Alertmanager's API take only this status for success.
    if answer.status().is_success() {
        *answer.status_mut() = StatusCode::OK;
    }
    Ok(answer)
}

/// The reports in a body: a JSON object, an array of them, or one on each line that is not empty.
fn items(body: &str) -> Result<Vec<Item>, Problem> {
    let item = |value| match value {
        Value::Object(fields) => Ok(Some(fields)),
        _ => Err("a report is a JSON object".to_owned()),
    };
    let error = match serde_json::from_str(body) {
        Ok(Value::Array(values)) => return Ok(values.into_iter().map(item).collect()),
        Ok(value) => return Ok(vec![item(value)]),
        Err(error) => error,
    };
    let lines = body.lines().filter(|line| !line.trim().is_empty());
    let line = |line| item(serde_json::from_str(line).map_err(|e| format!("not JSON: {e}"))?);
    let items: Vec<Item> = lines.take(MOST_REPORTS + 1).map(line).collect();
    // The lines of a damaged array are not reports, even if one of them looks like it.
    match items.iter().any(Result::is_ok) && !body.trim_start().starts_with('[') {
        true => Ok(items),
        false => Err(not_json(error)),
    }
}

/// Checks the reports that `read` returns, and writes the good ones in their order. `is_strict` refuses unknown fields.
async fn receive<S: Scenario>(
    app: Arc<App<S>>,
    caller: Caller,
    is_strict: bool,
    read: impl FnOnce(&App<S>) -> Result<Mapped, Problem> + Send + 'static,
) -> Result<Response, Problem> {
    let checker = Arc::clone(&app);
    let check_all = move || {
        // A validity counts from a time after this one, so it cannot end before its report was observed.
        let (login, now_ms) = (caller.name.as_deref(), now_ms());
        let Mapped { reports, warnings } = read(&checker)?;
        if reports.len() > MOST_REPORTS {
            let why = format!("at most {MOST_REPORTS} reports in one request");
            return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, why));
        }
        // Of two reports without a time, the later one must win.
        let one = |(item, sequence): (Item, i64)| {
            let fields = item.map_err(wrong)?;
            fields
                .map(|fields| accept(&checker, fields, login, is_strict, now_ms, sequence))
                .transpose()
        };
        let checked: Vec<_> = reports.into_iter().zip(now_ms..).map(one).collect();
        Ok((checked, warnings))
    };
    // Thousands of reports would delay the other requests of this thread.
    let checked = tokio::task::spawn_blocking(check_all).await;
    let (checked, warnings) = checked.map_err(|error| Problem::internal(&error))??;
    let good = checked.iter().flatten().flatten();
    let records: Vec<_> = good
        .map(|report| (&*report.object, &*report.value))
        .collect();
    let mut written = app.commands.send_all(&records).await.into_iter();

    let mut received = Received::default();
    for (index, report) in checked.into_iter().enumerate() {
        let remark = |status: StatusCode, detail| Remark {
            index,
            status: status.as_u16(),
            detail,
        };
        let outcome = report.and_then(|report| match report {
            Some(report) => written
                .next()
                .transpose()
                .map(|_| Some(report))
                .map_err(NotWritten::problem),
            None => Ok(None),
        });
        match outcome {
            Ok(Some(report)) => {
                received.accepted += 1;
                received
                    .warnings
                    .extend(report.warning.map(|why| remark(StatusCode::ACCEPTED, why)));
            }
            Ok(None) => received.skipped += 1,
            Err(problem) => received
                .refused
                .push(remark(problem.status(), problem.detail().to_owned())),
        }
    }
    for (index, warning) in warnings {
        log_warning(&warning);
        received.warnings.push(Remark {
            index,
            status: StatusCode::ACCEPTED.as_u16(),
            detail: warning.to_string(),
        });
    }
    received.log();
    Ok((received.status(), Json(received)).into_response())
}

/// Logs each kind of warning once a minute for each agent, because most monitors do not show the answer.
fn log_warning(warning: &MonitorWarning) {
    static LOGGED: Mutex<Vec<(i64, String)>> = Mutex::new(Vec::new());
    let entry = (now_ms() / 60_000, warning.topic());
    let mut logged = LOGGED.lock();
    logged.retain(|(minute, _)| *minute == entry.0);
    if logged.len() < MOST_LOGGED_WARNINGS && !logged.contains(&entry) {
        logged.push(entry);
        tracing::warn!(%warning, "a monitor needs attention");
    }
}

/// Completes and checks one report. Also refuses what would become a dead letter later.
fn accept<S: Scenario>(
    app: &App<S>,
    mut fields: Fields,
    login: Option<&str>,
    is_strict: bool,
    now_ms: i64,
    sequence: i64,
) -> Result<Checked, Problem> {
    let given: Vec<String> = fields.keys().filter(|_| is_strict).cloned().collect();
    fields.entry("sequence").or_insert(sequence.into());
    complete(&mut fields, None, login, now_ms);
    let report = check(app, fields, &given, login)?;
    check_key(Some(report.object.as_bytes()), app.longest_object_id).map_err(wrong)?;
    let time = check_time(
        &report.agent,
        report.observed_at_ms,
        now_ms,
        app.max_skew_ms,
    );
    time.map_err(|rejected| wrong(rejected.detail))?;
    Ok(report)
}

impl Received {
    /// 503 if the client should send the request again, the status of the first refusal if nothing was accepted, or 202.
    fn status(&self) -> StatusCode {
        let unavailable = self.refused.iter().find(|remark| remark.status == 503);
        let refused = unavailable.or(self.refused.first().filter(|_| self.accepted == 0));
        let status = refused.and_then(|remark| StatusCode::from_u16(remark.status).ok());
        status.unwrap_or(StatusCode::ACCEPTED)
    }

    /// Logs one refusal a minute, because most monitors do not show the answer.
    fn log(&self) {
        static LOGGED_MINUTE: AtomicI64 = AtomicI64::new(0);
        let minute = now_ms() / 60_000;
        if let Some(first) = self.refused.first()
            && LOGGED_MINUTE.swap(minute, Ordering::Relaxed) != minute
        {
            tracing::warn!(
                refused = self.refused.len(),
                first = first.detail,
                "reports by HTTP were refused"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_is_one_report_an_array_or_lines() {
        let cases: [(&str, Option<&[bool]>); 9] = [
            ("{\n\"a\": 1\n}", Some(&[true])),
            ("[{}, 7, {}]", Some(&[true, false, true])),
            ("[]", Some(&[])),
            ("{}\r\n\r\n{\"a\":\r\n{}\r\n", Some(&[true, false, true])),
            ("7", Some(&[false])),
            ("[\n{},\n{}\n", None),
            ("{\n\"a\": 1,\n}", None),
            ("object,verdict", None),
            ("", None),
        ];
        for (body, expected) in cases {
            let found = items(body).ok();
            let found: Option<Vec<bool>> =
                found.map(|items| items.iter().map(Result::is_ok).collect());
            assert_eq!(found.as_deref(), expected, "{body}");
        }
    }

    #[test]
    fn the_status_says_whether_to_send_again() {
        let cases: [(usize, &[u16], u16); 5] = [
            (0, &[], 202),
            (1, &[422], 202),
            (0, &[403, 422], 403),
            (1, &[422, 503], 503),
            (0, &[422, 503], 503),
        ];
        for (accepted, refused, expected) in cases {
            let remark = |status: &u16| Remark {
                index: 0,
                status: *status,
                detail: String::new(),
            };
            let refused = refused.iter().map(remark).collect();
            let received = Received {
                accepted,
                refused,
                ..Received::default()
            };
            assert_eq!(received.status().as_u16(), expected);
        }
    }
}
