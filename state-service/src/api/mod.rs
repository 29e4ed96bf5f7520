//! The REST API. [`routes`] lists the routes, [`extract`] parses requests, and [`error`] gives errors their status. The
//! handlers only translate between HTTP and the folders `objects`, `agents`, `incidents` and `watch`.
//!
//! This file has what happens to every request: access control, the memory budget, the handover while the instance
//! stops, and entity tags.

use std::convert::Infallible;

use axum::{
    Router,
    extract::Request,
    http::{HeaderValue, Method, header, uri::PathAndQuery},
    response::{IntoResponse, Response},
};
use common::{
    http::{
        Problem,
        access::{self, Internal},
        panicked,
        server::{self, Limits},
    },
    process::shutdown::Shutdown,
};
use tokio::net::TcpListener;
use tower::service_fn;

use crate::{
    cluster::{
        ClusterError,
        client::{HANDED_OVER, HOP, INTERNAL_HEADERS},
    },
    metrics::count_request,
};

mod agents;
mod body;
mod body_buffer;
mod commands;
pub(crate) mod context;
mod error;
mod etag;
mod extract;
mod firehose;
mod health;
mod incidents;
mod lists;
mod normalize;
mod notices;
mod objects;
mod openapi;
mod page;
mod reports;
mod reservation;
pub(crate) mod routes;
pub(crate) mod scenarios;
mod silences;
mod upload;
pub(crate) mod values;
mod watch;

use context::ApiContext;
use routes::{FastPath, Routes};

/// Answers requests until `shutdown`.
pub(crate) async fn serve<A: Send + Sync + 'static>(
    listener: TcpListener,
    routes: Routes<A>,
    context: ApiContext<A>,
    shutdown: Shutdown,
) {
    let access = context.access.clone();
    let connections = context.budget.connections(access.has_tls());
    let fast_path = routes.fast_path;
    let router = routes.into_router(context.clone());
    // Boxed, because the future is large, and would be copied several times.
    let answer = service_fn(move |request| {
        Box::pin(answer(context.clone(), request, fast_path, router.clone()))
    });
    let mut limits = Limits::of_process();
    limits.connections = limits.connections.min(connections);
    limits.internal = Internal(&INTERNAL_HEADERS);
    server::serve(listener, answer, limits, access, shutdown).await;
}

/// Answers a request if its sender may send it, and counts it in a metric. This surrounds the router as one function,
/// because each layer of a router takes time.
async fn answer<A: Send + Sync + 'static>(
    context: ApiContext<A>,
    mut request: Request,
    fast_path: FastPath<A>,
    router: Router,
) -> Result<Response, Infallible> {
    let method = known_method(request.method());
    if let Some(normalized) = normalize::normalized(request.uri()) {
        *request.uri_mut() = normalized;
    }
    let internal = Internal(&INTERNAL_HEADERS);
    let firehose_id = firehose::request_id(&request);
    let response = async {
        let refused = access::refuse(&context.access, internal, &mut request).await;
        let from_agent = agents::is_from_agent(request.method(), request.uri()).then(|| {
            let sender = agents::sender(&context, &request);
            request.extensions_mut().insert(sender.clone());
            Box::new((sender, request.uri().clone()))
        });
        let response = match refused {
            Some(refused) => refused,
            None => answer_or_hand_over(&context, request, fast_path, router).await,
        };
        if let Some((sender, uri)) = from_agent.as_deref() {
            agents::note_refusal(&context, sender, uri, &response);
        }
        match &firehose_id {
            Some(id) => firehose::answer(response, id),
            None => response,
        }
    };
    let response = common::process::panics::catch_async(std::pin::pin!(response)).await;
    let response =
        reservation::charge_answer(&context.budget, response.unwrap_or_else(panicked)).await;
    count_request(method, response.status());
    Ok(response)
}

/// Answers a request. When this instance begins to stop, it passes requests that read objects on to another instance,
/// if there is one. It also passes on those that it is already working on.
async fn answer_or_hand_over<A: Send + Sync>(
    context: &ApiContext<A>,
    mut request: Request,
    fast_path: FastPath<A>,
    router: Router,
) -> Response {
    // The tag of an answer needs its body. The server then leaves the body out.
    if request.method() == Method::HEAD {
        *request.method_mut() = Method::GET;
    }
    let uri = request.uri().clone();
    let headers = request.headers();
    let is_read = request.method() == Method::GET;
    let known = (is_read && !headers.contains_key(HOP))
        .then(|| etag::listed(headers, header::IF_NONE_MATCH));
    let path = uri.path();
    let starts = [
        "/v1/objects",
        "/v1/summary",
        "/v1/incidents",
        "/v1/alarms",
        "/v1/routine",
        "/v1/silences",
        "/v1/overrides",
    ];
    let is_about_objects = starts.iter().any(|start| path.starts_with(start));
    let is_passed_on = is_read && is_about_objects && !headers.contains_key(HOP);
    let is_handed_over = headers.contains_key(HANDED_OVER);
    // Boxed, because the future is large, and would be copied several times.
    let answered = match fast_path(context, &request) {
        Some(answered) => answered,
        None => Box::pin(async {
            let answered = reservation::route(&context.budget, request, router);
            answered.await.into_response()
        }),
    };
    let hands_over_at_once = is_passed_on
        && context.stopping.is_cancelled()
        && context.cluster().is_ok_and(|cluster| !cluster.is_alone());
    let answered = if hands_over_at_once {
        None
    } else {
        tokio::select! {
            // Poll the answer first, because most reads are answered at once.
            biased;
            response = answered => Some(response),
            () = context.hands_over(), if is_passed_on => None,
        }
    };
    let mut response = match answered {
        Some(response) => response,
        None if is_handed_over => Problem::from(ClusterError::Stopping).into_response(),
        None => {
            let path = uri.path_and_query().map_or("/", PathAndQuery::as_str);
            let passed_on = async { Ok::<_, Problem>(context.cluster()?.hand_over(path).await?) };
            Box::pin(passed_on).await.into_response()
        }
    };
    if let Some(known) = known {
        response = etag::tagged(response, path, &known).await;
    }
    if context.stopping.is_cancelled() {
        // Close the connection, so that the client sends its next request to another instance.
        let close = HeaderValue::from_static("close");
        response.headers_mut().insert(header::CONNECTION, close);
        if is_handed_over {
            let too = HeaderValue::from_static("stopping");
            response.headers_mut().insert(HANDED_OVER, too);
        }
    }
    response
}

/// The HTTP method as a label of a metric. Clients can send any word, so all unknown methods become `other`.
fn known_method(method: &Method) -> &'static str {
    match *method {
        Method::GET => "GET",
        Method::HEAD => "HEAD",
        Method::PUT => "PUT",
        Method::POST => "POST",
        Method::DELETE => "DELETE",
        Method::PATCH => "PATCH",
        Method::OPTIONS => "OPTIONS",
        _ => "other",
    }
}

#[cfg(test)]
pub(crate) mod tests;
