use std::sync::{
    Arc, Mutex,
    atomic::{AtomicU32, Ordering},
};

use axum::{
    Json, Router,
    extract::State,
    http::StatusCode,
    response::Redirect,
    routing::{any, post},
};

use super::*;
use crate::{
    delivery::mail::tests::{config, storm},
    routing::Receiver,
};

async fn send(client: &WebhookClient, endpoint: &HttpEndpoint, notice: &Notice) -> Attempt {
    let to = ContactPoint::new(Receiver::Http(endpoint.clone()), &[]);
    client.send(&to, endpoint, notice).await
}

#[tokio::test]
async fn an_error_has_its_cause_and_no_secret() {
    // Nothing listens on this port.
    let hook = HttpEndpoint::Webhook(Url::parse("http://127.0.0.1:9/s3cret").unwrap());
    let client = WebhookClient::new(&config()).unwrap();
    let answer = send(&client, &hook, &storm()).await.answer;
    assert_eq!(answer.delivery, Delivery::Retry);
    let why = answer.detail;
    assert!(why.contains("refused") && !why.contains("s3cret"), "{why}");
}

#[tokio::test]
async fn pages_get_what_they_take() {
    type Got = Arc<Mutex<Vec<(&'static str, Value)>>>;
    let got = Got::default();
    // Takes at most two alerts at once, and is too busy for the second message.
    let asked = Arc::new(AtomicU32::new(0));
    let small = async move |State(got): State<Got>, Json(body): Json<Value>| {
        let alerts = body.get("alerts").unwrap_or(&body).as_array();
        if alerts.is_none_or(|alerts| alerts.len() > 2) {
            return StatusCode::PAYLOAD_TOO_LARGE;
        }
        if asked.fetch_add(1, Ordering::Relaxed) == 1 {
            return StatusCode::TOO_MANY_REQUESTS;
        }
        got.lock().unwrap().push(("small", body));
        StatusCode::OK
    };
    // Refuses a certain object, even alone.
    let strict = async |State(got): State<Got>, Json(body): Json<Value>| {
        let alerts = body["alerts"].as_array().unwrap();
        let has_shop = body.to_string().contains("shop.example.com");
        if alerts.len() > 1 || has_shop {
            return [StatusCode::BAD_REQUEST, StatusCode::PAYLOAD_TOO_LARGE]
                [usize::from(alerts.len() > 1)];
        }
        got.lock().unwrap().push(("strict", body));
        StatusCode::OK
    };
    let take = |path: &'static str| {
        post(
            async move |State(got): State<Got>, Json(body): Json<Value>| {
                got.lock().unwrap().push((path, body));
            },
        )
    };
    let router = Router::new()
        .route("/hook", take("hook"))
        .route("/am/api/v2/alerts", take("alerts"))
        .route("/small/{*path}", post(small))
        .route("/strict", post(strict))
        .route("/login", any(async || "<html>log in"))
        .route("/guarded", any(async || Redirect::temporary("/login")))
        .route("/found", any(async || Redirect::to("/login")))
        .route("/moved", any(async || Redirect::permanent("/hook")))
        .with_state(Arc::clone(&got));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = |path: &str| Url::parse(&format!("http://{}{path}", listener.local_addr().unwrap()));
    let hook = HttpEndpoint::Webhook(url("/hook?token=1").unwrap());
    let alertmanager = HttpEndpoint::Alertmanager(url("/am/").unwrap());
    let [missing, found, guarded, moved, strict] =
        ["/other", "/found", "/guarded", "/moved", "/strict"]
            .map(|path| HttpEndpoint::Webhook(url(path).unwrap()));
    let small = [
        HttpEndpoint::Webhook(url("/small/hook").unwrap()),
        HttpEndpoint::Alertmanager(url("/small").unwrap()),
    ];
    tokio::spawn(async move { axum::serve(listener, router).await });
    let client = WebhookClient::new(&config()).unwrap();
    for page in &small {
        let sent = send(&client, page, &storm()).await;
        assert_eq!(sent.answer.delivery, Delivery::Accepted, "{page:?}");
    }
    let parts: Vec<Value> = got
        .lock()
        .unwrap()
        .drain(..)
        .map(|(_, body)| body)
        .collect();
    let lengths = parts.iter().map(|part| {
        let alerts = part.get("alerts").unwrap_or(part);
        alerts.as_array().unwrap().len()
    });
    assert_eq!(lengths.collect::<Vec<_>>(), [2, 2, 2, 2]);
    // The last alert has ended, but the others have not.
    assert_eq!(parts[1]["status"], "firing");
    let sent = send(&client, &strict, &storm()).await;
    assert_eq!(sent.answer.delivery, Delivery::Refused);
    assert_eq!(got.lock().unwrap().drain(..).count(), 3);
    for (page, verdict) in [
        (hook, Delivery::Accepted),
        (alertmanager, Delivery::Accepted),
        (missing, Delivery::Retry),
        (found, Delivery::Retry),
        (guarded, Delivery::Retry),
        (moved, Delivery::Accepted),
    ] {
        let sent = send(&client, &page, &storm()).await;
        assert_eq!(sent.answer.delivery, verdict, "{page:?}: {}", sent.answer);
    }
    let got = got.lock().unwrap();
    assert_eq!(got.len(), 3);
    assert_eq!(got[0].1["alerts"].as_array().unwrap().len(), 4);
    assert_eq!(got[0].1["status"], "firing");
    assert_eq!(got[1].1[3]["labels"]["object"], "www.example.com");
}

/// A webhook with a secret in its URL.
async fn hook(router: Router) -> HttpEndpoint {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!(
        "http://{}/hooks/very-s3cret",
        listener.local_addr().unwrap()
    );
    tokio::spawn(axum::serve(listener, router).into_future());
    HttpEndpoint::Webhook(url.parse().unwrap())
}

#[tokio::test]
async fn an_answer_can_ask_for_a_pause() {
    let busy = (StatusCode::TOO_MANY_REQUESTS, [("retry-after", "30")]);
    let to = hook(Router::new().fallback(async move || busy)).await;
    let sent = send(&WebhookClient::new(&config()).unwrap(), &to, &storm()).await;
    assert_eq!(sent.answer.retry_after, Some(Duration::from_secs(30)));
}

#[tokio::test]
async fn each_value_of_a_template_is_a_request() {
    let got = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&got);
    let odd = async move |Json(number): Json<u8>| {
        seen.lock().unwrap().push(number);
        [StatusCode::BAD_REQUEST, StatusCode::OK][usize::from(number % 2)]
    };
    let to = hook(Router::new().fallback(odd)).await;
    let (client, mut notice) = (WebhookClient::new(&config()).unwrap(), storm());
    notice.template = Some("1 2 4 5".to_owned());
    let sent = send(&client, &to, &notice).await;
    assert_eq!(sent.answer.delivery, Delivery::Refused);
    let kept: Notice = serde_json::from_value(serde_json::json!(notice)).unwrap();
    assert_eq!((&kept.items, kept.template), (&notice.items, None));
    notice.template = Some("2 4".to_owned());
    let sent = send(&client, &to, &notice).await;
    assert_eq!(sent.answer.delivery, Delivery::Rejected);
    notice.template = Some("{{ fail('broken') }}".to_owned());
    let answer = send(&client, &to, &notice).await.answer;
    assert!(answer.delivery == Delivery::Retry && answer.detail.contains("broken"));
    assert_eq!(*got.lock().unwrap(), [1, 2, 4, 5, 2, 4]);
}

#[test]
fn a_file_without_authorities_is_refused() {
    let (file, mut config) = (tempfile::NamedTempFile::new().unwrap(), config());
    config.webhook_ca_file = Some(file.path().to_owned());
    let why = WebhookClient::new(&config).err().unwrap().to_string();
    assert!(
        why.contains("--webhook-ca-file") && why.contains("no PEM"),
        "{why}"
    );
}
