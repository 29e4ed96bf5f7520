//! Simulated agents report for a scenario that is not site-attack.

use std::fs;

use anyhow::{Result, ensure};
use common::now_ms;
use e2e::{Application, run_test};
use serde::Deserialize;
use serde_json::{Value, json};

const LINK_REPORT: &str = r#"{"type": "record", "name": "LinkReport", "namespace": "example", "fields": [
    {"name": "object_id", "type": "string"},
    {"name": "agent_id", "type": "string"},
    {"name": "observed_at_ms", "type": {"type": "long", "logicalType": "timestamp-millis"}},
    {"name": "sequence", "type": "long"},
    {"name": "health", "type": {"type": "enum", "name": "Health", "symbols": ["UP", "DOWN"]}},
    {"name": "loss", "type": ["null", "double"], "default": null},
    {"name": "ports", "type": {"type": "array", "items": "int"}}
]}"#;

#[derive(Debug, Deserialize)]
struct LinkReport {
    object_id: String,
    agent_id: String,
    observed_at_ms: i64,
    health: String,
    loss: Option<f64>,
    ports: Vec<i32>,
}

/// Runs `agent-sim`, which must refuse to send anything. Returns the end of its log.
async fn refused(app: &Application, name: &str, arguments: &[&str]) -> Result<String> {
    match app.agents(name, arguments)?.finished().await {
        Ok(()) => anyhow::bail!("{name} was not refused"),
        Err(error) => Ok(error.to_string()),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn agents_write_what_the_application_reads() -> Result<()> {
    run_test("links", async |app| {
        let topics = app.topics()?;
        let topic = topics.names().reports.clone();
        topics.create(&topic, 2).await?;
        // No state service runs here. So register the schemas that it would register, for reports and for a command.
        let registry = topics.registry();
        registry.register(&topic, LINK_REPORT).await?;
        registry.register(&topic, common::schema::SET_STATE).await?;
        let reports = async || topics.decoded::<LinkReport>(&topic, LINK_REPORT).await;

        let profile = app.folder().join("links.toml").display().to_string();
        fs::write(&profile, "[fields]\r\nports = [80, 443]\r\n")?;
        let fleet = [
            "simulate", "--agents=3", "--object=a-b", "--attack=c-d", "--attacked=0", "--ramp-up=0s",
            "--rate=max", "--count=60", "--profile", &profile,
        ];
        let started = now_ms();
        app.agents("fleet", &fleet)?.finished().await?;
        let all = reports().await?;
        ensure!(all.len() == 60, "{} reports", all.len());
        for (record, report) in &all {
            let Some(report) = report else {
                anyhow::bail!("{record:?} has no value");
            };
            let expected = if report.object_id == "c-d" { "DOWN" } else { "UP" };
            ensure!(report.health == expected, "{report:?}");
            ensure!(record.key_text() == report.object_id, "{record:?}");
            ensure!(report.agent_id.starts_with("agent-0") && report.ports == [80, 443], "{report:?}");
            ensure!(report.loss.is_some() && report.observed_at_ms >= started, "{report:?}");
        }

        let recording = app.folder().join("links.ndjson").display().to_string();
        let line = r#"{"object_id":"e-f","agent_id":"me","observed_at_ms":5,"sequence":1,"health":"DOWN","ports":[]}"#;
        fs::write(&recording, format!("{line}\n{{\"object_id\":\"e-f\",\"verdict\":\"CLEAR\"}}\n"))?;
        let replay = ["replay", &recording, "--keep-times"];
        app.agents("replay", &replay)?.finished().await?;
        let all = reports().await?;
        let replayed = all.iter().flat_map(|(_, report)| report).find(|r| r.object_id == "e-f");
        ensure!(all.len() == 61 && replayed.is_some_and(|r| r.observed_at_ms == 5), "{replayed:?}");

        // `agent-sim` must refuse to send the following reports, because the application could not read them.
        let report = ["report", "a-b", "CLEAR", "--agent", "me"];
        let why = refused(app, "report", &report).await?;
        ensure!(why.contains("reads example.LinkReport"), "{why}");
        let other = app.folder().join("other.avsc").display().to_string();
        fs::write(&other, LINK_REPORT.replace("\"DOWN\"]", "\"DOWN\", \"SLOW\"]"))?;
        let why = refused(app, "other", &["simulate", "--count=1", "--schema", &other]).await?;
        ensure!(why.contains("health: is one of UP, DOWN, SLOW, but"), "{why}");
        fs::write(&other, common::schema::SITE_ATTACK_REPORT)?;
        let why = refused(app, "shipped", &["simulate", "--count=1", "--schema", &other]).await?;
        ensure!(why.contains("reads example.LinkReport, and not"), "{why}");
        // The application could read the next reports. But the registry accepts a new field only with a default value.
        let setting = format!("{}/config/{topic}-example.LinkReport", app.registry_url());
        let backward = json!({"compatibility": "BACKWARD"});
        let answer = reqwest::Client::new().put(setting).json(&backward).send().await?;
        answer.error_for_status()?;
        let fields = r#""fields": ["#;
        let field = r#"{"name": "region", "type": "string"},"#;
        fs::write(&other, LINK_REPORT.replace(fields, &format!("{fields}{field}")))?;
        let why = refused(app, "new-field", &["simulate", "--count=1", "--schema", &other]).await?;
        ensure!(why.contains("the registry refuses the schema"), "{why}");
        ensure!(reports().await?.len() == 61, "something was sent");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn check_fields_survive_replay_and_record() -> Result<()> {
    run_test("link-checks", async |app| {
        let topics = app.topics()?;
        let topic = topics.names().reports.clone();
        topics.create(&topic, 1).await?;
        topics.registry().register(&topic, LINK_REPORT).await?;
        let plain = r#"{"object_id":"a-b","agent_id":"me","observed_at_ms":500,"sequence":1,"health":"DOWN","ports":[]}"#;
        let with = |fields: &str| plain.replace('}', &format!(",{fields}}}"));
        let check = with(r#""check_id":"ping","began_at_ms":200,"valid_until_ms":9500"#);
        let replay = async |name: &str, lines: &[&str]| {
            fs::write(app.folder().join("in.ndjson"), lines.join("\n"))?;
            app.agents(name, &["replay", "in.ndjson", "--strict"])?.finished().await
        };
        // The list of all subjects ends after 1,000.
        let versions = format!("{}/subjects/{topic}.checks-example.LinkReport/versions", app.registry_url());
        let has_subject = async || anyhow::Ok(reqwest::get(&versions).await?.status().is_success());

        replay("plain", &[plain]).await?;
        ensure!(!has_subject().await?);
        replay("check", &[&check]).await?;
        ensure!(has_subject().await?);
        let why = format!("{:?}", replay("bad", &["", &with(r#""valid_until_ms":499"#)]).await);
        ensure!(why.contains("line 2: valid_until_ms (499) is before"), "{why}");

        let [plain, check] = &recorded(app).await?[..] else {
            anyhow::bail!("not two reports");
        };
        ensure!(plain.get("check_id").is_none(), "{plain}");
        let at_ms = check["observed_at_ms"].as_i64().unwrap_or_default();
        ensure!(at_ms > 9_500 && check_fields(check) == json!(["ping", at_ms - 300, at_ms + 9_000]), "{check}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_report_by_hand_names_its_check() -> Result<()> {
    run_test("hand-checks", async |app| {
        let topics = app.topics()?;
        let topic = &topics.names().reports;
        topics.create(topic, 1).await?;
        topics.registry().register(topic, common::schema::SITE_ATTACK_REPORT).await?;
        let report = "report a UNDER_ATTACK --agent=me --observed-at=1700000000500 --check=waf --began=1700000000200 --valid-for=9s";
        let report: Vec<_> = report.split(' ').collect();
        app.agents("report", &report)?.finished().await?;
        let all: Vec<_> = recorded(app).await?.iter().map(check_fields).collect();
        ensure!(all == [json!(["waf", 1_700_000_000_200_i64, 1_700_000_009_500_i64])], "{all:?}");
        Ok(())
    })
    .await
}

/// The reports that `agent-sim record` writes.
async fn recorded(app: &Application) -> Result<Vec<Value>> {
    app.agents("record", &["record", "out.ndjson"])?
        .finished()
        .await?;
    let text = fs::read_to_string(app.folder().join("out.ndjson"))?;
    Ok(text
        .lines()
        .map(serde_json::from_str)
        .collect::<Result<_, _>>()?)
}

fn check_fields(report: &Value) -> Value {
    json!([
        report["check_id"],
        report["began_at_ms"],
        report["valid_until_ms"]
    ])
}
