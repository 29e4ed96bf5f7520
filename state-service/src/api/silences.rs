//! Handlers that set silences for patterns, and list silences and overrides.

use axum::Json;
use common::{
    process::time::now_ms,
    schema::{SetPatternSilence, pattern::ObjectPatterns},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    body::JsonBody,
    commands::WrittenToAll,
    error::{ApiResult, no_such_route},
    extract::{App, Params, PathParam, WriteRequest, stale},
    lists::ListOptions,
};
use crate::{
    cluster::gather::{GatherScope, ReadTolerance},
    objects::{
        ObjectError, ObjectResult,
        commands::{MAX_DURATION_MS, expiry},
        list::{ListQuery, Page},
        silences::{ListedSilence, OverriddenObject, SilencedObject},
    },
};

/// Body of a request that silences a group of objects.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SilenceBody {
    objects: Vec<String>,
    /// A time with its zone. The default is now.
    starts_at: Option<String>,
    ends_at: Option<String>,
    /// Instead of `ends_at`: how long the silence lasts from its start.
    expires_in: Option<String>,
    operator: Option<String>,
    note: Option<String>,
}

impl SilenceBody {
    /// The start and the end, in ms since 1970.
    fn period(&self, now_ms: i64) -> ObjectResult<(i64, i64)> {
        let start_ms = parse_time("starts_at", self.starts_at.as_deref())?.unwrap_or(now_ms);
        let end_ms = parse_time("ends_at", self.ends_at.as_deref())?
            .xor(expiry(self.expires_in.clone(), start_ms)?);
        match end_ms {
            None => Err("give either ends_at or expires_in"),
            Some(end_ms) if end_ms <= now_ms => Err("the end is in the past"),
            Some(end_ms) if end_ms <= start_ms => Err("ends_at must be after starts_at"),
            Some(end_ms) if end_ms - now_ms > MAX_DURATION_MS => {
                Err("the end must be within 100 years")
            }
            Some(end_ms) => Ok((start_ms.max(now_ms), end_ms)),
        }
        .map_err(ObjectError::invalid)
    }
}

fn parse_time(name: &str, text: Option<&str>) -> ObjectResult<Option<i64>> {
    let parsed = text.map(str::parse::<jiff::Timestamp>);
    let why = format!("{name}: write a time with its zone, such as 2027-01-31T22:00:00+01:00");
    let parsed = parsed.transpose().map_err(|_| ObjectError::Invalid(why))?;
    Ok(parsed.map(jiff::Timestamp::as_millisecond))
}

/// PUT /v1/silences/{id}
pub(super) async fn set(
    app: App,
    PathParam(id): PathParam,
    request: WriteRequest,
    JsonBody(body): JsonBody<SilenceBody>,
) -> ApiResult<WrittenToAll> {
    if body.objects.is_empty() {
        return Err(ObjectError::invalid(
            "objects is empty: name at least one object, or * for all",
        )
        .into());
    }
    let issued_at_ms = now_ms();
    let (starts_at_ms, expires_at_ms) = body.period(issued_at_ms)?;
    let command = SetPatternSilence {
        key: String::new(),
        id,
        objects: body.objects,
        operator: request.operator(body.operator),
        note: body.note,
        starts_at_ms,
        expires_at_ms,
        issued_at_ms,
    };
    let (applied, warning) = app
        .objects
        .set_pattern_silence(command, request.deadline)
        .await?;
    Ok(WrittenToAll { applied, warning })
}

/// DELETE /v1/silences/{id}
pub(super) async fn end(
    app: App,
    PathParam(id): PathParam,
    request: WriteRequest,
) -> ApiResult<WrittenToAll> {
    let command = SetPatternSilence {
        id,
        operator: request.operator(None),
        issued_at_ms: now_ms(),
        ..SetPatternSilence::default()
    };
    let (applied, warning) = app
        .objects
        .set_pattern_silence(command, request.deadline)
        .await?;
    Ok(WrittenToAll { applied, warning })
}

/// Query parameters of a request for the silences. All but `object` are as in [`ListOptions`].
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SilenceOptions {
    /// Of the silences for patterns, return only those that match this object.
    object: Option<String>,
    after: Option<String>,
    limit: Option<usize>,
    stale: Option<String>,
    #[serde(default)]
    partial: bool,
}

impl SilenceOptions {
    fn tolerance(&self) -> ApiResult<ReadTolerance> {
        Ok(ReadTolerance {
            stale: stale(self.stale.clone())?,
            partial: self.partial,
        })
    }
}

/// All silences for patterns, and a page of those for single objects.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct SilenceList {
    silences: Vec<ListedSilence>,
    #[serde(flatten)]
    page: Page<SilencedObject>,
}

/// GET /v1/silences
pub(super) async fn list(
    app: App,
    scope: GatherScope,
    Params(options): Params<SilenceOptions>,
) -> ApiResult<Json<SilenceList>> {
    let tolerance = options.tolerance()?;
    let mut silences = Vec::new();
    if scope == GatherScope::Cluster {
        silences = app.objects.pattern_silences(&scope, tolerance).await?;
    }
    if let Some(id) = &options.object {
        let id = app.objects.scenario.new_id(id);
        silences.retain(|one| {
            ObjectPatterns::new(&one.silence.objects).is_ok_and(|group| group.matches(&id))
        });
    }
    let query = ListQuery {
        scope,
        tolerance,
        after: options.after,
        limit: options.limit,
        ..ListQuery::default()
    };
    let page = app.objects.silenced(&query).await?;
    Ok(Json(SilenceList { silences, page }))
}

/// Answers another instance with the silences for patterns that this one has.
pub(super) async fn of_instance(
    app: App,
    scope: GatherScope,
    Params(options): Params<SilenceOptions>,
) -> ApiResult<Json<Vec<ListedSilence>>> {
    if scope == GatherScope::Cluster {
        return Err(no_such_route());
    }
    Ok(Json(
        app.objects
            .pattern_silences(&scope, options.tolerance()?)
            .await?,
    ))
}

/// GET /v1/overrides
pub(super) async fn overrides(
    app: App,
    scope: GatherScope,
    Params(options): Params<ListOptions>,
) -> ApiResult<Json<Page<OverriddenObject>>> {
    options.refuse_state_filters()?;
    Ok(Json(
        app.objects.overridden(&options.into_query(scope)?).await?,
    ))
}
