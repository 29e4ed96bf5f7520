//! The query of a URL does not leave the service, and objects that are stored with one move to their new ids.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use common::schema::{ObjectState, SiteAttackVerdict::UnderAttack, urls::without_secrets};
use e2e::{Api, Application, Service, TIMEOUT, run_test, until};
use reqwest::Method;
use serde_json::{Value, json};

use crate::report;

/// Release 0.9 has written this file. It has four objects of `site-down`, whose votes count for [`FRESHNESS`].
const STORED: &str = include_str!("../../../../../state-service/golden/export-urls.jsonl");
const FRESHNESS: &str = "50years";

async fn post(api: &Api, path: &str, body: Value) -> Result<()> {
    let answer = api.request(Method::POST, path, Some(&body)).await?;
    ensure!(answer.status.is_success(), "{answer:?}");
    Ok(())
}

async fn uptime_kuma(api: &Api, agent: &str, url: &str, is_up: bool) -> Result<()> {
    let heartbeat = json!({"status": u8::from(is_up), "msg": format!("Get \"{url}\": timeout")});
    let body = json!({"monitor": {"id": 1, "type": "http", "url": url}, "heartbeat": heartbeat});
    post(api, &format!("/v1/hooks/uptime-kuma?agent={agent}"), body).await
}

async fn has_verdict(api: &Api, url: &str, verdict: &str) -> Result<ObjectState> {
    let has = |state: &ObjectState| state.verdict == verdict;
    until(verdict, TIMEOUT, async || api.state(url).await, has).await
}

async fn text_of(app: &Application, topic: &str) -> Result<String> {
    let mut text = String::new();
    for record in app.topics()?.read(topic).await? {
        text += &record.key_text();
        text += &String::from_utf8_lossy(&record.value.unwrap_or_default());
    }
    Ok(text)
}

/// All that the service has published, logged, and says about the reports for `url`.
async fn outputs(app: &Application, service: &Service, url: &str) -> Result<String> {
    let mut text = format!("{:?}", service.api().await?.reports(url).await?);
    text += &service.log().lines_with("").concat();
    text += &text_of(app, &app.names().states).await?;
    text += &text_of(app, &app.names().incidents).await?;
    Ok(text)
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_about_a_url_meet_in_one_object_that_hides_its_query() -> Result<()> {
    run_test("urls", async |app| {
        let service = app.state_service("a", &[("quorum", "3"), ("freshness", "1h")])?;
        service.ready().await?;
        let api = service.api().await?;
        let url = "https://Shop.example/up?api_key=secret-1";
        uptime_kuma(&api, "kuma", url, false).await?;
        let path = api.object_url(url).replace(api.url(), "") + "/reports";
        post(
            &api,
            &path,
            json!({"agent_id": "curl", "verdict": "UNDER_ATTACK", "detail": url}),
        )
        .await?;
        uptime_kuma(
            &api,
            "kuma",
            "https://shop.example/up?api_key=secret-2",
            false,
        )
        .await?;
        until(
            "two objects",
            TIMEOUT,
            async || api.list("").await,
            |page| page.objects.len() == 2,
        )
        .await?;
        ensure!(
            !text_of(app, &app.names().reports)
                .await?
                .contains("secret-")
        );

        app.topics()?
            .report(&report(url, "kafka", UnderAttack, 1))
            .await?;
        let state = has_verdict(&api, url, "UNDER_ATTACK").await?;
        ensure!(
            state.object_id == without_secrets(url).to_lowercase(),
            "{state:?}"
        );
        let outputs = outputs(app, &service, url).await?;
        ensure!(
            outputs.contains("timeout") && !outputs.contains("secret-"),
            "{outputs}"
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_urls_move_with_their_votes_and_commands() -> Result<()> {
    run_test("stored-urls", async |app| {
        fs::write(app.folder().join("stored.jsonl"), STORED)?;
        let import = ["import", "stored.jsonl", "--scenario", "site-down"];
        let (code, said) = app.command("state-service", &import).await?;
        ensure!(code == Some(0), "{said}");
        let service =
            app.state_service("a", &[("scenario", "site-down"), ("freshness", FRESHNESS)])?;
        service.ready().await?;
        let api = service.api().await?;
        let has_moved = |page: &e2e::api::Page| {
            page.objects.len() == 4 && page.objects.iter().all(|one| one.object_id.contains("?~"))
        };
        until("new ids", TIMEOUT, async || api.list("").await, has_moved).await?;

        let url = |name| format!("https://{name}.example/up?api_key=secret");
        let down = has_verdict(&api, &url("down"), "DOWN").await?;
        ensure!(
            down.acknowledgement
                .context("not acknowledged")?
                .operator
                .as_deref()
                == Some("ann")
        );
        ensure!(
            has_verdict(&api, &url("silenced"), "DOWN")
                .await?
                .silence
                .is_some()
        );
        let overridden = has_verdict(&api, &url("overridden"), "UP").await?;
        ensure!(overridden.override_.is_some() && overridden.incident.is_none());

        // The stored votes still count, and the monitors can still end their alarm.
        uptime_kuma(&api, "paris", &url("one-vote"), false).await?;
        has_verdict(&api, &url("one-vote"), "DOWN").await?;
        for agent in ["berlin", "paris"] {
            uptime_kuma(&api, agent, &url("down"), true).await?;
        }
        has_verdict(&api, &url("down"), "UP").await?;
        ensure!(app.topics()?.dead_letters().await?.is_empty());
        Ok(())
    })
    .await
}
