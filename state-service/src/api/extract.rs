//! Extractors: they parse the head of a request into the values that handlers take. [`body`](super::body) parses bodies.

use std::{
    ops::Deref,
    sync::Arc,
    time::{Duration, Instant},
};

use axum::{
    extract::{FromRequestParts, Path, Query},
    http::request::Parts,
};
use common::http::{Problem, access::Caller};
use schemars::JsonSchema;
use serde::{Deserialize, de::DeserializeOwned};

use super::{
    context::{ApiContext, ScenarioApp},
    error::ApiResult,
};
use crate::{
    cluster::{
        OWNER_TIMEOUT,
        client::{HOP, PARTITIONS},
        gather::GatherScope,
        read::ObjectRead,
    },
    objects::read::check_id,
};

/// Maximum value of the query parameter `wait`.
const MAX_WAIT: Duration = Duration::from_secs(60);

/// The running service. While it is starting, the request is refused with what the service waits for.
pub(super) struct Running<A>(pub(super) Arc<A>);

/// The running scenario.
pub(super) type App = Running<ScenarioApp>;

impl<A> Deref for Running<A> {
    type Target = A;

    fn deref(&self) -> &A {
        &self.0
    }
}

impl<A: Send + Sync> FromRequestParts<ApiContext<A>> for Running<A> {
    type Rejection = Problem;

    async fn from_request_parts(_: &mut Parts, context: &ApiContext<A>) -> ApiResult<Self> {
        context.app().map(Self)
    }
}

/// The query parameters.
pub(super) struct Params<T>(pub(super) T);

impl<C: Sync, T: DeserializeOwned> FromRequestParts<C> for Params<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &C) -> ApiResult<Self> {
        let query = Query::try_from_uri(&parts.uri);
        let Query(params) = query.map_err(|e| Problem::bad_request(e.body_text()))?;
        Ok(Self(params))
    }
}

/// The parameter in the path.
pub(super) struct PathParam(pub(super) String);

impl<C: Send + Sync> FromRequestParts<C> for PathParam {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, context: &C) -> ApiResult<Self> {
        let path = Path::from_request_parts(parts, context).await;
        let Path(value) = path.map_err(|e| Problem::bad_request(e.body_text()))?;
        Ok(Self(value))
    }
}

/// The object id in the path, as the client has spelt it.
pub(super) struct ObjectId(pub(super) String);

impl<A: Send + Sync> FromRequestParts<ApiContext<A>> for ObjectId {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, context: &ApiContext<A>) -> ApiResult<Self> {
        let PathParam(id) = PathParam::from_request_parts(parts, context).await?;
        check_id(&id, context.max_object_id_bytes)?;
        Ok(Self(id))
    }
}

impl<C: Sync> FromRequestParts<C> for GatherScope {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &C) -> ApiResult<Self> {
        if !parts.headers.contains_key(HOP) {
            return Ok(Self::Cluster);
        }
        let partitions = parts.headers.get(PARTITIONS).map(|listed| {
            let listed = listed.to_str().unwrap_or_default();
            let partitions: Result<_, _> = listed.split(',').map(str::parse).collect();
            partitions.map_err(|_| {
                Problem::bad_request(format!("{PARTITIONS}: {listed:?} are no partitions"))
            })
        });
        Ok(Self::Forwarded {
            partitions: partitions.transpose()?,
        })
    }
}

/// Query parameters of a request that reads one object.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ReadOptions {
    /// Position of a command, such as `3:1042`. The read waits until the command has been applied.
    at_least: Option<String>,
    /// How long the read may wait for the command or for an owner of the object, such as `5s`.
    wait: Option<String>,
    /// How far the result may lag behind the current state, such as `1m`, while Kafka does not confirm that the
    /// instance still owns the object.
    stale: Option<String>,
}

impl<A: Send + Sync> FromRequestParts<ApiContext<A>> for ObjectRead {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, context: &ApiContext<A>) -> ApiResult<Self> {
        let ObjectId(id) = ObjectId::from_request_parts(parts, context).await?;
        let Params::<ReadOptions>(options) = Params::from_request_parts(parts, context).await?;
        let at_least = options.at_least.map(|text| text.parse());
        // The path is /v1/objects/{id}, and may have one more segment.
        let resource = parts.uri.path().split('/').nth(4);
        Ok(Self {
            id,
            is_forwarded: parts.headers.contains_key(HOP),
            at_least: at_least.transpose().map_err(Problem::bad_request)?,
            resource: resource.map(|name| format!("/{name}")).unwrap_or_default(),
            deadline: Instant::now() + wait(options.wait)?.unwrap_or(OWNER_TIMEOUT),
            stale: stale(options.stale)?,
        })
    }
}

/// Query parameters of a request that changes an object.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct WriteOptions {
    /// How long to wait until the command is applied, such as `5s`. Without this parameter, the answer is sent at once.
    wait: Option<String>,
    /// Name of the operator, for requests without a body.
    operator: Option<String>,
}

/// Query parameters of a request that deletes an object: those of [`WriteOptions`], and one more.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct DeleteOptions {
    wait: Option<String>,
    operator: Option<String>,
    /// Must the object be stored under this very spelling of its id?
    #[serde(default)]
    exact: bool,
}

/// A request that deletes an object.
pub(super) struct DeleteRequest {
    pub(super) write: WriteRequest,
    pub(super) is_exact: bool,
}

impl<C: Sync> FromRequestParts<C> for DeleteRequest {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, context: &C) -> ApiResult<Self> {
        let Params::<DeleteOptions>(options) = Params::from_request_parts(parts, context).await?;
        let write_options = WriteOptions {
            wait: options.wait,
            operator: options.operator,
        };
        Ok(Self {
            write: WriteRequest::new(parts, write_options)?,
            is_exact: options.exact,
        })
    }
}

/// What all requests have in common that write a record.
pub(super) struct WriteRequest {
    /// The name under which the client has logged in.
    login: Option<String>,
    /// Until when the client waits for the record to be applied.
    pub(super) deadline: Option<Instant>,
    operator_in_query: Option<String>,
}

impl WriteRequest {
    fn new(parts: &Parts, options: WriteOptions) -> ApiResult<Self> {
        Ok(Self {
            login: parts
                .extensions
                .get()
                .and_then(|caller: &Caller| caller.name.clone()),
            deadline: wait(options.wait)?.map(|wait| Instant::now() + wait),
            operator_in_query: options.operator,
        })
    }

    /// The operator who sends the request: the login, or else the name in the body, or else the name in the query.
    pub(super) fn operator(&self, in_body: Option<String>) -> Option<String> {
        let mut given = [in_body, self.operator_in_query.clone()]
            .into_iter()
            .flatten();
        self.login
            .clone()
            .or_else(|| given.find(|name| !name.trim().is_empty()))
    }
}

impl<C: Sync> FromRequestParts<C> for WriteRequest {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, context: &C) -> ApiResult<Self> {
        let Params::<WriteOptions>(options) = Params::from_request_parts(parts, context).await?;
        Self::new(parts, options)
    }
}

/// Parses the query parameter `stale`.
pub(super) fn stale(text: Option<String>) -> ApiResult<Duration> {
    Ok(duration("stale", text)?.unwrap_or_default())
}

fn wait(text: Option<String>) -> ApiResult<Option<Duration>> {
    match duration("wait", text)? {
        Some(wait) if wait > MAX_WAIT => Err(Problem::bad_request("wait: at most 60s")),
        wait => Ok(wait),
    }
}

/// Parses a duration such as `5s` in the query parameter `name`.
fn duration(name: &str, text: Option<String>) -> ApiResult<Option<Duration>> {
    let Some(text) = text else {
        return Ok(None);
    };
    match common::process::time::parse_duration(&text) {
        Ok(duration) => Ok(Some(duration)),
        Err(e) => Err(Problem::bad_request(format!(
            "{name}={text}: {e}; write it as 5s or 500ms"
        ))),
    }
}
