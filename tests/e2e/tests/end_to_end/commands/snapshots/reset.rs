use anyhow::{Result, ensure};
use common::schema::{Event, Phase};
use e2e::{Application, TIMEOUT, eventually, run_test, until};
use rdkafka::admin::AdminOptions;

use super::{Pager, fill, get, regains_states, run, sites, states, vote};
use crate::{kafka::brokers::admin, kafka::misconfiguration::ends_saying};

const FLAGS: [(&str, &str); 4] = [
    ("partitions", "2"),
    ("quorum", "1"),
    ("freshness", "1h"),
    ("incident-ends-after", "1s"),
];

/// The number of states, dead letters and events of incidents.
async fn outputs(app: &Application) -> Result<(usize, usize, Vec<Event>)> {
    let (topics, mut events) = (app.topics()?, Vec::new());
    for value in topics
        .read(&app.names().incidents)
        .await?
        .into_iter()
        .filter_map(|one| one.value)
    {
        let (id, datum) = common::avro::wire::split(&value)?;
        let event = topics
            .registry()
            .resolve(id)
            .await?
            .read::<common::schema::IncidentEvent>(datum);
        events.extend(event.ok().map(|one| one.event));
    }
    Ok((
        topics.states().await?.len(),
        topics.dead_letters().await?.len(),
        events,
    ))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reset_with_all_reports_publishes_nothing_and_other_rules_only_their_changes()
-> Result<()> {
    run_test("reset-quiet", async |app| {
        let (mut service, topics) = (app.state_service("a", &FLAGS)?, app.topics()?);
        fill(&service, &sites(10)).await?;
        topics
            .produce(&app.names().reports, None, Some(b"bad"), Some(b"garbage"))
            .await?;
        for verdict in ["UNDER_ATTACK", "CLEAR"] {
            vote(&service, &["past.example"], "edge", verdict).await?;
        }
        let look = async || outputs(app).await;
        let published = until("an incident is over", TIMEOUT, look, |all| {
            all.2.contains(&Event::Over)
        })
        .await?;
        let before = states(app, &service).await?;
        let pager = Pager::start(app).await?;
        let paged = pager.events();
        service.kill().await?;

        run(app, "reset --execute", 0, "nothing is lost").await?;
        // A second reset finds out from the first one how far the service had come.
        run(app, "reset --execute", 0, "done").await?;
        service.restart().await?;
        regains_states(app, &service, &before).await?;
        vote(&service, &["last.example"], "edge", "UNDER_ATTACK").await?;
        ensure!(pager.events_until("last.example").await?.len() == paged.len() + 1);
        let after = outputs(app).await?;
        ensure!(
            (after.0, after.1, after.2.len())
                == (published.0 + 1, published.1, published.2.len() + 1),
            "{after:?}"
        );
        run(app, "verify", 0, "Differences: 0").await?;
        // The silence for a pattern has not become an object's own.
        let all = get(&service, "silences").await?;
        ensure!(
            all["silences"][0]["id"] == "group" && all["objects"][1].is_null(),
            "{all}"
        );

        service.terminate().await?;
        run(app, "reset --execute", 0, "done").await?;
        let service = app.state_service("a", &[FLAGS[0], FLAGS[2], ("quorum", "2")])?;
        let changed = states(app, &service).await?;
        let attacked = changed
            .iter()
            .find(|state| state.object_id == "site-000.example");
        let old = before
            .iter()
            .find(|state| state.object_id == "site-000.example");
        ensure!(
            attacked.zip(old).is_some_and(|(new, old)| {
                (new.version, new.previous_verdict.as_ref(), &*new.verdict)
                    == (old.version + 1, Some(&old.verdict), "UNDETERMINED")
                    && new.acknowledgement == old.acknowledgement
                    && new.incident.as_ref().map(|open| &open.id)
                        == old.incident.as_ref().map(|open| &open.id)
            }),
            "{attacked:?}"
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reset_names_what_the_retention_has_taken_and_ends_its_incidents() -> Result<()> {
    run_test("reset-ghosts", async |app| {
        let (mut service, sites) = (app.state_service("a", &FLAGS)?, sites(5));
        fill(&service, &sites).await?;
        let (pager, topics) = (Pager::start(app).await?, app.topics()?);
        let paged = pager.events().len();
        states(app, &service).await?;
        topics.empty(&app.names().reports).await?;
        // The first attack goes on, and its acknowledgement is older than the log. The mute is, too.
        let late = serde_json::json!({"object_id": sites[0], "agent_id": "edge", "verdict": "UNDER_ATTACK", "observed_at_ms": common::now_ms() + 500});
        super::call(&service, reqwest::Method::POST, "reports", late).await?;
        let before = states(app, &service).await?;
        service.terminate().await?;
        let said = run(app, "reset", 0, "ends their open incident: 1 (site-001.example UNDER_ATTACK)").await?;
        ensure!(said.contains("without an incident that are deleted: 2"), "{said}");
        run(app, "reset --execute", 0, "done").await?;
        service.restart().await?;

        let look = async || states(app, &service).await;
        let after = until("two objects are left", TIMEOUT, look, |all| all.len() == 2).await?;
        for (new, old) in after.iter().zip([&before[0], &before[2]]) {
            let notes = |state: &common::schema::ObjectState| {
                let incident = state.incident.as_ref().map(|open| open.id.clone());
                (state.version, state.verdict.clone(), state.acknowledgement.clone(), state.override_.clone(), incident)
            };
            ensure!(notes(new) == notes(old), "{new:?}\n{old:?}");
        }
        eventually("the archive, the states topic and the pager agree", TIMEOUT, async || {
            let lost = get(&service, "incidents?object=site-001.example").await?["incidents"][0].take();
            ensure!(serde_json::from_value::<Phase>(lost["phase"].clone())? == Phase::Over && lost["ended_ms"].is_i64(), "{lost}");
            ensure!(topics.states_of(&sites[1]).await?.pop() == Some(None));
            let events = pager.events();
            ensure!(events.len() == paged + 1 && events[paged].contains("resolve"), "{events:?}");
            Ok(())
        })
        .await?;
        vote(&service, &sites, "broken", "UNDER_ATTACK").await?;
        ensure!(states(app, &service).await?.iter().skip(1).all(|state| state.verdict != "UNDER_ATTACK"));
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changelog_that_was_created_again_is_not_taken_for_a_new_one() -> Result<()> {
    run_test("reset-lost", async |app| {
        let (mut service, topics) = (app.state_service("a", &FLAGS)?, app.topics()?);
        fill(&service, &sites(5)).await?;
        let (before, published) = (states(app, &service).await?, outputs(app).await?);
        service.terminate().await?;
        topics.recreate(&app.names().changelog).await?;
        admin(app)?
            .delete_groups(&[app.id()], &AdminOptions::new())
            .await?;
        service.restart().await?;
        ends_saying(
            &mut service,
            "which had the state of all objects, was deleted",
        )
        .await?;
        run(app, "reset --execute", 0, "done").await?;
        service.restart().await?;
        regains_states(app, &service, &before).await?;
        ensure!(outputs(app).await? == published);

        service.terminate().await?;
        topics.grow(&app.names().states, 3).await?;
        run(app, "reset", 1, "must have 2 partitions")
            .await
            .map(drop)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_held_alarm_outlasts_an_import_and_a_reset_without_its_reports() -> Result<()> {
    const RULES: &str = "name = 'hosts'\nfreshness = '1h'\nquorum = 0\nfields = { team = 'text' }\nverdicts = [
        { name = 'CLEAN', severity = 'normal' }, { name = 'BAD', severity = 'critical', votes = 1, hold = true }]";
    run_test("reset-held", async |app| {
        std::fs::write(app.folder().join("rules.toml"), RULES)?;
        let mut service =
            app.state_service("a", &[("scenario", "rules.toml"), ("partitions", "1")])?;
        service.ready().await?;
        let finding = serde_json::json!({"agent_id": "falco", "verdict": "BAD", "team": "shop"});
        super::send_report(&service, "web-1", finding).await?;
        vote(&service, &["web-1"], "falco", "CLEAN").await?;
        let before = states(app, &service).await?;
        ensure!(
            before[0].is_held() && before[0].fields.is_some(),
            "{before:?}"
        );
        service.terminate().await?;
        run(app, "verify --scenario rules.toml", 0, "Differences: 0").await?;

        run(app, "export state.jsonl --scenario rules.toml", 0, "").await?;
        run(
            app,
            "import state.jsonl --scenario rules.toml --replace",
            0,
            "",
        )
        .await?;
        service.restart().await?;
        regains_states(app, &service, &before).await?;

        app.topics()?.empty(&app.names().reports).await?;
        service.terminate().await?;
        run(app, "reset --execute --scenario rules.toml", 0, "done").await?;
        service.restart().await?;
        let without_votes = common::schema::ObjectState {
            votes: Vec::new(),
            ..before[0].clone()
        };
        regains_states(app, &service, &[without_votes]).await
    })
    .await
}
