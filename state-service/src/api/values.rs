//! The routes and handlers of a service that does not vote.

use axum::{
    Json, Router,
    http::Method,
    response::{IntoResponse as _, Response},
    routing::post,
};
use common::http::Problem;
use engine::{runtime::task::processor::Value as _, service::Service};
use serde_json::{Map, Value};

use super::{
    error::ApiResult,
    extract::{Params, ReadOptions, Running},
    lists::ListOptions,
    objects::{batch, pass_on},
    openapi::Operation,
    routes::Routes,
};
use crate::{
    cluster::{
        Cluster, batches,
        gather::GatherScope,
        read::{ObjectRead, ReadResult},
    },
    objects::list::{ListItem, Page, collect},
};

pub(crate) fn routes<S: Service>() -> Routes<Cluster> {
    let list = Operation::new(Method::GET, "/v1/objects", list::<S>, "List values");
    let value = Operation::new(Method::GET, "/v1/objects/{id}", value::<S>, "Read a value");
    Routes {
        operations: vec![
            list.query::<ListOptions>()
                .without(&["verdict", "incident"])
                .answers::<Page<ValueView>>(),
            value.query::<ReadOptions>(),
        ],
        schemas: Vec::new(),
        others: Router::new().route(batches::PATH, post(values::<S>)),
        fast_path: |_, _| None,
    }
}

/// A value as JSON, with its key as `object_id`.
type ValueView = Map<String, Value>;

const OBJECT_ID: &str = "object_id";

impl ListItem for ValueView {
    fn object_id(&self) -> &str {
        let id = self.get(OBJECT_ID).and_then(Value::as_str);
        id.unwrap_or_default()
    }
}

fn show<S: Service>(object_id: &str, row: &[u8]) -> Result<ValueView, String> {
    let value = S::Value::decode(row)?;
    let value = serde_json::to_value(value).map_err(|e| e.to_string())?;
    let Value::Object(mut shown) = value else {
        return Err(format!("{value} has no fields to show"));
    };
    shown.shift_insert(0, OBJECT_ID.to_owned(), object_id.into());
    Ok(shown)
}

/// GET /v1/objects: a page of values, sorted by key.
async fn list<S: Service>(
    Running(cluster): Running<Cluster>,
    scope: GatherScope,
    Params(options): Params<ListOptions>,
) -> ApiResult<Json<Page<ValueView>>> {
    if options.verdict.is_some() {
        return Err(Problem::bad_request("this service has no verdicts"));
    }
    let read = |id: &str, row: &[u8]| show::<S>(id, row).map(Some);
    Ok(Json(
        collect(&cluster, &options.into_query(scope)?, None, read).await?,
    ))
}

/// GET /v1/objects/{id}: one value.
async fn value<S: Service>(
    Running(cluster): Running<Cluster>,
    read: ObjectRead,
) -> ApiResult<Response> {
    match read.run(&cluster).await? {
        ReadResult::Local(_, Some(row)) => {
            let shown = show::<S>(&read.id, &row).map_err(|e| Problem::internal(&e))?;
            Ok(Json(shown).into_response())
        }
        found => pass_on(read.id, found),
    }
}

/// POST /v1/internal/states: several values, for another instance.
async fn values<S: Service>(
    Running(cluster): Running<Cluster>,
    scope: GatherScope,
    Json(ids): Json<Vec<String>>,
) -> ApiResult<Vec<u8>> {
    batch(&cluster, &scope, &ids, show::<S>)
}
