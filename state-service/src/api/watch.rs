//! The handler of `GET /v1/watch`, which answers with server-sent events.

use std::{convert::Infallible, sync::Arc};

use axum::{
    body::Body,
    extract::{Extension, State},
    http::{HeaderMap, HeaderName, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use common::http::{Problem, access::Peer};
use futures_util::{StreamExt as _, stream};
use schemars::JsonSchema;
use serde::Deserialize;

use super::{
    context::{ApiContext, ScenarioApp},
    error::ApiResult,
    extract::{App, Params},
};
use crate::{
    cluster::ClusterError,
    objects::{
        list::VerdictFilter,
        watch::{feed::TransitionFeed, snapshot_reader::SnapshotReader, watcher::Watcher},
    },
};

/// Query parameters of a watch request.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct WatchOptions {
    /// Send only transitions from or to one of these verdicts, which are separated by commas.
    pub(super) verdict: Option<String>,
    /// The id of the last event that the client has received, if it cannot send the header `Last-Event-ID`.
    last_event_id: Option<String>,
}

/// GET /v1/watch: the current states, then every transition. The answer ends when this instance stops, or when the access
/// file changes.
pub(super) async fn watch(
    State(context): State<ApiContext<ScenarioApp>>,
    app: App,
    Extension(peer): Extension<Peer>,
    headers: HeaderMap,
    Params(options): Params<WatchOptions>,
) -> ApiResult<Response> {
    let filter = VerdictFilter::parse(&*app.objects.scenario, options.verdict.as_deref())?;
    let watched = (Arc::clone(&app.objects), Arc::clone(&app.feed));
    stream(context, watched, peer, &headers, &options, filter).await
}

/// The answer to a watcher of any service.
pub(super) async fn stream<A: Send + Sync + 'static>(
    context: ApiContext<A>,
    (objects, feed): (Arc<impl SnapshotReader>, Arc<TransitionFeed>),
    Peer(peer): Peer,
    headers: &HeaderMap,
    options: &WatchOptions,
    filter: VerdictFilter,
) -> ApiResult<Response> {
    let access_changes = context.access.changes();
    // The login may have been removed since it was checked, while the body of the request arrived.
    if context.access.caller(headers, Some(peer)).await.is_err() {
        let why = "log in, or send a valid token";
        return Err(Problem::new(StatusCode::UNAUTHORIZED, why));
    }
    // A browser that connects again sends the same URL, and a newer header.
    let header = headers.get("last-event-id").and_then(|id| id.to_str().ok());
    let mut last = [header, options.last_event_id.as_deref()]
        .into_iter()
        .flatten();
    let last = last.find(|id| !id.is_empty()).map(str::parse);
    let last = last.transpose().map_err(Problem::bad_request)?;

    let mut watcher =
        Watcher::start(objects, feed, Arc::clone(&context.budget), filter, last).await?;
    let first = context
        .stopping
        .run_until_cancelled(watcher.first_page())
        .await;
    let first = first.ok_or(ClusterError::Stopping)?;
    if context.access.changes() != access_changes {
        return Err(Problem::unavailable(
            "the access file has changed: try again",
        ));
    }
    let later = stream::unfold(
        (watcher, context),
        move |(mut watcher, context)| async move {
            let events = context
                .stopping
                .run_until_cancelled(watcher.next_events())
                .await??;
            (context.access.changes() == access_changes).then_some((events, (watcher, context)))
        },
    );
    let events = stream::iter(first?).chain(later).map(Ok::<_, Infallible>);
    let headers = [
        (header::CONTENT_TYPE, "text/event-stream"),
        // A proxy that compresses holds events back until it has enough of them. Most obey `no-transform`, but Caddy 2.6
        // only leaves an answer alone that names its encoding.
        (header::CACHE_CONTROL, "no-store, no-transform"),
        (header::CONTENT_ENCODING, "identity"),
        // Proxies such as nginx would otherwise collect events before they send them.
        (HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    Ok((headers, Body::from_stream(events)).into_response())
}
