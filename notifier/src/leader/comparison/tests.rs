use axum::{Json, Router, http::Uri};
use serde_json::json;

use super::*;
use crate::{
    delivery::mail::tests::{config, state},
    tests::serve,
};

/// Asks a service that lists `agents`, and gives this answer for its second page of alarms and for the object `a/b`.
async fn asked(
    request: ComparisonRequest,
    agents: Value,
    (status, body): (u16, Value),
) -> ComparisonAnswer {
    let router = Router::new().fallback(async move |uri: Uri| {
        let (status, body) = match uri.to_string().as_str() {
            "/v1/agents?expected=true" | "/v1/cluster" => (200, agents),
            "/v1/alarms" => (
                200,
                json!({"objects": [{"object_id": "a", "version": 2}], "next": "a"}),
            ),
            "/v1/alarms?after=a" | "/v1/objects/a%2Fb" => (status, body),
            _ => (500, Value::Null),
        };
        (StatusCode::from_u16(status).unwrap(), Json(body))
    });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let service_url = Some(format!("http://{}", listener.local_addr().unwrap()));
    tokio::spawn(axum::serve(listener, router).into_future());
    let client = ServiceClient::new(
        &Config {
            service_url,
            ..config()
        },
        &Access::open(),
    );
    let answer = ask(&client.unwrap(), request).await;
    answer.unwrap_or_else(|error| answer_of(&error))
}

#[tokio::test]
async fn only_a_whole_and_current_list_counts() {
    use ComparisonAnswer::{Alarms, Failed, Unsupported};
    let listed =
        |(id, version, is_alarm): (&str, _, _)| (id.to_owned(), ListedAlarm { version, is_alarm });
    let both = Alarms([("a", 2, true), ("b", 3, false)].map(listed).into());
    for (agents, status, partial, expected) in [
        (json!({"behind_ms": 10_000}), 200, false, both),
        (json!({"behind_ms": 10_001}), 200, false, Failed),
        (json!({"behind_ms": null}), 200, false, Failed),
        (json!({"behind_ms": 0, "partial": true}), 200, false, Failed),
        (json!({"behind_ms": 0}), 200, true, Failed),
        (json!({"behind_ms": 0}), 503, false, Failed),
        (json!({"behind_ms": 0}), 401, false, Unsupported),
        (
            json!({"behind_ms": 0, "application_id": "other"}),
            200,
            false,
            Failed,
        ),
        (json!({}), 200, false, Unsupported),
    ] {
        let page =
            json!({"objects": [{"object_id": "b", "version": 3, "state": {}}], "partial": partial});
        let answer = asked(ComparisonRequest::Alarms, agents.clone(), (status, page)).await;
        assert_eq!(answer, expected, "{agents} {status} {partial}");
    }
}

#[tokio::test]
async fn an_unavailable_object_is_not_an_unknown_one() {
    let mut state = state();
    state.object_id = "a/b".to_owned();
    let found = |state| ComparisonAnswer::States(vec![("a/b".to_owned(), state)]);
    for (status, expected) in [
        (200, found(Some(state.clone()))),
        (404, found(None)),
        (503, ComparisonAnswer::Failed),
    ] {
        let request = ComparisonRequest::States(vec!["a/b".to_owned()]);
        let answer = asked(request, json!({"behind_ms": 0}), (status, json!(state))).await;
        assert_eq!(answer, expected);
    }
}

#[tokio::test]
async fn another_application_at_the_same_address_is_not_compared() {
    let (running, answers) = tokio::sync::watch::channel(config().application_id);
    let router = Router::new().fallback(async move || {
        Json(json!({"application_id": *answers.borrow(), "behind_ms": 0, "objects": []}))
    });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let service_url = Some(format!("http://{}", listener.local_addr().unwrap()));
    tokio::spawn(axum::serve(listener, router).into_future());
    let config = Config {
        service_url,
        ..config()
    };
    let client = ServiceClient::new(&config, &Access::open());
    let client = client.unwrap();
    assert!(ask(&client, ComparisonRequest::Alarms).await.is_ok());
    running.send_replace("other".to_owned());
    assert!(ask(&client, ComparisonRequest::Alarms).await.is_err());
}

#[tokio::test]
async fn a_login_page_does_not_hold_messages_back() {
    let url = serve(Router::new().fallback(async || "<html>Sign in")).await;
    let config = Config {
        api_url: Some(url),
        ..config()
    };
    let client = ServiceClient::new(&config, &Access::open()).unwrap();
    let error = ask(&client, ComparisonRequest::Alarms).await.unwrap_err();
    assert_eq!(answer_of(&error), ComparisonAnswer::Unsupported);
}
