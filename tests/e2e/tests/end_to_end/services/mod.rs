//! Tests services that do not vote. Most run `tests/counter`, in whose counts any lost or repeated record shows.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use e2e::{Api, Application, Service, TIMEOUT, Topics, eventually};
use reqwest::Method;
use serde::Deserialize;
use serde_json::{Value, json};

mod agent_monitor;
mod domains;
mod guarantees;
mod source;
mod writes;

const USERS: usize = 8;

/// A value of the counter.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
struct User {
    calls: i64,
    stored_calls: i64,
    last_call_ms: i64,
    idle_since_ms: Option<i64>,
}

async fn start(app: &Application, name: &str, flags: &[(&str, &str)]) -> Result<Service> {
    let service = app.scenario("counter", name, flags)?;
    service.ready().await.map(|()| service)
}

/// Runs a command of the counter, which must end with `code` and say `text`.
async fn run(app: &Application, line: &str, code: i32, text: &str) -> Result<()> {
    let (found, said) = app
        .command("counter", &Vec::from_iter(line.split(' ')))
        .await?;
    ensure!(
        found == Some(code) && said.contains(text),
        "{line}: {found:?} {said}"
    );
    Ok(())
}

/// Writes a call without a key.
async fn call(topics: &Topics, topic: &str, json: &Value) -> Result<()> {
    let value = json.to_string();
    topics
        .produce(topic, None, None, Some(value.as_bytes()))
        .await
        .map(drop)
}

/// Writes one call of each user.
async fn round(topics: &Topics, topic: &str) -> Result<()> {
    for user in 0..USERS {
        call(topics, topic, &json!({"user": format!("user-{user}")})).await?;
    }
    Ok(())
}

async fn get(api: &Api, path: &str) -> Result<Value> {
    api.request(Method::GET, &format!("/v1/{path}"), None)
        .await?
        .json()
}

/// Waits until each user of [`round`] has this number of calls, in its value and in the named store.
async fn counted(service: &Service, calls: i64) -> Result<()> {
    eventually("all calls are counted", 2 * TIMEOUT, async || {
        let page = get(&service.api().await?, "objects?after=user-").await?;
        let users = Vec::<User>::deserialize(&page["objects"])?;
        let is_exact = |user: &User| (user.calls, user.stored_calls) == (calls, calls);
        ensure!(
            users.len() == USERS && users.iter().all(is_exact),
            "{users:?}"
        );
        Ok(())
    })
    .await
}

/// The counts that were published for each key, in their order. A tombstone is 0.
async fn published(app: &Application) -> Result<BTreeMap<String, Vec<i64>>> {
    let (topics, mut all) = (app.topics()?, BTreeMap::<_, Vec<_>>::new());
    for record in topics.read(&app.names().states).await? {
        let mut user = User::default();
        if let Some(value) = &record.value {
            let (id, datum) = common::avro::wire::split(value)?;
            user = topics.registry().resolve(id).await?.read(datum)?;
        }
        all.entry(record.key_text()).or_default().push(user.calls);
    }
    Ok(all)
}

/// Checks that each count up to `calls` was published once.
async fn published_once(app: &Application, calls: i64) -> Result<()> {
    let all = published(app).await?;
    for user in 0..USERS {
        let counts = all
            .get(&format!("user-{user}"))
            .context("nothing was published")?;
        ensure!(counts.iter().copied().eq(1..=calls), "{counts:?}");
    }
    Ok(())
}

/// Waits until the instance `a` runs this number of partitions, and `b` the others.
async fn shared(service: &Service, of_a: usize) -> Result<()> {
    eventually("the partitions are shared", TIMEOUT, async || {
        let cluster = service.api().await?.cluster().await?;
        let running = (cluster.running_at("a"), cluster.running_at("b"));
        ensure!(running == (of_a, cluster.tasks.len() - of_a), "{running:?}");
        Ok(())
    })
    .await
}
