//! Holds the document against the router, the manual and a golden file.

use std::{fs, path::Path, sync::LazyLock};

use axum::http::StatusCode;
use engine::scenario::Scenario as _;
use site_attack::SiteAttackScenario;

use super::*;
use crate::api::{routes, tests::starting};

/// The answer of the service at `url`.
async fn ask(url: &str, method: &str, path: &str) -> (StatusCode, Value) {
    static CLIENT: LazyLock<reqwest::Client> = LazyLock::new(reqwest::Client::new);
    let method = method.to_uppercase().parse().unwrap();
    // Each test has its own runtime, so connections must not be shared.
    let request = CLIENT
        .request(method, format!("{url}{path}"))
        .header("connection", "close");
    let answer = request.send().await.unwrap();
    (answer.status(), answer.json().await.unwrap_or_default())
}

/// To accept a change: `UPDATE_EXPECT=1 cargo test -p state-service openapi`.
#[tokio::test]
async fn the_document_is_as_checked_in() {
    let url = starting(routes::of_scenario(SiteAttackScenario::report_schema())).await;
    let (_, document) = ask(&url, "get", "/v1/openapi.json").await;
    let text = format!("{document:#}\n");
    assert!(
        !text.contains("\"description\": null"),
        "a parameter is missing in PARAMETERS"
    );
    for (name, _) in PARAMETERS {
        assert!(
            text.contains(&format!(r#""name": "{name}""#)),
            "no operation has the parameter {name}"
        );
    }
    expect_test::expect_file!["../../../golden/openapi.json"].assert_eq(&text);
}

#[tokio::test]
async fn the_router_and_the_manual_have_the_operations_of_the_document() {
    let manual = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/api.md");
    let manual = fs::read_to_string(manual).unwrap();
    let url = starting(routes::of_scenario(SiteAttackScenario::report_schema())).await;
    let (_, document) = ask(&url, "get", "/v1/openapi.json").await;
    for (path, operations) in document["paths"].as_object().unwrap() {
        for method in ["get", "put", "post", "patch", "delete"] {
            let (status, _) = ask(&url, method, &path.replace(['{', '}'], "")).await;
            let is_routed =
                ![StatusCode::NOT_FOUND, StatusCode::METHOD_NOT_ALLOWED].contains(&status);
            assert_eq!(
                is_routed,
                operations.get(method).is_some(),
                "{method} {path}: {status}"
            );
            let row = format!("| `{} {path}", method.to_uppercase());
            let is_listed = ['`', '?']
                .iter()
                .any(|end| manual.contains(&format!("{row}{end}")));
            assert_eq!(
                is_listed, is_routed,
                "{method} {path} in docs/reference/api.md"
            );
        }
    }
}
