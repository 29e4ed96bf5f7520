use axum::{Json, Router, http::StatusCode, routing::get};
use serde_json::json;

use super::*;
use crate::{delivery::mail::tests::config, routing::routes::Routes};

#[tokio::test]
async fn the_answers_of_a_service_say_whether_alarms_get_through() {
    let problem = |reason, blocks_alarms, behind_ms| {
        let problem = json!({"reason": reason, "blocks_alarms": blocks_alarms, "detail": "why"});
        json!({"behind_ms": behind_ms, "alerting": {"problems": [problem]}})
    };
    // The answer to the list of agents, the status of `/readyz`, and the beginning of the failure.
    for (status, list, ready, expected) in [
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
        let answer = |status, body: Value| {
            get(async move || (StatusCode::from_u16(status).unwrap(), Json(body)))
        };
        let router = Router::new()
            .route("/v1/agents", answer(status, list.clone()))
            .route("/readyz", answer(ready, json!({"detail": "no registry"})));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = Some(format!(
            "http://me:secret@{}",
            listener.local_addr().unwrap()
        ));
        tokio::spawn(axum::serve(listener, router).into_future());
        for (service_url, expected) in [(url.clone(), expected), (None, "none")] {
            let config = Config {
                service_url,
                api_url: url.clone(),
                ..config()
            };
            let mut prober = ApplicationProber::new(
                &config,
                &Health::default(),
                &Access::open(),
                &tokio::sync::watch::channel(Routes::default()).1,
                Duration::from_secs(30),
            );
            let found = prober
                .probe()
                .await
                .result
                .err()
                .map_or("none".to_owned(), |failure| failure.detail);
            assert!(
                found.starts_with(expected) && !found.contains("secret"),
                "{status} {list}: {found}"
            );
        }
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
