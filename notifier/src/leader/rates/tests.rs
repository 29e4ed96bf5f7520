use std::sync::Arc;

use axum::{
    Json, Router,
    extract::Request,
    http::StatusCode,
    response::{IntoResponse as _, Response},
};
use common::http::access::AccessArgs;
use parking_lot::Mutex;
use serde_json::json;

use super::*;
use crate::delivery::mail::tests::{config, storm};

/// A state service with two pages of alarms. Returns its URL, and the login of each request.
async fn service() -> (String, Arc<Mutex<Vec<String>>>) {
    let logins = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&logins);
    let answer = async move |request: Request| -> Response {
        let login = request.headers().get("authorization");
        let login = login.map_or("", |login| login.to_str().unwrap());
        seen.lock().push(login.to_owned());
        let alarm = |id: &str, rate: Option<i64>| json!({"object_id": id, "rate": rate, "kind": rate.and(Some("syn-flood")), "peak_rate": 90_000});
        let page = match request.uri().to_string().as_str() {
            "/v1/alarms?partial=true" => {
                json!({"objects": [alarm("api.example.com", None)], "next": "a"})
            }
            "/v1/alarms?partial=true&after=a" => {
                json!({"objects": [alarm("shop.example.com", Some(7)), alarm("www.example.com", Some(1))]})
            }
            "/hangs/v1/alarms?partial=true" => std::future::pending().await,
            _ => return StatusCode::NOT_FOUND.into_response(),
        };
        Json(page).into_response()
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, Router::new().fallback(answer)).into_future());
    (url, logins)
}

/// Completes a notice twice, whose states have this age.
fn completed(config: &Config, access: &Access, age_ms: i64) -> Notice {
    let (mut notice, mut rates) = (storm(), LiveRates::new(config, access));
    notice.at_ms = notice.items[0].state.since_ms + age_ms;
    for _ in 0..2 {
        tokio::task::block_in_place(|| rates.complete(&mut notice));
    }
    notice
}

#[tokio::test(flavor = "multi_thread")]
async fn open_incidents_with_old_states_get_present_rates() {
    let ((url, logins), mut config) = (service().await, config());
    config.api_url = Some(url);
    assert_eq!(
        completed(&config, &Access::open(), 3_000).items,
        storm().items
    );
    assert!(logins.lock().is_empty());
    let items = completed(&config, &Access::open(), 60_000).items;
    let rate = |evidence: Option<Evidence>| evidence.and_then(|evidence| evidence.peak_rate);
    assert_eq!(
        items[0].evidence.as_ref().unwrap().kind.as_deref(),
        Some("http-flood")
    );
    let rates = items
        .into_iter()
        .map(|i| (rate(i.present), rate(i.evidence).unwrap()));
    let expected = [
        (Some(7), 90_000),
        (None, 48_000),
        (None, 90_000),
        (None, 48_000),
    ];
    assert_eq!(Vec::from_iter(rates), expected);
    assert_eq!(logins.lock().len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_notice_stays_as_it_is_without_an_answer() {
    let ((url, logins), mut config) = (service().await, config());
    for path in ["old", "hangs"] {
        config.api_url = Some(format!("{url}{path}"));
        assert_eq!(
            completed(&config, &Access::open(), 60_000).items,
            storm().items
        );
    }
    assert_eq!(logins.lock().len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_service_url_gets_the_token() {
    let ((url, logins), mut config) = (service().await, config());
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("access.toml");
    std::fs::write(&path, "[instances]\ntoken_file = 'token'").unwrap();
    std::fs::write(folder.path().join("token"), "0123456789abcdef").unwrap();
    let access_file = Some(path);
    let access = Access::read(&AccessArgs { access_file }).unwrap();
    config.api_url = Some(url.clone());
    completed(&config, &access, 60_000);
    config.service_url = Some(url);
    completed(&config, &access, 60_000);
    let token = "Bearer 0123456789abcdef";
    assert_eq!(*logins.lock(), ["", "", token, token]);
}
