//! The REST API: its routes, and what all requests have in common.

use std::{collections::BTreeMap, convert::Infallible, ops::Deref, sync::Arc};

use axum::{
    Router,
    extract::{FromRef, Path, Query, Request, State},
    http::{HeaderValue, Method, StatusCode, header, uri::PathAndQuery},
    response::{IntoResponse, Response},
    routing::post,
};
use common::{
    avro::Encoder,
    http::{
        access::{self, Access, Internal},
        panicked,
        server::{self, Limits},
    },
    metrics::Metrics,
    registry::Registry,
    schema,
    shutdown::Shutdown,
};
use engine::scenario::{Codecs, general::Scenario, late::LateReports, view::Alarm};
use futures_util::future::BoxFuture;
use tokio::{net::TcpListener, sync::watch::Receiver};
use tower::{ServiceExt as _, service_fn};

use crate::{
    archive::Archive,
    batches,
    cluster::{self, Cluster, Hop},
    commands::Commands,
    mapping::{Given, Mappings},
    metrics::count_request,
    news::News,
};

mod alarms;
mod body;
mod gather;
mod health;
mod incidents;
mod list;
mod many;
mod names;
mod notes;
mod notices;
pub(crate) mod objects;
mod openapi;
mod page;
pub(crate) mod reports;
mod tags;
mod target;
pub(crate) mod values;
mod watch;
mod writes;

pub(crate) use list::add;
use list::{ListOptions, Page};
use objects::ReadOptions;
use openapi::Operation;
use reports::batch;

pub(crate) use common::http::Problem;

/// How far the service has started.
pub(crate) enum Stage<A> {
    /// The service is still starting. The text says what it waits for.
    Starting(String),
    /// The service has started, and answers all requests.
    Running(Arc<Cluster>, Arc<A>),
}

/// The parts of a running scenario that request handlers use.
pub(crate) struct App<S: Scenario> {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) commands: Commands,
    pub(crate) reports: Encoder<S::Report>,
    /// See [`Schemas::checks_schema_id`](crate::schemas::Schemas::checks_schema_id).
    pub(crate) checks_schema_id: Arc<std::sync::OnceLock<u32>>,
    pub(crate) codecs: Arc<Codecs<S>>,
    pub(crate) scenario: Arc<S>,
    pub(crate) registry: Registry,
    pub(crate) news: News,
    pub(crate) late: Arc<LateReports>,
    /// If incidents are not archived, the text says why.
    pub(crate) archive: Result<Archive, String>,
    pub(crate) mappings: Mappings,
    /// How far the clock of an agent may be ahead, in ms.
    pub(crate) max_skew_ms: i64,
    /// The longest time for which a report counts, in ms.
    pub(crate) max_validity_ms: i64,
    pub(crate) longest_object_id: usize,
    pub(crate) notifier_urls: Vec<String>,
}

/// What all request handlers of a service share. `A` has the parts that only this kind of service has. All parts are
/// behind one `Arc`, because each request clones the context several times.
pub(crate) struct Context<A>(Arc<Parts<A>>);

/// The content of a [`Context`].
pub(crate) struct Parts<A> {
    pub(crate) stage: Receiver<Stage<A>>,
    pub(crate) metrics: Metrics,
    pub(crate) access: Access,
    /// Cancelled when this instance begins to stop.
    pub(crate) stopping: Shutdown,
}

/// What all request handlers of a scenario share.
pub(crate) type Shared<S> = Context<App<S>>;

impl<A> Clone for Context<A> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<A> Deref for Context<A> {
    type Target = Parts<A>;

    fn deref(&self) -> &Parts<A> {
        &self.0
    }
}

impl<A> FromRef<Context<A>> for Metrics {
    fn from_ref(shared: &Context<A>) -> Self {
        shared.metrics.clone()
    }
}

impl<A> Context<A> {
    pub(crate) fn new(parts: Parts<A>) -> Self {
        Self(Arc::new(parts))
    }

    /// The running service. While it is starting, an error that says what it waits for.
    pub(crate) fn app(&self) -> Result<Arc<A>, Problem> {
        self.running().map(|(_, app)| app)
    }

    /// The cluster that the running service belongs to. While it is starting, an error that says what it waits for.
    pub(crate) fn cluster(&self) -> Result<Arc<Cluster>, Problem> {
        self.running().map(|(cluster, _)| cluster)
    }

    /// Waits until other instances must answer the clients of this one.
    async fn hands_over(&self) {
        self.stopping.cancelled().await;
        match self.cluster() {
            Ok(cluster) => cluster.hands_over().await,
            Err(_) => std::future::pending().await,
        }
    }

    fn running(&self) -> Result<(Arc<Cluster>, Arc<A>), Problem> {
        match &*self.stage.borrow() {
            Stage::Running(cluster, app) => Ok((Arc::clone(cluster), Arc::clone(app))),
            Stage::Starting(why) => Err(Problem::unavailable(why.clone())),
        }
    }
}

/// Answers a request without the router; `None` if the router must answer it.
type Direct<A> = fn(&Context<A>, &Request) -> Option<BoxFuture<'static, Response>>;

/// The routes that only one kind of service has.
pub(crate) struct Routes<A> {
    /// The public API.
    operations: Vec<Operation<A>>,
    /// Avro schemas that explain the fields in the API.
    schemas: Vec<&'static str>,
    /// The routes that the OpenAPI document leaves out: the page, and those for other instances.
    others: Router<Context<A>>,
    direct: Direct<A>,
}

/// Answers requests until `shutdown`.
pub(crate) async fn serve<A: Send + Sync + 'static>(
    listener: TcpListener,
    routes: Routes<A>,
    shared: Context<A>,
    shutdown: Shutdown,
) {
    let access = shared.access.clone();
    let direct = routes.direct;
    let router = router(routes, shared.clone());
    // Boxed, because the future is large, and would be copied several times.
    let answer = service_fn(move |request| {
        Box::pin(answer(shared.clone(), request, direct, router.clone()))
    });
    let limits = Limits {
        internal: Internal(&cluster::INTERNAL),
        ..Limits::of_process()
    };
    server::serve(listener, answer, limits, access, shutdown).await;
}

/// The routes of a scenario.
pub(crate) fn routes<S: Scenario>() -> Routes<App<S>> {
    Routes {
        operations: operations::<S>(),
        schemas: vec![schema::STATE, S::report_schema()],
        others: page::routes().route(batches::PATH, post(objects::states::<S>)),
        direct: read_object::<S>,
    }
}

/// Answers `GET /v1/objects/{id}` without the router, which would take an eighth of the time. Returns `None` for all
/// other requests, and if the path has escaped characters or the request has parameters.
fn read_object<S: Scenario>(
    shared: &Shared<S>,
    request: &Request,
) -> Option<BoxFuture<'static, Response>> {
    let id = request.uri().path().strip_prefix("/v1/objects/")?;
    let is_plain = request.method() == Method::GET
        && request.uri().query().is_none()
        && !id.is_empty()
        && !id.contains(['/', '%']);
    if !is_plain {
        return None;
    }
    let hop = Hop(cluster::is_hop(request.headers()));
    let (id, options) = (Ok(Path(id.to_owned())), Ok(Query(ReadOptions::default())));
    let answer = objects::get(State(shared.clone()), hop, id, options);
    Some(Box::pin(async { answer.await.into_response() }))
}

/// The API of a scenario.
#[rustfmt::skip]
fn operations<S: Scenario>() -> Vec<Operation<App<S>>> {
    use Method as M;
    vec![
        Operation::new(M::GET, "/v1/objects", list::list::<S>, "List states")
            .query::<ListOptions>().answers::<Page>(),
        Operation::new(M::PATCH, "/v1/objects", many::patch::<S>, "Do the same with many objects")
            .query::<writes::WriteOptions>().body::<many::Order>(),
        Operation::new(M::GET, alarms::PATH, alarms::list::<S>, "List the objects in trouble, with their present rates")
            .query::<ListOptions>().without(&["verdict", "incident"]).answers::<Page<Alarm>>(),
        Operation::new(M::GET, "/v1/summary", list::summary::<S>, "Count the objects with each verdict")
            .query::<list::SummaryOptions>().answers::<list::Summary>(),
        Operation::new(M::GET, "/v1/incidents", incidents::list::<S>, "List incidents, the newest first")
            .query::<incidents::Options>(),
        Operation::new(M::GET, "/v1/incidents/{id}", incidents::get::<S>, "Read the story of an incident")
            .query::<incidents::StoryOptions>().formats(&["application/json", "text/markdown"]),
        Operation::new(M::GET, "/v1/watch", watch::watch::<S>, "Get the current states, then every transition")
            .query::<watch::WatchOptions>().formats(&["text/event-stream"]),
        Operation::new(M::GET, "/v1/notices", notices::notices::<S>, "Ask the notifier which mails wait"),
        Operation::new(M::GET, "/v1/notices/routes", notices::routes::<S>, "Ask the notifier for the runbooks of an object")
            .query::<notices::About>(),
        Operation::new(M::GET, "/v1/objects/{id}", objects::get::<S>, "Read a state")
            .query::<ReadOptions>().answers::<schema::State>(),
        Operation::new(M::PUT, "/v1/objects/{id}", writes::put::<S>, "Set the state by an override")
            .commands().body::<writes::Set>(),
        Operation::new(M::DELETE, "/v1/objects/{id}", writes::delete::<S>, "Delete an object and its reports")
            .commands(),
        Operation::new(M::GET, "/v1/objects/{id}/reports", objects::reports::<S>, "Read the latest report of each agent")
            .query::<ReadOptions>().answers::<Vec<objects::ReportView>>(),
        Operation::new(M::POST, "/v1/objects/{id}/reports", reports::post::<S>, "Send a report")
            .writes().part_of::<S::Report>(),
        Operation::new(M::POST, "/v1/reports", batch::post::<S>, "Send one report, an array of reports, or one on each line")
            .receives().parts_of::<S::Report>(),
        Operation::new(M::POST, "/v1/hooks/{tool}", batch::hook::<S>, "Turn the webhook of a tool into reports")
            .receives().query::<Given>().body::<serde_json::Value>(),
        Operation::new(M::POST, "/api/v2/alerts", batch::alerts::<S>, "Turn the alerts of Prometheus into reports")
            .answers::<batch::Received>().query::<Given>().body::<Vec<serde_json::Value>>(),
        Operation::new(M::GET, "/v1/objects/{id}/history", objects::history::<S>, "Read the last transitions")
            .query::<ReadOptions>().answers::<objects::History>(),
        Operation::new(M::GET, "/v1/objects/{id}/votes-needed", objects::votes_needed::<S>, "Count the further votes that each verdict needs")
            .query::<ReadOptions>().answers::<BTreeMap<String, Option<u32>>>(),
        Operation::new(M::GET, "/v1/objects/{id}/agents-needed", objects::agents_needed::<S>, "Count the agents that each verdict needs")
            .query::<ReadOptions>().answers::<BTreeMap<String, Option<u32>>>(),
        Operation::new(M::DELETE, "/v1/objects/{id}/override", writes::clear::<S>, "End the override")
            .commands(),
        Operation::new(M::PUT, "/v1/objects/{id}/acknowledgement", notes::acknowledge::<S>, "Acknowledge an object")
            .commands().body::<notes::Note>(),
        Operation::new(M::DELETE, "/v1/objects/{id}/acknowledgement", notes::clear_acknowledgement::<S>, "End the acknowledgement")
            .commands(),
        Operation::new(M::PUT, "/v1/objects/{id}/silence", notes::silence::<S>, "Silence an object; needs expires_in")
            .commands().body::<notes::Note>(),
        Operation::new(M::DELETE, "/v1/objects/{id}/silence", notes::clear_silence::<S>, "End the silence")
            .commands(),
    ]
}

/// Adds the routes that all services have.
fn router<A: Send + Sync + 'static>(mut routes: Routes<A>, shared: Context<A>) -> Router {
    let text = &["text/plain"];
    routes.operations.extend([
        Operation::new(
            Method::GET,
            "/v1/me",
            health::me,
            "Read the caller's name and roles",
        )
        .answers::<health::Me>(),
        Operation::new(
            Method::GET,
            "/v1/cluster",
            health::cluster::<A>,
            "List instances and partitions",
        ),
        Operation::new(
            Method::GET,
            "/livez",
            health::live::<A>,
            "Check that the process works",
        )
        .formats(text),
        Operation::new(
            Method::GET,
            "/readyz",
            health::ready::<A>,
            "Check that the instance is ready",
        )
        .formats(text),
        Operation::new(
            Method::GET,
            "/metrics",
            health::metrics,
            "Read the metrics for Prometheus",
        )
        .formats(text),
    ]);
    openapi::router(routes.operations, routes.schemas)
        .merge(routes.others)
        .fallback(async || nothing_here())
        .method_not_allowed_fallback(async || {
            Problem::new(
                StatusCode::METHOD_NOT_ALLOWED,
                "this path has no such method",
            )
        })
        .with_state(shared)
}

/// The answer if no route has the path of the request.
pub(crate) fn nothing_here() -> Problem {
    let why = "there is nothing under this path; write %2F for a slash in an object id";
    Problem::new(StatusCode::NOT_FOUND, why)
}

/// Answers a request if its sender may send it, and counts it in a metric. This surrounds the router as one function,
/// because each layer of a router takes time.
async fn answer<A: Send + Sync + 'static>(
    shared: Context<A>,
    mut request: Request,
    direct: Direct<A>,
    router: Router,
) -> Result<Response, Infallible> {
    let method = known_method(request.method());
    if let Some(usual) = target::usual(request.uri()) {
        *request.uri_mut() = usual;
    }
    let internal = Internal(&cluster::INTERNAL);
    let response = async {
        match access::refuse(&shared.access, internal, &mut request).await {
            Some(refused) => refused,
            None => answer_or_hand_over(&shared, request, direct, router).await,
        }
    };
    let response = common::panics::catch_async(std::pin::pin!(response)).await;
    let response = response.unwrap_or_else(panicked);
    count_request(method, response.status());
    Ok(response)
}

/// Answers a request. When this instance begins to stop, it passes requests that read objects on to another instance,
/// if there is one. It also passes on those that it is already working on.
async fn answer_or_hand_over<A>(
    shared: &Context<A>,
    mut request: Request,
    direct: Direct<A>,
    router: Router,
) -> Response {
    // The tag of an answer needs its body. The server then leaves the body out.
    if request.method() == Method::HEAD {
        *request.method_mut() = Method::GET;
    }
    let (method, uri) = (request.method().clone(), request.uri().clone());
    let headers = request.headers();
    let is_read = method == Method::GET;
    let known = (is_read && !cluster::is_hop(headers))
        .then(|| tags::listed(headers, header::IF_NONE_MATCH));
    let path = uri.path();
    let starts = ["/v1/objects", "/v1/summary", "/v1/incidents", alarms::PATH];
    let is_about_objects = starts.iter().any(|start| path.starts_with(start));
    let is_passed_on = is_read && is_about_objects && !cluster::is_hop(headers);
    let is_handed_over = cluster::is_handed_over(headers);
    // Boxed, because the future is large, and would be copied several times.
    let answered = direct(shared, &request).unwrap_or_else(|| {
        Box::pin(async {
            if body::is_for_hook(request.uri().path()) {
                return router.oneshot(request).await.into_response();
            }
            match server::read_body(request).await {
                Ok(request) => router.oneshot(request).await.into_response(),
                Err(refused) => refused.into_response(),
            }
        })
    });
    let others = || shared.cluster().is_ok_and(|cluster| !cluster.is_alone());
    let answered = if is_passed_on && shared.stopping.is_cancelled() && others() {
        None
    } else {
        tokio::select! {
            // Poll the answer first, because most reads are answered at once.
            biased;
            response = answered => Some(response),
            () = shared.hands_over(), if is_passed_on => None,
        }
    };
    let mut response = match answered {
        Some(response) => response,
        None if is_handed_over => Problem::unavailable("this instance is stopping").into_response(),
        None => {
            let path = uri.path_and_query().map_or("/", PathAndQuery::as_str);
            let passed_on = async { shared.cluster()?.hand_over(&method, path).await };
            let passed_on = Box::pin(passed_on).await;
            passed_on.unwrap_or_else(IntoResponse::into_response)
        }
    };
    if let Some(known) = known {
        response = tags::tagged(response, path, &known).await;
    }
    if shared.stopping.is_cancelled() {
        // Close the connection, so that the client sends its next request to another instance.
        let close = HeaderValue::from_static("close");
        response.headers_mut().insert(header::CONNECTION, close);
        if is_handed_over {
            let too = HeaderValue::from_static("stopping");
            response.headers_mut().insert(cluster::HANDED_OVER, too);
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
mod tests {
    use axum::{body::Body, routing::get};
    use common::metrics::recorder;
    use tokio::sync::watch;

    use super::*;

    #[tokio::test]
    async fn a_panic_in_a_handler_is_answered_with_500() {
        let (_, stage) = watch::channel(Stage::<()>::Starting(String::new()));
        let shared = Context::new(Parts {
            stage,
            metrics: recorder(),
            access: Access::open(),
            stopping: Shutdown::new(),
        });
        let broken = async || -> StatusCode { panic!("this handler is broken") };
        let router = Router::new().route("/", get(broken));
        let direct = |_: &_, _: &_| None;
        let answer = answer(shared, Request::new(Body::empty()), direct, router).await;
        let status = answer.map(|response| response.status());
        assert_eq!(status, Ok(StatusCode::INTERNAL_SERVER_ERROR));
    }
}
