//! Starts the programs with the settings of `deploy/kubernetes` and `deploy/systemd`. This file has what each
//! installation must be able to do.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use e2e::{TIMEOUT, eventually, until};
use reqwest::{Client, Response};
use serde_json::{Value, json};
use test_servers::{MailCatcher, mail::Message};

mod kubernetes;
mod root;
mod systemd;

const SITE: &str = "shop.example.com";
/// With so little memory, [`MANY`] objects go through a temporary file, as millions do with the default.
const LITTLE_MEMORY: &str = "--memory-mb 64";
const MANY: usize = 2_000;
/// The variables that the tests add to the shipped ones, besides the addresses of the servers.
const TEST_SETTINGS: [(&str, &str); 4] = [
    ("FRESHNESS", "1h"),
    ("QUORUM", "1"),
    ("NOTIFIER_GROUP_WAIT", "0s"),
    ("NOTIFIER_OUTAGE_AFTER", "10s"),
];

fn project_path(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join(path)
}

/// An address of the state service, with a client that may use it.
struct Endpoint {
    client: Client,
    url: String,
}

impl Endpoint {
    async fn get(&self, path: &str) -> Result<Response> {
        let answer = self
            .client
            .get(format!("{}{path}", self.url))
            .send()
            .await?;
        let status = answer.status();
        ensure!(status.is_success(), "{status} {}", answer.text().await?);
        Ok(answer)
    }

    async fn json(&self, path: &str) -> Result<Value> {
        Ok(self.get(path).await?.json().await?)
    }

    async fn report(&self, sites: &[impl AsRef<str>], verdict: &str) -> Result<()> {
        let reports = sites.iter().map(
            |site| json!({"object_id": site.as_ref(), "agent_id": "edge", "verdict": verdict}),
        );
        let request = self.client.post(format!("{}/v1/reports", self.url));
        let answer = request.json(&Value::from_iter(reports)).send().await?;
        let status = answer.status();
        ensure!(status.is_success(), "{status} {}", answer.text().await?);
        Ok(())
    }

    async fn add_many_objects(&self) -> Result<()> {
        let sites = Vec::from_iter((0..MANY).map(|number| format!("site-{number}.example")));
        for some in sites.chunks(500) {
            self.report(some, "CLEAR").await?;
        }
        self.has_objects(MANY).await
    }

    async fn has_objects(&self, count: usize) -> Result<()> {
        let look = async || self.json("/v1/summary").await;
        until("all objects", TIMEOUT, look, |all| all["objects"] == count).await?;
        Ok(())
    }

    async fn an_alarm_is_mailed(&self, mail: &MailCatcher) -> Result<()> {
        self.report(&[SITE], "UNDER_ATTACK").await?;
        let is_alarm = |one: &Message| one.subject().contains(SITE);
        mail.wait_for(is_alarm, TIMEOUT).await.map(drop)
    }

    /// Sends each GET request of the OpenAPI document. [`SITE`] must have an incident.
    async fn answers_each_read(&self) -> Result<()> {
        let incidents = self.eventually_json("/v1/incidents").await?;
        let incident = incidents["incidents"][0]["id"].as_str();
        let incident = incident.with_context(|| format!("no incident: {incidents}"))?;
        let document = self.json("/v1/openapi.json").await?;
        let paths = document["paths"].as_object().context("no paths")?;
        let reads = paths.iter().filter(|(_, path)| path["get"].is_object());
        for (path, _) in reads {
            let path = path
                .replace("incidents/{id}", &format!("incidents/{incident}"))
                .replace("notices/routes", "notices/routes?object={id}")
                .replace("{id}", SITE);
            let what = format!("GET {}{path}", self.url);
            eventually(&what, TIMEOUT, async || self.get(&path).await).await?;
        }
        Ok(())
    }

    async fn eventually_json(&self, path: &str) -> Result<Value> {
        eventually(path, TIMEOUT, async || self.json(path).await).await
    }
}

/// A slow start on a busy machine is an outage too, and would hide the next one. Returns the number of mails so far.
async fn no_outage_is_open(mail: &MailCatcher) -> Result<usize> {
    let look = async || Ok(Vec::from_iter(mail.messages().iter().map(Message::subject)));
    let is_calm = |all: &Vec<String>| {
        let last = all.iter().rfind(|subject| subject.contains("ALERTING"));
        last.is_none_or(|subject| subject.contains("RESTORED"))
    };
    let subjects = until("no open outage", 2 * TIMEOUT, look, is_calm).await?;
    Ok(subjects.len())
}

/// Waits for a mail with `subject` among those after the first `earlier` ones.
async fn is_mailed(mail: &MailCatcher, earlier: usize, subject: &str) -> Result<()> {
    let look = async || Ok(Vec::from_iter(mail.messages().iter().map(Message::subject)));
    let has_come = |all: &Vec<String>| all[earlier..].iter().any(|one| one.contains(subject));
    until(subject, 2 * TIMEOUT, look, has_come).await.map(drop)
}
