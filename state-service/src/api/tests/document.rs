//! Calls each operation of the OpenAPI document, and validates the response against it.

use std::collections::BTreeSet;

use common::http::notices::{MatchingRoutes, NoticeBacklog, RouteAdvice, UnroutedAlarms};

use super::{agents::until, *};
use common::process::time::now_ms;

const SHOP: &str = "xn--mnchen-3ya.example";

/// Sends requests, and notes the operations that have not succeeded yet.
struct CheckedClient {
    app: TestApp,
    document: Value,
    uncalled: BTreeSet<String>,
}

impl CheckedClient {
    async fn new(app: TestApp) -> Self {
        let document = app.get("/v1/openapi.json").await;
        let mut uncalled = BTreeSet::new();
        for (path, operations) in document["paths"].as_object().unwrap() {
            let methods = operations.as_object().unwrap().keys();
            uncalled.extend(methods.map(|method| format!("{} {path}", method.to_uppercase())));
        }
        Self {
            app,
            document,
            uncalled,
        }
    }

    /// `line` has the method, the path as the document writes it, and the query. `id` fills the path's parameter.
    async fn call(&mut self, line: &str, id: &str, body: Value, status: u16) {
        let operation = line.split('?').next().unwrap();
        let (method, path) = operation.split_once(' ').unwrap();
        let mut request = self
            .app
            .request(OTHER, &line.replace("{id}", id).replace("{tool}", id));
        if !body.is_null() {
            request = request.json(&body);
        }
        let response = request.send().await.unwrap();
        assert_eq!(
            response.status(),
            status,
            "{line}: {:?}",
            response.text().await
        );

        let responses = &self.document["paths"][path][method.to_lowercase()]["responses"];
        let described = responses
            .get(status.to_string())
            .unwrap_or(&responses["default"]);
        let format = response.headers()["content-type"].to_str().unwrap();
        let format = format.split(';').next().unwrap();
        let schema = &self.resolve(described)["content"][format]["schema"];
        assert!(
            schema.is_object(),
            "{line}: no schema for {status} in {format}"
        );
        if format.ends_with("json") {
            let value = response.json().await.unwrap();
            assert_eq!(self.validate(schema, &value), Ok(()), "{line}: {value:#}");
        }
        if status < 300 {
            self.uncalled.remove(operation);
        }
    }

    fn resolve<'d>(&'d self, item: &'d Value) -> &'d Value {
        match item["$ref"].as_str() {
            Some(reference) => self.document.pointer(&reference[1..]).expect(reference),
            None => item,
        }
    }

    /// Knows the keywords of JSON Schema that the document uses. Unlike JSON Schema, it rejects undocumented fields.
    fn validate(&self, schema: &Value, value: &Value) -> Result<(), String> {
        let schema = self.resolve(schema);
        if let Some(choices) = schema["anyOf"].as_array().or(schema["oneOf"].as_array()) {
            let results = Vec::from_iter(choices.iter().map(|one| self.validate(one, value)));
            let fits = results.iter().any(Result::is_ok);
            return fits.then_some(()).ok_or_else(|| format!("{results:?}"));
        }
        if schema.get("type").is_none() {
            return Ok(());
        }
        if !has_type(&schema["type"], value)
            || schema["enum"]
                .as_array()
                .is_some_and(|all| !all.contains(value))
            || schema.get("const").is_some_and(|only| only != value)
        {
            return Err(format!("{value} does not fit {schema}"));
        }
        match value {
            Value::Array(items) => items
                .iter()
                .try_for_each(|item| self.validate(&schema["items"], item)),
            Value::Object(fields) => self.validate_fields(schema, fields),
            _ => Ok(()),
        }
    }

    fn validate_fields(
        &self,
        schema: &Value,
        fields: &serde_json::Map<String, Value>,
    ) -> Result<(), String> {
        for name in schema["required"].as_array().into_iter().flatten() {
            if !fields.contains_key(name.as_str().unwrap()) {
                return Err(format!("{name} is required, but missing"));
            }
        }
        for (name, value) in fields {
            let others = schema.get("additionalProperties");
            let field = schema["properties"].get(name).or(others);
            let field = field.ok_or_else(|| format!("{name} is not documented"))?;
            self.validate(field, value)
                .map_err(|why| format!("{name}: {why}"))?;
        }
        Ok(())
    }
}

fn has_type(kind: &Value, value: &Value) -> bool {
    if let Some(kinds) = kind.as_array() {
        return kinds.iter().any(|kind| has_type(kind, value));
    }
    match value {
        Value::Null => kind == "null",
        Value::Bool(_) => kind == "boolean",
        Value::Number(number) => kind == "number" || kind == "integer" && !number.is_f64(),
        Value::String(_) => kind == "string",
        Value::Array(_) => kind == "array",
        Value::Object(_) => kind == "object",
    }
}

/// Serves the notifier's two routes, and returns the URL.
async fn notifier() -> String {
    let backlog = json!(NoticeBacklog {
        is_active: true,
        unrouted: Some(UnroutedAlarms {
            count: 1,
            objects: vec![SHOP.to_owned()]
        }),
        ..NoticeBacklog::default()
    });
    let routes = vec![RouteAdvice {
        name: "shops".to_owned(),
        runbook: None,
        contact: None,
    }];
    let routes = json!(MatchingRoutes { routes });
    let router = axum::Router::new()
        .route("/v1/notices", get(axum::Json(backlog)))
        .route("/v1/notices/routes", get(axum::Json(routes)));
    let listener = app::listen().await;
    let url = app::url(&listener);
    tokio::spawn(async move { axum::serve(listener, router).await });
    url
}

/// Leaves an open alarm with a check, an incident that is over, an override, silences, a withdrawal and a mute.
#[rustfmt::skip]
async fn write(client: &mut CheckedClient) {
    let note = json!({"operator": "ann", "note": "on it", "expires_in": "1h"});
    let event = json!({"agent_id": "ids", "verdict": "UNDER_ATTACK", "check_id": "scans", "events_needed": 1, "valid_until_ms": now_ms() + 60_000});
    let batch = json!([{"object_id": "blog.example", "agent_id": "waf-3", "verdict": "CLEAR"}, {}]);
    let bulk = json!({"objects": [SHOP, "unknown.example"], "action": "ACKNOWLEDGE", "take_over": true});
    client.app.vote(SHOP, "UNDER_ATTACK").await;
    client.app.vote("gone.example", "UNDER_ATTACK").await;
    for (line, id, body, status) in [
        ("DELETE /v1/objects/{id}?wait=30s", "gone.example", NO_BODY, 200),
        ("POST /v1/objects/{id}/reports", SHOP, event, 202),
        ("POST /v1/reports", "", batch, 202),
        ("POST /v1/reports", "", json!([{}]), 422),
        ("POST /v1/hooks/{tool}", "alertmanager", json!({"alerts": []}), 202),
        ("POST /v1/hooks/{tool}", "unknown", json!({}), 404),
        ("POST /api/v2/alerts", "", json!([]), 200),
        ("PUT /v1/objects/{id}", "set.example", json!({"verdict": "CLEAR"}), 202),
        ("PUT /v1/objects/{id}/acknowledgement?wait=30s", SHOP, note.clone(), 200),
        ("PATCH /v1/objects", "", bulk, 200),
        ("PUT /v1/objects/{id}/silence", SHOP, note.clone(), 202),
        ("PUT /v1/objects/{id}/withdrawal", SHOP, json!({"agent": "waf-2"}), 202),
        ("PUT /v1/silences/{id}", "work", json!({"objects": ["*"], "expires_in": "1h"}), 202),
        ("PUT /v1/agents/{id}/mute?wait=30s", "waf-3", note, 200),
    ] {
        client.call(line, id, body, status).await;
    }
}

async fn read(client: &mut CheckedClient) {
    let list = || client.app.request(OTHER, "GET /v1/incidents");
    let incidents = until(list, |page| page["incidents"][1].is_object()).await;
    for id in column(&incidents["incidents"], "id").as_array().unwrap() {
        for line in [
            "GET /v1/incidents/{id}",
            "GET /v1/incidents/{id}?format=markdown",
        ] {
            client.call(line, id.as_str().unwrap(), NO_BODY, 200).await;
        }
    }
    client
        .call("GET /v1/notices/routes?object={id}", SHOP, NO_BODY, 200)
        .await;
    for line in client.uncalled.clone() {
        if line.starts_with("GET") {
            client.call(&line, SHOP, NO_BODY, 200).await;
        }
    }
}

async fn undo(client: &mut CheckedClient) {
    for line in client.uncalled.clone() {
        if line.starts_with("DELETE") {
            client.call(&line, SHOP, NO_BODY, 202).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_operation_responds_as_the_document_says() {
    let app = TestApp::start(&["--notifier-url", &notifier().await]).await;
    let mut client = CheckedClient::new(app).await;
    write(&mut client).await;
    read(&mut client).await;
    undo(&mut client).await;
    assert!(
        client.uncalled.is_empty(),
        "call these, too: {:?}",
        client.uncalled
    );
}
