use axum::{
    Json, Router,
    http::{StatusCode, header::LOCATION},
    routing::get,
};
use serde_json::json;

use super::*;
use crate::{
    delivery::mail::tests::config, policy::outage::tests::outage, routing::routes::Routes,
    tests::serve,
};

fn prober(service_url: Option<String>, api_url: &str) -> ApplicationProber {
    let config = Config {
        service_url,
        api_url: Some(api_url.to_owned()),
        ..config()
    };
    ApplicationProber::new(
        &config,
        &Health::default(),
        &Access::open(),
        &tokio::sync::watch::channel(Routes::default()).1,
        Duration::from_secs(30),
    )
}

/// A proxy that responds with the current status, a redirect to another host, and a page. With status 0, it passes requests
/// on to a working service.
async fn proxy(status: u16) -> (String, tokio::sync::watch::Sender<u16>) {
    let (switch, status) = tokio::sync::watch::channel(status);
    let respond = async move || {
        let login = [(LOCATION, "http://localhost:0/login")];
        match StatusCode::from_u16(*status.borrow()) {
            Ok(status) => (status, login, "<html>Sign in"),
            Err(_) => (StatusCode::OK, login, r#"{"agents": []}"#),
        }
    };
    (serve(Router::new().fallback(respond)).await, switch)
}

#[tokio::test]
async fn the_answers_of_a_service_say_whether_alarms_get_through() {
    let problem = |reason, blocks_alarms, behind_ms| {
        let problem = json!({"reason": reason, "blocks_alarms": blocks_alarms, "detail": "why"});
        json!({"behind_ms": behind_ms, "alerting": {"problems": [problem]}})
    };
    // The answer to the list of agents, the status of `/readyz`, and the beginning of the failure.
    for (status, mut list, ready, expected) in [
        (
            200,
            json!({"behind_ms": 30_000, "partial": false}),
            503,
            "none",
        ),
        (200, json!({"partial": false}), 200, "none"),
        (
            200,
            json!({"behind_ms": 31_000}),
            200,
            "a partition is 31 s behind",
        ),
        (
            200,
            json!({"behind_ms": null}),
            200,
            "a partition is not being",
        ),
        (
            200,
            json!({"behind_ms": 11_000, "partial": true}),
            200,
            "a partition is not being",
        ),
        (200, problem("reports_lost", true, 0), 200, "why"),
        (200, problem("reports_lost", false, 0), 200, "none"),
        (200, problem("a_later_reason", true, 0), 200, "why"),
        (200, problem("partition_stopped", true, 0), 200, "why"),
        (200, problem("partition_behind", true, 30_000), 200, "none"),
        (200, problem("partition_behind", true, 31_000), 200, "why"),
        (404, json!({}), 200, "none"),
        (401, json!({}), 200, "none"),
        (401, json!({}), 503, "state service: no registry"),
        (503, json!({}), 503, "state service: no registry"),
        (503, json!({}), 200, "state service: HTTP status"),
    ] {
        list["agents"] = json!([]);
        let status = StatusCode::from_u16(status).unwrap();
        let ready = match ready {
            200 => (StatusCode::OK, "ready\n"),
            _ => (
                StatusCode::SERVICE_UNAVAILABLE,
                r#"{"detail": "no registry"}"#,
            ),
        };
        let body = Json(list.clone());
        let router = Router::new()
            .route("/v1/agents", get(async move || (status, body)))
            .route("/readyz", get(async move || ready));
        let url = serve(router).await.replace("//", "//me:secret@");
        for service_url in [Some(url.clone()), None] {
            let probe = prober(service_url, &url).probe(&[]).await;
            let found = probe
                .result
                .err()
                .map_or("none".to_owned(), |failure| failure.detail);
            assert!(
                found.starts_with(expected) && !found.contains("secret"),
                "{status} {list}: {found}"
            );
            let asks_for_login = probe
                .findings
                .iter()
                .any(|one| one.detail.contains("--access-file"));
            assert_eq!(asks_for_login, status == 401 && expected == "none");
        }
    }
}

#[tokio::test]
async fn a_login_at_the_api_url_is_neither_an_outage_nor_healthy() {
    for status in [200, 302, 401, 403, 404] {
        let (url, switch) = proxy(status).await;
        let mut prober = prober(None, &url);
        let probe = prober.probe(&[]).await;
        assert_eq!(probe.result, Ok(()), "{status}");
        assert!(probe.findings[0].detail.contains("Set --service-url"));
        assert!(!prober.health.is_working(Component::SERVICE));

        switch.send_replace(0);
        let probe = prober.probe(&[]).await;
        assert!(probe.result.is_ok() && probe.findings.is_empty());
        assert!(prober.health.is_working(Component::SERVICE));
    }
}

#[tokio::test]
async fn a_proxy_that_responds_in_place_of_a_known_service_is_an_outage() {
    for status in [200, 401, 404, 502] {
        let (url, switch) = proxy(0).await;
        let mut of_api_url = prober(None, &url);
        assert_eq!(of_api_url.probe(&[]).await.result, Ok(()));
        switch.send_replace(status);
        for mut prober in [of_api_url, prober(Some(url.clone()), &url)] {
            assert!(prober.probe(&[]).await.result.is_err(), "{status}");
        }
    }
}

#[tokio::test]
async fn an_outage_does_not_end_while_the_service_cannot_be_checked() {
    let (url, _switch) = proxy(401).await;
    for (id, ended_ms, lasts) in [
        ("site-attack", None, true),
        ("site-attack", Some(1), false),
        ("other", None, false),
    ] {
        let mut outage = outage(id, ended_ms);
        outage.failure.cause = OutageCause::ServiceUnavailable;
        let probe = prober(None, &url).probe(&[outage]).await;
        assert_eq!(probe.result.is_err(), lasts, "{id} {ended_ms:?}");
    }
}

#[test]
fn the_stale_votes_of_an_expected_agent_are_no_warning_of_their_own() {
    let stale = |agent_id: &str| {
        let mut problem = AlertingProblem::new(ProblemReason::StaleVotes, false, String::new());
        problem.agent_id = Some(agent_id.to_owned());
        problem
    };
    let list = json!({"agents": [{"agent_id": "expected", "max_silence_ms": 1}]});
    let findings = findings_of(&list, &[stale("expected"), stale("steady")]);
    let agents: Vec<_> = findings.iter().map(|one| &one.about).collect();
    assert_eq!(agents, ["steady"]);
}
