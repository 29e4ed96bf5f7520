//! A rule file reads the topics of three sensors, each in its own format and with its own mapping.

use std::{collections::BTreeMap, fs};

use anyhow::{Context as _, Result, ensure};
use common::{
    avro::{Encoder, wire},
    now_ms,
};
use e2e::{Application, Service, TIMEOUT, Topics, eventually, run_test, until};
use rdkafka::producer::Producer as _;
use serde_json::{Value, json};

use super::{faults::open_transaction, get, problems, state_with, until_clock_shows};

const RULES: &str = r#"
    name = "hosts"
    quorum = 0
    verdicts = [{ name = "CLEAN", severity = "normal" }, { name = "COMPROMISED", severity = "critical", votes = 2 }]"#;
/// Each sensor has other names for the same things.
const MAPPINGS: [&str; 3] = [
    "object = '/hosts'\ntime = '/at'\nskip_if = '{{ item.level < 10 }}'",
    "object = '/names'\ntime = '/seen/at'\nskip_if = '/is_noise'",
    "object = '/targets'\ntime = '/micros'\nskip_if = \"{{ item.kind == 'FLOW' }}\"",
];
const AVRO: &str = r#"{"type": "record", "name": "Event", "fields": [
    {"name": "packet", "type": "bytes"},
    {"name": "kind", "type": {"type": "enum", "name": "Kind", "symbols": ["FLOW", "ALERT"]}},
    {"name": "targets", "type": {"type": "array", "items": "string"}},
    {"name": "micros", "type": {"type": "long", "logicalType": "timestamp-micros"}}]}"#;
const SOURCE_RECORDS: &str = "shared_state_source_records_total";

/// The first sensor writes JSON after the prefix of a registry that is not ours, the second one in the envelope of Kafka Connect,
/// and the third one Avro.
pub(super) struct Sensors<'a> {
    app: &'a Application,
    pub(super) topics: Topics,
    pub(super) names: [String; 3],
    encoder: Encoder<Value>,
}

impl<'a> Sensors<'a> {
    pub(super) async fn create(app: &'a Application) -> Result<Self> {
        let topics = app.topics()?;
        let names = ["a", "b", "c"].map(|name| format!("{}.{name}", app.id()));
        fs::write(app.folder().join("hosts.toml"), RULES)?;
        for (sensor, name) in names.iter().enumerate() {
            topics.create(name, 2).await?;
            let settings = [("cleanup.policy", "delete"), ("retention.ms", "-1")];
            topics.configure(name, &settings).await?;
            let path = app.folder().join(format!("{sensor}.toml"));
            fs::write(path, MAPPINGS[sensor])?;
        }
        let encoder = topics.registry().encoder(&names[2], AVRO).await;
        Ok(Self {
            app,
            topics,
            names,
            encoder,
        })
    }

    fn file(&self, name: &str) -> String {
        self.app.folder().join(name).display().to_string()
    }

    /// The value of `--source-topic` for these sensors.
    fn setting(&self, sensors: &[usize]) -> String {
        let one = |sensor: &usize| {
            let mapping = self.file(&format!("{sensor}.toml"));
            format!("{}={mapping}", self.names[*sensor])
        };
        Vec::from_iter(sensors.iter().map(one)).join(",")
    }

    pub(super) fn start(
        &self,
        name: &str,
        sensors: &[usize],
        more: &[(&str, &str)],
    ) -> Result<Service> {
        let rules = self.file("hosts.toml");
        let setting = self.setting(sensors);
        let flags = [
            ("scenario", &*rules),
            ("source-topic", &setting),
            ("partitions", "2"),
        ];
        self.app.state_service(name, &[&flags, more].concat())
    }

    pub(super) fn value(
        &self,
        sensor: usize,
        hosts: &[&str],
        is_finding: bool,
        at_ms: i64,
    ) -> Result<Vec<u8>> {
        Ok(match sensor {
            0 => {
                let json = json!({"hosts": hosts, "at": at_ms, "level": if is_finding { 12 } else { 3 }, "date": null});
                [wire::header(2_000_000_000), json.to_string().into_bytes()].concat()
            }
            1 => {
                let json = json!({"names": hosts, "seen": {"at": at_ms}, "is_noise": !is_finding});
                let envelope = json!({"schema": {"type": "struct", "fields": []}, "payload": json});
                envelope.to_string().into_bytes()
            }
            _ => {
                let kind = if is_finding { "ALERT" } else { "FLOW" };
                let event = json!({"packet": "\u{1}", "kind": kind, "targets": hosts, "micros": at_ms * 1_000});
                self.encoder.encode(&event)?
            }
        })
    }

    /// The value is also the key, which spreads the records over the partitions.
    pub(super) async fn write(&self, sensor: usize, value: &[u8]) -> Result<()> {
        let topic = &self.names[sensor];
        let written = self.topics.produce(topic, None, Some(value), Some(value));
        written.await.map(drop)
    }

    /// Writes a finding, and a record that is none.
    async fn find_at(&self, sensor: usize, hosts: &[&str], at_ms: i64) -> Result<()> {
        self.write(sensor, &self.value(sensor, hosts, true, at_ms)?)
            .await?;
        self.write(sensor, &self.value(sensor, &["noise"], false, at_ms)?)
            .await
    }

    pub(super) async fn find(&self, sensor: usize, hosts: &[&str]) -> Result<()> {
        self.find_at(sensor, hosts, now_ms()).await
    }

    /// Waits until the reports topic has exactly these numbers of copies, by host.
    pub(super) async fn has_copies(&self, expected: &BTreeMap<String, usize>) -> Result<()> {
        let look = async || {
            let mut counts = BTreeMap::new();
            for record in self.topics.read(&self.topics.names().reports).await? {
                *counts.entry(record.key_text()).or_default() += 1;
            }
            counts.retain(|key: &String, _| !key.starts_with('.'));
            Ok(counts)
        };
        until("all is copied", 2 * TIMEOUT, look, |found| {
            found == expected
        })
        .await?;
        Ok(())
    }

    pub(super) async fn verdicts(&self, host: &str) -> Result<Vec<String>> {
        let states = self.topics.states_of(host).await?.into_iter().flatten();
        Ok(states.map(|state| state.verdict).collect())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_record_of_each_topic_counts_once_despite_kills() -> Result<()> {
    run_test("several-kills", async |app| {
        let sensors = Sensors::create(app).await?;
        let start = |name| sensors.start(name, &[0, 1, 2], &[("freshness", "1h")]);
        let mut both = [start("a")?, start("b")?];
        both[0].ready().await?;
        let mut expected = BTreeMap::new();
        for round in 0..3 {
            let owner = eventually("partition 0 has an owner", TIMEOUT, async || {
                let cluster = both[0].api().await?.cluster().await?;
                let first = cluster.tasks.first().filter(|task| task.running);
                let owner = first.and_then(|task| task.owner.as_deref());
                Ok(usize::from(owner.context("none")? == "b"))
            })
            .await?;
            for number in 0..30 {
                let hosts = ["web", "db"].map(|name| format!("{name}-{round}-{number}"));
                for sensor in 0..3 {
                    sensors.find(sensor, &[&hosts[0], &hosts[1]]).await?;
                }
                expected.extend(hosts.map(|host| (host, 3)));
                if number == 10 + 7 * round {
                    both[owner].kill().await?;
                }
            }
            both[owner].restart().await?;
            sensors.has_copies(&expected).await?;
        }
        state_with(&both[0], "db-2-29", "COMPROMISED", 3).await?;
        ensure!(sensors.topics.dead_letters().await?.is_empty());
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_can_be_added_and_removed_and_a_bad_record_names_its_format() -> Result<()> {
    run_test("several-added", async |app| {
        let sensors = Sensors::create(app).await?;
        let hour = [("freshness", "1h")];
        let mut service = sensors.start("a", &[0], &hour)?;
        service.ready().await?;
        sensors.find(0, &["web"]).await?;
        sensors.find_at(2, &["web"], now_ms() - 2_000).await?;
        sensors.find(2, &["web"]).await?;
        state_with(&service, "web", "CLEAN", 1).await?;
        service.terminate().await?;

        // Of the past of a new topic, only the latest report of each vote is copied.
        let mut service = sensors.start("a", &[2, 0], &hour)?;
        state_with(&service, "web", "COMPROMISED", 2).await?;
        sensors.has_copies(&[("web".to_owned(), 2)].into()).await?;

        let protobuf = json!({"schemaType": "PROTOBUF", "schema": "syntax = \"proto3\"; message Event { string host = 1; }"});
        let url = format!("{}/subjects/{}-other/versions", app.registry_url(), app.id());
        let response = reqwest::Client::builder().no_proxy().build()?.post(url).json(&protobuf).send();
        let id = response.await?.error_for_status()?.json::<Value>().await?["id"].as_u64();
        let prefix = wire::header(id.context("no id")?.try_into()?);
        sensors.write(2, &[&prefix, &b"\0\x0a\x03web"[..]].concat()).await?;
        sensors.write(2, b"\x03\x000123456789abcdef{}").await?;
        let look = async || sensors.topics.dead_letters().await;
        let letters = until("two dead letters", TIMEOUT, look, |all| all.len() == 2).await?;
        for format in ["but Protobuf", "AWS Glue"] {
            let mut all = letters.iter().filter(|one| one.topic == sensors.names[2]);
            ensure!(all.any(|one| one.detail.contains(format)), "{letters:?}");
        }
        let counts = async || {
            let metrics = service.metrics().await?;
            let count = |outcome| metrics.sum(SOURCE_RECORDS, &[("topic", &sensors.names[2]), ("outcome", outcome)]);
            Ok(["copied", "skipped", "rejected"].map(count))
        };
        until("the records are counted", TIMEOUT, counts, |all| *all == [1.0, 3.0, 2.0]).await?;
        service.terminate().await?;

        // A topic that is no longer read holds up nothing, even when it is deleted.
        sensors.topics.delete(&sensors.names[0]).await?;
        let service = sensors.start("a", &[2], &hour)?;
        sensors.find(2, &["db"]).await?;
        service.ready().await?;
        sensors.has_copies(&[("web".to_owned(), 2), ("db".to_owned(), 1)].into()).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_topic_is_named_and_causes_no_false_alarm_or_all_clear() -> Result<()> {
    run_test("several-stalled", async |app| {
        let sensors = Sensors::create(app).await?;
        let expected = format!("{}=1h", sensors.names[2]);
        let flags = [
            ("freshness", "15s"),
            ("open-transaction-limit", "1s"),
            ("expect-agent", &expected),
        ];
        let service = sensors.start("a", &[0, 1, 2], &flags)?;
        service.ready().await?;
        let began_ms = now_ms();
        sensors.find(0, &["lasting", "apart"]).await?;
        sensors.find(1, &["lasting"]).await?;
        sensors.find(2, &[]).await?;
        state_with(&service, "lasting", "COMPROMISED", 2).await?;
        let look = async || get(&service, "/v1/agents").await;
        until("the quiet sensor is heard", TIMEOUT, look, |agents| {
            let mut all = agents["agents"].as_array().into_iter().flatten();
            all.any(|one| one["agent_id"] == sensors.names[2] && one["last_heard_ms"].is_i64())
        })
        .await?;

        // The second sensor renews its finding behind an open transaction, and adds one long after that of the first sensor.
        let open = open_transaction(app, &sensors.names[1], &[0, 1], b"{}")?;
        for renewal_ms in [began_ms + 9_000, began_ms + 18_000] {
            until_clock_shows(renewal_ms).await?;
            sensors.find(0, &["lasting"]).await?;
            sensors.find(1, &["lasting"]).await?;
        }
        sensors.find(1, &["apart"]).await?;
        let details = problems(&service, &["source_stalled"]).await?;
        let named = format!(
            "of topic {} has stalled: an open transaction",
            sensors.names[1]
        );
        ensure!(details.contains(&named), "{details}");
        sensors.find(0, &["others"]).await?;
        sensors.find(2, &["others"]).await?;
        state_with(&service, "others", "COMPROMISED", 2).await?;
        service.ready().await?;
        ensure!(sensors.verdicts("lasting").await? == ["CLEAN", "COMPROMISED"]);

        open.abort_transaction(TIMEOUT)?;
        let look = async || sensors.verdicts("lasting").await;
        until("the alarm ends", TIMEOUT, look, |all| all.len() == 3).await?;
        let states = sensors.topics.states_of("lasting").await?;
        let end = states[2].as_ref().context("no state")?;
        ensure!(end.since_ms >= began_ms + 33_000, "{states:?}");
        ensure!(sensors.verdicts("apart").await? == ["CLEAN"]);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backtest_reads_the_topics_before_the_service_has_run() -> Result<()> {
    run_test("several-backtest", async |app| {
        const HOUR_MS: i64 = 3_600_000;
        let sensors = Sensors::create(app).await?;
        let day_ms = now_ms() - 72 * HOUR_MS;
        sensors.find_at(2, &["web", "apart"], day_ms).await?;
        sensors.find_at(1, &["apart"], day_ms + 2 * HOUR_MS).await?;
        sensors.find_at(0, &["web"], day_ms + HOUR_MS / 2).await?;
        sensors.write(1, b"{\"names\": \"web\"}").await?;
        let rules = sensors.file("hosts.toml");
        let setting = sensors.setting(&[0, 1, 2]);
        let backtest = async |more: &str| {
            let mut args = vec!["backtest", "--scenario", &rules, "--source-topic", &setting];
            args.extend(["--freshness=1h", "--today=freshness=1h", "--since=7d", more]);
            let (code, said) = app.command("state-service", &args).await?;
            ensure!(code == Some(0), "{said}");
            Ok(said)
        };
        let found: Value = serde_json::from_str(&backtest("--json").await?)?;
        let troubles = found["troubles"].as_array().context("no list")?;
        ensure!(troubles.len() == 1, "{found}");
        let incident = &troubles[0]["new"][0];
        ensure!(incident["began_ms"] == day_ms + HOUR_MS / 2, "{found}");
        let text = backtest("--max-rate=1000").await?;
        for part in [
            ".b: records: 3, skipped: 1, rejected: 1, reports: 1",
            "the first rejected record: mapping 1: no time at /seen/at",
            "web  COMPROMISED for 30m",
        ] {
            ensure!(text.contains(part), "{text}");
        }
        Ok(())
    })
    .await
}
