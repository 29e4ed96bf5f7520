use std::fs;

use anyhow::{Result, ensure};
use common::{now_ms, schema::RULES_KEY};
use e2e::{Application, Service, TIMEOUT, run_test, until};
use serde_json::json;

use super::{run, send_report, states, vote};
use crate::kafka::misconfiguration::ends_saying;

const SITE_DOWN: &str = include_str!("../../../../../../scenarios/from-file/site-down.toml");
const SITE_FLOOD: &str = include_str!("../../../../../../scenarios/from-file/site-flood.toml");
const EXPORT: &str = "export state.jsonl --scenario rules.toml";
const IMPORT: &str = "import state.jsonl --replace --scenario rules.toml";

async fn start(app: &Application, rules: &str) -> Result<Service> {
    fs::write(app.folder().join("rules.toml"), rules)?;
    let service = app.state_service("a", &[("scenario", "rules.toml"), ("partitions", "1")])?;
    service.ready().await.map(|()| service)
}

async fn edit(app: &Application, service: &mut Service, old: &str, new: &str) -> Result<()> {
    let path = app.folder().join("rules.toml");
    let text = fs::read_to_string(&path)?;
    ensure!(text.contains(old), "{old}");
    fs::write(path, text.replace(old, new))?;
    service.terminate().await?;
    service.restart().await
}

/// Waits until the archive has the present rule file, and the flags that follow it.
async fn await_archive(app: &Application) -> Result<()> {
    let (topics, text) = (app.topics()?, fs::read(app.folder().join("rules.toml"))?);
    let count = async || {
        let all = topics.read(&app.names().incidents).await?.into_iter();
        let rules = all
            .filter(|one| one.key_text() == RULES_KEY)
            .filter_map(|one| one.value);
        Ok(rules.skip_while(|value| !value.ends_with(&text)).count())
    };
    until("the archived rules", TIMEOUT, count, |count| *count >= 2)
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn new_numbers_reach_objects_that_get_no_report() -> Result<()> {
    run_test("new-numbers", async |app| {
        let mut service = start(app, SITE_DOWN).await?;
        let old =
            json!({"agent_id": "a", "verdict": "DOWN", "observed_at_ms": now_ms() - 3_600_000});
        send_report(&service, "old.example", old).await?;
        vote(&service, &["fresh.example"], "a", "DOWN").await?;
        for (old, new, expected) in [
            ("24h", "30m", ["UNDETERMINED", "UP"]),
            ("votes = 2", "votes = 1", ["DOWN", "UP"]),
        ] {
            await_archive(app).await?;
            edit(app, &mut service, old, new).await?;
            let look = async || states(app, &service).await;
            until(new, TIMEOUT, look, |all| {
                all.iter().map(|one| &one.verdict).eq(expected)
            })
            .await?;
        }
        run(
            app,
            "verify --scenario rules.toml",
            0,
            "Right: 4 transitions",
        )
        .await
        .map(drop)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_inserted_verdict_is_refused_until_the_objects_are_converted() -> Result<()> {
    run_test("new-verdict", async |app| {
        let mut service = start(app, SITE_DOWN).await?;
        for agent in ["a", "b"] {
            vote(&service, &["shop.example"], agent, "DOWN").await?;
        }
        let before = states(app, &service).await?;
        let inserted = "{ name = 'SLOW', severity = 'warning' }, { name = \"DOWN\"";
        edit(app, &mut service, "{ name = \"DOWN\"", inserted).await?;
        ends_saying(&mut service, "DOWN would be read as SLOW").await?;
        run(app, EXPORT, 0, "1 objects").await?;
        run(app, IMPORT, 0, "done").await?;
        service.restart().await?;
        ensure!(states(app, &service).await? == before);

        vote(&service, &["slow.example"], "a", "SLOW").await?;
        edit(app, &mut service, inserted, "{ name = \"DOWN\"").await?;
        ends_saying(&mut service, "DOWN would be unknown").await?;
        run(app, EXPORT, 0, "2 objects").await?;
        run(app, IMPORT, 1, "--rename SLOW=VERDICT").await?;
        run(app, &format!("{IMPORT} --rename SLOW=UP"), 0, "done").await?;
        service.restart().await?;
        let after = states(app, &service).await?;
        ensure!(
            after[..1] == before && after[1].verdict == "UP",
            "{after:?}"
        );
        ensure!(service.api().await?.reports("slow.example").await?[0].report["verdict"] == "SLOW");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn votes_with_another_step_are_computed_from_their_reports() -> Result<()> {
    run_test("new-step", async |app| {
        let mut service = start(app, &SITE_FLOOD.replace("20s", "1h")).await?;
        // Without objects, nothing can be misread.
        edit(app, &mut service, "step = 2", "step = 10").await?;
        service.ready().await?;
        // Nor can a number between two steps, which is stored as it is.
        let report = json!({"agent_id": "a", "requests_per_second": 204.5});
        send_report(&service, "shop.example", report).await?;
        edit(app, &mut service, "step = 10", "step = 20").await?;
        service.ready().await?;
        let report = json!({"agent_id": "b", "requests_per_second": 200});
        send_report(&service, "shop.example", report).await?;
        edit(app, &mut service, "step = 20", "step = 4").await?;
        ends_saying(&mut service, "200 would be read as 40").await?;
        run(app, EXPORT, 0, "1 objects").await?;
        run(app, IMPORT, 0, "done").await?;
        service.restart().await?;
        let after = states(app, &service).await?;
        let votes = after[0].votes.iter().map(|vote| &vote.verdict);
        ensure!(
            votes.eq(["204.5", "200"]) && after[0].version == 1,
            "{after:?}"
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_can_get_the_ids_of_a_new_spelling() -> Result<()> {
    run_test("new-ids", async |app| {
        let mut service = start(app, &SITE_DOWN.replace("\"sites\"", "'names'")).await?;
        vote(
            &service,
            &["http://a.example/x", "http://b.example/x", "b.example/x"],
            "a",
            "DOWN",
        )
        .await?;
        service.terminate().await?;
        fs::write(app.folder().join("rules.toml"), SITE_DOWN)?;
        run(app, EXPORT, 0, "3 objects").await?;
        run(
            app,
            &format!("{IMPORT} --canonical-ids"),
            0,
            "\"http://b.example/x\" keeps its id",
        )
        .await?;
        service.restart().await?;
        service.ready().await?;
        vote(&service, &["a.example/x"], "b", "DOWN").await?;
        let after = states(app, &service).await?;
        ensure!(after.len() == 3 && after[0].verdict == "DOWN", "{after:?}");
        ensure!(app.topics()?.states_of("http://a.example/x").await?.pop() == Some(None));
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_manifest_an_export_needs_the_archived_rules() -> Result<()> {
    run_test("no-manifest", async |app| {
        let (mut service, topics) = (start(app, SITE_DOWN).await?, app.topics()?);
        vote(&service, &["shop.example"], "a", "UP").await?;
        await_archive(app).await?;
        service.terminate().await?;
        topics
            .produce(&app.names().plans, None, Some(b"manifest"), None)
            .await?;
        fs::write(
            app.folder().join("new.toml"),
            SITE_DOWN.replace("DOWN", "DEAD"),
        )?;
        run(
            app,
            "export state.jsonl --scenario new.toml",
            1,
            "another rule file",
        )
        .await?;
        run(app, EXPORT, 0, "1 objects").await?;

        // An override that is added to the file takes effect at the start.
        let path = app.folder().join("state.jsonl");
        let text = fs::read_to_string(&path)?.replace(
            r#""timer_ms""#,
            r#""override":{"verdict":"DOWN","set_at_ms":1},"timer_ms""#,
        );
        let lines = text.lines().filter(|line| !line.starts_with(r#"{"end""#));
        fs::write(
            path,
            Vec::from_iter(lines.chain([r#"{"end":{}}"#])).join("\n"),
        )?;
        run(app, IMPORT, 0, "done").await?;
        service.restart().await?;
        until(
            "the override",
            TIMEOUT,
            async || states(app, &service).await,
            |all| all[0].verdict == "DOWN",
        )
        .await
        .map(drop)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_verdict_can_be_taken_back_unless_an_object_has_it() -> Result<()> {
    run_test("canary", async |app| {
        let rules = "name = 'canary'\nfreshness = '1h'\nverdicts = [{ name = 'UP', severity = 'normal' }, { name = 'DOWN', severity = 'critical' }]";
        fs::write(app.folder().join("new.toml"), rules.replace("}]", "}, { name = 'SLOW', severity = 'warning' }]"))?;
        let mut service = start(app, rules).await?;
        vote(&service, &["shop"], "a", "DOWN").await?;
        let mut canary = app.state_service("canary", &[("scenario", "new.toml")])?;
        canary.ready().await?;
        edit(app, &mut service, "1h", "2h").await?;
        service.ready().await?;
        service.terminate().await?;
        states(app, &canary).await?;
        vote(&canary, &["slow"], "a", "SLOW").await?;
        service.restart().await?;
        ends_saying(&mut service, "SLOW would be unknown").await?;
        canary.api().await?.delete("slow").await?;
        canary.terminate().await?;
        service.restart().await?;
        ensure!(states(app, &service).await?.len() == 1);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn another_prefix_is_refused_while_a_network_is_banned() -> Result<()> {
    run_test("prefix", async |app| {
        let rules = include_str!("../../../../../../scenarios/from-file/address-ban.toml");
        let mut service = start(app, rules).await?;
        for agent in ["a", "b"] {
            vote(&service, &["2001:db8::1"], agent, "BANNED").await?;
        }
        service.terminate().await?;
        for prefix in ["ipv6_prefix = 128", "ipv6_prefix = 56"] {
            fs::write(
                app.folder().join("rules.toml"),
                rules.replace("ipv6_prefix = 64", prefix),
            )?;
            service.restart().await?;
            ends_saying(&mut service, "its agents could not end that").await?;
        }
        run(app, EXPORT, 0, "1 objects").await?;
        run(app, &format!("{IMPORT} --canonical-ids"), 0, "done").await?;
        service.restart().await?;
        service.ready().await?;
        for agent in ["a", "b"] {
            vote(&service, &["2001:db8::1"], agent, "ALLOWED").await?;
        }
        let after = states(app, &service).await?;
        ensure!(
            after.iter().all(|one| one.verdict == "ALLOWED"),
            "{after:?}"
        );
        Ok(())
    })
    .await
}
