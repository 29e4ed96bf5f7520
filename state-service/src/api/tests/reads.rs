use super::*;
use crate::cluster::{batches::MAX_OBJECTS, client::HOP};

#[tokio::test(flavor = "multi_thread")]
async fn each_instance_gives_the_same_answer() {
    let app = TestApp::start(&[]).await;
    app.vote("shop.example", "UNDER_ATTACK").await;
    app.vote("xn--mnchen-3ya.example", "CLEAR").await;
    #[rustfmt::skip]
    let cases = [
        ("objects/shop.example", "/verdict", json!("UNDER_ATTACK")),
        ("objects/SHOP.example.", "/object_id", json!("shop.example")),
        ("objects/xn--mnchen-3ya.example", "/name", json!("münchen.example")),
        ("objects/shop.example?stale=1m", "/version", json!(2)),
        ("objects/shop.example/reports", "/1/agent_id", json!("waf-2")),
        ("objects/shop.example/history", "/transitions/0/verdict", json!("UNDER_ATTACK")),
        ("objects/shop.example/votes-needed", "/UNDER_ATTACK", json!(0)),
        ("objects/shop.example/agents-needed", "/CLEAR", json!(2)),
        ("objects/blog.example", "/status", json!(404)),
        ("objects/blog.example/history", "/status", json!(404)),
        ("objects?limit=1", "/next", json!("shop.example")),
        ("objects?after=shop.example", "/names/xn--mnchen-3ya.example", json!("münchen.example")),
        ("objects?verdict=CLEAR&verdict=UNDETERMINED", "/objects/0/verdict", json!("CLEAR")),
        ("objects?incident=open", "/objects/0/object_id", json!("shop.example")),
        ("objects?limit=5000", "/limit", json!(1000)),
        ("alarms", "/objects/0/object_id", json!("shop.example")),
        ("summary", "/objects", json!(2)),
        ("summary", "/question", json!("Is this site under attack?")),
        ("incidents?status=open", "/incidents/0/object_id", json!("shop.example")),
    ];
    for (path, pointer, expected) in cases {
        let line = format!("GET /v1/{path}");
        let (own, forwarded) = (
            send(app.request(OWNER, &line)).await,
            send(app.request(OTHER, &line)).await,
        );
        assert_eq!(
            own.body.pointer(pointer),
            Some(&expected),
            "{path}: {own:?}"
        );
        let essence = |answer: Answer| {
            (
                answer.status,
                answer.headers.get("etag").cloned(),
                answer.body,
            )
        };
        assert_eq!(essence(own), essence(forwarded), "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_is_not_sent_again_until_it_changes() {
    let app = TestApp::start(&[]).await;
    app.vote("shop.example", "CLEAR").await;
    let read = || app.request(OTHER, "GET /v1/objects/shop.example");
    let etag = send(read()).await.headers["etag"].clone();
    assert!(etag.as_bytes().starts_with(b"\"2-"), "{etag:?}");
    assert_eq!(
        send(read().header("if-none-match", &etag)).await.status,
        304
    );
    app.vote("shop.example", "UNDER_ATTACK").await;
    assert_eq!(
        send(read().header("if-none-match", &etag)).await.status,
        200
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_owner_without_a_lease_answers_only_those_who_accept_stale_states() {
    let app = TestApp::start(&[]).await;
    app.vote("shop.example", "CLEAR").await;
    app.instances[OWNER].end_lease();
    let refused = send(app.request(OWNER, "GET /v1/objects/shop.example?wait=1ms")).await;
    refused.assert_problem(503, "?stale=1m");
    assert_eq!(
        app.get("/v1/objects/shop.example?stale=1h").await["verdict"],
        "CLEAR"
    );
    assert_eq!(app.get("/v1/summary?stale=1h").await["objects"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_instance_hands_reads_over() {
    let app = TestApp::start(&[]).await;
    app.vote("shop.example", "CLEAR").await;
    app.stopping[OTHER].cancel();
    let answer = app.call("GET /v1/objects/shop.example", NO_BODY).await;
    assert_eq!(answer.body["verdict"], "CLEAR");
    assert_eq!(answer.headers["connection"], "close");
    for request in ["GET /readyz", "GET /readyz?serving=true"] {
        let answer = app.call(request, NO_BODY).await;
        answer.assert_problem(503, "stopping");
    }
    app.stopping[OWNER].cancel();
    let answer = app.call("GET /v1/objects/shop.example", NO_BODY).await;
    answer.assert_problem(503, "no other instance answers");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_of_reads_has_a_line_for_each_object_and_a_limit() {
    let app = TestApp::start(&[]).await;
    let batch = |instance, objects| {
        let request = app.request(instance, "POST /v1/internal/states");
        request.header(HOP, "1").json(&vec!["a"; objects])
    };
    for (instance, expected) in [(OWNER, "null\nnull\n"), (OTHER, "\n\n")] {
        let answer = batch(instance, 2).send().await.unwrap();
        assert_eq!(answer.text().await.unwrap(), expected);
    }
    send(batch(OWNER, MAX_OBJECTS + 1))
        .await
        .assert_problem(413, "at most 32");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_incident_has_a_timeline() {
    let app = TestApp::start(&[]).await;
    app.vote("shop.example", "UNDER_ATTACK").await;
    let id = app.get("/v1/objects/shop.example").await["incident"]["id"].clone();
    app.call(
        "DELETE /v1/objects/shop.example?wait=30s&operator=ann",
        NO_BODY,
    )
    .await;
    let over = app
        .get("/v1/incidents?status=over&object=Shop.example")
        .await;
    assert_eq!(column(&over["incidents"], "id"), json!([id]));
    let path = format!("/v1/incidents/{}", id.as_str().unwrap());
    let events = column(&app.get(&path).await["story"], "event");
    assert_eq!(events.as_array().unwrap().last().unwrap(), "DELETED");
    let markdown = app.request(OWNER, &format!("GET {path}?format=markdown"));
    let markdown = markdown.send().await.unwrap().text().await.unwrap();
    assert!(markdown.contains("deleted the object"), "{markdown}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_instance_names_its_release() {
    let app = TestApp::start(&[]).await;
    assert_eq!(app.get("/v1/cluster").await["version"], common::RELEASE);
}
