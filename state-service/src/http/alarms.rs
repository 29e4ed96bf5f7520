//! Answers requests for the objects that are in trouble now, with the present rate of each.

use axum::{
    Json,
    extract::{Query, State, rejection::QueryRejection},
    http::HeaderMap,
};
use common::now_ms;
use engine::{
    scenario::{
        general::Scenario,
        view::{self, Alarm},
    },
    task::processor::EARLIER_RELEASE,
    voting::object::INCIDENT_LAYOUT,
};

use super::{
    Problem, Shared,
    list::{ListOptions, Listed, Page, collect},
};
use crate::cluster;

pub(super) const PATH: &str = "/v1/alarms";

impl Listed for Alarm {
    const PATH: &str = PATH;

    fn object_id(&self) -> &str {
        &self.object_id
    }
}

/// GET /v1/alarms: a page of the objects in trouble, sorted by id.
pub(crate) async fn list<S: Scenario>(
    State(shared): State<Shared<S>>,
    headers: HeaderMap,
    options: Result<Query<ListOptions>, QueryRejection>,
) -> Result<Json<Page<Alarm>>, Problem> {
    let app = shared.app()?;
    let Query(options) = options.map_err(|e| Problem::bad_request(e.body_text()))?;
    if options.verdict.is_some() || options.incident.is_some() {
        let why = "only /v1/objects has the parameters verdict and incident";
        return Err(Problem::bad_request(why));
    }
    // An instance of an earlier release does not have this route.
    if app.cluster.query.object_layout() < INCIDENT_LAYOUT && !cluster::is_hop(&headers) {
        return Err(Problem::unavailable(EARLIER_RELEASE));
    }
    let now_ms = now_ms();
    let read = |id: &str, row: &[u8]| view::alarm::<S>(&app.scenario, &app.codecs, id, row, now_ms);
    let page = collect(
        &app.cluster,
        &headers,
        &options,
        Some(view::may_be_in_trouble::<S>),
        read,
    );
    Ok(Json(page.await?))
}
