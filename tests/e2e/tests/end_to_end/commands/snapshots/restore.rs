use std::fs;

use anyhow::{Result, ensure};
use e2e::{Application, Service, run_test};
use reqwest::Method;
use serde_json::{Value, json};
use test_servers::Registry;

use super::{Pager, call, fill, get, put, regains_states, run, sites, states, vote};
use crate::kafka::misconfiguration::ends_saying;

const FLAGS: [(&str, &str); 3] = [("partitions", "2"), ("quorum", "1"), ("freshness", "1h")];

/// What the API knows beyond the states.
async fn details(service: &Service) -> Result<Vec<Value>> {
    let mut all = vec![get(service, "incidents").await?["incidents"].take()];
    for path in [
        "objects/site-000.example/reports",
        "objects/site-002.example/history",
    ] {
        all.push(get(service, path).await?);
    }
    Ok(all)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_state_moves_to_new_topics_and_an_empty_registry() -> Result<()> {
    run_test("export", async |app| {
        run(app, "export state.jsonl", 1, "have no topic").await?;
        let (service, sites) = (app.state_service("a", &FLAGS)?, sites(400));
        fill(&service, &sites).await?;
        // Only the archive has this incident.
        vote(&service, &["past.example"], "edge", "UNDER_ATTACK").await?;
        service.api().await?.delete("past.example").await?;
        let mut pager = Pager::start(app).await?;
        let paged = pager.acknowledge(&service, &sites[9]).await?;
        pager.notifier.terminate().await?;
        let before = (states(app, &service).await?, details(&service).await?);
        ensure!(
            before.1[0].as_array().map(Vec::len) == Some(4),
            "{}",
            before.1[0]
        );
        run(app, "export no-folder/state.jsonl", 1, "cannot create").await?;
        let other = fs::File::create(app.folder().join("state.jsonl.partial"))?;
        other.lock()?;
        run(app, "export state.jsonl", 1, "another export").await?;
        other.unlock()?;
        // With so little memory, each partition goes through a temporary file.
        run(app, "export state.jsonl --memory-mb 1", 0, "400 objects").await?;

        let registry = Registry::start().await?;
        let new = Application::at("imported", app.bootstrap(), registry.url())?;
        fs::copy(
            app.folder().join("state.jsonl"),
            new.folder().join("state.jsonl"),
        )?;
        run(
            &new,
            "import state.jsonl --partitions 5",
            0,
            "400 objects on 5 partitions",
        )
        .await?;
        let said = run(&new, "import state.jsonl", 1, "add --replace").await?;
        ensure!(said.contains("of another application"), "{said}");
        let moved = new.state_service("a", &FLAGS)?;
        let after = (states(&new, &moved).await?, details(&moved).await?);
        ensure!(after == before, "{:?}\n{:?}", after.1, before.1);
        vote(&moved, &sites, "broken", "UNDER_ATTACK").await?;
        ensure!(
            states(&new, &moved).await? == before.0,
            "the agent is still muted"
        );
        pager.move_to(&new)?;
        vote(&moved, &["last.example"], "edge", "UNDER_ATTACK").await?;
        let events = pager.events_until("last.example").await?;
        ensure!(events.len() == paged.len() + 1, "{events:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_replaces_a_lost_changelog_or_undoes_a_mistake() -> Result<()> {
    run_test("restore", async |app| {
        let (mut service, names) = (app.state_service("a", &FLAGS)?, app.names());
        fill(&service, &sites(10)).await?;
        let (exported, topics) = (states(app, &service).await?, app.topics()?);
        run(app, "export backup.jsonl", 0, "10 objects").await?;
        run(app, "import backup.jsonl --replace", 1, "a still runs").await?;
        service.api().await?.delete("site-001.example").await?;
        vote(&service, &["new.example"], "edge", "CLEAR").await?;
        let latest = states(app, &service).await?;
        service.terminate().await?;

        let set_policy = async |policy| {
            topics
                .configure(
                    &names.changelog,
                    &[("cleanup.policy", policy), ("max.message.bytes", "8388608")],
                )
                .await
        };
        set_policy("delete").await?;
        e2e::eventually("an empty changelog", e2e::TIMEOUT, async || {
            topics.empty(&names.changelog).await
        })
        .await?;
        set_policy("compact").await?;
        run(app, "export backup.jsonl", 1, "its state is lost").await?;
        fs::remove_dir_all(app.state_dir("a"))?;
        service.restart().await?;
        ends_saying(&mut service, "its state is lost").await?;
        let ends = topics.ends(&names.states).await?;

        run(
            app,
            "import backup.jsonl",
            0,
            "from the time of the export on",
        )
        .await?;
        service.restart().await?;
        regains_states(app, &service, &latest).await?;
        ensure!(
            topics.ends(&names.states).await? == ends,
            "consumers have these states"
        );
        service.terminate().await?;
        topics.empty(&names.reports).await?;
        run(
            app,
            "import backup.jsonl --replace",
            1,
            "has deleted reports",
        )
        .await?;

        let (published, archived) = (
            topics.states().await?.len(),
            topics.ends(&names.incidents).await?,
        );
        run(
            app,
            "import backup.jsonl --replace --skip-reports",
            0,
            "from its present end on",
        )
        .await?;
        ensure!(topics.ends(&names.incidents).await? == archived);
        service.restart().await?;
        ensure!(states(app, &service).await? == exported);
        let listed =
            get(&service, "incidents?object=site-001.example").await?["incidents"][0].take();
        let timeline = get(
            &service,
            &format!("incidents/{}", listed["id"].as_str().unwrap_or_default()),
        )
        .await?;
        ensure!(
            listed["phase"] == "ALARM" && timeline.to_string().contains(r#""phase":"ALARM""#),
            "{listed} {timeline}"
        );
        ensure!(topics.states_of("new.example").await?.pop() == Some(None));
        ensure!(
            topics.states().await?.len() == published + 2,
            "only the two differences"
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn going_back_neither_raises_a_past_alarm_nor_ends_a_present_one() -> Result<()> {
    run_test("going-back", async |app| {
        let flags = [&FLAGS[..], &[("incident-ends-after", "1s")]].concat();
        let (mut service, sites) = (app.state_service("a", &flags)?, sites(6));
        fill(&service, &sites).await?;
        let pager = Pager::start(app).await?;
        run(app, "export backup.jsonl", 0, "6 objects").await?;
        vote(&service, &[&sites[1]], "edge", "CLEAR").await?;
        vote(
            &service,
            &[&sites[5], "new.example"],
            "edge",
            "UNDER_ATTACK",
        )
        .await?;
        let paged = pager.events_at_least(6).await?.len();
        let verdicts = async |service: &Service| {
            let all = states(app, service).await?.into_iter();
            anyhow::Ok(Vec::from_iter(
                all.map(|one| (one.object_id, one.verdict, one.version)),
            ))
        };
        let before = verdicts(&service).await?;
        service.terminate().await?;
        let said = run(
            app,
            "import backup.jsonl --replace --skip-reports",
            0,
            "since the export: 3",
        )
        .await?;
        ensure!(said.contains("has 7 objects"), "{said}");
        service.restart().await?;
        ensure!(verdicts(&service).await? == before);
        vote(&service, &["last.example"], "edge", "UNDER_ATTACK").await?;
        let events = pager.events_until("last.example").await?;
        ensure!(events.len() == paged + 1, "{events:?}");
        vote(&service, &["new.example"], "edge", "CLEAR").await?;
        let events = pager.events_at_least(paged + 2).await?;
        ensure!(events[paged + 1].contains("resolve"), "{events:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn going_back_keeps_planned_work_and_publishes_the_silences_that_it_removes() -> Result<()> {
    run_test("back-in-work", async |app| {
        let mut service = app.state_service("a", &FLAGS)?;
        fill(&service, &sites(6)).await?;
        let kept = ["in-file.example", "own-silence.example"];
        vote(&service, &kept, "edge", "CLEAR").await?;
        let pager = Pager::start(app).await?;
        run(app, "export backup.jsonl", 0, "8 objects").await?;

        let work = json!({"objects": ["in-file.example", "new.example"], "expires_in": "1h"});
        put(&service, "silences/work", work).await?;
        let own = json!({"expires_in": "1h"});
        put(&service, "objects/own-silence.example/silence", own).await?;
        vote(&service, &kept, "edge", "UNDER_ATTACK").await?;
        vote(&service, &["new.example"], "edge", "UNDER_ATTACK").await?;
        service.terminate().await?;
        let line = "import backup.jsonl --replace --skip-reports";
        run(app, line, 0, "since the export: 3").await?;
        pager.events_until("own-silence.example").await?;

        service.restart().await?;
        for state in states(app, &service).await? {
            let silenced = ["in-file", "new", "site-003", "site-004"];
            let is_silenced = silenced
                .iter()
                .any(|name| state.object_id.starts_with(name));
            ensure!(state.silence.is_some() == is_silenced, "{state:?}");
        }
        let events = pager.events().concat();
        ensure!(
            !events.contains("in-file") && !events.contains("new.example"),
            "{events}"
        );
        call(
            &service,
            Method::DELETE,
            "silences/work?wait=30s",
            Value::Null,
        )
        .await?;
        pager.events_until("in-file.example").await?;
        pager.events_until("new.example").await.map(drop)
    })
    .await
}
