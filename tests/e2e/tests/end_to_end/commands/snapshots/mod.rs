//! Tests `export`, `import`, `repartition` and `reset`, and changes of the rules with data stored.

use std::sync::Arc;

use anyhow::{Result, ensure};
use common::schema::ObjectState;
use e2e::{Application, Service, TIMEOUT, eventually, until};
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use reqwest::Method;
use serde_json::{Value, json};

mod clusters;
mod evictions;
mod export;
mod repartition;
mod reset;
mod restore;
mod rule_keys;
mod rules;

/// A notifier with a route to PagerDuty, and the server that stands for that.
struct Pager {
    events: Arc<Mutex<Vec<String>>>,
    routes: String,
    notifier: Service,
}

impl Pager {
    /// Returns when it has paged for what [`fill`] does: two attacks, and one acknowledgement.
    async fn start(app: &Application) -> Result<Self> {
        let (events, listener) = (
            Arc::<Mutex<Vec<String>>>::default(),
            tokio::net::TcpListener::bind("127.0.0.1:0").await?,
        );
        let url = format!("http://{}/v2/enqueue#receiver=KEY", listener.local_addr()?);
        let (received, routes) = (
            Arc::clone(&events),
            format!(
                "[[routes]]\nname = 'pager'\nrecipients = ['webhook+{url}']\ntemplate = 'pagerduty'"
            ),
        );
        let accept = async move |event: String| {
            received.lock().push(event);
            (reqwest::StatusCode::ACCEPTED, r#"{"status": "success"}"#)
        };
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(accept)).into_future());
        let notifier = app.notifier("pager", "smtp://localhost", &routes, &[])?;
        let pager = Self {
            events,
            routes,
            notifier,
        };
        pager.events_at_least(3).await?;
        Ok(pager)
    }

    /// Replaces the notifier by one for `app`.
    fn move_to(&mut self, app: &Application) -> Result<()> {
        self.notifier = app.notifier("pager", "smtp://localhost", &self.routes, &[])?;
        Ok(())
    }

    fn events(&self) -> Vec<String> {
        self.events.lock().clone()
    }

    async fn events_at_least(&self, count: usize) -> Result<Vec<String>> {
        let look = async || Ok(self.events());
        until("events at the pager", 2 * TIMEOUT, look, |all| {
            all.len() >= count
        })
        .await
    }

    /// All events, once one has this text.
    async fn events_until(&self, text: &str) -> Result<Vec<String>> {
        let look = async || Ok(self.events());
        until(text, 2 * TIMEOUT, look, |all| {
            all.iter().any(|one| one.contains(text))
        })
        .await
    }

    /// Pages for a new attack on `site`, and acknowledges that.
    async fn acknowledge(&self, service: &Service, site: &str) -> Result<Vec<String>> {
        vote(service, &[site], "edge", "UNDER_ATTACK").await?;
        let paged = self.events_until(site).await?.len();
        put(
            service,
            &format!("objects/{site}/acknowledgement"),
            json!({"operator": "ann"}),
        )
        .await?;
        self.events_at_least(paged + 1).await
    }
}

/// A command that is killed when it is dropped.
fn command(app: &Application, line: &str) -> Result<tokio::process::Command> {
    let mut command = tokio::process::Command::new(e2e::binary("state-service")?);
    command
        .args(line.split(' '))
        .current_dir(app.folder())
        .kill_on_drop(true);
    command.args([
        "--application-id",
        app.id(),
        "--bootstrap-servers",
        app.bootstrap(),
        "--schema-registry-url",
        app.registry_url(),
    ]);
    Ok(command)
}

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
    let report = json!({"agent_id": agent, "verdict": verdict});
    for some in sites.chunks(200) {
        try_join_all(
            some.iter()
                .map(|site| send_report(service, site.as_ref(), report.clone())),
        )
        .await?;
    }
    Ok(())
}

/// Returns when the report is applied. The route for batches cannot wait for that.
async fn send_report(service: &Service, site: &str, report: Value) -> Result<()> {
    let path = format!("objects/{}/reports?wait=30s", site.replace('/', "%2F"));
    let answer = call(service, Method::POST, &path, report).await?;
    ensure!(answer["applied"] == true, "{site}: {answer}");
    Ok(())
}

/// All states, once the service has processed the reports so far.
async fn states(app: &Application, service: &Service) -> Result<Vec<ObjectState>> {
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

/// Checks that the service has these states as soon as it says that it is not behind, which a replay is until its end.
async fn regains_states(
    app: &Application,
    service: &Service,
    expected: &[ObjectState],
) -> Result<()> {
    service.ready().await?;
    let look = async || Ok(get(service, "agents?expected=true").await?["behind_ms"].as_i64());
    let is_current = |behind_ms: &Option<i64>| behind_ms.is_some_and(|ms| ms <= 10_000);
    until("the service is current", TIMEOUT, look, is_current).await?;
    let found = states(app, service).await?;
    let difference = found
        .iter()
        .zip(expected)
        .find(|(found, expected)| found != expected);
    ensure!(found == expected, "{} objects; {difference:?}", found.len());
    Ok(())
}

fn sites(count: usize) -> Vec<String> {
    (0..count)
        .map(|number| format!("site-{number:03}.example"))
        .collect()
}

/// Gives the sites an acknowledged alarm, an open one, an override, silences, a deletion, and the votes of a muted agent.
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
    put(
        service,
        "silences/group",
        json!({"objects": ["site-004.*"], "expires_in": "1h"}),
    )
    .await?;
    let look = async || get(service, "objects/site-004.example").await;
    until("the silence", TIMEOUT, look, |state| {
        state["silence"].is_object()
    })
    .await?;
    vote(service, &["deleted.example"], "edge", "CLEAR").await?;
    service
        .api()
        .await?
        .delete("deleted.example")
        .await
        .map(drop)
}
