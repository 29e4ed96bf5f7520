//! If the instances have a token, only they can write commands.

use std::fs;

use anyhow::{Result, ensure};
use common::{
    now_ms,
    schema::{DELETE_OBJECT, DeleteObject, SET_VALUE, SetValue, SiteAttackVerdict::UnderAttack},
};
use e2e::{Api, Application, TIMEOUT, run_test, until};
use reqwest::Method;
use serde::Serialize;
use serde_json::json;

use crate::report;

/// The test's own requests need no login.
const ANONYMOUS: &str = "[anonymous]\nroles = ['report', 'operate']\n";

fn write_access_file(app: &Application, has_token: bool) -> Result<String> {
    let file = app.folder().join("access.toml");
    fs::write(app.folder().join("token"), "the token of the instances")?;
    let instances = if has_token {
        "[instances]\ntoken_file = 'token'"
    } else {
        ""
    };
    fs::write(&file, format!("{ANONYMOUS}{instances}"))?;
    Ok(file.display().to_string())
}

/// Writes a command as an agent with access to Kafka could.
async fn write_unsigned(
    app: &Application,
    schema: &str,
    id: &str,
    command: &impl Serialize,
) -> Result<()> {
    let topics = app.topics()?;
    let reports = app.names().reports;
    let value = topics
        .registry()
        .encoder(&reports, schema)
        .await
        .encode(command)?;
    topics
        .produce(&reports, None, Some(id.as_bytes()), Some(&value))
        .await
        .map(drop)
}

/// Raises an alarm for a new site, and tries to delete it in an operator's name. Returns whether that has worked.
async fn can_delete(app: &Application, api: &Api, site: &str) -> Result<bool> {
    let topics = app.topics()?;
    let rejected_before = topics.dead_letters().await?.len();
    for agent in ["a", "b"] {
        topics.report(&report(site, agent, UnderAttack, 1)).await?;
    }
    until(
        "the site",
        TIMEOUT,
        async || api.get(site).await,
        Option::is_some,
    )
    .await?;
    let deletion = DeleteObject {
        object_id: site.to_owned(),
        operator: Some("ann".to_owned()),
        issued_at_ms: now_ms(),
    };
    write_unsigned(app, DELETE_OBJECT, site, &deletion).await?;
    let look = async || {
        Ok((
            api.get(site).await?.is_none(),
            topics.dead_letters().await?.len(),
        ))
    };
    let has_outcome = |(is_deleted, rejected): &_| *is_deleted || *rejected > rejected_before;
    Ok(until("the outcome", TIMEOUT, look, has_outcome).await?.0)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_in_kafka_cannot_delete_an_alarm() -> Result<()> {
    run_test("signed-commands", async |app| {
        let service = app.state_service("a", &[("access-file", &write_access_file(app, true)?)])?;
        service.ready().await?;
        let api = service.api().await?;
        ensure!(!can_delete(app, &api, "shop.example").await?);
        ensure!(api.delete("shop.example").await?.applied);
        let (code, said) = app.command("state-service", &["verify"]).await?;
        ensure!(code == Some(0), "{said}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_accepts_the_commands_from_before_the_token_and_no_later_ones() -> Result<()> {
    run_test("signed-replay", async |app| {
        let file = write_access_file(app, false)?;
        let flags = [
            ("access-file", &*file),
            ("partitions", "1"),
            ("freshness", "1h"),
        ];
        let mut service = app.state_service("a", &flags)?;
        service.ready().await?;
        let api = service.api().await?;
        ensure!(can_delete(app, &api, "before.example").await?);

        write_access_file(app, true)?;
        let attempt = async || {
            let site = format!("site-{}.example", now_ms());
            Ok((can_delete(app, &api, &site).await?, site))
        };
        let (_, kept) = until("a rejection", 2 * TIMEOUT, attempt, |(is_deleted, _)| {
            !is_deleted
        })
        .await?;

        service.terminate().await?;
        let (code, said) = app
            .command("state-service", &["reset", "--execute"])
            .await?;
        ensure!(code == Some(0), "{said}");
        service.restart().await?;
        service.ready().await?;
        let api = service.api().await?;
        // A new command is processed only after the replay.
        ensure!(api.delete("other.example").await?.applied);
        let left = Vec::from_iter(
            api.list("")
                .await?
                .objects
                .into_iter()
                .map(|one| one.object_id),
        );
        ensure!(left == [kept], "{left:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_that_does_not_vote_also_rejects_unsigned_commands() -> Result<()> {
    run_test("signed-values", async |app| {
        let file = write_access_file(app, true)?;
        let service = app.scenario("counter", "a", &[("access-file", &file)])?;
        service.ready().await?;
        let api = service.api().await?;
        let value = json!({"object_id": "user-0", "calls": 5});
        let answer = api
            .request(Method::PUT, "/v1/objects/user-0?wait=30s", Some(&value))
            .await?;
        ensure!(answer.status == 200, "{answer:?}");

        let deletion = SetValue {
            object_id: "user-0".to_owned(),
            issued_at_ms: now_ms(),
            ..SetValue::default()
        };
        write_unsigned(app, SET_VALUE, "user-0", &deletion).await?;
        let topics = app.topics()?;
        let letters = until(
            "a dead letter",
            TIMEOUT,
            async || topics.dead_letters().await,
            |all| !all.is_empty(),
        )
        .await?;
        ensure!(letters[0].detail.starts_with("signature: "), "{letters:?}");
        ensure!(
            api.request(Method::GET, "/v1/objects/user-0", None)
                .await?
                .body["calls"]
                == 5
        );
        Ok(())
    })
    .await
}
