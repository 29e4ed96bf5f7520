//! Keeps requests within the [`HttpBudget`]. A request reserves memory three times: for its body while that arrives, for
//! its handler, and for its answer until the client has read it. Only the second reservation waits.

use std::{sync::Arc, time::Duration};

use axum::{
    Router,
    body::{Body, HttpBody as _},
    extract::Request,
    http::Method,
    response::{IntoResponse, Response},
};
use common::{
    http::{Problem, access::Caller, panicked},
    process::panics::catch_async,
};
use tower::ServiceExt as _;

use super::{
    error::{ApiResult, overloaded},
    upload::{StillPacked, Upload},
};
use crate::{
    budget::{FREE_BYTES, HttpBudget, PAGE_BYTES, Reserved, SMALL_BYTES},
    cluster::client::HOP,
};

/// How long a request waits for the memory of its handler.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads the body of a request, waits for memory, and lets the router answer.
pub(super) async fn route(
    budget: &HttpBudget,
    request: Request,
    router: Router,
) -> ApiResult<Response> {
    let page_bytes = page_bytes(&request);
    // Health checks have no caller. Their bodies are not read, because they come without a login.
    if request.body().is_end_stream() || request.extensions().get::<Caller>().is_none() {
        let _memory = reserve(budget, page_bytes).await?;
        return Ok(router.oneshot(request).await.into_response());
    }
    let (mut head, body) = request.into_parts();
    let upload = Upload::read(&budget.transfers, budget.max_request_bytes(), &head, body).await?;
    if let Some(too_large) = upload.needs_splitting {
        head.extensions.insert(too_large);
    }
    if upload.is_packed {
        head.extensions.insert(StillPacked);
    }
    let memory = reserve(budget, upload.parsed_bytes + page_bytes).await?;
    let is_write = head.method != Method::GET;
    let answer = router.oneshot(Request::from_parts(head, upload.into_body()));
    let Some(memory) = memory else {
        return Ok(answer.await.into_response());
    };
    // A task keeps the reservation if the client disconnects. The parser and the producer still use the memory then.
    let task = tokio::spawn(async move {
        let answer = catch_async(answer).await;
        let mut answer = answer.map_or_else(panicked, IntoResponse::into_response);
        if is_write {
            answer.extensions_mut().insert(Arc::new(memory));
        }
        answer
    });
    task.await.map_err(|error| Problem::internal(&error))
}

/// The memory for the page that a request reads; 0 if it reads none.
fn page_bytes(request: &Request) -> usize {
    let path = request.uri().path();
    let is_list = [
        "/v1/objects",
        "/v1/alarms",
        "/v1/routine",
        "/v1/agents",
        "/v1/silences",
        "/v1/overrides",
    ]
    .contains(&path);
    if request.method() != Method::GET || !is_list && !path.starts_with("/v1/incidents") {
        0
    } else if is_list && request.headers().contains_key(HOP) {
        // A forwarded request must not queue behind the clients' requests for pages. Otherwise, two instances could
        // each wait for the other one.
        SMALL_BYTES
    } else {
        PAGE_BYTES
    }
}

async fn reserve(budget: &HttpBudget, bytes: usize) -> ApiResult<Option<Reserved>> {
    if bytes <= FREE_BYTES {
        return Ok(None);
    }
    let reserved = tokio::time::timeout(QUEUE_TIMEOUT, budget.requests(bytes).reserve(bytes));
    reserved.await.map(Some).map_err(|_| overloaded())
}

/// Marks an answer whose handler has reserved the memory for it.
#[derive(Clone, Copy)]
pub(super) struct AlreadyReserved;

/// Reserves memory for an answer until its client has read it. If none is free, the answer becomes 503. But a write has
/// already been executed, so its answer keeps the memory of its handler instead.
pub(super) async fn charge_answer(budget: &HttpBudget, response: Response) -> Response {
    let (mut head, body) = response.into_parts();
    let of_handler = head.extensions.remove::<Arc<Reserved>>();
    let size = body.size_hint().exact();
    let size = size.and_then(|size| usize::try_from(size).ok());
    let is_reserved = head.extensions.get::<AlreadyReserved>().is_some();
    let Some(size) = size.filter(|size| *size > FREE_BYTES && !is_reserved) else {
        return Response::from_parts(head, body);
    };
    let mut memory = budget.transfers.empty();
    let memory = memory.resize(size).then_some(memory);
    let Some(memory) = memory.or_else(|| Arc::into_inner(of_handler?)) else {
        return overloaded().into_response();
    };
    match axum::body::to_bytes(body, size).await {
        Ok(body) => Response::from_parts(head, Body::from(memory.attach_to(body))),
        Err(error) => Problem::internal(&error).into_response(),
    }
}
