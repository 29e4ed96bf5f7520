//! Handlers for incidents.

use std::time::Duration;

use axum::{
    Json,
    http::header,
    response::{IntoResponse as _, Response},
};
use common::{http::Problem, process::time::now_ms, schema::incident::began_ms};
use schemars::JsonSchema;
use serde::Deserialize;

use super::{
    error::ApiResult,
    extract::{App, Params, PathParam},
};
use crate::objects::{
    filter::IdFilter,
    incidents::selection::{IncidentPage, IncidentQuery, IncidentStatus},
    list::{MAX_PAGE_SIZE, VerdictFilter},
    read::check_id,
};

/// Query parameters of a request for a list of incidents.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct IncidentOptions {
    /// Only incidents that were open at this time or later. The default is 24 hours ago.
    since: Option<String>,
    /// Only incidents that began at this time or earlier.
    until: Option<String>,
    /// Only incidents with one of these verdicts, which are separated by commas.
    verdict: Option<String>,
    /// Only incidents of this object.
    object: Option<String>,
    /// Only objects that match this pattern, such as `*.example.com`.
    #[serde(rename = "match")]
    pattern: Option<String>,
    /// Only objects that have this text in their name.
    search: Option<String>,
    status: Option<IncidentStatus>,
    /// Only incidents that come after this one in the list. Clients take it from `next` of the previous page.
    after: Option<String>,
    /// Maximum number of incidents to return.
    limit: Option<usize>,
}

/// GET /v1/incidents: a page of incidents, the newest first.
pub(super) async fn list(
    app: App,
    Params(options): Params<IncidentOptions>,
) -> ApiResult<Json<IncidentPage>> {
    let listed_ms = now_ms();
    let after = options.after.map(|id| match began_ms(&id) {
        Some(began_ms) => Ok((began_ms, id)),
        None => Err(Problem::bad_request(
            "after: pass the value of `next` from the previous page",
        )),
    });
    let mut query = IncidentQuery {
        since_ms: parse_time(
            listed_ms,
            "since",
            options.since.as_deref().unwrap_or("24h"),
        )?,
        until_ms: options
            .until
            .map(|text| parse_time(listed_ms, "until", &text))
            .transpose()?,
        after: after.transpose()?,
        verdicts: VerdictFilter::parse(&*app.objects.scenario, options.verdict.as_deref())?,
        object_id: None,
        ids: IdFilter::parse(options.pattern, options.search)?,
        status: options.status,
        limit: options
            .limit
            .unwrap_or(MAX_PAGE_SIZE)
            .clamp(1, MAX_PAGE_SIZE),
    };
    if query
        .until_ms
        .is_some_and(|until_ms| until_ms < query.since_ms)
    {
        return Err(Problem::bad_request(
            "until is before since, whose default is 24h",
        ));
    }
    if let Some(id) = options.object {
        check_id(&id, app.objects.max_object_id_bytes)?;
        query.object_id = Some(app.objects.stored_id(id, Duration::ZERO).await?);
    }
    Ok(Json(app.incidents.list(query, listed_ms).await?))
}

fn parse_time(listed_ms: i64, name: &str, text: &str) -> ApiResult<i64> {
    common::process::time::moment(text, listed_ms)
        .map_err(|why| Problem::bad_request(format!("{name}={text}: {why}")))
}

/// Query parameters of a request for one incident.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct TimelineOptions {
    #[serde(default)]
    format: Format,
}

#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum Format {
    #[default]
    Json,
    Markdown,
}

/// GET /v1/incidents/{id}: an incident with its timeline.
pub(super) async fn get(
    app: App,
    PathParam(id): PathParam,
    Params(options): Params<TimelineOptions>,
) -> ApiResult<Response> {
    let timeline = app.incidents.timeline(&id).await?;
    Ok(match options.format {
        Format::Json => Json(timeline).into_response(),
        Format::Markdown => {
            let headers = [
                (header::CONTENT_TYPE, "text/markdown; charset=utf-8"),
                (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
            ];
            (headers, timeline.markdown(app.objects.scenario.unit())).into_response()
        }
    })
}
