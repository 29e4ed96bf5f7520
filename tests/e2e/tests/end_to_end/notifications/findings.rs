//! Follows the guide for findings, and reads the emails.

use anyhow::{Context as _, Result, ensure};
use e2e::{Service, TIMEOUT, api::client_builder, run_test};
use serde_json::{Value, json};
use test_servers::{MailCatcher, MailOptions, mail::Message};

const GUIDE: &str = include_str!("../../../../../docs/guides/findings.md");
const ROUTES: &str = "[[routes]]\nname = \"all\"\nrecipients = [\"security@example.com\"]\n";

/// The part of the guide between two texts.
fn between(start: &str, end: &str) -> Result<&'static str> {
    let rest = GUIDE.split_once(start).context("no such example")?.1;
    Ok(rest.split_once(end).context("no end")?.0)
}

async fn send(service: &Service, reports: &Value) -> Result<()> {
    let url = format!("{}/v1/reports", service.url().await?);
    let response = client_builder()
        .build()?
        .post(url)
        .json(reports)
        .send()
        .await?;
    let body = response.error_for_status()?.text().await?;
    ensure!(!body.contains("does not count"), "{body}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_worst_finding_leads_the_email_and_a_late_pair_raises_a_held_alarm() -> Result<()> {
    run_test("findings", async |app| {
        let rules = between("```toml\n", "```")?.replace("24h", "1h");
        std::fs::write(app.folder().join("hosts.toml"), rules)?;
        let service = app.state_service("a", &[("scenario", "hosts.toml")])?;
        service.ready().await?;
        let mail = MailCatcher::start(MailOptions::default()).await?;
        let (smtp, url) = (format!("smtp://{}", mail.address()), service.url().await?);
        let _notifier = app.notifier("notifier", &smtp, ROUTES, &[("service-url", &url)])?;
        let about = async |host: &str| {
            let is_wanted = |one: &Message| one.subject().contains(host);
            mail.wait_for(is_wanted, TIMEOUT).await
        };

        send(&service, &serde_json::from_str(between("-d '", "'")?)?).await?;
        let first = about("web-1").await?;
        let (subject, text) = (first.subject(), first.text());
        ensure!(subject.starts_with("AT RISK web-1, Ransomware (70)"), "{subject}");
        ensure!(text.contains(between("its reason is `", "`")?), "{text}");
        ensure!(!text.to_lowercase().contains("vote"), "{text}");

        let at_ms = common::now_ms() - 70 * 60_000;
        let late = ["edr", "ids"].map(|sensor| {
            json!({"object_id": "db-1", "agent_id": sensor, "reason": "Beacon", "observed_at_ms": at_ms})
        });
        send(&service, &json!(late)).await?;
        let text = about("COMPROMISED db-1").await?.text();
        ensure!(text.contains("reported late"), "{text}");
        Ok(())
    })
    .await
}
