use axum::{
    Json, Router,
    http::{StatusCode, Uri},
    response::{IntoResponse as _, Response},
};
use common::schema::{Incident, IncidentDetails, ObjectState, Severity, incident::ReportedFinding};

use super::*;
use crate::delivery::mail::tests::{config, notice, state, writer};

/// The state of a site that two of three agents say is down. The slowest one has a cause of its own.
fn published() -> ObjectState {
    let mut state = state();
    state.unit = Some("ms".to_owned());
    state.evidence.as_mut().unwrap().kind = Some("name not found".to_owned());
    state
}

/// The same state after the third agent has agreed.
fn agreed() -> ObjectState {
    let mut state = published();
    state.votes[2].verdict = state.verdict.clone();
    let mut details = IncidentDetails::default();
    let kinds = [
        "name not found",
        "certificate has expired",
        "certificate has expired",
    ];
    for (vote, kind) in state.votes.iter().zip(kinds) {
        details.add_finding(
            ReportedFinding {
                agent_id: &vote.agent_id,
                verdict: Some(&vote.verdict),
                kind: Some(kind),
                rate: None,
                at_ms: vote.observed_at_ms,
                ..ReportedFinding::default()
            },
            |_| None,
        );
    }
    state.incident = Some(Incident {
        details: Some(details),
        ..Incident::begin(b"", &state.verdict, Severity::Critical, state.since_ms)
    });
    state
}

/// The text of the mail about [`published`], if the service has the `present` state at `/`, and hangs at `/hangs`.
async fn mail(path: &str, present: ObjectState) -> String {
    let respond = async move |uri: Uri| -> Response {
        match uri.to_string().as_str() {
            "/v1/objects/shop.example.com" => Json(present).into_response(),
            "/hangs/v1/objects/shop.example.com" => std::future::pending().await,
            _ => StatusCode::SERVICE_UNAVAILABLE.into_response(),
        }
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(axum::serve(listener, Router::new().fallback(respond)).into_future());
    let config = Config {
        service_url: Some(format!("http://{address}{path}")),
        ..config()
    };
    let mut notice = notice(vec![published()]);
    notice.items[0].counted_ms = None;
    let access = Access::open();
    tokio::task::block_in_place(|| LiveVotes::new(&config, &access).complete(&mut notice));
    let mail = writer().write(&notice, &"ops@example.com".parse().unwrap());
    let text = String::from_utf8(mail.unwrap().bytes).unwrap();
    text.replace("=\r\n", "")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mail_has_the_present_votes_and_the_cause_that_most_give() {
    let text = mail("", agreed()).await;
    assert!(text.contains("3 of 3 say so\r\n"), "{text}");
    assert!(
        text.contains("shop.example.com, certificate has expired"),
        "{text}"
    );
    assert!(text.contains(": name not found, at 2026-01-31"), "{text}");
    assert!(
        !text.contains("CLEAR") && !text.contains("Measured"),
        "{text}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn otherwise_it_says_when_the_votes_were_counted() {
    let ended = ObjectState {
        verdict: "CLEAR".to_owned(),
        ..agreed()
    };
    let earlier = ObjectState {
        version: 1,
        ..agreed()
    };
    for (path, present) in [
        ("/down", agreed()),
        ("/hangs", agreed()),
        ("", ended),
        ("", earlier),
    ] {
        let text = mail(path, present).await;
        assert!(
            text.contains("2 of 3 say so (counted at 2026-01-31"),
            "{path:?}: {text}"
        );
    }
}
