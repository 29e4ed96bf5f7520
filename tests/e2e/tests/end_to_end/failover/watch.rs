//! Tests a client that watches transitions while the instances are killed, suspended and stopped. It must get every
//! transition once, and those of an object in order.
//!
//! With `WATCH_SECONDS=180`, the test runs longer. With `--nocapture`, it prints what it has counted.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use common::kafka::reader::TopicReader;
use e2e::api::Set;
use e2e::{Service, TIMEOUT, run_test, until};
use parking_lot::Mutex;
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

/// An instance sends something every 2 s. After this silence, the client asks another one.
const SILENCE: Duration = Duration::from_secs(5);
/// How long an instance is suspended. That is long enough for it to lose its partitions.
const SUSPENDED_FOR: Duration = Duration::from_secs(4);
const WRITERS: usize = 6;

/// A server-sent event.
#[derive(Debug, Default)]
pub(crate) struct Event {
    pub(crate) name: String,
    id: Option<String>,
    pub(crate) data: Value,
}

impl Event {
    fn parse(text: &str) -> Result<Self> {
        let mut event = Self::default();
        for line in text.lines() {
            match line.split_once(": ").context("a line without a colon")? {
                ("event", name) => name.clone_into(&mut event.name),
                ("id", id) => event.id = Some(id.to_owned()),
                ("data", data) => event.data = serde_json::from_str(data)?,
                other => anyhow::bail!("{other:?}"),
            }
        }
        Ok(event)
    }
}

/// Reads events from an answer.
pub(crate) struct Events {
    answer: reqwest::Response,
    buffer: String,
}

impl Events {
    pub(crate) async fn open(url: &str, query: &str, last: Option<&str>) -> Result<Self> {
        let client = reqwest::Client::builder().no_proxy().build()?;
        let mut request = client.get(format!("{url}/v1/watch{query}"));
        if let Some(last) = last {
            request = request.header("last-event-id", last);
        }
        let answer = tokio::time::timeout(SILENCE, request.send()).await??;
        ensure!(answer.status() == StatusCode::OK, "{}", answer.status());
        Ok(Self {
            answer,
            buffer: String::new(),
        })
    }

    async fn next(&mut self) -> Result<Event> {
        loop {
            if let Some((event, rest)) = self.buffer.split_once("\n\n") {
                let event = Event::parse(event)?;
                self.buffer = rest.to_owned();
                return Ok(event);
            }
            let chunk = tokio::time::timeout(SILENCE, self.answer.chunk()).await??;
            let chunk = chunk.context("the answer has ended")?;
            self.buffer.push_str(std::str::from_utf8(&chunk)?);
        }
    }

    /// The next event that is not `alive`.
    pub(crate) async fn news(&mut self) -> Result<Event> {
        loop {
            let event = self.next().await?;
            if event.name != "alive" {
                return Ok(event);
            }
        }
    }
}

struct World {
    urls: Vec<Mutex<String>>,
    /// The versions of each object, in the order in which the client got them.
    seen: Mutex<BTreeMap<String, Vec<i64>>>,
    live: AtomicBool,
    connections: AtomicUsize,
    over: AtomicBool,
    written: AtomicUsize,
}

impl World {
    /// Runs the client. After each interruption, it continues at the next instance.
    async fn watch(&self) -> Result<()> {
        let mut last: Option<String> = None;
        for target in (0..self.urls.len()).cycle() {
            let url = self.urls[target].lock().clone();
            let Ok(mut events) = Events::open(&url, "", last.as_deref()).await else {
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            };
            self.connections.fetch_add(1, SeqCst);
            while let Ok(event) = events.next().await {
                last = event.id.or(last);
                match event.name.as_str() {
                    "state" => {
                        let id = event.data["object_id"].as_str().context("no id")?;
                        let version = event.data["version"].as_i64().context("no version")?;
                        let mut seen = self.seen.lock();
                        seen.entry(id.to_owned()).or_default().push(version);
                    }
                    "live" => {
                        ensure!(!self.live.swap(true, SeqCst), "a second snapshot");
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }

    async fn write(&self, number: usize) -> Result<()> {
        let client = reqwest::Client::builder().no_proxy().build()?;
        let path = format!("/v1/objects/watched-{number}.example.com?wait=5s");
        let mut target = number;
        while !self.over.load(SeqCst) {
            target = (target + 1) % self.urls.len();
            let url = self.urls[target].lock().clone();
            let verdict = ["CLEAR", "UNDER_ATTACK"][self.written.load(SeqCst) % 2];
            let put = client.put(format!("{url}{path}"));
            let put = put.json(&json!({"verdict": verdict})).timeout(SILENCE);
            // Do not count a failed request: it is unknown whether it was applied. The test compares the client with
            // the states topic.
            if put
                .send()
                .await
                .is_ok_and(|answer| answer.status().is_success())
            {
                self.written.fetch_add(1, SeqCst);
            }
        }
        Ok(())
    }

    async fn inflict(&self, fault: usize, service: &mut Service, target: usize) -> Result<()> {
        match fault % 3 {
            0 => service.kill().await?,
            1 => {
                service.pause()?;
                // The pause is the length of the fault. It does not wait for a condition.
                tokio::time::sleep(SUSPENDED_FOR).await;
                service.resume()?;
                return service.ready().await;
            }
            _ => ensure!(service.terminate().await? == 0),
        }
        service.restart().await?;
        *self.urls[target].lock() = service.url().await?;
        service.ready().await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_gets_every_transition_once() -> Result<()> {
    let seconds = std::env::var("WATCH_SECONDS").ok();
    let seconds = seconds.map_or(Ok(0), |seconds| seconds.parse())?;
    let end = Instant::now() + Duration::from_secs(seconds);
    run_test("watch", async |app| {
        let mut services = Vec::new();
        let mut urls = Vec::new();
        for name in ["a", "b", "c"] {
            services.push(app.state_service(name, &[("partitions", "6")])?);
        }
        for service in &services {
            service.ready().await?;
            urls.push(Mutex::new(service.url().await?));
        }
        let world = World {
            urls,
            seen: Mutex::default(),
            live: AtomicBool::default(),
            connections: AtomicUsize::default(),
            over: AtomicBool::default(),
            written: AtomicUsize::default(),
        };
        let faults = async {
            let live = async || Ok(world.live.load(SeqCst));
            until("the watcher is live", TIMEOUT, live, |live| *live).await?;
            let mut faults = 0;
            while faults < 3 || Instant::now() < end {
                let target = faults % services.len();
                world.inflict(faults + faults / 3, &mut services[target], target).await?;
                faults += 1;
            }
            world.over.store(true, SeqCst);
            anyhow::Ok(faults)
        };
        let writers = async {
            let live = async || Ok(world.live.load(SeqCst));
            until("the watcher is live", TIMEOUT, live, |live| *live).await?;
            let writers = (0..WRITERS).map(|number| world.write(number));
            futures_util::future::try_join_all(writers).await
        };
        let compare = async {
            let (faults, _) = tokio::try_join!(faults, writers)?;
            let mut expected: BTreeMap<String, Vec<i64>> = BTreeMap::new();
            for (record, state) in app.topics()?.states().await? {
                let version = state.context("nothing was deleted")?.version;
                expected.entry(record.key_text()).or_default().push(version);
            }
            let seen = async || Ok(world.seen.lock().clone());
            until("the watcher has all transitions", TIMEOUT, seen, |seen| *seen == expected).await?;
            let transitions: usize = expected.values().map(Vec::len).sum();
            println!(
                "{faults} faults, {} connections, {transitions} transitions: none missed, none twice",
                world.connections.load(SeqCst)
            );
            ensure!(transitions > 50, "only {transitions} transitions");
            Ok(())
        };
        tokio::select! {
            watched = world.watch() => watched,
            compared = compare => compared,
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_is_followed_by_transitions_from_and_to_the_filter() -> Result<()> {
    run_test("watch-filter", async |app| {
        let a = app.state_service("a", &[])?;
        let b = app.state_service("b", &[])?;
        a.ready().await?;
        b.ready().await?;
        let (a, b) = (a.api().await?, b.api().await?);
        let set = async |id: &str, verdict| {
            let set = Set {
                verdict,
                ..Set::default()
            };
            a.set(id, &set).await
        };
        set("calm.example.com", "CLEAR").await?;
        set("shop.example.com", "UNDER_ATTACK").await?;
        let mut events = Events::open(b.url(), "?verdict=UNDER_ATTACK", None).await?;
        let first = events.news().await?;
        ensure!(
            first.name == "state" && first.data["object_id"] == "shop.example.com",
            "{first:?}"
        );
        ensure!(first.id.is_none(), "{first:?}");
        let live = events.news().await?;
        ensure!(live.name == "live" && live.id.is_some(), "{live:?}");
        set("calm.example.com", "CLEAR").await?;
        set("shop.example.com", "CLEAR").await?;
        let ended = events.news().await?;
        let path = "/v1/objects/shop.example.com";
        ensure!(ended.data["verdict"] == "CLEAR", "{ended:?}");
        a.delete("shop.example.com").await?;
        let deleted = events.news().await?;
        ensure!(deleted.name == "deleted" && deleted.data["object_id"] == "shop.example.com");

        // At another instance, the watcher gets what it has missed.
        let id = live.id.unwrap_or_default();
        let last = format!("?last_event_id={id}");
        let mut events = Events::open(a.url(), &last, None).await?;
        let mut names = Vec::new();
        for _ in 0..3 {
            names.push(events.news().await?.name);
        }
        // Transitions of different objects can come in any order.
        names.sort();
        ensure!(names == ["deleted", "state", "state"], "{names:?}");
        // A browser that connects again sends the old position in the URL, and the new one in a header. The header must
        // take precedence.
        Events::open(a.url(), "?last_event_id=0", Some(&id)).await?;

        for (query, status) in [
            ("?last_event_id=0.0.0.0.0.0.0.0", 200),
            ("?last_event_id=0", 410),
            ("?last_event_id=x", 400),
            ("?verdict=ATTACKED", 400),
        ] {
            let answer = Events::open(a.url(), query, None).await;
            let found = answer
                .err()
                .map_or("200".to_owned(), |error| error.to_string());
            ensure!(found.starts_with(&status.to_string()), "{query}: {found}");
        }
        let history = a
            .request(Method::GET, &format!("{path}/history"), None)
            .await?;
        ensure!(history.status == StatusCode::NOT_FOUND, "{history:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_history_and_the_summary_survive_a_takeover() -> Result<()> {
    run_test("history", async |app| {
        let mut a = app.state_service("a", &[])?;
        a.ready().await?;
        let first = a.api().await?;
        let set = Set {
            verdict: "UNDER_ATTACK",
            operator: Some("ann"),
            note: Some("drill"),
            ..Set::default()
        };
        first.set("shop.example.com", &set).await?;
        first.clear("shop.example.com").await?;
        let b = app.state_service("b", &[])?;
        b.ready().await?;
        a.kill().await?;
        let api = b.api().await?;
        let history = async || {
            let path = "/v1/objects/shop.example.com/history";
            let answer = api.request(Method::GET, path, None).await?;
            answer.json::<Value>()
        };
        let history = until("the history is there", TIMEOUT, history, |_| true).await?;
        let transitions = history["transitions"]
            .as_array()
            .context("no transitions")?;
        let told: Vec<_> = transitions
            .iter()
            .map(|t| {
                (
                    t["verdict"].as_str(),
                    t["action"].as_str(),
                    t["operator"].as_str(),
                )
            })
            .collect();
        let expected = [
            (Some("UNDETERMINED"), Some("CLEAR_OVERRIDE"), None),
            (Some("UNDER_ATTACK"), Some("SET_STATE"), Some("ann")),
        ];
        ensure!(told == expected, "{told:?}");
        let answer = api.request(Method::GET, "/v1/summary", None).await?;
        let summary = answer.json::<Value>()?;
        let counts: Vec<_> = summary["verdicts"]
            .as_array()
            .context("no verdicts")?
            .iter()
            .map(|count| (count["verdict"].as_str(), count["objects"].as_u64()))
            .collect();
        let expected = [
            (Some("CLEAR"), Some(0)),
            (Some("UNDER_ATTACK"), Some(0)),
            (Some("UNDETERMINED"), Some(1)),
        ];
        ensure!(counts == expected && summary["objects"] == 1, "{summary}");
        let path = "/v1/objects/shop.example.com/votes-needed";
        let needed = api
            .request(Method::GET, path, None)
            .await?
            .json::<Value>()?;
        ensure!(needed == json!({"CLEAR": 2, "UNDER_ATTACK": 2}), "{needed}");
        Ok(())
    })
    .await
}

/// A client may have the position after the last transition. An instance that begins to read must know this position,
/// even if that transition is old.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_reader_knows_the_position_after_the_last_transition() -> Result<()> {
    run_test("quiet", async |app| {
        let a = app.state_service("a", &[("partitions", "1")])?;
        a.ready().await?;
        let set = Set {
            verdict: "CLEAR",
            ..Set::default()
        };
        a.api().await?.set("shop.example.com", &set).await?;
        let topic = app.names().states;
        let last = app.topics()?.read(&topic).await?;
        let last = last.last().context("there is no transition")?.offset;
        let kafka = common::kafka::KafkaArgs {
            bootstrap_servers: app.bootstrap().to_owned(),
            kafka: Vec::new(),
        };
        let in_an_hour_ms = common::now_ms() + 3_600_000;
        let settings = kafka.consumer("e2e", app.id());
        let begin = TopicReader::connect(&settings, &topic)?.positions_since(in_an_hour_ms)?;
        ensure!(begin[&0] <= last + 1, "{begin:?}, but the last is {last}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_starts_again_after_the_states_topic_was_created_again() -> Result<()> {
    run_test("watch-new", async |app| {
        let service = app.state_service("a", &[("partitions", "1")])?;
        service.ready().await?;
        let (api, topics) = (service.api().await?, app.topics()?);
        let mut events = Events::open(api.url(), "", None).await?;
        ensure!(events.news().await?.name == "live");
        // The instance learns the id of the topic a second after its start, and sends a sign of life after two.
        ensure!(events.next().await?.name == "alive");
        topics.recreate(&topics.names().states).await?;
        let has_ended = async { while events.next().await.is_ok() {} };
        tokio::time::timeout(TIMEOUT, has_ended).await?;
        ensure!(service.end_of_log().contains("watchers start again"));
        let mut events = Events::open(api.url(), "", None).await?;
        ensure!(events.news().await?.name == "live");
        let set = Set {
            verdict: "CLEAR",
            ..Set::default()
        };
        api.set("shop.example.com", &set).await?;
        ensure!(events.news().await?.data["object_id"] == "shop.example.com");
        Ok(())
    })
    .await
}
