//! Runs the files of `examples/sensors`, with its simulated records.

use std::path::Path;

use anyhow::{Result, ensure};
use e2e::{Application, Service, TIMEOUT, api::client_builder, run_test, until};
use test_servers::{MailCatcher, MailOptions, mail::Message};
use tokio::process::Command;

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/sensors");
const SENSORS: [&str; 3] = ["suricata", "falco", "wazuh"];
/// The first two samples of each sensor are harmless.
const SKIPPED: f64 = 6.0;

pub(crate) fn start_service(app: &Application) -> Result<Service> {
    let sources = SENSORS.map(|name| format!("{}-{name}={EXAMPLE}/{name}.toml", app.id()));
    let (rules, sources) = (format!("{EXAMPLE}/hosts.toml"), sources.join(","));
    app.state_service("a", &[("scenario", &rules), ("source-topic", &sources)])
}

pub(crate) async fn simulate(app: &Application) -> Result<()> {
    let output = Command::new(Path::new(EXAMPLE).join("simulate.sh"))
        .arg("--once")
        .env("KAFKA_BOOTSTRAP", app.bootstrap())
        .env("TOPIC_PREFIX", format!("{}-", app.id()))
        .output()
        .await?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

async fn wait_for_list(service: &Service, query: &str, hosts: &[&str]) -> Result<()> {
    let client = client_builder().build()?;
    let url = format!("{}/v1/list?{query}", service.url().await?);
    let look = async || Ok(client.get(&url).send().await?.text().await?);
    let has_hosts = |list: &String| list.lines().eq(hosts.iter().copied());
    until(&url, TIMEOUT, look, has_hosts).await.map(drop)
}

async fn check_the_team_gets_only_its_host(app: &Application, service: &Service) -> Result<()> {
    let mail = MailCatcher::start(MailOptions::default()).await?;
    let (smtp, url) = (format!("smtp://{}", mail.address()), service.url().await?);
    let routes = std::fs::read_to_string(Path::new(EXAMPLE).join("routes.toml"))?;
    let _notifier = app.notifier("notifier", &smtp, &routes, &[("service-url", &url)])?;
    let is_for = |one: &Message, address: &str| one.to.iter().any(|to| to == address);
    let of_db = |one: &Message| is_for(one, "security@example.com") && one.text().contains("db-1");
    mail.wait_for(of_db, TIMEOUT).await?;
    let of_team = |one: &Message| is_for(one, "shop-team@example.com");
    let subject = mail.wait_for(of_team, TIMEOUT).await?.subject();
    ensure!(subject.starts_with("COMPROMISED web-1"), "{subject}");
    let mut all = mail.messages().into_iter();
    ensure!(!all.any(|one| of_team(&one) && one.text().contains("db-1")));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn two_sensors_isolate_a_host_until_it_is_released() -> Result<()> {
    run_test("sensors", async |app| {
        let service = start_service(app)?;
        simulate(app).await?;
        service.ready().await?;

        // Only one sensor has reported web-2.
        wait_for_list(&service, "", &["db-1", "web-1"]).await?;
        wait_for_list(&service, "field=team:shop", &["web-1"]).await?;
        check_the_team_gets_only_its_host(app, &service).await?;

        let metric = "shared_state_source_records_total";
        let look = async || {
            Ok(service
                .metrics()
                .await?
                .sum(metric, &[("outcome", "skipped")]))
        };
        until("all are skipped", TIMEOUT, look, |count| *count >= SKIPPED).await?;
        let dead = app.topics()?.dead_letters().await?;
        ensure!(dead.is_empty(), "{dead:?}");

        let release = client_builder().build()?;
        let release = release.put(service.api().await?.object_url("web-1"));
        let body = serde_json::json!({"verdict": "CLEAN", "operator": "ann"});
        release.json(&body).send().await?.error_for_status()?;
        wait_for_list(&service, "", &["db-1"]).await
    })
    .await
}
