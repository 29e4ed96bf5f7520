//! The routes and handlers of a service that does not vote.

use std::sync::Arc;

use axum::{
    Extension, Json, Router,
    extract::State,
    http::{HeaderMap, Method},
    response::{IntoResponse as _, Response},
    routing::post,
};
use common::http::{Problem, access::Peer};
use engine::service::Service;
use serde_json::value::RawValue;

use super::{
    body::JsonBody,
    context::{ApiContext, ValueApp},
    error::ApiResult,
    etag::IfMatch,
    extract::{ObjectId, Params, ReadOptions, Running, WriteRequest},
    lists::ListOptions,
    objects::{batch, pass_on},
    openapi::{
        Operation,
        authored::{AuthoredType, ServiceValue},
    },
    routes::Routes,
    watch::{self, WatchOptions},
};
use crate::{
    cluster::{
        batches,
        client::OUTCOME,
        gather::GatherScope,
        position::CommandOutcome,
        read::{ObjectRead, ReadResult},
    },
    objects::{
        ObjectError,
        execute::WriteReceipt,
        list::{Page, VerdictFilter},
        values::{ValueView, show},
    },
};

type App<S> = Running<ValueApp<S>>;

#[rustfmt::skip]
pub(crate) fn routes<S: Service>() -> Routes<ValueApp<S>> {
    use Method as M;
    Routes {
        operations: vec![
            Operation::new(M::GET, "/v1/objects", list::<S>, "List values")
                .query::<ListOptions>().without(&["verdict", "incident", "field"]).answers::<Page<ServiceValue>>(),
            Operation::new(M::GET, "/v1/objects/{id}", value::<S>, "Read a value")
                .query::<ReadOptions>().answers::<ServiceValue>(),
            Operation::new(M::PUT, "/v1/objects/{id}", set::<S>, "Set a value")
                .writes().body::<ValueView>(),
            Operation::new(M::DELETE, "/v1/objects/{id}", delete::<S>, "Delete a value, and its rows in named stores")
                .writes(),
            Operation::new(M::GET, "/v1/watch", watch::<S>, "Get the current values, then all that the service publishes")
                .query::<WatchOptions>().without(&["verdict"]).formats(&["text/event-stream"]),
        ],
        authored: AuthoredType::Value(S::VALUE_SCHEMA),
        others: Router::new().route(batches::PATH, post(values::<S>)),
        fast_path: |_, _| None,
    }
}

fn no_verdicts(given: Option<&String>) -> ApiResult<()> {
    given.map_or(Ok(()), |_| {
        Err(Problem::bad_request("this service has no verdicts"))
    })
}

/// GET /v1/objects: a page of values, sorted by key.
async fn list<S: Service>(
    app: App<S>,
    scope: GatherScope,
    Params(options): Params<ListOptions>,
) -> ApiResult<Json<Page<ValueView>>> {
    no_verdicts(options.verdict.as_ref())?;
    Ok(Json(app.values.list(&options.into_query(scope)?).await?))
}

/// GET /v1/objects/{id}: one value.
async fn value<S: Service>(app: App<S>, read: ObjectRead) -> ApiResult<Response> {
    let (task, row) = match read.run(&app.values.cluster).await? {
        ReadResult::Local(task, row) => (task, row),
        found => return pass_on(read.id, found),
    };
    let shown = row.map(|row| show::<S>(&read.id, &row)).transpose();
    let mut response = match shown.map_err(|e| Problem::internal(&e))? {
        Some(shown) => Json(shown).into_response(),
        None => Problem::from(ObjectError::UnknownObject(read.id)).into_response(),
    };
    if let Some(position) = read.at_least {
        let outcome = CommandOutcome::from(task.outcome(position.offset));
        response.headers_mut().insert(OUTCOME, outcome.to_header());
    }
    Ok(response)
}

/// PUT /v1/objects/{id}: replaces a value.
async fn set<S: Service>(
    app: App<S>,
    id: ObjectId,
    request: WriteRequest,
    condition: IfMatch,
    JsonBody(json): JsonBody<Box<RawValue>>,
) -> ApiResult<WriteReceipt> {
    write(&app, id, Some(json.get().to_owned()), &request, &condition).await
}

/// DELETE /v1/objects/{id}: removes a value.
async fn delete<S: Service>(
    app: App<S>,
    id: ObjectId,
    request: WriteRequest,
    condition: IfMatch,
) -> ApiResult<WriteReceipt> {
    write(&app, id, None, &request, &condition).await
}

async fn write<S: Service>(
    app: &ValueApp<S>,
    ObjectId(id): ObjectId,
    json: Option<String>,
    request: &WriteRequest,
    IfMatch(condition): &IfMatch,
) -> ApiResult<WriteReceipt> {
    if condition.is_some() {
        return Err(Problem::bad_request(
            "values have no versions, so If-Match cannot be checked",
        ));
    }
    let operator = request.operator(None);
    Ok(app
        .values
        .write(id, json, operator, request.deadline)
        .await?)
}

/// GET /v1/watch: the current values, then each record of the states topic.
async fn watch<S: Service>(
    State(context): State<ApiContext<ValueApp<S>>>,
    app: App<S>,
    Extension(peer): Extension<Peer>,
    headers: HeaderMap,
    Params(options): Params<WatchOptions>,
) -> ApiResult<Response> {
    no_verdicts(options.verdict.as_ref())?;
    let watched = (Arc::clone(&app.values), Arc::clone(&app.feed));
    watch::stream(
        context,
        watched,
        peer,
        &headers,
        &options,
        VerdictFilter::default(),
    )
    .await
}

/// POST /v1/internal/states: several values, for another instance.
async fn values<S: Service>(
    app: App<S>,
    scope: GatherScope,
    Json(ids): Json<Vec<String>>,
) -> ApiResult<Vec<u8>> {
    batch(&app.values.cluster, &scope, &ids, show::<S>)
}
