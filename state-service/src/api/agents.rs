//! Handlers that list and mute agents, and the record of who has sent a refused report.

use axum::{
    Json,
    extract::FromRequestParts,
    http::{Method, StatusCode, Uri, request::Parts},
    response::Response,
};
use common::{
    http::{
        Problem,
        access::{Caller, Peer},
    },
    process::time::now_ms,
    schema::{MuteAgent, UnmuteAgent, urls::without_secrets},
};
use mappings::login::Login;
use schemars::JsonSchema;
use serde::Deserialize;

use super::{
    body::JsonBody,
    commands::{NoteBody, WrittenToAll},
    context::ApiContext,
    error::{ApiResult, no_such_route},
    extract::{App, Params, PathParam, WriteRequest},
};
use crate::{
    cluster::gather::GatherScope,
    health::{
        list::{AgentList, InstanceAgents},
        senders::Sender,
    },
    objects::commands::{CommandArguments, expiry},
};

/// How long a mute lasts unless the operator says otherwise, in ms. A forgotten mute would hide alarms forever.
const DEFAULT_MUTE_MS: i64 = 24 * 3_600_000;

/// Query parameters of a request for the agents.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AgentOptions {
    /// Return only the agents that are expected or muted.
    #[serde(default)]
    expected: bool,
}

/// GET /v1/agents: what is known about each agent.
pub(super) async fn list(
    app: App,
    Params(options): Params<AgentOptions>,
) -> ApiResult<Json<AgentList>> {
    Ok(Json(app.agents.list(options.expected).await?))
}

/// Answers another instance with what this one knows.
pub(super) async fn of_instance(
    app: App,
    scope: GatherScope,
    Params(options): Params<AgentOptions>,
) -> ApiResult<Json<InstanceAgents>> {
    if scope == GatherScope::Cluster {
        return Err(no_such_route());
    }
    Ok(Json(app.agents.of_instance(options.expected).await?))
}

/// PUT /v1/agents/{id}/mute
pub(super) async fn mute(
    app: App,
    PathParam(agent_id): PathParam,
    request: WriteRequest,
    JsonBody(body): JsonBody<NoteBody>,
) -> ApiResult<WrittenToAll> {
    let given = CommandArguments::from(body);
    let issued_at_ms = now_ms();
    let command = MuteAgent {
        key: String::new(),
        agent_id: agent_id.clone(),
        operator: request.operator(given.operator),
        note: given.note,
        expires_at_ms: expiry(given.expires_in, issued_at_ms)?
            .or(Some(issued_at_ms + DEFAULT_MUTE_MS)),
        issued_at_ms,
    };
    let written = app
        .agents
        .execute(&agent_id, request.deadline, |key| MuteAgent {
            key,
            ..command.clone()
        });
    let (applied, known) = tokio::join!(written, app.agents.list(false));
    let is_unknown = known.is_ok_and(|known| known.lacks(&agent_id));
    Ok(WrittenToAll {
        applied: applied?,
        warning: is_unknown.then(|| format!("no agent {agent_id:?} is known: check the spelling")),
    })
}

/// DELETE /v1/agents/{id}/mute
pub(super) async fn unmute(
    app: App,
    PathParam(agent_id): PathParam,
    request: WriteRequest,
) -> ApiResult<WrittenToAll> {
    let issued_at_ms = now_ms();
    Ok(WrittenToAll {
        applied: app
            .agents
            .execute(&agent_id, request.deadline, |key| UnmuteAgent {
                key,
                agent_id: agent_id.clone(),
                operator: request.operator(None),
                issued_at_ms,
            })
            .await?,
        warning: None,
    })
}

/// Is this a request with reports, or a monitor's attempt at one?
pub(super) fn is_from_agent(method: &Method, uri: &Uri) -> bool {
    let path = uri.path();
    method == Method::POST && !path.starts_with("/v1/internal/") || path.starts_with("/v1/hooks")
}

/// The sender of a request. Its extensions have a [`Caller`] unless the login was refused.
pub(super) fn sender<A>(context: &ApiContext<A>, request: &axum::extract::Request) -> Sender {
    let access = &context.access;
    let uri = request.uri();
    let extensions = request.extensions();
    // The proxy appends to what its client has sent.
    let forwarded = context.address_header.as_ref().and_then(|name| {
        let list = request.headers().get_all(name).iter().next_back()?;
        list.to_str().ok()?.rsplit(',').next()?.trim().parse().ok()
    });
    let caller = extensions.get::<Caller>();
    let login = caller
        .and_then(|caller| caller.name.clone())
        .map(|name| Login {
            agents: access.agents_of(&name),
            name,
        });
    let mut query = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
    let named = query.find_map(|(name, value)| (name == "agent").then(|| value.into_owned()));
    Sender {
        agent: named
            .filter(|agent| {
                caller.is_some()
                    && !agent.trim().is_empty()
                    && login.iter().all(|one| one.may_report_as(agent))
            })
            .or_else(|| Some(login.as_ref()?.name.clone())),
        address: forwarded.or(extensions.get::<Peer>().map(|peer| peer.0)),
        login,
        ..Sender::default()
    }
}

impl<C: Sync> FromRequestParts<C> for Sender {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &C) -> ApiResult<Self> {
        Ok(parts.extensions.remove().unwrap_or_default())
    }
}

/// Notes an answer to an agent, if it refuses the request or a report in it. The query is left out, because it can have a
/// secret.
pub(super) fn note_refusal<A>(
    context: &ApiContext<A>,
    sender: &Sender,
    uri: &Uri,
    answer: &Response,
) {
    if let Some(problem) = answer.extensions().get::<Problem>() {
        // The id of an object can have a query, too.
        let path = uri
            .path()
            .split("%3F")
            .flat_map(|part| part.split("%3f"))
            .next()
            .unwrap_or_default();
        let reason = format!(
            "{}: {}",
            &path[..path.floor_char_boundary(100)],
            without_secrets(problem.detail())
        );
        context
            .senders
            .refused(sender, problem.status().as_u16(), &reason, now_ms());
        // The notifier tells by itself that a service was not running.
        if answer.status() == StatusCode::SERVICE_UNAVAILABLE && context.app().is_ok() {
            context.senders.unstored(&reason, now_ms());
        }
    }
}
