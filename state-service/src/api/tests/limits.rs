use super::*;

/// Reports of one agent about this many objects, each with a `detail` of this length.
fn reports(objects: usize, detail_bytes: usize) -> Value {
    let report = |n| json!({"object_id": format!("site-{n:03}"), "agent_id": "a", "verdict": "CLEAR", "detail": "d".repeat(detail_bytes)});
    (0..objects).map(report).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_body_that_needs_too_much_memory_is_refused_before_it_is_parsed() {
    let app = TestApp::start(&[]).await;
    // No body is complete, so parsing it would give another status.
    let long_object = format!("POST /v1/hooks/alertmanager?object={}", "a".repeat(10_000));
    let cases = [
        ("POST /v1/hooks/alertmanager", "[{},".repeat(500_000)),
        (
            "POST /v1/hooks/crowdsec",
            format!("{{\"a\":[{}", "{},".repeat(500_000)),
        ),
        ("POST /v1/reports", "{\"a\":".repeat(400_000)),
        ("PATCH /v1/objects", "[".repeat(1_000_000)),
        (&long_object, format!("[{}", "0,".repeat(10_000))),
    ];
    for (line, body) in cases {
        let answer = send(app.request(OTHER, line).body(body)).await;
        answer.assert_problem(413, "send fewer items");
    }
    let one_large_item = json!([vec![0; 50_000]]);
    let answer = app.call("POST /v1/hooks/crowdsec", one_large_item).await;
    let detail = &answer.body["refused"][0]["detail"];
    assert_eq!(detail, "the item has more than 50000 values");
}

#[tokio::test(flavor = "multi_thread")]
async fn small_requests_go_on_while_slow_clients_hold_all_memory() {
    let app = TestApp::start(&[]).await;
    app.call("POST /v1/reports", reports(100, 0)).await;
    let all = app.budgets[OTHER].transfers.reserve(usize::MAX).await;
    app.vote("a", "CLEAR").await;
    assert_eq!(app.get("/v1/objects/a").await["verdict"], "CLEAR");
    assert_eq!(app.call("GET /livez", NO_BODY).await.status, 200);
    let large_body = app.call("POST /v1/reports", reports(100, 10_000)).await;
    large_body.assert_problem(503, "memory");
    let large_answer = app.call("GET /v1/objects", NO_BODY).await;
    large_answer.assert_problem(503, "memory");
    // A write has been executed, so it gets its large answer.
    let refused = app.call("POST /v1/reports", json!(vec![0; 500])).await;
    assert_eq!(refused.body["refused"][499]["index"], 499);
    drop(all);
    assert_eq!(app.get("/v1/objects").await["objects"][0]["object_id"], "a");
}

#[tokio::test(flavor = "multi_thread")]
async fn large_requests_wait_and_small_ones_pass_them() {
    let app = TestApp::start(&[]).await;
    let pools = app.budgets.each_ref().map(|it| it.requests(usize::MAX));
    // A page that another instance asks for does not wait in the same queue.
    let _at_owner = pools[OWNER].reserve(usize::MAX).await;
    let all = pools[OTHER].reserve(usize::MAX).await;
    let page = app.call("GET /v1/objects", NO_BODY).await;
    page.assert_problem(503, "memory");
    let small = app.call("POST /v1/reports", reports(100, 0)).await;
    assert_eq!(small.body["accepted"], 100);
    app.settle().await;
    drop(all);
    let page = app.get("/v1/objects").await;
    assert_eq!(page["objects"].as_array().unwrap().len(), 100);
}

#[tokio::test(flavor = "multi_thread")]
async fn large_objects_make_short_pages() {
    let app = TestApp::start(&[]).await;
    app.call("POST /v1/reports", reports(8, 200_000)).await;
    app.settle().await;
    let length = |page: &Value| page["objects"].as_array().unwrap().len();
    let first = app.get("/v1/objects").await;
    assert_eq!((length(&first), &first["next"]), (6, &json!("site-005")));
    let second = app.get("/v1/objects?after=site-005").await;
    assert_eq!((length(&second), &second["next"]), (2, &Value::Null));
}
