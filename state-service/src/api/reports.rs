//! Handlers that accept reports: one, many, or as the webhook of a monitor sends them.

use axum::{
    Extension, Json,
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use common::{avro::recording, http::Problem, process::time::now_ms, schema::CheckFields};
use mappings::{
    HookBody, HookOptions, HookRequest, MappedBody, Mapping, PerSite, ReportFields, Speakers,
    fields::Fields, has_packed_record, login::Login,
};
use schemars::JsonSchema;
use serde::{Serialize, de::IgnoredAny};
use serde_json::{Value, value::RawValue};

use super::{
    body::{JsonBody, TextBody, not_json},
    context::ScenarioApp,
    error::ApiResult,
    extract::{App, ObjectId, Params, PathParam, WriteRequest},
    upload::{MAX_HOOK_BODY_BYTES, too_large},
};
use crate::{
    health::senders::Sender,
    intake::requests::{
        BatchOrigin, Ingested, Item, MAX_REPORTS, OnItem, RequestIntake, named_agent,
    },
    objects::{ObjectError, execute::WriteReceipt},
};

/// Body of the answer to a request with reports.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub(super) struct Received {
    /// Number of reports that Kafka has stored.
    accepted: usize,
    /// Number of items that are not votes, such as a test message, or that would change nothing.
    skipped: usize,
    /// The reports that were not accepted; at most 10,000.
    refused: Vec<Remark>,
    /// The accepted reports that will not count, and faults of the sender, such as a wrong clock.
    warnings: Vec<Remark>,
}

/// What is wrong with one report.
#[derive(Debug, Serialize, JsonSchema)]
struct Remark {
    /// The index of the report in the request; the first one is 0.
    index: usize,
    /// The status that a request with only this report would get.
    status: u16,
    detail: String,
}

impl Remark {
    fn warning(index: usize, detail: String) -> Self {
        Self {
            index,
            status: StatusCode::ACCEPTED.as_u16(),
            detail,
        }
    }

    fn refusal(index: usize, error: ObjectError) -> Self {
        let problem = Problem::from(error);
        Self {
            index,
            status: problem.status().as_u16(),
            detail: problem.detail().to_owned(),
        }
    }
}

/// POST /v1/objects/{id}/reports: one report about the object in the path.
pub(super) async fn one(
    app: App,
    ObjectId(id): ObjectId,
    request: WriteRequest,
    sender: Sender,
    JsonBody(fields): JsonBody<ReportFields>,
) -> ApiResult<WriteReceipt> {
    let fields = Fields::from(fields);
    sender.attribute_refusal(named_agent(&fields));
    let ingested = app
        .intake
        .ingest(id, fields, sender.login.as_ref(), request.deadline);
    let (receipt, agent) = ingested.await?;
    let mut speakers = Speakers::default();
    speakers.add(&agent, None);
    app.agents.senders.heard(&sender, speakers, now_ms());
    Ok(receipt)
}

/// Query parameters of a batch of reports, for the OpenAPI document. [`Sender`] has the value.
#[derive(JsonSchema)]
pub(super) struct BatchOptions {
    /// The agent that is alive, even if the batch is empty.
    #[serde(rename = "agent")]
    _agent: Option<String>,
}

/// POST /v1/reports: one report, an array of reports, or one report on each line.
pub(super) async fn many(app: App, sender: Sender, body: TextBody) -> ApiResult<Received> {
    let batch = origin(&sender, &body, false);
    let ingested = app
        .intake
        .ingest_all(batch, move |_: &RequestIntake, on_item: OnItem<'_>| {
            items(body.text.as_str(), on_item).map(|()| MappedBody::default())
        });
    Ok(answer(&app, &sender, ingested.await?))
}

/// POST /v1/hooks/{tool}: turns the body of a tool's webhook into reports.
pub(super) async fn hook(
    app: App,
    sender: Sender,
    PathParam(tool): PathParam,
    Params(given): Params<HookOptions>,
    body: TextBody,
) -> ApiResult<Response> {
    let is_log = app.intake.hooks.get(&tool).is_ok_and(Mapping::has_events);
    let mut answer = receive_hook(&app, tool, &sender, given, body)
        .await?
        .into_response();
    // After an error, a log shipper pauses or retries, and the next lines wait.
    if is_log && answer.status() == StatusCode::UNPROCESSABLE_ENTITY {
        *answer.status_mut() = StatusCode::ACCEPTED;
    }
    Ok(answer)
}

/// POST /api/v2/alerts: accepts what Prometheus sends to an Alertmanager.
pub(super) async fn alerts(
    app: App,
    sender: Sender,
    Params(given): Params<HookOptions>,
    body: TextBody,
) -> ApiResult<Response> {
    let received = receive_hook(&app, "prometheus".to_owned(), &sender, given, body).await?;
    let mut answer = received.into_response();
    // Clients that are generated from Alertmanager's API take only this status for success.
    if answer.status().is_success() {
        *answer.status_mut() = StatusCode::OK;
    }
    Ok(answer)
}

async fn receive_hook(
    app: &ScenarioApp,
    tool: String,
    sender: &Sender,
    given: HookOptions,
    body: TextBody,
) -> ApiResult<Received> {
    let is_wrong = |events: u8| !(1..=CheckFields::MAX_EVENTS).contains(&events);
    if given
        .threshold
        .iter()
        .flat_map(PerSite::numbers)
        .any(is_wrong)
    {
        return Err(Problem::bad_request(format!(
            "threshold must be from 1 to {}",
            CheckFields::MAX_EVENTS
        )));
    }
    let login = sender.login.clone();
    let batch = origin(sender, &body, true);
    if app.intake.hooks.get(&tool).is_ok_and(Mapping::has_events) {
        app.agents.senders.heard_log(now_ms());
    }
    let ingested = app.intake.ingest_all(batch, move |intake, on_item| {
        map_hook(intake, &tool, &given, login.as_ref(), body, on_item)
    });
    let mut received = answer(app, sender, ingested.await?);
    // syslog-ng drops a batch only after 422. After 413, it would send a single large event for ever.
    let too_large = received
        .refused
        .iter_mut()
        .filter(|refusal| refusal.status == 413);
    too_large.for_each(|refusal| refusal.status = 422);
    Ok(received)
}

/// Turns the body of a webhook into reports by the mapping of its `tool`, and passes each to `on_item`.
fn map_hook(
    intake: &RequestIntake,
    tool: &str,
    given: &HookOptions,
    login: Option<&Login>,
    body: TextBody,
    on_item: OnItem<'_>,
) -> ApiResult<MappedBody> {
    let mapping = intake
        .hooks
        .get(tool)
        .map_err(ObjectError::UnknownMapping)?;
    if given.requests.is_some() && given.pages.is_some() {
        return Err(Problem::bad_request(
            "pages replaces requests: remove one of them",
        ));
    }
    let has_threshold =
        given.threshold.is_some() || given.requests.is_some() || given.pages.is_some();
    if has_threshold && !mapping.has_events() {
        return Err(Problem::bad_request(format!(
            "the mapping {tool:?} has no [events], so it takes no threshold"
        )));
    }
    if given.repeat_ms.is_some() && !mapping.has_repeats() {
        return Err(Problem::bad_request(format!(
            "the mapping {tool:?} has no repeat_interval, so it takes no repeat"
        )));
    }
    if let Some(refusal) = body.needs_splitting.filter(|_| !mapping.splits_arrays()) {
        return Err(refusal.into());
    }
    let content = match &body.packed {
        Some(packed) if mapping.has_events() && mapping.splits_arrays() => HookBody::Packed(packed),
        Some(_) => return Err(too_large(MAX_HOOK_BODY_BYTES)),
        None => HookBody::Text(body.text.as_str()),
    };
    let request = HookRequest {
        given,
        login,
        scenario: intake.objects.scenario.name(),
        arrived_ms: now_ms(),
        timing: intake.admission.event_timing(),
    };
    Ok(intake
        .hooks
        .reports(mapping, content, &request, &mut |report| on_item(report)))
}

fn origin(sender: &Sender, body: &TextBody, is_hook: bool) -> BatchOrigin {
    let is_packed = body.packed.is_some() || is_hook && has_packed_record(body.text.as_str());
    BatchOrigin {
        login: sender.login.clone(),
        is_hook,
        body_bytes: (!is_packed).then(|| body.text.len()),
        has_bad_bytes: body.has_bad_bytes,
    }
}

/// The answer to a batch. A batch that is not refused is a sign of life, even if it has no vote.
fn answer(app: &ScenarioApp, sender: &Sender, mut ingested: Ingested) -> Received {
    let senders = &app.agents.senders;
    let now_ms = now_ms();
    for (_, warning) in &ingested.warnings {
        senders.warned(sender, warning, now_ms);
    }
    sender.attribute_refusal(ingested.refused_agent.take());
    let speakers = std::mem::take(&mut ingested.speakers);
    senders.skipped(sender, &ingested.skips, now_ms);
    let is_sign_of_life = !ingested.is_inconclusive;
    let mut received = Received::from(ingested);
    if received.status().is_success() && is_sign_of_life {
        let shared = senders.heard(sender, speakers, now_ms).into_iter();
        received.warnings.extend(shared.map(|detail| Remark {
            index: 0,
            status: StatusCode::ACCEPTED.as_u16(),
            detail,
        }));
    }
    received
}

/// Finds the reports in a body: a JSON object, an array of them, or one on each line that is not empty.
fn items(body: &str, on_item: OnItem<'_>) -> ApiResult<()> {
    // The lines of a damaged array are not reports, even if one of them looks like it.
    if body.trim_start().starts_with('[') {
        let array: Vec<&RawValue> = serde_json::from_str(body).map_err(not_json)?;
        let array = array.into_iter().take(MAX_REPORTS + 1);
        array.for_each(|json| on_item(item(json.get())));
        return Ok(());
    }
    let Err(error) = serde_json::from_str::<IgnoredAny>(body) else {
        on_item(item(body));
        return Ok(());
    };
    let lines = body.lines().map(|line| match Fields::of_plain(line) {
        Some(fields) => Ok(Some(fields)),
        None => Ok(recording::parse_line(line.as_bytes())?.map(Fields::from)),
    });
    let mut has_report = false;
    let lines = lines.filter(|item: &Item<'_>| !matches!(item, Ok(None)));
    for item in lines.take(MAX_REPORTS + 1) {
        has_report |= item.is_ok();
        on_item(item);
    }
    has_report.then_some(()).ok_or_else(|| not_json(error))
}

fn item(json: &str) -> Item<'_> {
    if let Some(fields) = Fields::of_plain(json) {
        return Ok(Some(fields));
    }
    match serde_json::from_str(json).map_err(|error| error.to_string())? {
        Value::Object(fields) => Ok(Some(fields.into())),
        _ => Err("a report is a JSON object".to_owned()),
    }
}

impl From<Ingested> for Received {
    fn from(ingested: Ingested) -> Self {
        let warnings = ingested
            .warnings
            .into_iter()
            .map(|(index, why)| (index, why.to_string()));
        Self {
            accepted: ingested.accepted,
            skipped: ingested.skipped,
            refused: ingested
                .refused
                .into_iter()
                .map(|(index, error)| Remark::refusal(index, error))
                .collect(),
            warnings: ingested
                .doubts
                .into_iter()
                .chain(warnings)
                .map(|(index, why)| Remark::warning(index, why))
                .collect(),
        }
    }
}

impl IntoResponse for Received {
    fn into_response(self) -> Response {
        // The server notes and logs the problem in an answer to an agent.
        let problem = self.refused.first().map(|first| {
            let status = StatusCode::from_u16(first.status).unwrap_or_default();
            let detail = match self.refused.len() {
                1 => first.detail.clone(),
                count => format!("{count} reports were refused; the first: {}", first.detail),
            };
            Extension(Problem::new(status, detail))
        });
        let status = self.status();
        let retry =
            (status == StatusCode::SERVICE_UNAVAILABLE).then_some([(header::RETRY_AFTER, "1")]);
        (status, retry, problem, Json(self)).into_response()
    }
}

impl Received {
    /// 503 if the client should send the request again, the status of the first refusal if nothing was accepted, or 202.
    fn status(&self) -> StatusCode {
        let unavailable = self.refused.iter().find(|remark| remark.status == 503);
        let refused = unavailable.or(self.refused.first().filter(|_| self.accepted == 0));
        let status = refused.and_then(|remark| StatusCode::from_u16(remark.status).ok());
        status.unwrap_or(StatusCode::ACCEPTED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_is_one_report_an_array_or_lines() {
        let cases: [(&str, Option<&[bool]>); 11] = [
            ("{\n\"a\": 1\n}", Some(&[true])),
            ("[{}, 7, {}]", Some(&[true, false, true])),
            ("[]", Some(&[])),
            (r#"[{"a": 1, "a": 2}, {"a": 1e999}]"#, Some(&[true, false])),
            ("{}\n\u{feff}{}", Some(&[true, true])),
            ("{}\r\n\r\n{\"a\":\r\n{}\r\n", Some(&[true, false, true])),
            ("7", Some(&[false])),
            ("[\n{},\n{}\n", None),
            ("{\n\"a\": 1,\n}", None),
            ("object,verdict", None),
            ("", None),
        ];
        for (body, expected) in cases {
            let mut found = Vec::new();
            let is_json = items(body, &mut |item| found.push(item.is_ok())).is_ok();
            assert_eq!(is_json.then_some(&found[..]), expected, "{body}");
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
            let answer = received.into_response();
            assert_eq!(answer.status(), expected);
            assert_eq!(
                answer.headers().contains_key(header::RETRY_AFTER),
                expected == 503
            );
        }
    }
}
