//! The routes of the API. To add one, add an [`Operation`] here, and a row to `docs/reference/api.md`.

use std::collections::BTreeMap;

use axum::{
    Router,
    extract::Request,
    http::{Method, StatusCode},
    response::{IntoResponse as _, Response},
    routing::{get, post},
};
use common::{
    http::{
        Problem,
        notices::{MatchingRoutes, NoticeBacklog},
    },
    schema::{
        ClearAcknowledgement, ClearOverride, ClearSilence, SetAcknowledgement, SetSilence,
        SetState, WithdrawVote,
    },
};
use futures_util::future::BoxFuture;
use mappings::HookOptions;

use super::{
    agents::{self, AgentOptions},
    commands::{
        self, NoteBody, OverrideBody, WithdrawalBody, WrittenToAll, with_body, without_body,
    },
    context::{ApiContext, ScenarioApp},
    error::not_found,
    extract::{DeleteOptions, ReadOptions, WriteOptions},
    health, incidents,
    lists::{self, ListOptions},
    notices, objects,
    openapi::{
        self, Operation,
        authored::{AuthoredType, Report, Reports},
    },
    page, reports, scenarios, silences, watch,
};
use crate::{
    cluster::{batches, client::HOP, read::ObjectRead},
    health::{INTERNAL_PATH, list::AgentList},
    objects::{
        idn::NamedState,
        incidents::{selection::IncidentPage, timeline::Timeline},
        list::{ListItem as _, Page},
        plain_list::PART_PATH,
        read::{History, ReportView, check_id},
        scenario::{Alarm, Routine},
        silences::{OverriddenObject, SILENCES_PATH, SilencedObject},
        summary::Summary,
    },
};

/// The API of a scenario.
#[rustfmt::skip]
fn scenario_operations() -> Vec<Operation<ScenarioApp>> {
    use Method as M;
    vec![
        Operation::new(M::GET, "/v1/objects", lists::objects, "List states")
            .query::<ListOptions>().answers::<Page>(),
        Operation::new(M::PATCH, "/v1/objects", commands::bulk, "Do the same with many objects")
            .query::<WriteOptions>().body::<commands::BulkRequest>().answers::<commands::BulkResponse>(),
        Operation::new(M::GET, Alarm::PATH, lists::alarms, "List the objects in trouble, with their present rates")
            .query::<ListOptions>().without(&["verdict", "incident"]).answers::<Page<Alarm>>(),
        Operation::new(M::GET, Routine::PATH, lists::routine, "List the objects with a routine verdict, with the end of each")
            .query::<ListOptions>().without(&["incident"]).answers::<Page<Routine>>(),
        Operation::new(M::GET, "/v1/list", lists::plain, "List the ids of all objects with a verdict, one on each line")
            .query::<lists::PlainOptions>().formats(&["text/plain"]),
        Operation::new(M::GET, "/v1/summary", lists::summary, "Count the objects with each verdict")
            .query::<lists::SummaryOptions>().answers::<Summary>(),
        Operation::new(M::GET, "/v1/incidents", incidents::list, "List incidents, the newest first")
            .query::<incidents::IncidentOptions>().answers::<IncidentPage>(),
        Operation::new(M::GET, "/v1/incidents/{id}", incidents::get, "Read the timeline of an incident")
            .query::<incidents::TimelineOptions>().answers::<Timeline>().formats(&["application/json", "text/markdown"]),
        Operation::new(M::GET, "/v1/watch", watch::watch, "Get the current states, then every transition")
            .query::<watch::WatchOptions>().formats(&["text/event-stream"]),
        Operation::new(M::GET, "/v1/notices", notices::notices, "Ask the notifier which mails wait")
            .answers::<NoticeBacklog>(),
        Operation::new(M::GET, "/v1/notices/routes", notices::routes, "Ask the notifier for the runbooks of an object")
            .query::<notices::RoutesOptions>().answers::<MatchingRoutes>(),
        Operation::new(M::GET, "/v1/objects/{id}", objects::get, "Read a state")
            .query::<ReadOptions>().answers::<NamedState>(),
        Operation::new(M::PUT, "/v1/objects/{id}", with_body::<SetState, OverrideBody>, "Set the state by an override")
            .commands().body::<OverrideBody>(),
        Operation::new(M::DELETE, "/v1/objects/{id}", commands::delete, "Delete an object and its reports")
            .commands().query::<DeleteOptions>(),
        Operation::new(M::GET, "/v1/objects/{id}/reports", objects::reports, "Read the latest report of each agent")
            .query::<ReadOptions>().answers::<Vec<ReportView>>(),
        Operation::new(M::POST, "/v1/objects/{id}/reports", reports::one, "Send a report")
            .writes().body::<Report>(),
        Operation::new(M::POST, "/v1/reports", reports::many, "Send one report, an array of reports, or one on each line")
            .receives().query::<reports::BatchOptions>().body::<Reports>(),
        Operation::new(M::POST, "/v1/hooks/{tool}", reports::hook, "Turn the webhook of a tool into reports")
            .receives().query::<HookOptions>().body::<serde_json::Value>(),
        Operation::new(M::POST, "/api/v2/alerts", reports::alerts, "Turn the alerts of Prometheus into reports")
            .lists_refused().query::<HookOptions>().body::<Vec<serde_json::Value>>(),
        Operation::new(M::GET, "/v1/objects/{id}/history", objects::history, "Read the last transitions")
            .query::<ReadOptions>().answers::<History>(),
        Operation::new(M::GET, "/v1/objects/{id}/votes-needed", objects::votes_needed, "Count the further votes that each verdict needs")
            .query::<ReadOptions>().answers::<BTreeMap<String, Option<u32>>>(),
        Operation::new(M::GET, "/v1/objects/{id}/agents-needed", objects::agents_needed, "Count the agents that each verdict needs")
            .query::<ReadOptions>().answers::<BTreeMap<String, Option<u32>>>(),
        Operation::new(M::DELETE, "/v1/objects/{id}/override", without_body::<ClearOverride>, "End the override")
            .commands(),
        Operation::new(M::PUT, "/v1/objects/{id}/acknowledgement", with_body::<SetAcknowledgement, NoteBody>, "Acknowledge an object")
            .commands().body::<NoteBody>(),
        Operation::new(M::DELETE, "/v1/objects/{id}/acknowledgement", without_body::<ClearAcknowledgement>, "End the acknowledgement")
            .commands(),
        Operation::new(M::PUT, "/v1/objects/{id}/silence", with_body::<SetSilence, NoteBody>, "Silence an object; needs expires_in")
            .commands().body::<NoteBody>(),
        Operation::new(M::DELETE, "/v1/objects/{id}/silence", without_body::<ClearSilence>, "End the silence")
            .commands(),
        Operation::new(M::PUT, "/v1/objects/{id}/withdrawal", with_body::<WithdrawVote, WithdrawalBody>, "Withdraw the vote of an agent")
            .commands().body::<WithdrawalBody>(),
        Operation::new(M::GET, SilencedObject::PATH, silences::list, "List the silences for patterns and for single objects")
            .query::<silences::SilenceOptions>().answers::<silences::SilenceList>(),
        Operation::new(M::PUT, "/v1/silences/{id}", silences::set, "Silence a group of objects, now or later")
            .writes().body::<silences::SilenceBody>().answers::<WrittenToAll>(),
        Operation::new(M::DELETE, "/v1/silences/{id}", silences::end, "End the silence of a group")
            .writes().answers::<WrittenToAll>(),
        Operation::new(M::GET, OverriddenObject::PATH, silences::overrides, "List the overrides")
            .query::<ListOptions>().without(&["verdict", "incident", "field"]).answers::<Page<OverriddenObject>>(),
        Operation::new(M::GET, "/v1/scenario", scenarios::describe, "Describe the scenario's rule and its reports")
            .answers::<scenarios::ScenarioDescription>(),
        Operation::new(M::GET, "/v1/scenarios", scenarios::list, "List the scenarios of the installation")
            .answers::<scenarios::InstalledScenarios>(),
        Operation::new(M::GET, "/v1/agents", agents::list, "List the agents")
            .query::<AgentOptions>().answers::<AgentList>(),
        Operation::new(M::PUT, "/v1/agents/{id}/mute", agents::mute, "Stop counting the votes of an agent")
            .writes().body::<NoteBody>().answers::<WrittenToAll>(),
        Operation::new(M::DELETE, "/v1/agents/{id}/mute", agents::unmute, "End the mute")
            .writes().answers::<WrittenToAll>(),
    ]
}

/// The operations that all services have.
#[rustfmt::skip]
fn common_operations<A: Send + Sync + 'static>() -> [Operation<A>; 5] {
    let text = &["text/plain"];
    [
        Operation::new(Method::GET, "/v1/me", health::me, "Read the caller's name and roles").answers::<health::Me>(),
        Operation::new(Method::GET, "/v1/cluster", health::cluster::<A>, "List instances and partitions")
            .answers::<health::ClusterAnswer>(),
        Operation::new(Method::GET, "/livez", health::live::<A>, "Check that the process works").formats(text),
        Operation::new(Method::GET, "/readyz", health::ready::<A>, "Check that the instance is ready")
            .query::<health::ReadyOptions>().formats(text),
        Operation::new(Method::GET, "/metrics", health::metrics::<A>, "Read the metrics for Prometheus").formats(text),
    ]
}

/// Answers a request without the router; `None` if the router must answer it.
pub(super) type FastPath<A> = fn(&ApiContext<A>, &Request) -> Option<BoxFuture<'static, Response>>;

/// The routes that only one kind of service has.
pub(crate) struct Routes<A> {
    /// The public API.
    pub(super) operations: Vec<Operation<A>>,
    /// The author's type in the API.
    pub(super) authored: AuthoredType,
    /// The routes that the OpenAPI document leaves out: the page, and those for other instances.
    pub(super) others: Router<ApiContext<A>>,
    pub(super) fast_path: FastPath<A>,
}

impl<A: Send + Sync + 'static> Routes<A> {
    /// Adds the routes that all services have.
    pub(super) fn into_router(mut self, context: ApiContext<A>) -> Router {
        self.operations.extend(common_operations());
        let no_such_method = Problem::new(
            StatusCode::METHOD_NOT_ALLOWED,
            "this path has no such method",
        );
        openapi::router(self.operations, self.authored)
            .merge(self.others)
            .fallback(async |uri: axum::http::Uri| not_found(uri.path()))
            .method_not_allowed_fallback(async || no_such_method)
            .with_state(context)
    }
}

/// The routes of a scenario whose reports have this Avro schema.
pub(crate) fn of_scenario(report_schema: &'static str) -> Routes<ScenarioApp> {
    Routes {
        operations: scenario_operations(),
        authored: AuthoredType::Report(report_schema),
        others: page::routes()
            .route(batches::PATH, post(objects::states))
            .route(PART_PATH, get(lists::plain_part))
            .route(SILENCES_PATH, get(silences::of_instance))
            .route(INTERNAL_PATH, get(agents::of_instance)),
        fast_path: read_object,
    }
}

/// Answers `GET /v1/objects/{id}` without the router, which would take an eighth of the time. Leaves the request to the
/// router if it has parameters or escaped characters, or if it must be refused.
fn read_object(
    context: &ApiContext<ScenarioApp>,
    request: &Request,
) -> Option<BoxFuture<'static, Response>> {
    let id = request.uri().path().strip_prefix("/v1/objects/")?;
    if request.method() != Method::GET || request.uri().query().is_some() || id.contains(['/', '%'])
    {
        return None;
    }
    check_id(id, context.max_object_id_bytes).ok()?;
    let app = context.app().ok()?;
    let read = ObjectRead {
        is_forwarded: request.headers().contains_key(HOP),
        ..ObjectRead::new(id.to_owned())
    };
    Some(Box::pin(async move {
        objects::state(&app.objects, read).await.into_response()
    }))
}
