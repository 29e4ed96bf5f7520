//! Handlers that list or count objects.

use axum::{
    Extension, Json,
    extract::State,
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use common::http::Problem;
use schemars::JsonSchema;
use serde::Deserialize;

use super::{
    context::{ApiContext, ScenarioApp},
    error::{ApiResult, no_such_route},
    etag,
    extract::{App, Params, stale},
    reservation::AlreadyReserved,
};
use crate::{
    cluster::gather::{GatherScope, ReadTolerance},
    objects::{
        filter::{IdFilter, StateFilter},
        list::{ListQuery, Page, VerdictFilter},
        plain_list::{ListForm, ListPart, PlainQuery},
        scenario::{Alarm, AnyScenario, Routine},
        summary::Summary,
    },
};

/// Query parameters of a list request.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ListOptions {
    /// Return only objects with one of these verdicts, which are separated by commas.
    pub(super) verdict: Option<String>,
    /// Return only objects with an open incident.
    incident: Option<Open>,
    /// Only objects whose state has this field with this value, such as `team:shop`.
    field: Option<String>,
    /// Only objects that match this pattern, such as `*.example.com`.
    #[serde(rename = "match")]
    pattern: Option<String>,
    /// Only objects that have this text in their name.
    search: Option<String>,
    /// Return only objects whose id is greater than this one. Clients take it from `next` of the previous page.
    after: Option<String>,
    /// Maximum number of objects to return.
    limit: Option<usize>,
    /// How far the result may lag behind the current state, such as `1m`, while Kafka does not confirm that the
    /// instance still owns the objects.
    stale: Option<String>,
    /// Leave out objects that cannot be read at the moment, instead of refusing the request.
    #[serde(default)]
    partial: bool,
}

/// The only value of the parameter `incident`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum Open {
    Open,
}

impl ListOptions {
    pub(super) fn refuse_state_filters(&self) -> ApiResult<()> {
        if self.verdict.is_some() || self.incident.is_some() {
            let why = "only /v1/objects has the parameters verdict and incident";
            return Err(Problem::bad_request(why));
        }
        Ok(())
    }

    /// Like [`Self::into_query`], for a list that can be filtered by a field.
    fn into_query_with_field(
        mut self,
        scenario: &dyn AnyScenario,
        scope: GatherScope,
    ) -> ApiResult<ListQuery> {
        Ok(ListQuery {
            field: StateFilter::parse(scenario, self.field.take().as_deref())?,
            ..self.into_query(scope)?
        })
    }

    /// The query without the parameters `verdict` and `incident`, which only the list of states has.
    pub(super) fn into_query(self, scope: GatherScope) -> ApiResult<ListQuery> {
        if self.field.is_some() {
            return Err(Problem::bad_request("this list has no parameter field"));
        }
        let stale = stale(self.stale)?;
        let partial = self.partial;
        Ok(ListQuery {
            scope,
            ids: IdFilter::parse(self.pattern, self.search)?,
            after: self.after,
            limit: self.limit,
            tolerance: ReadTolerance { stale, partial },
            ..ListQuery::default()
        })
    }
}

/// GET /v1/objects: a page of objects, sorted by id.
pub(super) async fn objects(
    app: App,
    scope: GatherScope,
    Params(options): Params<ListOptions>,
) -> ApiResult<Json<Page>> {
    let query = ListQuery {
        verdicts: VerdictFilter::parse(&*app.objects.scenario, options.verdict.as_deref())?,
        with_incident: options.incident.is_some(),
        ..options.into_query_with_field(&*app.objects.scenario, scope)?
    };
    Ok(Json(app.objects.list(&query).await?))
}

/// GET /v1/alarms: a page of the objects in trouble, sorted by id.
pub(super) async fn alarms(
    app: App,
    scope: GatherScope,
    Params(options): Params<ListOptions>,
) -> ApiResult<Json<Page<Alarm>>> {
    options.refuse_state_filters()?;
    let query = options.into_query_with_field(&*app.objects.scenario, scope)?;
    Ok(Json(app.objects.alarms(&query).await?))
}

/// GET /v1/routine: a page of the objects with a routine verdict, sorted by id.
pub(super) async fn routine(
    app: App,
    scope: GatherScope,
    Params(options): Params<ListOptions>,
) -> ApiResult<Json<Page<Routine>>> {
    if options.incident.is_some() {
        return Err(Problem::bad_request(
            "only /v1/objects has the parameter incident",
        ));
    }
    let query = ListQuery {
        verdicts: VerdictFilter::parse(&*app.objects.scenario, options.verdict.as_deref())?,
        ..options.into_query_with_field(&*app.objects.scenario, scope)?
    };
    Ok(Json(app.objects.routine(&query).await?))
}

/// Query parameters of a request for the plain list.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct PlainOptions {
    /// As in [`ListOptions`]. The default is all alarms and routine verdicts.
    verdict: Option<String>,
    /// As in [`ListOptions`].
    field: Option<String>,
    /// As in [`ListOptions`].
    stale: Option<String>,
    /// Begin with a comment line, so that the list is never empty.
    #[serde(default)]
    comment: bool,
    /// Like `comment`, and say after each id when its verdict ends unless agents report again.
    #[serde(default)]
    ends: bool,
}

impl PlainOptions {
    fn into_query(self, scenario: &dyn AnyScenario) -> ApiResult<PlainQuery> {
        Ok(PlainQuery {
            verdicts: VerdictFilter::parse_or_findings(scenario, self.verdict.as_deref())?,
            field: StateFilter::parse(scenario, self.field.as_deref())?,
            stale: stale(self.stale)?,
            form: match (self.ends, self.comment) {
                (true, _) => ListForm::Ends,
                (false, true) => ListForm::Comment,
                (false, false) => ListForm::Ids,
            },
        })
    }
}

/// GET /v1/list: the ids of all objects with a verdict, one on each line.
pub(super) async fn plain(
    State(context): State<ApiContext<ScenarioApp>>,
    headers: HeaderMap,
    Params(options): Params<PlainOptions>,
) -> ApiResult<Response> {
    let app = context.app()?;
    let known = etag::listed(&headers, header::IF_NONE_MATCH);
    let list = app
        .objects
        .plain_list(
            &options.into_query(&*app.objects.scenario)?,
            &known,
            &context.budget,
        )
        .await?;
    let headers = [
        (header::ETAG, format!("\"{}\"", list.tag)),
        (header::CACHE_CONTROL, "no-cache".to_owned()),
        (header::CONTENT_TYPE, "text/plain; charset=utf-8".to_owned()),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff".to_owned()),
    ];
    Ok(match list.text {
        Some(text) => (headers, Extension(AlreadyReserved), text).into_response(),
        None => (StatusCode::NOT_MODIFIED, headers).into_response(),
    })
}

/// Query parameters of another instance's request for a part of the plain list.
#[derive(Debug, Deserialize)]
pub(super) struct PartOptions {
    ids: bool,
    #[serde(rename = "verdict")]
    verdicts: String,
    field: Option<String>,
    stale: String,
    #[serde(default)]
    ends: bool,
}

/// The part of the plain list that this instance has.
pub(super) async fn plain_part(
    app: App,
    scope: GatherScope,
    Params(options): Params<PartOptions>,
) -> ApiResult<Json<ListPart>> {
    if scope == GatherScope::Cluster {
        return Err(no_such_route());
    }
    let verdict = Some(options.verdicts);
    let stale = Some(options.stale);
    let query = PlainOptions {
        verdict,
        field: options.field,
        stale,
        comment: false,
        ends: options.ends,
    }
    .into_query(&*app.objects.scenario)?;
    let part = app
        .objects
        .list_parts(&scope, &query, options.ids)
        .await?
        .pop();
    part.map(Json).ok_or_else(no_such_route)
}

/// Query parameters of a request for the number of objects.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SummaryOptions {
    /// As in [`ListOptions`].
    stale: Option<String>,
    /// As in [`ListOptions`].
    #[serde(default)]
    partial: bool,
}

/// GET /v1/summary: the number of objects with each verdict.
pub(super) async fn summary(
    app: App,
    scope: GatherScope,
    Params(options): Params<SummaryOptions>,
) -> ApiResult<Json<Summary>> {
    let stale = stale(options.stale)?;
    let partial = options.partial;
    Ok(Json(
        app.objects
            .summary(&scope, ReadTolerance { stale, partial })
            .await?,
    ))
}
