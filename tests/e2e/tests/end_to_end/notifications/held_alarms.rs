//! Tests a held alarm, from the findings to the team's email and the release.

use anyhow::{Context as _, Result, ensure};
use e2e::{Api, TIMEOUT, api::Set, run_test, until};
use reqwest::Method;
use serde_json::{Value, json};
use test_servers::{MailCatcher, MailOptions};

const RULES: &str = r#"
name = "hosts"
freshness = "10s"
quorum = 0
verdicts = [
  { name = "CLEAN", severity = "normal" },
  { name = "COMPROMISED", severity = "critical", votes = 2, hold = true },
]
fields = { reason = "text", team = "text" }
kind = "reason"
"#;
const ROUTES: &str = r#"
[[routes]]
name = "shop"
recipients = ["shop@example.com"]
fields = { team = "shop" }
runbook = "reimage it"

[[routes]]
name = "operators"
recipients = ["ops@example.com"]
objects = []
outages = true
"#;

async fn get(api: &Api, path: &str) -> Result<Value> {
    api.request(Method::GET, path, None).await?.json()
}

/// Two sensors report the host, and only the first one knows its team.
async fn report_findings(api: &Api, host: &str, team: &str) -> Result<()> {
    let reports = json!([
        {"object_id": host, "agent_id": "falco", "verdict": "COMPROMISED", "reason": "shell", "team": team},
        {"object_id": host, "agent_id": "wazuh", "verdict": "COMPROMISED"},
    ]);
    let answer = api.request(Method::POST, "/v1/reports", Some(&reports));
    answer.await?.json::<Value>().map(drop)
}

async fn list_is(api: &Api, query: &str, expected: &str) -> Result<()> {
    let path = format!("/v1/list{query}");
    let look = async || Ok(api.request(Method::GET, &path, None).await?.body);
    until(&path, TIMEOUT, look, |list| list == expected).await?;
    Ok(())
}

async fn only_the_shop_is_listed(api: &Api) -> Result<()> {
    list_is(api, "", "db-1\nweb-1\n").await?;
    list_is(api, "?field=team:shop", "web-1\n").await?;
    list_is(api, "?field=team:shop&ends=true", "# hosts\nweb-1\n").await?;
    for path in ["objects", "alarms"] {
        let page = get(api, &format!("/v1/{path}?field=team:shop")).await?;
        let objects = page["objects"].as_array().context("a page")?;
        ensure!(
            objects.len() == 1 && objects[0]["object_id"] == "web-1",
            "{page}"
        );
    }
    let misspelt = api
        .request(Method::GET, "/v1/list?field=taem:shop", None)
        .await?;
    ensure!(misspelt.status == 400, "{misspelt:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_team_has_its_alarm_until_an_operator_releases_it() -> Result<()> {
    run_test("held", async |app| {
        std::fs::write(app.folder().join("rules.toml"), RULES)?;
        let catcher = MailCatcher::start(MailOptions::default()).await?;
        let flags = [("scenario", "rules.toml"), ("partitions", "2")];
        let a = app.state_service("a", &flags)?;
        a.ready().await?;
        let smtp = format!("smtp://{}", catcher.address());
        let notifier = app.notifier("notifier", &smtp, ROUTES, &[("keep-firing-for", "1h")])?;
        notifier.ready().await?;
        let api = a.api().await?;

        report_findings(&api, "web-1", "shop").await?;
        report_findings(&api, "db-1", "data").await?;
        let alarm = catcher.wait_for_count(1, TIMEOUT).await?.remove(0);
        let text = alarm.text();
        ensure!(alarm.to == ["shop@example.com"], "{:?}", alarm.to);
        for part in [
            "web-1 is COMPROMISED",
            "Team:        shop",
            "is held until",
            "To release:",
        ] {
            ensure!(text.matches(part).count() == 1, "{part}: {text}");
        }
        ensure!(text.matches("shell").count() == 1, "{text}");

        // The second instance reads the objects from their rows, or asks the first.
        let notifier_url = notifier.url().await?;
        let b = app.state_service("b", &[flags[0], ("notifier-url", &notifier_url)])?;
        b.ready().await?;
        let look = async || Ok(api.state("web-1").await?.votes);
        until("the votes have expired", TIMEOUT, look, Vec::is_empty).await?;
        let other = b.api().await?;
        only_the_shop_is_listed(&api).await?;
        only_the_shop_is_listed(&other).await?;
        let routes = get(&other, "/v1/notices/routes?object=web-1").await?;
        ensure!(routes["routes"][0]["runbook"] == "reimage it", "{routes}");

        let incident = api.state("web-1").await?.incident.context("an incident")?;
        let release = Set {
            verdict: "CLEAN",
            operator: Some("ann"),
            ..Set::default()
        };
        api.set("web-1", &release).await?;
        list_is(&api, "?field=team:shop", "").await?;
        let text = catcher.wait_for_count(2, TIMEOUT).await?[1].text();
        ensure!(
            text.contains("web-1 was dismissed") && text.contains("released by ann"),
            "{text}"
        );
        let path = format!("/v1/incidents/{}", incident.id);
        let look = async || Ok(get(&api, &path).await?["story"].to_string());
        until("the timeline has the release", TIMEOUT, look, |story| {
            story.contains(r#""event":"RELEASED","operator":"ann""#)
        })
        .await?;

        report_findings(&api, "web-1", "shop").await?;
        list_is(&other, "?field=team:shop", "web-1\n").await?;
        let mails = catcher.wait_for_count(3, TIMEOUT).await?;
        ensure!(
            mails[2].subject().starts_with("COMPROMISED web-1"),
            "{}",
            mails[2].subject()
        );
        ensure!(mails.iter().all(|mail| mail.to == ["shop@example.com"]));
        Ok(())
    })
    .await
}
