use super::{agents::until, *};

const HEALTH: &str = "https://shop.acme.example/health";

async fn with_sites() -> TestApp {
    let app = TestApp::start(&[]).await;
    for id in [
        "https:%2F%2Fshop.acme.example%2Fhealth",
        "api.acme.example:8443",
        "xn--mnchen-3ya.example",
    ] {
        app.vote(id, "UNDER_ATTACK").await;
    }
    app
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_take_a_pattern_or_a_part_of_a_name() {
    let app = with_sites().await;
    for (query, expected) in [
        (
            "match=*.acme.example",
            json!(["api.acme.example:8443", HEALTH]),
        ),
        ("match=*.acme.example&search=HEAL", json!([HEALTH])),
        ("search=%C3%9Cnch", json!(["xn--mnchen-3ya.example"])),
        ("match=acme.example", json!([])),
    ] {
        for list in ["objects", "alarms"] {
            let page = app.get(&format!("/v1/{list}?{query}")).await;
            assert_eq!(column(&page["objects"], "object_id"), expected, "{query}");
        }
    }
    app.call("GET /v1/objects?match=%5Ba", NO_BODY)
        .await
        .assert_problem(400, "match: ");
}

#[tokio::test(flavor = "multi_thread")]
async fn silences_and_overrides_are_set_listed_and_ended_at_any_instance() {
    let app = with_sites().await;
    for (line, body) in [
        (
            "PUT /v1/silences/now",
            json!({"objects": ["*.acme.example"], "expires_in": "2h", "note": "database"}),
        ),
        (
            "PUT /v1/silences/later",
            json!({"objects": ["münchen.example"], "starts_at": "2090-01-01T01:00+01:00", "expires_in": "1s"}),
        ),
        (
            "PUT /v1/objects/new.example/silence",
            json!({"expires_in": "1h"}),
        ),
        ("PUT /v1/objects/set.example", json!({"verdict": "CLEAR"})),
    ] {
        let answer = app.call(&format!("{line}?wait=30s"), body).await;
        assert_eq!(answer.status, 200, "{}", answer.body);
    }
    let listed = app.get("/v1/silences").await;
    assert_eq!(column(&listed["silences"], "id"), json!(["later", "now"]));
    assert_eq!(
        column(&listed["silences"], "incomplete"),
        json!([false, false])
    );
    assert_eq!(
        listed["silences"][0]["expires_at_ms"],
        3_786_912_001_000_i64
    );
    assert_eq!(
        column(&listed["objects"], "object_id"),
        json!(["new.example"])
    );
    let listed = app.get("/v1/silences?object=api.acme.example:8443").await;
    assert_eq!(column(&listed["silences"], "id"), json!(["now"]));
    let overrides = app.get("/v1/overrides").await;
    assert_eq!(
        column(&overrides["objects"], "object_id"),
        json!(["set.example"])
    );

    let state = || app.request(OTHER, "GET /v1/objects/api.acme.example:8443");
    until(state, |state| state["silence"]["note"] == "database").await;
    for line in [
        "DELETE /v1/objects/api.acme.example:8443/silence",
        "DELETE /v1/silences/nwo",
    ] {
        let answer = app.call(&format!("{line}?wait=30s"), NO_BODY).await;
        assert!(answer.body["warning"].is_string(), "{line}");
    }
    app.call("DELETE /v1/silences/now?wait=30s", NO_BODY).await;
    until(state, |state| state["silence"].is_null()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silence_that_would_do_nothing_is_refused() {
    let app = TestApp::start(&[]).await;
    for (change, expected) in [
        (json!({"objects": []}), "is empty"),
        (json!({"objects": [" "]}), "matches no site"),
        (json!({"objects": [".*\\.example"]}), "regular expression"),
        (json!({"objects": ["a.example, b.example"]}), "is one name"),
        (json!({"objects": ["[a"]}), "[a"),
        (json!({"objects": vec!["a"; 201]}), "at most 200"),
        (json!({"starts_at": "2090-01-01T22:00"}), "with its zone"),
        (json!({"starts_at": "2020-01-01T22:00Z"}), "in the past"),
        (json!({"starts_at": "9000-01-01T22:00Z"}), "100 years"),
        (json!({"expires_in": null}), "either"),
        (json!({"ends_at": "2090-01-01T22:00Z"}), "either"),
        (
            json!({"starts_at": "2090-01-01T22:00Z", "ends_at": "2090-01-01T02:00Z", "expires_in": null}),
            "after starts_at",
        ),
    ] {
        let mut body = json!({"objects": ["*"], "expires_in": "1h"});
        body.as_object_mut()
            .unwrap()
            .extend(change.as_object().unwrap().clone());
        app.call("PUT /v1/silences/a", body)
            .await
            .assert_problem(422, expected);
    }
    let answer = app.call(
        "PUT /v1/objects/*.example/silence",
        json!({"expires_in": "1h"}),
    );
    answer.await.assert_problem(422, "/v1/silences");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_scenarios_of_the_installation_are_listed() {
    let app = TestApp::start(&["--installed-scenarios", "site-down,site-attack"]).await;
    let all = &app.get("/v1/scenarios").await["scenarios"];
    assert_eq!(column(all, "current"), json!([false, true]));
    assert_eq!(all[0]["url"], "/scenarios/site-down/");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_links_of_the_page_are_listed() {
    let app = TestApp::start(&["--page-link", "Mails=http://mail.example:8025/?a=b"]).await;
    assert_eq!(
        app.get("/v1/scenarios").await["links"],
        json!([{"name": "Mails", "url": "http://mail.example:8025/?a=b"}])
    );
}

#[test]
fn a_link_of_the_page_needs_a_name_and_a_web_address() {
    use clap::Parser as _;

    for link in [
        "http://a.example",
        "=http://a.example",
        "a=a.example",
        "a=javascript:alert(1)",
    ] {
        let args = ["test", "--page-link", link];
        let parsed = crate::server::config::Config::<SiteAttackScenario>::try_parse_from(args);
        let error = parsed.err().unwrap().to_string();
        assert!(error.contains("begins with http://"), "{error}");
    }
}

#[test]
fn the_installed_scenarios_must_be_ids_and_include_the_own() {
    use clap::Parser as _;
    use common::process::config::Validate as _;

    for list in ["site-down", "site-attack,a/b", "site-attack,"] {
        let args = ["test", "--installed-scenarios", list];
        let errors =
            crate::server::config::Config::<SiteAttackScenario>::parse_from(args).validate();
        assert!(errors[0].contains("including site-attack"), "{errors:?}");
    }
}
