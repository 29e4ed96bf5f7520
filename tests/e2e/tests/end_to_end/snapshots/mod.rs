//! Tests `export`, `import` and `repartition`, and changes of the rules with data stored.

use anyhow::{Result, ensure};
use common::schema::State;
use e2e::{Application, Service, TIMEOUT, eventually};
use reqwest::Method;
use serde_json::{Value, json};

mod repartition;
mod restore;
mod rules;

/// Runs a command, which must end with `code` and say `text`.
async fn run(app: &Application, line: &str, code: i32, text: &str) -> Result<String> {
    let (found, said) = app
        .command("state-service", &Vec::from_iter(line.split_whitespace()))
        .await?;
    ensure!(
        found == Some(code) && said.contains(text),
        "{line}: {found:?} {said}"
    );
    Ok(said)
}

async fn call(service: &Service, method: Method, path: &str, body: Value) -> Result<Value> {
    let body = Some(&body).filter(|body| !body.is_null());
    service
        .api()
        .await?
        .request(method, &format!("/v1/{path}"), body)
        .await?
        .json()
}

async fn get(service: &Service, path: &str) -> Result<Value> {
    call(service, Method::GET, path, Value::Null).await
}

async fn put(service: &Service, path: &str, body: Value) -> Result<()> {
    call(service, Method::PUT, &format!("{path}?wait=30s"), body)
        .await
        .map(drop)
}

async fn vote(
    service: &Service,
    sites: &[impl AsRef<str>],
    agent: &str,
    verdict: &str,
) -> Result<()> {
    let reports = sites
        .iter()
        .map(|site| json!({"object_id": site.as_ref(), "agent_id": agent, "verdict": verdict}));
    call(service, Method::POST, "reports?wait=30s", reports.collect())
        .await
        .map(drop)
}

/// All states, once the service has processed the reports so far.
async fn states(app: &Application, service: &Service) -> Result<Vec<State>> {
    service.ready().await?;
    let (topics, reports) = (app.topics()?, app.names().reports);
    let ends = topics.ends(&reports).await?;
    eventually("no lag", TIMEOUT, async || {
        let at = topics.committed(app.id(), &reports).await?;
        ensure!(
            ends.iter()
                .all(|(partition, end)| at.get(partition).unwrap_or(&0) >= end),
            "{at:?}"
        );
        Ok(service.api().await?.list("?limit=1000").await?.objects)
    })
    .await
}

fn sites(count: usize) -> Vec<String> {
    (0..count)
        .map(|number| format!("site-{number:03}.example"))
        .collect()
}

/// Gives the sites an acknowledged alarm, an open one, an override, a silence, a deletion, and the votes of a muted agent.
async fn fill(service: &Service, sites: &[String]) -> Result<()> {
    service.ready().await?;
    put(service, "agents/broken/mute", json!({"operator": "ann"})).await?;
    vote(service, sites, "broken", "UNDER_ATTACK").await?;
    vote(service, &sites[..2], "edge", "UNDER_ATTACK").await?;
    vote(service, &sites[2..], "edge", "CLEAR").await?;
    put(
        service,
        "objects/site-000.example/acknowledgement",
        json!({"operator": "ann"}),
    )
    .await?;
    put(
        service,
        "objects/site-002.example",
        json!({"verdict": "CLEAR", "note": "a \"test\"\n"}),
    )
    .await?;
    put(
        service,
        "objects/site-003.example/silence",
        json!({"expires_in": "1h"}),
    )
    .await?;
    vote(service, &["deleted.example"], "edge", "CLEAR").await?;
    service
        .api()
        .await?
        .delete("deleted.example")
        .await
        .map(drop)
}
