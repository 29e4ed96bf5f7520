use std::{collections::HashMap, sync::Arc};

use axum::{
    Json, Router,
    extract::{Path, State},
    http::StatusCode,
    response::{Html, IntoResponse, Redirect},
    routing::post,
};
use serde_json::json;

use super::*;
use crate::delivery::smtp::tests::{TestServer, config_of};

/// A token endpoint on a free port, with the answers that Microsoft and Google document. It knows the tenant `contoso`, the
/// client `app` with the secret `s3cret+value`, and the refresh token `s3cret/refresh`. Its tokens are `token-1`, `token-2`
/// and so on, and last a minute.
pub(crate) struct TokenEndpoint {
    pub(crate) url: String,
    state: Arc<parking_lot::Mutex<EndpointState>>,
}

#[derive(Default)]
struct EndpointState {
    requests: usize,
    issued: usize,
    is_down: bool,
    /// Does each answer replace the refresh token?
    rotates: bool,
}

type SharedState = State<Arc<parking_lot::Mutex<EndpointState>>>;

impl TokenEndpoint {
    pub(crate) async fn start() -> Self {
        let state = Arc::default();
        let router = Router::new()
            .route("/{tenant}/oauth2/v2.0/token", post(microsoft))
            .route("/token", post(google))
            .route("/moved", post(async || Redirect::temporary("/token")))
            .route("/page", post(async || Html("Sign in")))
            .route("/echo", post(echo))
            .with_state(Arc::clone(&state));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(axum::serve(listener, router).into_future());
        Self { url, state }
    }

    fn flags(&self, path: &str, more: &[&str]) -> Vec<String> {
        let mut flags = vec![
            format!("--smtp-token-url={}{path}", self.url),
            "--smtp-user=ann".to_owned(),
            "--smtp-client-id=app".to_owned(),
        ];
        flags.extend(more.iter().map(ToString::to_string));
        flags
    }

    fn client(&self, path: &str, more: &[&str]) -> TokenClient {
        let args = config_of(&self.flags(path, more)).smtp.oauth;
        TokenClient::new(args.smtp_token_url.as_ref().unwrap(), &args, &[]).unwrap()
    }
}

fn fields(body: &str) -> HashMap<String, String> {
    form_urlencoded::parse(body.as_bytes())
        .into_owned()
        .collect()
}

fn error(status: u16, error: &str, description: &str) -> axum::response::Response {
    let body = json!({"error": error, "error_description": description});
    (StatusCode::from_u16(status).unwrap(), Json(body)).into_response()
}

fn issue(state: &mut EndpointState) -> axum::response::Response {
    state.issued += 1;
    let token = format!("token-{}", state.issued);
    let mut body = json!({"token_type": "Bearer", "expires_in": 60, "access_token": token});
    if state.rotates {
        body["refresh_token"] = format!("rotated-{}", state.issued).into();
    }
    Json(body).into_response()
}

async fn microsoft(
    State(state): SharedState,
    Path(tenant): Path<String>,
    body: String,
) -> axum::response::Response {
    let mut state = state.lock();
    state.requests += 1;
    let fields = fields(&body);
    if state.is_down {
        return StatusCode::SERVICE_UNAVAILABLE.into_response();
    }
    if tenant != "contoso" {
        return error(400, "invalid_request", "AADSTS90002: Tenant 'x' not found.");
    }
    if fields["grant_type"] != "client_credentials" {
        return error(400, "unsupported_grant_type", "AADSTS70003");
    }
    if fields["client_id"] != "app" {
        let text = "AADSTS700016: Application with identifier 'x' was not found in the directory 'contoso'.";
        return error(400, "unauthorized_client", text);
    }
    if fields["scope"] != "https://outlook.office365.com/.default" {
        let text = "AADSTS1002012: The provided value for scope is not valid.";
        return error(400, "invalid_scope", text);
    }
    match fields["client_secret"].as_str() {
        "s3cret+value" => issue(&mut state),
        "s3cret-expired" => {
            let text = "AADSTS7000222: The provided client secret keys for app 'app' are expired.\r\nTrace ID: 1";
            error(401, "invalid_client", text)
        }
        _ => error(
            401,
            "invalid_client",
            "AADSTS7000215: Invalid client secret provided.",
        ),
    }
}

async fn google(State(state): SharedState, body: String) -> axum::response::Response {
    let mut state = state.lock();
    state.requests += 1;
    let fields = fields(&body);
    if fields["grant_type"] != "refresh_token" {
        let text = "Invalid grant_type: client_credentials";
        return error(400, "unsupported_grant_type", text);
    }
    if fields["client_id"] != "app" || fields["client_secret"] != "s3cret+value" {
        return error(401, "invalid_client", "Unauthorized");
    }
    let mut valid = "s3cret/refresh".to_owned();
    if state.rotates && state.issued > 0 {
        valid = format!("rotated-{}", state.issued);
    }
    if fields["refresh_token"] != valid {
        return error(400, "invalid_grant", "Token has been expired or revoked.");
    }
    issue(&mut state)
}

async fn echo(body: String) -> axum::response::Response {
    error(
        400,
        "invalid_request",
        &format!("{body} {:?}", fields(&body)["client_secret"]),
    )
}

pub(crate) const MICROSOFT: &str = "/contoso/oauth2/v2.0/token";
const SECRET: &str = "--smtp-client-secret=s3cret+value";
const REFRESH_TOKEN: &str = "--smtp-refresh-token=s3cret/refresh";

/// The token at this second after `start`, or the error.
async fn token_at(client: &TokenClient, start: Instant, second: u64) -> String {
    match client.token(start + Duration::from_secs(second)).await {
        Ok(token) => token.text.expose().to_owned(),
        Err(error) => format!("{error:#}"),
    }
}

#[tokio::test]
async fn a_token_is_renewed_early_and_bridges_an_outage() {
    let endpoint = TokenEndpoint::start().await;
    let client = endpoint.client(MICROSOFT, &[SECRET]);
    let start = Instant::now();
    let failure = "no token from 127.0.0.1: it answers 503 Service Unavailable";
    for (second, is_down, expected, requests) in [
        (0, false, "token-1", 1),
        (29, false, "token-1", 1),
        (30, false, "token-2", 2),
        (60, true, "token-2", 3),
        (74, true, "token-2", 3),
        (89, true, "token-2", 4),
        (90, true, failure, 5),
        (91, false, "token-3", 6),
    ] {
        endpoint.state.lock().is_down = is_down;
        assert_eq!(token_at(&client, start, second).await, expected, "{second}");
        assert_eq!(endpoint.state.lock().requests, requests, "{second}");
    }
}

#[tokio::test]
async fn logins_that_wait_together_share_one_request() {
    let endpoint = TokenEndpoint::start().await;
    let client = endpoint.client(MICROSOFT, &[SECRET]);
    let start = Instant::now();
    for (is_down, requests) in [(true, 1), (false, 2)] {
        endpoint.state.lock().is_down = is_down;
        let (one, other) = tokio::join!(token_at(&client, start, 0), token_at(&client, start, 0));
        assert_eq!(one, other);
        assert_eq!(endpoint.state.lock().requests, requests);
    }
}

#[tokio::test]
async fn a_new_secret_in_the_file_needs_no_restart() {
    let endpoint = TokenEndpoint::start().await;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "s3cret-expired").unwrap();
    let flag = format!("--smtp-client-secret-file={}", file.path().display());
    let client = endpoint.client(MICROSOFT, &[&flag]);
    let start = Instant::now();
    for (content, expected) in [
        ("s3cret-expired\n", "are expired."),
        ("", "the client secret is empty"),
        ("\u{feff} s3cret+value \r\n", "token-1"),
    ] {
        std::fs::write(file.path(), content).unwrap();
        let said = token_at(&client, start, 0).await;
        assert!(said.ends_with(expected), "{said}");
    }
}

#[tokio::test]
async fn a_refresh_token_works_also_if_the_endpoint_replaces_it() {
    for rotates in [false, true] {
        let endpoint = TokenEndpoint::start().await;
        endpoint.state.lock().rotates = rotates;
        let client = endpoint.client("/token", &[SECRET, REFRESH_TOKEN]);
        let start = Instant::now();
        for (second, expected) in [(0, "token-1"), (60, "token-2"), (120, "token-3")] {
            assert_eq!(token_at(&client, start, second).await, expected);
        }
    }
}

#[tokio::test]
async fn secrets_follow_no_redirect_and_appear_in_no_error() {
    let endpoint = TokenEndpoint::start().await;
    for (path, expected) in [
        ("/moved", "307"),
        ("/page", "no access token"),
        ("/echo", "client_secret=***"),
    ] {
        let client = endpoint.client(path, &[SECRET, REFRESH_TOKEN]);
        let said = token_at(&client, Instant::now(), 0).await;
        assert!(
            said.contains(expected) && !said.contains("s3cret"),
            "{said}"
        );
    }
    assert_eq!(endpoint.state.lock().requests, 0);
    let config = config_of(&endpoint.flags("/token", &[SECRET, REFRESH_TOKEN]));
    assert!(!format!("{config:?}").contains("s3cret"));
}

#[tokio::test]
async fn a_refused_token_is_renewed_once() {
    let endpoint = TokenEndpoint::start().await;
    let server = TestServer::start(&[
        ("EHLO", "250-test\r\n250 AUTH XOAUTH2"),
        // The user `ann` with `token-2`.
        (
            "AUTH XOAUTH2 dXNlcj1hbm4BYXV0aD1CZWFyZXIgdG9rZW4tMgEB",
            "235 welcome",
        ),
        ("AUTH", "535 5.7.3 Authentication unsuccessful"),
    ])
    .await;
    let flags = endpoint.flags(MICROSOFT, &[SECRET]);
    let client = server.client(&Vec::from_iter(flags.iter().map(String::as_str)));
    let tokens = client.tokens.as_ref().unwrap();
    assert_eq!(token_at(tokens, Instant::now(), 0).await, "token-1");
    assert!(client.connect().await.is_ok());
    assert_eq!(server.commands(), "EHLO AUTH QUIT EHLO AUTH");

    // A token that was issued for this login is not renewed for it.
    tokens.forget(&"token-2".parse().unwrap()).await;
    let failure = client.connect().await.err().unwrap();
    assert_eq!(failure.answer.code, 535);
    assert_eq!(endpoint.state.lock().issued, 3);
}

#[test]
fn incomplete_or_unsafe_settings_are_refused() {
    let url = "--smtp-token-url=https://login.example.com/token";
    let user = "--smtp-user=ann";
    let id = "--smtp-client-id=app";
    for (flags, expected) in [
        (&[user, url, SECRET][..], "needs --smtp-client-id"),
        (&[user, url, id], "needs --smtp-client-secret"),
        (&[user, id, SECRET], "needs --smtp-token-url"),
        (&[url, id, SECRET], "needs --smtp-user"),
        (
            &[user, url, id, SECRET, "--smtp-password=s3cret"],
            "exactly one of",
        ),
        (
            &[user, url, id, SECRET, "--smtp-client-secret-file=a"],
            "either",
        ),
        (
            &[
                user,
                id,
                SECRET,
                "--smtp-token-url=http://login.example.com",
            ],
            "write https://",
        ),
        (
            &[
                user,
                id,
                SECRET,
                "--smtp-token-url=https://app:s3cret@login.example.com",
            ],
            "a login belongs",
        ),
    ] {
        let args = ["notifier", "--to=a@example.com"].iter().chain(flags);
        let parsed =
            common::process::config::try_parse::<crate::Config>(args.map(Into::into).collect());
        let said = format!("{:?}", parsed.unwrap_err());
        assert!(
            said.contains(expected) && !said.contains("s3cret"),
            "{said}"
        );
    }
}
