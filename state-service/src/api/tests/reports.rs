use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};

use super::*;

/// In the year 2020.
const PAST_MS: i64 = 1_600_000_000_000;

fn report(fields: &Value) -> Value {
    let mut report = json!({"object_id": "shop.example", "agent_id": "waf-1", "verdict": "CLEAR"});
    report
        .as_object_mut()
        .unwrap()
        .extend(fields.as_object().unwrap().clone());
    report
}

#[tokio::test(flavor = "multi_thread")]
async fn all_routes_refuse_the_same_reports() {
    let app = TestApp::start(&["--max-record-bytes", "4096"]).await;
    #[rustfmt::skip]
    let cases = [
        (json!({"verdict": "FINE"}), 422, "not a report of site-attack"),
        (json!({"observed_at": 1}), 422, "unknown field `observed_at`"),
        (json!({"agent_id": " "}), 422, "must not be empty"),
        (json!({"observed_at_ms": PAST_MS * 1_000}), 422, "must be in milliseconds"),
        (json!({"valid_until_ms": PAST_MS}), 422, "is before observed_at_ms"),
        (json!({"detail": "d".repeat(5_000)}), 413, "shorter text"),
    ];
    for (fields, status, text) in cases {
        let one = app
            .call("POST /v1/objects/shop.example/reports", report(&fields))
            .await;
        one.assert_problem(status, text);
        let many = app.call("POST /v1/reports", json!([report(&fields)])).await;
        let detail = many.body["refused"][0]["detail"].as_str().unwrap();
        assert!(many.status == status && detail.contains(text), "{many:?}");
    }
    let other = app
        .call("POST /v1/objects/blog.example/reports", report(&json!({})))
        .await;
    other.assert_problem(422, "the report is about");
    app.settle().await;
    assert_eq!(app.get("/v1/summary").await["objects"], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_good_lines_of_a_batch_count() {
    let app = TestApp::start(&[]).await;
    let lines = [
        report(&json!({"verdict": "UNDER_ATTACK"})).to_string(),
        "{\"object_id\":".to_owned(),
        String::new(),
        report(&json!({"agent_id": "waf-2", "check_id": "probe"})).to_string(),
        report(&json!({"agent_id": "waf-3", "observed_at_ms": PAST_MS})).to_string(),
        report(&json!({})).to_string(),
    ];
    let answer = send(
        app.request(OTHER, "POST /v1/reports")
            .body(lines.join("\r\n")),
    )
    .await;
    assert_eq!(
        (answer.status, &answer.body["accepted"]),
        (202, &json!(4)),
        "{answer:?}"
    );
    assert_eq!(column(&answer.body["refused"], "index"), json!([1]));
    assert_eq!(column(&answer.body["warnings"], "index"), json!([3]));
    app.settle().await;
    assert_eq!(
        app.get("/v1/objects/shop.example").await["verdict"],
        "CLEAR"
    );
    let reports = app.get("/v1/objects/shop.example/reports").await;
    assert_eq!(reports[1]["checks"][0]["check_id"], "probe");

    let too_many = send(
        app.request(OTHER, "POST /v1/reports")
            .body("{}\n".repeat(10_001)),
    )
    .await;
    too_many.assert_problem(413, "at most 10000 reports");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_kafka_refuses_must_be_sent_again() {
    let app = TestApp::start(&[]).await;
    let refusal = RDKafkaRespErr::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED;
    app.brokers
        .request_errors(RDKafkaApiKey::Produce, &[refusal]);
    let answer = app.call("POST /v1/reports", report(&json!({}))).await;
    assert_eq!(
        (answer.status, &answer.body["accepted"]),
        (503, &json!(0)),
        "{answer:?}"
    );
    until_a_loss_is_told(&app).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_report_whose_client_gives_up_before_kafka_answers_is_told_as_lost() {
    let app = TestApp::start(&[]).await;
    let stall = std::time::Duration::from_secs(60);
    app.brokers.broker_round_trip_time(1, stall).unwrap();
    let request = app.request(OTHER, "POST /v1/reports");
    let impatient = request.json(&report(&json!({}))).timeout(stall / 20);
    assert!(impatient.send().await.unwrap_err().is_timeout());
    until_a_loss_is_told(&app).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_report_that_is_stored_after_its_client_has_given_up_is_no_loss() {
    let app = TestApp::start(&[]).await;
    let stall = std::time::Duration::from_secs(2);
    app.vote("first", "CLEAR").await;
    app.brokers.broker_round_trip_time(1, stall).unwrap();
    let request = app.request(OTHER, "POST /v1/reports");
    let impatient = request.json(&report(&json!({}))).timeout(stall * 3 / 4);
    assert!(impatient.send().await.unwrap_err().is_timeout());
    app.brokers
        .broker_round_trip_time(1, std::time::Duration::ZERO)
        .unwrap();
    app.vote("last", "CLEAR").await;
    let problems = app.get("/v1/agents").await["alerting"].to_string();
    assert!(!problems.contains("reports_lost"), "{problems}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_names_only_proxies_is_a_problem_with_its_remedy() {
    let app = TestApp::start(&[]).await;
    let now = jiff::Timestamp::now().strftime("%d/%b/%Y:%H:%M:%S +0000");
    let line =
        |page| format!("10.0.0.5 - - [{now}] \"GET /{page} HTTP/1.1\" 200 512 \"-\" \"-\"\n");
    let hook = app.request(
        OTHER,
        "POST /v1/hooks/access-log?object=shop.example&agent=edge",
    );
    let sent = hook
        .body(String::from_iter((0..200).map(line)))
        .send()
        .await;
    assert_eq!(sent.unwrap().status(), 202);
    let problems = app.get("/v1/agents").await["alerting"]["problems"].take();
    let mut all = problems.as_array().unwrap().iter();
    let problem = all.find(|one| one["agent_id"] == "edge").unwrap();
    assert!(
        problem["detail"].as_str().unwrap().contains("log_format"),
        "{problem}"
    );
}

async fn until_a_loss_is_told(app: &TestApp) {
    let has_loss = |list: &Value| {
        let mut problems = list["alerting"]["problems"].as_array().unwrap().iter();
        problems.any(|one| one["reason"] == "reports_lost" && one["agent_id"].is_null())
    };
    agents::until(|| app.request(OWNER, "GET /v1/agents"), has_loss).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_for_small_records_is_named_as_the_reason() {
    let app = TestApp::start(&[]).await;
    let refusal = RDKafkaRespErr::RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE;
    app.brokers
        .request_errors(RDKafkaApiKey::Produce, &[refusal]);
    let answer = app.call("POST /v1/reports", report(&json!({}))).await;
    let detail = answer.body["refused"][0]["detail"].as_str().unwrap();
    assert!(
        answer.status == 503 && detail.contains("max.message.bytes"),
        "{answer:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_report_after_a_long_batch_wins_although_its_time_is_the_same() {
    let app = TestApp::start(&[]).await;
    let at_ms = PAST_MS;
    let clear = report(&json!({"observed_at_ms": at_ms}));
    let batch = app
        .call("POST /v1/reports", vec![clear; 10_000].into())
        .await;
    assert_eq!(batch.body["accepted"], 10_000);
    let attack = report(&json!({"observed_at_ms": at_ms, "verdict": "UNDER_ATTACK"}));
    app.call("POST /v1/objects/shop.example/reports", attack)
        .await;
    app.settle().await;
    let reports = app.get("/v1/objects/shop.example/reports").await;
    assert_eq!(reports[0]["report"]["verdict"], "UNDER_ATTACK", "{reports}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_webhooks_of_monitors_vote() {
    let app = TestApp::start(&[]).await;
    let labels =
        json!({"alertname": "Flood", "instance": "https://shop.example/", "severity": "critical"});
    let alert = json!({"status": "firing", "labels": labels, "startsAt": "2020-09-13T12:00:00Z"});
    let body = json!({"alerts": [alert]});
    let hook = app
        .call("POST /v1/hooks/alertmanager?agent=am", body.clone())
        .await;
    assert_eq!(
        (hook.status, &hook.body["accepted"]),
        (202, &json!(1)),
        "{hook:?}"
    );
    let alert = json!({"labels": labels, "startsAt": "2020-09-13T12:00:00Z", "endsAt": "2100-01-01T00:00:00Z"});
    let alerts = app
        .call("POST /api/v2/alerts?agent=prometheus", json!([alert]))
        .await;
    assert_eq!(
        (alerts.status, &alerts.body["accepted"]),
        (200, &json!(1)),
        "{alerts:?}"
    );
    app.settle().await;
    assert_eq!(
        app.get("/v1/objects/shop.example").await["verdict"],
        "UNDER_ATTACK"
    );

    let test = app
        .call(
            "POST /v1/hooks/uptime-kuma?agent=kuma",
            json!({"heartbeat": null, "monitor": null, "msg": "Testing"}),
        )
        .await;
    assert_eq!(
        (test.status, &test.body["skipped"]),
        (202, &json!(1)),
        "{test:?}"
    );
    app.call("POST /v1/hooks/nagios", body)
        .await
        .assert_problem(404, "choose from access-log, alertmanager");
    let form = app
        .request(OWNER, "POST /v1/hooks/alertmanager")
        .body("a=1");
    let answer = send(form).await;
    assert_eq!(answer.status, 422);
    assert!(
        answer.body["refused"][0]["detail"]
            .to_string()
            .contains("not JSON")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn firehose_gets_the_answer_that_it_needs_and_a_threshold_for_requests_is_checked() {
    let app = TestApp::start(&[]).await;
    let request = app
        .request(OWNER, "POST /v1/hooks/aws-waf?agent=aws&requests=1000000")
        .header("X-Amz-Firehose-Request-Id", "ed4a")
        .json(&json!({"requestId": "ed4a", "records": [{"data": "e30="}]}));
    let answer = send(request).await;
    assert_eq!(
        (answer.status, &answer.body["requestId"]),
        (200, &json!("ed4a"))
    );
    assert!(answer.body["timestamp"].is_i64(), "{answer:?}");
    for (hook, expected) in [
        ("aws-waf?requests=0", "requests"),
        ("grafana?requests=5", "takes no threshold"),
    ] {
        let answer = app.call(&format!("POST /v1/hooks/{hook}"), json!([])).await;
        answer.assert_problem(400, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_queries_in_a_report_are_hidden() {
    let app = TestApp::start(&[]).await;
    let url = "shop.example/up?key=k7";
    // The error shows what would have been written.
    let fields = json!({"verdict": url});
    let answer = app
        .call("POST /v1/objects/shop.example/reports", report(&fields))
        .await;
    let said = answer.body.to_string();
    assert!(
        said.contains("shop.example/up?~") && !said.contains("k7"),
        "{said}"
    );
}
