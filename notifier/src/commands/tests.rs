use common::process::config::{ConfigError, try_parse};
use expect_test::expect_file;

use super::*;
use crate::delivery::smtp::tests::{Replies, TestServer};

/// `UPDATE_EXPECT=1` accepts a change.
#[test]
fn help_is_as_checked_in() {
    // The help text on a terminal with 100 columns, without values from the environment.
    let mut command = help()
        .term_width(100)
        .mut_args(|arg| arg.hide_env_values(true));
    let help = command.render_long_help().to_string();
    expect_file!["../../golden/notifier.help.txt"].assert_eq(&help);
}

fn parsed<T: Parser + Validate>(args: &[&str]) -> Result<T, ConfigError> {
    try_parse(["notifier"].iter().chain(args).map(Into::into).collect())
}

#[test]
fn routes_takes_a_change_and_normal_verdicts_among_the_settings() {
    let args = [
        "test",
        "UP -> DOWN",
        "--normal",
        "UP",
        "--to=a@example.com",
        "--normal",
        "IDLE",
    ];
    let args: RoutesArgs = parsed(&args).unwrap();
    assert_eq!(args.object, "test");
    assert_eq!(args.change.verdicts(), [Some("UP"), Some("DOWN")]);
    assert_eq!(args.normal, ["UP", "IDLE"]);
    assert_eq!(args.settings.config.to.len(), 1);
}

#[test]
fn a_wrong_change_is_explained() {
    for (change, expected) in [
        (&[][..], "<CHANGE>"),
        (&["* -> CLEAR"], "two verdicts"),
        (&["CLEAR -> UNDER_ATACK"], "seems to be UNDER_ATTACK"),
    ] {
        let args = [&["shop"], change, &["--to=a@example.com"]].concat();
        let Err(ConfigError::Clap(error)) = parsed::<RoutesArgs>(&args) else {
            panic!("{change:?} is accepted");
        };
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[tokio::test]
async fn each_recipient_gets_a_test_mail_unless_the_server_is_not_usable() {
    let cases: [(Replies, u8, &str); 3] = [
        (
            &[],
            0,
            "EHLO MAIL RCPT DATA . QUIT EHLO MAIL RCPT DATA . QUIT",
        ),
        (
            &[("RCPT TO:<a@", "550 5.1.1 no such user")],
            1,
            "EHLO MAIL RCPT QUIT EHLO MAIL RCPT DATA . QUIT",
        ),
        (
            &[("MAIL", "530 5.7.0 Authentication required")],
            1,
            "EHLO MAIL QUIT",
        ),
    ];
    for (replies, code, commands) in cases {
        let server = TestServer::start(replies).await;
        let args = [
            "notifier",
            "--to=a@example.com,b@example.com",
            "--smtp-url",
            &server.url,
        ];
        assert_eq!(
            test(args.map(Into::into).into()).await.unwrap(),
            ExitCode::from(code)
        );
        assert_eq!(server.commands(), commands);
    }
}

#[test]
fn resend_takes_places_and_needs_no_recipient() {
    let args: RefusedArgs = parsed(&["0:17", "0:9", "--log", "debug"]).unwrap();
    assert_eq!(args.places, ["0:17", "0:9"]);
    assert!(parsed::<RefusedArgs>(&[]).unwrap().places.is_empty());
}

#[tokio::test]
async fn the_test_fails_unless_the_heartbeat_arrives() {
    use axum::{
        Router,
        response::{Html, Redirect},
        routing::{any, get},
    };
    let router = Router::new()
        .route("/beat", any(async || "ok"))
        .route("/login", get(async || Html("Sign in")))
        .route("/moved", get(async || Redirect::to("/beat")))
        .route("/guarded", get(async || Redirect::to("/login")))
        .route("/loop", get(async || Redirect::to("/loop")));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let base = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, router).into_future());
    for (path, code) in [
        ("beat", 0),
        ("moved", 0),
        ("typo", 1),
        ("guarded", 1),
        ("loop", 1),
    ] {
        let args = [
            "notifier",
            &format!("--to=webhook+{base}/beat"),
            &format!("--heartbeat-url={base}/{path}"),
        ]
        .map(Into::into);
        assert_eq!(
            test(args.into()).await.unwrap(),
            ExitCode::from(code),
            "{path}"
        );
    }
}

#[tokio::test]
async fn the_test_fails_unless_the_service_responds_at_the_api_url() {
    use axum::{Router, routing::get};
    let router = Router::new()
        .route("/open/v1/agents", get(async || r#"{"agents": []}"#))
        .fallback(async || "Sign in");
    let base = crate::tests::serve(router).await;
    for (path, code) in [("open", 0), ("guarded", 1)] {
        let args = [
            "notifier",
            &format!("--to=webhook+{base}/hook"),
            &format!("--api-url={base}/{path}"),
        ];
        let found = test(args.map(Into::into).into()).await.unwrap();
        assert_eq!(found, ExitCode::from(code), "{path}");
    }
}

#[tokio::test]
async fn the_test_fails_if_a_route_selects_by_an_unknown_field() {
    use axum::{Router, http::StatusCode, routing::get};
    let refusal = |detail: &str| {
        let body = serde_json::json!({ "detail": detail }).to_string();
        get(async move || (StatusCode::BAD_REQUEST, body))
    };
    let router = Router::new()
        .route("/hosts/v1/objects", refusal("choose one of site, team"))
        .route("/plain/v1/objects", refusal("the states have no fields"))
        .route("/down/v1/objects", get(async || StatusCode::BAD_GATEWAY))
        .fallback(async || "{}");
    let base = crate::tests::serve(router).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    for (service, field, code) in [
        ("hosts", "team", 0),
        ("hosts", "taem", 1),
        ("plain", "team", 1),
        ("compiled", "taem", 0),
        ("down", "taem", 0),
    ] {
        let routes = format!(
            "[[routes]]\nname = 'shop'\nrecipients = ['webhook+{base}/hook']\n\
             outages = true\nfields = {{ {field} = 'shop' }}"
        );
        std::fs::write(&file, routes).unwrap();
        let args = [
            "notifier",
            &format!("--routes={}", file.path().display()),
            &format!("--service-url={base}/{service}"),
        ];
        let found = test(args.map(Into::into).into()).await.unwrap();
        assert_eq!(found, ExitCode::from(code), "{service} {field}");
    }
}

#[tokio::test]
async fn a_message_that_cannot_be_confirmed_is_not_resent() {
    use crate::delivery::mail::tests::{config, storm};
    let server = TestServer::start(&[]).await;
    let mut config = config();
    config.smtp.smtp_url = server.url.parse().unwrap();
    config.api_url = Some(crate::tests::serve(axum::Router::new()).await);
    let resender = Resender {
        dispatcher: Dispatcher::new(&config).unwrap(),
        service: ServiceClient::new(&config, &Access::open()).unwrap(),
        routes: Routes::default(),
    };
    for (value, expected) in [
        (serde_json::to_vec(&storm()).unwrap(), "see --service-url"),
        (b"Subject: UNDER ATTACK".to_vec(), "an earlier release"),
    ] {
        let letter = DeadLetter {
            topic: String::new(),
            partition: -1,
            offset: -1,
            timestamp_ms: None,
            reason: MAIL_REFUSED.to_owned(),
            detail: String::new(),
            key: Some(b"a@example.com".to_vec()),
            value: Some(value),
            failed_at_ms: 0,
        };
        let error = resender.resend(letter).await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
    assert_eq!(server.commands(), "");
}
