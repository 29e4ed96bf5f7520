//! Tests the whole API over HTTP, in this process and without Kafka. [`app`] explains the set-up.

use axum::routing::get;
use engine::scenario::Scenario as _;
use serde_json::{Value, json};
use site_attack::SiteAttackScenario;

use super::routes;

mod agents;
mod app;
mod commands;
mod document;
mod limits;
mod list;
mod reads;
mod reports;
mod roles;
mod silences;
mod watch;

pub(crate) use app::starting;
use app::{Answer, OTHER, OWNER, TestApp, send};

const NO_BODY: Value = Value::Null;

impl Answer {
    /// Checks that this is a problem with this status, and that its detail has this text.
    #[track_caller]
    fn assert_problem(&self, status: u16, text: &str) {
        let detail = self.body["detail"].as_str().unwrap_or_default();
        assert!(
            self.status == status && detail.contains(text),
            "expected {status} with {text:?}: {self:?}"
        );
        assert_eq!(self.headers["content-type"], "application/problem+json");
        assert_eq!(self.headers.contains_key("retry-after"), status == 503);
    }
}

/// The value of the field `name` in each item of a list.
fn column(list: &Value, name: &str) -> Value {
    list.as_array()
        .unwrap()
        .iter()
        .map(|item| item[name].clone())
        .collect()
}

#[tokio::test]
async fn a_starting_service_shows_the_page_and_says_what_it_waits_for() {
    let url = starting(routes::of_scenario(SiteAttackScenario::report_schema())).await;
    let client = reqwest::Client::new();
    for path in ["/", "/livez", "/metrics"] {
        assert_eq!(send(client.get(format!("{url}{path}"))).await.status, 200);
    }
    for path in [
        "/readyz",
        "/readyz?serving=true",
        "/readyz?nocache=1",
        "/v1/objects",
        "/v1/objects/a",
        "/v1/watch",
    ] {
        send(client.get(format!("{url}{path}")))
            .await
            .assert_problem(503, "waiting for Kafka");
    }
}

#[tokio::test]
async fn a_panic_in_a_handler_is_answered_with_500() {
    let mut routes = routes::of_scenario(SiteAttackScenario::report_schema());
    let broken = async || -> String { panic!("this handler is broken") };
    routes.others = routes.others.route("/broken", get(broken));
    let url = starting(routes).await;
    let answer = send(reqwest::Client::new().get(format!("{url}/broken"))).await;
    answer.assert_problem(500, "its log says why");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_request_is_refused_with_its_cause() {
    let app = TestApp::start(&[]).await;
    let long_id = format!("GET /v1/objects/{}", "a".repeat(513));
    #[rustfmt::skip]
    let cases = [
        ("GET /v1/nothing", NO_BODY, 404, "nothing under this path"),
        ("POST /v1/summary", NO_BODY, 405, "no such method"),
        ("GET /v1/internal/agents", NO_BODY, 404, "nothing under this path"),
        ("PUT /v1/agents/a/mute", json!({"expires_in": "soon"}), 400, "write it as 15m"),
        ("PUT /v1/objects/a/withdrawal?wait=30s", json!({"agent": "x"}), 422, "is not known"),
        ("POST /v1/internal/states", json!(["a"]), 404, "nothing under this path"),
        (&long_id, NO_BODY, 400, "512"),
        ("GET /v1/objects/a?colour=red", NO_BODY, 400, "unknown field `colour`"),
        ("GET /v1/objects/a?wait=61s", NO_BODY, 400, "at most 60s"),
        ("GET /v1/objects/a?stale=long", NO_BODY, 400, "write it as 5s"),
        ("GET /v1/objects/a?at_least=7", NO_BODY, 400, "such as 3:1042"),
        ("GET /v1/objects/a?at_least=3:7", NO_BODY, 400, "not a position of"),
        ("GET /v1/objects/a?at_least=0:7&wait=1ms", NO_BODY, 504, "has not been applied"),
        ("GET /v1/objects?verdict=BAD", NO_BODY, 400, "choose one of"),
        ("GET /v1/alarms?verdict=CLEAR", NO_BODY, 400, "only /v1/objects"),
        ("GET /v1/incidents?since=1h&until=2h", NO_BODY, 400, "until is before since"),
        ("GET /v1/incidents?after=x", NO_BODY, 400, "value of `next`"),
        ("GET /v1/incidents/x", NO_BODY, 404, "has no incident"),
        ("GET /v1/notices", NO_BODY, 404, "--notifier-url"),
        ("GET /v1/notices/routes", NO_BODY, 400, "name the object"),
        ("PUT /v1/objects/a", NO_BODY, 415, "Content-Type"),
        ("PUT /v1/objects/a", json!(["CLEAR"]), 422, "must be an object"),
        ("PUT /v1/objects/a", json!({"verdict": "CLEAR", "until": 1}), 422, "unknown field `until`"),
    ];
    for (line, body, status, text) in cases {
        app.call(line, body).await.assert_problem(status, text);
    }
}
