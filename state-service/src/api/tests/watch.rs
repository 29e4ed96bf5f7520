use super::*;

/// The answer to `GET /v1/watch`.
struct Events {
    answer: reqwest::Response,
    unread: String,
    last_id: String,
}

impl Events {
    async fn open(request: reqwest::RequestBuilder) -> Self {
        let answer = request.send().await.unwrap();
        assert_eq!(answer.status(), 200);
        assert_eq!(answer.headers()["content-type"], "text/event-stream");
        Self {
            answer,
            unread: String::new(),
            last_id: String::new(),
        }
    }

    /// Skips heartbeats, and returns the name, object id and verdict of the next event; `None` at the end of the answer.
    async fn next(&mut self) -> Option<String> {
        loop {
            let Some(end) = self.unread.find("\n\n") else {
                let chunk = self.answer.chunk().await.unwrap()?;
                self.unread += str::from_utf8(&chunk).unwrap();
                continue;
            };
            let event: String = self.unread.drain(..end + 2).collect();
            let field = |name| event.lines().find_map(|line| line.strip_prefix(name));
            self.last_id = field("id: ").unwrap_or(&self.last_id).to_owned();
            let data: Value = serde_json::from_str(field("data: ").unwrap()).unwrap();
            let words = [
                field("event: "),
                data["object_id"].as_str(),
                data["verdict"].as_str(),
            ];
            if words[0] != Some("alive") {
                return Some(Vec::from_iter(words.into_iter().flatten()).join(" "));
            }
        }
    }

    async fn expect(&mut self, events: &[&str]) {
        for expected in events {
            assert_eq!(self.next().await.as_deref(), Some(*expected));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_gets_the_states_and_then_each_transition() {
    let app = TestApp::start(&[]).await;
    app.vote("a", "CLEAR").await;
    let mut all = Events::open(app.request(OTHER, "GET /v1/watch")).await;
    let mut attacks = Events::open(app.request(OWNER, "GET /v1/watch?verdict=UNDER_ATTACK")).await;
    all.expect(&["state a CLEAR", "live"]).await;
    attacks.expect(&["live"]).await;
    app.vote("b", "UNDER_ATTACK").await;
    app.call("DELETE /v1/objects/a", NO_BODY).await;
    all.expect(&["state b UNDETERMINED", "state b UNDER_ATTACK", "deleted a"])
        .await;
    attacks.expect(&["state b UNDER_ATTACK", "deleted a"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_continues_at_another_instance_when_its_own_stops() {
    let app = TestApp::start(&[]).await;
    let mut first = Events::open(app.request(OTHER, "GET /v1/watch")).await;
    // The feed of an instance begins with its first watcher.
    drop(Events::open(app.request(OWNER, "GET /v1/watch")).await);
    app.vote("a", "CLEAR").await;
    first
        .expect(&["live", "state a UNDETERMINED", "state a CLEAR"])
        .await;
    app.stopping[OTHER].cancel();
    assert_eq!(first.next().await, None);

    let set = app.request(OWNER, "PUT /v1/objects/a?wait=30s");
    send(set.json(&json!({"verdict": "UNDER_ATTACK"}))).await;
    let again = app
        .request(OWNER, "GET /v1/watch")
        .header("last-event-id", &first.last_id);
    Events::open(again)
        .await
        .expect(&["state a UNDER_ATTACK"])
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_waits_for_memory() {
    let app = TestApp::start(&[]).await;
    app.vote("a", "CLEAR").await;
    let budget = &app.budgets[OTHER];
    let _no_versions = budget.versions.reserve(usize::MAX).await;
    let all = budget.snapshots.reserve(usize::MAX).await;
    let mut events = Events::open(app.request(OTHER, "GET /v1/watch")).await;
    let first = events.answer.chunk().await.unwrap().unwrap();
    assert!(first.starts_with(b"event: alive"), "{first:?}");
    drop(all);
    events.expect(&["state a CLEAR", "live"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_cannot_continue_after_an_unknown_event() {
    let app = TestApp::start(&[]).await;
    let of_two_partitions = app.call("GET /v1/watch?last_event_id=0.0", NO_BODY).await;
    of_two_partitions.assert_problem(410, "too old");
    let no_id = app.call("GET /v1/watch?last_event_id=x", NO_BODY).await;
    no_id.assert_problem(400, "not the id of an event");
}
