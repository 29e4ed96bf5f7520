//! A sensor's mapping looks up hosts in an inventory that changes, reads records at each entrance, and cannot judge some.

use std::{fmt::Display, fs, path::PathBuf};

use anyhow::{Result, ensure};
use e2e::{Application, Service, TIMEOUT, api::client_builder, run_test, until};
use serde_json::{Value, json};
use tempfile::TempDir;
use test_servers::{MailCatcher, MailOptions, mail::Message};

const RULES: &str = r#"
name = "hosts"
finding = "reason"
fields = { reason = "text", team = "text" }
verdicts = [{ name = "CLEAN", severity = "normal" }, { name = "COMPROMISED", severity = "critical", hold = true, votes = 1 }]
"#;
const MAPPING: &str = r#"
tables = "inventory.csv"
skip_if = "{{ item.severity < 30 }}"
object = "{{ [tables.ip[item.src].host] }}"
fields = { reason = "/name", team = "{{ tables.host[object].team }}" }
"#;
const ROUTES: &str = r#"
[[routes]]
name = "operators"
recipients = ["ops@example.com"]

[[routes]]
name = "data"
recipients = ["data@example.com"]
fields = { team = "data" }
"#;

struct Site<'a> {
    app: &'a Application,
    service: Service,
    folder: TempDir,
    topic: String,
}

impl<'a> Site<'a> {
    async fn start(app: &'a Application, mapping: &str) -> Result<Self> {
        let (folder, topic) = (TempDir::new()?, format!("{}-ids", app.id()));
        let write = |name: &str, text: &str| -> Result<String> {
            fs::write(folder.path().join(name), text)?;
            Ok(folder.path().join(name).display().to_string())
        };
        write("inventory.csv", "ip,host,team\n10.0.0.7,laptop-1,shop\n")?;
        let (rules, mapping) = (write("hosts.toml", RULES)?, write("ids.toml", mapping)?);
        app.topics()?.create(&topic, 1).await?;
        let source = format!("{topic}={mapping}");
        let service = app.state_service(
            "a",
            &[
                ("scenario", &rules),
                ("mapping", &mapping),
                ("source-topic", &source),
            ],
        )?;
        service.ready().await?;
        Ok(Self {
            app,
            service,
            folder,
            topic,
        })
    }

    fn inventory(&self) -> PathBuf {
        self.folder.path().join("inventory.csv")
    }

    async fn produce(&self, record: &impl Display) -> Result<()> {
        let (topics, record) = (self.app.topics()?, record.to_string());
        topics
            .produce(&self.topic, None, Some(b"ids"), Some(record.as_bytes()))
            .await?;
        Ok(())
    }

    async fn post(&self, record: &impl Display) -> Result<Value> {
        let url = format!("{}/v1/hooks/ids?agent=by-http", self.service.url().await?);
        Ok(client_builder()
            .build()?
            .post(url)
            .body(record.to_string())
            .send()
            .await?
            .json()
            .await?)
    }

    async fn wait_for(&self, path: &str, holds: impl Fn(&Value) -> bool) -> Result<Value> {
        let (client, url) = (
            client_builder().build()?,
            format!("{}{path}", self.service.url().await?),
        );
        let look = async || Ok(client.get(&url).send().await?.json::<Value>().await?);
        until(path, TIMEOUT, look, holds).await
    }

    async fn wait_for_alarm(&self, host: &str) -> Result<()> {
        let is_alarm = |state: &Value| state["verdict"] == "COMPROMISED";
        self.wait_for(&format!("/v1/objects/{host}"), is_alarm)
            .await
            .map(drop)
    }
}

fn finding(address: &str) -> Value {
    json!({"severity": "90", "src": address, "name": "Beacon"})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_inventory_applies_at_once_and_a_broken_one_is_reported() -> Result<()> {
    run_test("inventory", async |app| {
        let site = Site::start(app, MAPPING).await?;
        let mail = MailCatcher::start(MailOptions::default()).await?;
        let (smtp, url) = (
            format!("smtp://{}", mail.address()),
            site.service.url().await?,
        );
        let _notifier = app.notifier(
            "notifier",
            &smtp,
            ROUTES,
            &[("service-url", &url), ("outage-after", "10s")],
        )?;

        fs::write(
            site.inventory(),
            "ip;host;team\r\n10.0.0.7;laptop-2;shop\r\n;laptop-2;data\r\n10.0.8.0/24;office;\r\n",
        )?;
        site.wait_for("/v1/cluster", |cluster| cluster["tables"][0]["rows"] == 3)
            .await?;
        site.produce(&finding("10.0.0.7")).await?;
        let is_for_second_team = |one: &Message| {
            one.to == ["data@example.com"] && one.subject().starts_with("COMPROMISED laptop-2")
        };
        mail.wait_for(is_for_second_team, TIMEOUT).await?;

        fs::write(site.inventory(), "ip;host;team\r\n10.0.8.0/24;lapt")?;
        let warning = mail
            .wait_for(
                |one: &Message| one.subject().starts_with("LOOKUP TABLE STALE"),
                TIMEOUT,
            )
            .await?;
        ensure!(warning.text().contains("line 2"), "{}", warning.text());
        site.post(&finding("10.0.8.9")).await?;
        site.wait_for_alarm("office").await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn records_that_cannot_be_judged_are_counted_and_are_no_sign_of_life() -> Result<()> {
    run_test("unjudged", async |app| {
        let site = Site::start(app, MAPPING).await?;
        let renamed = json!({"severity_score": 90, "src": "10.0.0.7", "name": "Beacon"});
        for record in [&renamed, &renamed, &finding("192.0.2.1")] {
            site.produce(record).await?;
            site.post(record).await?;
        }
        let answer = site.post(&json!({"severity": "high"})).await?.to_string();
        ensure!(answer.contains("cannot be compared with 30"), "{answer}");

        let skipped = json!({"field severity is absent": 2, "not in table ip": 1});
        let are_counted =
            |list: &Value| (0..2).all(|index| list["agents"][index]["skipped"] == skipped);
        let list = site.wait_for("/v1/agents", are_counted).await?;
        for agent in [&list["agents"][0], &list["agents"][1]] {
            ensure!(agent["last_heard_ms"].is_null(), "{agent}");
            ensure!(
                agent["last_warning"]
                    .to_string()
                    .contains("lacks the field severity"),
                "{agent}"
            );
        }
        Ok(())
    })
    .await
}

/// What syslog, containers and shippers make of a record.
fn envelopes(record: impl Fn(usize) -> Value) -> Vec<String> {
    vec![
        format!("<10>Jan  9 10:00:00 web-1 falco[7]: {}", record(0)),
        format!(
            "<10>1 2027-01-09T10:00:00.123456+00:00 web-1 falco - - -  {}",
            record(1)
        ),
        format!(
            "2027-01-09T10:00:00.123456+00:00 web-1 falco: {}",
            record(2)
        ),
        format!("2027-01-09T10:00:00.123456789Z stdout F {}", record(3)),
        json!({"log": format!("{}\n", record(4)), "stream": "stdout"}).to_string(),
        json!({"message": record(5).to_string(), "host": {"name": "shipper"}}).to_string(),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn each_entrance_reads_the_same_envelopes_and_times() -> Result<()> {
    const TIMES: [&str; 6] = [
        "%m/%d-%H:%M:%S.000000",
        "%m/%d/%y-%H:%M:%S.000000",
        "%y/%m/%d-%H:%M:%S.000000",
        "%Y-%m-%d %-H:%M:%S +00:00",
        "%-m/%-d/%Y %-I:%M:%S %p",
        "%b %-d, %Y %-I:%M:%S %p",
    ];
    run_test("entrances", async |app| {
        let site = Site::start(app, "require = '/name'\nobject = '/host'\ntime = '/at'\nfields.reason = '/name'").await?;
        let now = jiff::Timestamp::from_second(common::now_ms() / 1_000)?;
        let lines = |entrance: &str| {
            envelopes(|index| json!({"host": format!("{entrance}-{index}"), "name": "Shell", "at": now.strftime(TIMES[index]).to_string()}))
        };
        for (by_topic, by_hook) in lines("topic").iter().zip(lines("hook")) {
            site.produce(by_topic).await?;
            site.post(&by_hook).await?;
        }
        for index in 0..TIMES.len() {
            for entrance in ["topic", "hook"] {
                let has_time = |state: &Value| state["votes"][0]["observed_at_ms"] == now.as_millisecond();
                site.wait_for(&format!("/v1/objects/{entrance}-{index}"), has_time).await?;
            }
        }

        let path = |name| site.folder.path().join(name).display().to_string();
        let [rules, mapping, samples] = ["hosts.toml", "ids.toml", "samples.txt"].map(path);
        fs::write(&samples, lines("file").join("\n"))?;
        let backtest = ["backtest", "--scenario", &rules, "--mapping", &mapping, &samples];
        let (code, said) = app.command("state-service", &backtest).await?;
        let time = format!("\"observed_at_ms\":{}", now.as_millisecond());
        ensure!(code == Some(0) && said.matches(&time).count() == TIMES.len(), "{said}");
        Ok(())
    })
    .await
}
