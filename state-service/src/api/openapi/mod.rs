//! The operations of the API. The router and the OpenAPI document are made from the same list of them.
//!
//! The document takes the parameters and fields from the types that the handler reads and returns, which derive
//! `JsonSchema`. A new query parameter also needs a sentence in [`PARAMETERS`].

use std::sync::Arc;

use axum::{
    Router,
    extract::{Request, State},
    handler::Handler,
    http::Method,
    response::Response,
    routing::{MethodFilter, MethodRouter, on},
};
use common::http::Problem;
use futures_util::future::BoxFuture;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Value, json};

use self::{
    authored::AuthoredType,
    schemas::{SchemaFn, Schemas},
};
use super::{commands::Written, context::ApiContext, extract::WriteOptions, reports::Received};

pub(super) mod authored;
mod schemas;

/// The meaning of each parameter in a path or a query.
const PARAMETERS: &[(&str, &str)] = &[
    ("after", "The value of `next` on the previous page."),
    (
        "agent",
        "The id of the agent. With access control, it must be the login or one of its `agents`.",
    ),
    (
        "at_least",
        "The position of a write, such as `3:1042`. The read waits until that write is applied.",
    ),
    (
        "comment",
        "Begins the list with a comment line, so that it is never empty.",
    ),
    (
        "ends",
        "Like `comment`, and says after each id when its verdict ends.",
    ),
    (
        "exact",
        "Only an object with this very spelling of the id. Implies `If-Match: *`.",
    ),
    ("expected", "Only agents that are expected or muted."),
    (
        "field",
        "Only objects whose state has this field with this value, such as `team:shop`.",
    ),
    ("format", "The format of the answer."),
    ("id", "The id, percent-encoded."),
    ("incident", "Only objects with an open incident."),
    (
        "last_event_id",
        "Continues after this event, like the header `Last-Event-ID`.",
    ),
    ("limit", "The maximum number of items, at most 1,000."),
    (
        "match",
        "Only objects that match this pattern, such as `*.example.com` or `192.0.2.0/24`.",
    ),
    ("object", "The id of an object."),
    (
        "operator",
        "Who sends the request. With access control, the login counts instead.",
    ),
    (
        "pages",
        "Like `requests`, without served or missing static files. Sites with their own number can follow: `100,shop.example.com:1800`.",
    ),
    (
        "partial",
        "Leaves out objects for which no instance answers.",
    ),
    (
        "repeat",
        "How often the tool repeats its alerts, such as `1m`. It applies until the hook has seen a repeat.",
    ),
    (
        "requests",
        "How many requests within a minute make a vote. By default, only very busy clients count.",
    ),
    (
        "search",
        "Only objects that have this text in their name, in any case.",
    ),
    (
        "serving",
        "Also succeed while the instance only stores reports; for load balancers.",
    ),
    (
        "since",
        "The beginning: how long ago (`24h`), a time with its zone, or ms since 1970.",
    ),
    (
        "stale",
        "How old the answer may be while Kafka does not answer, such as `10m`.",
    ),
    ("status", "Only incidents with this status."),
    (
        "threshold",
        "How many events make a vote, from 1 to 100. Sites with their own number can follow: `10,shop.example.com:25`.",
    ),
    ("tool", "The name of a mapping, such as `uptime-kuma`."),
    ("until", "The end, written like `since`."),
    ("verdict", "Only these verdicts, separated by commas."),
    (
        "wait",
        "How long to wait until the write is applied, such as `5s`; at most `60s`.",
    ),
];

/// A handler whose type is erased, so that axum's generic code is compiled once for all routes.
type BoxedHandler<A> =
    Arc<dyn Fn(Request, ApiContext<A>) -> BoxFuture<'static, Response> + Send + Sync>;

/// A method of a path, with its handler and its description.
pub(crate) struct Operation<A> {
    handler: MethodRouter<ApiContext<A>>,
    doc: OperationDoc,
}

/// What the document says about an operation.
#[derive(Clone)]
pub(super) struct OperationDoc {
    method: Method,
    path: &'static str,
    summary: &'static str,
    query: Option<SchemaFn>,
    /// Fields of `query` that this operation refuses.
    refused: &'static [&'static str],
    body: Option<SchemaFn>,
    /// The type of a response in JSON.
    answer: Option<SchemaFn>,
    /// The media types of the answer.
    formats: &'static [&'static str],
    /// Does the operation answer 202 unless it waits?
    is_write: bool,
    has_if_match: bool,
    /// Can an error have the list `refused` instead of problem details?
    lists_refused: bool,
}

impl<A: Send + Sync + 'static> Operation<A> {
    /// An operation without a query or a body. It needs [`Self::answers`] if it responds with JSON.
    pub(crate) fn new<T: 'static>(
        method: Method,
        path: &'static str,
        handler: impl Handler<T, ApiContext<A>>,
        summary: &'static str,
    ) -> Self {
        let boxed: BoxedHandler<A> =
            Arc::new(move |request, context| Box::pin(handler.clone().call(request, context)));
        Self::with_boxed(method, path, boxed, summary)
    }

    fn with_boxed(
        method: Method,
        path: &'static str,
        handler: BoxedHandler<A>,
        summary: &'static str,
    ) -> Self {
        let handler = move |State(context), request: Request| handler(request, context);
        let filter = MethodFilter::try_from(method.clone()).expect("a method of HTTP itself");
        let doc = OperationDoc {
            method,
            path,
            summary,
            query: None,
            refused: &[],
            body: None,
            answer: None,
            formats: &[JSON],
            is_write: false,
            has_if_match: false,
            lists_refused: false,
        };
        Self {
            handler: on(filter, handler),
            doc,
        }
    }

    /// The query has the fields of `T`.
    pub(crate) fn query<T: JsonSchema>(mut self) -> Self {
        self.doc.query = Some(T::json_schema);
        self
    }

    /// The handler refuses these fields of the query.
    pub(crate) fn without(mut self, refused: &'static [&'static str]) -> Self {
        self.doc.refused = refused;
        self
    }

    /// The body is a `T`.
    pub(crate) fn body<T: JsonSchema>(mut self) -> Self {
        self.doc.body = Some(SchemaGenerator::subschema_for::<T>);
        self
    }

    /// The answer is a `T`.
    pub(crate) fn answers<T: JsonSchema>(mut self) -> Self {
        self.doc.answer = Some(SchemaGenerator::subschema_for::<T>);
        self
    }

    /// The answer has one of these media types, instead of JSON alone.
    pub(crate) fn formats(mut self, formats: &'static [&'static str]) -> Self {
        self.doc.formats = formats;
        self
    }

    /// The operation writes one record, and answers with its position.
    pub(crate) fn writes(mut self) -> Self {
        self.doc.is_write = true;
        self.query::<WriteOptions>().answers::<Written>()
    }

    /// The operation writes reports, and answers 202 with those that it has refused.
    pub(crate) fn receives(mut self) -> Self {
        self.doc.is_write = true;
        self.lists_refused()
    }

    /// The answer says which reports were refused, also if its status is an error.
    pub(crate) fn lists_refused(mut self) -> Self {
        self.doc.lists_refused = true;
        self.answers::<Received>()
    }

    /// The operation writes a command, and obeys `If-Match`.
    pub(crate) fn commands(mut self) -> Self {
        assert_ne!(self.doc.method, Method::POST, "agents may send a POST");
        self.doc.has_if_match = true;
        self.writes()
    }
}

const JSON: &str = "application/json";
const PROBLEM_JSON: &str = "application/problem+json";

/// Routes the operations, and serves their document.
pub(super) fn router<A: Send + Sync + 'static>(
    operations: Vec<Operation<A>>,
    authored: AuthoredType,
) -> Router<ApiContext<A>> {
    let docs = Vec::from_iter(operations.iter().map(|one| one.doc.clone()));
    let serve = async move || axum::Json(document(&docs, authored));
    let router = Router::new().route("/v1/openapi.json", axum::routing::get(serve));
    operations.into_iter().fold(router, |router, one| {
        router.route(one.doc.path, one.handler)
    })
}

fn document(operations: &[OperationDoc], authored: AuthoredType) -> Value {
    let mut schemas = Schemas::new();
    let mut paths = json!({});
    for doc in operations {
        paths[doc.path][doc.method.as_str().to_lowercase()] = doc.describe(&mut schemas);
    }
    let problem = schemas.response(SchemaGenerator::subschema_for::<Problem>);
    let (authored_name, authored_schema) = authored.component(&mut schemas);
    let mut components = schemas.into_components();
    components.insert(authored_name, authored_schema);
    components.sort_keys();
    json!({
        "openapi": "3.1.0",
        "info": {"title": "shared-state", "version": common::RELEASE},
        // The login is needed only with an access file.
        "security": [{}, {"password": []}, {"token": []}],
        "paths": paths,
        "components": {
            "schemas": components,
            "responses": {"Problem": {
                "description": "An error. After status 503, try again as `Retry-After` says.",
                "content": {PROBLEM_JSON: {"schema": problem}},
            }},
            "securitySchemes": {
                "password": {"type": "http", "scheme": "basic"},
                "token": {"type": "http", "scheme": "bearer"},
            },
        },
    })
}

impl OperationDoc {
    fn describe(&self, schemas: &mut Schemas) -> Value {
        let parameters = [self.parameters(), self.headers()].concat();
        let mut operation =
            json!({"operationId": self.id(), "summary": self.summary, "parameters": parameters});
        if let Some(body) = self.body {
            operation["requestBody"] =
                json!({"required": true, "content": {JSON: {"schema": schemas.request(body)}}});
        }
        operation["responses"] = self.responses(schemas);
        operation
    }

    /// The name of the operation in generated clients, such as `get_objects_id`.
    fn id(&self) -> String {
        let path = self.path.trim_start_matches("/v1");
        let words = path.split(|c: char| !c.is_alphanumeric());
        let words = Vec::from_iter(words.filter(|word| !word.is_empty()));
        format!(
            "{}_{}",
            self.method.as_str().to_lowercase(),
            words.join("_")
        )
    }

    fn has_etag(&self) -> bool {
        self.method == Method::GET && self.formats.contains(&JSON)
    }

    fn responses(&self, schemas: &mut Schemas) -> Value {
        let answer = self.answer.map(|answer| schemas.response(answer));
        let content = Value::from_iter(self.formats.iter().map(|format| match *format {
            JSON => (*format, json!({"schema": answer})),
            _ => (*format, json!({"schema": {"type": "string"}})),
        }));
        let problem = json!({"$ref": "#/components/responses/Problem"});
        let mut responses =
            json!({"200": {"description": "The request has succeeded.", "content": content}});
        if self.has_etag() {
            responses["200"]["headers"] = json!({"ETag": {"schema": {"type": "string"}}});
            responses["304"] = json!({"description": "The answer is still the same."});
        }
        if self.is_write {
            let text = "Kafka has stored the record. It may not be applied yet.";
            responses["202"] = json!({"description": text, "content": content});
        }
        if self.has_if_match {
            responses["412"] = problem.clone();
        }
        if self.lists_refused {
            // Generated clients choose a parser by the status alone, so both media types name both forms.
            let either =
                json!({"schema": {"anyOf": [answer, {"$ref": "#/components/schemas/Problem"}]}});
            let content = json!({JSON: either, PROBLEM_JSON: either});
            let text = "An error. If it is about single reports, the list `refused` has them.";
            for status in ["403", "413", "422", "503"] {
                responses[status] = json!({"description": text, "content": content});
            }
        }
        responses["default"] = problem;
        responses
    }

    fn headers(&self) -> Vec<Value> {
        let (name, text) = if self.has_etag() {
            ("If-None-Match", "The `ETag` of an earlier answer.")
        } else if self.has_if_match {
            (
                "If-Match",
                "The `ETag` or the version that the state must still have.",
            )
        } else {
            return Vec::new();
        };
        vec![
            json!({"name": name, "in": "header", "description": text, "schema": {"type": "string"}}),
        ]
    }

    /// The parameters of the path and of the query.
    fn parameters(&self) -> Vec<Value> {
        let parameter = |name: &str, place: &str, required: bool, schema: &Value| {
            let text = PARAMETERS
                .iter()
                .find(|(known, _)| *known == name)
                .map(|(_, text)| text);
            json!({"name": name, "in": place, "required": required, "description": text, "schema": schema})
        };
        let in_path = self
            .path
            .split('/')
            .filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
        let mut all = Vec::from_iter(
            in_path.map(|name| parameter(name, "path", true, &json!({"type": "string"}))),
        );
        let query = self.query.map(schemas::of_query).unwrap_or_default();
        for (name, schema) in query["properties"].as_object().into_iter().flatten() {
            let required = query["required"]
                .as_array()
                .is_some_and(|all| all.iter().any(|one| one == name));
            if !self.refused.contains(&name.as_str()) {
                all.push(parameter(name, "query", required, schema));
            }
        }
        all
    }
}

#[cfg(test)]
mod tests;
