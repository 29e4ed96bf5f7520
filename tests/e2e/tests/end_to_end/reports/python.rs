//! Tests the example agent in Python, which encodes reports with the Avro serialiser of confluent-kafka.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};
use common::schema::{SITE_ATTACK_REPORT, STATE};
use e2e::{Application, TIMEOUT, run_test, until};
use test_servers::Files;

const SITE: &str = "shop.example.com";

/// Returns the `python` of an environment with the packages that the example needs. The environment is created once, in
/// the download cache.
fn python(cache: &Path) -> Result<PathBuf> {
    let lock = std::fs::File::create(cache.join("python.lock"))?;
    lock.lock()?;
    let example = example();
    let requirements = std::fs::read_to_string(example.join("requirements.txt"))?;
    let version: String = requirements
        .chars()
        .filter(char::is_ascii_alphanumeric)
        .collect();
    let folder = cache.join(format!("python-{version}"));
    let python = folder.join("bin/python");
    if folder.join("complete").exists() {
        return Ok(python);
    }
    run(Command::new("python3")
        .args(["-m", "venv", "--clear"])
        .arg(&folder))
    .context("Python 3.15 with venv is needed")?;
    run(Command::new(&python)
        .args(["-m", "pip", "install", "--quiet", "-r"])
        .arg(example.join("requirements.txt")))?;
    std::fs::write(folder.join("complete"), "")?;
    Ok(python)
}

fn example() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples/python-agent")
}

fn run(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("{command:?}"))?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "{command:?}: {}\n{error}",
        output.status
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn agent(app: &Application, python: &Path, args: &[&str]) -> Result<String> {
    run(Command::new(python)
        .arg(example().join("agent.py"))
        .args(["--application", app.id()])
        .args(args)
        .env("KAFKA_BOOTSTRAP", app.bootstrap())
        .env("SCHEMA_REGISTRY_URL", app.registry_url()))
}

/// Gives the registry as many subjects as it lists by default, so that those of this application are not among them.
async fn crowd(app: &Application) -> Result<()> {
    let (client, url) = (reqwest::Client::new(), app.registry_url());
    let listed = client.get(format!("{url}/subjects")).send().await?;
    let topics = app.topics()?;
    for number in listed.json::<Vec<String>>().await?.len()..1_000 {
        let schema = r#"{"type": "record", "name": "Other", "fields": []}"#;
        let topic = format!("crowd-{number}");
        topics.registry().register(&topic, schema).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_python_agent_reports_and_reads_states() -> Result<()> {
    run_test("python", async |app| {
        let cache = Files::fetch().await?.cache;
        let python = tokio::task::spawn_blocking(move || python(&cache)).await??;
        crowd(app).await?;
        let service = app.state_service("a", &[])?;
        service.ready().await?;
        let topics = app.topics()?;
        let (names, registry) = (topics.names(), topics.registry());
        let subject = format!("{}-value", names.states);
        let look = async || Ok(registry.find(&subject, STATE).await);
        until(
            "states have the default subject",
            TIMEOUT,
            look,
            Option::is_some,
        )
        .await?;
        // Another agent uses the default subject of Confluent's serializers.
        registry
            .register_as(format!("{}-value", names.reports), SITE_ATTACK_REPORT)
            .await?;
        for name in ["python-1", "python-2"] {
            let at = agent(
                app,
                &python,
                &["report", SITE, "UNDER_ATTACK", "--agent", name],
            )?;
            let partition = common::kafka::partitioner::partition_of(SITE.as_bytes(), 8);
            ensure!(
                at.starts_with(&format!("{partition} ")),
                "partitioned as we do: {at}"
            );
        }
        let api = service.api().await?;
        let look = async || Ok(api.get(SITE).await?.map(|s| s.verdict));
        until("the reports count", TIMEOUT, look, |v| {
            v.as_deref() == Some("UNDER_ATTACK")
        })
        .await?;
        ensure!(app.topics()?.dead_letters().await?.is_empty());
        agent(app, &python, &["watch"])?;
        // The next run must continue with the second state.
        let states = agent(app, &python, &["watch"])?;
        let last: serde_json::Value = serde_json::from_str(&states)?;
        ensure!(
            last["verdict"] == "UNDER_ATTACK" && last["votes"][0]["agent_id"] == "python-1",
            "{states}"
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_python_agent_reports_to_any_scenario_or_refuses() -> Result<()> {
    run_test("python-links", async |app| {
        let cache = Files::fetch().await?.cache;
        let python = tokio::task::spawn_blocking(move || python(&cache)).await??;
        let network = "192.0.2.0/24";
        let refused = |field: &str, why: &str| {
            let said = format!("{:?}", agent(app, &python, &["report", network, field]));
            ensure!(said.starts_with("Err") && said.contains(why), "{said}");
            Ok(())
        };
        refused("lost_rounds=9", "start its state service")?;
        let service = app.scenario("link-health", "a", &[("quorum", "1")])?;
        service.ready().await?;
        refused("UNDER_ATTACK", "have no field verdict")?;
        refused("agent_id=7", "also need: lost_rounds=")?;
        refused("lost_rounds=many", "does not fit the schema")?;
        agent(app, &python, &["report", network, "lost_rounds=9"])?;
        let api = service.api().await?;
        let look = async || Ok(api.state(network).await?.verdict);
        until("the report counts", TIMEOUT, look, |v| v == "DOWN").await?;
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_service_accepts_the_signatures_of_python_and_agent_sim() -> Result<()> {
    run_test("signing-agents", async |app| {
        let cache = Files::fetch().await?.cache;
        let python = tokio::task::spawn_blocking(move || python(&cache)).await??;
        let (folder, token) = (app.folder().display(), "the token of the instances");
        let write = |name: &str, text: &str| std::fs::write(app.folder().join(name), text);
        let mut keys = Vec::new();
        for agent in ["agent-01", "by-hand", "python-probe"] {
            write(&format!("{agent}.key"), &format!("the key of {agent}\n"))?;
            keys.push(format!("{agent} = 'the key of {agent}'"));
        }
        write("keys.toml", &keys.join("\n"))?;
        write("token", token)?;
        write("access.toml", "[instances]\ntoken_file = 'token'")?;
        let [access, keys] = ["access", "keys"].map(|name| format!("{folder}/{name}.toml"));
        let flags = [
            ("access-file", &*access),
            ("signing-keys", &*keys),
            ("freshness", "1h"),
        ];
        let service = app.state_service("a", &flags)?;
        service.ready().await?;

        let report_with = |key_file: &str| {
            run(Command::new(&python)
                .arg(example().join("agent.py"))
                .args(["--application", app.id(), "report", SITE, "CLEAR"])
                .env("SIGNING_KEY_FILE", format!("{folder}/{key_file}"))
                .env("KAFKA_BOOTSTRAP", app.bootstrap())
                .env("SCHEMA_REGISTRY_URL", app.registry_url()))
        };
        write("short.key", "too short\n")?;
        let refusal = report_with("short.key").err().context("a short key")?;
        ensure!(
            refusal.to_string().contains("at least 16 characters"),
            "{refusal}"
        );
        report_with("python-probe.key")?;
        for line in [
            format!(
                "report {SITE} CLEAR --agent by-hand --check waf --signing-key-file by-hand.key"
            ),
            format!(
                "simulate --agents 1 --alarming 1 --object {SITE} --count 1 --signing-key-file ."
            ),
        ] {
            let (code, said) = app
                .command("agent-sim", &Vec::from_iter(line.split(' ')))
                .await?;
            ensure!(code == Some(0), "{said}");
        }
        let url = service.api().await?.object_url(SITE);
        let client = e2e::api::client_builder().build()?;
        let look = async || {
            let answer = client.get(&url).bearer_auth(token).send().await?;
            let state: serde_json::Value = answer.json().await?;
            Ok(state["votes"].as_array().map(Vec::len))
        };
        until("all votes count", TIMEOUT, look, |votes| *votes == Some(3)).await?;
        Ok(())
    })
    .await
}
