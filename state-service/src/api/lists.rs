//! Handlers that list or count objects.

use axum::Json;
use common::http::Problem;
use engine::{scenario::general::Scenario, voting::processor::view::Alarm};
use serde::Deserialize;

use super::{
    error::ApiResult,
    extract::{App, Params, stale},
};
use crate::{
    cluster::gather::{GatherScope, ReadTolerance},
    objects::{
        list::{ListQuery, Page, VerdictFilter},
        summary::Summary,
    },
};

/// Query parameters of a list request.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ListOptions {
    /// Return only objects with one of these verdicts, which are separated by commas.
    pub(super) verdict: Option<String>,
    /// Return only objects with an open incident.
    incident: Option<Open>,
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
#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Open {
    Open,
}

impl ListOptions {
    /// The query without the parameters `verdict` and `incident`, which only the list of states has.
    pub(super) fn into_query(self, scope: GatherScope) -> ApiResult<ListQuery> {
        let (stale, partial) = (stale(self.stale)?, self.partial);
        Ok(ListQuery {
            scope,
            after: self.after,
            limit: self.limit,
            tolerance: ReadTolerance { stale, partial },
            ..ListQuery::default()
        })
    }
}

/// GET /v1/objects: a page of objects, sorted by id.
pub(super) async fn objects<S: Scenario>(
    app: App<S>,
    scope: GatherScope,
    Params(options): Params<ListOptions>,
) -> ApiResult<Json<Page>> {
    let query = ListQuery {
        verdicts: VerdictFilter::parse::<S>(options.verdict.as_deref())?,
        with_incident: options.incident.is_some(),
        ..options.into_query(scope)?
    };
    Ok(Json(app.objects.list(&query).await?))
}

/// GET /v1/alarms: a page of the objects in trouble, sorted by id.
pub(super) async fn alarms<S: Scenario>(
    app: App<S>,
    scope: GatherScope,
    Params(options): Params<ListOptions>,
) -> ApiResult<Json<Page<Alarm>>> {
    if options.verdict.is_some() || options.incident.is_some() {
        let why = "only /v1/objects has the parameters verdict and incident";
        return Err(Problem::bad_request(why));
    }
    Ok(Json(app.objects.alarms(&options.into_query(scope)?).await?))
}

/// Query parameters of a request for the number of objects.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SummaryOptions {
    /// As in [`ListOptions`].
    stale: Option<String>,
    /// As in [`ListOptions`].
    #[serde(default)]
    partial: bool,
}

/// GET /v1/summary: the number of objects with each verdict.
pub(super) async fn summary<S: Scenario>(
    app: App<S>,
    scope: GatherScope,
    Params(options): Params<SummaryOptions>,
) -> ApiResult<Json<Summary>> {
    let (stale, partial) = (stale(options.stale)?, options.partial);
    Ok(Json(
        app.objects
            .summary(&scope, ReadTolerance { stale, partial })
            .await?,
    ))
}
