use std::time::{Duration, Instant};

use common::process::time::now_ms;

use super::{roles::restricted, *};

/// Reads until `holds` accepts the answer. Votes are counted, and mutes reach objects, a moment after their records.
pub(super) async fn until(
    request: impl Fn() -> reqwest::RequestBuilder,
    holds: impl Fn(&Value) -> bool,
) -> Value {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let body = send(request()).await.body;
        if holds(&body) {
            return body;
        }
        assert!(Instant::now() < deadline, "{body:#}");
    }
}

fn agent<'l>(list: &'l Value, id: &str) -> &'l Value {
    let mut agents = list["agents"].as_array().unwrap().iter();
    agents
        .find(|agent| agent["agent_id"] == id)
        .unwrap_or(&NO_BODY)
}

fn alert(labels: Value) -> Value {
    let ends = jiff::Timestamp::from_millisecond(now_ms() + 240_000).unwrap();
    json!({"labels": labels, "startsAt": "2026-01-01T00:00:00Z", "endsAt": ends.to_string()})
}

#[tokio::test(flavor = "multi_thread")]
async fn agents_are_listed_muted_and_withdrawn_at_any_instance() {
    let app = TestApp::start(&["--expect-agent", "waf-9=1h"]).await;
    app.vote("shop.example", "UNDER_ATTACK").await;
    let report = json!({"agent_id": "waf-1", "verdict": "UNDER_ATTACK", "observed_at_ms": now_ms() - 20_000});
    app.call("POST /v1/objects/blog.example/reports?wait=30s", report)
        .await;
    let list = || app.request(OTHER, "GET /v1/agents");
    let all = until(list, |all| agent(all, "waf-1")["fresh_votes"] == 2).await;
    assert_eq!(
        column(&all["agents"], "agent_id"),
        json!(["waf-1", "waf-2", "waf-9"])
    );
    assert_eq!(column(&all["agents"], "alone"), json!([1, 0, 0]));
    assert_eq!(column(&all["agents"], "only_voter"), json!([1, 0, 0]));
    assert_eq!(
        column(&all["agents"], "silent"),
        json!([false, false, null])
    );
    assert_eq!(agent(&all, "waf-2")["addresses"], json!(["127.0.0.1"]));
    assert!(agent(&all, "waf-2")["clock_offset_ms"].is_i64());

    let muted = app
        .call(
            "PUT /v1/agents/waf-1/mute?wait=30s",
            json!({"operator": "ann", "note": "broken"}),
        )
        .await;
    assert_eq!((muted.status, muted.body), (200, json!({"applied": true})));
    let state = || app.request(OTHER, "GET /v1/objects/shop.example");
    until(state, |state| state["why"] == "not counted: waf-1 (muted)").await;
    let listed = app.get("/v1/agents?expected=true").await;
    assert_eq!(
        column(&listed["agents"], "agent_id"),
        json!(["waf-1", "waf-9"])
    );
    let mute = &agent(&listed, "waf-1")["mute"];
    assert_eq!(mute["note"], "broken");
    let in_a_day_ms = mute["set_at_ms"].as_i64().unwrap() + 86_400_000;
    assert_eq!(mute["expires_at_ms"], in_a_day_ms);

    let withdrawal = json!({"agent": "waf-2", "operator": "ann"});
    assert_eq!(
        app.call(
            "PUT /v1/objects/shop.example/withdrawal?wait=30s",
            withdrawal
        )
        .await
        .status,
        200
    );
    let reports = app.get("/v1/objects/shop.example/reports").await;
    assert_eq!(column(&reports, "counted"), json!([false, false]));
    assert_eq!(column(&reports, "muted"), json!([true, false]));
    assert_eq!(reports[1]["withdrawal"]["operator"], "ann");

    app.call("DELETE /v1/agents/waf-1/mute?wait=30s", NO_BODY)
        .await;
    // Its vote is from before the mute, so it does not come back.
    let unmuted = until(state, |state| {
        state["why"] == "not counted: waf-2 (withdrawn)"
    })
    .await;
    assert_eq!(unmuted["votes"], json!([]));
    let misspelt = app.call("PUT /v1/agents/wfa-1/mute", json!({})).await;
    assert!(
        misspelt.body["warning"]
            .as_str()
            .unwrap()
            .contains("check the spelling")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn any_message_is_a_sign_of_life_but_a_refused_one() {
    let app = TestApp::start(&[]).await;
    let watchdog = alert(json!({"alertname": "Watchdog", "agent": "prometheus"}));
    let test = json!({"heartbeat": null, "monitor": null, "msg": "Testing"});
    for (line, body, status) in [
        ("POST /v1/reports?agent=batch", json!([]), 202),
        ("POST /api/v2/alerts", json!([watchdog]), 200),
        ("POST /v1/hooks/uptime-kuma?agent=kuma", test.clone(), 202),
        ("POST /v1/hooks/uptimekuma?agent=lost", test.clone(), 404),
        ("POST /v1/hooks/uptime-kuma?agent_id=secret", test, 400),
        ("POST /v1/reports", json!([{"agent_id": "many"}]), 422),
        (
            "POST /v1/objects/shop/reports",
            json!({"agent_id": "one"}),
            422,
        ),
    ] {
        assert_eq!(app.call(line, body).await.status, status, "{line}");
    }
    let all = send(app.request(OWNER, "GET /v1/agents")).await.body;
    let heard =
        ["batch", "prometheus", "kuma", "lost"].map(|id| agent(&all, id)["last_heard_ms"].is_i64());
    assert_eq!(heard, [true, true, true, false]);
    let refusal = &agent(&all, "lost")["last_refusal"];
    assert!(
        refusal["status"] == 404 && refusal["reason"].as_str().unwrap().contains("choose from"),
        "{refusal}"
    );
    for id in ["many", "one"] {
        assert_eq!(agent(&all, id)["last_refusal"]["status"], 422, "{id}");
    }
    assert_eq!(column(&all["unknown_senders"], "status"), json!([400]));
    assert!(!all.to_string().contains("secret"), "{all}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_speaks_for_its_agents_and_other_senders_are_one_vote() {
    let folder = tempfile::tempdir().unwrap();
    let app = restricted(folder.path()).await;
    let post = |token, places: &[&str]| {
        let of = |place| {
            alert(json!({"alertname": "Flood", "instance": "shop.example", "agent": place}))
        };
        send(
            app.request(OTHER, "POST /api/v2/alerts")
                .bearer_auth(token)
                .json(&Vec::from_iter(places.iter().map(of))),
        )
    };
    let get = |path| {
        app.request(OTHER, &format!("GET {path}"))
            .bearer_auth("read")
    };

    let unlisted = post("report", &["berlin"]).await.body.to_string();
    assert!(unlisted.contains("list them under"), "{unlisted}");
    assert_eq!(post("old-token", &["berlin"]).await.status, 401);
    let all = send(get("/v1/agents")).await.body;
    assert_eq!(all["unknown_senders"][0]["status"], 401);

    let answer = post("report", &["paris", "probe-1", "probe-2"]).await.body;
    let warning = answer["warnings"][0]["detail"].as_str().unwrap();
    assert!(
        warning.contains(r#"["berlin", "paris"] arrive as agent "report", so they are one vote"#),
        "{answer}"
    );
    let voters = json!(["probe-1", "probe-2", "report"]);
    until(
        || get("/v1/objects/shop.example"),
        |state| state["votes"].is_array() && column(&state["votes"], "agent_id") == voters,
    )
    .await;
    let all = send(get("/v1/agents")).await.body;
    assert_eq!(
        column(&all["agents"], "senders"),
        json!([[], [], ["berlin", "paris"]])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn two_servers_with_one_label_get_a_warning() {
    let app = TestApp::start(&[]).await;
    let warning = "both report as agent";
    for (url, warns) in [
        ("http://berlin.example/graph?a", false),
        ("http://berlin.example/graph?b", false),
        ("http://paris.example/graph?a", true),
    ] {
        let mut alert = alert(json!({"instance": "shop.example", "prometheus": "k8s"}));
        alert["generatorURL"] = url.into();
        let answer = app.call("POST /api/v2/alerts", json!([alert])).await.body;
        assert_eq!(answer.to_string().contains(warning), warns, "{answer}");
    }
    let all = app.get("/v1/agents").await;
    assert!(
        agent(&all, "k8s")["last_warning"]
            .to_string()
            .contains(warning)
    );
}
